//! What the parts cost, each beside a bare peer of the same run: `cargo run --profile dist -p bench -- [--short | --scale KEYS | --unseal KEYS | --durable] [--etcd PATH]`.
//!
//! A ratio is better-is-higher: the peer's cost divided by ours. Costs are CPU time of the server process per operation,
//! which does not depend on who else uses the machine; wall rates stand beside them. Every figure is the median of
//! interleaved runs. Nothing here judges a figure: a machine that is slow today fails no build.
//!
//! Servers are processes of their own: this binary again, with one of the hidden subcommands.
#![expect(clippy::print_stdout, reason = "figures on stdout are what this program is for")]

mod batches;
mod child;
mod cluster;
mod drill;
mod durable;
mod echo;
mod etcd;
mod file;
mod host;
mod identities;
mod load;
mod node;
mod report;
mod scale;
mod signing;
mod unary;
mod unseal;
mod usage;
mod versions;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Parser, Subcommand};

/// As in `chancery`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A bench ends at the first thing that goes wrong, and says it.
pub(crate) type Fault = Box<dyn std::error::Error + Send + Sync>;

/// Ratios against a bare peer of the same run
#[derive(Parser)]
struct Arguments {
    /// Fewer and shorter runs, within a minute; docs/BENCHMARKS.md stays as it is
    #[arg(long)]
    short: bool,
    /// Only what so many keys cost: pauses, start, memory; docs/BENCHMARKS.md stays as it is
    #[arg(long, value_name = "KEYS", conflicts_with = "short")]
    scale: Option<usize>,
    /// Only how long a sealed node with so many keys takes until it serves; docs/BENCHMARKS.md stays as it is
    #[arg(long, value_name = "KEYS", conflicts_with_all = ["short", "scale"])]
    unseal: Option<usize>,
    /// Only durable writes, on one node and on three; docs/BENCHMARKS.md stays as it is
    #[arg(long, conflicts_with_all = ["scale", "unseal"])]
    durable: bool,
    /// Only the use of keys on one node; docs/BENCHMARKS.md stays as it is
    #[arg(long, conflicts_with_all = ["scale", "unseal", "durable"])]
    uses: bool,
    /// Only identities: issuance, propagation, an agent with many workloads, the emergency drill; docs/BENCHMARKS.md stays as it is
    #[arg(long, conflicts_with_all = ["scale", "unseal", "durable", "uses"])]
    identities: bool,
    /// A binary of etcd to compare durable writes with
    #[arg(long, value_name = "PATH", conflicts_with_all = ["scale", "unseal"])]
    etcd: Option<PathBuf>,
    #[command(subcommand)]
    part: Option<Part>,
}

/// What this binary is when it is started by itself.
#[derive(Subcommand)]
#[command(hide = true)]
enum Part {
    /// A node
    Node {
        data_dir: PathBuf,
        /// Join token, on stdin so that no process list shows it
        #[arg(long)]
        join: bool,
    },
    /// The bare peer
    Echo { client: String },
    /// A member with many keys that says what its start took
    OpenScale { folder: PathBuf, keys: usize, index: u64 },
    /// An agent that keeps files for so many users; its join token on stdin
    Agent { folder: PathBuf, users: usize },
    /// One pass over a file
    File { pass: file::Pass, input: PathBuf, output: Option<PathBuf> },
}

/// How much is measured.
#[derive(Clone, Copy)]
pub(crate) struct Effort {
    /// Interleaved runs of each figure.
    pub(crate) runs: usize,
    /// How long one run of one peer is.
    pub(crate) window: Duration,
    /// Calls before the first run, so that caches and connections are warm.
    pub(crate) warm_up: usize,
    /// Bytes of the large file, and of the small one whose peak memory is compared with it.
    pub(crate) file_bytes: [u64; 2],
    /// Keys of the state whose snapshot and start are measured.
    pub(crate) keys: usize,
    /// Keys of the node that is sealed and opened again.
    pub(crate) sealed_keys: usize,
    /// Versions of the key that has many.
    pub(crate) versions: usize,
    /// SVIDs that are renewed at once.
    pub(crate) renewals: usize,
    /// Workloads of one agent.
    pub(crate) workloads: usize,
    /// Agents in the emergency drill, each with ten SVIDs.
    pub(crate) agents: usize,
}

impl Effort {
    /// The same time in six times as many runs, for ratios that have a goal: a shared machine changes its speed from one second to the next.
    pub(crate) fn in_short_turns(self) -> Self {
        if self.runs == 1 { self } else { Self { runs: self.runs * 6, window: self.window / 6, ..self } }
    }
}

const MIB: u64 = 1_024 * 1_024;
const FULL: Effort = Effort {
    runs: 7,
    window: Duration::from_millis(1_500),
    warm_up: 2_000,
    file_bytes: [256 * MIB, 8 * MIB],
    keys: 1_000_000,
    sealed_keys: 100_000,
    versions: 10_000,
    renewals: 100_000,
    workloads: 10_000,
    agents: 1_000,
};
/// What `--short` takes.
const SHORT: Effort = if cfg!(debug_assertions) { ONCE } else { BRIEF };
const BRIEF: Effort = Effort {
    runs: 5,
    window: Duration::from_millis(250),
    warm_up: 300,
    file_bytes: [64 * MIB, 8 * MIB],
    keys: 20_000,
    sealed_keys: 2_000,
    versions: 500,
    renewals: 2_000,
    workloads: 200,
    agents: 20,
};
/// Each comparison once: the figures of a build without optimisation are no figures, and it is only seen that there are any.
const ONCE: Effort = Effort {
    runs: 1,
    window: Duration::from_millis(100),
    warm_up: 50,
    file_bytes: [16 * MIB, 8 * MIB],
    keys: 2_000,
    sealed_keys: 500,
    versions: 50,
    renewals: 200,
    workloads: 50,
    agents: 5,
};
/// Of parts that are asked for with many keys, whose every run takes long.
const AT_SCALE: Effort = Effort { runs: 3, ..FULL };

fn main() -> Result<(), Fault> {
    crypto::tls::install_provider();
    // As `chancery` does, so that servers and files are measured in the runtime that they have there.
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let arguments = Arguments::parse();
    let outcome = runtime.block_on(async {
        match &arguments.part {
            None => match (arguments.scale, arguments.unseal) {
                (Some(keys), _) => {
                    run_part(async |folder, effort| scale::compare(folder, keys, effort).await, AT_SCALE).await
                }
                (_, Some(keys)) => {
                    run_part(async |folder, effort| unseal::compare(folder, keys, effort).await, AT_SCALE).await
                }
                (None, None) if arguments.uses => run_part(uses, if arguments.short { SHORT } else { FULL }).await,
                (None, None) if arguments.identities => {
                    run_part(identities, if arguments.short { SHORT } else { FULL }).await
                }
                (None, None) => run(&arguments).await,
            },
            Some(Part::OpenScale { folder, keys, index }) => scale::open(folder, *keys, *index).await,
            Some(Part::Node { data_dir, join }) => node::serve(data_dir.clone(), *join).await,
            Some(Part::Echo { client }) => echo::serve(client).await,
            Some(Part::Agent { folder, users }) => identities::agent(folder, *users).await,
            Some(Part::File { pass, input, output }) => file::pass(*pass, input, output.as_deref()).await,
        }
    });
    // A child's thread that waits for stdin must not keep it.
    runtime.shutdown_background();
    outcome
}

/// One part by itself.
async fn run_part(
    part: impl AsyncFn(&Path, Effort) -> Result<Vec<report::Row>, Fault>,
    effort: Effort,
) -> Result<(), Fault> {
    let target = Path::new(env!("CARGO_MANIFEST_DIR")).parent().ok_or("the checkout has no root")?.join("target");
    let folder = tempfile::Builder::new().prefix("bench-").tempdir_in(&target)?;
    let rows = part(folder.path(), effort).await?;
    report::print(&rows);
    Ok(folder.close()?)
}

/// The use of keys on one node: one item a call, and many.
async fn uses(folder: &Path, effort: Effort) -> Result<Vec<report::Row>, Fault> {
    let cluster = cluster::Cluster::form(folder, 1).await?;
    let mut rows = unary::compare(&cluster, 1, effort).await?;
    rows.push(batches::compare(&cluster, effort).await?);
    cluster.stop().await?;
    Ok(rows)
}

/// Identities, on one node; the drill on three.
async fn identities(folder: &Path, effort: Effort) -> Result<Vec<report::Row>, Fault> {
    let cluster = cluster::Cluster::form(&folder.join("one"), 1).await?;
    // Printed at once: a failure later on must not take them along.
    report::print(&identities::compare(&cluster, effort).await?);
    cluster.stop().await?;
    let cluster = cluster::Cluster::form(&folder.join("three"), 3).await?;
    let rows = drill::compare(&cluster, effort).await?;
    cluster.stop().await?;
    Ok(rows)
}

async fn run(arguments: &Arguments) -> Result<(), Fault> {
    let Arguments { short, durable, etcd, .. } = arguments;
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().ok_or("the checkout has no root")?;
    let target = root.join("target");
    std::fs::create_dir_all(&target)?;
    // On the disk of the checkout: /tmp is memory on many machines, and syncs there cost nothing.
    let folder = tempfile::Builder::new().prefix("bench-").tempdir_in(&target)?;
    let effort = if *short { SHORT } else { FULL };
    let host = host::facts(folder.path());
    for fact in &host {
        println!("{}: {}", fact.0, fact.1);
    }

    let mut rows = Vec::new();
    // Printed at once: a failure later on must not take them along.
    let mut add = |these: Vec<report::Row>| {
        report::print(&these);
        rows.extend(these);
    };
    if !durable {
        add(file::compare(folder.path(), effort).await?);
        add(scale::compare(folder.path(), effort.keys, effort).await?);
        add(unseal::compare(folder.path(), effort.sealed_keys, effort).await?);
    }
    for nodes in [1, 3] {
        let cluster = cluster::Cluster::form(&folder.path().join(format!("cluster-{nodes}")), nodes).await?;
        if !durable {
            add(unary::compare(&cluster, nodes, effort).await?);
            if nodes == 1 {
                add(vec![batches::compare(&cluster, effort).await?]);
                add(signing::compare(&cluster, effort).await?);
                add(versions::compare(&cluster, effort).await?);
                add(identities::compare(&cluster, effort).await?);
            } else {
                add(drill::compare(&cluster, effort).await?);
            }
        }
        add(durable::compare(&cluster, nodes, folder.path(), etcd.as_deref(), effort).await?);
        cluster.stop().await?;
    }
    folder.close()?;

    report::write_json(&target.join("bench.json"), &rows)?;
    if !short && !durable {
        report::write_markdown(&root.join("docs/BENCHMARKS.md"), &host, &rows, effort)?;
    }
    Ok(())
}
