//! Keeps this node's audit logs within their disk budget (docs/operate/audit.md).
//!
//! Each pass compresses closed segments, proposes to prune old records, and deletes what the cluster has pruned. If
//! that does not free enough space, it throttles the tenants that use the most. All holders store the same records,
//! so the one with the smallest budget decides how much the cluster keeps. Other nodes also apply the holders'
//! throttles.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use audit::{Frontier, LogName, Tenant};
use audit_store::SegmentInfo;
use config::{AuditConfig, WhenFull};
use futures::future::join_all;
use kernel::node::audit_logs::AuditLogs;
use kernel::node::rate_limits::AuditPressure;
use kernel::node::unsealed::UnsealedNode;
use kernel::node::{Node, audit_logs, audit_placement};
use proto::member::v1::{GetAuditPressureRequest, GetAuditPressureResponse};
use state::rows::AuditLog;
use state::{AuditCommand, Command, PruneCause};
use types::{Millis, NodeId, Refusal, RunningTime};

use crate::metrics::AuditMetrics;

const PASS_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between the slower checks: for old records, and for deleted files.
const SLOW_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between two measurements of the tenants' shares.
const MEASURE_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between two requests for the holders' throttles, and their timeout.
const HOLDER_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A segment is closed at this age even if it is small, so that its records can be pruned by age.
const SEGMENT_AGE_MAX: Millis = Millis::from_days(1);
/// Maximum number of segments of one log that one pass prunes.
const PRUNE_SEGMENTS_MAX: usize = 1_024;

/// Percentage of the budget at which a node without an archive warns.
const WARN_PERCENT: u64 = 60;
/// Percentage of the budget at which pruning by size stops.
const TARGET_PERCENT: u64 = 70;
/// Percentage of the budget at which pruning by size starts.
const PRUNE_PERCENT: u64 = 80;
/// Tenants over their share are throttled from `THROTTLE_PERCENT`, and refused from `REFUSE_PERCENT`, which leaves the
/// rest of the budget to the others.
const THROTTLE_PERCENT: u64 = 90;
const REFUSE_PERCENT: u64 = 95;
/// The operators of a throttled tenant may write another percent of the budget, but no more than this.
const RESERVE_BYTES_MAX: u64 = 1 << 20;

/// The retention controller of one node.
pub(super) struct Retention {
    node: Arc<Node>,
    unsealed: Arc<UnsealedNode>,
    last_slow_check: Option<Instant>,
    /// The disk space of each tenant's records, and when it was measured.
    usage: Option<(Instant, BTreeMap<Option<Tenant>, u64>)>,
    /// The restrictions of each holder that responded, and when they were requested.
    holder_pressures: Option<(Instant, BTreeMap<NodeId, GetAuditPressureResponse>)>,
}

impl Retention {
    pub(super) const fn new(node: Arc<Node>, unsealed: Arc<UnsealedNode>) -> Self {
        Self { node, unsealed, last_slow_check: None, usage: None, holder_pressures: None }
    }

    /// Runs until the node is sealed or stopped.
    pub(super) async fn run(mut self) {
        let stop = self.unsealed.stop.clone();
        while stop.run_until_cancelled(self.pass()).await.is_some() {
            stop.run_until_cancelled(tokio::time::sleep(PASS_INTERVAL)).await;
        }
    }

    async fn pass(&mut self) {
        let is_slow_pass = self.last_slow_check.is_none_or(|last| last.elapsed() >= SLOW_CHECK_INTERVAL);
        if is_slow_pass {
            self.last_slow_check = Some(Instant::now());
        }
        let failure = self.maintain_files(is_slow_pass).await.err();
        if let Err(refusal) = self.prune(is_slow_pass).await {
            tracing::debug!(%refusal, "failed to prune the audit logs");
        }
        let own = self.pressure().await;
        *self.unsealed.local::<AuditLogs>().pressure.lock() = to_wire(&own);
        let pressure = self.holder_pressures().await.fold(own, strictest);
        let mut warnings: Vec<String> = failure.or_else(|| self.warning(&pressure)).into_iter().collect();
        if self.budget_exceeds_disk() {
            warnings.push("`audit.max_size` is larger than the file system: lower it".to_owned());
        }
        // Only the leader uploads and delivers, so a former leader's failures are out of date.
        if self.unsealed.is_leader() {
            warnings.extend(self.unsealed.local::<AuditLogs>().failure_warnings());
        }
        self.publish_status((!warnings.is_empty()).then(|| warnings.join("; ")));
        self.node.rate_limits.set_audit_pressure(pressure);
    }

    /// Deletes pruned segments, and closes and compresses the others. Returns a description of a failure.
    async fn maintain_files(&self, is_slow_pass: bool) -> Result<(), String> {
        let store = &self.unsealed.audit;
        let deleted = self.delete_pruned().await;
        let segment_age = SEGMENT_AGE_MAX.min(Millis(self.node.config.audit.max_age.0 / 2));
        let now = self.unsealed.now();
        let closed =
            store.close_segments(is_slow_pass.then(|| now.before(segment_age)..now.after(SEGMENT_AGE_MAX))).await;
        let compressed = store.compress_closed().await;
        if is_slow_pass {
            store.forget_deleted_files().await.map_err(|error| error.to_string())?;
        }
        deleted.map_err(|refusal| format!("cannot delete pruned audit records: {}", refusal.message))?;
        closed.map_err(|error| error.to_string())?;
        compressed.map_err(|error| format!("cannot compress the audit logs: {error}"))
    }

    /// Stops serving the records that the cluster has pruned, and deletes their files if this node's own settings allow
    /// that. One node with wrong or malicious settings therefore cannot erase the files of the others.
    async fn delete_pruned(&self) -> Result<(), Refusal> {
        let store = &self.unsealed.audit;
        let needs_space = store.used_bytes() >= self.budget_percent(WARN_PERCENT);
        for log in store.logs() {
            let start = self.unsealed.state().audit_log(log).pruned.size();
            if !store.mark_pruned(log, start) {
                continue;
            }
            for cause in [PruneCause::Age].into_iter().chain(needs_space.then_some(PruneCause::Size)) {
                if let Some(segment) = self.candidates(log, cause, start).await?.pop() {
                    store.delete_pruned(log, segment.end.size()).await?;
                }
            }
        }
        Ok(())
    }

    /// Prunes by age if `by_age` is set, and by size if the logs are near their budget.
    async fn prune(&self, by_age: bool) -> Result<(), Refusal> {
        let store = &self.unsealed.audit;
        if by_age {
            for log in store.logs() {
                if let Some(segment) = self.candidates(log, PruneCause::Age, u64::MAX).await?.pop() {
                    self.propose(log, segment.end, PruneCause::Age).await?;
                }
            }
        }
        let used = store.used_bytes();
        if used < self.budget_percent(PRUNE_PERCENT) {
            return Ok(());
        }
        let mut candidates = BTreeMap::new();
        for log in store.logs() {
            // The cluster log is kept while it is small, so that a flood of calls cannot push out the changes.
            if log != LogName::Cluster || store.log_bytes(log) > store.budget_bytes() / 4 {
                candidates.insert(log, self.candidates(log, PruneCause::Size, u64::MAX).await?);
            }
        }
        for (log, start) in choose_oldest(candidates, used - self.budget_percent(TARGET_PERCENT)) {
            self.propose(log, start, PruneCause::Size).await?;
        }
        Ok(())
    }

    /// Returns the oldest segments of `log` that end at or before `until`, and that may be pruned for `cause`.
    async fn candidates(&self, log: LogName, cause: PruneCause, until: u64) -> Result<Vec<SegmentInfo>, Refusal> {
        let state = self.unsealed.state();
        let row = state.audit_log(log);
        let prunable = state.audit_prunable(log).max(row.pruned.size()).min(until);
        let end = prunable.min(prunable_by_policy(&self.node.config.audit, cause, &row, state.now().running));
        Ok(self.unsealed.audit.oldest_segments(log, PRUNE_SEGMENTS_MAX, end).await?)
    }

    async fn propose(&self, log: LogName, start: Frontier, cause: PruneCause) -> Result<(), Refusal> {
        let end = start.size();
        self.unsealed.propose_own(Command::Audit(AuditCommand::Prune { log, start, cause })).await?;
        tracing::info!(%log, end, cause = cause.as_str(), "pruned the oldest audit records");
        self.unsealed.audit.mark_pruned(log, end);
        Ok(self.unsealed.audit.delete_pruned(log, end).await?)
    }

    /// Decides which tenants to throttle.
    async fn pressure(&mut self) -> AuditPressure {
        let store = &self.unsealed.audit;
        let config = &self.node.config.audit;
        let used = store.used_bytes();
        if used < self.budget_percent(THROTTLE_PERCENT) {
            return AuditPressure::default();
        }
        if self.usage.as_ref().is_none_or(|(measured, _)| measured.elapsed() >= MEASURE_INTERVAL) {
            let prefixes = self.unsealed.state().path_prefixes().clone();
            self.usage = Some((Instant::now(), store.bytes_by_tenant(prefixes).await.unwrap_or_default()));
        }
        let usage = self.usage.iter().flat_map(|(_, usage)| usage);
        let (share, tenants) = over_fair_share(usage, self.budget_percent(TARGET_PERCENT));
        let is_full = used >= store.budget_bytes();
        // At this rate, a tenant takes `min_age` to write its share. After that, its oldest records may be pruned.
        let rate = if used >= self.budget_percent(REFUSE_PERCENT) {
            0
        } else {
            (share.saturating_mul(1_000) / config.min_age.0.max(1)).max(1)
        };
        AuditPressure {
            throttled: tenants.into_iter().map(|tenant| (tenant, rate)).collect(),
            reserve_bytes: self.budget_percent(1).min(RESERVE_BYTES_MAX),
            refuse_all: is_full && config.when_full == WhenFull::Refuse,
        }
    }

    /// Returns the holders' restrictions, unless this node is a holder and so measures the same records itself. While
    /// a holder does not respond, its last response stands.
    async fn holder_pressures(&mut self) -> impl Iterator<Item = &GetAuditPressureResponse> {
        let unsealed = &self.unsealed;
        let holders = audit_placement::holders(&self.unsealed.state());
        if holders.contains(&unsealed.node) {
            self.holder_pressures = None;
        } else if self.holder_pressures.as_ref().is_none_or(|(asked, _)| asked.elapsed() >= HOLDER_POLL_INTERVAL) {
            let responses = join_all(holders.iter().map(|&holder| async move {
                let mut peer = unsealed.peer_client(holder).ok()?;
                let call = peer.get_audit_pressure(GetAuditPressureRequest {});
                Some((holder, tokio::time::timeout(HOLDER_POLL_INTERVAL, call).await.ok()?.ok()?.into_inner()))
            }));
            let responses = responses.await;
            let mut known = self.holder_pressures.take().map(|(_, known)| known).unwrap_or_default();
            known.retain(|holder, _| holders.contains(holder));
            known.extend(responses.into_iter().flatten());
            self.holder_pressures = Some((Instant::now(), known));
        }
        self.holder_pressures.iter().flat_map(|(_, known)| known.values())
    }

    /// Returns the warning for operators, if any. It omits the current size, because each new text is logged.
    fn warning(&self, pressure: &AuditPressure) -> Option<String> {
        let config = &self.node.config.audit;
        let remedy = if config.archive.is_some() { "check the archive" } else { "configure `audit.archive`" };
        let problem = if pressure.refuse_all {
            "the audit logs are full, so tenants' calls are refused".to_owned()
        } else if !pressure.throttled.is_empty() {
            let tenants: Vec<_> = pressure.throttled.keys().map(ToString::to_string).collect();
            format!("the audit logs are nearly full, so these tenants are throttled: {}", tenants.join(", "))
        } else if config.archive.is_some() || self.unsealed.audit.used_bytes() < self.budget_percent(WARN_PERCENT) {
            return None;
        } else if config.when_full == WhenFull::Prune {
            format!(
                "the audit logs use over {WARN_PERCENT}% of their budget, and from {PRUNE_PERCENT}% the oldest records \
                 are pruned without being archived"
            )
        } else {
            format!("the audit logs use over {WARN_PERCENT}% of their budget, and at 100% calls are refused")
        };
        Some(format!("{problem}; {remedy}, or raise `audit.max_size`"))
    }

    fn budget_exceeds_disk(&self) -> bool {
        let config = &self.node.config;
        config.audit.max_bytes.is_some_and(|budget| {
            rustix::fs::statvfs(config.data_dir.as_path())
                .is_ok_and(|stat| budget > stat.f_blocks.saturating_mul(stat.f_frsize))
        })
    }

    fn publish_status(&self, warning: Option<String>) {
        let unsealed = &self.unsealed;
        let metrics = self.node.local::<AuditMetrics>();
        let to_i64 = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
        metrics.audit_used_bytes.set(to_i64(unsealed.audit.used_bytes()));
        metrics.audit_budget_bytes.set(to_i64(unsealed.audit.budget_bytes()));
        metrics.audit_warning.set(i64::from(warning.is_some()));
        let gaps = audit_logs::unexpected_gaps(unsealed, &unsealed.state());
        let missing = gaps.iter().filter(|gap| gap.cause == audit::GapCause::Missing).map(|gap| gap.end - gap.start);
        metrics.audit_missing_records.set(to_i64(missing.sum()));
        let mut published = unsealed.local::<AuditLogs>().warning.lock();
        if *published != warning {
            warning.as_ref().inspect(|warning| tracing::warn!("{warning}"));
            *published = warning;
        }
    }

    fn budget_percent(&self, percent: u64) -> u64 {
        self.unsealed.audit.budget_bytes() / 100 * percent
    }
}

/// Returns the number of records, counted from index 0, that the settings allow to prune for `cause`. Their age is
/// measured in running time, so neither the clocks nor the dates of the records matter.
fn prunable_by_policy(config: &AuditConfig, cause: PruneCause, row: &AuditLog, now: RunningTime) -> u64 {
    let older_than = |age| row.count_older_than(age, now);
    match (cause, config.when_full) {
        (PruneCause::Age, _) if config.archive.is_none() => older_than(config.max_age),
        (PruneCause::Age, _) => older_than(config.max_age).min(row.archive_end),
        (PruneCause::Size, WhenFull::Prune) => older_than(config.min_age).max(row.archive_end),
        (PruneCause::Size, WhenFull::Refuse) => row.archive_end,
    }
}

fn to_wire(pressure: &AuditPressure) -> GetAuditPressureResponse {
    let throttled = pressure.throttled.iter().map(|(tenant, rate)| (tenant.to_string(), *rate)).collect();
    GetAuditPressureResponse { throttled, reserve_bytes: pressure.reserve_bytes, refuse_all: pressure.refuse_all }
}

/// Adds another node's restrictions to `pressure`.
fn strictest(mut pressure: AuditPressure, other: &GetAuditPressureResponse) -> AuditPressure {
    for (tenant, rate) in other.throttled.iter().filter_map(|(tenant, rate)| Some((Tenant::parse(tenant)?, *rate))) {
        pressure.throttled.entry(tenant).and_modify(|own| *own = rate.min(*own)).or_insert(rate);
    }
    pressure.reserve_bytes = pressure.reserve_bytes.max(other.reserve_bytes);
    pressure.refuse_all |= other.refuse_all;
    pressure
}

/// Takes the oldest segments across logs until they add up to `bytes`. Returns the new start of each affected log.
fn choose_oldest(mut candidates: BTreeMap<LogName, Vec<SegmentInfo>>, mut bytes: u64) -> BTreeMap<LogName, Frontier> {
    candidates.values_mut().for_each(|segments| segments.reverse());
    let mut starts = BTreeMap::new();
    while bytes > 0 {
        let next = candidates.iter_mut().filter(|(_, segments)| !segments.is_empty());
        let next = next.min_by_key(|(_, segments)| segments.last().map(|segment| segment.last_record));
        let Some((log, segment)) = next.and_then(|(log, segments)| Some((*log, segments.pop()?))) else { break };
        bytes = bytes.saturating_sub(segment.bytes);
        starts.insert(log, segment.end);
    }
    starts
}

/// Divides `capacity` among tenants by max-min fairness: what a small tenant does not use goes to the larger ones.
/// Returns the largest share, and the tenants that use more than that.
fn over_fair_share<'a>(
    usage: impl IntoIterator<Item = (&'a Option<Tenant>, &'a u64)>,
    mut capacity: u64,
) -> (u64, Vec<Tenant>) {
    let mut tenants = Vec::new();
    for (tenant, bytes) in usage {
        match tenant {
            Some(tenant) => tenants.push((*bytes, tenant.clone())),
            // Records without a tenant cannot be throttled. They reduce the capacity, but by at most half.
            None => capacity -= (*bytes).min(capacity / 2),
        }
    }
    tenants.sort_by(|a, b| b.cmp(a));
    while let Some((bytes, _)) = tenants.last().filter(|(bytes, _)| *bytes <= capacity / tenants.len() as u64) {
        capacity -= bytes;
        tenants.pop();
    }
    (capacity / tenants.len().max(1) as u64, tenants.into_iter().map(|(_, tenant)| tenant).collect())
}

#[cfg(test)]
mod tests {
    use config::{Config, Settings};
    use types::{NamespaceName, NodeId, Time};

    use super::*;

    #[test]
    fn only_tenants_over_their_fair_share_are_throttled() {
        let tenant = |name| Tenant::Namespace(NamespaceName::parse(name).expect("valid name"));
        let check = |usage: &[(Option<&'static str>, u64)], share, throttled: &[&'static str]| {
            let usage: BTreeMap<_, _> = usage.iter().map(|(name, bytes)| (name.map(tenant), *bytes)).collect();
            assert_eq!(over_fair_share(&usage, 70), (share, throttled.iter().copied().map(tenant).collect()));
        };
        check(&[(Some("flood"), 80), (Some("shop"), 9), (Some("idle"), 1)], 60, &["flood"]);
        check(&[(Some("flood"), 55), (Some("busy"), 40), (Some("idle"), 2)], 34, &["flood", "busy"]);
        check(&[(Some("only"), 60), (None, 30)], 40, &["only"]);
        check(&[(Some("small"), 5), (None, 95)], 30, &[]);
    }

    #[test]
    fn oldest_segments_across_logs_are_pruned_first() {
        let segment = |end: u64, time| {
            let mut frontier = Frontier::new();
            for _ in 0..end {
                frontier.push(b"leaf");
            }
            SegmentInfo { end: frontier, last_record: Time(time), bytes: 10 }
        };
        let one = LogName::Node(NodeId(1));
        let two = LogName::Node(NodeId(2));
        let candidates = BTreeMap::from([(one, vec![segment(1, 10), segment(2, 30)]), (two, vec![segment(5, 20)])]);
        let starts = |bytes| {
            choose_oldest(candidates.clone(), bytes).into_iter().map(|(log, end)| (log, end.size())).collect::<Vec<_>>()
        };
        assert_eq!(starts(10), [(one, 1)]);
        assert_eq!(starts(11), [(one, 1), (two, 5)]);
        assert_eq!(starts(99), [(one, 2), (two, 5)]);
    }

    #[test]
    fn policy_protects_young_and_unarchived_records() {
        let now = Millis::from_days(1_000).0;
        // Whether records that are 1 hour, 2 days and 500 days old may be pruned.
        let check = |settings: &str, cause, is_archived, expected: [bool; 3]| {
            let settings: Settings = toml::from_str(&format!("data_dir = '/data'\n{settings}")).expect("valid TOML");
            let config = Config::resolve(settings).expect("valid settings").audit;
            let ages = [Millis::from_days(500), Millis::from_days(2), Millis::from_hours(1)];
            let sizes = ages.into_iter().map(|age| RunningTime(now - age.0)).zip(1..).collect();
            let row = AuditLog { sizes, archive_end: if is_archived { 3 } else { 0 }, ..AuditLog::default() };
            let end = prunable_by_policy(&config, cause, &row, RunningTime(now));
            assert_eq!([2, 1, 0].map(|index| index < end), expected);
        };
        let archive = "audit.archive.url = 's3://bucket/audit'";
        check("", PruneCause::Size, false, [false, true, true]);
        check("", PruneCause::Age, false, [false, false, true]);
        check("audit.when_full = 'refuse'", PruneCause::Size, false, [false; 3]);
        check(archive, PruneCause::Size, true, [true; 3]);
        check(archive, PruneCause::Size, false, [false; 3]);
        check(archive, PruneCause::Age, true, [false, false, true]);
        check(archive, PruneCause::Age, false, [false; 3]);
        check(&format!("{archive}\naudit.when_full = 'prune'"), PruneCause::Size, false, [false, true, true]);
    }
}
