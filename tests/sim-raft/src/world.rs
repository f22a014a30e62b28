//! Runs one seed: bootstraps a cluster, injects faults while clients work and the membership changes, and then checks
//! that the cluster recovers and is consistent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::Duration;

use crypto::sign::P256Signer;
use parking_lot::Mutex;
use raft::simulation::{Disk, inject_bug, rng};
use raft::{Role, Status};
use turmoil::Sim;
use types::NodeId;

use crate::bugs::InjectedBug;
use crate::checks::SafetyChecker;
use crate::clients::Client;
use crate::clocks::Clock;
use crate::faults::FaultInjector;
use crate::history::History;
use crate::node::{NodeWatches, SimNode};
use crate::recorder::Recorder;
use crate::scripts::Script;
use crate::tls::NodeCredentials;
use crate::wire::host_name;

const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(20);
const FAULT_PHASE_DURATION: Duration = Duration::from_secs(20);
/// Time within which the cluster must serve all requests again after the faults end.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
const CLIENTS: u64 = 3;
const SPARE_NODES: u64 = 2;

/// Summary of a passing run.
pub(crate) struct RunSummary {
    pub(crate) trace: u64,
    pub(crate) counts: BTreeMap<&'static str, u64>,
}

/// Progress of the run, shared between the admin client and the harness.
#[derive(Clone, Default)]
struct RunProgress {
    /// Current phase: 0 is bootstrap, 1 is fault injection, 2 is recovery, and 3 is recovered.
    phase: Arc<AtomicU8>,
    error: Arc<Mutex<Option<String>>>,
    /// The node whose lease the admin is waiting for.
    awaited_node: Arc<Mutex<Option<NodeId>>>,
}

impl RunProgress {
    fn is_phase(&self, phase: u8) -> bool {
        self.phase.load(Ordering::Relaxed) == phase
    }

    fn set_phase(&self, phase: u8) {
        self.phase.store(phase, Ordering::Relaxed);
    }

    fn set_error(&self, message: String) {
        *self.error.lock() = Some(message);
    }

    fn set_awaited_node(&self, node: Option<NodeId>) {
        *self.awaited_node.lock() = node;
    }

    fn awaited_node(&self) -> Option<NodeId> {
        *self.awaited_node.lock()
    }

    fn error(&self) -> Option<String> {
        self.error.lock().clone()
    }
}

struct World<'a> {
    sim: Sim<'a>,
    sim_nodes: Vec<SimNode>,
    recorder: Recorder,
    history: History,
    watches: NodeWatches,
    checker: SafetyChecker,
    faults: FaultInjector,
    progress: RunProgress,
    stop: Arc<AtomicBool>,
    script: Option<&'static Script>,
}

/// Runs one seed.
///
/// # Errors
/// Returns a description of the first violation.
pub(crate) fn run(seed: u64, bug: Option<InjectedBug>, script: Option<&'static Script>) -> Result<RunSummary, String> {
    crypto::tls::install_provider();
    rng::seed(seed);
    inject_bug(bug.and_then(InjectedBug::disk_bug));
    let voters = match rng::next_below(10) {
        _ if script.is_some() => 3,
        0 => 1,
        1..=6 => 3,
        _ => 5,
    };
    let mut world = World::new(seed, voters, bug, script);
    let result = world.bootstrap().and_then(|()| world.run_fault_phase()).and_then(|()| world.wait_for_convergence());
    if let Some((script, expected_error)) = script.and_then(|script| Some((script, script.expected_error?))) {
        return match result {
            Err(message) if message.contains(expected_error) => {
                Ok(RunSummary { trace: world.recorder.trace_hash(), counts: world.recorder.counts() })
            }
            other => Err(format!("{}: expected error did not occur: {other:?}", script.name)),
        };
    }
    result?;
    script.map_or(Ok(()), |script| script.check_coverage(&world.recorder))?;
    world.check_final_state()
}

impl World<'_> {
    fn new(seed: u64, voters: u64, bug: Option<InjectedBug>, script: Option<&'static Script>) -> Self {
        let mut builder = turmoil::Builder::new();
        builder
            .rng_seed(seed)
            .enable_random_order()
            .simulation_duration(Duration::from_secs(600))
            .min_message_latency(Duration::from_micros(200))
            .max_message_latency(Duration::from_millis(8))
            .repair_rate(0.5)
            .tcp_capacity(1_024);
        let mut sim = builder.build();
        let recorder = Recorder::default();
        let history = History::default();
        let watches = NodeWatches::default();
        let spares = script.map_or(SPARE_NODES, |script| u64::from(script.late_join));
        let sim_nodes = create_nodes(voters + spares, &recorder, &watches, bug);
        for sim_node in &sim_nodes {
            let sim_node = sim_node.clone();
            Disk::for_node(sim_node.node).set_max_sync_time(Duration::from_millis(2));
            sim_node.clock.set_drift(i64::try_from(rng::next_below(8_000)).unwrap_or(0) - 4_000);
            sim_node.clock.set_skew(i64::try_from(rng::next_below(4_000)).unwrap_or(0) - 2_000);
            sim.host(host_name(sim_node.node), move || sim_node.clone().run());
        }
        let checker =
            SafetyChecker::new(recorder.clone(), watches.clone(), sim_nodes.iter().map(|sim_node| sim_node.node));
        let progress = RunProgress::default();
        let stop = Arc::new(AtomicBool::new(false));
        let voters = usize::try_from(voters).unwrap_or(1);
        let client = |number| Client {
            number,
            recorder: recorder.clone(),
            history: history.clone(),
            clock: Clock::default(),
            nodes: sim_nodes.iter().take(voters).map(|sim_node| sim_node.node).collect(),
            stop: Arc::clone(&stop),
            leader: None,
            next_operator: 0,
        };
        sim.client("admin", run_admin(client(0), sim_nodes.clone(), voters, progress.clone(), script));
        for number in 1..=CLIENTS {
            let client = client(number);
            let progress = progress.clone();
            sim.client(format!("client-{number}"), async move {
                while progress.is_phase(0) {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
                client.run().await
            });
        }
        let faults = FaultInjector::new(Vec::new(), None, Duration::ZERO);
        World { sim, sim_nodes, recorder, history, watches, checker, faults, progress, stop, script }
    }

    fn step(&mut self) -> Result<(), String> {
        self.sim.step().map_err(|error| format!("simulated host failed: {error}"))?;
        self.checker.step()?;
        self.progress.error().map_or(Ok(()), Err)
    }

    /// Runs one step after the fault phase, restarting any node that stopped because of an earlier fault.
    fn recovery_step(&mut self) -> Result<(), String> {
        let now = self.sim.elapsed();
        self.faults.restart_failed_nodes(&mut self.sim, &mut self.checker, now);
        self.step()
    }

    fn bootstrap(&mut self) -> Result<(), String> {
        while self.progress.is_phase(0) {
            self.step()?;
            if self.sim.elapsed() > BOOTSTRAP_TIMEOUT {
                return Err("cluster bootstrap timed out".to_owned());
            }
        }
        Ok(())
    }

    fn run_fault_phase(&mut self) -> Result<(), String> {
        self.faults = FaultInjector::new(self.sim_nodes.clone(), self.script, self.sim.elapsed());
        let end = self.sim.elapsed()
            + self.script.map_or(FAULT_PHASE_DURATION, |script| Duration::from_secs(script.duration_secs));
        while self.sim.elapsed() < end {
            let now = self.sim.elapsed();
            self.faults.step(&mut self.sim, &mut self.checker, now);
            self.step()?;
        }
        self.faults.clear_all(&mut self.sim);
        self.recorder.trace("calm");
        self.progress.set_phase(2);
        let end = self.sim.elapsed() + RECOVERY_TIMEOUT;
        while !self.progress.is_phase(3) {
            self.recovery_step()?;
            if self.sim.elapsed() > end {
                let message = self
                    .progress
                    .awaited_node()
                    .map_or("requests were not served".to_owned(), |node| format!("{node} got no lease"));
                return Err(format!(
                    "{message} within {RECOVERY_TIMEOUT:?} after all faults ended: {}",
                    self.describe()
                ));
            }
        }
        Ok(())
    }

    /// Stops the clients and waits until all nodes converge.
    fn wait_for_convergence(&mut self) -> Result<(), String> {
        self.stop.store(true, Ordering::Relaxed);
        let end = self.sim.elapsed() + RECOVERY_TIMEOUT;
        loop {
            self.recovery_step()?;
            if self.has_converged() {
                return Ok(());
            }
            if self.sim.elapsed() > end {
                return Err(format!("nodes did not converge within {RECOVERY_TIMEOUT:?}: {}", self.describe()));
            }
        }
    }

    /// Returns whether every node has applied all committed entries and all clients have finished.
    fn has_converged(&mut self) -> bool {
        let Some(leader) = self.leader() else { return false };
        let last = self.checker.last_committed();
        let reached = leader
            .members
            .all
            .keys()
            .all(|node| self.watches.get(*node).is_some_and(|watch| watch.states.borrow().applied >= last));
        let clients_done = (1..=CLIENTS).all(|number| !self.sim.is_host_running(format!("client-{number}")));
        reached && clients_done
    }

    fn leader(&self) -> Option<Arc<Status>> {
        let watches = self.sim_nodes.iter().filter_map(|sim_node| self.watches.get(sim_node.node));
        let statuses = watches.map(|watch| Arc::clone(&watch.status.borrow()));
        statuses.filter(|status| status.role == Role::Leader).max_by_key(|status| status.term)
    }

    fn check_final_state(self) -> Result<RunSummary, String> {
        let leader = self.leader().ok_or("no leader at the end of the run")?;
        let states: Vec<_> = leader
            .members
            .all
            .keys()
            .filter_map(|node| self.watches.get(*node))
            .map(|watch| Arc::clone(&watch.states.borrow()))
            .collect();
        let Some(first) = states.first() else { return Err("no running node at the end of the run".to_owned()) };
        for other in &states {
            if other.applied == first.applied && other.state.hash() != first.state.hash() {
                return Err("nodes have different states at the same applied index".to_owned());
            }
        }
        self.recorder.check_whole(&first.state)?;
        self.history.check(&first.state)?;
        let snapshots: BTreeSet<u64> = self
            .sim_nodes
            .iter()
            .filter_map(|sim_node| self.watches.get(sim_node.node)?.status.borrow().purged)
            .collect();
        self.recorder.trace(&format!("ended at {} {:?} {snapshots:?}", first.applied, first.state));
        Ok(RunSummary { trace: self.recorder.trace_hash(), counts: self.recorder.counts() })
    }

    fn describe(&self) -> String {
        let watches = self.sim_nodes.iter().map(|sim_node| (sim_node.node, self.watches.get(sim_node.node)));
        let lines = watches.map(|(node, watch)| match watch {
            None => format!("{node} is down"),
            Some(watch) => {
                let status = watch.status.borrow();
                format!(
                    "{node} {:?} term {} leader {:?} log {:?} committed {:?} applied {:?} purged {:?} voters {:?} {}",
                    status.role,
                    status.term,
                    status.leader,
                    status.last_log,
                    status.committed,
                    status.applied,
                    status.purged,
                    status.members.voters,
                    status.failure.clone().unwrap_or_default(),
                )
            }
        });
        lines.collect::<Vec<_>>().join("; ")
    }
}

fn create_nodes(count: u64, recorder: &Recorder, watches: &NodeWatches, bug: Option<InjectedBug>) -> Vec<SimNode> {
    let identities: Vec<(NodeId, NodeCredentials)> =
        (1..=count).map(|number| (NodeId(number), NodeCredentials::new(&P256Signer::generate()))).collect();
    let keys = Arc::new(identities.iter().map(|(node, identity)| (*node, identity.spki)).collect::<BTreeMap<_, _>>());
    let sim_node = |(node, identity)| SimNode {
        node,
        recorder: recorder.clone(),
        clock: Clock::default(),
        bug,
        identity,
        keys: Arc::clone(&keys),
        watches: watches.clone(),
        corrupt_snapshot: Arc::default(),
        start_failed: Arc::default(),
    };
    identities.into_iter().map(sim_node).collect()
}

/// Runs the admin client: bootstraps the cluster, changes its membership during the fault phase, and verifies afterward
/// that it serves requests.
async fn run_admin(
    mut admin: Client,
    sim_nodes: Vec<SimNode>,
    voters: usize,
    progress: RunProgress,
    script: Option<&'static Script>,
) -> turmoil::Result {
    if let Err(message) = admin.bootstrap(&sim_nodes, voters).await {
        progress.set_error(message);
        return Ok(());
    }
    progress.set_phase(1);
    let mut spares = sim_nodes.iter().skip(voters);
    let mut members: Vec<NodeId> = sim_nodes.iter().take(voters).map(|sim_node| sim_node.node).collect();
    if script.is_some_and(|script| script.late_join)
        && let Some(sim_node) = spares.next()
    {
        admin.revoke_new_operator().await;
        if admin.add_learner_node(sim_node).await.is_ok() {
            admin.recorder.count("learners");
            members.push(sim_node.node);
        }
    }
    while progress.is_phase(1) {
        let constant_transfers = script.is_some_and(|script| script.constant_transfers);
        tokio::time::sleep(rng::duration_below(Duration::from_millis(if constant_transfers { 600 } else { 3_000 })))
            .await;
        let index = usize::try_from(rng::next_below(members.len() as u64)).unwrap_or(0);
        let Some(node) = members.get(index).copied() else { continue };
        match rng::next_below(6) {
            _ if script.is_some() && !constant_transfers => {}
            _ if constant_transfers || rng::per_mille(400) => {
                let is_transferred = admin.transfer(node).await;
                if is_transferred {
                    admin.recorder.count("transfers");
                }
            }
            0..=3 => {
                let Some(sim_node) = spares.next() else { continue };
                if admin.add_learner_node(sim_node).await.is_ok() {
                    admin.recorder.count("learners");
                    if admin.promote(sim_node.node).await {
                        admin.recorder.count("promotions");
                        members.push(sim_node.node);
                    }
                }
            }
            4..=5 if members.len() > 3 => {
                members.remove(index);
                if admin.remove(node).await {
                    admin.recorder.count("removals");
                }
            }
            _ => {}
        }
    }
    // The faults have ended. Retry until all requests succeed; the harness enforces the timeout. Removed nodes are not
    // contacted.
    admin.nodes = members;
    while admin.probe().await.is_err() {}
    // Changes and reads need no lease, so check separately that every member gets one.
    for node in &admin.nodes {
        progress.set_awaited_node(Some(*node));
        admin.await_lease(*node).await;
    }
    progress.set_awaited_node(None);
    progress.set_phase(3);
    Ok(())
}
