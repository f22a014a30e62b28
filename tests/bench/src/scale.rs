//! Measures a node with many keys: startup time, memory, and how long a snapshot write delays the applying of Raft log
//! entries. Each result is compared with the target for one million keys.
//!
//! One Raft node runs in this process with real, encrypted and synced files. Only Raft and the state machine are
//! involved, not the rest of the server.

use std::ffi::OsStr;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crypto::aead::Key;
use crypto::sign::P256Signer;
use launcher::now;
use parking_lot::Mutex;
use raft::{Config, FileKind, Machine, Member, Members, PeerPortConfig, RaftHandle, RecordAuthError, RecordCipher};
use serde::{Deserialize, Serialize};
use state::limits::SNAPSHOT_LOG_BYTES_MIN;
use state::{
    ClusterCommand, Command, Entry, KeyCommand, NamespaceCommand, NamespaceSettings, NewCluster, NodeInfo, Proposal,
    State,
};
use tokio::net::TcpListener;
use transport::tls::{
    CertificateSlot, Identity, PinSet, PinnedClientVerifier, PinnedServerVerifier, client_config, server_config,
};
use types::{
    ClusterId, KeyId, KeyName, Millis, NamespaceName, NodeId, OperatorName, Principal, SpkiHash, Time, TrustDomain,
};

use crate::child::{Child, send_to_parent};
use crate::report::{Row, median};
use crate::usage::Usage;
use crate::{BenchConfig, BoxError};

/// Performance targets for one million keys.
const PAUSE_MS_MAX: f64 = 50.0;
const STARTUP_S_MAX: f64 = 2.5;
const MEMORY_MIB_MAX: f64 = 2_048.0;

const CLUSTER: ClusterId = ClusterId([7; 16]);
const NODE: NodeId = NodeId(1);
const TIMEOUT: Duration = Duration::from_secs(60);
/// Concurrent updates while the snapshot is written.
const IN_FLIGHT: usize = 16;
/// How long pauses are still measured after the obsolete snapshot is gone, in measurement windows. A virtual disk can
/// stall some seconds after blocks were freed.
const WINDOWS_AFTER_REMOVAL: u32 = 3;
/// Concurrent updates while the log is being filled.
const FILL_IN_FLIGHT: usize = 256;
/// Number of snapshots that a node keeps.
const RETAINED_SNAPSHOTS: usize = 2;
/// Bytes that the log adds to each command: the proposal, the Raft log ID, encryption and framing.
const ENTRY_OVERHEAD_BYTES: u64 = 64;

/// Runs the benchmark with `keys` keys in a subdirectory of `dir`.
pub(crate) async fn compare(dir: &Path, keys: usize, bench_config: BenchConfig) -> Result<Vec<Row>, BoxError> {
    let dir = dir.join("scale");
    let pauses = measure_apply_pauses(&dir, keys, bench_config).await?;
    let mut startup = Vec::new();
    for _ in 0..bench_config.runs {
        let numbers = [keys as u64, pauses.index, pauses.index_offset].map(|number| number.to_string());
        let arguments = [OsStr::new("open-scale"), dir.as_os_str()].into_iter().chain(numbers.iter().map(OsStr::new));
        let mut child = Child::start(arguments)?;
        startup.push(child.read_json::<StartupReport>().await?);
        child.stop().await?;
    }
    if !startup.iter().all(|startup| startup.complete) {
        return Err("the state was incomplete after a restart".into());
    }
    let seconds = median(startup.iter().map(|startup| startup.seconds));
    let memory = startup.iter().map(|startup| startup.peak_mib).fold(0.0, f64::max);
    let row = |name: &str, value: f64, unit, baseline: &str, baseline_value: f64| Row {
        name: format!("{name}, {keys} keys"),
        value,
        unit,
        baseline: baseline.to_owned(),
        baseline_value,
        ratio: baseline_value / value,
    };
    let startup_label = format!("startup from a snapshot and {} log entries", pauses.log_entries);
    Ok(vec![
        row("longest apply pause during a snapshot", pauses.with_snapshot, "ms", "limit", PAUSE_MS_MAX),
        row(
            "longest apply pause during a snapshot",
            pauses.with_snapshot,
            "ms",
            "without a snapshot",
            pauses.without_snapshot,
        ),
        row(&startup_label, seconds, "s", "limit", STARTUP_S_MAX),
        row("peak memory after startup", memory, "MiB resident", "limit", MEMORY_MIB_MAX),
    ])
}

/// Child process entry point: starts a Raft node from `dir` and reports the time and memory used.
pub(crate) async fn open(dir: &Path, keys: usize, index: u64, index_offset: u64) -> Result<(), BoxError> {
    // A node turns huge pages off too.
    nix::sys::prctl::set_thp_disable(true)?;
    let start = Instant::now();
    let node = LocalNode::new().await?;
    let machine = BenchMachine { index_offset, ..BenchMachine::default() };
    let handle = node.open(dir, machine).await?;
    let seconds = start.elapsed().as_secs_f64();
    // Reading the snapshot already verified its hash over all rows. Checking the last key and the log index is enough
    // to confirm that this is the expected state.
    let last = key_name(keys.saturating_sub(1))?;
    let state = &handle.state().state.0;
    let complete = state.index() == index && state.key(&NamespaceName::default_namespace(), &last).is_some();
    let peak_mib = Usage::now()?.peak_kib as f64 / 1_024.0;
    send_to_parent(&StartupReport { seconds, peak_mib, complete })?;
    handle.shutdown().await;
    Ok(())
}

#[derive(Serialize, Deserialize)]
struct StartupReport {
    seconds: f64,
    peak_mib: f64,
    complete: bool,
}

/// The longest pauses between two applied Raft log entries under load, in milliseconds, and the final state of the Raft
/// log.
struct ApplyPauses {
    with_snapshot: f64,
    without_snapshot: f64,
    /// Number of updates after the last snapshot.
    log_entries: u64,
    /// Index of the last entry.
    index: u64,
    /// See [`BenchMachine::index_offset`].
    index_offset: u64,
}

async fn measure_apply_pauses(dir: &Path, keys: usize, bench_config: BenchConfig) -> Result<ApplyPauses, BoxError> {
    let gap_tracker = Arc::new(GapTracker::default());
    let machine = BenchMachine { gaps: Arc::clone(&gap_tracker), ..BenchMachine::with_keys(keys)? };
    let index_offset = machine.index_offset;
    let node = LocalNode::new().await?;
    let handle = node.open(dir, machine).await?;
    handle.initialize(node.member(), TIMEOUT).await?;
    let mut with_snapshot = 0.0_f64;
    let mut without_snapshot = 0.0_f64;
    for round in 0..bench_config.runs {
        let stop = tokio_util::sync::CancellationToken::new();
        let load: Vec<_> = (0..IN_FLIGHT)
            .map(|n| tokio::spawn(update_keys(handle.clone(), keys, round * IN_FLIGHT + n, stop.clone())))
            .collect();
        // Warm up before measuring.
        tokio::time::sleep(bench_config.window / 4).await;
        gap_tracker.reset();
        tokio::time::sleep(bench_config.window).await;
        without_snapshot = without_snapshot.max(gap_tracker.longest_ms());
        gap_tracker.reset();
        handle.trigger_snapshot(TIMEOUT).await?;
        stop.cancel();
        for task in load {
            task.await??;
        }
        update_during_removal(&handle, dir, keys, bench_config.window * WINDOWS_AFTER_REMOVAL).await?;
        with_snapshot = with_snapshot.max(gap_tracker.longest_ms());
    }
    let log_entries = fill_log(&handle, keys).await?;
    let index = handle.state().state.0.index();
    handle.shutdown().await;
    Ok(ApplyPauses { with_snapshot, without_snapshot, log_entries, index, index_offset })
}

/// Updates keys one at a time until the obsolete snapshot has been gone for `extra`. The node frees a large snapshot
/// over many seconds, and a pause in that time is also a cost of the snapshot.
async fn update_during_removal(
    handle: &RaftHandle<BenchMachine>,
    dir: &Path,
    keys: usize,
    extra: Duration,
) -> Result<(), BoxError> {
    let mut n = 0;
    let mut last_seen = Instant::now();
    while last_seen.elapsed() < extra {
        update_key(handle, keys, &mut n).await?;
        if std::fs::read_dir(dir.join("raft/snapshots"))?.count() > RETAINED_SNAPSHOTS {
            last_seen = Instant::now();
        }
    }
    Ok(())
}

/// Fills the log up to the size that triggers a snapshot. Returns the number of updates written.
async fn fill_log(handle: &RaftHandle<BenchMachine>, keys: usize) -> Result<u64, BoxError> {
    let log_bytes = AtomicU64::new(0);
    let changes = AtomicU64::new(0);
    let caller = |seed: usize| {
        let log_bytes = &log_bytes;
        let changes = &changes;
        async move {
            let mut n = seed;
            while log_bytes.load(Ordering::Relaxed) < SNAPSHOT_LOG_BYTES_MIN {
                let bytes = update_key(handle, keys, &mut n).await?;
                log_bytes.fetch_add(bytes + ENTRY_OVERHEAD_BYTES, Ordering::Relaxed);
                changes.fetch_add(1, Ordering::Relaxed);
            }
            Ok::<(), BoxError>(())
        }
    };
    futures::future::try_join_all((0..FILL_IN_FLIGHT).map(caller)).await?;
    Ok(changes.into_inner())
}

/// Updates keys sequentially until `stop` is canceled.
async fn update_keys(
    handle: RaftHandle<BenchMachine>,
    keys: usize,
    seed: usize,
    stop: tokio_util::sync::CancellationToken,
) -> Result<(), BoxError> {
    let mut n = seed;
    while !stop.is_cancelled() {
        update_key(&handle, keys, &mut n).await?;
    }
    Ok(())
}

/// Updates a pseudorandom key, using `n` as the generator state. Returns the size of the proposal in bytes.
async fn update_key(handle: &RaftHandle<BenchMachine>, keys: usize, n: &mut usize) -> Result<u64, BoxError> {
    *n = n.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
    let command = Command::Key(KeyCommand::Update {
        namespace: NamespaceName::default_namespace(),
        name: key_name(*n % keys)?,
        change: kms::KeyChange::with_rotation_period(Some(Millis::from_hours(24 + (*n % 100) as u64))),
    });
    let preconditions = Some(handle.state().state.0.preconditions(&command, Time::NEVER));
    let proposal = Proposal {
        actor: operator()?,
        at: now(),
        uptime: None,
        request: None,
        preconditions,
        command,
        origin: state::RequestOrigin::default(),
    };
    let payload = state::codec::encode_proposal(&proposal);
    let bytes = payload.len() as u64;
    handle.propose(payload, TIMEOUT).await?;
    Ok(bytes)
}

/// Tracks when the last Raft log entry was applied and the longest pause between two entries.
struct GapTracker(Mutex<(Instant, Duration)>);

impl Default for GapTracker {
    fn default() -> Self {
        Self(Mutex::new((Instant::now(), Duration::ZERO)))
    }
}

impl GapTracker {
    fn record_apply(&self) {
        let mut state = self.0.lock();
        let now = Instant::now();
        *state = (now, state.1.max(now - state.0));
    }

    fn reset(&self) {
        *self.0.lock() = (Instant::now(), Duration::ZERO);
    }

    fn longest_ms(&self) -> f64 {
        self.0.lock().1.as_secs_f64() * 1_000.0
    }
}

/// The server's state machine, without audit records.
#[derive(Default)]
struct BenchMachine {
    state: State,
    /// Number of log entries applied directly to the state machine, before Raft started. Added to every Raft log index.
    index_offset: u64,
    gaps: Arc<GapTracker>,
}

/// An immutable copy of the state.
struct StateSnapshot(State);

impl BenchMachine {
    /// Returns the state machine of an initialized cluster with `keys` keys.
    fn with_keys(keys: usize) -> Result<Self, BoxError> {
        let mut machine = Self::default();
        machine.apply_command(Principal::LocalAdmin, init_command()?)?;
        let memory_mib = state::limits::CLUSTER_LIMIT_MAX;
        let limits = state::ClusterLimits { memory_mib, ..state::ClusterLimits::default() };
        machine.apply_command(operator()?, Command::Cluster(ClusterCommand::SetLimits(limits)))?;
        let keys_max = Some(u32::try_from(keys)?);
        let memory_max_mib = Some(memory_mib);
        let settings = NamespaceSettings { keys_max, memory_max_mib, ..NamespaceSettings::default() };
        machine.apply_command(
            operator()?,
            Command::Namespace(NamespaceCommand::Update { name: NamespaceName::default_namespace(), settings }),
        )?;
        for n in 0..keys {
            let command = Command::Key(KeyCommand::Create {
                namespace: NamespaceName::default_namespace(),
                name: key_name(n)?,
                id: KeyId((n as u128).to_be_bytes()),
                algorithm: kms::Algorithm::Aes256Gcm,
                settings: kms::KeySettings::with_rotation_period(Some(Millis::from_hours(24))),
                // Same length as real wrapped key material.
                material: kms::WrappedMaterial::symmetric(crypto::entropy::array::<81>().to_vec()),
            });
            machine.apply_command(operator()?, command)?;
        }
        Ok(machine)
    }

    fn apply_command(&mut self, actor: Principal, command: Command) -> Result<(), BoxError> {
        self.index_offset += 1;
        let preconditions = Some(self.state.preconditions(&command, Time::NEVER));
        let proposal = Proposal {
            actor,
            at: now(),
            uptime: None,
            request: None,
            preconditions,
            command,
            origin: state::RequestOrigin::default(),
        };
        self.state.apply(&Entry { index: self.index_offset, proposal }).reply.map(drop).map_err(Into::into)
    }
}

impl Machine for BenchMachine {
    type Snapshot = StateSnapshot;

    fn apply(&mut self, index: u64, payload: &[u8]) -> Vec<u8> {
        if let Ok(proposal) = state::codec::decode_proposal(payload) {
            self.state.apply(&Entry { index: self.index_offset + index, proposal });
        }
        self.gaps.record_apply();
        Vec::new()
    }

    fn on_membership_applied(&mut self, _: u64, _: &Members) {}

    fn snapshot(&self) -> StateSnapshot {
        StateSnapshot(self.state.clone())
    }

    fn write_snapshot(snapshot: &StateSnapshot, out: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        state::write_snapshot(&snapshot.0, out)
    }

    fn read_snapshot(&mut self, input: &mut dyn Read) -> io::Result<()> {
        self.state = state::read_snapshot(input).map_err(io::Error::other)?;
        Ok(())
    }
}

/// AES-256-GCM with random nonces, which is safe because one process writes far fewer than 2^32 records.
struct BenchCipher(Key);

impl RecordCipher for BenchCipher {
    fn encrypt(&self, _: FileKind, aad: &[u8], plaintext: &[u8]) -> Vec<u8> {
        let nonce: [u8; 12] = crypto::entropy::array();
        let mut ciphertext = nonce.to_vec();
        // Cannot fail, because records are far below the cipher's size limit. A record left empty would fail to
        // decrypt.
        let _ = self.0.seal_into(nonce, aad, plaintext, &mut ciphertext);
        ciphertext
    }

    fn decrypt(&self, _: FileKind, aad: &[u8], ciphertext: &[u8]) -> Result<Vec<u8>, RecordAuthError> {
        let (nonce, body) = ciphertext.split_first_chunk::<12>().ok_or(RecordAuthError)?;
        let mut plaintext = Vec::new();
        self.0.open_into(*nonce, aad, body, &mut plaintext).map_err(|_| RecordAuthError)?;
        Ok(plaintext)
    }
}

/// The peer authenticator of a single-node cluster, which has no peers to authenticate.
struct NoPeers;

impl raft::PeerAuthenticator for NoPeers {
    fn prove(&self, _: NodeId) -> String {
        String::new()
    }

    fn verify(&self, _: NodeId, _: &str) -> bool {
        false
    }
}

/// A node's TLS credentials and listener.
struct LocalNode {
    identity: Identity,
    listener: Arc<TcpListener>,
}

impl LocalNode {
    async fn new() -> Result<Self, BoxError> {
        let identity = Identity::self_signed(&P256Signer::generate(), "node-1", now())?;
        Ok(Self { identity, listener: Arc::new(TcpListener::bind("127.0.0.1:0").await?) })
    }

    fn member(&self) -> Member {
        let address = self.listener.local_addr().map(|address| address.to_string()).unwrap_or_default();
        Member { address, spki: self.identity.spki() }
    }

    async fn open(&self, dir: &Path, machine: BenchMachine) -> Result<RaftHandle<BenchMachine>, BoxError> {
        let client = Arc::new(client_config(&self.identity, PinnedServerVerifier::new(PinSet::new([])))?);
        let server = server_config(CertificateSlot::new(&self.identity), PinnedClientVerifier::new(PinSet::new([])))?;
        let peering = PeerPortConfig {
            listener: Arc::clone(&self.listener),
            server_tls: Arc::new(server),
            client_tls: Arc::new(move |_, _| Arc::clone(&client)),
            spki_hasher: Arc::new(|_| None),
            trust: Arc::new(|_, _| false),
            known_members: Members::default(),
            authenticator: Arc::new(NoPeers),
            routes: tonic::service::Routes::default(),
        };
        let cipher = Arc::new(BenchCipher(Key::new(&[9; 32])));
        Ok(RaftHandle::open(Config::new(CLUSTER, NODE, dir), machine, cipher, peering).await?)
    }
}

fn operator() -> Result<Principal, BoxError> {
    Ok(Principal::Operator(OperatorName::parse("root").map_err(|_| "invalid operator name")?))
}

fn key_name(n: usize) -> Result<KeyName, BoxError> {
    Ok(KeyName::parse(&format!("key-{n:07}")).map_err(|_| "invalid key name")?)
}

fn init_command() -> Result<Command, BoxError> {
    let wrapped = vec![3; 64];
    Ok(Command::Cluster(ClusterCommand::Init(NewCluster {
        cluster: CLUSTER,
        trust_domain: TrustDomain::parse("bench.chancery").map_err(|_| "invalid trust domain")?,
        cluster_spki: vec![2; 91],
        cluster_key_wrapped: wrapped.clone(),
        node: NODE,
        info: NodeInfo {
            spki: SpkiHash([4; 32]),
            peer_address: "127.0.0.1:7444".to_owned(),
            api_address: "127.0.0.1:7443".to_owned(),
            seals: [state::SealKind::File].into(),
        },
        operator: OperatorName::parse("root").map_err(|_| "invalid operator name")?,
        operator_spki: SpkiHash([5; 32]),
        operator_expires: now().after(state::limits::ENROLLMENT_TTL_MAX),
        namespace_kek_wrapped: wrapped,
        namespace_id: KeyId([7; 16]),
        version: state::VERSION_NEWEST,
    })))
}
