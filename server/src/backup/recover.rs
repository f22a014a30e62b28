//! Turns the data directory of one surviving node into a single-node cluster, after a quorum was lost for good.
//!
//! This is a restore whose source is the node's own snapshot and log instead of a backup: it opens a new generation, in which
//! the lost nodes are removed and no key version or node number is used twice. The node keeps its seals.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use audit::LogName;
use chancery_client::tls::Identity;
use crypto::SecretBytes;
use crypto::sign::P256Signer;
use futures::future::join_all;
use proto::member::v1::HelloRequest;
use proto::member::v1::member_service_client::MemberServiceClient;
use raft::{Machine as _, Member, Names};
use state::{AuditLeaf, NodeInfo, SealKind, State};
use tokio::runtime::Handle;
use types::{Generation, NodeId, Reason, Refusal, Time, limits};

use super::restore::{self, Life, Opening, failed};
use super::{Accounting, BackupError, ledgers, staging};
use crate::audit_store::AuditStore;
use crate::config::Config;
use crate::envelope::StorageEnvelope;
use crate::folder::{Folder, FolderError};
use crate::keyring::Keyring;
use crate::machine::StateMachine;
use crate::membership::{Membership, belongs_to_a_cluster, check_not_removed, read_members};
use crate::recovery::{self, Brought};
use crate::root::Root;
use crate::run::IDENTITY_FILE;
use crate::seal::{self, Place, SealRecord};
use crate::{clock, formation, join};

/// How long another node may take to show that it is still running.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);

/// What to recover, and how.
#[derive(Debug)]
pub struct RecoverOptions {
    /// The configuration of the surviving node.
    pub config: Config,
    /// Shares of its Shamir seal. If empty, the configured passphrase file or a seal that needs no input is used.
    pub shares: Vec<SecretBytes>,
    /// Ledgers of the lost nodes.
    pub ledgers: Vec<PathBuf>,
    /// The operator confirms that the node missed no revocation, so no namespace is quarantined.
    pub up_to_date: bool,
    /// The operator confirms that the clock is right, although it is far from the cluster time.
    pub trusts_clock: bool,
    /// The lost nodes may be compromised: their authorities are tainted.
    pub compromised: bool,
    /// The latest generation that has existed, if that is later than this node's.
    pub seen: Generation,
}

/// The result of a recovery.
#[derive(Debug)]
pub struct Recovered {
    /// The new number of the node.
    pub node: NodeId,
    /// The new generation.
    pub generation: Generation,
    /// The cluster time of the last entry that the node had. Later changes are lost.
    pub as_of: Time,
    /// The number of quarantined namespaces.
    pub quarantined: u64,
    /// What the ledgers contributed.
    pub accounting: Accounting,
}

/// Recovers the cluster from a stopped node. Blocks, and must run on a blocking thread of a runtime.
///
/// # Errors
/// If the node is running, its seal cannot be opened or is not approved, a quorum is still running, or its files are damaged.
/// The node is then unchanged, unless the error came after the commit: its next start then completes the recovery.
pub fn recover(options: RecoverOptions) -> Result<Recovered, BackupError> {
    let data = &options.config.data_dir;
    if !belongs_to_a_cluster(data) {
        let text = format!("`{}` is not the data directory of a node: it has no readable node.json", data.display());
        return Err(refused(Reason::NotFound, text));
    }
    let folder = Folder::open(data).map_err(|error| match error {
        FolderError::InUse { .. } => refused(Reason::PreconditionFailed, format!("{error}: stop the node first")),
        _ => failed(&error),
    })?;
    let recovered = recover_in(&folder, options);
    if recovered.is_err() {
        // The next attempt removes what is left.
        let _ = std::fs::remove_dir_all(folder.join(staging::INCOMPLETE));
    }
    recovered
}

fn recover_in(folder: &Folder, mut options: RecoverOptions) -> Result<Recovered, BackupError> {
    staging::finish(folder).map_err(|error| failed(&error))?;
    check_not_removed(folder).map_err(|error| failed(&error))?.map_err(BackupError::Refused)?;
    let own = Membership::read(folder).map_err(|error| failed(&error))?;
    let own = own.ok_or_else(|| failed(&"node.json is missing from the data directory"))?;
    check_quorum_is_lost(folder, &own)?;

    let shares = std::mem::take(&mut options.shares);
    let record = seal::read(folder).map_err(|error| failed(&error))?;
    let record = record.ok_or_else(|| failed(&"seal.json is missing from the data directory"))?;
    let (roots, kind) = unseal(folder, &own, &record, &options.config, shares)?;
    let keyring = Keyring::new(own.cluster(), roots);
    let active = keyring.root(record.active_epoch()).map_err(BackupError::Refused)?;
    let (state, leaves) = read_state(folder, &own, &keyring, &active)?;
    state.check_seal_approved(own.node(), kind).map_err(BackupError::Refused)?;
    let (Some(cluster), Some(node)) = (state.cluster(), state.node(own.node())) else {
        return Err(failed(&"the node's log holds no cluster"));
    };

    let (accounted, mut accounting) = ledgers::account(&state, &options.ledgers, ca::spki_hash(&cluster.spki))?;
    if options.up_to_date {
        accounting.quarantine = None;
    }
    let now = clock::now();
    if !options.trusts_clock {
        ledgers::check_clock(now, state.time(), accounted.state.time())?;
    }
    let signer = P256Signer::generate();
    let opening = Opening {
        seen: accounted.seen.max(options.seen),
        backup: None,
        info: NodeInfo { spki: ca::spki_hash(&signer.spki_der()), ..node.info.clone() },
        compromised: options.compromised,
        quarantine: accounting.quarantine,
        accounted: accounted.applied,
        now,
    };
    let life = restore::open_generation(accounted.state, opening)?;

    let staged = restore::fresh_folder(&folder.join(staging::INCOMPLETE))?;
    staged.write_private(IDENTITY_FILE, signer.to_pkcs8().expose()).map_err(|error| failed(&error))?;
    restore::write_trust_document(&staged, &life, &keyring)?;
    copy_audit_log((folder, own.node()), &staged, &life, leaves, options.config.audit_reserve_bytes)?;
    restore::write_state(&staged, own.cluster(), &active, &life, &signer, &node.info.peer_address)?;
    Membership::new(own.cluster(), life.node, own.trust_domain).write(&staged).map_err(|error| failed(&error))?;
    restore::sync_tree(staged.path())?;
    staging::commit(folder).map_err(|error| failed(&error))?;
    let quarantined = life.state.quarantines().count() as u64;
    Ok(Recovered { node: life.node, generation: life.state.generation(), as_of: state.time(), quarantined, accounting })
}

/// Refuses to split a cluster of which a majority of the voters, counting this node, is still running.
fn check_quorum_is_lost(folder: &Folder, own: &Membership) -> Result<(), BackupError> {
    let members = read_members(folder).map_err(|error| failed(&error))?;
    let key = folder.read_private(IDENTITY_FILE).map_err(|error| failed(&error))?.map(SecretBytes::from_vec);
    let signer = key.and_then(|key| P256Signer::from_pkcs8(key.expose()).ok());
    let signer =
        signer.ok_or_else(|| failed(&format!("`{}` is missing or damaged", folder.join(IDENTITY_FILE).display())))?;
    let identity = Identity::self_signed(&signer, "chancery node", clock::now()).map_err(|error| failed(&error))?;
    let voters = members.all.iter().filter(|(id, _)| members.is_voter(**id));
    let probes = voters.map(|(id, member)| {
        let identity = &identity;
        async move { (*id == own.node() || is_running(identity, own, *id, member).await).then(|| id.to_string()) }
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

async fn is_running(identity: &Identity, own: &Membership, id: NodeId, member: &Member) -> bool {
    let Ok(channel) = join::dial_as(identity, member) else { return false };
    let names = Names { cluster: own.cluster(), from: own.node(), to: id };
    let mut client = MemberServiceClient::with_interceptor(channel, names);
    matches!(tokio::time::timeout(PROBE_TIMEOUT, client.hello(HelloRequest {})).await, Ok(Ok(_)))
}

/// Opens the node's seal. Returns the root keys and the type of the seal that opened.
fn unseal(
    folder: &Folder,
    own: &Membership,
    record: &SealRecord,
    config: &Config,
    shares: Vec<SecretBytes>,
) -> Result<(Vec<Root>, SealKind), BackupError> {
    let input = match &config.passphrase_file {
        _ if !shares.is_empty() => Brought::Shares(shares),
        Some(path) => Brought::Passphrase(formation::read_passphrase(path).map_err(BackupError::Refused)?),
        None if record.has("file") || record.has("pkcs11") => Brought::Nothing,
        None => {
            return Err(BackupError::Settings(format!(
                "this node's seal ({}) needs input: pass --share-file once for each share, or --seal-passphrase-file",
                record.kinds()
            )));
        }
    };
    let place = Place { folder, cluster: own.cluster(), token: config.token.as_ref() };
    let (opened, _) = recovery::open(record, place, &input).map_err(BackupError::Refused)?;
    let kind = SealKind::parse(opened.kind).ok_or_else(|| failed(&"seal.json names an unknown seal type"))?;
    Ok((opened.roots, kind))
}

/// Replays the node's log. Returns the state, and the cluster audit records of the entries after the snapshot.
fn read_state(
    folder: &Folder,
    own: &Membership,
    keyring: &Keyring,
    active: &Root,
) -> Result<(State, Vec<AuditLeaf>), BackupError> {
    let roots = keyring.roots();
    let others: Vec<&Root> =
        roots.iter().map(AsRef::as_ref).filter(|root: &&Root| root.epoch != active.epoch).collect();
    let envelope = StorageEnvelope::new(&others, active, own.node()).map_err(|error| failed(&error))?;
    let (mut machine, mut ends) = StateMachine::new(state::VERSION_NEWEST, keyring.unwrapped());
    let config = raft::Config::new(own.cluster(), own.node(), folder.path());
    raft::replay(&config, &mut machine, Arc::new(envelope)).map_err(|error| failed(&error))?;
    let leaves = std::iter::from_fn(|| ends.leaves.try_recv().ok()).collect();
    Ok((machine.snapshot().state, leaves))
}

/// Writes the cluster audit log of the new generation: the stored records, the replayed ones, and that of the recovery.
fn copy_audit_log(
    (source, old_node): (&Folder, NodeId),
    staged: &Folder,
    life: &Life,
    replayed: Vec<AuditLeaf>,
    reserve_bytes: u64,
) -> Result<(), BackupError> {
    let old = AuditStore::open(&source.join("audit"), old_node, &[], reserve_bytes).map_err(|error| failed(&error))?;
    let new = AuditStore::open(&staged.join("audit"), life.node, &[], reserve_bytes).map_err(|error| failed(&error))?;
    let expected = life.state.cluster_audit_head();
    let mut tail: Vec<Vec<u8>> = replayed.into_iter().map(|leaf| leaf.bytes).collect();
    tail.extend(life.record.clone());
    let stored = expected.size.saturating_sub(tail.len() as u64);
    let copied = Handle::current().block_on(async {
        let mut tail = tail.chunks(limits::PAGE_SIZE_MAX);
        let mut next = 0;
        while next < expected.size {
            let page = if next < stored {
                let count = usize::try_from(stored - next).unwrap_or(usize::MAX);
                old.leaves(LogName::Cluster, next, count).await.map_err(|error| failed(&error))?
            } else {
                tail.next().unwrap_or_default().to_vec()
            };
            if page.is_empty() {
                break;
            }
            let count = page.len() as u64;
            let receipt = new.append_cluster(next, page).await.map_err(|error| failed(&error))?;
            receipt.recorded().await.map_err(|error| failed(&error))?;
            next += count;
        }
        Ok::<(), BackupError>(())
    });
    let head = new.head(LogName::Cluster);
    old.close();
    new.close();
    copied?;
    if head != Some(expected) {
        return Err(failed(&"this node's copy of the cluster audit log is incomplete: use another node, or a backup"));
    }
    Ok(())
}

fn refused(reason: Reason, text: String) -> BackupError {
    BackupError::Refused(Refusal::new(reason, text))
}
