//! From a backup to the data folder of the first node of a new life of the cluster (docs/spec/backup.md §5).
//!
//! Everything is staged inside the data directory and committed at the very end, so there is never half a cluster in it.
//! Nothing here uses a network: `chancery server` starts from what it leaves.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use audit::LogName;
use crypto::recipients::Identity;
use crypto::sign::P256Signer;
use crypto::{LockedSecret, SecretBytes};
use prost::Message as _;
use raft::{Member, Members};
use state::rows::QuarantineReason;
use state::{Command, Entry, NodeInfo, Outcome, Proposal, Reply, State};
use tokio::runtime::Handle;
use types::{ClusterId, Generation, NodeId, Principal, SpkiHash, Time, limits};

use super::ledgers::{self, Accounting};
use super::verify::{self, Opened};
use super::{BackupError, Verified, staging};
use crate::audit_store::AuditStore;
use crate::clock;
use crate::config::{Config, Port, SealKind};
use crate::envelope::StorageEnvelope;
use crate::folder::Folder;
use crate::formation;
use crate::keyring::Keyring;
use crate::membership::{Membership, write_members};
use crate::root::Root;
use crate::run::IDENTITY_FILE;
use crate::seal::{self, NewSeal, Place};
use crate::trust;

/// What to restore, and into what.
#[derive(Debug)]
pub struct Order {
    /// The node that comes first: its data folder, its addresses, its seal.
    pub config: Config,
    /// The backup.
    pub backup: PathBuf,
    /// What opens it.
    pub identities: Vec<Identity>,
    /// Ledgers, which say what must not come back: all that are left.
    pub ledgers: Vec<PathBuf>,
    /// This machine's clock is right although it does not look so.
    pub trusts_clock: bool,
    /// The hash of the cluster key that must have signed it; none: anybody's.
    pub pinned: Option<SpkiHash>,
    /// What the old nodes knew may be in others' hands.
    pub compromised: bool,
    /// A later generation than this is opened, if one is known that the backup does not know.
    pub seen: Generation,
    /// How many shares the shamir seal gets, and how many open it.
    pub shares: Option<(u8, u8)>,
}

/// A data folder that a node can be started from.
#[derive(Debug)]
pub struct Restored {
    /// What was found in the backup.
    pub verified: Verified,
    /// The number of the node.
    pub node: NodeId,
    /// Which life of the cluster this is.
    pub generation: Generation,
    /// Namespaces in restore quarantine.
    pub quarantined: u64,
    /// What the ledgers said.
    pub accounting: Accounting,
    /// Somebody in it may administer; otherwise a seal has to make an admin.
    pub has_admin: bool,
    /// Shares of the new seal, where it has any: they exist nowhere else.
    pub shares: Vec<SecretBytes>,
}

/// The steps, for whoever shows them; and for tests, which stop after each.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// So many bytes of the backup have been read.
    Reading(u64),
    /// It was opened and holds together.
    Opened,
    /// The node's key and seal are on the disk.
    Sealed,
    /// So are the records of the audit log.
    Audited,
    /// So is the state.
    Seeded,
    /// Everything is, under its temporary name.
    Written,
}

/// Told of each step; an error ends the restore there.
pub type Steps<'a> = &'a mut (dyn FnMut(Step) -> Result<(), BackupError> + Send);

/// Restores a backup; blocks, on a thread of a runtime.
///
/// # Errors
/// When the backup does not hold, the data folder is not empty, the settings do not do or the disk refuses. The data
/// folder is then as it was.
pub fn restore(order: &Order, steps: Steps<'_>) -> Result<Restored, BackupError> {
    let data = &order.config.data_dir;
    let existed = data.exists();
    let folder = open_empty(data)?;
    let restored = restore_into(order, &folder, steps);
    if restored.is_err() {
        // What cannot be removed now is removed by the next attempt.
        let _ = fs::remove_dir_all(folder.join(staging::INCOMPLETE));
        if !existed && check_empty(data).is_ok() {
            let _ = fs::remove_file(folder.join(staging::LOCK)).and_then(|()| fs::remove_dir(data));
        }
    }
    restored
}

/// As [`restore`], and leaves the temporary folder behind when it fails, as a crash does.
pub(super) fn restore_into(order: &Order, data: &Folder, steps: Steps<'_>) -> Result<Restored, BackupError> {
    let Order { config, backup, identities, pinned, .. } = order;
    let addresses = Addresses::of(config)?;
    let kind = seal_kind(order)?;
    let passphrase = passphrase(config, kind, order.shares.is_some())?;
    let mut told = Ok(());
    let opened = verify::open(backup, identities, *pinned, &mut |bytes| {
        if told.is_ok() {
            told = steps(Step::Reading(bytes));
        }
    });
    told?;
    let Opened { verified, state, roots } = opened?;
    let (accounted, accounting) = ledgers::account(&state, &order.ledgers, verified.inspected.cluster_key_hash)?;
    let now = clock::now();
    if !order.trusts_clock {
        ledgers::check_clock(now, Time(verified.inspected.manifest.created_time_ms), accounted.state.time())?;
    }
    steps(Step::Opened)?;

    let signer = P256Signer::generate();
    let info = NodeInfo {
        spki: ca::spki_hash(&signer.spki_der()),
        peer_address: addresses.peer.clone(),
        api_address: addresses.api.clone(),
        seals: [kind].into(),
    };
    let (backup, compromised) = (Some(verified.inspected.body_sha256), order.compromised);
    let seen = accounted.seen.max(order.seen);
    let (quarantine, applied) = (accounted.quarantine, accounted.applied);
    let opening = Opening { seen, backup, info, compromised, quarantine, accounted: applied, now };
    let life = open_generation(accounted.state, opening)?;
    let cluster = verified.inspected.manifest.cluster().ok_or_else(|| failed(&"the manifest names no cluster"))?;
    let [root] = roots.as_slice() else { return Err(failed(&"there is more than one root key in the backup")) };
    let key = LockedSecret::new(root.key.expose()).map_err(|error| failed(&error))?;
    let root = Root::of(root.epoch, key);
    let folder = fresh_folder(&data.join(staging::INCOMPLETE))?;
    folder.write_private(IDENTITY_FILE, signer.to_pkcs8().expose()).map_err(|error| failed(&error))?;
    let shares = write_seal(order, kind, &folder, &passphrase, cluster, &root)?;
    steps(Step::Sealed)?;
    write_audit(order, &verified, &folder, &life)?;
    steps(Step::Audited)?;
    write_state(&folder, cluster, &root, &life, &signer, &addresses.peer)?;
    write_trust_document(&folder, &life, &Keyring::new(cluster, [root]))?;
    steps(Step::Seeded)?;
    let trust_domain = verified.inspected.manifest.trust_domain.clone();
    Membership::new(cluster, life.node, trust_domain).write(&folder).map_err(|error| failed(&error))?;
    sync_tree(folder.path())?;
    steps(Step::Written)?;
    staging::commit(data).map_err(|error| failed(&error))?;
    sync_parent(data.path());
    let quarantined = life.state.quarantines().count() as u64;
    let (generation, has_admin) = (life.state.generation(), life.state.has_admin(life.state.time()));
    Ok(Restored { verified, node: life.node, generation, quarantined, accounting, has_admin, shares })
}

/// The state in its new life.
pub(super) struct Life {
    pub(super) state: State,
    pub(super) node: NodeId,
    /// The record of the restore, the next of the audit log.
    pub(super) record: Option<Vec<u8>>,
}

/// How others reach the node.
struct Addresses {
    peer: String,
    api: String,
}

impl Addresses {
    fn of(config: &Config) -> Result<Self, BackupError> {
        Ok(Self { peer: advertised("peer", &config.peer)?, api: advertised("api", &config.api)? })
    }
}

/// The address in the settings; nothing is bound here, so it has to be said.
fn advertised(what: &str, port: &Port) -> Result<String, BackupError> {
    match &port.advertise {
        Some(address) => Ok(address.clone()),
        None if port.listen.ip().is_unspecified() || port.listen.port() == 0 => Err(BackupError::Settings(format!(
            "nobody reaches a node under {}: set `{what}.advertise` to the host and port that others use \
             (--{what}-advertise), as for `chancery server`",
            port.listen
        ))),
        None => Ok(port.listen.to_string()),
    }
}

/// What a restore would make of that state, in memory: for whoever wants to know whether it would succeed.
pub(super) fn rehearse(state: &State) -> Result<State, BackupError> {
    let spki = ca::spki_hash(&P256Signer::generate().spki_der());
    let nowhere = || "localhost:1".to_owned();
    let info = NodeInfo { spki, peer_address: nowhere(), api_address: nowhere(), seals: [SealKind::File].into() };
    let opening = Opening {
        seen: Generation::NONE,
        backup: None,
        info,
        compromised: false,
        quarantine: Some(QuarantineReason::NoLedger),
        accounted: 0,
        now: clock::now(),
    };
    open_generation(state.clone(), opening).map(|life| life.state)
}

/// What a generation is opened with.
pub(super) struct Opening {
    pub(super) seen: Generation,
    pub(super) backup: Option<[u8; 32]>,
    pub(super) info: NodeInfo,
    pub(super) compromised: bool,
    pub(super) quarantine: Option<QuarantineReason>,
    pub(super) accounted: u64,
    pub(super) now: Time,
}

/// Applies the entry that opens the next generation.
pub(super) fn open_generation(mut state: State, opening: Opening) -> Result<Life, BackupError> {
    let Opening { seen, backup, info, compromised, quarantine, accounted, now } = opening;
    let command = Command::OpenGeneration {
        generation: state.next_generation(seen)?,
        backup,
        info,
        compromised,
        quarantine,
        accounted,
    };
    let proposal = Proposal { actor: Principal::LocalAdmin, at: now, request: None, basis: None, command };
    let Outcome { reply, record, .. } = state.apply(&Entry { index: state.index().saturating_add(1), proposal });
    match reply.map_err(|refusal| failed(&refusal.message))? {
        Reply::Node(node) => Ok(Life { state, node, record: record.map(|leaf| leaf.bytes) }),
        _ => Err(failed(&"the state machine gave the node no number")),
    }
}

/// The seal type of the restored node: the configured one, or shamir if shares were asked for. There is no default.
fn seal_kind(order: &Order) -> Result<SealKind, BackupError> {
    order.config.seal.or(order.shares.map(|_| SealKind::Shamir)).ok_or_else(|| {
        let text = "no seal type was chosen for the restored node: pass --seal-shares-dir (shamir), --seal-passphrase-file, \
                    `--seal pkcs11`, or `--seal file` for development";
        BackupError::Settings(text.to_owned())
    })
}

/// The passphrase that the settings name, for the seals that have one.
fn passphrase(config: &Config, kind: SealKind, has_shares: bool) -> Result<SecretBytes, BackupError> {
    let settings = |text: &str| BackupError::Settings(text.to_owned());
    match (kind, &config.passphrase_file, has_shares) {
        (SealKind::Shamir, _, false) => {
            Err(settings("the shamir seal needs a place for its shares: --seal-shares-dir"))
        }
        (SealKind::File | SealKind::Passphrase | SealKind::Pkcs11, _, true) => {
            Err(settings("only the shamir seal has shares: --seal shamir"))
        }
        (SealKind::Passphrase, None, _) => Err(settings("the passphrase seal needs --seal-passphrase-file")),
        (SealKind::Passphrase, Some(path), _) => {
            formation::read_passphrase(path).map_err(|refusal| BackupError::Settings(refusal.message))
        }
        _ => Ok(SecretBytes::from_vec(Vec::new())),
    }
}

fn write_seal(
    order: &Order,
    kind: SealKind,
    folder: &Folder,
    passphrase: &SecretBytes,
    cluster: ClusterId,
    root: &Root,
) -> Result<Vec<SecretBytes>, BackupError> {
    let (with, shares) = match (kind, order.shares) {
        (SealKind::Passphrase, _) => (NewSeal::Passphrase(passphrase.expose()), Vec::new()),
        (SealKind::Shamir, Some((shares, threshold))) => {
            let (quorum, shares) = seal::draw(cluster, threshold, shares).map_err(|error| failed(&error))?;
            (NewSeal::Quorum(quorum), shares)
        }
        (SealKind::Pkcs11, _) => (NewSeal::Pkcs11, Vec::new()),
        _ => (NewSeal::File, Vec::new()),
    };
    let place = Place { folder, cluster, token: order.config.token.as_ref() };
    seal::seal(place, with, root).map_err(|error| failed(&error))?;
    Ok(shares)
}

/// The records of the lost life, and that of the restore.
fn write_audit(order: &Order, verified: &Verified, folder: &Folder, life: &Life) -> Result<(), BackupError> {
    let store = AuditStore::open(&folder.join("audit"), life.node, &[], order.config.audit_reserve_bytes);
    let store = store.map_err(|error| failed(&error))?;
    let (mut batch, mut next) = (Vec::new(), 0_u64);
    let mut append = |batch: &mut Vec<Vec<u8>>| {
        let leaves = std::mem::take(batch);
        let count = leaves.len() as u64;
        let written = Handle::current().block_on(async { store.append_cluster(next, leaves).await?.recorded().await });
        next = next.saturating_add(count);
        written.map(drop).map_err(io::Error::other)
    };
    verified.inspected.leaves(&order.identities, &mut |leaf| {
        batch.push(leaf.to_vec());
        if batch.len() < limits::PAGE_SIZE_MAX { Ok(()) } else { append(&mut batch) }
    })?;
    batch.extend(life.record.clone());
    append(&mut batch).map_err(|error| failed(&error))?;
    let head = store.head(LogName::Cluster);
    store.close();
    if head.as_ref() == Some(&life.state.cluster_audit_head()) {
        return Ok(());
    }
    Err(failed(&"the audit log that was written does not end as the state does"))
}

/// The state as a first snapshot, and who is a member.
pub(super) fn write_state(
    folder: &Folder,
    cluster: ClusterId,
    root: &Root,
    life: &Life,
    signer: &P256Signer,
    peer_address: &str,
) -> Result<(), BackupError> {
    let own = Member { address: peer_address.to_owned(), spki: ca::spki_hash(&signer.spki_der()) };
    let config = raft::Config::new(cluster, life.node, folder.path());
    let envelope = StorageEnvelope::new(&[], root, life.node).map_err(|error| failed(&error))?;
    raft::seed(&config, Arc::new(envelope), own.clone(), life.state.index(), |out| {
        state::write_snapshot(&life.state, out)
    })
    .map_err(|error| failed(&error))?;
    let mut members = Members::default();
    members.all.insert(life.node, own);
    members.voters.insert(life.node);
    write_members(folder, &members).map_err(|error| failed(&error))
}

/// Stores the trust document of the new generation, which the node serves until it is first unsealed.
pub(super) fn write_trust_document(folder: &Folder, life: &Life, keyring: &Keyring) -> Result<(), BackupError> {
    let document = trust::sign(&life.state, keyring).map_err(|refusal| failed(&refusal.message))?;
    folder.write_private(trust::TRUST_FILE, &document.encode_to_vec()).map_err(|error| failed(&error))
}

/// Locks the data directory, which must be absent or empty, and restricts it to its owner.
pub(super) fn open_empty(data: &Path) -> Result<Folder, BackupError> {
    check_empty(data)?;
    // Service managers and `mkdir` create it with mode 0755. If this fails, `Folder::open` reports the mode or the owner.
    if fs::metadata(data).is_ok_and(|metadata| metadata.uid() == rustix::process::geteuid().as_raw()) {
        let _ = fs::set_permissions(data, fs::Permissions::from_mode(0o700));
    }
    let folder = Folder::open(data).map_err(|error| {
        failed(&format!("{error}; restore as the node's user, into a directory that this user owns"))
    })?;
    // Another restore may have completed before the lock was taken.
    check_empty(data)?;
    Ok(folder)
}

/// Accepts only what an interrupted restore leaves behind, and the `lost+found` of a mount point.
fn check_empty(data: &Path) -> Result<(), BackupError> {
    let entries = match fs::read_dir(data) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(BackupError::io(data))?,
    };
    for entry in entries {
        let name = entry.map_err(BackupError::io(data))?.file_name();
        if ![staging::INCOMPLETE, staging::LOCK, "lost+found"].iter().any(|ignored| name == *ignored) {
            return Err(BackupError::NotEmpty { path: data.to_owned() });
        }
    }
    Ok(())
}

/// The temporary folder, without what an earlier attempt has left. It is locked: two restores do not mix.
pub(super) fn fresh_folder(temporary: &Path) -> Result<Folder, BackupError> {
    let folder = Folder::open(temporary).map_err(|error| failed(&error))?;
    let io = BackupError::io(temporary);
    for entry in fs::read_dir(temporary).map_err(&io)? {
        let path = entry.map_err(&io)?.path();
        if path.file_name().is_some_and(|name| name == "lock") {
            continue;
        }
        if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) }.map_err(&io)?;
    }
    Ok(folder)
}

/// Makes a newly created data directory durable. The parent of one that already existed may be unreadable.
fn sync_parent(data: &Path) {
    let _ = sync(parent(data));
}

/// Every folder and file below: all of it has to be on the disk before its name is.
pub(super) fn sync_tree(folder: &Path) -> Result<(), BackupError> {
    for entry in fs::read_dir(folder).map_err(BackupError::io(folder))? {
        let path = entry.map_err(BackupError::io(folder))?.path();
        if path.is_dir() { sync_tree(&path) } else { sync(&path) }?;
    }
    sync(folder)
}

fn parent(data: &Path) -> &Path {
    data.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn sync(path: &Path) -> Result<(), BackupError> {
    File::open(path).and_then(|file| file.sync_all()).map_err(BackupError::io(path))
}

pub(super) fn failed(why: &dyn std::fmt::Display) -> BackupError {
    BackupError::Failed(why.to_string())
}
