//! Reference model of wall time and running time (`docs/spec/time.md`).

use state::{Command, NodeCommand, Proposal, State, Uptime};
use types::Millis;
use types::limits::CLOCK_SKEW_MAX;

/// The reading of the leader's monotonic clock from which the next entry counts.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClockModel {
    uptime: Option<Uptime>,
}

impl ClockModel {
    /// Checks how an entry, accepted or not, has moved the two times.
    pub(crate) fn apply(&mut self, proposal: &Proposal, before: &State, after: &State) -> Result<(), String> {
        let expected = before.now().after(self.count(proposal.uptime));
        if !before.is_initialized() {
            return Ok(());
        }
        let now = after.now();
        ensure!(now.running == expected.running, "running time is {:?}, expected {:?}", now.running, expected.running);
        if now.wall == expected.wall {
            return Ok(());
        }
        ensure!(
            matches!(proposal.command, Command::Node(NodeCommand::Report(_))),
            "wall time was set without a report"
        );
        let reports = after.voters().into_iter().filter_map(|node| after.report(node));
        let ages = reports.map(|report| (report, now.running.since(report.at.running)));
        let (agreeing, others): (Vec<_>, Vec<_>) = ages
            .filter(|(report, age)| *age <= Millis::from_secs(30) && !report.is_clock_unset)
            .partition(|(report, age)| report.clock.after(*age).0.abs_diff(now.wall.0) <= CLOCK_SKEW_MAX.0);
        ensure!(agreeing.len() > others.len(), "wall time was set to {} without a majority", now.wall);
        Ok(())
    }

    /// Returns how long the same process has run since its last entry.
    fn count(&mut self, uptime: Option<Uptime>) -> Millis {
        let Some(uptime) = uptime else { return Millis::ZERO };
        let last = self.uptime.filter(|last| last.process == uptime.process).unwrap_or(uptime);
        let elapsed = uptime.elapsed.max(last.elapsed);
        self.uptime = Some(Uptime { elapsed, ..uptime });
        Millis(elapsed.0 - last.elapsed.0)
    }
}
