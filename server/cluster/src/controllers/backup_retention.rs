//! Applies retention to the backup destination, and says what it leaves there (docs/spec/continuous-backup.md §7).
//! `backup_schedule` decides when.

use std::time::{Duration, Instant};

use config::BackupConfig;
use kernel::node::destination_contents::{DestinationContents, Position};
use state::State;
use types::{Millis, SpkiHash};

use crate::backup::BackupError;
use crate::backup::destination::Destination;
use crate::backup::inventory::{Backup, Inventory};
use crate::backup::log_store::LogStore;
use crate::backup::retention::{Plan, Retention, Sweep, Sweeper};
use crate::backup::verifier::{reread_delay, verify_file};

/// How long segments are deleted before the end of the log is checked again.
const SWEEP_DURATION_MAX: Duration = Duration::from_secs(10);
/// Maximum number of names in one warning.
const NAMES_MAX: usize = 10;
/// A position that is not after any other.
const FIRST_POSITION: Position = (0, 0);
/// A position that is not before any other.
const LAST_POSITION: Position = (u64::MAX, u64::MAX);

/// Deletes what a plan names. All operations block.
#[derive(Default)]
pub(super) struct Pruner {
    sweeper: Sweeper,
    /// Why the last attempt failed, and when to make the next.
    failure: Option<(String, Instant)>,
}

impl Pruner {
    /// Returns why the last attempt failed, if it did.
    pub(super) fn failure(&self) -> Option<String> {
        self.failure.as_ref().map(|(reason, _)| reason.clone())
    }

    /// Forgets the last failure. Call it when another node has taken over.
    pub(super) fn forget_failure(&mut self) {
        self.failure = None;
    }

    /// Returns the position after which the log has entries, apart from those that abandoned backups need.
    pub(super) fn log_start(&mut self, log: &LogStore, plan: &Plan, first_own_sequence: u64) -> Position {
        self.sweeper.follow(plan);
        // The positions of an abandoned history cannot be compared with ours.
        let oldest = self.sweeper.oldest(log).ok().flatten().filter(|header| header.sequence >= first_own_sequence);
        oldest.and_then(|header| Some((header.generation.get(), header.entries?.start_index))).unwrap_or(FIRST_POSITION)
    }

    /// Deletes the plan's backups, and some of its segments. `intact` is the backup that the plan relies on. Returns
    /// whether it deleted anything, or `None` if it failed.
    pub(super) fn prune(
        &mut self,
        destination: &Destination,
        log: &LogStore,
        plan: &Plan,
        intact: &Backup,
        cluster_key: SpkiHash,
    ) -> Option<bool> {
        if self.failure.as_ref().is_some_and(|(_, retry)| Instant::now() < *retry) {
            return Some(false);
        }
        self.sweeper.follow(plan);
        let swept = delete_backups(destination, &plan.delete, intact, cluster_key)
            .and_then(|()| self.sweeper.delete(log, Instant::now() + SWEEP_DURATION_MAX));
        // Each attempt can read the intact backup.
        let retry = Instant::now() + reread_delay(intact.bytes);
        self.failure = swept.as_ref().err().map(|error| (error.to_string(), retry));
        let swept = swept.inspect_err(|error| tracing::error!(%error, "cannot delete old backups or their log"));
        Some(swept.ok()? == Sweep::Deleted || !plan.delete.is_empty())
    }
}

/// Returns the rules of retention for the present state.
pub(super) fn retention(config: &BackupConfig, state: &State) -> Retention {
    Retention {
        period: Millis::from_std(config.retention),
        interval: Millis::from_std(config.interval),
        now: state.now(),
        head: state.protection().head.map_or(0, |head| head.sequence),
        first_own_sequence: state.log_history().first_own_sequence,
    }
}

/// Returns what receipts need to know about the destination.
pub(super) fn contents(
    state: &State,
    inventory: &Inventory,
    plan: &Plan,
    log_start: Position,
    is_failing: bool,
) -> DestinationContents {
    let manual = inventory.backups.iter().filter(|backup| !backup.is_scheduled);
    let mut held: Vec<_> = manual.map(|backup| backup.position..=backup.position).collect();
    if !plan.abandoned.is_empty() {
        held.push(FIRST_POSITION..=(state.generation().get(), 0));
    }
    if [&inventory.ahead, &inventory.invalid, &inventory.unreadable].iter().any(|names| !names.is_empty()) {
        held.push(FIRST_POSITION..=LAST_POSITION);
    }
    DestinationContents { deadlines: plan.deadlines.clone(), log_start, held, is_failing }
}

/// Describes the objects that retention leaves to an admin.
pub(super) fn warnings(inventory: &Inventory, plan: &Plan) -> Vec<String> {
    let oldest_scheduled = plan.deadlines.first().map_or(FIRST_POSITION, |(position, _)| *position);
    let is_old_and_manual = |backup: &&Backup| {
        !backup.is_scheduled && backup.position < oldest_scheduled && !plan.abandoned.contains(&backup.name)
    };
    let manual: Vec<String> =
        inventory.backups.iter().filter(is_old_and_manual).map(|backup| backup.name.clone()).collect();
    let kinds = [
        (
            &plan.abandoned,
            "these backups belong to a history that a restore abandoned, and may have keys that the cluster lacks or \
             has erased",
            "restore them with `chancery backup copy` if you need those keys. Once you delete them, their log is \
             deleted too",
        ),
        (&manual, "retention does not delete these manual backups", "delete them once you no longer need them"),
        (&inventory.invalid, "these files are not valid backups, so retention does not delete them", "move them away"),
        (
            &inventory.unreadable,
            "no old backup is deleted while these cannot be read",
            "correct their permissions, or move them away",
        ),
    ];
    let found = kinds.into_iter().filter(|(names, _, _)| !names.is_empty());
    found.map(|(names, what, advice)| format!("{what}: {}; {advice}", list_names(names))).collect()
}

/// Formats the first few names.
pub(super) fn list_names(names: &[String]) -> String {
    let mut listed: Vec<String> = names.iter().take(NAMES_MAX).map(|name| format!("`{name}`")).collect();
    if names.len() > NAMES_MAX {
        listed.push(format!("and {} more", names.len() - NAMES_MAX));
    }
    listed.join(", ")
}

fn delete_backups(
    destination: &Destination,
    names: &[String],
    intact: &Backup,
    cluster_key: SpkiHash,
) -> Result<(), BackupError> {
    if names.is_empty() {
        return Ok(());
    }
    // It may have been verified hours ago.
    verify_file(destination, intact, cluster_key).map_err(|error| {
        BackupError::Failed(format!("`{}`, which replaces them, does not verify: {error}", intact.name))
    })?;
    for name in names {
        destination.delete(name)?;
        tracing::info!(name, "deleted an old backup");
    }
    Ok(())
}
