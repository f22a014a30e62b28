//! Simulates ten years with wrong clocks, paused machines and downtime (`docs/spec/state.md` §5). After each fault,
//! service must return, by itself or with one reset by the holders of a seal.
//!
//! The state machine and each node's steady clock are the real ones. Raft, authentication and the controllers are
//! simulated. Time passes in large steps, and at the nodes' real pace only around a fault.

mod clients;
mod cluster;
mod rows;

use state::limits::{CLOCK_JUMP_DOUBT_PERIOD, CLOCK_JUMP_MAX, CLOCK_STEP_INTERVAL_MIN, SVID_TTL_DEFAULT};
use state::{ClockOffset, ClusterCommand};
use types::{Millis, NodeId, Principal, Time};

use self::clients::{Clients, daily_key_versions};
use self::cluster::Cluster;
use self::rows::Rows;
use crate::certificates::START_TIME;
use crate::propose::seal_proof;
use crate::rng::Rng;
use crate::sites;

type CheckResult = Result<(), String>;

const MINUTE: Millis = Millis::from_secs(60);
const HOUR: Millis = Millis::from_hours(1);
const DAY: Millis = Millis::from_days(1);
const RUN_LENGTH: Millis = Millis::from_days(3_653);

// A random duration is shorter than one of these, chosen at random.
const CLOCK_ERRORS: [Millis; 5] =
    [MINUTE, HOUR, Millis::from_days(8), Millis::from_days(500), Millis::from_days(15_000)];
const ERROR_DURATIONS: [Millis; 3] = [MINUTE, HOUR, Millis::from_days(5)];
const DOWNTIMES: [Millis; 5] = [HOUR, DAY, Millis::from_days(10), Millis::from_days(60), Millis::from_days(900)];
const PAUSES: [Millis; 3] = [HOUR, DAY, Millis::from_days(60)];
const QUIET_PERIODS: [Millis; 2] = [Millis::from_days(20), Millis::from_days(240)];

/// Reports must be this frequent for the cluster to see that clocks have agreed or disagreed for a while.
const SHORT_STEP: Millis = Millis::from_secs(25);
/// Enough for cluster time to follow the clocks, and then for a pending jump to end.
const SHORT_STEPS_MAX: usize = 55;
/// A long step is longer than the life of an authority, and shorter than the life of any credential in use.
const LONG_STEP: Millis = Millis::from_days(20);
/// Days after a fault that are simulated one by one. Every authority from before has expired by their end.
const DAYS_AFTER_FAULT: u64 = 9;
/// Largest size of the state without key versions, for each voter and for the rest.
const BYTES_PER_VOTER_MAX: usize = 12_000;
const OTHER_BYTES_MAX: usize = 40_000;
/// Largest size of the token and idempotency records that one call of `work` stores.
const BYTES_PER_ROUND_MAX: usize = 1_000;

/// A deliberate bug, which the simulation must detect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bug {
    /// Request IDs are refused up to the latest time at which any was pruned.
    PrunedRequestIdsStayRefused,
    /// A reset does not repair keys, so their next rotation stays in the future.
    ResetKeepsSchedules,
    /// A node whose wall clock is wrong reports no steady clock, so wrong clocks move cluster time.
    WallClocksMoveTime,
    /// A reset does not remove the authorities from the future.
    ResetKeepsAuthorities,
}

/// How time passes between faults.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Pace {
    /// The leader and the clients act every day.
    Daily,
    /// They act every 20 days, except during a fault and for nine days after it.
    Fast,
}

/// What a run did. Tests use it to check that the simulation exercised each feature.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RunStats {
    /// Clock errors, pauses and downtimes.
    pub faults: u64,
    /// Faults after which the holders of a seal had to reset cluster time.
    pub resets: u64,
    /// Renewals of the admin's credential after a warning.
    pub admin_renewals: u64,
    /// Admins that were recovered with a seal, after downtime.
    pub admin_recoveries: u64,
    /// Keys that were destroyed after their waiting period.
    pub destructions: u64,
    /// The largest size of the state after a fault, without key versions.
    pub bytes_max: usize,
}

/// Runs ten years with the given seed, and with a deliberate bug if there is one.
///
/// The seed also selects the number of voters. With an odd seed, no clock jump is ever confirmed.
///
/// # Errors
/// Returns the failed check, the last fault, and the command that replays the run.
pub fn run(seed: u64, pace: Pace, bug: Option<Bug>) -> Result<RunStats, String> {
    let mut scenario = Scenario::new(seed, pace, bug)?;
    scenario.run().map_err(|error| {
        let Scenario { cluster, history, .. } = &scenario;
        let pace = if pace == Pace::Daily { "DAILY=1 " } else { "" };
        format!(
            "seed {seed}: {error}\nat {}, cluster time {}, after: {}\nreplay: {pace}SEED={seed} SEEDS=1 \
             make test CRATE=tests/sim TEST=service_returns",
            cluster.now,
            cluster.state.time(),
            history.join("; ")
        )
    })?;
    Ok(scenario.stats)
}

struct Scenario {
    rng: Rng,
    pace: Pace,
    /// Whether the admin confirms clock jumps. Only scheduled destructions need that.
    confirms_jumps: bool,
    cluster: Cluster,
    clients: Clients,
    /// True while the cluster cannot know how long it was stopped, because it started with clocks that are behind.
    may_be_behind: bool,
    /// From the start of the earliest fault that a reset may blame, to the start of the current one.
    earlier_faults: std::ops::Range<Time>,
    /// The number of `work` calls whose expired rows may still be stored because of an unconfirmed clock jump.
    retained_rounds: usize,
    /// What has happened since the last fault began.
    history: Vec<String>,
    stats: RunStats,
}

impl Scenario {
    fn new(seed: u64, pace: Pace, bug: Option<Bug>) -> Result<Self, String> {
        let mut rng = Rng::new(seed);
        let voters = match seed % 5 {
            0 => 1,
            4 => 5,
            _ => 3,
        };
        let state = sites::join_nodes(&mut rng, (2..=voters).map(|id| (NodeId(id), true)))?;
        let mut cluster = Cluster::new(state, Rng::new(rng.next_u64()), bug);
        cluster.synchronize()?;
        let clients = Clients::new(&mut cluster, Rng::new(rng.next_u64()))?;
        let confirms_jumps = seed.is_multiple_of(2);
        let stats = RunStats::default();
        let earlier_faults = START_TIME..START_TIME;
        let history = Vec::new();
        Ok(Self {
            rng,
            pace,
            confirms_jumps,
            cluster,
            clients,
            may_be_behind: false,
            earlier_faults,
            retained_rounds: 0,
            history,
            stats,
        })
    }

    fn run(&mut self) -> CheckResult {
        self.work()?;
        let step = if self.pace == Pace::Daily { DAY } else { LONG_STEP };
        while self.cluster.now < START_TIME.after(RUN_LENGTH) {
            let quiet_since = self.cluster.now.before(Millis::from_days(DAYS_AFTER_FAULT));
            for _ in 0..self.duration(&QUIET_PERIODS).0 / step.0 {
                self.run_healthy(step)?;
            }
            self.earlier_faults.end = self.cluster.now;
            if self.cluster.now.since(quiet_since) > CLOCK_JUMP_DOUBT_PERIOD {
                self.earlier_faults.start = self.cluster.now;
            }
            self.clients.revoke_and_destroy(&mut self.cluster)?;
            self.history.clear();
            self.stats.faults += 1;
            let may_need_reset = match self.rng.below(10) {
                0..=3 => self.set_clocks_while_running()?,
                4..=6 => self.start_with_wrong_clocks()?,
                7 => self.pause()?,
                _ => {
                    self.stop_all(&DOWNTIMES);
                    self.start_all()?;
                    false
                }
            };
            self.recover(may_need_reset)?;
            self.check_following_days()?;
        }
        self.cluster.state.check()
    }

    /// Makes clocks wrong for a while. This and the other faults return whether a reset may be needed afterward.
    fn set_clocks_while_running(&mut self) -> Result<bool, String> {
        let voters = self.cluster.nodes.len();
        let is_minority = self.set_wrong_clocks() * 2 < voters;
        self.cluster.synchronize()?;
        let restarts = self.rng.chance(40);
        if restarts {
            self.restart_one_by_one()?;
        }
        self.run_with_wrong_clocks()?;
        if is_minority {
            self.check_time()?;
            let is_wrong = |node: &cluster::Node| node.clock_error.unsigned_abs() > MINUTE.0;
            ensure!(!self.cluster.serving_nodes().any(is_wrong), "a node with a wrong clock does not step aside");
        }
        self.correct_clocks()?;
        // A single node has no other that keeps the time while it restarts.
        Ok(restarts && voters == 1)
    }

    fn start_with_wrong_clocks(&mut self) -> Result<bool, String> {
        self.stop_all(&DOWNTIMES);
        self.set_wrong_clocks();
        self.may_be_behind = self.cluster.nodes.iter().any(|node| node.clock_error < 0);
        self.start_all()?;
        let state = &self.cluster.state;
        let is_far_behind = matches!(state.clock_offset(), Some(ClockOffset::Behind(size)) if size > HOUR);
        ensure!(!is_far_behind || !state.is_time_known(), "the cluster ignores that it could not measure its downtime");
        if self.rng.chance(20) {
            self.restart_one_by_one()?;
        }
        self.run_with_wrong_clocks()?;
        // Real downtime is another jump, which must not hide the wrong one from the reset.
        if self.rng.chance(40) {
            self.stop_all(&[Millis::from_days(10)]);
            self.start_all()?;
            self.run_with_wrong_clocks()?;
        }
        self.correct_clocks()?;
        Ok(true)
    }

    /// Pauses some machines. Their wall clocks are right afterward, but their monotonic clocks have stood still.
    fn pause(&mut self) -> Result<bool, String> {
        let paused = self.some_nodes();
        let duration = self.duration(&PAUSES);
        self.history.push(format!("paused {paused:?} for {duration}"));
        self.cluster.nodes.iter_mut().enumerate().for_each(|(index, node)| node.is_paused = paused.contains(&index));
        self.cluster.report_after(duration)?;
        self.cluster.nodes.iter_mut().for_each(|node| node.is_paused = false);
        self.cluster.synchronize()?;
        self.work()?;
        self.clients.revoke_and_destroy(&mut self.cluster)?;
        Ok(paused.len() * 2 > self.cluster.nodes.len() && duration > CLOCK_JUMP_MAX)
    }

    /// Gives some nodes the same error, or each its own, and returns their number.
    fn set_wrong_clocks(&mut self) -> usize {
        let wrong = self.some_nodes();
        let is_shared = self.rng.chance(70);
        let mut error = 0;
        for index in &wrong {
            if error == 0 || !is_shared {
                error = self.duration(&CLOCK_ERRORS).0.cast_signed() * if self.rng.chance(60) { 1 } else { -1 };
            }
            let direction = if error > 0 { "ahead" } else { "behind" };
            self.history.push(format!("clock {index} is {} {direction}", Millis(error.unsigned_abs())));
            self.cluster.nodes.iter_mut().skip(*index).take(1).for_each(|node| node.clock_error = error);
        }
        wrong.len()
    }

    fn run_with_wrong_clocks(&mut self) -> CheckResult {
        let duration = self.duration(&ERROR_DURATIONS);
        self.history.push(format!("ran for {duration}"));
        let end = self.cluster.now.after(duration);
        if duration > MINUTE {
            self.settle()?;
        }
        self.work()?;
        self.clients.revoke_and_destroy(&mut self.cluster)?;
        while self.cluster.now < end {
            self.step(end.since(self.cluster.now).min(DAY))?;
            self.work()?;
        }
        Ok(())
    }

    /// Corrects the clocks, sometimes while all nodes are stopped. One node may stay stopped until the others are well.
    fn correct_clocks(&mut self) -> CheckResult {
        let restarts = self.rng.chance(25);
        if restarts {
            self.stop_all(&[Millis::from_secs(300)]);
        } else if self.cluster.nodes.len() > 1 && self.rng.chance(25) {
            let index = self.rng.index(self.cluster.nodes.len());
            self.history.push(format!("stopped {index}"));
            self.cluster.stop(index);
        }
        self.history.push("corrected the clocks".to_owned());
        self.cluster.nodes.iter_mut().for_each(|node| node.clock_error = 0);
        if restarts { self.start_all() } else { self.cluster.synchronize() }
    }

    /// Brings back service once the clocks are right, and checks that the fault has left nothing behind.
    fn recover(&mut self, may_need_reset: bool) -> CheckResult {
        self.settle()?;
        if self.cluster.state.clock_offset().is_some() {
            if may_need_reset {
                self.reset_time()?;
            } else {
                self.wait_for_time_step()?;
            }
        }
        self.start_all()?;
        self.may_be_behind = false;
        self.clients.check_nothing_shortened(&self.cluster)?;
        self.clients.check_nothing_extended(&self.cluster)?;
        self.check_time()?;
        self.clients.replace_expired(&mut self.cluster, &mut self.stats)?;
        if let Some(jump) = self.cluster.state.unconfirmed_clock_jump().filter(|_| self.confirms_jumps) {
            self.history.push("confirmed the time".to_owned());
            self.cluster.request(&self.clients.admin(), ClusterCommand::ConfirmTime { to: jump.to })?;
        }
        self.work()?;
        ensure!(self.cluster.signing_voters() > 0, "no voter has a usable authority");
        Rows::of(&self.cluster.state)?.check_nothing_in_future(self.cluster.now.after(MINUTE))
    }

    fn reset_time(&mut self) -> CheckResult {
        self.history.push("reset the time".to_owned());
        let before = self.cluster.state.time();
        self.cluster.request(&Principal::Seal, ClusterCommand::RecoverTime(seal_proof(NodeId(1))))?;
        self.clients.allow_shortening(&self.cluster, before, &self.earlier_faults);
        self.stats.resets += 1;
        self.cluster.synchronize()?;
        self.settle()
    }

    /// Waits for cluster time to follow the clocks by itself, to within a minute.
    fn wait_for_time_step(&mut self) -> CheckResult {
        self.step(CLOCK_STEP_INTERVAL_MIN)?;
        self.cluster.synchronize()?;
        self.settle()?;
        // In a rolling restart, clock errors that are each within the tolerance can add up to more. The cluster reports
        // that offset until it is reset.
        if matches!(self.cluster.state.clock_offset(), Some(ClockOffset::Behind(size)) if size <= MINUTE) {
            self.reset_time()?;
        }
        Ok(())
    }

    /// Checks that the daily key rotates, and that the state does not grow with time or with faults.
    fn check_following_days(&mut self) -> CheckResult {
        let before = daily_key_versions(&self.cluster.state);
        (0..DAYS_AFTER_FAULT).try_for_each(|_| self.run_healthy(DAY))?;
        let versions = daily_key_versions(&self.cluster.state);
        let rotations = versions - before;
        ensure!(
            rotations >= DAYS_AFTER_FAULT - 1,
            "the daily key rotated {rotations} times in {DAYS_AFTER_FAULT} days"
        );
        let days = self.cluster.now.since(START_TIME).0 / DAY.0;
        ensure!(versions <= 1 + days + self.stats.faults, "the daily key has {versions} versions after {days} days");
        let bytes = Rows::of(&self.cluster.state)?.bytes_without_key_versions();
        self.stats.bytes_max = self.stats.bytes_max.max(bytes);
        let bytes_max = OTHER_BYTES_MAX
            + BYTES_PER_VOTER_MAX * self.cluster.nodes.len()
            + BYTES_PER_ROUND_MAX * self.retained_rounds;
        ensure!(bytes <= bytes_max, "the state has grown to {bytes} bytes");
        Ok(())
    }

    /// Takes one step without any fault, in which everything must work.
    fn run_healthy(&mut self, duration: Millis) -> CheckResult {
        self.cluster.report_after(duration)?;
        self.check_time()?;
        self.clients.check_in_service(&self.cluster)?;
        self.clients.check_nothing_shortened(&self.cluster)?;
        self.work()?;
        // Every authority expires in a long step. One new authority signs at once, and the others an SVID's life later.
        if duration > DAY {
            self.cluster.report_after(SVID_TTL_DEFAULT)?;
            self.cluster.run_duties()?;
        }
        let voters = self.cluster.nodes.len();
        ensure!(self.cluster.serving_nodes().count() == voters, "a node with a correct clock does not serve");
        ensure!(self.cluster.signing_voters() == voters, "a voter has no usable authority");
        Ok(())
    }

    /// Lets the leader and the clients act, and checks what must hold even while clocks are wrong.
    fn work(&mut self) -> CheckResult {
        ensure!(self.cluster.serving_nodes().next().is_some(), "every node steps aside");
        self.cluster.run_duties()?;
        self.clients.work(&mut self.cluster, &mut self.stats)?;
        let retains_rows = self.cluster.state.earliest_time() < self.cluster.state.time();
        // Once a clock jump no longer retains expired rows, they are pruned faster than they were added.
        self.retained_rounds = self.retained_rounds.saturating_add_signed(if retains_rows { 1 } else { -1 });
        // A new authority may have waited for the agent.
        self.cluster.run_duties()?;
        self.clients.check_safety(&self.cluster, &mut self.stats)?;
        if self.may_be_behind { Ok(()) } else { self.clients.check_nothing_extended(&self.cluster) }
    }

    fn check_time(&self) -> CheckResult {
        let time = self.cluster.state.time();
        let now = self.cluster.now;
        let error = time.since(now).max(now.since(time));
        ensure!(error <= MINUTE, "cluster time is wrong by {error}");
        ensure!(self.cluster.state.is_time_known(), "tokens are refused although cluster time is right");
        Ok(())
    }

    /// Takes a large step during a fault. The second reports show how the clocks compare with the new cluster time.
    fn step(&mut self, duration: Millis) -> CheckResult {
        self.cluster.report_after(duration)?;
        self.cluster.report_after(Millis::from_secs(1))
    }

    /// Takes short steps for as long as the cluster may change its time, or accept a jump, by itself.
    fn settle(&mut self) -> CheckResult {
        for _ in 0..SHORT_STEPS_MAX {
            let state = &self.cluster.state;
            if state.clock_offset().is_none() && state.pending_clock_jump().is_none() {
                break;
            }
            self.cluster.report_after(SHORT_STEP)?;
        }
        Ok(())
    }

    fn restart_one_by_one(&mut self) -> CheckResult {
        self.history.push("restarted one by one".to_owned());
        for index in 0..self.cluster.nodes.len() {
            self.cluster.stop(index);
            let downtime = self.duration(&[MINUTE]);
            self.cluster.report_after(downtime)?;
            self.cluster.start(index);
            self.cluster.wait_until_synchronized(index)?;
        }
        Ok(())
    }

    fn stop_all(&mut self, longest: &[Millis]) {
        let downtime = self.duration(longest);
        self.history.push(format!("stopped all for {downtime}"));
        (0..self.cluster.nodes.len()).for_each(|index| self.cluster.stop(index));
        self.cluster.wait(downtime);
    }

    /// Starts the nodes that are stopped.
    fn start_all(&mut self) -> CheckResult {
        (0..self.cluster.nodes.len()).for_each(|index| self.cluster.start(index));
        self.cluster.synchronize()
    }

    /// Returns the indexes of one node, a majority, or all.
    fn some_nodes(&mut self) -> Vec<usize> {
        let voters = self.cluster.nodes.len();
        let first = self.rng.index(voters);
        let count = *self.rng.pick(&[1, voters / 2 + 1, voters, voters]);
        (first..first + count).map(|index| index % voters).collect()
    }

    fn duration(&mut self, longest: &[Millis]) -> Millis {
        let longest = *self.rng.pick(longest);
        Millis(1 + self.rng.below(longest.0))
    }
}
