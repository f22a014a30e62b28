//! Adapts the pure state machine to Raft: decodes entries, encodes replies and passes audit leaves to the audit log.
//!
//! All decisions are made by `state::ReserveFile::apply`.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::sync::Arc;

use raft::{Machine, Members};
use state::{AuditLeaf, Effect, Entry, Proposal, Reply, State};
use tokio::sync::{mpsc, watch};
use types::{NamespaceName, Reason, Refusal};

use crate::keystore::key_cache::KeyCache;

/// This node's Raft state machine.
#[derive(Debug)]
pub(crate) struct StateMachine {
    state: State,
    /// The newest state machine version that this node supports.
    max_version: u32,
    /// The index of the first entry that this build could not decode.
    first_undecodable_index: Option<u64>,
    leaves: mpsc::UnboundedSender<AuditLeaf>,
    durable_leaves: watch::Receiver<u64>,
    members: watch::Sender<Members>,
    key_cache: Arc<KeyCache>,
}

/// An immutable snapshot of the state after some entry. Cheap to hold.
#[derive(Debug)]
pub(crate) struct AppliedState {
    /// The replicated state.
    pub state: State,
    durable_leaves: watch::Receiver<u64>,
}

/// The node's ends of the channels to the state machine.
#[derive(Debug)]
pub(crate) struct MachineChannels {
    /// Leaves of the cluster audit log, in apply order.
    pub leaves: mpsc::UnboundedReceiver<AuditLeaf>,
    /// The number of cluster audit log leaves that are durable on this node.
    pub durable_leaves: watch::Sender<u64>,
    /// The applied Raft membership.
    pub members: watch::Receiver<Members>,
}

impl StateMachine {
    /// Creates an empty state machine that supports versions up to `max_version` and wipes destroyed keys from
    /// `key_cache`.
    #[must_use]
    pub(crate) fn new(max_version: u32, key_cache: Arc<KeyCache>) -> (Self, MachineChannels) {
        let (leaves, leaves_rx) = mpsc::unbounded_channel();
        let (durable_leaves_tx, durable_leaves) = watch::channel(0);
        let (members, members_rx) = watch::channel(Members::default());
        let machine = Self {
            state: State::new(),
            max_version,
            first_undecodable_index: None,
            leaves,
            durable_leaves,
            members,
            key_cache,
        };
        (machine, MachineChannels { leaves: leaves_rx, durable_leaves: durable_leaves_tx, members: members_rx })
    }
}

impl StateMachine {
    fn wipe_namespaces(&self, names: &BTreeSet<NamespaceName>) {
        self.key_cache.wipe_namespaces(names, |key| {
            self.state.key_by_id(key).is_some_and(|(namespace, _, _)| names.contains(namespace))
        });
    }
}

impl Machine for StateMachine {
    type Snapshot = AppliedState;

    fn apply(&mut self, index: u64, payload: &[u8]) -> Vec<u8> {
        let Some(proposal) = decode_exact::<Proposal>(payload) else {
            // Other nodes may be able to decode the entry. Skipping it would make our state diverge, so `check` stops
            // this node.
            tracing::error!(index, "cannot decode a log entry: is a newer version running in this cluster?");
            self.first_undecodable_index.get_or_insert(index);
            return encode_reply(&Err(Refusal::new(Reason::Internal, "the entry could not be decoded")));
        };
        let outcome = self.state.apply(&Entry { index, proposal });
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
                _ => {}
            }
        }
        if let Some(leaf) = outcome.record {
            // The send fails only during shutdown. Replay then recreates the leaf.
            let _ = self.leaves.send(leaf);
        }
        encode_reply(&outcome.reply)
    }

    fn check(&self) -> io::Result<()> {
        if let Some(index) = self.first_undecodable_index {
            let text = format!("this build cannot decode log entry {index}: install a newer build");
            return Err(io::Error::other(text));
        }
        let version = self.state.version();
        if version <= self.max_version {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "the cluster uses state machine version {version}, but this build supports versions up to {}: \
             install a newer build",
            self.max_version
        )))
    }

    fn on_membership_applied(&mut self, _index: u64, members: &Members) {
        self.members.send_replace(members.clone());
    }

    fn snapshot(&self) -> AppliedState {
        AppliedState { state: self.state.clone(), durable_leaves: self.durable_leaves.clone() }
    }

    /// Waits until all audit leaves covered by the snapshot are durable, then writes it. A snapshot allows the log to
    /// be purged, after which replay can no longer recreate those leaves.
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
        // A snapshot skips entries, so wipe the keys that they destroyed. The state drops a destruction only after this
        // node has erased it, so none is missed.
        for (_, destruction) in self.state.destructions() {
            self.key_cache.wipe(destruction.key, &destruction.versions);
        }
        let destroyed = self.state.namespaces().filter(|(name, _)| self.state.check_not_destroyed(name).is_err());
        self.wipe_namespaces(&destroyed.map(|(name, _)| name.clone()).collect());
        self.check()
    }
}

/// Decodes a value and rejects trailing bytes, which would belong to a field that this build does not know.
pub(crate) fn decode_exact<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    postcard::take_from_bytes(bytes).ok().filter(|(_, rest)| rest.is_empty()).map(|(value, _)| value)
}

/// Encodes the reply to a proposal.
fn encode_reply(reply: &Result<Reply, Refusal>) -> Vec<u8> {
    postcard::to_stdvec(reply).unwrap_or_default()
}

/// Decodes the reply to a proposal.
///
/// # Errors
/// Returns the refusal from `apply`, or [`Reason::Internal`] if the bytes cannot be decoded.
pub(crate) fn decode_reply(bytes: &[u8]) -> Result<Reply, Refusal> {
    postcard::from_bytes::<Result<Reply, Refusal>>(bytes)
        .unwrap_or_else(|_| Err(Refusal::new(Reason::Internal, "the state machine's reply could not be decoded")))
}

#[cfg(test)]
mod tests {
    use state::{ClusterCommand, Command};
    use types::{NodeId, Principal, Time};

    use super::*;

    fn machine(max_version: u32) -> (StateMachine, MachineChannels) {
        StateMachine::new(max_version, Arc::new(KeyCache::default()))
    }

    #[test]
    fn undecodable_entry_stops_node_with_reason() {
        let (mut machine, _channels) = machine(state::VERSION_NEWEST);
        let (actor, command) = (Principal::Node(NodeId(1)), Command::Cluster(ClusterCommand::ResetTime));
        let known = Proposal { actor, at: Time(1), request: None, preconditions: None, command };
        let mut payload = postcard::to_stdvec(&known).expect("encodes");
        machine.apply(7, &payload);
        assert!(machine.check().is_ok(), "the entry was refused, but decoded");
        // The command is the last field, and this one is encoded as only its variant number.
        *payload.last_mut().expect("payload is not empty") = 0x7f;
        let reply = decode_reply(&machine.apply(8, &payload));
        assert_eq!(reply.map_err(|refusal| refusal.reason), Err(Reason::Internal));
        let message = machine.check().expect_err("the state machine stops").to_string();
        assert!(message.contains("entry 8") && message.contains("install a newer build"), "{message}");
        machine.apply(9, &postcard::to_stdvec(&known).expect("encodes"));
        assert!(machine.check().expect_err("later entries do not clear the error").to_string().contains("entry 8"));
    }

    #[test]
    fn trailing_bytes_are_rejected() {
        let bytes = postcard::to_stdvec(&Command::Cluster(ClusterCommand::ResetTime)).expect("encodes");
        assert_eq!(decode_exact::<Command>(&bytes), Some(Command::Cluster(ClusterCommand::ResetTime)));
        assert_eq!(decode_exact::<Command>(&[&bytes[..], &[0]].concat()), None);
        assert_eq!(decode_exact::<Command>(&[]), None);
    }

    #[test]
    fn unsupported_state_version_stops_node() {
        let (machine, _channels) = machine(state::VERSION_FIRST - 1);
        let message = machine.check().expect_err("the state machine stops").to_string();
        assert!(message.contains("version 1") && message.contains("up to 0"), "{message}");
    }
}
