//! Reference model of clock jumps, and of the commands that set cluster time (`docs/spec/state.md` §5).

use state::{ClusterCommand, Command, NodeCommand, State};
use types::{Millis, Time};

const HOUR: Millis = Millis::from_hours(1);

/// The clock jumps that rotations and destructions must wait for.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClockModel {
    /// Cluster time after the last jump in a cluster with more than one voter.
    pub(crate) last_jump: Option<Time>,
    /// True if no admin has confirmed the last jump.
    pub(crate) jump_unconfirmed: bool,
}

impl ClockModel {
    /// Checks an accepted command and updates the model. Returns how far it made cluster time jump forward.
    pub(crate) fn apply(&mut self, command: &Command, before: &State, after: &State) -> Result<Millis, String> {
        let is_long_step = after.time().since(before.time()) > HOUR;
        match command {
            Command::Node(NodeCommand::Report(_)) => {
                if is_long_step && !has_time_passed(after) {
                    self.last_jump = Some(after.time());
                    self.jump_unconfirmed = true;
                }
                self.last_jump = self.last_jump.filter(|_| after.voters().len() > 1);
            }
            Command::Cluster(ClusterCommand::ConfirmTime { to }) => {
                let matches_jump = before.unconfirmed_clock_jump().is_some_and(|jump| jump.to == *to);
                ensure!(matches_jump || after.time() > before.time(), "confirmed a time that was not in doubt");
                *self = Self::default();
            }
            _ if sets_time(command) => {
                let step = after.time().since(before.time()).max(before.time().since(after.time()));
                ensure!(before.clock_offset().is_some_and(|offset| offset.size() == step), "did not adopt the clocks");
                let is_automatic = *command == Command::Cluster(ClusterCommand::FollowClocks);
                ensure!(!is_automatic || step <= Millis(HOUR.0 + 30_000), "the leader followed a step of {step}");
                if after.time() < before.time() {
                    // If more than an hour of the jump remains after the reset, it is still a clock jump.
                    let remains = before.unconfirmed_clock_jump().is_some_and(|jump| jump.length().0 > step.0 + HOUR.0);
                    self.last_jump = after.pending_clock_jump().map(|_| after.time());
                    self.jump_unconfirmed = remains;
                }
                self.jump_unconfirmed |= is_long_step;
            }
            _ => ensure!(after.time() == before.time() || !before.is_initialized(), "cluster time changed"),
        }
        let is_unconfirmed = after.unconfirmed_clock_jump().is_some();
        ensure!(is_unconfirmed == self.jump_unconfirmed, "a clock jump is unconfirmed: {is_unconfirmed}");
        let is_jump = before.is_initialized() && (sets_time(command) || is_long_step && !has_time_passed(after));
        Ok(if is_jump { after.time().since(before.time()) } else { Millis::ZERO })
    }
}

/// Whether the command can set cluster time to the wall clocks.
pub(crate) const fn sets_time(command: &Command) -> bool {
    use ClusterCommand::{ConfirmTime, FollowClocks, RecoverTime, ResetTime};
    matches!(command, Command::Cluster(ResetTime | RecoverTime(_) | FollowClocks | ConfirmTime { .. }))
}

/// Whether the steady clocks of most voters have reached cluster time.
fn has_time_passed(state: &State) -> bool {
    let reports: Vec<_> = state.voters().into_iter().filter_map(|node| state.report(node)).collect();
    let passed = reports.iter().filter(|report| report.steady.is_some_and(|steady| steady.time >= state.time()));
    passed.count() * 2 > reports.len()
}
