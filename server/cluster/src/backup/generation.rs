//! Starts a new cluster generation from a recovered state. Restore and quorum recovery both end with this step.

use config::SealKind;
use crypto::sign::P256Signer;
use state::rows::QuarantineReason;
use state::{ClusterCommand, Entry, NodeInfo, Outcome, Proposal, Reply, State};
use types::{Generation, NodeId, Principal, Time};

use crate::backup::BackupError;

/// The state at the start of a new generation.
pub(crate) struct NewGeneration {
    pub(crate) state: State,
    pub(crate) node: NodeId,
    /// The audit record of the restore, which is the next leaf of the cluster log.
    pub(crate) record: Option<Vec<u8>>,
}

/// Applies to `state` the log entry that starts the next cluster generation.
pub(crate) fn start_generation(
    mut state: State,
    params: state::NewGeneration,
    now: Time,
) -> Result<NewGeneration, BackupError> {
    let command = ClusterCommand::OpenGeneration(params).into();
    let proposal = Proposal::new(Principal::LocalAdmin, now, command);
    let Outcome { reply, record, .. } = state.apply(&Entry { index: state.index().saturating_add(1), proposal });
    match reply.map_err(|refusal| BackupError::Failed(refusal.message))? {
        Reply::Node(node) => Ok(NewGeneration { state, node, record: record.map(|leaf| leaf.bytes) }),
        _ => Err(BackupError::Failed("the state machine did not assign a node ID".to_owned())),
    }
}

/// Simulates a restore of `state` in memory and returns the resulting state.
pub(crate) fn dry_run(state: &State) -> Result<State, BackupError> {
    let spki = ca::spki_hash(&P256Signer::generate().spki_der());
    let dummy_address = || "localhost:1".to_owned();
    let info =
        NodeInfo { spki, peer_address: dummy_address(), api_address: dummy_address(), seals: [SealKind::File].into() };
    let params = state::NewGeneration {
        generation: state.next_generation(Generation::NONE)?,
        backup_hash: None,
        info,
        compromised: false,
        quarantine: Some(QuarantineReason::NoLog),
        replayed_count: 0,
        audit_copies: Vec::new(),
        marker: None,
    };
    start_generation(state.clone(), params, state.time()).map(|new_generation| new_generation.state)
}
