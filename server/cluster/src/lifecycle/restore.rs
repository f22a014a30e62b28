//! Restores a backup into the data directory of the first node of a new cluster generation (docs/spec/backup.md §5).
//!
//! All files are staged inside the data directory and committed at the end, so a partial restore is never visible. The
//! command starts no node: `chancery server` starts from the resulting directory.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use audit::{Chunk, Frontier, LogName};
use audit_store::AuditStore;
use config::{Config, Port, SealKind};
use crypto::SecretBytes;
use crypto::recipients::Identity;
use crypto::sign::P256Signer;
use kernel::common::clock;
use kernel::common::data_dir::DataDir;
use kernel::common::node_file::{IDENTITY_FILE, Membership, write_members};
use kernel::keystore::keyring::Keyring;
use kernel::keystore::root_key::Root;
use prost::Message as _;
use raft::{Member, Members};
use state::{AuditLeaf, NodeInfo, State};
use tokio::runtime::Handle;
use types::{ClusterId, Generation, NodeId, SpkiHash, Time, limits};

use super::join_socket::JOIN_SOCKET;
use super::staging;
use crate::backup::copy::{CopyReport, make_copy};
use crate::backup::destination::Destination;
use crate::backup::generation::{NewGeneration, start_generation};
use crate::backup::log_store::LogStore;
use crate::backup::replay::{Replay, ReplayOptions, Takeover, TakeoverOptions};
use crate::backup::source::{LoadedBackup, Source};
use crate::backup::{BackupError, ReplayReport, VerifiedBackup, liveness};
use crate::seal::{AwsKmsSeal, NewSeal, SealContext};
use crate::storage_cipher::StorageCipher;
use crate::{seal, trust_document};

/// Options for [`restore`].
#[derive(Debug)]
pub struct RestoreOptions {
    /// Configuration of the first node: its data directory, addresses and seal.
    pub config: Config,
    /// A backup file, or a directory or bucket URL whose newest backup is used. The default is the configured
    /// destination. The log is read from beside the backup, and then from the configured destination.
    pub source: Option<PathBuf>,
    /// The private keys to decrypt the backup with.
    pub identities: Vec<Identity>,
    /// Entries that were proposed after this time are not applied.
    pub until: Option<Time>,
    /// Takes over the configured destination even if the cluster is running. It halts once the restored node starts.
    pub force: bool,
    /// Takes over the configured destination even if that has changes which the restored state lacks.
    pub accepts_loss: bool,
    /// Hashes of the cluster's keys, newest last, of which one must have signed the backup. If empty, any signer is
    /// accepted. A key from after the backup starts a compromise recovery.
    pub pinned: Vec<SpkiHash>,
    /// Whether the secrets of the old nodes may be compromised.
    pub compromised: bool,
    /// The latest generation known to have existed, if later than the backup's. The new generation is greater than
    /// this.
    pub latest_generation: Generation,
    /// The number of shares and the threshold for a Shamir seal.
    pub shares: Option<(u8, u8)>,
    /// The passphrase for a passphrase seal, if the configuration names no file.
    pub passphrase: Option<SecretBytes>,
    /// Makes a copy, which is another cluster with the same data (docs/spec/copy.md). It only reads the source, and
    /// does not wait for the original to stop.
    pub is_copy: bool,
}

/// The result of a restore. A node can now be started from the data directory.
#[derive(Debug)]
pub struct RestoreOutcome {
    /// The result of verifying the backup.
    pub verified: VerifiedBackup,
    /// The ID of the restored node.
    pub node: NodeId,
    /// The new generation.
    pub generation: Generation,
    /// Number of namespaces in restore quarantine.
    pub quarantined: u64,
    /// What an admin has to review.
    pub review: state::PendingReview,
    /// The result of applying the backup log.
    pub replay: ReplayReport,
    /// Whether the restored cluster has an admin. If not, one must be recovered with a seal.
    pub has_admin: bool,
    /// The shares of the new Shamir seal, if any. This is the only copy.
    pub shares: Vec<SecretBytes>,
    /// How the cluster differs from the original, if it is a copy.
    pub copy: Option<CopyReport>,
}

/// A progress step of a restore. Tests use these to interrupt it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// This many bytes of the backup have been read.
    Reading(u64),
    /// The backup has been decrypted and verified.
    Verified,
    /// The node's identity key and seal have been written.
    SealWritten,
    /// The audit log has been written.
    AuditWritten,
    /// The state snapshot has been written.
    StateWritten,
    /// All files are in the staging directory and synced, but not yet committed.
    Staged,
}

/// A callback for each step. Returning an error aborts the restore.
pub type StepCallback<'a> = &'a mut (dyn FnMut(Step) -> Result<(), BackupError> + Send);

/// Restores a backup and the log after it. Must run on a blocking thread of a runtime.
///
/// # Errors
/// Fails if the backup is invalid, the data directory is not empty, the settings are unusable, or an I/O operation
/// fails. The data directory is then unchanged.
pub fn restore(options: &RestoreOptions, on_step: StepCallback<'_>) -> Result<RestoreOutcome, BackupError> {
    let data = &options.config.data_dir;
    let existed = data.exists();
    let dir = open_empty(data)?;
    let restored = restore_into(options, &dir, on_step);
    if restored.is_err() {
        // Best effort: the next attempt removes any leftovers.
        let _ = fs::remove_dir_all(dir.join(staging::INCOMPLETE));
        if !existed && check_empty(data).is_ok() {
            let _ = fs::remove_file(dir.join(staging::LOCK)).and_then(|()| fs::remove_dir(data));
        }
    }
    restored
}

/// Replaces the node's data directory with `restored`, which [`restore`] wrote while the node ran without a cluster.
/// Does nothing if there is no complete restore, or if the node belongs to a cluster.
///
/// # Errors
/// Fails if the data directory is in use, has the files of a former node, or cannot be replaced.
pub fn adopt(restored: &Path, data: &Path) -> Result<(), String> {
    if !kernel::common::node_file::belongs_to_a_cluster(restored) {
        return Ok(());
    }
    if kernel::common::node_file::belongs_to_a_cluster(data) {
        tracing::warn!(dir = %restored.display(), "this node belongs to a cluster, so the restore is not used");
        return Ok(());
    }
    let dir = DataDir::open(data).map_err(|error| error.to_string())?;
    if dir.join("audit").exists() {
        return Err(format!("`{}` has the files of a former node: restore to an empty volume", data.display()));
    }
    let moved = fs::remove_dir_all(data).and_then(|()| fs::rename(restored, data));
    moved
        .and_then(|()| File::open(parent(data))?.sync_all())
        .map_err(|error| format!("cannot move `{}` to `{}`: {error}", restored.display(), data.display()))?;
    tracing::info!(dir = %restored.display(), "moved the restored files to the data directory");
    Ok(())
}

/// Like [`restore`], but leaves the staging directory behind on failure, as a crash would.
pub(crate) fn restore_into(
    options: &RestoreOptions,
    data: &DataDir,
    on_step: StepCallback<'_>,
) -> Result<RestoreOutcome, BackupError> {
    let RestoreOptions { config, identities, pinned, .. } = options;
    let peer_address = advertised_address("peer", &config.peer)?;
    let api_address = advertised_address("api", &config.api)?;
    let kind = seal_kind(options)?;
    let passphrase = passphrase(options, kind)?;
    seal::check_passphrase(kind, passphrase.expose()).map_err(|error| BackupError::Settings(error.to_string()))?;
    let mut progress_result = Ok(());
    let source = Source::open(options.source.as_deref(), Some(&config.backup))?;
    let ends_at_marker = options.is_copy && source.is_named();
    let replay_options = ReplayOptions { identities, pinned, until: options.until, ends_at_marker };
    let loaded = source.load(replay_options, &mut |bytes| {
        if progress_result.is_ok() {
            progress_result = on_step(Step::Reading(bytes));
        }
    });
    progress_result?;
    let (backup, mut replay) = loaded?;
    let copy = options.is_copy.then(|| make_copy(&mut replay, config)).transpose()?;
    let cluster = replay.cluster();
    let inspected = &backup.verified.inspected;
    let log = if options.is_copy { None } else { configured_log(config, cluster)? };
    if let Some(log) = &log {
        replay.follow_destination(log)?;
    }
    // Compare with the log, because this machine's clock may be wrong.
    if let Some(until) = options.until
        && replay.report().quarantine.is_none()
    {
        return Err(BackupError::Settings(format!(
            "`--until` {} would exclude nothing, because the backup log ends at {}: pass an earlier time, which is in \
             UTC unless it has an offset, or omit `--until` to restore everything",
            until.to_rfc3339(),
            replay.state.time().to_rfc3339()
        )));
    }
    on_step(Step::Verified)?;

    // Write the seal first: an unreachable HSM or KMS must fail the restore before the claim stops the old cluster.
    let dir = create_staging_dir(&data.join(staging::INCOMPLETE))?;
    let sealed_epoch = replay.state.root_epoch();
    let sealed_root = replay.keyring()?.root(sealed_epoch)?;
    let mut shares = write_seal(options, kind, &dir, &passphrase, cluster, &sealed_root)?;

    let Takeover { generation, marker } = take_over(&mut replay, log.as_ref(), options)?;
    let report = replay.report();
    let keyring = replay.keyring()?;
    let signer = P256Signer::generate();
    let root = keyring.root(replay.state.root_epoch())?;
    // The claim applies the old cluster's last entries, which may rotate the root key.
    if replay.state.root_epoch() != sealed_epoch {
        shares = write_seal(options, kind, &dir, &passphrase, cluster, &root)?;
    }
    let info = NodeInfo {
        spki: ca::spki_hash(&signer.spki_der()),
        peer_address: peer_address.clone(),
        api_address,
        seals: kind.with_recovery(),
    };
    let params = state::NewGeneration {
        generation,
        backup_hash: Some(inspected.body_sha256),
        info,
        compromised: options.compromised || report.is_exposed,
        quarantine: report.quarantine,
        replayed_count: report.entries,
        audit_copies: Vec::new(),
        marker,
    };
    let new_generation = start_generation(replay.state, params, clock::wall())?;
    dir.write_private(IDENTITY_FILE, signer.to_pkcs8().expose()).map_err(failed)?;
    on_step(Step::SealWritten)?;
    write_audit(options, &backup, replay.leaves, &dir, &new_generation)?;
    on_step(Step::AuditWritten)?;
    write_state(&dir, cluster, &root, &new_generation, &signer, &peer_address)?;
    write_trust_document(&dir, &new_generation, &keyring)?;
    on_step(Step::StateWritten)?;
    let trust_domain = backup.verified.inspected.manifest.trust_domain.clone();
    Membership::new(cluster, new_generation.node, trust_domain).write(&dir).map_err(failed)?;
    sync_tree(dir.path())?;
    on_step(Step::Staged)?;
    staging::commit(data).map_err(failed)?;
    // Make a newly created data directory durable. Ignore errors: the parent of an existing one may be unreadable.
    let _ = sync(parent(data.path()));
    let state = &new_generation.state;
    Ok(RestoreOutcome {
        verified: backup.verified,
        node: new_generation.node,
        generation: state.generation(),
        quarantined: state.quarantines().count() as u64,
        review: state.pending_review(),
        replay: report,
        has_admin: state.has_admin(state.now()),
        shares,
        copy,
    })
}

/// Takes over `log`, unless the old cluster is running or the restored state lacks changes.
fn take_over(
    replay: &mut Replay<'_>,
    log: Option<&LogStore>,
    options: &RestoreOptions,
) -> Result<Takeover, BackupError> {
    let RestoreOptions { force, accepts_loss, latest_generation, is_copy, .. } = *options;
    // Even without a log to take over, a client that has used the later generation would refuse the old one.
    if !force && !is_copy {
        let addresses = replay.state.nodes().map(|(_, node)| &node.info.api_address);
        liveness::check_no_node_responds(&replay.state, addresses)?;
    }
    let Some(log) = log else { return replay.next_generation(latest_generation) };
    replay.take_over(log, TakeoverOptions { force, accepts_loss, latest_generation })
}

/// Opens the backup log in the node's destination, if it has one.
pub(super) fn configured_log(config: &Config, cluster: ClusterId) -> Result<Option<LogStore>, BackupError> {
    Ok(Destination::open(&config.backup)?.map(|destination| LogStore::open(&destination, cluster)))
}

/// Returns the advertised address of a port. A restore binds no port, so the address must come from the settings.
fn advertised_address(port_name: &str, port: &Port) -> Result<String, BackupError> {
    match &port.advertise {
        Some(address) => Ok(address.clone()),
        None if port.listen.ip().is_unspecified() || port.listen.port() == 0 => Err(BackupError::Settings(format!(
            "{} is not a reachable address: set `{port_name}.advertise` (--{port_name}-advertise) to the host and port that \
             clients and peers use, as for `chancery server`",
            port.listen
        ))),
        None => Ok(port.listen.to_string()),
    }
}

/// Returns the seal type of the restored node: the configured one, or Shamir if shares were requested. There is no
/// default.
fn seal_kind(options: &RestoreOptions) -> Result<SealKind, BackupError> {
    options.config.seal.or(options.shares.map(|_| SealKind::Shamir)).ok_or_else(|| {
        let text = "no seal type was chosen for the restored node: pass --seal-shares-dir (shamir), --seal-passphrase-file, \
                    `--seal pkcs11`, or `--seal file` for development";
        BackupError::Settings(text.to_owned())
    })
}

/// Checks that the seal options are consistent, and reads the passphrase if the seal needs one.
fn passphrase(options: &RestoreOptions, kind: SealKind) -> Result<SecretBytes, BackupError> {
    let settings_error = |text: &str| BackupError::Settings(text.to_owned());
    match (kind, &options.config.passphrase_file, options.shares.is_some()) {
        (SealKind::Shamir, _, false) => {
            Err(settings_error("the shamir seal needs a directory for its shares: pass --seal-shares-dir"))
        }
        (SealKind::AwsKms, _, false) => {
            Err(settings_error("the awskms seal needs a directory for its recovery shares: pass --seal-shares-dir"))
        }
        (SealKind::File | SealKind::Passphrase | SealKind::Pkcs11, _, true) => {
            Err(settings_error("only the shamir and awskms seals have shares: pass --seal shamir"))
        }
        (SealKind::Passphrase, None, _) => match &options.passphrase {
            Some(passphrase) => Ok(SecretBytes::from_vec(passphrase.expose().to_vec())),
            None => Err(settings_error("the passphrase seal needs --seal-passphrase-file")),
        },
        (SealKind::Passphrase, Some(path), _) => {
            seal::read_passphrase(path).map_err(|refusal| BackupError::Settings(refusal.message))
        }
        _ => Ok(SecretBytes::from_vec(Vec::new())),
    }
}

fn write_seal(
    options: &RestoreOptions,
    kind: SealKind,
    dir: &DataDir,
    passphrase: &SecretBytes,
    cluster: ClusterId,
    root: &Root,
) -> Result<Vec<SecretBytes>, BackupError> {
    let (new_seal, shares) = match (kind, options.shares) {
        (SealKind::Passphrase, _) => (NewSeal::Passphrase(passphrase.expose()), Vec::new()),
        (SealKind::Shamir | SealKind::AwsKms, Some((shares, threshold))) => {
            let (quorum, shares) = seal::generate_shares(cluster, threshold, shares).map_err(failed)?;
            (NewSeal::Shamir(quorum), shares)
        }
        (SealKind::Pkcs11, _) => (NewSeal::Pkcs11, Vec::new()),
        _ => (NewSeal::File, Vec::new()),
    };
    let context =
        SealContext { dir, cluster, hsm: options.config.hsm.as_ref(), aws_kms: options.config.aws_kms.as_ref() };
    let mut seals = vec![new_seal];
    if kind == SealKind::AwsKms {
        seals.push(NewSeal::AwsKms(AwsKmsSeal::generate(context.aws_kms, cluster).map_err(failed)?));
    }
    seal::seal(context, seals, root).map_err(failed)?;
    Ok(shares)
}

/// Writes the cluster audit log. The closed logs of the previous nodes are created without records.
fn write_audit(
    options: &RestoreOptions,
    backup: &LoadedBackup,
    replayed: Vec<AuditLeaf>,
    dir: &DataDir,
    new_generation: &NewGeneration,
) -> Result<(), BackupError> {
    let store = open_audit_store(dir, new_generation.node, &options.config)?;
    let state = &new_generation.state;
    for head in state.audit_heads().into_iter().filter(|head| head.log != LogName::Cluster) {
        AuditLogWriter::start(&store, state, head.log).map_err(failed)?;
    }
    let written = write_cluster_log(&store, new_generation, replayed, |writer, _| {
        copy_backup_records(backup, &options.identities, writer)
    });
    store.close();
    written
}

/// Writes the cluster audit log: the records that `copy_stored` appends up to the index that it is given, those of the
/// `replayed` entries, and the record of the new generation. Pruned records are left out.
pub(super) fn write_cluster_log(
    store: &AuditStore,
    generation: &NewGeneration,
    replayed: Vec<AuditLeaf>,
    copy_stored: impl FnOnce(&mut AuditLogWriter<'_>, u64) -> Result<(), BackupError>,
) -> Result<(), BackupError> {
    let expected = generation.state.cluster_audit_head();
    let mut writer = AuditLogWriter::start(store, &generation.state, LogName::Cluster).map_err(failed)?;
    let unpruned = replayed.into_iter().filter(|leaf| leaf.index >= writer.end.size());
    let tail: Vec<Vec<u8>> = unpruned.map(|leaf| leaf.bytes).chain(generation.record.clone()).collect();
    copy_stored(&mut writer, expected.size.saturating_sub(tail.len() as u64))?;
    for page in tail.chunks(limits::PAGE_SIZE_MAX) {
        writer.append(page.to_vec()).map_err(failed)?;
    }
    if store.head(LogName::Cluster) == Some(expected) {
        return Ok(());
    }
    Err(failed("the cluster audit log does not match the audit head in the state: use another node or backup"))
}

/// Appends the backup's audit records from the writer's position on.
pub(super) fn copy_backup_records(
    backup: &LoadedBackup,
    identities: &[Identity],
    writer: &mut AuditLogWriter<'_>,
) -> Result<(), BackupError> {
    let mut batch = Vec::new();
    let mut pruned = writer.end.size().saturating_sub(backup.first_leaf);
    backup.verified.inspected.read_audit_leaves(identities, &mut |leaf| {
        match pruned.checked_sub(1) {
            Some(remaining) => pruned = remaining,
            None => batch.push(leaf.to_vec()),
        }
        if batch.len() < limits::PAGE_SIZE_MAX { Ok(()) } else { writer.append(std::mem::take(&mut batch)) }
    })?;
    writer.append(batch).map_err(failed)
}

/// Opens the audit logs in a data directory that no running node uses.
pub(crate) fn open_audit_store(dir: &DataDir, node: NodeId, config: &Config) -> Result<AuditStore, BackupError> {
    AuditStore::open(&dir.join("audit"), node, &[], config.audit.reserve_bytes).map_err(failed)
}

/// Writes one audit log of a new generation. Its methods block.
pub(crate) struct AuditLogWriter<'a> {
    store: &'a AuditStore,
    pub(crate) log: LogName,
    /// The tree of all records so far, including the pruned ones.
    pub(crate) end: Frontier,
}

impl<'a> AuditLogWriter<'a> {
    /// Creates `log` in `store`, starting at the first record that is not pruned in `state`.
    pub(crate) fn start(store: &'a AuditStore, state: &State, log: LogName) -> io::Result<Self> {
        let mut writer = Self { store, log, end: state.audit_log(log).pruned };
        writer.append(Vec::new())?;
        Ok(writer)
    }

    /// Appends and syncs the next records.
    pub(crate) fn append(&mut self, leaves: Vec<Vec<u8>>) -> io::Result<()> {
        let chunk = Chunk { start: self.end.clone(), leaves };
        self.end = chunk.end_frontier();
        Handle::current().block_on(self.store.insert(self.log, chunk)).map_err(io::Error::other)
    }
}

/// Writes the state as the initial Raft snapshot, and a membership with this node as the only voter.
pub(crate) fn write_state(
    dir: &DataDir,
    cluster: ClusterId,
    root: &Root,
    new_generation: &NewGeneration,
    signer: &P256Signer,
    peer_address: &str,
) -> Result<(), BackupError> {
    let member = Member { address: peer_address.to_owned(), spki: ca::spki_hash(&signer.spki_der()) };
    let config = raft::Config::new(cluster, new_generation.node, dir.path());
    let cipher = StorageCipher::new(&[], root, new_generation.node).map_err(failed)?;
    raft::seed(&config, Arc::new(cipher), member.clone(), new_generation.state.index(), |out| {
        state::write_snapshot(&new_generation.state, out)
    })
    .map_err(failed)?;
    let mut members = Members::default();
    members.all.insert(new_generation.node, member);
    members.voters.insert(new_generation.node);
    write_members(dir, &members).map_err(failed)
}

/// Stores the trust document of the new generation, which the node serves until it is first unsealed.
pub(crate) fn write_trust_document(
    dir: &DataDir,
    new_generation: &NewGeneration,
    keyring: &Keyring,
) -> Result<(), BackupError> {
    let state = &new_generation.state;
    let document = trust_document::sign(state, keyring, state.key_set()).map_err(|refusal| failed(refusal.message))?;
    dir.write_private(trust_document::TRUST_FILE, &document.encode_to_vec()).map_err(failed)
}

/// Locks the data directory, which must be absent or empty, and restricts it to its owner.
pub(crate) fn open_empty(data: &Path) -> Result<DataDir, BackupError> {
    check_empty(data)?;
    // Service managers and `mkdir` create it with mode 0755. If this fails, `DataDir::open` reports the mode or the owner.
    if fs::metadata(data).is_ok_and(|metadata| metadata.uid() == rustix::process::geteuid().as_raw()) {
        let _ = fs::set_permissions(data, fs::Permissions::from_mode(0o700));
    }
    let dir = DataDir::open(data).map_err(|error| {
        failed(format!("{error}; restore as the node's user, into a directory that this user owns"))
    })?;
    // Another restore may have completed before the lock was taken.
    check_empty(data)?;
    Ok(dir)
}

/// Fails unless the directory is empty. Ignores `lost+found`, and the files of an interrupted restore or of a node that
/// was never initialized.
fn check_empty(data: &Path) -> Result<(), BackupError> {
    let entries = match fs::read_dir(data) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(BackupError::io(data))?,
    };
    for entry in entries {
        let name = entry.map_err(BackupError::io(data))?.file_name();
        let leftovers = [
            staging::INCOMPLETE,
            staging::LOCK,
            IDENTITY_FILE,
            "addresses.json",
            "admin.sock",
            JOIN_SOCKET,
            "lost+found",
        ];
        if !leftovers.iter().any(|ignored| name == *ignored) {
            return Err(BackupError::NotEmpty { path: data.to_owned() });
        }
    }
    Ok(())
}

/// Creates or clears the staging directory. It is locked, so concurrent restores cannot interfere.
pub(crate) fn create_staging_dir(temporary: &Path) -> Result<DataDir, BackupError> {
    let dir = DataDir::open(temporary).map_err(failed)?;
    let io = BackupError::io(temporary);
    for entry in fs::read_dir(temporary).map_err(&io)? {
        let path = entry.map_err(&io)?.path();
        if path.file_name().is_some_and(|name| name == "lock") {
            continue;
        }
        if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) }.map_err(&io)?;
    }
    Ok(dir)
}

/// Syncs a directory recursively. Its contents must be durable before it is renamed.
pub(crate) fn sync_tree(dir: &Path) -> Result<(), BackupError> {
    for entry in fs::read_dir(dir).map_err(BackupError::io(dir))? {
        let path = entry.map_err(BackupError::io(dir))?.path();
        if path.is_dir() { sync_tree(&path) } else { sync(&path) }?;
    }
    sync(dir)
}

fn parent(data: &Path) -> &Path {
    data.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn sync(path: &Path) -> Result<(), BackupError> {
    File::open(path).and_then(|file| file.sync_all()).map_err(BackupError::io(path))
}

pub(crate) fn failed(error: impl std::fmt::Display) -> BackupError {
    BackupError::Failed(error.to_string())
}
