//! Starts a new cluster generation from a recovered state. Restore and quorum recovery both end with this step.

use audit::Head;
use config::SealKind;
use crypto::sign::P256Signer;
use kernel::common::clock;
use state::rows::QuarantineReason;
use state::{ClusterCommand, Command, Entry, NodeInfo, Outcome, Proposal, Reply, State};
use types::{Generation, NodeId, Principal, Time};

use crate::backup::BackupError;

/// Parameters for starting a new generation.
pub(crate) struct GenerationParams {
    pub(crate) latest_generation: Generation,
    pub(crate) backup: Option<[u8; 32]>,
    pub(crate) info: NodeInfo,
    pub(crate) compromised: bool,
    pub(crate) quarantine: Option<QuarantineReason>,
    pub(crate) replayed_revocations: u64,
    /// The heads of the nodes' audit logs that the first node keeps.
    pub(crate) audit_copies: Vec<Head>,
    pub(crate) now: Time,
}

/// The state at the start of a new generation.
pub(crate) struct NewGeneration {
    pub(crate) state: State,
    pub(crate) node: NodeId,
    /// The audit record of the restore, which is the next leaf of the cluster log.
    pub(crate) record: Option<Vec<u8>>,
}

/// Applies to `state` the log entry that starts the next cluster generation.
pub(crate) fn start_generation(mut state: State, params: GenerationParams) -> Result<NewGeneration, BackupError> {
    let GenerationParams {
        latest_generation,
        backup,
        info,
        compromised,
        quarantine,
        replayed_revocations,
        audit_copies,
        now,
    } = params;
    let command = Command::Cluster(ClusterCommand::OpenGeneration(state::NewGeneration {
        generation: state.next_generation(latest_generation)?,
        backup_hash: backup,
        info,
        compromised,
        quarantine,
        replayed_count: replayed_revocations,
        audit_copies,
    }));
    let proposal = Proposal {
        actor: Principal::LocalAdmin,
        at: now,
        request: None,
        preconditions: None,
        command,
        origin: state::RequestOrigin::default(),
    };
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
    let params = GenerationParams {
        latest_generation: Generation::NONE,
        backup: None,
        info,
        compromised: false,
        quarantine: Some(QuarantineReason::NoJournal),
        replayed_revocations: 0,
        audit_copies: Vec::new(),
        now: clock::now(),
    };
    start_generation(state.clone(), params).map(|new_generation| new_generation.state)
}
