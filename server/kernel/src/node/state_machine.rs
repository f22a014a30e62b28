//! Adapts the pure state machine to Raft: decodes entries, encodes replies and passes audit leaves to the audit log.
//!
//! All decisions are made by `State::apply`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::io::Read;
use std::sync::Arc;

use raft::{Machine, Members};
use state::{
    AuditLeaf, Comparison, Effect, Entry, HashMonitor, Proposal, Reply, State, StateHash, SupportedVersions, codec,
};
use tokio::sync::{mpsc, watch};
use types::{NamespaceName, NodeId, Reason, Refusal, Time};

use crate::common::clock;
use crate::keystore::key_cache::KeyCache;
use crate::node::log_tail::LogTail;

/// This node's Raft state machine.
#[derive(Debug)]
pub struct StateMachine {
    state: State,
    versions: SupportedVersions,
    /// This node, or `None` in an offline replay, which does not stop at a hash mismatch.
    node: Option<NodeId>,
    hashes: HashMonitor,
    /// This node's clock when the state machine was created. Its reports with an earlier clock are being replayed.
    started: Time,
    /// The same moment on the monotonic clock, which dates it again if the wall clock was ahead.
    created: std::time::Instant,
    /// The log index of this node's first report since `started`. Hashes of earlier entries never stop the node.
    first_report_index: Option<u64>,
    /// The first reason why this node must not apply more entries.
    fatal_error: Option<String>,
    leaves: mpsc::UnboundedSender<AuditLeaf>,
    durable_leaves: watch::Receiver<u64>,
    members: watch::Sender<Members>,
    key_cache: Arc<KeyCache>,
    log_tail: Arc<LogTail>,
}

/// An immutable snapshot of the state after some entry. Cheap to hold.
#[derive(Debug)]
pub struct AppliedState {
    /// The replicated state.
    pub state: State,
    /// How each node's latest state hash compares with ours.
    pub hash_comparisons: BTreeMap<NodeId, Comparison>,
    /// The state hash for this node's next report.
    pub hash_checkpoint: Option<StateHash>,
    durable_leaves: watch::Receiver<u64>,
}

/// The node's ends of the channels to the state machine.
#[derive(Debug)]
pub struct MachineChannels {
    /// Leaves of the cluster audit log, in apply order.
    pub leaves: mpsc::UnboundedReceiver<AuditLeaf>,
    /// The number of cluster audit log leaves that are durable on this node.
    pub durable_leaves: watch::Sender<u64>,
    /// The applied Raft membership.
    pub members: watch::Receiver<Members>,
    /// The applied entries that the backup destination lacks.
    pub log_tail: Arc<LogTail>,
}

impl StateMachine {
    /// Creates an empty state machine that supports `versions` and wipes destroyed keys from `key_cache`.
    #[must_use]
    pub fn new(node: Option<NodeId>, versions: SupportedVersions, key_cache: Arc<KeyCache>) -> (Self, MachineChannels) {
        let (leaves, leaves_rx) = mpsc::unbounded_channel();
        let (durable_leaves_tx, durable_leaves) = watch::channel(0);
        let (members, members_rx) = watch::channel(Members::default());
        let machine = Self {
            state: State::new(),
            versions,
            node,
            hashes: HashMonitor::default(),
            started: clock::wall(),
            created: std::time::Instant::now(),
            first_report_index: None,
            fatal_error: None,
            leaves,
            durable_leaves,
            members,
            key_cache,
            log_tail: Arc::default(),
        };
        let log_tail = Arc::clone(&machine.log_tail);
        (
            machine,
            MachineChannels { leaves: leaves_rx, durable_leaves: durable_leaves_tx, members: members_rx, log_tail },
        )
    }

    /// Compares a reported state hash with ours, and stops this node if a majority of the voters agree on another.
    ///
    /// The node stops only while applying a report that it sent itself. That report is committed, so the other nodes
    /// also see the mismatch. Reports from before this start only alert, so that a fixed build can replay them.
    fn compare_hash(&mut self, reporter: NodeId, reporter_clock: Time, reported: StateHash) {
        let index = reported.index;
        if self.hashes.compare(reporter, reported) {
            tracing::error!(node = %reporter, index, "state hash mismatch: a node reported a different state at this index");
        }
        if self.node != Some(reporter) || reporter_clock < self.started.min(clock::wall_at(self.created)) {
            return;
        }
        let first_report_index = *self.first_report_index.get_or_insert(self.state.index());
        if self.hashes.is_outvoted(reporter, &self.state, first_report_index..=index) {
            self.fatal_error.get_or_insert(format!(
                "this node's state at entry {index} differs from that of a majority of the voters: \
                 roll the node back if it was just upgraded, or replace it"
            ));
        }
    }

    fn wipe_namespaces(&self, names: &BTreeSet<NamespaceName>) {
        self.key_cache.wipe_namespaces(names, |key| {
            self.state.key_by_id(key).is_some_and(|(namespace, _, _)| names.contains(namespace))
        });
    }
}

impl Machine for StateMachine {
    type Snapshot = AppliedState;

    fn apply(&mut self, index: u64, payload: &[u8]) -> Vec<u8> {
        let proposal: Proposal = match codec::decode_proposal(payload) {
            Ok(proposal) => proposal,
            Err(error) => {
                // Other nodes may be able to decode the entry. Skipping it would make our state diverge, so `check`
                // stops this node.
                self.fatal_error.get_or_insert(format!("cannot decode log entry {index} ({error}): upgrade this node"));
                return codec::encode_reply(&Err(Refusal::new(Reason::Internal, "the entry could not be decoded")));
            }
        };
        let reported = match &proposal.command {
            state::Command::Node(state::NodeCommand::Report(report)) => {
                report.state_hash.map(|hash| (report.node, report.clock, hash))
            }
            _ => None,
        };
        let proposed_at = proposal.at;
        let outcome = self.state.apply_with(&Entry { index, proposal }, &self.versions);
        self.log_tail.push(&self.state, payload);
        self.hashes.record(&self.state);
        self.hashes.update_checkpoint(proposed_at);
        if let Some((reporter, reporter_clock, hash)) = reported {
            self.compare_hash(reporter, reporter_clock, hash);
        }
        for effect in &outcome.effects {
            match effect {
                Effect::KeyDestroyed { key, versions } => self.key_cache.wipe(*key, versions),
                Effect::NamespaceDestroyed(name) => self.wipe_namespaces(&BTreeSet::from([name.clone()])),
                Effect::OperatorRecovered { name, seal_proof: opened } => tracing::warn!(
                    operator = %name,
                    entry = index,
                    "an admin was enrolled through seal recovery, not by another admin: seal {} of {}, {}; revoke the operator if this is unexpected",
                    opened.slot,
                    opened.node,
                    opened.description,
                ),
            }
        }
        for leaf in outcome.step_records.into_iter().chain(outcome.record) {
            // The send fails only during shutdown. Replay then recreates the leaf.
            let _ = self.leaves.send(leaf);
        }
        codec::encode_reply(&outcome.reply)
    }

    fn check(&self) -> io::Result<()> {
        if let Some(error) = &self.fatal_error {
            return Err(io::Error::other(error.clone()));
        }
        if !self.state.is_initialized() {
            return Ok(());
        }
        self.versions.check_data(self.state.version()).map_err(io::Error::other)
    }

    fn on_membership_applied(&mut self, _index: u64, members: &Members) {
        self.members.send_replace(members.clone());
    }

    fn snapshot(&self) -> AppliedState {
        AppliedState {
            state: self.state.clone(),
            hash_comparisons: self.hashes.comparisons().clone(),
            hash_checkpoint: self.hashes.checkpoint(),
            durable_leaves: self.durable_leaves.clone(),
        }
    }

    /// Writes the snapshot once all audit leaves that it covers are durable. A snapshot allows the Raft log to be
    /// purged, after which replay can no longer recreate those leaves.
    fn write_snapshot(applied: &AppliedState, out: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        let needed = applied.state.cluster_audit_head().size;
        let mut durable_leaves = applied.durable_leaves.clone();
        let waited =
            tokio::runtime::Handle::current().block_on(durable_leaves.wait_for(|size| *size >= needed)).map(drop);
        waited.map_err(|_| {
            io::Error::other("the audit log was closed before the snapshot's audit records were written")
        })?;
        state::write_snapshot(&applied.state, out)
    }

    fn read_snapshot(&mut self, input: &mut dyn Read) -> io::Result<()> {
        self.state = state::read_snapshot(input).map_err(io::Error::other)?;
        self.log_tail.reset(&self.state);
        self.hashes = HashMonitor::default();
        self.hashes.record(&self.state);
        // Installing a snapshot skips log entries, so wipe the cached keys that those entries destroyed. None is
        // missed: a `Destruction` row is removed only after this node has reported its erasure.
        for (_, destruction) in self.state.destructions() {
            self.key_cache.wipe(destruction.key, &destruction.versions);
        }
        let destroyed = self.state.namespaces().filter(|(name, _)| self.state.check_not_destroyed(name).is_err());
        self.wipe_namespaces(&destroyed.map(|(name, _)| name.clone()).collect());
        self.check()
    }
}

/// Decodes the reply to a proposal.
///
/// # Errors
/// Returns the refusal from `apply`, or [`Reason::Internal`] if the bytes cannot be decoded.
pub fn decode_reply(bytes: &[u8]) -> Result<Reply, Refusal> {
    codec::decode_reply(bytes)
        .unwrap_or_else(|_| Err(Refusal::new(Reason::Internal, "the state machine's reply could not be decoded")))
}

#[cfg(test)]
mod tests {
    use state::{ClusterCommand, Command};
    use types::Principal;

    use super::*;

    fn machine() -> (StateMachine, MachineChannels) {
        StateMachine::new(Some(NodeId(1)), SupportedVersions::CURRENT, Arc::new(KeyCache::default()))
    }

    #[test]
    fn undecodable_entry_stops_node_with_reason() {
        let (mut machine, _channels) = machine();
        let actor = Principal::Node(NodeId(1));
        let command = Command::Usage(state::UsageCommand::PruneBudgets);
        let known = Proposal::new(actor, Time(1), command);
        let mut payload = codec::encode_proposal(&known);
        machine.apply(7, &payload);
        assert!(machine.check().is_ok(), "the entry was refused, but decoded");
        // The payload ends with the command's name, so changing the last byte produces an unknown command.
        *payload.last_mut().expect("payload is not empty") = b'X';
        let reply = decode_reply(&machine.apply(8, &payload));
        assert_eq!(reply.map_err(|refusal| refusal.reason), Err(Reason::Internal));
        let message = machine.check().expect_err("the state machine stops").to_string();
        assert!(message.contains("entry 8") && message.contains("upgrade this node"), "{message}");
        machine.apply(9, &codec::encode_proposal(&known));
        assert!(machine.check().expect_err("later entries do not clear the error").to_string().contains("entry 8"));
    }

    fn apply(machine: &mut StateMachine, actor: Principal, command: Command) {
        let preconditions =
            matches!(actor, Principal::Operator(_)).then(|| machine.state.preconditions(&command, Time::NEVER));
        let origin = state::RequestOrigin::default();
        let proposal = Proposal { actor, at: Time(1), uptime: None, request: None, preconditions, origin, command };
        decode_reply(&machine.apply(machine.state.index() + 1, &codec::encode_proposal(&proposal)))
            .expect("is accepted");
    }

    fn report(machine: &mut StateMachine, number: u64, hash: StateHash) {
        let node = NodeId(number);
        let state_hash = Some(hash);
        let report = state::NodeReport {
            is_clock_unset: false,
            node,
            clock: Time(1),
            audit_size: 0,
            audit_root: [0; 32],
            api_address: "a:2".to_owned(),
            max_version: state::VERSION_NEWEST,
            serves_bundle: false,
            state_hash,
        };
        apply(machine, Principal::Node(node), state::NodeCommand::Report(report).into());
    }

    /// Returns the state machine of node 1 in a cluster of three voters.
    fn first_of_three_voters() -> StateMachine {
        let (mut machine, _channels) = machine();
        machine.started = Time(1);
        let info = |number| state::NodeInfo {
            spki: types::SpkiHash([number; 32]),
            peer_address: "a:1".to_owned(),
            api_address: "a:2".to_owned(),
            seals: [state::SealKind::File].into(),
        };
        let root = types::OperatorName::parse("root").expect("valid name");
        let expires = Time(1).after(types::Millis::from_hours(1));
        let init = ClusterCommand::Init(state::NewCluster {
            cluster: types::ClusterId([1; 16]),
            trust_domain: types::TrustDomain::parse("example.org").expect("valid name"),
            cluster_spki: vec![2; 91],
            cluster_key_wrapped: vec![3; 64],
            node: NodeId(1),
            info: info(1),
            operator: root.clone(),
            operator_spki: types::SpkiHash([5; 32]),
            operator_expires: expires,
            namespace_kek_wrapped: vec![6; 64],
            namespace_id: types::KeyId([7; 16]),
            version: state::VERSION_NEWEST,
        })
        .into();
        apply(&mut machine, Principal::LocalAdmin, init);
        for number in [2, 3] {
            let id = types::TokenId([number; 16]);
            let secret_hash = [number; 32];
            let kind = state::JoinKind::Node;
            let create =
                state::JoinTokenCommand::Create { id, secret_hash, kind, expires, allowed_namespaces: Vec::new() }
                    .into();
            apply(&mut machine, Principal::Operator(root.clone()), create);
            let redeem =
                state::NodeCommand::RedeemToken { token: id, secret_hash, info: info(number), learner: false }.into();
            apply(&mut machine, Principal::JoinToken, redeem);
        }
        machine
    }

    /// Applies reports in which nodes 2 and 3 agree on a hash that node 1 does not have.
    fn outvote(machine: &mut StateMachine) {
        let other = StateHash { hash: [0; 32], ..machine.state.replica_hash() };
        report(machine, 2, other);
        report(machine, 3, other);
    }

    fn report_matching(machine: &mut StateMachine, number: u64) {
        let own = machine.state.replica_hash();
        report(machine, number, own);
    }

    #[test]
    fn node_that_differs_from_the_majority_stops_after_its_own_report() {
        let mut machine = first_of_three_voters();
        report_matching(&mut machine, 1);
        outvote(&mut machine);
        assert!(machine.check().is_ok(), "the other nodes have not seen the mismatch yet");
        report_matching(&mut machine, 1);
        let message = machine.check().expect_err("the state machine stops").to_string();
        assert!(message.contains("differs from that of a majority"), "{message}");
    }

    #[test]
    fn replayed_mismatch_does_not_stop_node_and_clears() {
        let mut machine = first_of_three_voters();
        // The reports carry `Time(1)`, so they are older than this start.
        machine.started = Time(2);
        report_matching(&mut machine, 1);
        outvote(&mut machine);
        report_matching(&mut machine, 1);
        assert!(matches!(machine.snapshot().hash_comparisons.get(&NodeId(2)), Some(Comparison::Different { .. })));
        // The following reports are new.
        machine.started = Time(1);
        for number in [1, 2, 3, 1] {
            report_matching(&mut machine, number);
        }
        assert!(machine.check().is_ok());
        assert!(machine.snapshot().hash_comparisons.values().all(|result| *result == Comparison::Equal));
    }

    #[test]
    fn data_outside_the_supported_versions_stops_node() {
        let mut machine = first_of_three_voters();
        let earlier = state::VERSION_NEWEST - 1;
        let later = state::VERSION_NEWEST + 1;
        for (version, advice) in [(earlier, "use a newer build"), (later, "use the build that wrote it")] {
            machine.versions = SupportedVersions { oldest: version, newest: version, ..SupportedVersions::CURRENT };
            let message = machine.check().expect_err("the state machine stops").to_string();
            assert!(message.contains(advice), "{message}");
        }
    }
}
