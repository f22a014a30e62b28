//! Reference model of key version activity. Each use is counted exactly once, even if reports are repeated or late. A
//! version that was used in the last week is only destroyed or excluded by `min_version` with `force`.

use std::collections::BTreeMap;

use kms::{ActivityKind, VersionActivity, VersionState};
use state::{Command, KeyCommand, NamespaceCommand, State, UsageCommand};
use types::limits::IDLE_PERIOD;
use types::{KeyId, NodeId, Time};

use crate::rng::Rng;

/// Expected use counts per key version, and the number of audit records counted per node.
#[derive(Debug, Default)]
pub(crate) struct ActivityModel {
    totals: BTreeMap<(KeyId, u32), u64>,
    counted_records: BTreeMap<NodeId, u64>,
}

const fn total<T>(activity: &VersionActivity<T>) -> u64 {
    let VersionActivity {
        protect_count: made,
        process_count: opened,
        rewrap_count: rewrapped,
        refusal_count: refused,
        ..
    } = activity;
    *made + *opened + *rewrapped + *refused
}

impl ActivityModel {
    /// Checks an accepted command and updates the model.
    pub(crate) fn apply(&mut self, command: &Command, before: &State, after: &State) -> Result<(), String> {
        match command {
            Command::Usage(UsageCommand::Count { node, start: from, end: upto, uses, .. }) => {
                let counted = self.counted_records.entry(*node).or_default();
                ensure!(counted == from, "{node} was counted up to {counted}, but the next count starts at {from}");
                let committed = before.report(*node).map_or(0, |report| report.audit_size);
                ensure!(
                    *upto <= committed,
                    "{upto} audit records of {node} were counted, but only {committed} are committed"
                );
                *counted = *upto;
                for (key, version, used) in uses {
                    if before.key_version(key, *version).is_some() {
                        *self.totals.entry((*key, *version)).or_default() += total(used);
                    }
                }
                self.check(after)
            }
            Command::Key(KeyCommand::Destroy { namespace, name, version, force: false, .. }) => {
                let key = before.key(namespace, name).ok_or("destroyed a nonexistent key")?;
                let scheduled = version.map_or(key.scheduled_destruction, |number| {
                    before.key_version(&key.id, number).and_then(kms::KeyVersion::scheduled_destruction)
                });
                if scheduled.is_some() {
                    return Ok(());
                }
                check_idle(before, &key.id, |number| version.is_none_or(|target| target == number))
            }
            Command::Key(KeyCommand::Update { namespace, name, change }) if !change.force => {
                let key = before.key(namespace, name).ok_or("updated a nonexistent key")?;
                let min_version = change.min_version.unwrap_or(0);
                check_idle(before, &key.id, |number| (key.min_version..min_version).contains(&number))
            }
            Command::Namespace(NamespaceCommand::Destroy { name, force: false, .. }) => {
                let closed = before.check_not_closed(name).is_err();
                let mut namespace_keys = before.all_keys().filter(|((namespace, _), _)| !closed && namespace == name);
                namespace_keys.try_for_each(|(_, key)| check_idle(before, &key.id, |_| true))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the state still has every use that was counted.
    pub(crate) fn check(&self, state: &State) -> Result<(), String> {
        for ((key, version), expected) in &self.totals {
            let actual = state.activity(key, *version).map_or(0, total);
            ensure!(actual == *expected, "version {version}: expected {expected} uses, state has {actual}");
        }
        Ok(())
    }
}

fn check_idle(state: &State, key: &KeyId, affected: impl Fn(u32) -> bool) -> Result<(), String> {
    let affected =
        state.all_versions(key).filter(|(number, row)| affected(*number) && row.state != VersionState::Destroyed);
    for (number, _) in affected {
        let last_used = state.activity(key, number).and_then(VersionActivity::last_use_time).unwrap_or_default();
        let idle = state.now().running.since(last_used.running);
        ensure!(idle >= IDLE_PERIOD, "version {number} was retired although it was used {idle} ago");
    }
    Ok(())
}

/// Generates a `UsageCommand::Count` command. Occasionally its range of audit records overlaps one that was already
/// counted, or includes uncommitted records.
pub(crate) fn count_uses_command(rng: &mut Rng, view: &State) -> Option<Command> {
    let nodes: Vec<NodeId> = view.reports().map(|(node, _)| node).collect();
    let node = *nodes.get(rng.index(nodes.len()))?;
    let from = view.next_uncounted_record(node);
    let committed = view.report(node)?.audit_size;
    let from = if rng.chance(90) { from } else { from.saturating_sub(1) };
    let upto = if rng.chance(95) { committed } else { committed + 1 };
    let through = Time(view.time().0.saturating_sub(5_000) + rng.below(10_000));
    let keys: Vec<_> = view.all_keys().map(|(_, key)| (key.id, key.last_version)).collect();
    let uses = (0..rng.below(4)).filter_map(|_| {
        let (key, last) = *keys.get(rng.index(keys.len()))?;
        let used =
            *rng.pick(&[ActivityKind::Protect, ActivityKind::Process, ActivityKind::Rewrap, ActivityKind::Refused]);
        let version = u32::try_from(1 + rng.below(u64::from(last))).unwrap_or(1);
        Some((key, version, VersionActivity::new(used, 1 + rng.below(9), through)))
    });
    Some(Command::Usage(UsageCommand::Count { node, start: from, end: upto, through, uses: uses.collect() }))
}
