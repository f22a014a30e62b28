//! Benchmarks Chancery's components, each against a baseline measured in the same run (`make bench`).
//!
//! A ratio is the baseline's cost divided by Chancery's, so higher is better. Cost is the server process's CPU time per
//! operation, which does not depend on other load on the machine. Wall-clock rates are reported as well. Every result
//! is the median of interleaved runs. No result is checked against a threshold, so a slow machine cannot fail a build.
//!
//! Nodes run the binary that `CHANCERY_BIN` names, or else the `chancery` next to this one. Other servers run in child
//! processes, which execute this binary with a hidden subcommand.
#![expect(clippy::print_stdout, reason = "this program prints its results to stdout")]

mod audit_log;
mod backup;
mod batches;
mod child;
mod cluster;
mod cluster_size;
mod decisions;
mod durable;
mod echo;
mod etcd;
mod file;
mod fleet;
mod host;
mod identities;
mod load;
mod privacy;
mod report;
mod scale;
mod signing;
mod taint_drill;
mod traffic;
mod unary;
mod unseal;
mod usage;
mod versions;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Parser, Subcommand};

/// The same allocator as `chancery`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Any error. The benchmark prints the first one and exits.
pub(crate) type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Benchmark Chancery against baselines measured in the same run
#[derive(Parser)]
struct Arguments {
    /// Use fewer and shorter runs, finishing within a minute; does not update docs/BENCHMARKS.md
    #[arg(long)]
    short: bool,
    /// Measure only apply pauses, startup time and memory with this many keys; does not update docs/BENCHMARKS.md
    #[arg(long, value_name = "KEYS", conflicts_with = "short")]
    scale: Option<usize>,
    /// Measure only the time from unseal to serving with this many keys; does not update docs/BENCHMARKS.md
    #[arg(long, value_name = "KEYS", conflicts_with_all = ["short", "scale"])]
    unseal: Option<usize>,
    /// Measure only durable writes, on one node and on three; does not update docs/BENCHMARKS.md
    #[arg(long, conflicts_with_all = ["scale", "unseal"])]
    durable: bool,
    /// Measure only key operations, and their cost on larger clusters; does not update docs/BENCHMARKS.md
    #[arg(long, conflicts_with_all = ["scale", "unseal", "durable"])]
    uses: bool,
    /// Measure only identities: issuance, propagation, agent memory and the taint drill; does not update
    /// docs/BENCHMARKS.md
    #[arg(long, conflicts_with_all = ["scale", "unseal", "durable", "uses"])]
    identities: bool,
    /// Measure only the audit store: bytes per record, search and startup; does not update docs/BENCHMARKS.md
    #[arg(long, conflicts_with_all = ["scale", "unseal", "durable", "uses", "identities"])]
    audit: bool,
    /// Measure only policy decisions; does not update docs/BENCHMARKS.md
    #[arg(long, conflicts_with_all = ["scale", "unseal", "durable", "uses", "identities", "audit"])]
    policy: bool,
    /// Measure only masking, subject keys and compliance reports, which no other run includes; does not update
    /// docs/BENCHMARKS.md
    #[arg(long, conflicts_with_all = ["scale", "unseal", "durable", "uses", "identities", "audit", "policy", "etcd"])]
    privacy: bool,
    /// Measure only a fleet of simulated agents; does not update docs/BENCHMARKS.md
    #[arg(long, conflicts_with_all = [
        "short", "scale", "unseal", "durable", "uses", "identities", "audit", "policy", "privacy", "etcd",
    ])]
    fleet: bool,
    /// Measure only key creation with a backup destination, and a restore, which no other run includes; does not update
    /// docs/BENCHMARKS.md
    #[arg(long, conflicts_with_all = [
        "scale", "unseal", "durable", "uses", "identities", "audit", "policy", "privacy", "fleet", "etcd",
    ])]
    backup: bool,
    /// Also measure this s3://bucket/prefix as the destination; the AWS_* variables give the endpoint and credentials
    #[arg(long, value_name = "URL", requires = "backup")]
    s3: Option<String>,
    #[command(flatten)]
    fleet_size: fleet::FleetSize,
    /// Compare durable writes with this etcd binary
    #[arg(long, value_name = "PATH", conflicts_with_all = ["scale", "unseal"])]
    etcd: Option<PathBuf>,
    #[command(subcommand)]
    part: Option<ChildCommand>,
}

/// Hidden subcommands that the benchmark and the acceptance suites run in child processes.
#[derive(Subcommand)]
#[command(hide = true)]
enum ChildCommand {
    /// Run the baseline echo server
    Echo { client: String },
    /// Start a Raft node with many keys and report the startup time
    OpenScale { dir: PathBuf, keys: usize, index: u64, index_offset: u64 },
    /// Run an agent that writes SVID files for many users; reads its join token from stdin
    Agent { dir: PathBuf, users: usize },
    /// Run one encryption or decryption pass over a file
    File { pass: file::Pass, input: PathBuf, output: Option<PathBuf> },
    /// Encrypt and decrypt on a running cluster
    Traffic(traffic::TrafficArguments),
    /// Flood a running agent with requests for large JWT-SVIDs
    FloodAgent { socket: PathBuf },
    /// Run a share of the simulated agents of --fleet; reads its commands from stdin
    FleetGenerator,
}

/// The sizes and durations of the benchmarks.
#[derive(Clone, Copy)]
pub(crate) struct BenchConfig {
    /// Number of interleaved runs per result.
    pub(crate) runs: usize,
    /// Duration of one run against one target.
    pub(crate) window: Duration,
    /// Number of calls before the first run, to warm up caches and connections.
    pub(crate) warm_up_calls: usize,
    /// Sizes of the large and the small file, whose peak memory is compared.
    pub(crate) file_bytes: [u64; 2],
    /// Number of keys in the snapshot and startup benchmarks.
    pub(crate) keys: usize,
    /// Number of keys in the unseal benchmark.
    pub(crate) unseal_keys: usize,
    /// Number of key versions in the versions benchmark.
    pub(crate) versions: usize,
    /// Number of SVIDs in the renewal burst.
    pub(crate) renewals: usize,
    /// Number of workloads in the agent memory benchmark.
    pub(crate) workloads: usize,
    /// Number of agents in the taint drill, each with ten SVIDs.
    pub(crate) agents: usize,
    /// Number of records in the audit store benchmarks.
    pub(crate) audit_records: u64,
    /// Number of statements in the policy benchmark.
    pub(crate) policies: usize,
    /// Number of data subjects in the erasure and node memory benchmarks.
    pub(crate) subjects: usize,
    /// Number of keys in the compliance report benchmark.
    pub(crate) report_keys: usize,
    /// Number of keys in the restore benchmark, and the time that its log covers.
    pub(crate) restore_keys: usize,
    pub(crate) restore_log: Duration,
    /// The numbers of voters and learners in the cluster size benchmark. The first is its baseline.
    pub(crate) cluster_sizes: &'static [(usize, usize)],
    /// How long the nodes get to copy, compress and evaluate the last records in that benchmark.
    pub(crate) settle_time: Duration,
}

impl BenchConfig {
    /// Splits the same total time into six times as many runs, because the speed of a shared machine varies from second
    /// to second. Used for ratios that have a performance target.
    pub(crate) fn with_shorter_runs(self) -> Self {
        if self.runs == 1 { self } else { Self { runs: self.runs * 6, window: self.window / 6, ..self } }
    }
}

const MIB: u64 = 1_024 * 1_024;
const FULL: BenchConfig = BenchConfig {
    runs: 7,
    window: Duration::from_millis(1_500),
    warm_up_calls: 2_000,
    file_bytes: [256 * MIB, 8 * MIB],
    keys: 1_000_000,
    unseal_keys: 100_000,
    versions: 10_000,
    renewals: 100_000,
    workloads: 10_000,
    agents: 1_000,
    audit_records: 10_000_000,
    policies: 1_000,
    subjects: 1_000_000,
    report_keys: 100_000,
    restore_keys: 100_000,
    restore_log: Duration::from_hours(6),
    cluster_sizes: &[(1, 0), (3, 0), (5, 0), (3, 2)],
    settle_time: Duration::from_secs(3),
};
/// The configuration for `--short`.
const SHORT: BenchConfig = if cfg!(debug_assertions) { SMOKE_TEST } else { SHORT_OPTIMIZED };
const SHORT_OPTIMIZED: BenchConfig = BenchConfig {
    runs: 5,
    window: Duration::from_millis(250),
    warm_up_calls: 300,
    file_bytes: [64 * MIB, 8 * MIB],
    keys: 20_000,
    unseal_keys: 2_000,
    versions: 500,
    renewals: 2_000,
    workloads: 200,
    agents: 20,
    audit_records: 100_000,
    policies: 1_000,
    subjects: 20_000,
    report_keys: 2_000,
    restore_keys: 2_000,
    restore_log: Duration::from_mins(10),
    ..FULL
};
/// Runs each comparison once. Results of an unoptimized build are meaningless, so this only checks that the benchmarks
/// work.
const SMOKE_TEST: BenchConfig = BenchConfig {
    runs: 1,
    window: Duration::from_millis(100),
    warm_up_calls: 10,
    file_bytes: [2 * MIB, MIB],
    keys: 200,
    unseal_keys: 20,
    versions: 10,
    renewals: 20,
    workloads: 10,
    agents: 2,
    audit_records: 5_000,
    policies: 10,
    subjects: 100,
    report_keys: 20,
    restore_keys: 20,
    restore_log: Duration::from_mins(1),
    cluster_sizes: &[(1, 0), (1, 1)],
    settle_time: Duration::ZERO,
};
/// The configuration for `--scale` and `--unseal`, where each run is slow.
const AT_SCALE: BenchConfig = BenchConfig { runs: 3, ..FULL };

fn main() -> Result<(), BoxError> {
    crypto::tls::install_provider();
    // Use the same runtime as `chancery`, so that the results apply to it.
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let arguments = Arguments::parse();
    let outcome = runtime.block_on(async {
        match &arguments.part {
            None => match (arguments.scale, arguments.unseal) {
                (Some(keys), _) => {
                    run_single(async |dir, bench_config| scale::compare(dir, keys, bench_config).await, AT_SCALE).await
                }
                (_, Some(keys)) => {
                    run_single(async |dir, bench_config| unseal::compare(dir, keys, bench_config).await, AT_SCALE).await
                }
                (None, None) if arguments.uses => run_single(uses, if arguments.short { SHORT } else { FULL }).await,
                (None, None) if arguments.identities => {
                    run_single(identities, if arguments.short { SHORT } else { FULL }).await
                }
                (None, None) if arguments.audit => {
                    run_single(audit_log::compare, if arguments.short { SHORT } else { FULL }).await
                }
                (None, None) if arguments.policy => {
                    decisions::compare(if arguments.short { SHORT } else { FULL }).map(|rows| report::print(&rows))
                }
                (None, None) if arguments.privacy => {
                    run_single(privacy::compare, if arguments.short { SHORT } else { FULL }).await
                }
                (None, None) if arguments.backup => {
                    let s3 = arguments.s3.as_deref();
                    let size = if arguments.short { SHORT } else { FULL };
                    run_single(async |dir, bench_config| backup::compare(dir, s3, bench_config).await, size).await
                }
                (None, None) if arguments.fleet => {
                    let size = arguments.fleet_size;
                    run_single(async |dir, _| fleet::run(dir, size).await.map(|()| Vec::new()), FULL).await
                }
                (None, None) => run(&arguments).await,
            },
            Some(ChildCommand::OpenScale { dir, keys, index, index_offset }) => {
                scale::open(dir, *keys, *index, *index_offset).await
            }
            Some(ChildCommand::Echo { client }) => echo::serve(client).await,
            Some(ChildCommand::Agent { dir, users }) => identities::run_agent(dir, *users).await,
            Some(ChildCommand::File { pass, input, output }) => file::pass(*pass, input, output.as_deref()).await,
            Some(ChildCommand::Traffic(arguments)) => traffic::use_key(arguments).await,
            Some(ChildCommand::FleetGenerator) => fleet::generator::serve().await,
            Some(ChildCommand::FloodAgent { socket }) => traffic::flood_agent(socket).await,
        }
    });
    // Do not wait for a thread that is blocked reading stdin in a child process.
    runtime.shutdown_background();
    outcome
}

/// Runs a single benchmark in a temporary directory and prints its results.
async fn run_single(
    benchmark: impl AsyncFn(&Path, BenchConfig) -> Result<Vec<report::Row>, BoxError>,
    bench_config: BenchConfig,
) -> Result<(), BoxError> {
    let target = Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .ok_or("cannot find the workspace root")?
        .join("target");
    let dir = tempfile::Builder::new().prefix("bench-").tempdir_in(&target)?;
    let rows = benchmark(dir.path(), bench_config).await?;
    report::print(&rows);
    Ok(dir.close()?)
}

/// Runs the single and batch key operation benchmarks on one node, and compares the cost of a call on larger clusters.
async fn uses(dir: &Path, bench_config: BenchConfig) -> Result<Vec<report::Row>, BoxError> {
    let cluster = cluster::Cluster::bootstrap(dir, 1).await?;
    let mut rows = unary::compare(&cluster, 1, bench_config).await?;
    rows.push(batches::compare(&cluster, bench_config).await?);
    cluster.stop()?;
    rows.extend(cluster_size::compare(dir, bench_config).await?);
    Ok(rows)
}

/// Runs the identity benchmarks on one node and the taint drill on three.
async fn identities(dir: &Path, bench_config: BenchConfig) -> Result<Vec<report::Row>, BoxError> {
    let cluster = cluster::Cluster::bootstrap(&dir.join("one"), 1).await?;
    // Print immediately, so that a later failure does not lose these results.
    report::print(&identities::compare(&cluster, bench_config).await?);
    cluster.stop()?;
    let cluster = cluster::Cluster::bootstrap(&dir.join("three"), 3).await?;
    let rows = taint_drill::compare(&cluster, bench_config).await?;
    cluster.stop()?;
    Ok(rows)
}

async fn run(arguments: &Arguments) -> Result<(), BoxError> {
    let Arguments { short, durable, etcd, .. } = arguments;
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).ok_or("cannot find the workspace root")?;
    let target = root.join("target");
    std::fs::create_dir_all(&target)?;
    // Use the workspace's disk: /tmp is tmpfs on many machines, where fsync costs nothing.
    let dir = tempfile::Builder::new().prefix("bench-").tempdir_in(&target)?;
    let bench_config = if *short { SHORT } else { FULL };
    let host = host::describe(dir.path());
    for property in &host {
        println!("{}: {}", property.0, property.1);
    }

    let mut rows = Vec::new();
    // Print immediately, so that a later failure does not lose these results.
    let mut add = |new_rows: Vec<report::Row>| {
        report::print(&new_rows);
        rows.extend(new_rows);
    };
    if !durable {
        add(file::compare(dir.path(), bench_config).await?);
        add(scale::compare(dir.path(), bench_config.keys, bench_config).await?);
        add(unseal::compare(dir.path(), bench_config.unseal_keys, bench_config).await?);
        add(audit_log::compare(dir.path(), bench_config).await?);
        add(decisions::compare(bench_config)?);
    }
    for nodes in [1, 3] {
        let cluster = cluster::Cluster::bootstrap(&dir.path().join(format!("cluster-{nodes}")), nodes).await?;
        if !durable {
            add(unary::compare(&cluster, nodes, bench_config).await?);
            if nodes == 1 {
                add(vec![batches::compare(&cluster, bench_config).await?]);
                add(signing::compare(&cluster, bench_config).await?);
                add(versions::compare(&cluster, bench_config).await?);
                add(identities::compare(&cluster, bench_config).await?);
            } else {
                add(taint_drill::compare(&cluster, bench_config).await?);
            }
        }
        add(durable::compare(&cluster, nodes, dir.path(), etcd.as_deref(), bench_config).await?);
        cluster.stop()?;
    }
    if !durable && (!short || cfg!(debug_assertions)) {
        add(cluster_size::compare(dir.path(), bench_config).await?);
    }
    if *short && !durable {
        fleet::run_short(&dir.path().join("fleet")).await?;
    }
    dir.close()?;

    // The results of an unoptimized build must not replace real ones.
    if cfg!(debug_assertions) {
        return Ok(());
    }
    report::write_json(&target.join("bench.json"), &rows)?;
    if !short && !durable {
        report::write_markdown(&root.join("docs/BENCHMARKS.md"), &host, &rows, bench_config)?;
    }
    Ok(())
}
