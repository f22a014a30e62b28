//! `chancery entry prune`: deletes registration entries that no agent serves.

use chancery_client::proto::ca::v1::{Entry, EntryState};
use clap::Args;
use cli_common::entries::{EntryWrite, validate_and_apply};
use cli_common::input::values::{from_wire_time, parse_duration};
use cli_common::lists::fetch_entries_of;
use cli_common::output::note;
use cli_common::{Context, Failure, cluster_time};
use types::{Millis, Time};

use super::views::ENTRY_COLUMNS;

/// Arguments of `entry prune`.
#[derive(Args, Debug)]
pub(crate) struct PruneArgs {
    /// Only delete entries at least this old
    #[arg(long, value_name = "DURATION", default_value = "30d", value_parser = parse_duration)]
    older_than: Millis,
}

/// Deletes orphaned registration entries, which no agent serves.
///
/// Each delete includes the entry's etag, so the delete fails if the entry changed after it was listed, for example by
/// moving to another agent. An agent that joins concurrently is treated as if it had joined after the prune.
pub(super) async fn run(args: PruneArgs, context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let cutoff = cluster_time::fetch(&client).await?.before(args.older_than);
    let orphans = orphans(fetch_entries_of(&client, context.namespace(), "").await?, cutoff);
    let steps: Vec<EntryWrite> = orphans.iter().cloned().map(EntryWrite::delete).collect();
    validate_and_apply(&client, context.namespace(), &steps, context.dry_run()).await?;
    context.print_messages(orphans, ENTRY_COLUMNS)?;
    let label = if context.dry_run() { "entries that would be deleted" } else { "deleted entries" };
    note(&format!("{label}: {}", steps.len()));
    Ok(())
}

/// Returns the orphaned entries that were created at or before `cutoff`.
fn orphans(mut entries: Vec<Entry>, cutoff: Time) -> Vec<Entry> {
    let is_old = |entry: &Entry| entry.create_time.as_ref().is_some_and(|created| from_wire_time(created) <= cutoff);
    entries.retain(|entry| entry.state() == EntryState::Orphaned && is_old(entry));
    entries
}

#[cfg(test)]
mod tests {
    use super::*;
    use cli_common::input::values::to_wire_time;

    #[test]
    fn prunes_only_old_orphaned_entries() {
        let entry = |name: &str, state: EntryState, created: u64| Entry {
            name: name.to_owned(),
            state: state.into(),
            create_time: Some(to_wire_time(Time(created))),
            ..Entry::default()
        };
        let existing = vec![
            entry("delivered", EntryState::Active, 1_000),
            entry("expired", EntryState::Expired, 1_000),
            entry("new", EntryState::Orphaned, 5_001),
            entry("old", EntryState::Orphaned, 5_000),
            Entry { create_time: None, ..entry("undated", EntryState::Orphaned, 0) },
        ];
        let pruned: Vec<_> = orphans(existing, Time(5_000)).into_iter().map(|entry| entry.name).collect();
        assert_eq!(pruned, ["old"]);
    }
}
