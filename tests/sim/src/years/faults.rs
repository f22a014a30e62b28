//! The faults. After each, a majority of the voters runs with right clocks. The others may still be wrong or stopped.

use types::{Millis, NodeId};

use super::cluster::Power;
use super::{CheckResult, DAY, HOUR, MINUTE, SECOND, Scenario};

// A random duration is shorter than one of these, chosen at random.
const CLOCK_ERRORS: [Millis; 6] =
    [MINUTE, HOUR, DAY, Millis::from_days(8), Millis::from_days(500), Millis::from_days(15_000)];
const ERROR_DURATIONS: [Millis; 4] = [MINUTE, HOUR, DAY, Millis::from_days(5)];
const DOWNTIMES: [Millis; 6] =
    [MINUTE, HOUR, DAY, Millis::from_days(10), Millis::from_days(60), Millis::from_days(900)];

const DRIFT_PPM_MAX: u64 = 5_000;
const STAIR: Millis = Millis::from_secs(59 * 60);
/// Enough stairs to exceed the shortest waiting period.
const STAIRS: usize = 26;

impl Scenario {
    pub(super) fn inject_fault(&mut self) -> CheckResult {
        match self.rng.below(12) {
            0..=6 => {
                self.change_clocks(Self::set_wrong_clocks)?;
                self.run_with_wrong_clocks()?;
                if self.rng.chance(30) {
                    self.change_clocks(Self::set_wrong_clocks)?;
                    self.run_with_wrong_clocks()?;
                }
            }
            7..=8 => self.drift()?,
            9 => self.climb_stairs()?,
            _ => return self.interrupt(|_| {}),
        }
        self.change_clocks(Self::correct_majority)?;
        let is_wrong = self.cluster.nodes.iter().filter(|node| node.clock_error != 0);
        let wrong: Vec<NodeId> = is_wrong.map(|node| node.id).collect();
        if !wrong.is_empty() && self.rng.chance(30) {
            self.cluster.note(format_args!("{wrong:?} stop"));
            self.cluster.set_power(&wrong, Power::Off);
        }
        Ok(())
    }

    /// Starts every node, with the right time.
    pub(super) fn repair_all(&mut self) {
        let all = self.all_nodes();
        self.cluster.nodes_mut(&all).for_each(|node| node.clock_error = 0);
        self.cluster.set_power(&all, Power::On);
        self.cluster.note("all nodes run with right clocks");
    }

    /// Changes clocks while the machines run, or while some are stopped or paused.
    fn change_clocks(&mut self, change: fn(&mut Self)) -> CheckResult {
        if self.rng.chance(50) {
            return self.interrupt(change);
        }
        change(self);
        Ok(())
    }

    /// Stops or pauses some machines for a while. The others go on working, if they are a majority.
    fn interrupt(&mut self, meanwhile: fn(&mut Self)) -> CheckResult {
        let nodes = self.some_nodes();
        let power = *self.rng.pick(&[Power::Off, Power::Paused]);
        let keeps_quorum = nodes.len() * 2 < self.cluster.nodes.len();
        let duration = if keeps_quorum { self.duration(&[MINUTE, DAY]) } else { self.duration(&DOWNTIMES) };
        self.cluster.note(format_args!("{nodes:?} are {power:?} for {duration}"));
        self.cluster.set_power(&nodes, power);
        self.cluster.run_for(duration)?;
        if keeps_quorum {
            self.work(true)?;
        } else if power == Power::Paused && self.rng.chance(30) {
            self.cluster.note("their wall clocks have stood still too");
            self.cluster.nodes_mut(&nodes).for_each(|node| node.clock_error -= duration.0.cast_signed());
            self.cluster.set_power(&nodes, Power::On);
            self.run_briefly()?;
            self.cluster.nodes_mut(&nodes).for_each(|node| node.clock_error += duration.0.cast_signed());
        }
        meanwhile(self);
        self.cluster.set_power(&nodes, Power::On);
        Ok(())
    }

    /// Gives some nodes the same error, or each its own.
    fn set_wrong_clocks(&mut self) {
        let is_shared = self.rng.chance(70);
        let mut error = 0;
        for id in self.some_nodes() {
            if error == 0 || !is_shared {
                error = match self.rng.below(10) {
                    0 => -self.cluster.now.0.cast_signed(),
                    1..=3 => -self.duration(&CLOCK_ERRORS).0.cast_signed(),
                    _ => self.duration(&CLOCK_ERRORS).0.cast_signed(),
                };
            }
            let direction = if error > 0 { "ahead" } else { "behind" };
            self.cluster.note(format_args!("the clock of {id} is {} {direction}", Millis(error.unsigned_abs())));
            self.cluster.nodes_mut(&[id]).for_each(|node| node.clock_error = error);
        }
    }

    /// Corrects the clocks of a majority, or of all nodes.
    fn correct_majority(&mut self) {
        let voters = self.cluster.nodes.len();
        let count = *self.rng.pick(&[voters / 2 + 1, voters]);
        let nodes = self.adjacent_nodes(count);
        self.cluster.note(format_args!("the clocks of {nodes:?} are right"));
        self.cluster.nodes_mut(&nodes).for_each(|node| node.clock_error = 0);
    }

    fn run_with_wrong_clocks(&mut self) -> CheckResult {
        self.run_briefly()?;
        self.clients.revoke_and_destroy(&mut self.cluster)?;
        if self.rng.chance(20) {
            self.cluster.note("the nodes restart one by one");
            for id in self.all_nodes() {
                self.cluster.set_power(&[id], Power::Off);
                self.cluster.run_for(Millis::from_secs(self.rng.below(60)))?;
                self.cluster.set_power(&[id], Power::On);
                self.cluster.run_for(SECOND)?;
            }
        }
        let duration = self.duration(&ERROR_DURATIONS);
        let end = self.cluster.now.after(duration);
        while self.cluster.now < end {
            if self.rng.chance(20) {
                self.cluster.elect();
            }
            self.cluster.run_for(end.since(self.cluster.now).min(DAY))?;
            self.work(true)?;
        }
        Ok(())
    }

    /// Lets some wall clocks run fast or slow, at the same rate or each at its own.
    fn drift(&mut self) -> CheckResult {
        let is_shared = self.rng.chance(50);
        let mut ppm = 0;
        for id in self.some_nodes() {
            if ppm == 0 || !is_shared {
                ppm = self.rng.below(2 * DRIFT_PPM_MAX).cast_signed() - DRIFT_PPM_MAX.cast_signed();
            }
            self.cluster.note(format_args!("the clock of {id} drifts by {ppm} ppm"));
            self.cluster.nodes_mut(&[id]).for_each(|node| node.drift_ppm = ppm);
        }
        for _ in 0..6 {
            let duration = self.duration(&[HOUR, DAY]);
            self.cluster.run_for(duration)?;
            self.work(true)?;
        }
        self.cluster.nodes.iter_mut().for_each(|node| node.drift_ppm = 0);
        self.clients.revoke_and_destroy(&mut self.cluster)
    }

    /// Restarts all nodes again and again, each time with clocks that are a little further ahead.
    fn climb_stairs(&mut self) -> CheckResult {
        let all = self.all_nodes();
        self.clients.schedule_destruction(&mut self.cluster, DAY)?;
        self.cluster.note(format_args!("all nodes restart {STAIRS} times, each time {STAIR} further ahead"));
        for _ in 0..STAIRS {
            self.cluster.set_power(&all, Power::Off);
            self.cluster.run_for(SECOND)?;
            self.cluster.nodes_mut(&all).for_each(|node| node.clock_error += STAIR.0.cast_signed());
            self.cluster.set_power(&all, Power::On);
            self.cluster.run_for(SECOND)?;
            self.cluster.run_controllers(false)?;
            self.clients.check_destructions(&self.cluster, &mut self.stats)?;
        }
        self.work(true)
    }

    /// Lets wall time follow the clocks, and then lets the controllers and the clients act.
    fn run_briefly(&mut self) -> CheckResult {
        self.cluster.run_for(SECOND)?;
        self.work(true)
    }

    /// Returns one node, a majority, or all.
    fn some_nodes(&mut self) -> Vec<NodeId> {
        let voters = self.cluster.nodes.len();
        let count = *self.rng.pick(&[1, voters / 2 + 1, voters, voters]);
        self.adjacent_nodes(count)
    }

    fn adjacent_nodes(&mut self, count: usize) -> Vec<NodeId> {
        let all = self.all_nodes();
        let first = self.rng.index(all.len());
        all.into_iter().cycle().skip(first).take(count).collect()
    }

    fn all_nodes(&self) -> Vec<NodeId> {
        self.cluster.nodes.iter().map(|node| node.id).collect()
    }
}
