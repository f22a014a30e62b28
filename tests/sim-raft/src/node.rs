//! A simulated node: Raft on the simulated system, a request handler, and the periodic report that advances cluster
//! time.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raft::simulation::{checksum_cipher, purge_to_newest_snapshot, rng};
use raft::{Config, Member, PeerPortConfig, RaftHandle, Status};
use state::{Command, NodeCommand, NodeReport};
use tokio::sync::watch;
use turmoil::fs::shim::std::fs;
use turmoil::net::TcpListener;
use types::{ClusterId, NodeId, Principal, SpkiHash};

use crate::bugs::InjectedBug;
use crate::clocks::Clock;
use crate::fences::LeaseManager;
use crate::handler::{RequestHandler, info};
use crate::machine::SimMachine;
use crate::recorder::Recorder;
use crate::tls::NodeCredentials;
use crate::wire;
use crate::wire::{API_PORT, SimRequest, SimResponse};

/// ID of the simulated cluster.
pub(crate) const CLUSTER_ID: ClusterId = ClusterId([0xc1; 16]);
const PEER_PORT: u16 = 7_444;
const DATA_DIR: &str = "/data";
/// Snapshot threshold. It is small, so that a short run includes snapshots, purges, and nodes that join from a
/// snapshot.
const SNAPSHOT_LOG_BYTES: u64 = 8 * 1_024;

/// Watch channels through which the harness observes a running node between steps.
#[derive(Clone)]
pub(crate) struct NodeWatch {
    pub(crate) status: watch::Receiver<Arc<Status>>,
    pub(crate) states: watch::Receiver<Arc<raft::View<state::State>>>,
}

/// The parts of a node that persist across restarts.
#[derive(Clone)]
pub(crate) struct SimNode {
    pub(crate) node: NodeId,
    pub(crate) recorder: Recorder,
    pub(crate) clock: Clock,
    pub(crate) bug: Option<InjectedBug>,
    pub(crate) identity: NodeCredentials,
    pub(crate) keys: Arc<BTreeMap<NodeId, SpkiHash>>,
    pub(crate) watches: NodeWatches,
    /// If set, the newest snapshot is corrupted before the next start.
    pub(crate) corrupt_snapshot: Arc<AtomicBool>,
    /// Set when an injected disk failure prevented the start, so that the node is restarted.
    pub(crate) start_failed: Arc<AtomicBool>,
}

/// The watch channels of all running nodes. Clones share the same map.
#[derive(Clone, Default)]
pub(crate) struct NodeWatches(Arc<Mutex<BTreeMap<NodeId, NodeWatch>>>);

impl NodeWatches {
    pub(crate) fn get(&self, node: NodeId) -> Option<NodeWatch> {
        self.0.lock().get(&node).cloned()
    }

    pub(crate) fn remove(&self, node: NodeId) {
        self.0.lock().remove(&node);
    }

    fn insert(&self, node: NodeId, node_watch: NodeWatch) {
        self.0.lock().insert(node, node_watch);
    }
}

impl SimNode {
    /// Returns the address and key that peers use to reach this node.
    pub(crate) fn member(&self) -> Member {
        member(self.node, self.identity.spki)
    }

    /// Runs the node until its power is cut.
    pub(crate) async fn run(self) -> turmoil::Result {
        fs::create_dir_all(DATA_DIR)?;
        fs::sync_dir("/")?;
        if self.corrupt_snapshot.swap(false, Ordering::Relaxed) && corrupt_newest_snapshot()? {
            self.recorder.count("snapshots corrupted");
        }
        let raft = match self.open_raft().await {
            Ok(raft) => raft,
            // Startup purges a log that ends before the snapshot, so an injected disk failure can make it fail.
            Err(error) if error.to_string().contains("the simulated disk failed") => {
                self.start_failed.store(true, Ordering::Relaxed);
                return Ok(());
            }
            Err(error) => {
                self.recorder.record_violation(format!("{} failed to start: {error}", self.node));
                return Ok(());
            }
        };
        if self.bug == Some(InjectedBug::VoteNotSynced) {
            fs::write(Path::new(DATA_DIR).join("settled"), b"")?;
        }
        self.watches.insert(self.node, NodeWatch { status: raft.watch_status(), states: raft.watch_state() });
        tokio::spawn(self.clone().report_loop(raft.clone()));
        let fences = LeaseManager::new(self.node, raft.clone(), self.clock.clone(), self.bug);
        tokio::spawn(renew_lease_loop(fences.clone()));
        let handler = RequestHandler {
            node: self.node,
            member: self.member(),
            raft,
            clock: self.clock.clone(),
            process: rng::next_u64(),
            fences,
            bug: self.bug,
        };
        serve(handler).await
    }

    async fn open_raft(&self) -> Result<RaftHandle<SimMachine>, Box<dyn std::error::Error + Send + Sync>> {
        let mut config = Config::new(CLUSTER_ID, self.node, Path::new(DATA_DIR));
        config.snapshot_log_bytes_min = SNAPSHOT_LOG_BYTES;
        config.watermark_interval = Duration::from_millis(200);
        let listener = Arc::new(TcpListener::bind(("0.0.0.0", PEER_PORT)).await?);
        let identity = self.identity.clone();
        let keys = Arc::clone(&self.keys);
        // Peers that this node can fetch a snapshot from if its own are corrupt.
        let others = self.keys.iter().filter(|(node, _)| **node != self.node);
        let others = others.map(|(node, spki)| (*node, member(*node, *spki))).collect();
        let peer_config = PeerPortConfig {
            listener,
            server_tls: self.identity.server_config(keys.values().copied().collect()),
            client_tls: Arc::new(move |_, member: &Member| identity.client_config(member.spki)),
            spki_hasher: Arc::new(|certificate| ca::spki_hash_of_cert(certificate).ok()),
            trust: Arc::new(move |node, spki| keys.get(&node) == Some(spki)),
            routes: tonic::service::Routes::default(),
            authenticator: Arc::new(AcceptAllPeers),
            known_members: raft::Members { all: others, ..raft::Members::default() },
        };
        let machine = SimMachine::new(self.node, self.recorder.clone(), self.bug);
        Ok(RaftHandle::open(config, machine, checksum_cipher(), peer_config).await?)
    }

    /// Reports this node's clock to the leader about once a second.
    async fn report_loop(self, raft: RaftHandle<SimMachine>) {
        loop {
            tokio::time::sleep(Duration::from_millis(700) + rng::duration_below(Duration::from_millis(600))).await;
            if self.bug == Some(InjectedBug::PurgeTooEarly) {
                let _ = purge_to_newest_snapshot(&raft).await;
            }
            let Some(leader) = raft.leader() else { continue };
            let report = NodeReport {
                node: self.node,
                clock: self.clock.now(),
                is_clock_unset: false,
                audit_size: 0,
                audit_root: [0; 32],
                api_address: info(self.node).api_address,
                max_version: state::VERSION_NEWEST,
                serves_bundle: false,
                state_hash: None,
            };
            let command = Box::new(Command::Node(NodeCommand::Report(report)));
            let message = SimRequest::Propose { actor: Principal::Node(self.node), command };
            let _ = wire::call(leader, &message, Duration::from_secs(1)).await;
        }
    }
}

fn member(node: NodeId, spki: SpkiHash) -> Member {
    Member { address: format!("{}:{PEER_PORT}", wire::host_name(node)), spki }
}

/// Renews the lease after about a third of its duration.
async fn renew_lease_loop(fences: LeaseManager) {
    loop {
        fences.renew().await;
        tokio::time::sleep(Duration::from_millis(800) + rng::duration_below(Duration::from_millis(400))).await;
    }
}

async fn serve(handler: RequestHandler) -> turmoil::Result {
    let listener = TcpListener::bind(("0.0.0.0", API_PORT)).await?;
    loop {
        let (mut stream, _) = listener.accept().await?;
        let handler = handler.clone();
        tokio::spawn(async move {
            if let Ok(message) = wire::receive::<SimRequest>(&mut stream).await {
                let response: SimResponse = handler.handle(message).await;
                let _ = wire::send(&mut stream, &response).await;
            }
        });
    }
}

/// Flips a bit in the newer of two snapshots. Returns `false` unless there are exactly two.
fn corrupt_newest_snapshot() -> std::io::Result<bool> {
    let dir = Path::new(DATA_DIR).join("raft").join("snapshots");
    if !fs::exists(&dir) {
        return Ok(false);
    }
    let paths: BTreeSet<PathBuf> =
        fs::read_dir(&dir)?.filter_map(|entry| entry.ok().map(|entry| entry.path())).collect();
    let snapshots: Vec<&PathBuf> =
        paths.iter().filter(|path| path.extension().is_some_and(|extension| extension == "snapshot")).collect();
    let [_, newest] = snapshots.as_slice() else { return Ok(false) };
    let mut bytes = fs::read(newest)?;
    let offset = usize::try_from(rng::next_below(bytes.len() as u64)).unwrap_or(0);
    if let Some(byte) = bytes.get_mut(offset) {
        *byte ^= 1 << rng::next_below(8);
    }
    fs::write(newest, &bytes)?;
    fs::OpenOptions::new().write(true).open(newest)?.sync_all()?;
    Ok(true)
}

/// Peer authentication that accepts any peer with a node's TLS key. The simulation does not model stolen keys.
struct AcceptAllPeers;

impl raft::PeerAuthenticator for AcceptAllPeers {
    fn prove(&self, _: NodeId) -> String {
        "simulated".to_owned()
    }

    fn verify(&self, _: NodeId, proof: &str) -> bool {
        proof == "simulated"
    }
}
