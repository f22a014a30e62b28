//! Random pruning, archiving and delivery of the audit logs. Progress never goes back or past a committed head, and
//! records are pruned only after they were archived or their key uses were counted.

use audit::{Frontier, Hash, LogName};
use state::{AuditCommand, Command, PruneCause, State};
use types::NodeId;

use crate::rng::Rng;

const SINKS: [&str; 2] = ["file", "siem"];

/// Generates a command for a random log, which may be unknown or shorter than the command says.
pub(crate) fn command(rng: &mut Rng, view: &State) -> Command {
    let log = if rng.chance(40) { LogName::Cluster } else { LogName::Node(NodeId(1 + rng.below(3))) };
    let end = rng.below(view.audit_head(log).map_or(0, |head| head.size) + 2);
    Command::Audit(match rng.below(3) {
        0 => AuditCommand::Archived { log, start: view.audit_log(log).archive_end + rng.below(2), end },
        1 => AuditCommand::Delivered { sink: String::from(*rng.pick(&SINKS)), cursors: [(log, end)].into() },
        _ => {
            let size = rng.below(view.audit_prunable(log) + 3);
            let peaks = (0..size.count_ones()).map(|_| Hash(rng.bytes())).collect();
            let start = Frontier::from_peaks(size, peaks).unwrap_or_default();
            AuditCommand::Prune { log, start, cause: PruneCause::Size }
        }
    })
}

/// Checks the effect of an accepted audit command.
pub(crate) fn check(before: &State, after: &State) -> Result<(), String> {
    for head in before.audit_heads() {
        let log = head.log;
        let old = before.audit_log(log);
        let new = after.audit_log(log);
        let limit = match log {
            LogName::Cluster => old.archive_end,
            LogName::Node(node) if before.node(node).is_some() => before.next_uncounted_record(node),
            LogName::Node(_) => head.size,
        };
        ensure!(new.pruned.size() >= old.pruned.size(), "pruned records of {log} came back");
        ensure!(new.pruned.size() <= limit.min(head.size), "records of {log} were pruned too early");
        ensure!(new.archive_end >= old.archive_end, "the archive of {log} became shorter");
        ensure!(new.archive_end <= head.size.max(old.archive_end), "uncommitted records of {log} were archived");
        ensure!(new.closed == old.closed, "the end of {log} changed");
        let end = new.closed.map_or(head.size, |closed| closed.committed_size.max(head.size));
        for sink in SINKS {
            let old = before.sink_cursors(sink).get(&log).copied().unwrap_or(0);
            let new = after.sink_cursors(sink).get(&log).copied();
            ensure!(new.is_none_or(|new| (old..=end.max(old)).contains(&new)), "wrong cursor for {log}");
        }
    }
    Ok(())
}
