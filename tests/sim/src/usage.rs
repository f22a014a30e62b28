//! Reference model and command generators for key usage. The blocks leased for a version never exceed its usage limit,
//! despite crashes, retries and delays. A count-based rotation happens only after its threshold has been leased.

use std::collections::BTreeMap;

use kms::limits::ROTATE_AFTER_USES_MIN;
use kms::{LimitsChange, RotationCause, Usage, UsageChange, UsageLimits, UsagePolicy};
use state::{Command, KeyCommand, Outcome, Reply, State, UsageCommand};
use types::{KeyId, NodeId};

use crate::rng::Rng;

/// Expected total leased usage per key version.
#[derive(Debug, Default)]
pub(crate) struct UsageModel {
    leased: BTreeMap<(KeyId, u32), Usage>,
}

impl UsageModel {
    /// Checks an accepted command and updates the model.
    pub(crate) fn apply(
        &mut self,
        command: &Command,
        outcome: &Outcome,
        before: &State,
        after: &State,
    ) -> Result<(), String> {
        match command {
            Command::Usage(UsageCommand::Lease { namespace, name, version, min_block: min, .. }) => {
                let key = before.key(namespace, name).ok_or("leased a block for a nonexistent key")?;
                let Ok(Reply::Usage { block, limits_revision: limits }) = outcome.reply else {
                    return Err("lease reply has no block".to_owned());
                };
                ensure!(block.uses >= min.uses && block.bytes >= min.bytes, "block is smaller than requested");
                ensure!(limits == key.usage_revision, "block was leased under the wrong revision of the usage limits");
                ensure!(before.check_usable(namespace).is_ok(), "leased a block in a closed or quarantined namespace");
                let row = before.key_version(&key.id, *version).ok_or("leased a block for a nonexistent version")?;
                ensure!(key.check_version_usable(*version, row).is_ok(), "leased a block for an unusable version");
                let leased = self.leased.entry((key.id, *version)).or_default();
                let UsageLimits { uses, bytes } = key.usage.usage_limit;
                let counted =
                    |limit: Option<u64>, after: Option<u64>, amount| if limit.or(after).is_some() { amount } else { 0 };
                let policy = key.usage;
                leased.uses += counted(uses, policy.rotate_after.uses, block.uses);
                leased.bytes += counted(bytes, policy.rotate_after.bytes, block.bytes);
                ensure!(
                    uses.is_none_or(|max| leased.uses <= max),
                    "{} leased uses exceed the limit {uses:?}",
                    leased.uses
                );
                ensure!(
                    bytes.is_none_or(|max| leased.bytes <= max),
                    "{} leased bytes exceed the limit {bytes:?}",
                    leased.bytes
                );
                let stored = after.usage(&key.id, *version).map(|row| row.granted);
                ensure!(stored == Some(*leased), "leased {leased:?}, but the state has {stored:?}");
            }
            Command::Key(KeyCommand::AddVersion { namespace, name, cause: RotationCause::Count, .. }) => {
                let key = before.key(namespace, name).ok_or("rotated a nonexistent key")?;
                let leased = self.leased.get(&(key.id, key.primary)).copied().unwrap_or_default();
                let UsageLimits { uses, bytes } = key.usage.rotate_after;
                let threshold_reached =
                    uses.is_some_and(|after| leased.uses >= after) || bytes.is_some_and(|after| leased.bytes >= after);
                ensure!(threshold_reached, "rotated after {leased:?}, due after {uses:?} uses, {bytes:?} bytes");
                let due_again =
                    after.rotations_due(after.now()).any(|due| due.name == name && due.namespace == namespace);
                ensure!(!due_again, "key is due again immediately after a count-based rotation");
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks that the state still has the total of all leased blocks.
    pub(crate) fn check(&self, state: &State) -> Result<(), String> {
        for ((key, version), leased) in &self.leased {
            let stored = state.usage(key, *version).map(|row| row.granted);
            ensure!(stored == Some(*leased), "leased {leased:?} of version {version}, but the state has {stored:?}");
        }
        Ok(())
    }
}

/// Generates a usage policy with limits that a few leases can reach.
pub(crate) fn policy(rng: &mut Rng) -> UsagePolicy {
    let random_limit = |rng: &mut Rng, min: u64| rng.chance(40).then(|| min + rng.below(2_000));
    let rotate_after = UsageLimits { uses: random_limit(rng, ROTATE_AFTER_USES_MIN), bytes: None };
    UsagePolicy {
        rotate_after,
        usage_limit: UsageLimits { uses: random_limit(rng, 1_200), bytes: random_limit(rng, 100_000) },
    }
}

/// Generates a change that sets, changes or removes usage limits.
pub(crate) fn change(rng: &mut Rng) -> UsageChange {
    let mut random_limit = |min: u64| rng.chance(20).then(|| rng.chance(80).then(|| min + rng.below(2_000)));
    let usage_limit = LimitsChange { uses: random_limit(500), bytes: random_limit(50_000) };
    UsageChange { rotate_after: LimitsChange { uses: random_limit(ROTATE_AFTER_USES_MIN), bytes: None }, usage_limit }
}

/// Generates a lease request, usually for a key whose usage is counted.
pub(crate) fn lease_command(rng: &mut Rng, view: &State) -> Option<Command> {
    let include_uncounted = rng.chance(5);
    let counted: Vec<_> = view.all_keys().filter(|(_, key)| include_uncounted || key.usage.is_counted()).collect();
    let ((namespace, name), key) = counted.get(rng.index(counted.len()))?;
    let version = if rng.chance(80) { key.primary } else { 1 + u32::try_from(rng.below(4)).unwrap_or(0) };
    let min = Usage { uses: 1 + rng.below(1_500), bytes: rng.below(20_000) };
    let namespace = namespace.clone();
    let name = name.clone();
    let nodes: Vec<NodeId> = view.nodes().map(|(node, _)| node).collect();
    let node = if rng.chance(95) { *rng.pick(&nodes) } else { NodeId(1 + rng.below(4)) };
    Some(Command::Usage(UsageCommand::Lease { node, namespace, name, version, min_block: min }))
}
