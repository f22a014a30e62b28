//! Key activity tracking for this node (`docs/spec/usage.md` §7).
//!
//! Key uses are counted as their audit records become durable, and reported to the cluster every few seconds. The audit
//! log is the source of truth: counts that never reach the cluster are rebuilt from it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use audit::{DetailValue, Event, Outcome, Text};
use kernel::common::locals::Locals;
use kernel::common::resource_name;
use kernel::node::activity_flush::FLUSH_TIMEOUT;
use kernel::node::unsealed::UnsealedNode;
use kms::{ActivityKind, VersionActivity};
use parking_lot::Mutex;
use state::{Command, State, UsageCommand};
use types::{Action, KeyId, Reason, Refusal, Time};

use crate::limits::{NODE_REPORT_INTERVAL, PAGE_SIZE_MAX, USAGE_REPORT_INTERVAL, USAGE_REPORT_VERSIONS_MAX};

/// While a caller waits, how often to check whether the audit log head has been committed to Raft.
const COMMIT_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of audit records read to build one `CountUses` entry.
const RECORDS_READ_MAX: u64 = 65_536;

/// Key uses that were counted in memory and not yet reported to the cluster.
#[derive(Debug, Default)]
pub(crate) struct ActivityTracker {
    counts: Mutex<Counts>,
    /// Serializes reporting, so that the same records are not proposed twice.
    report_lock: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct Counts {
    /// The tally that receives new records.
    current: Option<Tally>,
    /// A finished tally, waiting until an audit log head that covers its records is committed to Raft.
    finished: Option<Tally>,
}

/// Key uses summed over the audit records `from..upto`.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Tally {
    from: u64,
    upto: u64,
    through: Time,
    /// Uses by full key name and version.
    uses: BTreeMap<(Text, u32), VersionActivity>,
}

/// The next step in reporting activity.
#[derive(PartialEq, Eq, Debug)]
enum NextStep {
    /// Report this tally to the cluster.
    Report(Tally),
    /// Wait until a later audit log head is committed to Raft or the next activity report is due.
    Wait,
    /// Read the audit log up to this record index.
    Read(u64),
}

impl Tally {
    const fn starting_at(at: u64) -> Self {
        Self { from: at, upto: at, through: Time::EPOCH, uses: BTreeMap::new() }
    }

    /// Adds the key uses of the next audit record. Returns false if they would not fit in one Raft log entry.
    fn add(&mut self, event: &Event) -> bool {
        let uses = version_uses(event);
        if self.uses.len().saturating_add(uses.len()) > USAGE_REPORT_VERSIONS_MAX {
            return false;
        }
        for (key, version, used) in uses {
            let sum = self.uses.entry((key, version)).or_default();
            *sum = sum.merge(used);
        }
        self.upto = self.upto.saturating_add(1);
        self.through = self.through.max(event.at);
        true
    }
}

impl ActivityTracker {
    /// Counts events that have become durable. `first` is the audit log index of the first event.
    pub(crate) fn observe(&self, first: u64, events: &[Event]) {
        let mut counts = self.counts.lock();
        for (index, event) in (first..).zip(events) {
            let current = counts.current.get_or_insert_with(|| Tally::starting_at(index));
            // A full tally stops here. The remaining records are read from the audit log later.
            if current.upto == index {
                current.add(event);
            }
        }
    }

    /// Returns the next reporting step. The key uses of the first `counted` audit records have been reported, and the
    /// head committed to Raft covers the first `committed` records. The current tally is finished only if `due` is true.
    fn next_step(&self, counted: u64, committed: u64, due: bool) -> NextStep {
        if counted >= committed {
            return NextStep::Wait;
        }
        let mut counts = self.counts.lock();
        let is_contiguous = |tally: &Tally| tally.from == counted;
        if !counts.finished.as_ref().is_some_and(is_contiguous) {
            counts.finished = None;
            match &counts.current {
                Some(current) if is_contiguous(current) && !due => return NextStep::Wait,
                Some(current) if is_contiguous(current) => counts.finished = counts.current.take(),
                Some(current) if current.from > counted => return NextStep::Read(current.from.min(committed)),
                // This tally overlaps records that have since been counted from the audit log.
                Some(_) => counts.current = None,
                None => {}
            }
        }
        match counts.finished.take_if(|finished| finished.upto <= committed) {
            Some(finished) => NextStep::Report(finished),
            None if counts.finished.is_some() => NextStep::Wait,
            None => NextStep::Read(committed),
        }
    }
}

/// Extracts the key version uses from an audit event.
fn version_uses(event: &Event) -> Vec<(Text, u32, VersionActivity)> {
    let Some(used) = use_kind(event.action) else { return Vec::new() };
    let fact = |name: &str| event.detail.iter().find(|(fact, _)| fact.as_str() == name).map(|(_, fact)| fact);
    // A single call records its version. A batch records a count for each version.
    let versions = |one: &str, batch_fact: &str| match (fact(one), fact(batch_fact)) {
        (Some(DetailValue::Count(version)), _) => {
            u32::try_from(*version).map(|version| vec![(version, 1)]).unwrap_or_default()
        }
        (_, Some(DetailValue::Text(counts))) => parse_version_counts(counts.as_str()),
        _ => Vec::new(),
    };
    let to_uses = |key: &Text, versions: Vec<(u32, u64)>, used| {
        let one = |(version, total)| (key.clone(), version, VersionActivity::new(used, total, event.at));
        versions.into_iter().map(one).collect::<Vec<_>>()
    };
    let destination_uses = |versions, used| match fact("to") {
        Some(DetailValue::Text(destination)) => to_uses(destination, versions, used),
        _ => Vec::new(),
    };
    let versions_used = versions("version", "versions");
    let used = match event.outcome {
        Outcome::Allow if used == ActivityKind::Rewrap => {
            let source = to_uses(&event.resource, versions("source_version", "source_versions"), used);
            [source, destination_uses(versions_used, ActivityKind::Protect)].concat()
        }
        Outcome::Allow => to_uses(&event.resource, versions_used, used),
        _ => Vec::new(),
    };
    // Checked for every outcome, because a successful batch can contain refused items.
    let refused = to_uses(&event.resource, versions("", "refused_versions"), ActivityKind::Refused);
    [used, refused, destination_uses(versions("", "to_refused_versions"), ActivityKind::Refused)].concat()
}

/// Returns how `action` uses a key version, or `None` if it does not use one.
const fn use_kind(action: Action) -> Option<ActivityKind> {
    use Action as A;
    match action {
        A::Encrypt | A::GenerateDataKey | A::Sign | A::GenerateMac | A::EncryptStream => Some(ActivityKind::Protect),
        A::BatchEncrypt | A::BatchGenerateDataKeys | A::BatchSign | A::BatchGenerateMacs => Some(ActivityKind::Protect),
        A::Decrypt | A::AsymmetricDecrypt | A::Verify | A::VerifyMac | A::DecryptStream | A::ExportKeyVersion => {
            Some(ActivityKind::Process)
        }
        A::BatchDecrypt | A::BatchAsymmetricDecrypt | A::BatchVerify | A::BatchVerifyMacs => {
            Some(ActivityKind::Process)
        }
        A::Mask | A::EncryptWithKmipObject => Some(ActivityKind::Protect),
        A::Unmask | A::ExportKmipObject | A::DecryptWithKmipObject => Some(ActivityKind::Process),
        A::ReEncrypt | A::BatchReEncrypt | A::Remask => Some(ActivityKind::Rewrap),
        _ => None,
    }
}

/// Parses `version:count` pairs such as `1:40 3:58` (docs/spec/audit.md §2.1).
fn parse_version_counts(text: &str) -> Vec<(u32, u64)> {
    let parse_pair = |pair: &str| {
        let (version, total) = pair.split_once(':')?;
        Some((version.parse().ok()?, total.parse().ok()?))
    };
    text.split(' ').filter_map(parse_pair).collect()
}

/// Reports this node's key activity to the cluster every few seconds, until the node is sealed or stopped.
pub(crate) async fn run(unsealed: Arc<UnsealedNode>) {
    let mut last_report = Instant::now();
    while unsealed.stop.run_until_cancelled(tokio::time::sleep(NODE_REPORT_INTERVAL.to_std())).await.is_some() {
        let due = last_report.elapsed() >= USAGE_REPORT_INTERVAL.to_std();
        match report_pending(&unsealed, due).await {
            Ok(true) => last_report = Instant::now(),
            Ok(false) => {}
            Err(refusal) => tracing::debug!(%refusal, "failed to report key activity"),
        }
    }
}

/// Reports the key activity of every request that this node has served so far. Takes about a second, because the audit
/// log head must be committed to Raft first.
///
/// # Errors
/// Fails if the report is refused or times out, for example without a quorum.
pub async fn flush(unsealed: &UnsealedNode) -> Result<(), Refusal> {
    let report_all = async {
        unsealed.sync_audit().await?;
        let audit_size = unsealed.audit_head().size;
        loop {
            report_pending(unsealed, true).await?;
            if unsealed.state().next_uncounted_record(unsealed.node) >= audit_size {
                return Ok(());
            }
            tokio::time::sleep(COMMIT_POLL_INTERVAL).await;
        }
    };
    let timed_out = || Refusal::new(Reason::NoQuorum, "timed out reporting key activity");
    tokio::time::timeout(FLUSH_TIMEOUT, report_all).await.map_err(|_| timed_out())?
}

/// Proposes one log entry for each tally that is ready. Returns whether anything was reported.
async fn report_pending(unsealed: &UnsealedNode, mut due: bool) -> Result<bool, Refusal> {
    let _guard = unsealed.local::<Arc<ActivityTracker>>().report_lock.lock().await;
    let mut reported = false;
    loop {
        let state = unsealed.state();
        let committed = state.report(unsealed.node).map_or(0, |report| report.audit_size);
        let counted = state.next_uncounted_record(unsealed.node);
        let tally = match unsealed.local::<Arc<ActivityTracker>>().next_step(counted, committed, due) {
            NextStep::Wait => return Ok(reported),
            NextStep::Report(tally) => {
                due = false;
                tally
            }
            NextStep::Read(upto) => read_tally(unsealed, counted, upto).await?,
        };
        let Tally { from, upto, through, .. } = tally;
        let command = Command::Usage(UsageCommand::Count {
            node: unsealed.node,
            start: from,
            end: upto,
            through,
            uses: resolve_key_ids(&state, tally.uses),
        });
        unsealed.propose_own(command).await?;
        // The next iteration needs a state that includes this entry.
        unsealed.fresh_state().await?;
        reported = true;
    }
}

/// Builds a tally from the audit log. Needed after a restart, and when the in-memory tally has overflowed.
async fn read_tally(unsealed: &UnsealedNode, from: u64, upto: u64) -> Result<Tally, Refusal> {
    let mut tally = Tally::starting_at(from);
    let upto = upto.min(from.saturating_add(RECORDS_READ_MAX));
    let log = unsealed.state().audit_log(unsealed.audit.node_log());
    loop {
        // The uses in lost records cannot be counted, and must not keep the later ones from being counted.
        tally.upto = log.skip_lost(tally.upto).min(upto).max(tally.upto);
        if tally.upto >= upto {
            break;
        }
        let records = unsealed.audit.records(unsealed.audit.node_log(), tally.upto, PAGE_SIZE_MAX).await;
        let records = records.map_err(|error| Refusal::new(Reason::AuditUnavailable, error.to_string()))?;
        for record in &records {
            if tally.upto >= upto || !tally.add(&record.event) {
                return Ok(tally);
            }
        }
        if records.is_empty() {
            break;
        }
    }
    Ok(tally)
}

/// Replaces key names with key IDs, by which the state stores activity. Unknown keys are dropped.
fn resolve_key_ids(state: &State, uses: BTreeMap<(Text, u32), VersionActivity>) -> Vec<(KeyId, u32, VersionActivity)> {
    let id = |key: &Text| {
        let (namespace, name) = resource_name::key(key.as_str()).ok()?;
        state.key(&namespace, &name).map(|key| key.id)
    };
    uses.into_iter().filter_map(|((key, version), used)| Some((id(&key)?, version, used))).collect()
}

/// Returns the function that counts key uses in this node's audit records. `locals` is the unsealed node's state.
pub fn observer(locals: &Locals) -> audit_store::Observer {
    let activity = Arc::clone(locals.get::<Arc<ActivityTracker>>());
    Box::new(move |first, events: &[Event]| activity.observe(first, events))
}

#[cfg(test)]
mod tests {
    use audit::Detail;
    use types::Principal;

    use super::*;

    const KEY: &str = "namespaces/default/keys/orders";

    fn event(action: Action, at: u64) -> Event {
        let resource = Text::sanitize(KEY);
        let detail = Detail::new().count("version", 3);
        Event { resource, detail, ..Event::allowed(Time(at), Principal::LocalAdmin, action) }
    }

    fn collect_uses(event: &Event) -> Vec<(String, u32, VersionActivity)> {
        version_uses(event).into_iter().map(|(key, version, used)| (key.to_string(), version, used)).collect()
    }

    #[test]
    fn audit_events_map_to_version_uses() {
        let one = |used| vec![(KEY.to_owned(), 3, VersionActivity::new(used, 1, Time(7)))];
        for (action, used) in [
            (Action::Encrypt, ActivityKind::Protect),
            (Action::GenerateDataKey, ActivityKind::Protect),
            (Action::Sign, ActivityKind::Protect),
            (Action::GenerateMac, ActivityKind::Protect),
            (Action::Decrypt, ActivityKind::Process),
            (Action::AsymmetricDecrypt, ActivityKind::Process),
            (Action::Verify, ActivityKind::Process),
            (Action::VerifyMac, ActivityKind::Process),
        ] {
            assert_eq!(collect_uses(&event(action, 7)), one(used), "{action:?}");
            let outcome = Outcome::Fail(Reason::KeyDisabled);
            let refused = Event { outcome, detail: Detail::new().text("refused_versions", "3:1"), ..event(action, 7) };
            assert_eq!(collect_uses(&refused), one(ActivityKind::Refused), "{action:?}");
        }
        let forged = Event { outcome: Outcome::Fail(Reason::InvalidCiphertext), ..event(Action::Decrypt, 7) };
        let denied = Event { outcome: Outcome::Deny(Reason::PermissionDenied), ..event(Action::Decrypt, 7) };
        let unnamed = Event { detail: Detail::new(), ..event(Action::Decrypt, 7) };
        for nothing in [forged, denied, unnamed, event(Action::GetPublicKey, 7), event(Action::RotateKey, 7)] {
            assert_eq!(collect_uses(&nothing), [], "{nothing:?}");
        }
        let mut rewrapped = event(Action::ReEncrypt, 7);
        rewrapped.detail = rewrapped.detail.count("source_version", 1).text("to", "namespaces/pay/keys/cards");
        let from = VersionActivity::new(ActivityKind::Rewrap, 1, Time(7));
        let to = VersionActivity::new(ActivityKind::Protect, 1, Time(7));
        let both = [(KEY.to_owned(), 1, from), ("namespaces/pay/keys/cards".to_owned(), 3, to)];
        assert_eq!(collect_uses(&rewrapped), both);
        // The destination key was refused, not the source key.
        let to = Detail::new().text("to", "namespaces/pay/keys/cards").text("to_refused_versions", "3:1");
        let refused_rewrap =
            Event { outcome: Outcome::Fail(Reason::KeyDisabled), detail: to, ..event(Action::ReEncrypt, 7) };
        let refused = VersionActivity::new(ActivityKind::Refused, 1, Time(7));
        assert_eq!(collect_uses(&refused_rewrap), [("namespaces/pay/keys/cards".to_owned(), 3, refused)]);
        let mut batch = event(Action::BatchDecrypt, 7);
        batch.detail = Detail::new().count("items", 99).text("versions", "1:40 3:58");
        let decrypted =
            |version, total| (KEY.to_owned(), version, VersionActivity::new(ActivityKind::Process, total, Time(7)));
        assert_eq!(collect_uses(&batch), [decrypted(1, 40), decrypted(3, 58)]);
    }

    #[test]
    fn reports_are_contiguous_and_committed() {
        let tracker = ActivityTracker::default();
        let events: Vec<_> = (0..10).map(|at| event(Action::Decrypt, at)).collect();
        assert_eq!(tracker.next_step(0, 0, true), NextStep::Wait, "there are no records yet");
        // After a restart, earlier records exist only in the audit log.
        tracker.observe(40, &events[..5]);
        assert_eq!(tracker.next_step(12, 44, true), NextStep::Read(40));
        assert_eq!(tracker.next_step(12, 30, true), NextStep::Read(30));
        assert_eq!(tracker.next_step(40, 45, false), NextStep::Wait, "not yet due");
        assert_eq!(tracker.next_step(40, 44, true), NextStep::Wait, "not yet committed");
        tracker.observe(45, &events[5..]);
        let step = tracker.next_step(40, 48, false);
        assert!(matches!(&step, NextStep::Report(Tally { from: 40, upto: 45, through: Time(4), .. })), "{step:?}");
        // The report was lost, so its records are read from the audit log.
        assert_eq!(tracker.next_step(40, 50, true), NextStep::Read(45));
        let step = tracker.next_step(45, 50, true);
        assert!(matches!(&step, NextStep::Report(Tally { from: 45, upto: 50, .. })), "{step:?}");
        assert_eq!(tracker.next_step(50, 50, true), NextStep::Wait);
    }

    #[test]
    fn overflow_is_left_for_next_entry() {
        let tracker = ActivityTracker::default();
        let many = USAGE_REPORT_VERSIONS_MAX as u64 + 10;
        let encrypt_event =
            |version| Event { detail: Detail::new().count("version", version), ..event(Action::Encrypt, version) };
        let events: Vec<_> = (0..many).map(encrypt_event).collect();
        tracker.observe(0, &events);
        let NextStep::Report(first) = tracker.next_step(0, many, true) else { panic!("expected a tally to report") };
        assert_eq!(
            (first.from, first.upto, first.uses.len()),
            (0, USAGE_REPORT_VERSIONS_MAX as u64, USAGE_REPORT_VERSIONS_MAX)
        );
        assert_eq!(tracker.next_step(first.upto, many, true), NextStep::Read(many));
    }
}
