//! Turns the data directory of one surviving node into a single-node cluster after quorum was permanently lost.
//!
//! This is a restore whose source is the node's own snapshot and log instead of a backup. It starts a new generation,
//! in which the lost nodes are removed and no key version or node ID is reused. The node keeps its seals.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use audit::{Head, LogName};
use audit_store::AuditStore;
use config::Config;
use crypto::SecretBytes;
use crypto::sign::P256Signer;
use futures::future::join_all;
use kernel::common::clock;
use kernel::common::data_dir::{DataDir, DataDirError};
use kernel::common::node_file::{IDENTITY_FILE, Membership, belongs_to_a_cluster, check_not_removed, read_members};
use kernel::keystore::keyring::Keyring;
use kernel::keystore::root_key::Root;
use kernel::node::state_machine::StateMachine;
use kernel::revocation_journal::replay;
use proto::member::v1::HelloRequest;
use proto::member::v1::member_service_client::MemberServiceClient;
use raft::{Machine as _, Member, PeerHeaders};
use state::{AuditLeaf, NodeInfo, SealKind, State};
use tokio::runtime::Handle;
use transport::tls::Identity;
use types::{Generation, NodeId, Reason, Refusal, Time, limits};

use super::restore::{AuditLogWriter, failed};
use super::{restore, staging};
use crate::backup::generation::{NewGeneration, start_generation};
use crate::backup::{BackupError, Reconciliation, clock_check};
use crate::lifecycle::operator_recovery;
use crate::lifecycle::operator_recovery::SealSecret;
use crate::peers::dial;
use crate::seal;
use crate::seal::{SealContext, SealRecord};
use crate::storage_cipher::StorageCipher;

/// How long to wait for another node to respond before treating it as down.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);

/// Size of the pieces in which audit logs are copied.
const COPY_BYTES: usize = 1 << 20;

/// Options for [`recover`].
#[derive(Debug)]
pub struct RecoverOptions {
    /// The configuration of the surviving node.
    pub config: Config,
    /// Shares of the node's Shamir seal. If empty, the configured passphrase file or a seal that needs no input is
    /// used.
    pub shares: Vec<SecretBytes>,
    /// Revocation journals of the lost nodes.
    pub journals: Vec<PathBuf>,
    /// The current cluster key, if it was replaced since this node last ran.
    pub cluster_key: Option<types::SpkiHash>,
    /// The operator confirms that the node missed no revocation, so no namespace is quarantined.
    pub up_to_date: bool,
    /// The operator confirms that the clock is right, although it is far from the cluster time.
    pub trusts_clock: bool,
    /// Whether the lost nodes may be compromised. If so, their CA keys are marked as compromised (tainted).
    pub compromised: bool,
    /// The latest cluster generation known to have existed, if it is later than the one in this node's state.
    pub latest_generation: Generation,
}

/// The result of a recovery.
#[derive(Debug)]
pub struct RecoverOutcome {
    /// The node's new ID.
    pub node: NodeId,
    /// The new generation.
    pub generation: Generation,
    /// The cluster time of the last entry that the node had. Later changes are lost.
    pub as_of: Time,
    /// The number of quarantined namespaces.
    pub quarantined: u64,
    /// What an admin has to review.
    pub review: state::PendingReview,
    /// The result of replaying the revocation journals.
    pub reconciliation: Reconciliation,
}

/// Recovers the cluster from a stopped node. Must run on a blocking thread of a runtime.
///
/// # Errors
/// Fails if the node is running, it cannot be unsealed, its seal type is not approved, a quorum is still running, or
/// its files are damaged. The node is then unchanged, unless the new files were already committed in the staging
/// directory. In that case, the node's next start completes the recovery.
pub fn recover(options: RecoverOptions) -> Result<RecoverOutcome, BackupError> {
    let path = &options.config.data_dir;
    if !belongs_to_a_cluster(path) {
        let text = format!("`{}` is not the data directory of a node: it has no readable node.json", path.display());
        return Err(refused(Reason::NotFound, text));
    }
    let data_dir = DataDir::open(path).map_err(|error| match error {
        DataDirError::InUse { .. } => refused(Reason::PreconditionFailed, format!("{error}: stop the node first")),
        _ => failed(&error),
    })?;
    let recovered = recover_in(&data_dir, options);
    if recovered.is_err() {
        // Best effort: the next attempt removes any leftovers.
        let _ = std::fs::remove_dir_all(data_dir.join(staging::INCOMPLETE));
    }
    recovered
}

fn recover_in(data_dir: &DataDir, mut options: RecoverOptions) -> Result<RecoverOutcome, BackupError> {
    staging::finish(data_dir).map_err(|error| failed(&error))?;
    check_not_removed(data_dir).map_err(|error| failed(&error))?.map_err(BackupError::Refused)?;
    let membership = Membership::read(data_dir).map_err(|error| failed(&error))?;
    let membership = membership.ok_or_else(|| failed(&"node.json is missing from the data directory"))?;
    check_quorum_is_lost(data_dir, &membership)?;

    let shares = std::mem::take(&mut options.shares);
    let record = seal::read(data_dir).map_err(|error| failed(&error))?;
    let record = record.ok_or_else(|| failed(&"seal.json is missing from the data directory"))?;
    let (roots, kind) = unseal(data_dir, &membership, &record, &options.config, shares)?;
    let keyring = Keyring::new(membership.cluster(), roots);
    let active = keyring.root(record.active_epoch()).map_err(BackupError::Refused)?;
    let (state, leaves) = read_state(data_dir, &membership, &keyring, &active)?;
    state.check_seal_approved(membership.node(), kind).map_err(BackupError::Refused)?;
    let Some(node) = state.node(membership.node()) else {
        return Err(failed(&"the node's log does not contain an initialized cluster"));
    };

    let (reconciled, mut reconciliation) =
        replay::reconcile(&state, &options.journals, options.cluster_key.as_slice())?;
    if options.up_to_date {
        reconciliation.quarantine = None;
    }
    let now = clock::now();
    if !options.trusts_clock {
        clock_check::check_clock(now, state.time(), reconciled.state.time())?;
    }
    let signer = P256Signer::generate();
    let params = state::NewGeneration {
        generation: reconciled.state.next_generation(reconciled.latest_generation.max(options.latest_generation))?,
        backup_hash: None,
        info: NodeInfo { spki: ca::spki_hash(&signer.spki_der()), ..node.info.clone() },
        compromised: options.compromised || reconciled.is_exposed,
        quarantine: reconciliation.quarantine,
        replayed_count: reconciled.replayed_count,
        audit_copies: stored_node_heads(data_dir, membership.node(), &options.config)?,
    };
    let generation = start_generation(reconciled.state, params, now)?;

    let staged = restore::create_staging_dir(&data_dir.join(staging::INCOMPLETE))?;
    staged.write_private(IDENTITY_FILE, signer.to_pkcs8().expose()).map_err(|error| failed(&error))?;
    restore::write_trust_document(&staged, &generation, &keyring)?;
    copy_audit_logs(data_dir, membership.node(), &staged, &generation, leaves, &options.config)?;
    restore::write_state(&staged, membership.cluster(), &active, &generation, &signer, &node.info.peer_address)?;
    Membership::new(membership.cluster(), generation.node, membership.trust_domain)
        .write(&staged)
        .map_err(|error| failed(&error))?;
    restore::sync_tree(staged.path())?;
    staging::commit(data_dir).map_err(|error| failed(&error))?;
    let quarantined = generation.state.quarantines().count() as u64;
    Ok(RecoverOutcome {
        node: generation.node,
        generation: generation.state.generation(),
        as_of: state.time(),
        quarantined,
        review: generation.state.pending_review(),
        reconciliation,
    })
}

/// Fails if a majority of the voters, counting this node, is still running, because recovery would split the cluster.
fn check_quorum_is_lost(data_dir: &DataDir, membership: &Membership) -> Result<(), BackupError> {
    let members = read_members(data_dir).map_err(|error| failed(&error))?;
    let key = data_dir.read_private(IDENTITY_FILE).map_err(|error| failed(&error))?.map(SecretBytes::from_vec);
    let signer = key.and_then(|key| P256Signer::from_pkcs8(key.expose()).ok());
    let signer =
        signer.ok_or_else(|| failed(&format!("`{}` is missing or damaged", data_dir.join(IDENTITY_FILE).display())))?;
    let identity = Identity::self_signed(&signer, "chancery node", clock::now()).map_err(|error| failed(&error))?;
    let voters = members.all.iter().filter(|(id, _)| members.is_voter(**id));
    let probes = voters.map(|(id, member)| {
        let identity = &identity;
        async move {
            (*id == membership.node() || is_running(identity, membership, *id, member).await).then(|| id.to_string())
        }
    });
    let available: Vec<String> = Handle::current().block_on(join_all(probes)).into_iter().flatten().collect();
    if available.len() * 2 > members.voters.len() {
        let text = format!(
            "the cluster has not lost its quorum: {} of {} voters are available ({}). Start and unseal them, and use \
             `chancery cluster replace` for the lost nodes",
            available.len(),
            members.voters.len(),
            available.join(", ")
        );
        return Err(refused(Reason::PreconditionFailed, text));
    }
    Ok(())
}

async fn is_running(identity: &Identity, membership: &Membership, id: NodeId, member: &Member) -> bool {
    let Ok(channel) = dial(identity, member) else { return false };
    let names = PeerHeaders { cluster: membership.cluster(), from: membership.node(), to: id };
    let mut client = MemberServiceClient::with_interceptor(channel, names);
    matches!(tokio::time::timeout(PROBE_TIMEOUT, client.hello(HelloRequest {})).await, Ok(Ok(_)))
}

/// Unseals the node's root keys. Returns them with the type of the seal that was used.
fn unseal(
    data_dir: &DataDir,
    membership: &Membership,
    record: &SealRecord,
    config: &Config,
    shares: Vec<SecretBytes>,
) -> Result<(Vec<Root>, SealKind), BackupError> {
    let input = match &config.passphrase_file {
        _ if !shares.is_empty() => SealSecret::Shares(shares),
        Some(path) => SealSecret::Passphrase(seal::read_passphrase(path).map_err(BackupError::Refused)?),
        None if record.has_automatic_seal() => SealSecret::None,
        None => {
            return Err(BackupError::Settings(format!(
                "this node's seal ({}) needs input: pass --share-file once for each share, or --seal-passphrase-file",
                record.kind_names()
            )));
        }
    };
    let context = SealContext {
        dir: data_dir,
        cluster: membership.cluster(),
        hsm: config.hsm.as_ref(),
        aws_kms: config.aws_kms.as_ref(),
    };
    let (unsealed, _) = operator_recovery::decrypt_seal(record, context, &input).map_err(BackupError::Refused)?;
    Ok((unsealed.roots, unsealed.kind))
}

/// Replays the node's log. Returns the state, and the cluster audit records of the entries after the snapshot.
fn read_state(
    data_dir: &DataDir,
    membership: &Membership,
    keyring: &Keyring,
    active: &Root,
) -> Result<(State, Vec<AuditLeaf>), BackupError> {
    let roots = keyring.roots();
    let others: Vec<&Root> =
        roots.iter().map(AsRef::as_ref).filter(|root: &&Root| root.epoch != active.epoch).collect();
    let cipher = StorageCipher::new(&others, active, membership.node()).map_err(|error| failed(&error))?;
    let (mut machine, mut receivers) = StateMachine::new(None, state::SupportedVersions::CURRENT, keyring.key_cache());
    let config = raft::Config::new(membership.cluster(), membership.node(), data_dir.path());
    raft::replay(&config, &mut machine, Arc::new(cipher)).map_err(|error| failed(&error))?;
    let leaves = std::iter::from_fn(|| receivers.leaves.try_recv().ok()).collect();
    Ok((machine.snapshot().state, leaves))
}

/// Returns the heads of this node's own audit log and of its copies of the other nodes' logs.
fn stored_node_heads(data_dir: &DataDir, node: NodeId, config: &Config) -> Result<Vec<Head>, BackupError> {
    let store = restore::open_audit_store(data_dir, node, config)?;
    let heads =
        store.logs().into_iter().filter(|log| *log != LogName::Cluster).filter_map(|log| store.head(log)).collect();
    store.close();
    Ok(heads)
}

/// Writes the audit logs of the new generation: the cluster log, and the closed logs of the previous nodes.
fn copy_audit_logs(
    source: &DataDir,
    old_node: NodeId,
    staged: &DataDir,
    generation: &NewGeneration,
    replayed: Vec<AuditLeaf>,
    config: &Config,
) -> Result<(), BackupError> {
    let old = restore::open_audit_store(source, old_node, config)?;
    let new = restore::open_audit_store(staged, generation.node, config)?;
    let copied = copy_cluster_log(&old, &new, generation, replayed).and_then(|()| {
        for head in generation.state.audit_heads().into_iter().filter(|head| head.log != LogName::Cluster) {
            let mut writer =
                AuditLogWriter::start(&new, &generation.state, head.log).map_err(|error| failed(&error))?;
            let parts = generation.state.audit_log(head.log).without_lost(writer.end.size()..head.size);
            copy_parts(&old, &mut writer, parts).map_err(|error| {
                failed(&format!(
                    "cannot copy the audit log of {log} ({error}): free disk space, or move `audit/{log}` out of the \
                     data directory to recover without that log",
                    log = head.log
                ))
            })?;
        }
        Ok(())
    });
    old.close();
    new.close();
    copied
}

/// Writes the cluster log: the stored records that are not pruned, the replayed ones, and the record of the recovery.
fn copy_cluster_log(
    old: &AuditStore,
    new: &AuditStore,
    generation: &NewGeneration,
    replayed: Vec<AuditLeaf>,
) -> Result<(), BackupError> {
    let incomplete =
        || failed(&"this node's copy of the cluster audit log is incomplete: use another node, or a backup");
    let expected = generation.state.cluster_audit_head();
    let mut writer = AuditLogWriter::start(new, &generation.state, LogName::Cluster).map_err(|error| failed(&error))?;
    let unpruned = replayed.into_iter().filter(|leaf| leaf.index >= writer.end.size());
    let mut tail: Vec<Vec<u8>> = unpruned.map(|leaf| leaf.bytes).collect();
    tail.extend(generation.record.clone());
    let stored = expected.size.saturating_sub(tail.len() as u64);
    copy_records(old, &mut writer, stored).map_err(|error| {
        failed(&format!(
            "cannot copy the cluster audit log ({error}): free disk space, or use another node or a backup"
        ))
    })?;
    for page in tail.chunks(limits::PAGE_SIZE_MAX) {
        writer.append(page.to_vec()).map_err(|error| failed(&error))?;
    }
    if new.head(LogName::Cluster) == Some(expected) { Ok(()) } else { Err(incomplete()) }
}

/// Appends the given ranges of the writer's log. The records between them were accepted as lost.
fn copy_parts(old: &AuditStore, writer: &mut AuditLogWriter<'_>, parts: Vec<Range<u64>>) -> io::Result<()> {
    for Range { start, end } in parts {
        if start > writer.end.size() {
            let first = Handle::current().block_on(old.read(writer.log, start, end, 0));
            writer.end = first.map_err(io::Error::other)?.start;
        }
        copy_records(old, writer, end)?;
    }
    Ok(())
}

/// Appends the records that `old` has of the writer's log, up to index `end`.
fn copy_records(old: &AuditStore, writer: &mut AuditLogWriter<'_>, end: u64) -> io::Result<()> {
    while writer.end.size() < end {
        let chunk = Handle::current().block_on(old.read(writer.log, writer.end.size(), end, COPY_BYTES));
        let leaves = chunk.map_err(io::Error::other)?.leaves;
        if leaves.is_empty() {
            return Err(io::Error::other("this node's copy is incomplete"));
        }
        writer.append(leaves)?;
    }
    Ok(())
}

fn refused(reason: Reason, text: String) -> BackupError {
    BackupError::Refused(Refusal::new(reason, text))
}
