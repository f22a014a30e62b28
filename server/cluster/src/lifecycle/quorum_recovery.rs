//! Turns the data directory of one surviving node into a single-node cluster after quorum was permanently lost.
//!
//! This is a restore whose source is the node's own snapshot and log instead of a backup. It starts a new generation,
//! in which the lost nodes are removed and no key version or node ID is reused. The node keeps its seals. If the
//! backup destination is ahead of the node and has all that the node acknowledged, the state is restored from there
//! instead.

use std::io;
use std::ops::Range;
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
use kernel::common::node_file::{
    IDENTITY_FILE, Membership, belongs_to_a_cluster, check_not_removed, has_halted, read_members,
};
use kernel::keystore::keyring::Keyring;
use kernel::keystore::root_key::Root;
use kernel::node::state_machine::StateMachine;
use proto::member::v1::HelloRequest;
use proto::member::v1::member_service_client::MemberServiceClient;
use raft::{Machine as _, Member, PeerHeaders};
use state::{AuditLeaf, NodeInfo, SealKind, State};
use tokio::runtime::Handle;
use transport::tls::Identity;
use types::{Generation, NodeId, Reason, Refusal, SpkiHash};

use super::restore::{AuditLogWriter, failed};
use super::{restore, staging};
use crate::backup::generation::{NewGeneration, start_generation};
use crate::backup::log_store::LogStore;
use crate::backup::replay::{Replay, ReplayOptions, Takeover, TakeoverOptions};
use crate::backup::source::{LoadedBackup, Source};
use crate::backup::{BackupError, QuarantineReason, RejectedObject, ReplayReport, comparison, liveness};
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
    /// The backup keys. They are needed only if the configured destination has entries that this node lacks.
    pub identities: Vec<crypto::recipients::Identity>,
    /// The current cluster key, if it was replaced since this node last ran.
    pub cluster_key: Option<SpkiHash>,
    /// The operator confirms that the node missed no revocation, so no namespace is quarantined.
    pub up_to_date: bool,
    /// Takes over the backup log even if another cluster is writing it. That one halts once this node starts.
    pub force: bool,
    /// Goes ahead even if the result lacks changes that were not acknowledged, has those of a copy or a clone, or the
    /// backup log is damaged or missing.
    pub accepts_loss: bool,
    /// Only reports what the recovery would do.
    pub dry_run: bool,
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
    /// The number of quarantined namespaces.
    pub quarantined: u64,
    /// What an admin has to review.
    pub review: state::PendingReview,
    /// Where the state comes from, and what it lacks.
    pub replay: ReplayReport,
}

/// Recovers the cluster from a stopped node. Must run on a blocking thread of a runtime.
///
/// # Errors
/// Fails if the node is running, it cannot be unsealed, its seal type is not approved, a quorum is still running, or
/// its files are damaged. The node is then unchanged, unless the new files were already committed in the staging
/// directory. In that case, the node's next start completes the recovery. Also fails if the destination is ahead and
/// cannot be restored, holds another history, or is still being written.
pub fn recover(options: RecoverOptions) -> Result<RecoverOutcome, BackupError> {
    let path = &options.config.data_dir;
    if !belongs_to_a_cluster(path) {
        let text = format!("`{}` is not the data directory of a node: it has no readable node.json", path.display());
        return Err(refused(Reason::NotFound, text));
    }
    let data_dir = DataDir::open(path).map_err(|error| match error {
        DataDirError::InUse { .. } => refused(Reason::PreconditionFailed, format!("{error}: stop the node first")),
        _ => failed(error),
    })?;
    let recovered = recover_in(&data_dir, options);
    if recovered.is_err() {
        // Best effort: the next attempt removes any leftovers.
        let _ = std::fs::remove_dir_all(data_dir.join(staging::INCOMPLETE));
    }
    recovered
}

fn recover_in(data_dir: &DataDir, mut options: RecoverOptions) -> Result<RecoverOutcome, BackupError> {
    staging::finish(data_dir).map_err(failed)?;
    check_not_removed(data_dir).map_err(failed)?.map_err(BackupError::Refused)?;
    let membership = Membership::read(data_dir).map_err(failed)?;
    let membership = membership.ok_or_else(|| failed("node.json is missing from the data directory"))?;
    let is_halted = has_halted(data_dir.path());
    check_quorum_is_lost(data_dir, &membership, is_halted)?;

    let shares = std::mem::take(&mut options.shares);
    let record = seal::read(data_dir).map_err(failed)?;
    let record = record.ok_or_else(|| failed("seal.json is missing from the data directory"))?;
    let (roots, kind) = unseal(data_dir, &membership, &record, &options.config, shares)?;
    let keyring = Keyring::new(membership.cluster(), roots);
    let active = keyring.root(record.active_epoch()).map_err(BackupError::Refused)?;
    let (state, leaves) = read_state(data_dir, &membership, &keyring, &active)?;
    state.check_seal_approved(membership.node(), kind).map_err(BackupError::Refused)?;
    let Some(node) = state.node(membership.node()) else {
        return Err(failed("the node's log does not contain an initialized cluster"));
    };

    let had_destination = node.placement.as_ref().is_some_and(|placement| placement.destination_site.is_some());
    if had_destination && options.config.backup.destination().is_none() {
        let text = "this node has a backup destination, which may have changes that the node lacks: pass `--config` \
                    with its `[backup]` settings";
        return Err(BackupError::Settings(text.to_owned()));
    }
    // This node is stopped, so a response at its address comes from the original of which it is a clone.
    if !options.force && !options.dry_run {
        liveness::check_no_node_responds(&state, [&node.info.api_address])?;
    }
    // The destination's state can be of an earlier generation than the node's.
    options.latest_generation = options.latest_generation.max(state.generation());
    let pinned: Vec<SpkiHash> =
        [ca::spki_hash(&state.require_cluster()?.spki)].into_iter().chain(options.cluster_key).collect();
    let replay_options = ReplayOptions { identities: &options.identities, pinned: &pinned, ..ReplayOptions::default() };
    let mut own = Replay::new(state.clone(), keyring.roots(), ReplayReport::default(), replay_options)?;
    own.leaves = leaves;
    // A node halts because it is known to be behind.
    let is_sufficient = !is_halted && state.holds_protected_entries(membership.node());
    let survivor = Survivor { data_dir, node: membership.node(), is_sufficient };
    let CaughtUp { replay, backup, takeover } = catch_up(own, &survivor, replay_options, &options)?;
    let mut report = replay.report();
    let needs_no_log = is_sufficient && backup.is_none() && report.quarantine == Some(QuarantineReason::NoLog);
    if options.up_to_date || (needs_no_log && !report.is_exposed) {
        report.quarantine = None;
    }
    let signer = P256Signer::generate();
    let params = state::NewGeneration {
        generation: takeover.generation,
        backup_hash: backup.as_ref().map(|backup| backup.verified.inspected.body_sha256),
        info: NodeInfo { spki: ca::spki_hash(&signer.spki_der()), ..node.info.clone() },
        compromised: options.compromised || report.is_exposed,
        quarantine: report.quarantine,
        replayed_count: report.entries,
        audit_copies: stored_node_heads(data_dir, membership.node(), &options.config)?,
        marker: takeover.marker,
    };
    let generation = start_generation(replay.state, params, clock::wall())?;
    let outcome = RecoverOutcome {
        node: generation.node,
        generation: generation.state.generation(),
        quarantined: generation.state.quarantines().count() as u64,
        review: generation.state.pending_review(),
        replay: report,
    };
    if options.dry_run {
        return Ok(outcome);
    }

    let staged = restore::create_staging_dir(&data_dir.join(staging::INCOMPLETE))?;
    staged.write_private(IDENTITY_FILE, signer.to_pkcs8().expose()).map_err(failed)?;
    restore::write_trust_document(&staged, &generation, &keyring)?;
    copy_audit_logs(data_dir, membership.node(), &staged, &generation, backup.as_ref(), replay.leaves, &options)?;
    restore::write_state(&staged, membership.cluster(), &active, &generation, &signer, &node.info.peer_address)?;
    Membership::new(membership.cluster(), generation.node, membership.trust_domain).write(&staged).map_err(failed)?;
    restore::sync_tree(staged.path())?;
    staging::commit(data_dir).map_err(failed)?;
    Ok(outcome)
}

/// The node that the cluster is recovered on.
struct Survivor<'a> {
    data_dir: &'a DataDir,
    node: NodeId,
    /// Whether it has every protected entry, so that an unreachable destination is not an error.
    is_sufficient: bool,
}

/// The state that the new generation starts from.
struct CaughtUp<'a> {
    replay: Replay<'a>,
    /// The backup that the state comes from, or `None` if it is the node's own.
    backup: Option<LoadedBackup>,
    takeover: Takeover,
}

/// Keeps the node's `own` state, or restores from the backup destination if that is ahead, and takes over the log.
fn catch_up<'a>(
    mut own: Replay<'a>,
    survivor: &Survivor<'_>,
    replay_options: ReplayOptions<'a>,
    options: &RecoverOptions,
) -> Result<CaughtUp<'a>, BackupError> {
    let Some(log) = restore::configured_log(&options.config, own.cluster())? else {
        return Ok(CaughtUp { takeover: own.next_generation(options.latest_generation)?, replay: own, backup: None });
    };
    let followed = own.follow_destination(&log).and_then(|()| check_log_is_present(&own, survivor, options));
    let takeover = match followed.and_then(|()| take_over(&mut own, &log, options)) {
        Err(BackupError::NodeBehind) if !options.identities.is_empty() => {
            return restore_from_destination(&own, survivor, &log, replay_options, options);
        }
        Err(error @ BackupError::Io { .. }) if survivor.is_sufficient => {
            own.record_unreachable(&error);
            own.next_generation(options.latest_generation)?
        }
        Err(error @ BackupError::Io { .. }) => {
            return Err(failed(format!(
                "the backup destination may have changes that this node lacks, and cannot be used: {error}. Repair \
                 it or, if it is lost, configure an empty one and pass --accept-loss, which quarantines every namespace"
            )));
        }
        takeover => takeover?,
    };
    Ok(CaughtUp { replay: own, backup: None, takeover })
}

/// Fails if the destination lacks a log that may have later changes. A share that is not mounted looks like that.
fn check_log_is_present(
    own: &Replay<'_>,
    survivor: &Survivor<'_>,
    options: &RecoverOptions,
) -> Result<(), BackupError> {
    let had_log = own.state.protection().head.is_some() || has_halted(survivor.data_dir.path());
    let is_absent = had_log && own.report().quarantine == Some(QuarantineReason::NoLog);
    if is_absent && !survivor.is_sufficient && !options.accepts_loss {
        return Err(BackupError::LogMissing);
    }
    Ok(())
}

/// Restores the destination's state in place of the node's `own`, unless that would lose what the node acknowledged.
fn restore_from_destination<'a>(
    own: &Replay<'_>,
    survivor: &Survivor<'_>,
    log: &LogStore,
    replay_options: ReplayOptions<'a>,
    options: &RecoverOptions,
) -> Result<CaughtUp<'a>, BackupError> {
    let (backup, mut replay) = Source::open(None, Some(&options.config.backup))?.load(replay_options, &mut |_| {})?;
    let position = |state: &State| (state.generation(), state.index());
    if replay.report().quarantine.is_some() && position(&replay.state) < position(&own.state) {
        let text = "the backup log is ahead of this node, but too damaged to be restored: see `chancery backup drill`. \
                    Repair it, or configure another destination to recover from this node alone";
        return Err(BackupError::Damaged(text.to_owned()));
    }
    if let Err(error) = compare_histories(own, survivor, &backup, &mut replay, options) {
        let reason = format!("the changes that only this node has cannot be listed: {error}");
        replay.report_unknown_changes(RejectedObject { path: survivor.data_dir.join("audit"), reason });
    }
    if !comparison::may_replace(&own.state, &replay.state, replay.report().missing_count > 0) {
        return Err(BackupError::Forked(Box::new(replay.report())));
    }
    // A history that went on elsewhere may be a rehearsal or a clone, in which an admin undid a revocation.
    let host = |state: &State| {
        let info = state.node(survivor.node).map(|node| &node.info);
        (state.generation(), info.map(|info| (info.api_address.clone(), info.peer_address.clone())))
    };
    if host(&replay.state) != host(&own.state) && !options.dry_run {
        if !options.force {
            let addresses = replay.state.nodes().map(|(_, node)| &node.info.api_address);
            liveness::check_no_node_responds(&replay.state, addresses)?;
        }
        if !options.accepts_loss {
            return Err(BackupError::WouldAdopt(Box::new(replay.report())));
        }
    }
    // The seal must hold the root key of the state.
    let root_id = |state: &State| state.root_keys().and_then(|row| row.id);
    let check_root = |replay: &Replay<'_>| {
        let text = "the root key was rotated since this node last ran: use `chancery backup restore`";
        if root_id(&replay.state) == root_id(&own.state) {
            Ok(())
        } else {
            Err(refused(Reason::PreconditionFailed, text.to_owned()))
        }
    };
    check_root(&replay)?;
    let takeover = take_over(&mut replay, log, options)?;
    check_root(&replay)?;
    Ok(CaughtUp { replay, backup: Some(backup), takeover })
}

fn take_over(replay: &mut Replay<'_>, log: &LogStore, options: &RecoverOptions) -> Result<Takeover, BackupError> {
    let RecoverOptions { force, accepts_loss, latest_generation, dry_run, .. } = *options;
    if dry_run {
        return replay.next_generation(latest_generation);
    }
    replay.take_over(log, TakeoverOptions { force, accepts_loss, latest_generation })
}

/// Adds to the report of `restored` what it and the node's `own` state each lack.
fn compare_histories(
    own: &Replay<'_>,
    survivor: &Survivor<'_>,
    backup: &LoadedBackup,
    restored: &mut Replay<'_>,
    options: &RecoverOptions,
) -> Result<(), BackupError> {
    let start = own.state.audit_log(LogName::Cluster).pruned.size().max(backup.first_leaf);
    let store = restore::open_audit_store(survivor.data_dir, survivor.node, &options.config)?;
    let stored_end = own.leaves.first().map_or(own.state.cluster_audit_head().size, |leaf| leaf.index);
    let read_node = |on_record: &mut dyn FnMut(u64, &[u8])| {
        let mut index = start;
        while index < stored_end {
            let chunk = Handle::current().block_on(store.read(LogName::Cluster, index, stored_end, COPY_BYTES));
            let leaves = chunk.map_err(failed)?.leaves;
            if leaves.is_empty() {
                return Err(failed("this node's copy of the cluster audit log is incomplete"));
            }
            for leaf in leaves {
                on_record(index, &leaf);
                index += 1;
            }
        }
        own.leaves.iter().for_each(|leaf| on_record(leaf.index, &leaf.bytes));
        Ok(())
    };
    let read_destination = |on_record: &mut dyn FnMut(u64, &[u8])| {
        let mut index = backup.first_leaf;
        backup.verified.inspected.read_audit_leaves(&options.identities, &mut |leaf| {
            on_record(index, leaf);
            index += 1;
            Ok(())
        })?;
        restored.leaves.iter().for_each(|leaf| on_record(leaf.index, &leaf.bytes));
        Ok(())
    };
    let differences = comparison::differences(start, &read_node, &read_destination);
    store.close();
    let (only_on_node, only_in_destination) = differences?;
    restored.report_differences(only_on_node, only_in_destination);
    Ok(())
}

/// Fails if a majority of the voters, counting this node, is still running, because recovery would split the cluster.
/// A halted node does not count, because it would halt again.
fn check_quorum_is_lost(data_dir: &DataDir, membership: &Membership, is_halted: bool) -> Result<(), BackupError> {
    let members = read_members(data_dir).map_err(failed)?;
    let key = data_dir.read_private(IDENTITY_FILE).map_err(failed)?.map(SecretBytes::from_vec);
    let signer = key.and_then(|key| P256Signer::from_pkcs8(key.expose()).ok());
    let signer =
        signer.ok_or_else(|| failed(format!("`{}` is missing or damaged", data_dir.join(IDENTITY_FILE).display())))?;
    let identity = Identity::self_signed(&signer, "chancery node", clock::wall()).map_err(failed)?;
    let voters = members.all.iter().filter(|(id, _)| members.is_voter(**id));
    let probes = voters.map(|(id, member)| {
        let identity = &identity;
        async move {
            let is_own = *id == membership.node();
            let is_available = if is_own { !is_halted } else { is_running(identity, membership, *id, member).await };
            is_available.then(|| id.to_string())
        }
    });
    let available: Vec<String> = Handle::current().block_on(join_all(probes)).into_iter().flatten().collect();
    if available.len() * 2 > members.voters.len() {
        let text = format!(
            "the cluster has not lost its quorum: {} of {} voters are available, counting this one ({}). Start and unseal them, and use \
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
    let cipher = StorageCipher::new(&others, active, membership.node()).map_err(failed)?;
    let (mut machine, mut receivers) = StateMachine::new(None, state::SupportedVersions::CURRENT, keyring.key_cache());
    let config = raft::Config::new(membership.cluster(), membership.node(), data_dir.path());
    raft::replay(&config, &mut machine, Arc::new(cipher)).map_err(failed)?;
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
    backup: Option<&LoadedBackup>,
    replayed: Vec<AuditLeaf>,
    options: &RecoverOptions,
) -> Result<(), BackupError> {
    let old = restore::open_audit_store(source, old_node, &options.config)?;
    let new = restore::open_audit_store(staged, generation.node, &options.config)?;
    let copied = restore::write_cluster_log(&new, generation, replayed, |writer, end| match backup {
        Some(backup) => restore::copy_backup_records(backup, &options.identities, writer),
        None => copy_records(&old, writer, end).map_err(|error| {
            failed(format!(
                "cannot copy the cluster audit log ({error}): free disk space, or use another node or a backup"
            ))
        }),
    });
    let copied = copied.and_then(|()| {
        for head in generation.state.audit_heads().into_iter().filter(|head| head.log != LogName::Cluster) {
            let mut writer = AuditLogWriter::start(&new, &generation.state, head.log).map_err(failed)?;
            let parts = generation.state.audit_log(head.log).without_lost(writer.end.size()..head.size);
            copy_parts(&old, &mut writer, parts).map_err(|error| {
                failed(format!(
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
