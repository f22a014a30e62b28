//! Injects faults: power cuts, partitions, lost and delayed messages, failing and slow disks, and clock skew.
//!
//! The seed determines the kind, target and duration of each fault. Every fault is temporary, but the cluster may lose
//! its quorum for a while.

use std::sync::atomic::Ordering;
use std::time::Duration;

use raft::Role;
use raft::simulation::{Disk, rng};
use turmoil::Sim;
use types::NodeId;

use crate::checks::SafetyChecker;
use crate::node::SimNode;
use crate::scripts::{Script, ScriptAction};
use crate::wire::host_name;

/// Minimum downtime after a crash. It exceeds two election timeouts, so that openraft's leases expire.
const DOWNTIME_MIN: Duration = Duration::from_millis(2_100);
const DOWNTIME_JITTER: Duration = Duration::from_millis(3_000);

/// Schedules faults and their recovery.
pub(crate) struct FaultInjector {
    sim_nodes: Vec<SimNode>,
    /// Pending events and the times at which they are due.
    scheduled: Vec<(Duration, ScheduledEvent)>,
    down: Vec<NodeId>,
    next_fault_at: Duration,
    /// The remaining scripted actions, or `None` if faults are random.
    script: Option<Vec<(Duration, ScriptAction)>>,
}

#[derive(Clone, Debug)]
enum ScheduledEvent {
    Start(NodeId),
    Heal(Vec<(NodeId, NodeId)>),
    Cut(Vec<(NodeId, NodeId)>),
    Release(NodeId, NodeId),
    ResetNetwork,
    FastDisk(NodeId),
}

impl FaultInjector {
    /// Creates an injector that follows `script`, timed from `now`, or injects random faults if there is none.
    pub(crate) fn new(sim_nodes: Vec<SimNode>, script: Option<&Script>, now: Duration) -> Self {
        let script = script.map(|script| script.timed_actions().map(|(after, action)| (now + after, action)).collect());
        Self { sim_nodes, scheduled: Vec::new(), down: Vec::new(), next_fault_at: now, script }
    }

    /// Injects and clears the faults that are due at `now`.
    pub(crate) fn step(&mut self, sim: &mut Sim<'_>, checker: &mut SafetyChecker, now: Duration) {
        self.run_due_events(sim, now);
        self.crash_stopped_nodes(sim, checker, now);
        if let Some(script) = &mut self.script {
            let (due, later) = std::mem::take(script).into_iter().partition(|(when, _)| *when <= now);
            *script = later;
            let due: Vec<(Duration, ScriptAction)> = due;
            due.into_iter().for_each(|(_, action)| self.run_action(sim, checker, action));
        } else if now >= self.next_fault_at {
            self.next_fault_at = now + Duration::from_millis(200) + rng::duration_below(Duration::from_millis(1_600));
            self.inject_random_fault(sim, checker, now);
        }
    }

    /// Clears all faults and restarts the nodes that are down.
    pub(crate) fn clear_all(&mut self, sim: &mut Sim<'_>) {
        self.scheduled.clear();
        for down in std::mem::take(&mut self.down) {
            sim.bounce(host_name(down));
        }
        for sim_node in &self.sim_nodes {
            sim_node.clock.set_skew(0);
            Disk::for_node(sim_node.node).set_max_sync_time(Duration::from_millis(2));
        }
        self.heal_all(sim);
        Self::reset_network(sim);
    }

    /// Runs after the fault phase, to restart nodes that stop because of an earlier disk failure.
    pub(crate) fn restart_failed_nodes(&mut self, sim: &mut Sim<'_>, checker: &mut SafetyChecker, now: Duration) {
        self.run_due_events(sim, now);
        self.crash_stopped_nodes(sim, checker, now);
    }

    fn run_due_events(&mut self, sim: &mut Sim<'_>, now: Duration) {
        let (due, later) = std::mem::take(&mut self.scheduled).into_iter().partition(|(when, _)| *when <= now);
        self.scheduled = later;
        let due: Vec<(Duration, ScheduledEvent)> = due;
        for (_, event) in due {
            match event {
                ScheduledEvent::Start(node) => {
                    self.trace(format!("{node} starts"));
                    self.down.retain(|down| *down != node);
                    sim.bounce(host_name(node));
                }
                ScheduledEvent::Heal(links) => {
                    for (from, to) in links {
                        sim.repair_oneway(host_name(from), host_name(to));
                    }
                }
                ScheduledEvent::Cut(links) => Self::cut_links(sim, &links),
                ScheduledEvent::Release(one, other) => sim.release(host_name(one), host_name(other)),
                ScheduledEvent::ResetNetwork => Self::reset_network(sim),
                ScheduledEvent::FastDisk(node) => Disk::for_node(node).set_max_sync_time(Duration::from_millis(2)),
            }
        }
    }

    /// Crashes and later restarts each node that stopped after a disk failure, as a supervisor would.
    fn crash_stopped_nodes(&mut self, sim: &mut Sim<'_>, checker: &mut SafetyChecker, now: Duration) {
        let has_stopped = |sim_node: &&SimNode| {
            let watch = sim_node.watches.get(sim_node.node);
            sim_node.start_failed.swap(false, Ordering::Relaxed)
                || watch.is_some_and(|watch| watch.status.borrow().role == Role::Stopped)
        };
        let stopped: Vec<NodeId> = self.sim_nodes.iter().filter(has_stopped).map(|sim_node| sim_node.node).collect();
        for node in stopped {
            self.crash(sim, checker, node, now);
        }
    }

    fn inject_random_fault(&mut self, sim: &mut Sim<'_>, checker: &mut SafetyChecker, now: Duration) {
        let node = self.any_node();
        match rng::next_below(100) {
            0..=24 => self.crash(sim, checker, node, now),
            25..=28 => {
                let all: Vec<NodeId> = self.sim_nodes.iter().map(|sim_node| sim_node.node).collect();
                for node in all {
                    self.crash(sim, checker, node, now);
                }
            }
            29..=40 => self.partition(sim, node, now),
            41..=50 => self.one_way(sim, node, now),
            51..=56 => self.ring(sim, now),
            57..=62 => self.flapping(node, now),
            63..=70 => {
                let other = self.any_node();
                if node != other {
                    self.trace(format!("messages between {node} and {other} are held"));
                    sim.hold(host_name(node), host_name(other));
                    self.schedule(now, 1_500, ScheduledEvent::Release(node, other));
                }
            }
            71..=77 => {
                self.trace("messages are delayed".to_owned());
                sim.set_max_message_latency(Duration::from_millis(50 + rng::next_below(400)));
                self.schedule(now, 2_500, ScheduledEvent::ResetNetwork);
            }
            78..=83 => {
                self.trace("messages are dropped".to_owned());
                sim.set_fail_rate(0.002 + 0.002 * f64::from(u32::try_from(rng::next_below(10)).unwrap_or(0)));
                self.schedule(now, 2_500, ScheduledEvent::ResetNetwork);
            }
            84..=89 => {
                self.trace(format!("disk of {node} is slow"));
                Disk::for_node(node).set_max_sync_time(Duration::from_millis(50 + rng::next_below(400)));
                self.schedule(now, 3_000, ScheduledEvent::FastDisk(node));
            }
            90..=94 => {
                self.trace(format!("disk of {node} fails"));
                Disk::for_node(node).fail_syncs();
            }
            _ => self.skew_clock(node),
        }
    }

    fn run_action(&mut self, sim: &mut Sim<'_>, checker: &mut SafetyChecker, action: ScriptAction) {
        self.trace(format!("{action:?}"));
        let leader = checker.leader();
        let follower = self
            .sim_nodes
            .iter()
            .map(|sim_node| sim_node.node)
            .find(|node| Some(*node) != leader && !self.down.contains(node));
        match (action, leader, follower) {
            (ScriptAction::CrashFollower, _, Some(node)) => self.power_off(sim, checker, node),
            (ScriptAction::CrashAll, ..) => {
                let all: Vec<NodeId> = self.sim_nodes.iter().map(|sim_node| sim_node.node).collect();
                all.into_iter().for_each(|node| self.power_off(sim, checker, node));
            }
            (ScriptAction::StartAll, ..) => {
                std::mem::take(&mut self.down).into_iter().for_each(|node| sim.bounce(host_name(node)))
            }
            (ScriptAction::IsolateLeader, Some(leader), _) => {
                Self::cut_links(sim, &self.links(|from, to| from == leader || to == leader));
            }
            (ScriptAction::BlockLeaderOutbound, Some(leader), _) => {
                Self::cut_links(sim, &self.links(|from, _| from == leader))
            }
            (ScriptAction::Heal, ..) => self.heal_all(sim),
            (ScriptAction::SlowDisks(longest), ..) => {
                self.sim_nodes.iter().for_each(|sim_node| {
                    Disk::for_node(sim_node.node).set_max_sync_time(Duration::from_millis(longest))
                });
            }
            (ScriptAction::LoseLog, ..) => self.down.iter().for_each(|node| Disk::for_node(*node).wipe()),
            _ => self.trace("action skipped: no suitable node".to_owned()),
        }
    }

    /// Cuts the power of a node.
    fn power_off(&mut self, sim: &mut Sim<'_>, checker: &mut SafetyChecker, node: NodeId) {
        if self.down.contains(&node) {
            return;
        }
        self.trace(format!("{node} crashes"));
        self.watches().remove(node);
        sim.crash(host_name(node));
        Disk::for_node(node).lose_power();
        checker.on_node_exit(node);
        self.down.push(node);
        self.count("crashes");
    }

    /// Cuts the power of a node and schedules its restart.
    fn crash(&mut self, sim: &mut Sim<'_>, checker: &mut SafetyChecker, node: NodeId, now: Duration) {
        if self.down.contains(&node) {
            return;
        }
        self.power_off(sim, checker, node);
        let sim_node = self.sim_nodes.iter().find(|sim_node| sim_node.node == node);
        if let Some(sim_node) = sim_node.filter(|_| rng::per_mille(300)) {
            sim_node.corrupt_snapshot.store(true, Ordering::Relaxed);
        }
        let restart_at = now + DOWNTIME_MIN + rng::duration_below(DOWNTIME_JITTER);
        self.scheduled.push((restart_at, ScheduledEvent::Start(node)));
    }

    /// Splits the cluster into two sides, one of which contains `member`.
    fn partition(&mut self, sim: &mut Sim<'_>, member: NodeId, now: Duration) {
        let mut side: Vec<NodeId> = self
            .sim_nodes
            .iter()
            .map(|sim_node| sim_node.node)
            .filter(|node| *node == member || rng::per_mille(350))
            .collect();
        side.dedup();
        let links = self.links(|from, to| side.contains(&from) != side.contains(&to));
        self.trace(format!("{side:?} are partitioned from the rest"));
        self.cut(sim, links, now);
    }

    /// Blocks either all incoming or all outgoing messages of a node.
    fn one_way(&mut self, sim: &mut Sim<'_>, node: NodeId, now: Duration) {
        let block_inbound = rng::per_mille(500);
        let links = self.links(|from, to| if block_inbound { to == node } else { from == node });
        self.trace(format!("{node} is {}", if block_inbound { "deaf" } else { "mute" }));
        self.cut(sim, links, now);
    }

    /// Partitions the cluster so that each node reaches only its two neighbors.
    fn ring(&mut self, sim: &mut Sim<'_>, now: Duration) {
        let nodes: Vec<NodeId> = self.sim_nodes.iter().map(|sim_node| sim_node.node).collect();
        let position = |node| nodes.iter().position(|other| *other == node).unwrap_or(0);
        let is_distant = |from, to| {
            let distance = position(from).abs_diff(position(to));
            distance > 1 && distance + 1 < nodes.len()
        };
        let links = self.links(is_distant);
        self.trace("nodes are partitioned into a ring".to_owned());
        self.cut(sim, links, now);
    }

    /// Repeatedly cuts and heals all links of one node.
    fn flapping(&mut self, node: NodeId, now: Duration) {
        self.trace(format!("links of {node} flap"));
        let links = self.links(|from, to| from == node || to == node);
        let mut when = now;
        for _ in 0..4 {
            self.scheduled.push((when, ScheduledEvent::Cut(links.clone())));
            when += Duration::from_millis(50) + rng::duration_below(Duration::from_millis(500));
            self.scheduled.push((when, ScheduledEvent::Heal(links.clone())));
            when += Duration::from_millis(50) + rng::duration_below(Duration::from_millis(500));
        }
        self.count("partitions");
    }

    fn skew_clock(&mut self, node: NodeId) {
        const HOUR: i64 = 3_600_000;
        let offsets = [HOUR, -HOUR, -48 * HOUR, 20_000, -20_000, 0];
        let position = usize::try_from(rng::next_below(offsets.len() as u64)).unwrap_or(0);
        let offset_ms = offsets.get(position).copied().unwrap_or(0);
        self.trace(format!("clock of {node} is {offset_ms} ms ahead"));
        if let Some(sim_node) = self.sim_nodes.iter().find(|sim_node| sim_node.node == node) {
            sim_node.clock.set_skew(offset_ms);
        }
    }

    fn cut(&mut self, sim: &mut Sim<'_>, links: Vec<(NodeId, NodeId)>, now: Duration) {
        Self::cut_links(sim, &links);
        self.count("partitions");
        self.schedule(now, 4_000, ScheduledEvent::Heal(links));
    }

    fn cut_links(sim: &mut Sim<'_>, links: &[(NodeId, NodeId)]) {
        for (from, to) in links {
            sim.partition_oneway(host_name(*from), host_name(*to));
        }
    }

    fn heal_all(&self, sim: &mut Sim<'_>) {
        for (from, to) in self.links(|_, _| true) {
            sim.release(host_name(from), host_name(to));
            sim.repair_oneway(host_name(from), host_name(to));
        }
    }

    fn reset_network(sim: &mut Sim<'_>) {
        sim.set_fail_rate(0.0);
        sim.set_max_message_latency(Duration::from_millis(8));
    }

    fn links(&self, filter: impl Fn(NodeId, NodeId) -> bool) -> Vec<(NodeId, NodeId)> {
        let pairs = self.sim_nodes.iter().flat_map(|from| self.sim_nodes.iter().map(move |to| (from.node, to.node)));
        pairs.filter(|(from, to)| from != to && filter(*from, *to)).collect()
    }

    fn schedule(&mut self, now: Duration, within_ms: u64, event: ScheduledEvent) {
        let when = now + Duration::from_millis(300) + rng::duration_below(Duration::from_millis(within_ms));
        self.scheduled.push((when, event));
    }

    fn any_node(&self) -> NodeId {
        let position = usize::try_from(rng::next_below(self.sim_nodes.len() as u64)).unwrap_or(0);
        self.sim_nodes.get(position).map_or(NodeId(1), |sim_node| sim_node.node)
    }

    fn watches(&self) -> crate::node::NodeWatches {
        self.sim_nodes.first().map(|sim_node| sim_node.watches.clone()).unwrap_or_default()
    }

    fn trace(&self, message: String) {
        if let Some(sim_node) = self.sim_nodes.first() {
            sim_node.recorder.trace(&message);
        }
    }

    fn count(&self, message: &'static str) {
        if let Some(sim_node) = self.sim_nodes.first() {
            sim_node.recorder.count(message);
        }
    }
}
