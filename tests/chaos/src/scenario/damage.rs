//! The `damage` scenario: corrupts one node's files while the only other nodes with the newest writes are down.
//!
//! This is the worst case. If the corrupted node silently lost those writes, it and the lagging nodes would elect a
//! leader without them.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use chancery_client::Client;
use launcher::wait_until;
use proto::ca::v1 as ca;
use proto::kms::v1 as kms;
use tokio::task::JoinSet;
use types::limits::SNAPSHOT_LOG_BYTES_MIN;

use crate::BoxError;
use crate::cluster::{Cluster, sleep_for};
use crate::report::ScenarioReport;
use crate::stats::SeededRng;
use crate::tools::run_command;
use crate::workload::versions;

use super::ScenarioConfig;
use super::harness::loopback_configs;

/// Number of writes made while only a bare majority is running.
const WRITES_PER_ROUND: usize = 30;
/// Time for the durable watermark to catch up with the log. It is updated once a second, and corruption within that
/// window is a documented limitation (docs/spec/raft-files.md).
const WATERMARK_DELAY: Duration = Duration::from_millis(2_500);
/// Time allowed for the corrupted node and the lagging nodes to elect a leader.
const ELECTION_WINDOW: Duration = Duration::from_secs(8);

/// A kind of file and the corruption to apply to it.
#[derive(Clone, Copy, Debug)]
struct CorruptionCase {
    /// Prefix of the file's path, relative to the data directory.
    prefix: &'static str,
    /// Suffix of the file's path. If both prefix and suffix are empty, a random file is chosen.
    suffix: &'static str,
    corruption: Corruption,
}

#[derive(Clone, Copy, Debug)]
enum Corruption {
    /// Flips one bit anywhere in the file.
    FlipBit,
    /// Flips one bit in the last 1% of the file.
    FlipBitNearEnd,
    /// Truncates the file at a random offset in its second half.
    Truncate,
}

const CASES: [CorruptionCase; 13] = [
    CorruptionCase { prefix: "raft/log", suffix: ".wal", corruption: Corruption::FlipBit },
    CorruptionCase { prefix: "raft/log", suffix: ".wal", corruption: Corruption::Truncate },
    CorruptionCase { prefix: "raft/log", suffix: ".wal", corruption: Corruption::FlipBitNearEnd },
    CorruptionCase { prefix: "", suffix: "raft.witness", corruption: Corruption::FlipBit },
    CorruptionCase { prefix: "", suffix: "raft.witness", corruption: Corruption::Truncate },
    CorruptionCase { prefix: "raft/snapshots", suffix: ".snapshot", corruption: Corruption::FlipBit },
    CorruptionCase { prefix: "raft/snapshots", suffix: ".snapshot", corruption: Corruption::Truncate },
    CorruptionCase { prefix: "audit/node-", suffix: ".log", corruption: Corruption::FlipBit },
    CorruptionCase { prefix: "audit/node-", suffix: ".log", corruption: Corruption::Truncate },
    CorruptionCase { prefix: "audit/cluster", suffix: ".log", corruption: Corruption::FlipBit },
    CorruptionCase { prefix: "", suffix: "seal.json", corruption: Corruption::FlipBit },
    CorruptionCase { prefix: "", suffix: "identity.key", corruption: Corruption::Truncate },
    CorruptionCase { prefix: "", suffix: "", corruption: Corruption::FlipBit },
];

pub(super) async fn run(config: &ScenarioConfig, report: &mut ScenarioReport) -> Result<(), BoxError> {
    let mut cluster = Cluster::bootstrap(&config.dir, loopback_configs(config)?).await?;
    force_snapshots(&cluster).await?;
    let mut keys = BTreeMap::new();
    let mut rng = SeededRng::new(config.seed);
    let mut outcomes: BTreeMap<String, u32> = BTreeMap::new();
    for round in 0..usize::try_from(config.rounds)? {
        let Some(case) = CASES.get((round + first_case_index(config)) % CASES.len()) else { continue };
        let result = run_round(&mut cluster, *case, &mut rng, &mut keys).await;
        let result = result.map_err(|error| format!("round {round}, {case:?}: {error}"))?;
        let name = format!("{}{} {:?}: {}", case.prefix, case.suffix, case.corruption, result.outcome);
        *outcomes.entry(name).or_default() += 1;
        result
            .violations
            .into_iter()
            .for_each(|violation| report.fail(format!("round {round}, {case:?}: {violation}")));
    }
    for (outcome, count) in outcomes {
        report.record(&outcome, count);
    }
    report.record("acknowledged writes, verified on every node after each round", keys.len());
    Ok(())
}

/// Returns the index of the first case. A run that is too short to cover all cases starts at one chosen by the seed.
fn first_case_index(config: &ScenarioConfig) -> usize {
    if usize::try_from(config.rounds).is_ok_and(|rounds| rounds >= CASES.len()) {
        0
    } else {
        SeededRng::new(config.seed).below(CASES.len())
    }
}

struct RoundResult {
    outcome: String,
    violations: Vec<String>,
}

/// Runs one round: writes to a bare majority, corrupts one of those nodes, starts it with the lagging nodes, then
/// restores the cluster and verifies all writes.
async fn run_round(
    cluster: &mut Cluster,
    case: CorruptionCase,
    rng: &mut SeededRng,
    keys: &mut BTreeMap<String, u32>,
) -> Result<RoundResult, BoxError> {
    let leader = cluster.leader().await?;
    let count = cluster.nodes.len();
    let nth_from_leader = |n: usize| (leader + n) % count;
    // Only a bare majority, including the leader, gets the newest writes. A random node of that majority is corrupted.
    let majority: Vec<usize> = (0..=count / 2).map(nth_from_leader).collect();
    let lagging: Vec<usize> = (count / 2 + 1..count).map(nth_from_leader).collect();
    let victim = majority.get(rng.below(majority.len())).copied().unwrap_or(leader);
    for node in &lagging {
        cluster.node(*node)?.kill()?;
    }
    let newest = create_keys(cluster, keys).await?;
    sleep_for(WATERMARK_DELAY).await;
    for node in &majority {
        cluster.node(*node)?.kill()?;
    }
    let dir = cluster.node(victim)?.dir().to_owned();
    let backup = dir.with_extension("whole");
    run_command("cp", ["-a".as_ref(), dir.as_os_str(), backup.as_os_str()])?;
    let corrupted_file = corrupt_file(&dir, case, rng)?;

    cluster.node(victim)?.start()?;
    for node in &lagging {
        cluster.node(*node)?.start()?;
    }
    let mut violations = Vec::new();
    let outcome = observe_election(cluster, victim, &lagging, &newest, &mut violations).await?;
    for node in majority.iter().filter(|node| **node != victim) {
        cluster.node(*node)?.start()?;
    }
    if !cluster.node(victim)?.is_running()? {
        // The node refused to start, so it has done nothing since its data directory was copied. Restoring that copy is
        // safe.
        std::fs::remove_dir_all(&dir)?;
        std::fs::rename(&backup, &dir)?;
        cluster.node(victim)?.start()?;
    }
    cluster
        .wait_all_caught_up()
        .await
        .map_err(|error| format!("after corrupting {}: {error}", corrupted_file.display()))?;
    violations.extend(find_lost_writes(cluster, keys).await?);
    let _ = std::fs::remove_dir_all(&backup);
    Ok(RoundResult { outcome, violations })
}

/// Watches the corrupted node and the lagging nodes while they try to elect a leader. Returns a description of what the
/// corrupted node did.
async fn observe_election(
    cluster: &mut Cluster,
    victim: usize,
    lagging: &[usize],
    newest: &[String],
    violations: &mut Vec<String>,
) -> Result<String, BoxError> {
    let started = Instant::now();
    while started.elapsed() < ELECTION_WINDOW {
        if !cluster.node(victim)?.is_running()? {
            let error_line = cluster.node(victim)?.last_error_line();
            if !error_line.starts_with("error: ") {
                violations.push(format!("corrupted node exited without an error message: {error_line}"));
            }
            // Refusing to start is not enough: the lagging nodes must also be unable to elect a leader.
            for node in lagging {
                if count_missing_keys(cluster, *node, newest).await.is_some() {
                    violations.push("lagging nodes served reads without a quorum".to_owned());
                }
            }
            return Ok(format!("refused to start: {}", summarize_error(&error_line)));
        }
        for node in lagging.iter().copied().chain([victim]) {
            if let Some(missing_count) = count_missing_keys(cluster, node, newest).await {
                if missing_count > 0 {
                    violations.push(format!(
                        "node {} serves reads but is missing {missing_count} acknowledged writes",
                        node + 1
                    ));
                }
                return Ok("recovered with all acknowledged writes".to_owned());
            }
        }
    }
    Ok("started, but no leader was elected".to_owned())
}

/// Returns how many of the newest keys a node is missing, or `None` if it does not serve reads.
async fn count_missing_keys(cluster: &Cluster, node: usize, newest: &[String]) -> Option<usize> {
    let client = cluster.clients.node_client(node).ok()?;
    let first = tokio::time::timeout(Duration::from_millis(500), versions(client, newest.first()?)).await.ok()?.ok()?;
    let mut missing_count = usize::from(first.is_empty());
    for key in newest.iter().skip(1) {
        missing_count += usize::from(versions(client, key).await.ok()?.is_empty());
    }
    Some(missing_count)
}

/// Checks every acknowledged write on every node and returns the violations.
async fn find_lost_writes(cluster: &Cluster, keys: &BTreeMap<String, u32>) -> Result<Vec<String>, BoxError> {
    let mut violations = Vec::new();
    for (node, client) in cluster.clients.verifying_clients().iter().enumerate() {
        for (key, version) in keys {
            if versions(client, key).await?.last() != Some(version) {
                violations.push(format!("node {}: newest version of {key} is not {version}", node + 1));
            }
        }
    }
    Ok(violations)
}

async fn create_keys(cluster: &Cluster, keys: &mut BTreeMap<String, u32>) -> Result<Vec<String>, BoxError> {
    let first = keys.len();
    let mut written = Vec::new();
    for number in first..first + WRITES_PER_ROUND {
        let request = kms::CreateKeyRequest {
            parent: "namespaces/default".into(),
            key_id: format!("d{number}"),
            ..Default::default()
        };
        let key = cluster.clients.all.keys().create(request).await?;
        keys.insert(key.name.clone(), key.primary_version);
        written.push(key.name);
    }
    Ok(written)
}

/// Corrupts the newest file that matches `case`, and returns its path. If `case` has no prefix and no suffix, corrupts
/// a random file.
fn corrupt_file(dir: &Path, case: CorruptionCase, rng: &mut SeededRng) -> Result<PathBuf, BoxError> {
    let mut files = files_under(dir)?;
    files.retain(|file| {
        let path = file.strip_prefix(dir).map(|path| path.to_string_lossy().into_owned()).unwrap_or_default();
        path.starts_with(case.prefix) && path.ends_with(case.suffix)
    });
    files.sort();
    let match_any = case.prefix.is_empty() && case.suffix.is_empty();
    files.retain(|file| !match_any || file.metadata().is_ok_and(|file| file.len() > 0));
    let position = if match_any { rng.below(files.len()) } else { files.len().saturating_sub(1) };
    let path = files.get(position).cloned().ok_or("no file matches the corruption case")?;
    let file = File::options().read(true).write(true).open(&path)?;
    // Skip trailing zeros: they are preallocated space, where corruption has no effect.
    let length = std::fs::read(&path)?.iter().rposition(|byte| *byte != 0).map_or(0, |last| last as u64 + 1);
    let random_offset = |from: u64, rng: &mut SeededRng| from + rng.next() % (length - from).max(1);
    match case.corruption {
        Corruption::Truncate => file.set_len(random_offset(length / 2, rng))?,
        Corruption::FlipBit | Corruption::FlipBitNearEnd => {
            let position = random_offset(
                if matches!(case.corruption, Corruption::FlipBit) { 0 } else { length - length / 100 - 1 },
                rng,
            );
            let mut byte = [0];
            file.read_exact_at(&mut byte, position)?;
            byte[0] ^= 1 << (rng.next() % 8);
            file.write_all_at(&byte, position)?;
        }
    }
    file.sync_all()?;
    Ok(path)
}

fn files_under(dir: &Path) -> Result<Vec<PathBuf>, BoxError> {
    let mut files = Vec::new();
    let mut pending_dirs = vec![dir.to_owned()];
    while let Some(dir) = pending_dirs.pop() {
        for entry in std::fs::read_dir(&dir)? {
            let entry = entry?;
            match entry.file_type()? {
                kind if kind.is_dir() => pending_dirs.push(entry.path()),
                kind if kind.is_file() => files.push(entry.path()),
                _ => {}
            }
        }
    }
    Ok(files)
}

/// Returns the first words of an error message, without the paths and numbers that vary between runs.
fn summarize_error(error_line: &str) -> String {
    let error_line = error_line.trim_start_matches("error: ");
    let words = error_line.split(' ').filter(|word| !word.contains('/') && !word.chars().any(|c| c.is_ascii_digit()));
    words.take(12).collect::<Vec<_>>().join(" ")
}

/// Writes until the log is large enough to trigger a snapshot, and waits until every node has one.
async fn force_snapshots(cluster: &Cluster) -> Result<(), BoxError> {
    let mut writers = JoinSet::new();
    for writer in 0..8 {
        writers.spawn(write_large_entries(cluster.clients.all.clone(), writer));
    }
    while let Some(result) = writers.join_next().await {
        result??;
    }
    for node in &cluster.nodes {
        let dir = node.dir().join("raft/snapshots");
        let is_snapshot = |file: &PathBuf| file.extension().is_some_and(|extension| extension == "snapshot");
        wait_until("a snapshot", async || files_under(&dir).is_ok_and(|files| files.iter().any(is_snapshot))).await?;
    }
    Ok(())
}

/// Writes slightly more than an eighth of the snapshot threshold, as repeated batches of large entries.
async fn write_large_entries(client: Client, writer: usize) -> Result<(), BoxError> {
    const SELECTOR_BYTES: usize = 4_000;
    const BATCH_SIZE: usize = 100;
    let parent = || "namespaces/default".to_owned();
    let entry = |n: usize| ca::Entry {
        name: format!("namespaces/default/entries/e{writer}-{n}"),
        path: format!("/ns/default/e{writer}/{n}"),
        parent_agent: "agents/-".into(),
        selectors: vec![format!("unix:path:/{}", "x".repeat(SELECTOR_BYTES))],
        ..Default::default()
    };
    let create = |n: usize| ca::CreateEntryRequest {
        parent: parent(),
        entry_id: format!("e{writer}-{n}"),
        entry: Some(entry(n)),
        ..Default::default()
    };
    let creates = (0..BATCH_SIZE).map(create).collect();
    let first = ca::BatchWriteEntriesRequest { parent: parent(), creates, ..Default::default() };
    client.entries().batch_write(first).await?;
    let update = |n: usize| ca::UpdateEntryRequest {
        entry: Some(entry(n)),
        update_mask: Some(prost_types::FieldMask { paths: vec!["selectors".into()] }),
        ..Default::default()
    };
    for _ in 0..SNAPSHOT_LOG_BYTES_MIN as usize * 17 / 16 / (BATCH_SIZE * SELECTOR_BYTES) / 8 {
        let updates = (0..BATCH_SIZE).map(update).collect();
        let batch = ca::BatchWriteEntriesRequest { parent: parent(), updates, ..Default::default() };
        client.entries().batch_write(batch).await?;
    }
    Ok(())
}
