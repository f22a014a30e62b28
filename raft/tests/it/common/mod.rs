//! Test helpers that run nodes in one process, with mTLS over loopback sockets, a real AEAD cipher and a simple state
//! machine.
#![allow(unreachable_pub, reason = "tests/sim-raft also uses the `tls` module")]
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing, reason = "test helpers")]

pub mod proxy;
pub mod tls;

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crypto::sign::P256Signer;
use raft::{
    Config, FileKind, Machine, Member, Members, OpenError, PeerAuthenticator, PeerPortConfig, RaftHandle,
    RecordAuthError, RecordCipher, Role,
};
use tokio::net::TcpListener;
use types::{ClusterId, NodeId, SpkiHash};

pub const CLUSTER: ClusterId = ClusterId([0xc1; 16]);
/// Time limit that only ends a hang.
pub const TIMEOUT: Duration = Duration::from_secs(90);

/// AES-256-GCM with a fixed key and random nonces, which is safe for the few records in a test.
pub struct TestCipher(crypto::aead::Key);

impl TestCipher {
    pub fn with_key(key: u8) -> Arc<dyn RecordCipher> {
        Arc::new(Self(crypto::aead::Key::new(&[key; 32])))
    }
}

impl RecordCipher for TestCipher {
    fn encrypt(&self, _: FileKind, aad: &[u8], plaintext: &[u8]) -> Vec<u8> {
        let nonce: [u8; 12] = crypto::entropy::array();
        let mut ciphertext = nonce.to_vec();
        self.0.seal_into(nonce, aad, plaintext, &mut ciphertext).unwrap();
        ciphertext
    }

    fn decrypt(&self, _: FileKind, aad: &[u8], ciphertext: &[u8]) -> Result<Vec<u8>, RecordAuthError> {
        let (nonce, body) = ciphertext.split_first_chunk::<12>().ok_or(RecordAuthError)?;
        let mut plaintext = Vec::new();
        self.0.open_into(*nonce, aad, body, &mut plaintext).map_err(|_| RecordAuthError)?;
        Ok(plaintext)
    }
}

/// Parses a line of the form `until PATH`. Writing a snapshot that contains such a line blocks until the file exists.
fn parse_wait_path(line: &[u8]) -> Option<&Path> {
    line.strip_prefix(b"until ").and_then(|path| str::from_utf8(path).ok()).map(Path::new)
}

/// A state machine that stores every payload in order and replies with their count.
#[derive(Default)]
pub struct LineMachine {
    lines: Arc<Vec<Vec<u8>>>,
    after_restore: Option<Box<dyn Fn() + Send + Sync>>,
}

impl LineMachine {
    /// Returns a machine that calls `hook` each time it has read a snapshot.
    pub fn with_restore_hook(hook: impl Fn() + Send + Sync + 'static) -> Self {
        Self { after_restore: Some(Box::new(hook)), ..Self::default() }
    }
}

impl Machine for LineMachine {
    type Snapshot = Arc<Vec<Vec<u8>>>;

    fn apply(&mut self, _: u64, payload: &[u8]) -> Vec<u8> {
        let lines = Arc::make_mut(&mut self.lines);
        lines.push(payload.to_vec());
        lines.len().to_string().into_bytes()
    }

    fn on_membership_applied(&mut self, _: u64, _: &Members) {}

    fn snapshot(&self) -> Self::Snapshot {
        Arc::clone(&self.lines)
    }

    fn write_snapshot(lines: &Self::Snapshot, out: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        for line in lines.iter() {
            while parse_wait_path(line).is_some_and(|path| !path.exists()) {
                std::thread::sleep(Duration::from_millis(1));
            }
            out(&u32::try_from(line.len()).unwrap().to_be_bytes())?;
            out(line)?;
        }
        Ok(())
    }

    fn read_snapshot(&mut self, input: &mut dyn Read) -> io::Result<()> {
        let mut lines = Vec::new();
        let mut length = [0; 4];
        loop {
            match input.read_exact(&mut length) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => break,
                Err(error) => return Err(error),
            }
            let mut line = vec![0; usize::try_from(u32::from_be_bytes(length)).unwrap()];
            input.read_exact(&mut line)?;
            lines.push(line);
        }
        self.lines = Arc::new(lines);
        if let Some(hook) = &self.after_restore {
            hook();
        }
        Ok(())
    }
}

/// The parts of a node that survive a restart: its key, listener and data directory.
pub struct TestNode {
    pub id: NodeId,
    pub credentials: tls::NodeCredentials,
    pub listener: Arc<TcpListener>,
    pub dir: tempfile::TempDir,
    pub cluster: ClusterId,
    pub storage_key: u8,
}

impl TestNode {
    pub async fn new(id: u64) -> Self {
        crypto::tls::install_provider();
        Self {
            id: NodeId(id),
            credentials: tls::NodeCredentials::new(&P256Signer::generate()),
            listener: Arc::new(TcpListener::bind("127.0.0.1:0").await.unwrap()),
            dir: tempfile::tempdir().unwrap(),
            cluster: CLUSTER,
            storage_key: 7,
        }
    }

    pub fn member(&self) -> Member {
        Member { address: self.listener.local_addr().unwrap().to_string(), spki: self.credentials.spki }
    }

    pub fn config(&self) -> Config {
        let mut config = Config::new(self.cluster, self.id, self.dir.path());
        // Use a longer timeout, because the test machine may have only two busy cores.
        config.election_timeout_min = Duration::from_millis(600);
        config.election_timeout_max = Duration::from_millis(1_000);
        config.watermark_interval = Duration::from_millis(50);
        // Tests trigger snapshots explicitly.
        config.snapshot_log_bytes_min = u64::MAX;
        config
    }

    pub fn peer_config(&self, known_keys: &KnownKeys) -> PeerPortConfig {
        let trusted = known_keys.clone();
        let credentials = self.credentials.clone();
        PeerPortConfig {
            listener: Arc::clone(&self.listener),
            server_tls: self.credentials.server_config(known_keys.keys()),
            client_tls: Arc::new(move |_, member: &Member| credentials.client_config(member.spki)),
            spki_hasher: Arc::new(|certificate| ca::spki_hash_of_cert(certificate).ok()),
            trust: Arc::new(move |id, spki| trusted.0.get(&id) == Some(spki)),
            authenticator: Arc::new(SharedSecret(self.storage_key)),
            known_members: Members::default(),
            routes: tonic::service::Routes::default(),
        }
    }

    pub async fn try_open(&self, known_keys: &KnownKeys) -> Result<RaftHandle<LineMachine>, OpenError> {
        self.open_with(self.config(), known_keys).await
    }

    pub async fn open_with(
        &self,
        config: Config,
        known_keys: &KnownKeys,
    ) -> Result<RaftHandle<LineMachine>, OpenError> {
        RaftHandle::open(
            config,
            LineMachine::default(),
            TestCipher::with_key(self.storage_key),
            self.peer_config(known_keys),
        )
        .await
    }

    pub async fn open_with_members(
        &self,
        config: Config,
        known_keys: &KnownKeys,
        known_members: Members,
    ) -> Result<RaftHandle<LineMachine>, OpenError> {
        let peer_config = PeerPortConfig { known_members, ..self.peer_config(known_keys) };
        RaftHandle::open(config, LineMachine::default(), TestCipher::with_key(self.storage_key), peer_config).await
    }

    pub async fn open(&self, known_keys: &KnownKeys) -> RaftHandle<LineMachine> {
        self.try_open(known_keys).await.unwrap()
    }

    /// Opens the node, forms a single-node cluster and waits until it is the leader.
    pub async fn start_single_node(&self) -> RaftHandle<LineMachine> {
        let handle = self.open(&KnownKeys::from_nodes([self])).await;
        handle.initialize(self.member(), TIMEOUT).await.unwrap();
        wait_until_leader(&handle).await;
        handle
    }

    pub fn log_dir(&self) -> PathBuf {
        self.config().dir.join("log")
    }

    pub fn snapshots(&self) -> Vec<PathBuf> {
        list_files(&self.config().dir.join("snapshots"))
    }
}

/// Replaces the server's root key proof. Nodes with the same storage key trust each other.
pub struct SharedSecret(pub u8);

impl PeerAuthenticator for SharedSecret {
    fn prove(&self, _: NodeId) -> String {
        self.0.to_string()
    }

    fn verify(&self, _: NodeId, proof: &str) -> bool {
        proof == self.0.to_string()
    }
}

/// Node keys that TLS and peer admission trust before they appear in the membership.
#[derive(Clone)]
pub struct KnownKeys(Arc<BTreeMap<NodeId, SpkiHash>>);

impl KnownKeys {
    pub fn from_nodes<'s>(nodes: impl IntoIterator<Item = &'s TestNode>) -> Self {
        Self(Arc::new(nodes.into_iter().map(|node| (node.id, node.credentials.spki)).collect()))
    }

    pub fn keys(&self) -> Vec<SpkiHash> {
        self.0.values().copied().collect()
    }
}

/// Starts a cluster of three voters. The first node is the leader, and the only candidate.
pub async fn start_three_voters() -> (Vec<TestNode>, KnownKeys, Vec<RaftHandle<LineMachine>>) {
    let nodes = vec![TestNode::new(1).await, TestNode::new(2).await, TestNode::new(3).await];
    let known_keys = KnownKeys::from_nodes(&nodes);
    let mut handles = Vec::new();
    for node in &nodes {
        handles.push(node.open(&known_keys).await);
    }
    set_candidate(&handles, NodeId(1));
    handles[0].initialize(nodes[0].member(), TIMEOUT).await.unwrap();
    wait_until_leader(&handles[0]).await;
    for node in &nodes[1..] {
        handles[0].add_learner(node.id, node.member(), TIMEOUT).await.unwrap();
        handles[0].promote(node.id, TIMEOUT).await.unwrap();
    }
    (nodes, known_keys, handles)
}

/// Lets only node `id` start an election on its own. Otherwise a leader whose threads stall for two seconds is
/// replaced, and of two candidates, the first winner can be deposed at once.
pub fn set_candidate<'h>(handles: impl IntoIterator<Item = &'h RaftHandle<LineMachine>>, id: NodeId) {
    for handle in handles {
        handle.set_elections_enabled(handle.status().node == id);
    }
}

/// Waits until one of the nodes is the leader, and returns it.
pub async fn wait_for_any_leader<'h>(
    handles: impl IntoIterator<Item = &'h RaftHandle<LineMachine>>,
) -> &'h RaftHandle<LineMachine> {
    let waits = handles.into_iter().map(|handle| {
        Box::pin(async move {
            wait_until_leader(handle).await;
            handle
        })
    });
    tokio::time::timeout(TIMEOUT, futures::future::select_all(waits)).await.expect("timed out waiting for a leader").0
}

pub async fn wait_until_leader(handle: &RaftHandle<LineMachine>) {
    let mut status = handle.watch_status();
    let elected = status.wait_for(|status| status.role == Role::Leader);
    let _ = tokio::time::timeout(TIMEOUT, elected).await.expect("timed out waiting for the node to become leader");
}

pub async fn wait_until(description: &str, condition: impl Fn() -> bool) {
    let poll = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    assert!(tokio::time::timeout(TIMEOUT, poll).await.is_ok(), "timed out waiting until {description}");
}

/// Sequentially proposes `count` lines that start with `prefix`.
pub async fn propose_lines(handle: &RaftHandle<LineMachine>, prefix: &str, count: usize) {
    for n in 0..count {
        handle.propose(format!("{prefix} {n}").into_bytes(), TIMEOUT).await.unwrap();
    }
}

pub fn lines(handle: &RaftHandle<LineMachine>) -> Vec<String> {
    handle.state().state.iter().map(|line| String::from_utf8_lossy(line).into_owned()).collect()
}

pub fn list_files(dir: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}
