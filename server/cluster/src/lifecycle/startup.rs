//! Starts an unsealed node from its root keys: restores Raft, verifies the audit log against the head committed to
//! Raft, and spawns the background tasks.

use std::sync::Arc;

use audit::{Head, LogName};
use audit_store::AuditStore;
use axum::response::IntoResponse;
use kernel::common::locals::Locals;
use kernel::common::node_file::{Membership, read_members};
use kernel::controllers::audit_recorder::AuditRecorder;
use kernel::keystore::ca_keys::CaKeyStore;
use kernel::keystore::keyring::Keyring;
use kernel::keystore::root_key::Root;
use kernel::node::Node;
use kernel::node::peer_auth::RootKeyAuthenticator;
use kernel::node::state_machine::{MachineChannels, StateMachine};
use kernel::node::unsealed::{UnsealedNode, UnsealedParts};
use raft::{Config, Members, PeerPortConfig, RaftHandle};
use rustls::pki_types::CertificateDer;
use tokio_util::task::AbortOnDropHandle;
use transport::tls::{self, PinSet, PinnedClientVerifier, PinnedServerVerifier};
use types::{NodeId, SpkiHash};

use crate::peer_discovery::DiscoveredPeers;
use crate::seal::{SealError, SealRecord, SealStore};
use crate::storage_cipher::StorageCipher;

/// An error starting a node after its root keys were decrypted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartupError {
    /// Raft failed to start.
    #[error(transparent)]
    Raft(#[from] raft::OpenError),
    /// The Raft log of a node that has run Raft is missing.
    #[error("this {role} has lost its Raft log, including {lost}")]
    LogLost { role: &'static str, lost: &'static str },
    /// The audit log cannot be read or does not match the head committed to Raft.
    #[error(transparent)]
    Audit(#[from] audit_store::OpenError),
    /// The node's authority keys cannot be loaded.
    #[error(transparent)]
    Authority(#[from] kernel::keystore::ca_keys::CaKeyStoreError),
    /// Memory for keys cannot be locked.
    #[error("cannot lock memory for keys: {0}")]
    Memory(#[from] crypto::locked::LockError),
    /// The node was unsealed with shares that the cluster has since replaced.
    #[error(
        "the shares that unsealed this node do not unlock the active root key {0}: they were replaced by \
         `chancery seal rekey`, so use the new shares"
    )]
    OldShares(u32),
    /// seal.json cannot be read or lacks the active root key.
    #[error(transparent)]
    Seal(#[from] SealError),
    /// The data directory cannot be accessed.
    #[error(transparent)]
    DataDir(#[from] kernel::common::data_dir::DataDirError),
    /// TLS could not be set up.
    #[error("TLS: {0}")]
    Tls(#[from] rustls::Error),
}

/// What Raft was started with, for the controllers that keep it current.
#[derive(Clone)]
pub(crate) struct RaftResources {
    pub(crate) storage_cipher: Arc<StorageCipher>,
    pub(crate) discovered_peers: Arc<DiscoveredPeers>,
    pub(crate) seals: Arc<SealStore>,
    pub(crate) members: tokio::sync::watch::Receiver<Members>,
}

/// A node on which only Raft has started. A node that initializes a cluster commits the first entry at this stage.
pub(crate) struct StartedRaft {
    pub(crate) raft: RaftHandle<StateMachine>,
    pub(crate) keyring: Arc<Keyring>,
    storage_cipher: Arc<StorageCipher>,
    discovered_peers: Arc<DiscoveredPeers>,
    record: SealRecord,
    membership: Membership,
    channels: MachineChannels,
}

/// Starts Raft, with storage encrypted under `roots`. seal.json determines which of the root keys is active.
///
/// # Errors
/// Fails if a file is damaged, in use, or belongs to another node or cluster.
pub(crate) async fn start_raft(
    node: &Arc<Node>,
    membership: Membership,
    roots: Vec<Root>,
) -> Result<StartedRaft, StartupError> {
    let cluster = membership.cluster();
    let id = membership.node();
    let record = crate::seal::read(&node.data_dir)?.ok_or(SealError::UnsealFailed)?;
    let active = record.active_epoch();
    let active_root = roots.iter().find(|root| root.epoch == active).ok_or(SealError::UnsealFailed)?;
    let others: Vec<&Root> = roots.iter().filter(|root| root.epoch != active).collect();
    let storage_cipher = Arc::new(StorageCipher::new(&others, active_root, id)?);
    let keyring = Arc::new(Keyring::new(cluster, roots).with_hsm(node.config.hsm.clone()));
    let (machine, channels) = StateMachine::new(Some(id), node.config.versions, keyring.key_cache());
    let seed_members = read_members(&node.data_dir)?;
    node.pins.replace(seed_members.all.values().map(|member| member.spki));
    let config = Config {
        heartbeat_interval: node.config.raft.heartbeat_interval,
        election_timeout_min: node.config.raft.election_timeout / 2,
        election_timeout_max: node.config.raft.election_timeout,
        ..Config::new(cluster, id, node.data_dir.path())
    };
    let authenticator = Arc::new(RootKeyAuthenticator { node_id: id, keyring: Arc::clone(&keyring) });
    let discovered_peers = Arc::new(DiscoveredPeers::new(seed_members.clone()));
    let peering = peering(node, seed_members.clone(), Arc::clone(&discovered_peers), authenticator)?;
    let raft =
        RaftHandle::open(config, machine, Arc::clone(&storage_cipher) as Arc<dyn raft::RecordCipher>, peering).await?;
    for (peer, member) in &seed_members.all {
        raft.peer_addresses().get_or_set(*peer, &member.address);
    }
    raft.peer_addresses().set(id, node.peer_address.clone());
    Ok(StartedRaft { raft, keyring, storage_cipher, discovered_peers, record, membership, channels })
}

impl StartedRaft {
    /// Verifies the audit log against the head committed to Raft, spawns the background tasks, and returns the unsealed
    /// node.
    ///
    /// # Errors
    /// Fails if the audit log is shorter than its committed head, the active root key is missing, or the CA keys cannot
    /// be loaded.
    pub(crate) async fn finish(
        self,
        node: &Arc<Node>,
        audit: audit_store::PartialAuditStore,
    ) -> Result<Arc<UnsealedNode>, StartupError> {
        let Self { raft, keyring, storage_cipher, discovered_peers, record, membership, channels } = self;
        let cluster = membership.cluster();
        let id = membership.node();
        check_active_root_key(&raft, &keyring)?;
        let locals = Locals::default();
        let audit = finish_audit(audit, &raft, id, node.app.audit_observer(&locals)).await?;
        let ca_keys = open_ca_keys(node, &keyring, &record, cluster, id)?;
        let seals = Arc::new(SealStore::new(Arc::clone(&node.data_dir), &node.config, record));
        locals.get_or_init(|| Arc::clone(&seals));
        let MachineChannels { leaves, durable_leaves, members, log_tail } = channels;
        locals.get_or_init(|| RaftResources {
            storage_cipher: Arc::clone(&storage_cipher),
            discovered_peers: Arc::clone(&discovered_peers),
            members: members.clone(),
            seals: Arc::clone(&seals),
        });
        let unsealed =
            UnsealedNode::new(node, UnsealedParts { membership, raft, keyring, ca_keys, audit, log_tail, locals });
        kernel::controllers::spawn(
            node,
            &unsealed,
            AuditRecorder { unsealed: Arc::clone(&unsealed), leaves, durable_leaves },
        );
        node.app.spawn_controllers(node, &unsealed);
        Ok(unsealed)
    }
}

/// Completes startup. On failure, shuts down Raft, because a node that cannot serve must not vote.
pub(crate) async fn finish_or_stop(
    node: &Arc<Node>,
    started: StartedRaft,
    audit: Result<audit_store::PartialAuditStore, StartupError>,
) -> Result<Arc<UnsealedNode>, StartupError> {
    let raft = started.raft.clone();
    let finished = async { started.finish(node, audit?).await };
    match finished.await {
        Ok(unsealed) => Ok(unsealed),
        Err(error) => {
            raft.shutdown().await;
            Err(error)
        }
    }
}

/// Checks that the keyring has the root key that is active in the local state. The root key rotation task repeats the
/// check as the node catches up.
fn check_active_root_key(raft: &RaftHandle<StateMachine>, keyring: &Keyring) -> Result<(), StartupError> {
    let view = raft.state();
    let active = view.state.state.root_keys().and_then(|row| Some((row.epoch, row.id?)));
    match active {
        // A lagging state may name a past root key that was already discarded, so fail only if the active key is newer
        // than all of ours.
        Some((epoch, id))
            if keyring.find_root_key(epoch, id).is_none()
                && keyring.roots().last().is_some_and(|newest| newest.epoch < epoch) =>
        {
            Err(StartupError::OldShares(epoch))
        }
        _ => Ok(()),
    }
}

fn open_ca_keys(
    node: &Arc<Node>,
    keyring: &Keyring,
    record: &SealRecord,
    cluster: types::ClusterId,
    id: NodeId,
) -> Result<CaKeyStore, StartupError> {
    let roots = keyring.roots();
    let active = record.active_epoch();
    let active = roots.iter().find(|root| root.epoch == active).ok_or(SealError::UnsealFailed)?;
    Ok(CaKeyStore::open(&node.data_dir, &roots, active, cluster, id)?)
}

/// Runs the part of opening the audit store that does not depend on Raft.
///
/// This creates the audit directory, which marks a node as having served a cluster. `init` must therefore call it only
/// after writing `node.json`.
pub(crate) async fn begin_audit(node: &Arc<Node>, id: NodeId) -> Result<audit_store::PartialAuditStore, StartupError> {
    let dir = node.data_dir.join("audit");
    let audit = &node.config.audit;
    let sizes = audit_store::DiskSizes { reserve_bytes: audit.reserve_bytes, budget_bytes: audit.max_bytes };
    Ok(run_blocking(move || audit_store::PartialAuditStore::begin(&dir, id, sizes)).await?)
}

/// Finishes opening the audit store, which must contain every record covered by the committed head in the local state.
async fn finish_audit(
    partial: audit_store::PartialAuditStore,
    raft: &RaftHandle<StateMachine>,
    id: NodeId,
    observer: audit_store::Observer,
) -> Result<AuditStore, StartupError> {
    let own_log = LogName::Node(id);
    // Only this node's own log is checked. Replay from the last snapshot rebuilds the cluster log.
    let committed: Vec<Head> =
        raft.state().state.state.audit_heads().into_iter().filter(|head| head.log == own_log).collect();
    Ok(run_blocking(move || partial.finish(&committed, Some(observer))).await?)
}

async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(panic) => std::panic::resume_unwind(panic.into_panic()),
    }
}

/// Builds the peer port configuration: mutual TLS with this node's key and the pinned keys of its peers.
fn peering(
    node: &Arc<Node>,
    seed: Members,
    discovered_peers: Arc<DiscoveredPeers>,
    authenticator: Arc<RootKeyAuthenticator>,
) -> Result<PeerPortConfig, StartupError> {
    let slot = transport::tls::CertificateSlot::new(&node.identity);
    let server_tls = tls::server_config(slot, PinnedClientVerifier::new(node.pins.clone()))?;
    let identity = node.identity.clone();
    let pins = node.pins.clone();
    // Each peer gets a TLS configuration that pins its key. `fallback` accepts no key and should never be needed: if it
    // can be built, so can the per-peer configurations.
    let fallback = Arc::new(tls::client_config(&identity, PinnedServerVerifier::new(PinSet::new([])))?);
    let client_tls = move |_: NodeId, service: &raft::Member| {
        let pinned = PinnedServerVerifier::new(PinSet::new([service.spki]));
        tls::client_config(&identity, pinned).map_or_else(|_| Arc::clone(&fallback), Arc::new)
    };
    Ok(PeerPortConfig {
        listener: Arc::clone(&node.peer_listener),
        server_tls: Arc::new(server_tls),
        client_tls: Arc::new(client_tls),
        spki_hasher: Arc::new(peer_key_hash),
        known_members: seed,
        // Accept a discovered peer unless its key has since been unpinned.
        trust: Arc::new(move |id, spki| pins.contains(spki) && discovered_peers.contains(id, spki)),
        authenticator,
        routes: on_current_runtime(node.app.peer_routes(node)),
    })
}

/// The calls that carry leases, fences and node reports. They do little but wait for Raft, and must not queue behind
/// the calls of clients: a node that loses its lease sends all its clients to the other nodes, and overloads them too.
const PRIORITY_CALLS: [&str; 3] = [
    "/chancery.member.v1.MemberService/AwaitApplied",
    "/chancery.member.v1.MemberService/Propose",
    "/chancery.member.v1.MemberService/RenewLease",
];

/// Runs the handlers of `routes` on the current runtime, so that they do not occupy the Raft threads that serve the
/// peer port. The [`PRIORITY_CALLS`] stay on those threads.
fn on_current_runtime(routes: tonic::service::Routes) -> tonic::service::Routes {
    let runtime = tokio::runtime::Handle::current();
    let middleware = move |request: axum::extract::Request, next: axum::middleware::Next| {
        let runtime = runtime.clone();
        async move {
            if PRIORITY_CALLS.contains(&request.uri().path()) {
                return next.run(request).await;
            }
            let task = AbortOnDropHandle::new(runtime.spawn(next.run(request)));
            task.await.unwrap_or_else(|_| axum::http::StatusCode::INTERNAL_SERVER_ERROR.into_response())
        }
    };
    routes.into_axum_router().layer(axum::middleware::from_fn(middleware)).into()
}

/// Returns the hash of the public key in a peer's certificate.
pub(crate) fn peer_key_hash(certificate: &CertificateDer<'_>) -> Option<SpkiHash> {
    ca::spki_hash_of_cert(certificate).ok()
}
