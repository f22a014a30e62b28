//! The simulated machines: their clocks, their reports, and the duties of the leader.

use ca::{AuthorityState, Serial};
use crypto::sign::P256Signer;
use kms::WrappedMaterial;
use state::limits::{AUTHORITY_LIFETIME, IDEMPOTENCY_RETENTION, NODE_REPORT_INTERVAL, SVID_BACKDATE};
use state::{
    AgentCommand, AuthorityCommand, AuthorityStep, ClockSample, ClockStatus, ClusterCommand, Command, DestructionDue,
    Entry, IdempotencyKey, KeyCommand, NodeCommand, NodeReport, Proposal, State, SteadyClock,
};
use types::{Millis, NodeId, Principal, Reason, Refusal, RequestId, Time};

use super::rows::{self, Rows};
use super::{Bug, CheckResult};
use crate::certificates::START_TIME;
use crate::rng::Rng;
use crate::sites::node_info;

/// A restarted node usually needs this many reports to synchronize its steady clock, and to say so.
const ROUNDS_TO_SYNCHRONIZE: usize = 3;
/// It needs more if too few of the others' reports fall between two of its own.
const SYNCHRONIZE_ATTEMPTS_MAX: usize = 5;
/// The leader's duties enable each other, but never in a longer chain.
const DUTY_ROUNDS_MAX: usize = 40;

/// A voter and its machine.
pub(super) struct Node {
    id: NodeId,
    /// How many milliseconds the wall clock is ahead of true time.
    pub(super) clock_error: i64,
    /// Whether the monotonic clock stands still, and the node does nothing.
    pub(super) is_paused: bool,
    boot: Millis,
    process: Process,
}

enum Process {
    Running(SteadyClock),
    /// Has the state that the node had applied when it stopped.
    Stopped(Box<State>),
}

/// The voters and their state. Every entry is committed and applied at once.
pub(super) struct Cluster {
    /// True time, which no node can read.
    pub(super) now: Time,
    pub(super) state: State,
    pub(super) nodes: Vec<Node>,
    rng: Rng,
    bug: Option<Bug>,
    /// For [`Bug::PrunedRequestIdsStayRefused`]: the time up to which request IDs were pruned.
    pruned_through: Time,
}

impl Node {
    fn sample(&self, now: Time) -> ClockSample {
        ClockSample { wall: Time(now.0.saturating_add_signed(self.clock_error)), boot: self.boot }
    }

    /// Returns the steady clock, unless the node is stopped or paused.
    fn clock(&self) -> Option<SteadyClock> {
        match self.process {
            Process::Running(clock) if !self.is_paused => Some(clock),
            _ => None,
        }
    }
}

impl Cluster {
    /// Starts the voters of `state`, with correct clocks.
    pub(super) fn new(state: State, rng: Rng, bug: Option<Bug>) -> Self {
        let node = |id| {
            let process = Process::Running(SteadyClock::default());
            Node { id, clock_error: 0, is_paused: false, boot: Millis::ZERO, process }
        };
        let nodes = state.voters().into_iter().map(node).collect();
        Self { now: START_TIME, state, nodes, rng, bug, pruned_through: Time::EPOCH }
    }

    /// Lets time pass without any entry.
    pub(super) fn wait(&mut self, duration: Millis) {
        self.now = self.now.after(duration);
        self.nodes.iter_mut().filter(|node| !node.is_paused).for_each(|node| node.boot.0 += duration.0);
    }

    pub(super) fn stop(&mut self, index: usize) {
        if let Some(node) = self.nodes.get_mut(index) {
            node.process = Process::Stopped(Box::new(self.state.clone()));
        }
    }

    /// Boots the machine of a stopped node. Its new steady clock first sees the state on its own disk.
    pub(super) fn start(&mut self, index: usize) {
        let Some(node) = self.nodes.get_mut(index) else { return };
        let Process::Stopped(stored) = &node.process else { return };
        node.boot = Millis(self.rng.below(60_000));
        let mut clock = SteadyClock::default();
        clock.observe(stored, node.sample(self.now));
        node.process = Process::Running(clock);
    }

    /// Lets the nodes report at their real pace for a few seconds.
    pub(super) fn synchronize(&mut self) -> CheckResult {
        (0..ROUNDS_TO_SYNCHRONIZE).try_for_each(|_| self.report_after(NODE_REPORT_INTERVAL))
    }

    /// Lets the nodes report until a restarted node is synchronized. A real rolling restart waits for `/readyz`.
    pub(super) fn wait_until_synchronized(&mut self, index: usize) -> CheckResult {
        for _ in 0..SYNCHRONIZE_ATTEMPTS_MAX {
            self.synchronize()?;
            if self.nodes.get(index).and_then(|node| node.clock()?.report(node.sample(self.now))).is_some() {
                return Ok(());
            }
        }
        Err(format!("the clock of node {index} is not synchronized after its restart"))
    }

    /// Lets time pass, and then lets each running node report once.
    pub(super) fn report_after(&mut self, duration: Millis) -> CheckResult {
        self.wait(duration);
        let mut running: Vec<_> = self.nodes.iter().enumerate().filter(|(_, node)| node.clock().is_some()).collect();
        if running.len() * 2 <= self.nodes.len() {
            return Ok(());
        }
        let first = self.rng.index(running.len());
        running.rotate_left(first);
        for index in running.into_iter().map(|(index, _)| index).collect::<Vec<_>>() {
            self.report(index)?;
        }
        self.observe();
        if self.state.due_time_step() {
            self.require(Principal::Node(NodeId(1)), ClusterCommand::FollowClocks)?;
            self.synchronize()?;
        }
        Ok(())
    }

    /// Returns the nodes that do not step aside because of their clocks.
    pub(super) fn serving_nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| {
            let status = node.clock().map(|clock| clock.status(&self.state, node.sample(self.now)));
            matches!(status, Some(ClockStatus::Correct | ClockStatus::Majority(_)))
        })
    }

    /// Returns the time by which the leader dates things. The leader is the first node that serves.
    pub(super) fn leader_time(&self) -> Time {
        let time = self.serving_nodes().find_map(|node| Some(node.clock()?.now(node.sample(self.now))));
        time.unwrap_or(Time::EPOCH).max(self.state.time())
    }

    /// Returns the time at which the leader checks whether a credential has expired.
    pub(super) fn expiry_time(&self) -> Time {
        let wall = self.serving_nodes().next().map_or(Time::EPOCH, |node| node.sample(self.now).wall);
        self.state.latest_time().max(self.leader_time()).max(wall)
    }

    /// Counts the voters that can sign an SVID that is valid by true time.
    pub(super) fn signing_voters(&self) -> usize {
        let is_usable = |authority: &ca::Authority| {
            let not_before = authority.not_after.before(AUTHORITY_LIFETIME).before(SVID_BACKDATE);
            authority.state == AuthorityState::Active && (not_before..authority.signing_deadline()).contains(&self.now)
        };
        let can_sign = |node: &&Node| self.state.authorities().any(|row| row.node == node.id && is_usable(row));
        self.nodes.iter().filter(can_sign).count()
    }

    /// Does everything that is due, as the controllers of the leader and of each voter do.
    pub(super) fn run_duties(&mut self) -> CheckResult {
        for _ in 0..DUTY_ROUNDS_MAX {
            let mut due = self.leader_duties();
            due.extend(self.node_duties()?);
            if due.is_empty() {
                return Ok(());
            }
            for (node, command) in due {
                // An earlier command of this round may have changed what is due.
                match self.apply(Proposal::new(Principal::Node(node), self.leader_time(), command))? {
                    Err(refusal) if !matches!(refusal.reason, Reason::NotDue | Reason::LimitExceeded) => {
                        return Err(format!("a duty of {node} was refused: {refusal}"));
                    }
                    _ => {}
                }
            }
        }
        Err(format!("the leader's duties never end: {:?}", self.leader_duties()))
    }

    /// Applies a command that has no request ID and needs no authorization. It must be accepted.
    pub(super) fn require(&mut self, actor: Principal, command: impl Into<Command>) -> CheckResult {
        self.require_accepted(Proposal::new(actor, self.leader_time(), command.into()))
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
            ..Proposal::new(actor.clone(), self.leader_time(), command)
        })
    }

    fn require_accepted(&mut self, proposal: Proposal) -> CheckResult {
        let command = proposal.command.clone();
        self.apply(proposal)?.map_err(|refusal| format!("a change was refused: {refusal}\n{command:?}"))
    }

    /// Applies a proposal, with the planted bug if there is one.
    fn apply(&mut self, proposal: Proposal) -> Result<Result<(), Refusal>, String> {
        if self.bug == Some(Bug::PrunedRequestIdsStayRefused) && proposal.request.is_some() {
            self.pruned_through = self.pruned_through.max(self.state.time().before(IDEMPOTENCY_RETENTION));
            if self.state.time() <= self.pruned_through {
                return Ok(Err(Refusal::new(Reason::RequestIdExpired, "its request ID may have been pruned")));
            }
        }
        let unrepaired = match (self.bug, &proposal.command) {
            (Some(Bug::ResetKeepsSchedules), Command::Cluster(_)) => Some((rows::KEYS, self.state.clone())),
            (Some(Bug::ResetKeepsAuthorities), Command::Cluster(_)) => Some((rows::AUTHORITIES, self.state.clone())),
            _ => None,
        };
        let reply = self.state.apply(&Entry { index: self.state.index() + 1, proposal }).reply;
        if let Some((table, before)) = unrepaired.filter(|(_, before)| self.state.time() < before.time()) {
            self.state = Rows::of(&self.state)?.into_state_with(table, Rows::of(&before)?)?;
        }
        self.observe();
        Ok(reply.map(drop))
    }

    /// Shows the state to each running node's steady clock.
    fn observe(&mut self) {
        for node in self.nodes.iter_mut().filter(|node| !node.is_paused) {
            let sample = node.sample(self.now);
            if let Process::Running(clock) = &mut node.process {
                clock.observe(&self.state, sample);
            }
        }
    }

    /// Commits a node's report. A node that has just started builds it before it has seen the current state.
    fn report(&mut self, index: usize) -> CheckResult {
        let Some((node, clock)) = self.nodes.get(index).and_then(|node| Some((node, node.clock()?))) else {
            return Ok(());
        };
        let id = node.id;
        let sample = node.sample(self.now);
        let follows_wall = self.bug == Some(Bug::WallClocksMoveTime) && node.clock_error != 0;
        let report = NodeReport {
            node: id,
            clock: sample.wall,
            steady: clock.report(sample).filter(|_| !follows_wall),
            audit_size: 0,
            audit_root: [0; 32],
            api_address: node_info(id).api_address,
            max_version: state::VERSION_NEWEST,
            serves_bundle: false,
            state_hash: None,
        };
        self.require(Principal::Node(id), NodeCommand::Report(report))?;
        if let Some(Node { process: Process::Running(clock), .. }) = self.nodes.get_mut(index) {
            clock.compare(&self.state, id, sample);
        }
        Ok(())
    }

    fn leader_duties(&mut self) -> Vec<(NodeId, Command)> {
        let state = &self.state;
        let now = self.state.time();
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
        // The keys of authorities are random, so their order must not affect the run.
        let mut steps = state.authority_steps_due(now);
        steps.sort_by_key(|(key, step)| (*step, state.authority(key).map(|row| (row.node, row.published_sequence))));
        due.extend(steps.into_iter().filter_map(|(authority, step)| {
            let step = match step {
                ca::Step::Activate => AuthorityStep::Activate,
                ca::Step::Drain => AuthorityStep::Drain,
                ca::Step::Retire => AuthorityStep::Retire,
                ca::Step::Publish | ca::Step::Taint => return None,
            };
            Some(AuthorityCommand::Advance { authority, step }.into())
        }));
        due.into_iter().map(|command| (NodeId(1), command)).collect()
    }

    /// Returns the authorities that the running nodes publish, and their reports of erasures.
    fn node_duties(&mut self) -> Result<Vec<(NodeId, Command)>, String> {
        let state = &self.state;
        let mut due = Vec::new();
        let trust_domain = state.trust_domain().ok_or("the cluster is not initialized")?;
        let needing_authority = state.nodes_needing_authority(state.time());
        for (node, time) in
            self.nodes.iter().filter_map(|node| Some((node.id, node.clock()?.now(node.sample(self.now)))))
        {
            if let Some(through) = state.erasure_due(node, state.time()) {
                due.push((node, NodeCommand::ReportErasure { node, through }.into()));
            }
            if needing_authority.contains(&node) {
                let generated = Time(time.as_unix_seconds() * 1_000);
                let serial = Serial::from_random(self.rng.bytes());
                let certificate =
                    ca::generate_authority(node, trust_domain, &P256Signer::generate(), serial, generated);
                let certificate = certificate.map_err(|error| error.to_string())?.into_der();
                let jwt_key = [&[4], self.rng.bytes::<64>().as_slice()].concat();
                let not_after = generated.after(AUTHORITY_LIFETIME);
                due.push((node, AuthorityCommand::Publish { node, certificate, jwt_key, generated, not_after }.into()));
            }
        }
        Ok(due)
    }
}
