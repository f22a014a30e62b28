//! The `power-cut` scenario: each node runs on its own ext4 image, which loses unsynced data when its power is cut.
//!
//! SIGKILL cannot test this, because the kernel still flushes the writes of a killed process.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use chancery_client::Client;
use launcher::wait_until;
use parking_lot::Mutex;
use proto::kms::v1 as kms;
use tokio::task::JoinHandle;

use crate::BoxError;
use crate::cluster::{Cluster, ClusterClients};
use crate::report::ScenarioReport;
use crate::stats::SeededRng;
use crate::tools::run_command;

use super::ScenarioConfig;
use super::disk::SyncFaultInjector;
use super::harness::{node_config, node_dir};

/// Average number of acknowledged writes between two power cuts, unless `CHAOS_WRITES_PER_ROUND` sets it. Six cuts add
/// up to more than 10,000 writes.
const WRITES_PER_ROUND: usize = 1_800;
const WRITERS: usize = 48;
const IMAGE_BYTES: u64 = 512 << 20;
/// Script that simulates a power cut on mount points, after checking that they belong to this run.
const POWER_CUT_SCRIPT: &str = include_str!("cut.py");
const PLAINTEXT: &[u8] = b"attack at dawn";
/// Maximum number of ciphertexts kept for decryption on every node after each cut.
const CIPHERTEXTS_MAX: usize = 200;

pub(super) async fn run(config: &ScenarioConfig, report: &mut ScenarioReport) -> Result<(), BoxError> {
    let writes_per_round = std::env::var("CHAOS_WRITES_PER_ROUND").map_or(Ok(WRITES_PER_ROUND), |text| text.parse())?;
    std::fs::create_dir_all(&config.dir)?;
    let disks = (1..=config.nodes).map(|n| LoopDisk::create(&config.dir, n)).collect::<Result<Vec<_>, _>>()?;
    self_test_power_cut(&config.dir, disks.first().ok_or("no disk was created")?)?;
    report.record("power cut self-test", "passed: unsynced data was lost and synced data survived");
    let node_configs = disks.iter().map(|disk| node_config(disk.mount_point.join("data")));
    let mut cluster = Cluster::bootstrap(&config.dir, node_configs.collect::<Result<_, _>>()?).await?;
    let injectors = disable_syncs_if_requested(&mut cluster)?;
    let writers = Writers::start(&cluster.clients).await?;
    let mut rng = SeededRng::new(config.seed);
    let mut recovery_times = Vec::new();
    let mut cut_counts = vec![0; config.nodes];
    let mut ignored_acks = 0;
    for round in 0..usize::try_from(config.rounds)? {
        writers.pause_at(usize::MAX);
        let target_count = ((round + 1) * writes_per_round).max(writers.count() + writes_per_round / 4);
        wait_for_writes(&writers, target_count).await?;
        let count = round % config.nodes + 1;
        // The cut starts at the leader in even rounds and at a follower in odd rounds.
        let first =
            if round % 2 == 0 { cluster.leader().await? } else { cluster.follower(rng.below(config.nodes)).await? };
        let victims: Vec<usize> = (0..count).map(|n| (first + n) % config.nodes).collect();
        if let Some(cut_counts) = cut_counts.get_mut(count - 1) {
            *cut_counts += 1;
        }
        let before = writers.checkpoint();
        power_off(&config.dir, &disks, &victims)?;
        // Limit the writes during recovery and verification. Both slow down as keys are added, so the disks would fill.
        writers.pause_at(writers.count() + writes_per_round / 2);
        let from = Instant::now();
        for node in &victims {
            cluster.node(*node)?.kill()?;
        }
        for node in &victims {
            disks.get(*node).ok_or("node index out of range")?.remount()?;
            cluster.node(*node)?.start()?;
        }
        ignored_acks += writers.discard_acks_since(&before);
        cluster
            .wait_all_caught_up()
            .await
            .map_err(|error| format!("after cutting power to nodes {victims:?}: {error}"))?;
        recovery_times.push(from.elapsed());
        for violation in writers.check(&cluster.clients).await? {
            report.fail(format!("round {round}, power cut on nodes {victims:?}: {violation}"));
        }
        if !report.failures.is_empty() {
            break;
        }
    }
    drop(injectors);
    let acknowledged = writers.stop().await?;
    report.record("acknowledged writes", acknowledged);
    report.record("acknowledgments ignored because they arrived during a cut", ignored_acks);
    report.record("number of cuts of 1, 2, … nodes", format!("{cut_counts:?}"));
    report.record("time until all nodes served reads", crate::stats::format_percentiles(&recovery_times));
    report.record("lost writes", report.failures.len());
    if report.failures.is_empty() {
        super::deferred_audit::run(&mut cluster, &disks, report).await?;
    }
    Ok(())
}

/// Verifies that a simulated power cut loses unsynced data and only that. Otherwise this scenario could never fail.
fn self_test_power_cut(scratch: &Path, disk: &LoopDisk) -> Result<(), BoxError> {
    let kept = disk.mount_point.join("kept");
    let lost = disk.mount_point.join("lost");
    let mut synced = File::create(&kept)?;
    synced.write_all(b"written")?;
    synced.sync_all()?;
    File::open(&disk.mount_point)?.sync_all()?;
    std::fs::write(&lost, b"written")?;
    let mut tail = File::options().append(true).open(&kept)?;
    tail.write_all(b" and more")?;
    power_off(scratch, std::slice::from_ref(disk), &[0])?;
    drop((synced, tail));
    disk.remount()?;
    if std::fs::read(&kept)? != b"written" {
        return Err("power cut self-test failed: a synced file was lost, or an unsynced append survived".into());
    }
    if std::fs::read(&lost).is_ok_and(|content| content == b"written") {
        return Err("power cut self-test failed: an unsynced file survived".into());
    }
    let _ = std::fs::remove_file(&lost);
    Ok(std::fs::remove_file(&kept)?)
}

pub(super) fn power_off(scratch: &Path, disks: &[LoopDisk], victims: &[usize]) -> Result<(), BoxError> {
    let mut args = vec!["-c".into(), POWER_CUT_SCRIPT.into(), scratch.as_os_str().to_owned()];
    args.extend(
        victims.iter().filter_map(|node| disks.get(*node)).map(|disk| disk.mount_point.clone().into_os_string()),
    );
    run_command("python3", args).map(drop)
}

/// With `--lying-sync`, uses strace to turn every sync into a successful no-op. The scenario must then detect lost
/// writes.
fn disable_syncs_if_requested(cluster: &mut Cluster) -> Result<Vec<SyncFaultInjector>, BoxError> {
    if std::env::var_os("CHAOS_LYING_SYNC").is_none() {
        return Ok(Vec::new());
    }
    (0..cluster.nodes.len()).map(|node| SyncFaultInjector::attach(cluster.node(node)?.pid()?, "retval=0")).collect()
}

/// Waits until `target_count` writes are acknowledged. Fails only if the writes stop, however slow they are.
async fn wait_for_writes(writers: &Writers, target_count: usize) -> Result<(), BoxError> {
    while writers.count() < target_count {
        let before = writers.count();
        wait_until("writes", async || writers.count() > before).await.map_err(|error| {
            format!("{error}: {before} of {target_count}, last error: {}", writers.state.last_error())
        })?;
    }
    Ok(())
}

/// A loop-mounted ext4 image.
pub(super) struct LoopDisk {
    image: PathBuf,
    pub(super) mount_point: PathBuf,
}

impl LoopDisk {
    pub(super) fn create(parent_dir: &Path, number: usize) -> Result<Self, BoxError> {
        let image = parent_dir.join(format!("disk-{number}.img"));
        let mount_point = node_dir(parent_dir, number);
        std::fs::create_dir_all(&mount_point)?;
        File::create(&image)?.set_len(IMAGE_BYTES)?;
        run_command("mkfs.ext4", ["-q".as_ref(), "-F".as_ref(), image.as_os_str()])?;
        let disk = Self { image, mount_point };
        disk.mount()?;
        Ok(disk)
    }

    fn mount(&self) -> Result<(), BoxError> {
        run_command("mount", ["-o".as_ref(), "loop".as_ref(), self.image.as_os_str(), self.mount_point.as_os_str()])
            .map(drop)
    }

    /// Remounts the image, so that only the data that reached the disk remains.
    pub(super) fn remount(&self) -> Result<(), BoxError> {
        run_command("umount", [&self.mount_point])?;
        self.mount()
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        let _ = run_command("umount", ["-l".as_ref(), self.mount_point.as_os_str()]);
    }
}

/// The writes that had been acknowledged at one point in time.
struct AckCheckpoint {
    keys: BTreeSet<String>,
    ciphertexts: usize,
}

/// Clients that create keys as fast as the cluster acknowledges them.
struct Writers {
    state: Arc<WriterState>,
    tasks: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct WriterState {
    stop: AtomicBool,
    next: AtomicU32,
    /// The writers wait while at least this many writes have been acknowledged.
    pause_at: AtomicUsize,
    /// Key ID of every acknowledged key, by name.
    acknowledged: Mutex<BTreeMap<String, String>>,
    ciphertexts: Mutex<Vec<Vec<u8>>>,
    last_error: Mutex<String>,
}

impl Writers {
    async fn start(clients: &ClusterClients) -> Result<Self, BoxError> {
        let state = Arc::new(WriterState::default());
        let mut writer_clients = Vec::new();
        for first in 0..4 {
            writer_clients.push(clients.new_client(first).await?);
        }
        let writer = |client: Client| tokio::spawn(write_loop(Arc::clone(&state), client));
        let tasks = writer_clients.iter().cycle().take(WRITERS).cloned().map(writer).collect();
        Ok(Self { state, tasks })
    }

    fn count(&self) -> usize {
        self.state.acknowledged().len()
    }

    /// Lets the writers run until `count` writes have been acknowledged in all. They start paused.
    fn pause_at(&self, count: usize) {
        self.state.pause_at.store(count, Ordering::Relaxed);
    }

    /// Returns the writes acknowledged so far.
    fn checkpoint(&self) -> AckCheckpoint {
        let ciphertexts = self.state.ciphertexts.lock().len();
        AckCheckpoint { keys: self.state.acknowledged().keys().cloned().collect(), ciphertexts }
    }

    /// Discards the write acknowledgments received since `before` and returns their number.
    ///
    /// These are unreliable: unlike a real power cut, the simulated one can let an in-flight sync succeed while its
    /// data is dropped. This was seen in 2 of 60 cuts with a plain append and `fdatasync`.
    fn discard_acks_since(&self, before: &AckCheckpoint) -> usize {
        let mut acknowledged = self.state.acknowledged();
        let count_before = acknowledged.len();
        acknowledged.retain(|name, _| before.keys.contains(name));
        self.state.ciphertexts.lock().truncate(before.ciphertexts);
        count_before - acknowledged.len()
    }

    /// Checks that every node has all keys acknowledged so far and can decrypt the saved ciphertexts. Returns the
    /// violations.
    async fn check(&self, clients: &ClusterClients) -> Result<Vec<String>, BoxError> {
        let acknowledged = self.state.acknowledged().clone();
        let ciphertexts = self.state.ciphertexts.lock().clone();
        let mut violations = Vec::new();
        for (node, client) in clients.verifying_clients().iter().enumerate() {
            let listed = keys(client).await?;
            let missing = acknowledged.iter().filter(|(name, id)| listed.get(*name) != Some(id));
            let missing: Vec<&String> = missing.map(|(name, _)| name).collect();
            if let Some(first) = missing.first() {
                violations.push(format!(
                    "node {} is missing {} acknowledged keys, starting with {first}",
                    node + 1,
                    missing.len()
                ));
            }
            for ciphertext in &ciphertexts {
                let request = kms::DecryptRequest {
                    parent: "namespaces/default".into(),
                    ciphertext: ciphertext.clone(),
                    ..Default::default()
                };
                let decrypted = client.crypto().decrypt(request).await;
                if !decrypted.as_ref().is_ok_and(|decrypted| decrypted.plaintext == PLAINTEXT) {
                    violations.push(format!("node {} cannot decrypt a ciphertext: {:?}", node + 1, decrypted.err()));
                    break;
                }
            }
        }
        Ok(violations)
    }

    /// Stops the writers and returns the number of acknowledged writes.
    async fn stop(self) -> Result<usize, BoxError> {
        self.state.stop.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await?;
        }
        Ok(self.state.acknowledged().len())
    }
}

impl WriterState {
    fn acknowledged(&self) -> parking_lot::MutexGuard<'_, BTreeMap<String, String>> {
        self.acknowledged.lock()
    }

    fn last_error(&self) -> String {
        self.last_error.lock().clone()
    }
}

async fn write_loop(state: Arc<WriterState>, client: Client) {
    while !state.stop.load(Ordering::Relaxed) {
        if state.acknowledged().len() >= state.pause_at.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(20)).await;
            continue;
        }
        let number = state.next.fetch_add(1, Ordering::Relaxed);
        let request = kms::CreateKeyRequest {
            parent: "namespaces/default".into(),
            key_id: format!("p{number}"),
            ..Default::default()
        };
        match client.keys().create(request).await {
            Ok(key) => {
                if usize::try_from(number).is_ok_and(|number| number % 97 == 0) {
                    save_ciphertext(&state, &client, &key.name).await;
                }
                state.acknowledged().insert(key.name, key.key_id);
            }
            Err(error) => {
                *state.last_error.lock() = error.to_string();
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }
}

async fn save_ciphertext(state: &WriterState, client: &Client, name: &str) {
    let request = kms::EncryptRequest { name: name.into(), plaintext: PLAINTEXT.to_vec(), ..Default::default() };
    if let Ok(encrypted) = client.crypto().encrypt(request).await {
        let mut saved = state.ciphertexts.lock();
        if saved.len() < CIPHERTEXTS_MAX {
            saved.push(encrypted.ciphertext);
        }
    }
}

/// Returns the key ID of every key that a node lists, by name.
async fn keys(client: &Client) -> Result<BTreeMap<String, String>, BoxError> {
    let mut listed = BTreeMap::new();
    let mut page_token = String::new();
    loop {
        let request = kms::ListKeysRequest {
            parent: "namespaces/default".into(),
            page_size: 1_000,
            page_token,
            ..Default::default()
        };
        let page = client.keys().list(request).await?;
        listed.extend(page.keys.into_iter().map(|key| (key.name, key.key_id)));
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return Ok(listed);
        }
    }
}
