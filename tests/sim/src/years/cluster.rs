//! The simulated machines: their clocks, their reports, and the controllers.

use std::collections::BTreeMap;

use ca::{AuthorityState, Serial};
use crypto::sign::P256Signer;
use kms::WrappedMaterial;
use state::limits::{AUTHORITY_LIFETIME, SVID_BACKDATE, SVID_TTL_DEFAULT};
use state::{
    AgentCommand, AuthorityCommand, AuthorityStep, Command, DestructionDue, Entry, IdempotencyKey, KeyCommand,
    NodeCommand, NodeReport, Proposal, State, Uptime,
};
use types::limits::CLOCK_SKEW_MAX;
use types::{Millis, Moment, NodeId, Principal, Reason, Refusal, RequestId, RunningTime, SpkiHash, Time};

use super::{Bug, CheckResult, DAY, SECOND};
use crate::certificates::START_TIME;
use crate::rng::Rng;
use crate::sites::node_info;

/// A clock that shows an earlier time is unset.
const BUILD_TIME: Time = START_TIME.before(DAY);
const ELECTION_TIME: Millis = Millis::from_secs(2);
/// The controllers' commands enable each other, but never in a longer chain.
const CONTROLLER_ROUNDS_MAX: usize = 60;

/// Whether a machine runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Power {
    On,
    /// The process survives, and its monotonic clock stands still.
    Paused,
    Off,
}

/// A voter and its machine.
pub(super) struct Node {
    pub(super) id: NodeId,
    /// How many milliseconds the wall clock is ahead of true time.
    pub(super) clock_error: i64,
    /// How fast that error grows, in parts per million.
    pub(super) drift_ppm: i64,
    pub(super) power: Power,
    uptime: Uptime,
}

/// The voters and their state. Every entry is committed and applied at once.
pub(super) struct Cluster {
    /// True time, which no node can read.
    pub(super) now: Time,
    /// How much of true time the cluster has spent stopped, paused or without a leader.
    pub(super) downtime: Millis,
    /// How often wall time was set forward.
    pub(super) forward_jumps: u64,
    pub(super) state: State,
    pub(super) nodes: Vec<Node>,
    /// What has happened, in readable lines.
    pub(super) trace: Vec<String>,
    leader: NodeId,
    /// The uptime in the last entry.
    last_uptime: Option<Uptime>,
    /// For each root, the true time until which an SVID that it has signed is valid.
    svids_expire: BTreeMap<SpkiHash, Time>,
    rng: Rng,
    bug: Option<Bug>,
}

impl Node {
    pub(super) fn is_on(&self) -> bool {
        self.power == Power::On
    }

    const fn clock(&self, now: Time) -> Time {
        Time(now.0.saturating_add_signed(self.clock_error))
    }
}

impl Cluster {
    /// Starts the voters of `state`, with correct clocks.
    pub(super) fn new(state: State, mut rng: Rng, bug: Option<Bug>) -> Self {
        let node = |id| {
            let uptime = Uptime { process: rng.next_u64(), elapsed: Millis::ZERO };
            Node { id, clock_error: 0, drift_ppm: 0, power: Power::On, uptime }
        };
        Self {
            now: START_TIME,
            downtime: Millis::ZERO,
            forward_jumps: 0,
            nodes: state.voters().into_iter().map(node).collect(),
            state,
            trace: Vec::new(),
            leader: NodeId(1),
            last_uptime: None,
            svids_expire: BTreeMap::new(),
            rng,
            bug,
        }
    }

    /// Adds a line to the trace.
    pub(super) fn note(&mut self, event: impl std::fmt::Display) {
        self.trace.push(format!("{}  {event}", self.now.to_rfc3339()));
    }

    pub(super) fn nodes_mut(&mut self, ids: &[NodeId]) -> impl Iterator<Item = &mut Node> {
        self.nodes.iter_mut().filter(move |node| ids.contains(&node.id))
    }

    /// Stops, pauses, starts or resumes machines.
    pub(super) fn set_power(&mut self, ids: &[NodeId], power: Power) {
        for node in self.nodes.iter_mut().filter(|node| ids.contains(&node.id)) {
            if node.power == Power::Off {
                node.uptime = Uptime { process: self.rng.next_u64(), elapsed: Millis(self.rng.below(60_000)) };
            }
            node.power = power;
        }
    }

    /// Lets true time pass. With a quorum, the nodes report, and otherwise it is downtime.
    pub(super) fn run_for(&mut self, duration: Millis) -> CheckResult {
        if self.nodes.iter().filter(|node| node.is_on()).count() * 2 <= self.nodes.len() {
            self.pass_downtime(duration);
            return Ok(());
        }
        let can_lead = |node: &Node| self.is_ready(node) || (node.is_on() && self.ready_nodes().next().is_none());
        if !self.nodes.iter().any(|node| node.id == self.leader && can_lead(node)) {
            self.elect();
        }
        // The first entry of a leader's process advances nothing.
        if self.last_uptime != self.leader_uptime() {
            self.report(self.leader, None)?;
        }
        self.pass(duration);
        let mut running: Vec<NodeId> = self.nodes.iter().filter(|node| node.is_on()).map(|node| node.id).collect();
        let first = self.rng.index(running.len());
        running.rotate_left(first);
        // Real nodes report throughout a long step, so a wrong clock is never the only one with a recent vote. These
        // reports stand for the skipped ones, which have left wall time as it was.
        if duration > CLOCK_SKEW_MAX && self.nodes.iter().any(|node| node.clock_error != 0) {
            let wall = self.state.time().after(duration);
            running.iter().try_for_each(|id| self.report(*id, Some(wall)))?;
        }
        running.into_iter().try_for_each(|id| self.report(id, None))
    }

    /// Elects a running node, and a ready one if there is any.
    pub(super) fn elect(&mut self) {
        let mut candidates: Vec<NodeId> = self.ready_nodes().map(|node| node.id).collect();
        if candidates.is_empty() {
            candidates.extend(self.nodes.iter().filter(|node| node.is_on()).map(|node| node.id));
        }
        self.leader = candidates.get(self.rng.index(candidates.len())).copied().unwrap_or(self.leader);
        self.pass_downtime(ELECTION_TIME);
        self.note(format!("{} leads", self.leader));
    }

    /// Whether a node serves: it runs, and its clock is set and agrees with wall time.
    pub(super) fn is_ready(&self, node: &Node) -> bool {
        let clock = node.clock(self.now);
        node.is_on() && clock >= BUILD_TIME && clock.0.abs_diff(self.state.time().0) <= CLOCK_SKEW_MAX.0
    }

    pub(super) fn ready_nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| self.is_ready(node))
    }

    /// Returns the moment at which a node checks a credential.
    pub(super) fn moment(&self) -> Moment {
        let now = self.state.now();
        if self.bug == Some(Bug::ExpiryIgnoresRunningTime) { Moment { running: RunningTime(0), ..now } } else { now }
    }

    /// Whether a node has an authority in this state that is valid by true time.
    pub(super) fn has_authority(&self, node: &Node, state: AuthorityState) -> bool {
        self.state.authorities().any(|row| row.node == node.id && row.state == state && is_valid(row, self.now))
    }

    /// Does what is due for keys and agents, and for authorities if `with_authorities` is set.
    pub(super) fn run_controllers(&mut self, with_authorities: bool) -> CheckResult {
        for _ in 0..CONTROLLER_ROUNDS_MAX {
            let mut due = self.leader_commands();
            if with_authorities {
                due.extend(self.authority_steps());
            }
            let mut due: Vec<_> = due.into_iter().map(|command| (self.leader, command)).collect();
            due.extend(self.erasure_reports());
            if with_authorities {
                due.extend(self.new_authorities()?);
            }
            if due.is_empty() {
                return Ok(());
            }
            for (node, command) in due {
                // An earlier command of this round may have changed what is due.
                match self.apply(self.proposal(Principal::Node(node), command))? {
                    Err(refusal) if !matches!(refusal.reason, Reason::NotDue | Reason::LimitExceeded) => {
                        return Err(format!("a controller of {node} was refused: {refusal}"));
                    }
                    _ => {}
                }
            }
        }
        Err(format!("the controllers never end: {:?}", (self.leader_commands(), self.authority_steps())))
    }

    /// Lets each ready node whose clock is right sign an SVID. One that is signed under a wrong time is not protected.
    pub(super) fn sign_svids(&mut self) {
        let signers: Vec<NodeId> =
            self.ready_nodes().filter(|node| node.clock_error == 0).map(|node| node.id).collect();
        for row in self.state.authorities().filter(|row| signers.contains(&row.node)) {
            if row.state == AuthorityState::Active && is_valid(row, self.now) {
                self.svids_expire.insert(row.key, self.now.after(SVID_TTL_DEFAULT));
            }
        }
    }

    /// Applies a command that has no request ID and needs no authorization. It must be accepted.
    pub(super) fn require(&mut self, actor: Principal, command: impl Into<Command>) -> CheckResult {
        self.require_accepted(self.proposal(actor, command.into()))
    }

    /// Applies the request of an authorized client, whose own clock may show any time. It must be accepted.
    pub(super) fn request(&mut self, actor: &Principal, command: impl Into<Command>) -> CheckResult {
        let command = command.into();
        let client_clock = if self.rng.chance(70) { self.now.0 } else { self.rng.below(2 * self.now.0) };
        let mut id = self.rng.bytes::<16>();
        id.iter_mut().zip(client_clock.to_be_bytes().into_iter().skip(2)).for_each(|(byte, time)| *byte = time);
        self.require_accepted(Proposal {
            request: Some(IdempotencyKey { id: RequestId(id), body_hash: [0; 32] }),
            preconditions: Some(self.state.preconditions(&command, Time::NEVER)),
            ..self.proposal(actor.clone(), command)
        })
    }

    fn pass(&mut self, duration: Millis) {
        self.now = self.now.after(duration);
        for node in &mut self.nodes {
            node.clock_error += duration.0.cast_signed() * node.drift_ppm / 1_000_000;
            node.uptime.elapsed.0 += if node.is_on() { duration.0 } else { 0 };
        }
    }

    /// Lets time pass that no process counts toward running time.
    fn pass_downtime(&mut self, duration: Millis) {
        self.now = self.now.after(duration);
        self.downtime.0 += duration.0;
    }

    fn leader_uptime(&self) -> Option<Uptime> {
        let leader = self.nodes.iter().find(|node| node.id == self.leader)?;
        if self.bug == Some(Bug::WallClockCountsAsRunningTime) {
            return Some(Uptime { process: 0, elapsed: leader.clock(self.now).since(Time::EPOCH) });
        }
        Some(leader.uptime)
    }

    fn proposal(&self, actor: Principal, command: Command) -> Proposal {
        Proposal { uptime: self.leader_uptime(), ..Proposal::new(actor, self.state.time(), command) }
    }

    fn require_accepted(&mut self, proposal: Proposal) -> CheckResult {
        let command = proposal.command.clone();
        self.apply(proposal)?.map_err(|refusal| format!("a change was refused: {refusal}\n{command:?}"))
    }

    /// Applies a proposal, and checks that it removes no root that an SVID still needs.
    fn apply(&mut self, proposal: Proposal) -> Result<Result<(), Refusal>, String> {
        let before = self.state.now();
        let entry = Entry { index: self.state.index() + 1, proposal };
        self.last_uptime = entry.proposal.uptime;
        let reply = self.state.apply(&entry).reply;
        let now = self.state.now();
        let expected = before.wall.after(now.running.since(before.running));
        if now.wall != expected {
            self.forward_jumps += u64::from(now.wall > expected);
            self.note(format_args!("wall time is set to {}", now.wall.to_rfc3339()));
        }
        if let (Command::Authority(AuthorityCommand::Advance { authority, step }), Ok(_)) =
            (&entry.proposal.command, &reply)
            && let Some((node, not_after)) = self.state.authority(authority).map(|row| (row.node, row.not_after))
        {
            self.note(format_args!("{step:?} the authority of {node} that ends at {}", not_after.to_rfc3339()));
            if *step == AuthorityStep::Retire {
                let needed_for = self.svids_expire.remove(authority).unwrap_or(Time::EPOCH).since(self.now);
                ensure!(needed_for == Millis::ZERO, "a root was retired although its SVIDs are valid for {needed_for}");
            }
        }
        Ok(reply.map(drop))
    }

    /// Commits a node's report of its own clock, or of `instead`.
    fn report(&mut self, id: NodeId, instead: Option<Time>) -> CheckResult {
        let node = self.nodes.iter().find(|node| node.id == id).ok_or("the node does not exist")?;
        let mut clock = instead.unwrap_or(node.clock(self.now));
        if self.bug == Some(Bug::WallTimeNeverGoesBack) {
            clock = clock.max(self.state.time());
        }
        let report = NodeReport {
            node: id,
            clock,
            is_clock_unset: clock < BUILD_TIME,
            audit_size: 0,
            audit_root: [0; 32],
            api_address: node_info(id).api_address,
            max_version: state::VERSION_NEWEST,
            serves_bundle: false,
            state_hash: None,
        };
        self.require(Principal::Node(id), NodeCommand::Report(report))
    }

    fn leader_commands(&self) -> Vec<Command> {
        let state = &self.state;
        let now = state.now();
        let mut due: Vec<Command> = Vec::new();
        for rotation in state.rotations_due(now) {
            due.push(Command::Key(KeyCommand::AddVersion {
                namespace: rotation.namespace.clone(),
                name: rotation.name.clone(),
                expected_last_version: rotation.key.last_version,
                cause: rotation.cause,
                material: WrappedMaterial::symmetric(vec![1; 48]),
            }));
        }
        let destructions = state.destructions_due(now).filter_map(|due| match due {
            DestructionDue::Key { namespace, name, .. } => Some((namespace, name)),
            DestructionDue::Namespace(_) => None,
        });
        due.extend(destructions.chain(state.tombstones_due(now)).map(|(namespace, name)| {
            KeyCommand::ExecuteDestruction { namespace: namespace.clone(), name: name.clone(), version: None }.into()
        }));
        due.extend(state.agents_due(now).map(|(name, _)| AgentCommand::Prune { name: name.clone() }.into()));
        due
    }

    fn authority_steps(&self) -> Vec<Command> {
        let state = &self.state;
        // The keys of authorities are random, so their order must not affect the run.
        let mut steps = state.authority_steps_due(state.now());
        steps.sort_by_key(|(key, step)| (*step, state.authority(key).map(|row| (row.node, row.published_sequence))));
        let commands = steps.into_iter().filter_map(|(authority, step)| {
            let step = match step {
                ca::Step::Activate => AuthorityStep::Activate,
                ca::Step::Drain => AuthorityStep::Drain,
                ca::Step::Retire => AuthorityStep::Retire,
                ca::Step::Publish | ca::Step::Taint => return None,
            };
            Some(AuthorityCommand::Advance { authority, step }.into())
        });
        commands.collect()
    }

    fn erasure_reports(&self) -> Vec<(NodeId, Command)> {
        let report = |node: NodeId| {
            let through = self.state.erasure_due(node, self.state.now())?;
            Some((node, NodeCommand::ReportErasure { node, through }.into()))
        };
        self.nodes.iter().filter(|node| node.is_on()).filter_map(|node| report(node.id)).collect()
    }

    /// Generates an authority on each ready node that needs one.
    fn new_authorities(&mut self) -> Result<Vec<(NodeId, Command)>, String> {
        let state = &self.state;
        let trust_domain = state.trust_domain().ok_or("the cluster is not initialized")?;
        let mut needing = state.nodes_needing_authority(state.now());
        if self.bug == Some(Bug::FutureAuthorityIsNotReplaced) {
            let horizon = state.time().after(AUTHORITY_LIFETIME).after(DAY);
            needing.retain(|node| !state.authorities().any(|row| row.node == *node && row.not_after > horizon));
        }
        let nodes = self.ready_nodes().filter(|node| needing.contains(&node.id));
        let clocks: Vec<_> = nodes.map(|node| (node.id, node.clock(self.now))).collect();
        let mut due = Vec::new();
        for (node, clock) in clocks {
            let generated = Time(clock.as_unix_seconds() * SECOND.0);
            let serial = Serial::from_random(self.rng.bytes());
            let certificate = ca::generate_authority(node, trust_domain, &P256Signer::generate(), serial, generated);
            let certificate = certificate.map_err(|error| error.to_string())?.into_der();
            let jwt_key = [&[4], self.rng.bytes::<64>().as_slice()].concat();
            let not_after = generated.after(AUTHORITY_LIFETIME);
            due.push((node, AuthorityCommand::Publish { node, certificate, jwt_key, generated, not_after }.into()));
        }
        Ok(due)
    }
}

/// Whether an authority can sign an SVID that is valid at `time`. A node notices its deadline up to the skew late.
fn is_valid(authority: &ca::Authority, time: Time) -> bool {
    let not_before = authority.not_after.before(AUTHORITY_LIFETIME).before(SVID_BACKDATE);
    (not_before..authority.signing_deadline().after(CLOCK_SKEW_MAX)).contains(&time)
}
