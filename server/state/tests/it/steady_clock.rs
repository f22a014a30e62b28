//! Tests of wrong wall clocks on nodes that keep running, each with its steady clock.
#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "tests should panic if setup fails")]

use state::{ClockOffset, ClockSample, ClockStatus, ClusterCommand, Command, NodeReport, SteadyClock};
use types::{Millis, NodeId, Principal, Reason, Time};

use crate::common::{Cluster, INIT_TIME, node_report, proposal, refusal_reason};
use crate::time::three_node_cluster;

const MINUTE: Millis = Millis::from_secs(60);
const YEAR: Millis = Millis::from_days(365);

/// Three nodes. Their monotonic clocks show the true time.
struct Machines {
    cluster: Cluster,
    true_time: Time,
    nodes: [(SteadyClock, Option<ClockOffset>); 3],
}

impl Machines {
    fn start() -> Self {
        let mut machines = Self { cluster: three_node_cluster(), true_time: INIT_TIME, nodes: Default::default() };
        machines.run(Millis::from_secs(5));
        machines
    }

    /// Makes the wall clocks of the first `count` nodes wrong, and corrects the others.
    fn set_clocks(&mut self, count: usize, offset: ClockOffset) {
        for (index, (_, error)) in self.nodes.iter_mut().enumerate() {
            *error = (index < count).then_some(offset);
        }
    }

    fn correct_clocks(&mut self) {
        self.set_clocks(0, ClockOffset::Ahead(Millis::ZERO));
    }

    fn sample(&self, index: usize) -> ClockSample {
        let wall = self.nodes[index].1.map_or(self.true_time, |error| error.wall_at(self.true_time));
        ClockSample { wall, boot: self.true_time.since(INIT_TIME) }
    }

    /// Lets time pass. Each node reports every five seconds.
    fn run(&mut self, length: Millis) {
        let end = self.true_time.after(length);
        while self.true_time < end {
            self.true_time = self.true_time.after(Millis::from_secs(5));
            (0..3).for_each(|index| self.report(index));
        }
    }

    fn report(&mut self, index: usize) {
        let node = NodeId(index as u64 + 1);
        let sample = self.sample(index);
        let clock = &mut self.nodes[index].0;
        clock.observe(&self.cluster.state, sample);
        let report = NodeReport { steady: clock.report(sample), ..node_report(node, sample.wall) };
        self.cluster.send_report(report).reply.expect("report is accepted");
        clock.compare(&self.cluster.state, node, sample);
        if self.cluster.state.due_time_step() {
            let follow = proposal(Principal::Node(node), Command::Cluster(ClusterCommand::FollowClocks));
            self.cluster.propose(follow).reply.expect("follows the clocks");
        }
    }

    fn status(&self, index: usize) -> ClockStatus {
        self.nodes[index].0.status(&self.cluster.state, self.sample(index))
    }

    /// Returns how far cluster time is from the true time.
    fn error(&self) -> Option<ClockOffset> {
        ClockOffset::between(self.cluster.state.time(), self.true_time)
    }
}

#[test]
fn wrong_clocks_do_not_move_cluster_time_even_in_a_rolling_restart() {
    for offset in [ClockOffset::Ahead(YEAR), ClockOffset::Behind(YEAR)] {
        for count in 1..=3 {
            let mut machines = Machines::start();
            machines.set_clocks(count, offset);
            for index in 0..3 {
                machines.run(MINUTE);
                machines.nodes[index].0 = SteadyClock::default();
            }
            machines.run(MINUTE);
            assert_eq!(machines.error(), None, "{count} clocks {offset}");
            assert!(machines.cluster.state.is_time_known(), "{count} clocks {offset}");
            let is_majority = matches!(machines.status(0), ClockStatus::Majority(_));
            assert!(if count == 1 { matches!(machines.status(0), ClockStatus::Minority(_)) } else { is_majority });
            machines.correct_clocks();
            machines.run(MINUTE);
            assert_eq!((machines.status(0), machines.cluster.state.clock_offset()), (ClockStatus::Correct, None));
            assert_eq!(machines.cluster.state.unconfirmed_clock_jump(), None);
        }
    }
}

#[test]
fn clocks_that_are_ahead_expire_credentials_but_are_adopted_only_when_confirmed() {
    let mut machines = Machines::start();
    machines.set_clocks(3, ClockOffset::Ahead(YEAR));
    machines.run(Millis(15 * MINUTE.0));
    let to = machines.sample(0).wall;
    assert_eq!((machines.error(), ClockOffset::between(machines.cluster.state.latest_time(), to)), (None, None));
    let unseen = machines.cluster.execute(ClusterCommand::ConfirmTime { to: to.before(Millis::from_days(1)) });
    assert_eq!(refusal_reason(unseen), Some(Reason::PreconditionFailed));
    machines.cluster.execute(ClusterCommand::ConfirmTime { to }).expect("confirms");
    machines.run(MINUTE);
    assert_eq!((machines.status(0), machines.cluster.state.unconfirmed_clock_jump()), (ClockStatus::Correct, None));
}

#[test]
fn small_step_is_followed_and_undone_but_time_never_goes_below_the_truth() {
    let mut machines = Machines::start();
    let step = Millis(20 * MINUTE.0);
    let wait = Millis(11 * MINUTE.0);
    machines.set_clocks(3, ClockOffset::Ahead(step));
    machines.run(wait);
    assert_eq!((machines.status(0), machines.error().is_some()), (ClockStatus::Correct, true));
    machines.set_clocks(3, ClockOffset::Ahead(Millis(2 * step.0)));
    machines.run(wait);
    assert!(matches!(machines.status(0), ClockStatus::Majority(_)), "a second step must wait");
    machines.correct_clocks();
    machines.run(wait);
    assert_eq!(machines.error(), None);
    machines.set_clocks(3, ClockOffset::Ahead(step));
    machines.run(wait);
    assert_eq!(machines.error(), None, "undoing a step does not permit another");
    machines.set_clocks(3, ClockOffset::Behind(step));
    machines.run(wait);
    assert_eq!(machines.error(), None);
}

#[test]
fn small_step_is_undone_if_the_clocks_are_corrected_within_30_days() {
    for (days, is_undone) in [(1, true), (29, true), (31, false)] {
        let mut machines = Machines::start();
        let wait = Millis(11 * MINUTE.0);
        machines.set_clocks(3, ClockOffset::Ahead(Millis(20 * MINUTE.0)));
        machines.run(wait);
        machines.true_time = machines.true_time.after(Millis::from_days(days));
        machines.run(MINUTE);
        machines.correct_clocks();
        machines.run(wait);
        assert_eq!(machines.error().is_none(), is_undone, "after {days} days");
    }
}

#[test]
fn two_steps_are_undone_only_by_a_reset() {
    let mut machines = Machines::start();
    let wait = Millis(11 * MINUTE.0);
    for minutes in [20, 40] {
        machines.true_time = machines.true_time.after(Millis::from_days(1));
        machines.set_clocks(3, ClockOffset::Ahead(Millis(minutes * MINUTE.0)));
        machines.run(wait);
        assert_eq!(machines.status(0), ClockStatus::Correct, "follows the step to {minutes} minutes");
    }
    machines.correct_clocks();
    machines.run(wait);
    assert!(matches!(machines.status(0), ClockStatus::Majority(ClockOffset::Behind(_))));
    machines.cluster.execute(ClusterCommand::ResetTime).expect("resets");
    machines.run(MINUTE);
    assert_eq!((machines.status(0), machines.error()), (ClockStatus::Correct, None));
}

#[test]
fn time_stays_known_after_a_step_that_only_one_clock_agrees_with() {
    let mut machines = Machines::start();
    machines.nodes[0].1 = Some(ClockOffset::Ahead(Millis(20 * MINUTE.0)));
    machines.nodes[1].1 = Some(ClockOffset::Ahead(YEAR));
    machines.run(Millis(11 * MINUTE.0));
    assert_eq!(machines.status(0), ClockStatus::Correct);
    assert!(machines.cluster.state.is_time_known());
}

#[test]
fn node_that_started_slightly_ahead_serves_once_its_clock_is_corrected() {
    let mut machines = Machines::start();
    for (index, seconds) in [(0, 14), (1, 14), (1, 35)] {
        machines.nodes[index] = (SteadyClock::default(), Some(ClockOffset::Ahead(Millis::from_secs(seconds))));
        machines.run(MINUTE);
    }
    machines.correct_clocks();
    machines.run(MINUTE);
    assert_eq!([0, 1, 2].map(|index| machines.status(index)), [ClockStatus::Correct; 3]);
}

#[test]
fn only_a_stop_of_all_nodes_is_a_jump() {
    for restarts in [false, true] {
        let mut machines = Machines::start();
        machines.true_time = machines.true_time.after(YEAR);
        if restarts {
            machines.nodes = Default::default();
        }
        machines.run(MINUTE);
        let state = &machines.cluster.state;
        assert_eq!((machines.error(), machines.status(0)), (None, ClockStatus::Correct));
        assert_eq!(state.unconfirmed_clock_jump().is_some(), restarts);
        assert_eq!(state.earliest_time() < INIT_TIME.after(Millis::from_hours(1)), restarts);
    }
}

#[test]
fn rolling_restart_with_clocks_far_behind_keeps_the_time_known() {
    let mut machines = Machines::start();
    machines.set_clocks(3, ClockOffset::Behind(YEAR));
    machines.run(MINUTE);
    for node in 0..3 {
        machines.nodes[node].0 = SteadyClock::default();
        let is_ready = (0..10).any(|_| {
            machines.report(node);
            assert!(machines.cluster.state.is_time_known(), "node {node}");
            let is_ready = matches!(machines.status(node), ClockStatus::Majority(_));
            if !is_ready {
                (0..3).filter(|other| *other != node).for_each(|other| machines.report(other));
            }
            is_ready
        });
        assert!(is_ready, "node {node}");
    }
}

#[test]
fn time_is_unknown_after_a_start_with_most_clocks_far_behind() {
    for count in 1..=3 {
        for downtime in [Millis::ZERO, Millis::from_days(5)] {
            let mut machines = Machines::start();
            machines.set_clocks(count, ClockOffset::Behind(YEAR));
            machines.run(MINUTE);
            assert!(machines.cluster.state.is_time_known(), "the nodes have kept running");

            machines.true_time = machines.true_time.after(downtime);
            machines.nodes.iter_mut().for_each(|(clock, _)| *clock = SteadyClock::default());
            machines.report(0);
            assert!(!matches!(machines.status(0), ClockStatus::Majority(_)), "must not serve by the old reports");
            machines.run(MINUTE);
            let reason = machines.cluster.state.check_time_is_known().err().map(|refusal| refusal.reason);
            assert_eq!(reason, (count > 1).then_some(Reason::NodeNotReady), "{count} clocks, {downtime}");
            assert_eq!(matches!(machines.status(0), ClockStatus::Majority(_)), count > 1);

            machines.correct_clocks();
            machines.run(MINUTE);
            if count > 1 && downtime > Millis::ZERO {
                assert!(!machines.cluster.state.is_time_known());
                machines.cluster.execute(ClusterCommand::ResetTime).expect("resets");
                machines.run(MINUTE);
            }
            assert_eq!((machines.error(), machines.cluster.state.is_time_known()), (None, true));
        }
    }
}
