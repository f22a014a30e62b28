//! Tracks key version activity (`docs/spec/usage.md` §7). Uses are counted from the nodes' audit logs and checked
//! before a version is retired or destroyed.

use std::ops::RangeInclusive;

use kms::{Key, KeyVersion, Purpose, VersionActivity, VersionState};
use types::{KeyId, KeyName, Moment, NodeId, Reason, Refusal, Time};

use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::limits::{IDLE_PERIOD, USAGE_REPORT_LAG_MAX, USAGE_REPORT_VERSIONS_MAX, VERSIONS_DESTROYED_MAX};
use crate::model::{ActivityCoverage, ActivityCursor, LastUse, Node, Reply};
use crate::store::State;

/// A period in which no node used a key version. Its length is in running time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IdlePeriod {
    /// The last time the version was, or may have been, used.
    pub since: Time,
    /// The time up to which all nodes' uses are counted.
    pub through: Time,
}

impl State {
    /// Returns a version's activity counters, or `None` if it was never used.
    #[must_use]
    pub fn activity(&self, key: &KeyId, version: u32) -> Option<&VersionActivity<Moment>> {
        self.activity_table().get(&(*key, version))
    }

    /// Returns the index of the first record in a node's audit log whose key uses are not counted yet.
    #[must_use]
    pub fn next_uncounted_record(&self, node: NodeId) -> u64 {
        self.activity_cursor_table().get(&node).map_or(0, |counted| counted.next_record)
    }

    /// Returns the time since which usage data is complete.
    #[must_use]
    pub fn uses_complete_since(&self) -> Moment {
        let created = self.cluster().map_or(Time::EPOCH, |cluster| cluster.created);
        self.activity_coverage_row().get(&()).map_or(Moment::start(created), |coverage| coverage.since)
    }

    /// Returns the time up to which all nodes' uses are counted, and the node that is furthest behind.
    #[must_use]
    pub fn uses_counted_through(&self) -> Option<(Moment, NodeId)> {
        self.nodes().map(|(node, row)| (self.counted_through(node, row), node)).min_by_key(|(at, _)| at.running)
    }

    fn counted_through(&self, node: NodeId, row: &Node) -> Moment {
        let next_record = self.next_uncounted_record(node);
        let counted = self.activity_cursor_table().get(&node).map(|counted| counted.through);
        // If key uses are counted up to the audit log size in the node's latest report, then every request that the
        // node served before that report is counted.
        let counted_report = self.report(node).filter(|report| report.audit_size <= next_record);
        counted_report.map(|report| report.at).into_iter().chain(counted).fold(row.admitted, later)
    }

    /// Returns the period in which a version is known to have been unused.
    #[must_use]
    pub fn idle_period(&self, key: &KeyId, number: u32, version: &KeyVersion) -> IdlePeriod {
        let last_used = self.activity(key, number).and_then(VersionActivity::last_use_time);
        let since = last_used.into_iter().fold(later(version.created, self.uses_complete_since()), later);
        let through = self.uses_counted_through().map_or(since, |(through, _)| through);
        let date = |at: Moment| self.time().before(self.now().running.since(at.running));
        IdlePeriod { since: date(since), through: date(through) }
    }

    /// Describes which of the given versions is, or may be, still in use. Returns `None` if all of them are idle.
    pub(crate) fn in_use_reason(&self, name: &KeyName, key: &Key, numbers: RangeInclusive<u32>) -> Option<String> {
        let (through, lagging_node) = self.uses_counted_through()?;
        let complete_since = self.uses_complete_since();
        let now = self.now();
        let is_idle = |since: Moment| through.running.since(later(since, complete_since).running) >= IDLE_PERIOD;
        let is_undestroyed = |number: &u32| {
            self.key_version(&key.id, *number).is_some_and(|version| version.state != VersionState::Destroyed)
        };
        let used = self.activity_table().range((key.id, *numbers.start())..=(key.id, *numbers.end())).rev();
        for (scanned, ((_, number), activity)) in used.enumerate() {
            // Limit the scan: a key can have a million versions, and this blocks `apply` on every node.
            if scanned == VERSIONS_DESTROYED_MAX {
                let message =
                    format!("more than {VERSIONS_DESTROYED_MAX} versions of `{name}` were used, too many to check");
                return Some(message);
            }
            if let Some(at) = activity.last_use_time().filter(|at| !is_idle(*at) && is_undestroyed(number)) {
                return Some(
                    in_use_message(name, key.algorithm.purpose(), *number, activity, at.time(now))
                        + &self.lagging_node_suffix(through, lagging_node),
                );
            }
        }
        // A version without activity is only known to be unused if usage data covers its whole lifetime. Versions are
        // created in order, so it is enough to check the oldest and the newest.
        let is_lagging = now.running.since(through.running) > USAGE_REPORT_LAG_MAX;
        let is_unknown = |version: &KeyVersion| {
            (is_lagging || version.created.running < complete_since.running) && !is_idle(version.created)
        };
        let mut remaining = self.undestroyed_versions(&key.id, numbers);
        let oldest_and_newest = [remaining.next(), remaining.next_back()];
        let (number, _) = oldest_and_newest.into_iter().flatten().find(|(_, version)| is_unknown(version))?;
        let reason = if is_lagging {
            format!("{lagging_node} was last seen at {}", through.time(now).to_rfc3339())
        } else {
            format!("usage data before {} is incomplete", complete_since.time(now).to_rfc3339())
        };
        Some(format!("cannot determine whether version {number} of `{name}` is still in use: {reason}"))
    }

    /// Returns a message suffix that names a node whose missing reports keep versions from becoming idle, or an empty
    /// string.
    fn lagging_node_suffix(&self, through: Moment, node: NodeId) -> String {
        if self.now().running.since(through.running) < IDLE_PERIOD {
            return String::new();
        }
        format!(", and {node} was last seen at {}: start or remove it", through.time(self.now()).to_rfc3339())
    }
}

/// Adds the key uses in records `start..end` of a node's audit log. `start` must be the first uncounted record, so a
/// duplicate proposal is refused.
pub(crate) fn count_uses(
    ctx: &mut ApplyContext<'_>,
    node: NodeId,
    start: u64,
    end: u64,
    through: Time,
    uses: &[(KeyId, u32, kms::VersionActivity)],
) -> HandlerResult {
    ctx.state.find_node(node)?;
    let counted = ctx.state.next_uncounted_record(node);
    if start != counted || end <= start {
        return refuse(Reason::NotDue, format!("key uses of {node} are already counted up to record {counted}"));
    }
    if ctx.state.report(node).is_none_or(|report| report.audit_size < end) {
        return refuse(Reason::NotDue, format!("audit record {end} of {node} is not committed yet"));
    }
    if uses.len() > USAGE_REPORT_VERSIONS_MAX {
        return refuse(
            Reason::LimitExceeded,
            format!("one entry can count uses of at most {USAGE_REPORT_VERSIONS_MAX} versions"),
        );
    }
    for (key, version, activity) in uses {
        // Skip versions that no longer exist because their tombstones were removed.
        let key_namespace = ctx.state.key_by_id(key).map(|(namespace, ..)| namespace.clone());
        let Some(namespace) = key_namespace.filter(|_| ctx.state.key_version(key, *version).is_some()) else {
            continue;
        };
        let before = ctx.state.activity(key, *version).copied().unwrap_or_default();
        let sum = before.record(*activity, ctx.now);
        ctx.state.put_activity((*key, *version), sum);
        if let Some(at) = sum.last_use_time()
            && ctx.state.last_use_table().get(&namespace).is_none_or(|stored| later(stored.at, at) == at)
        {
            ctx.state.put_last_use(namespace, LastUse { at, key: *key, version: *version });
        }
    }
    let previous = ctx.state.activity_cursor_table().get(&node).map(|counted| counted.through);
    let through = previous.into_iter().fold(ctx.now.back_to(through), later);
    ctx.state.put_activity_cursor(node, ActivityCursor { next_record: end, through });
    Ok(Reply::Done)
}

/// Records that some of a node's key uses will never be counted. The node can have served requests until its lease
/// expires, so usage data is complete only from then on.
pub(crate) fn mark_incomplete(ctx: &mut ApplyContext<'_>) {
    let since = later(ctx.now.after(ctx.state.longest_lease()), ctx.state.uses_complete_since());
    ctx.state.put_activity_coverage(ActivityCoverage { since });
}

/// Checks that none of the given key versions is still in use, unless `force` is set.
///
/// # Errors
/// Returns `VersionInUse`, with a description of what would break.
pub(crate) fn check_not_in_use(
    ctx: &mut ApplyContext<'_>,
    name: &KeyName,
    key: &Key,
    versions: RangeInclusive<u32>,
    force: bool,
) -> Result<(), Refusal> {
    match ctx.state.in_use_reason(name, key, versions) {
        None => Ok(()),
        Some(_) if force => {
            ctx.audit_text("forced", "a version was, or may have been, still in use");
            Ok(())
        }
        Some(message) => refuse(Reason::VersionInUse, format!("{message}; use `force` to proceed anyway")),
    }
}

fn later(one: Moment, other: Moment) -> Moment {
    std::cmp::max_by_key(one, other, |at| (at.running, at.wall))
}

/// Describes a version's recent use, and what would break without it.
fn in_use_message(
    name: &KeyName,
    purpose: Purpose,
    number: u32,
    activity: &VersionActivity<Moment>,
    at: Time,
) -> String {
    let VersionActivity { protect_count, process_count, rewrap_count: rewrapped, refusal_count: refused, .. } =
        activity;
    let impact = match purpose {
        Purpose::EncryptDecrypt | Purpose::AsymmetricDecrypt => "data encrypted with it could no longer be decrypted",
        Purpose::Kmip => "its client could no longer read the data that it protects",
        Purpose::Mac => "its MACs could no longer be verified",
        Purpose::SignVerify => "it could no longer sign",
        Purpose::Import => "material wrapped with it could no longer be imported",
        Purpose::FormatPreservingEncryption | Purpose::DeterministicEncryption => {
            "values masked with it could no longer be unmasked"
        }
        Purpose::Tokenization => "new values could no longer be matched with its tokens",
    };
    format!(
        "version {number} of `{name}` was last used at {} ({protect_count} encrypt or sign, {process_count} decrypt or verify, {rewrapped} rewrap, {refused} refused): {impact}",
        at.to_rfc3339()
    )
}
