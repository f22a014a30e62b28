//! Measures continuous backup on three nodes: how long `CreateKey` takes with each kind of destination, and how long a
//! restore takes when all keys are in the log.

use std::path::Path;
use std::time::Instant;

use cluster_service::backup::synthetic_log::append_segments;
use crypto::recipients::Identity;
use proto::kms::v1 as wire;
use proto::rpc::RpcChannel as _;
use state::{NodeCommand, NodeReport, Proposal, State};
use types::{Millis, Principal};

use crate::cluster::{Cluster, NAMESPACE};
use crate::report::{Row, median};
use crate::{BenchConfig, BoxError, unseal};

const NODES: usize = 3;
/// An idle cluster writes a segment at this interval.
const SEGMENT_SECONDS: u64 = 10;
/// Sequential calls per run. All runs together stay within the leader's burst of 1,000 segments.
const CALLS: usize = 20;

/// Runs both benchmarks in subdirectories of `dir`. `s3` is an `s3://bucket/prefix` URL, if any.
pub(crate) async fn compare(dir: &Path, s3: Option<&str>, bench_config: BenchConfig) -> Result<Vec<Row>, BoxError> {
    let identity = Identity::generate();
    let shared_dir = dir.join("latency-backups").display().to_string();
    std::fs::create_dir_all(&shared_dir)?;
    let destinations = [("a directory", "CHANCERY_BACKUP_DIR", shared_dir.as_str())];
    let baseline = Cluster::bootstrap(&dir.join("no-destination"), NODES).await?;
    let mut rows = Vec::new();
    for (name, variable, value) in destinations.into_iter().chain(s3.map(|url| ("S3", "CHANCERY_BACKUP_URL", url))) {
        let cluster = start(&dir.join(variable), &identity, (variable, value)).await?;
        let mut runs = Vec::new();
        for run in 0..bench_config.runs {
            let prefix = format!("key-{}-{run}", rows.len());
            runs.push((create_keys(&cluster, &prefix).await?, create_keys(&baseline, &prefix).await?));
        }
        cluster.stop()?;
        rows.push(Row {
            name: format!("CreateKey, backed up to {name}, {NODES} nodes, wall"),
            value: median(runs.iter().map(|(ours, _)| *ours)),
            unit: "ms",
            baseline: "no destination".to_owned(),
            baseline_value: median(runs.iter().map(|(_, baseline)| *baseline)),
            ratio: median(runs.iter().map(|(ours, baseline)| baseline / ours)),
        });
    }
    baseline.stop()?;
    rows.push(compare_restores(&dir.join("restore"), identity, bench_config).await?);
    Ok(rows)
}

/// Starts a cluster whose destination the environment variable `destination` sets, and waits for its first backup.
async fn start(dir: &Path, identity: &Identity, destination: (&str, &str)) -> Result<Cluster, BoxError> {
    let recipient = identity.recipient().to_string();
    let cluster = Cluster::with_env(dir, NODES, 0, &[("CHANCERY_BACKUP_RECIPIENTS", &recipient), destination]).await?;
    let first = wire::CreateKeyRequest { parent: NAMESPACE.into(), key_id: "first".into(), ..Default::default() };
    cluster.client.keys().create(first).await?;
    Ok(cluster)
}

/// Creates keys one after another, and returns the median time in milliseconds.
async fn create_keys(cluster: &Cluster, prefix: &str) -> Result<f64, BoxError> {
    let channel = cluster.channel()?;
    let mut times = Vec::new();
    for number in 0..CALLS {
        let key_id = format!("{prefix}-{number}");
        let request_id = chancery_client::api::request_id();
        let request = wire::CreateKeyRequest { parent: NAMESPACE.into(), key_id, request_id, ..Default::default() };
        let started = Instant::now();
        channel.unary(request).await?;
        times.push(started.elapsed().as_secs_f64() * 1_000.0);
    }
    Ok(median(times.into_iter()))
}

/// Compares a restore from the log with a restore of the same keys from a full backup.
async fn compare_restores(dir: &Path, identity: Identity, bench_config: BenchConfig) -> Result<Row, BoxError> {
    let BenchConfig { restore_keys: keys, restore_log: log, runs, .. } = bench_config;
    let destination = dir.join("backups");
    let full_backup = dir.join("full.chybackup");
    let key_file = dir.join("key.txt");
    std::fs::create_dir_all(&destination)?;
    let cluster = start(dir, &identity, ("CHANCERY_BACKUP_DIR", &destination.display().to_string())).await?;
    transport::private_file::write(&key_file, identity.to_line().expose())?;
    unseal::create_keys(&cluster, keys).await?;
    let mut chunks = cluster.client.backups().create(Default::default()).await?;
    let mut bytes = Vec::new();
    while let Some(message) = chunks.next().await? {
        bytes.extend_from_slice(&message.chunk);
    }
    std::fs::write(&full_backup, bytes)?;
    let cluster_key = cluster.key_hash().to_string();
    cluster.stop()?;
    append_segments(&destination, &[identity], log.as_secs() / SEGMENT_SECONDS, &idle_reports)?;

    let restore = |source: &Path| -> Result<(f64, serde_json::Value), BoxError> {
        let data_dir = tempfile::tempdir_in(dir)?;
        let mut command = launcher::command(launcher::find_program()?);
        command.args(["backup", "restore", "--force", "--seal", "file", "--cluster-key", &cluster_key]);
        command.args(["--api-listen", "127.0.0.1:7443", "--peer-listen", "127.0.0.1:7444", "-o", "json"]);
        command.arg("--backup").arg(source).arg("--backup-key").arg(&key_file);
        command.arg("--data-dir").arg(data_dir.path().join("node")).env("CHANCERY_AUDIT_RESERVE_BYTES", "1048576");
        let started = Instant::now();
        let output = command.output()?;
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).into_owned().into());
        }
        Ok((started.elapsed().as_secs_f64(), serde_json::from_slice(&output.stdout)?))
    };
    let mut times = Vec::new();
    for _ in 0..runs {
        let (seconds, report) = restore(&destination)?;
        let entries = report.get("entries_replayed").and_then(serde_json::Value::as_u64);
        if report.get("complete") != Some(&true.into()) || entries < Some(keys as u64 + NODES as u64 * log.as_secs()) {
            return Err(format!("the restore did not apply the whole log: {report}").into());
        }
        times.push((seconds, restore(&full_backup)?.0));
    }
    Ok(Row {
        name: format!("restore of {keys} keys from {} min of log", log.as_secs() / 60),
        value: median(times.iter().map(|(ours, _)| *ours)),
        unit: "s",
        baseline: "from a full backup".to_owned(),
        baseline_value: median(times.iter().map(|(_, baseline)| *baseline)),
        ratio: median(times.iter().map(|(ours, baseline)| baseline / ours)),
    })
}

/// Returns the entries of one segment of an idle cluster: a report from each node every second.
fn idle_reports(state: &State) -> Vec<Proposal> {
    let mut proposals = Vec::new();
    for clock in (1..=SEGMENT_SECONDS).map(|seconds| state.time().after(Millis::from_secs(seconds))) {
        for (node, row) in state.nodes() {
            let Some(last) = state.report(node) else { continue };
            let report = NodeReport {
                node,
                clock,
                is_clock_unset: false,
                audit_size: last.audit_size,
                audit_root: last.audit_root,
                api_address: row.info.api_address.clone(),
                max_version: last.max_version,
                serves_bundle: last.serves_bundle,
                state_hash: None,
            };
            let proposal = Proposal::new(Principal::Node(node), clock, NodeCommand::Report(report).into());
            let uptime = Some(state::Uptime { process: 0, elapsed: clock.since(types::Time::EPOCH) });
            proposals.push(Proposal { uptime, ..proposal });
        }
    }
    proposals
}
