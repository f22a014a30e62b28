//! Measures `CreateKey` throughput. Each key is durable on a quorum and audited before the response is sent.
//!
//! There are two baselines on the same disk. The first is a minimal group commit: callers pass 512 bytes to one thread,
//! which appends all pending records, calls fdatasync once and responds to every caller. The second is etcd, if its
//! binary is given.
//!
//! The results are wall-clock rates, because the bottleneck is the disk and not the CPU.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use proto::kms::v1 as wire;
use proto::rpc::RpcChannel as _;
use tokio::sync::{mpsc, oneshot};
use tonic::transport::Channel;

use crate::cluster::{Cluster, NAMESPACE};
use crate::etcd::Etcd;
use crate::load::RoundRobin;
use crate::report::{Row, median};
use crate::unary::format_node_count;
use crate::{BenchConfig, BoxError, load};

const RECORD_BYTES: usize = 512;
/// Numbers of concurrent callers to measure.
const CONCURRENCY_LEVELS: [usize; 3] = [1, 16, 256];
/// Number of connections that the callers share, for Chancery and etcd alike. One connection carries only a few hundred
/// concurrent calls.
const CONNECTIONS: usize = 8;

/// Measures key creation at each concurrency level. `etcd` is the path of the etcd binary, if any.
pub(crate) async fn compare(
    cluster: &Cluster,
    nodes: usize,
    dir: &Path,
    etcd: Option<&Path>,
    bench_config: BenchConfig,
) -> Result<Vec<Row>, BoxError> {
    let ours = WriteTarget::Chancery(KeyCreator::new(cluster)?);
    let mut baselines = vec![WriteTarget::GroupCommit(GroupCommit::start(&dir.join("group-commit"))?)];
    if let Some(binary) = etcd {
        let dir = dir.join(format!("etcd-{nodes}"));
        baselines.push(WriteTarget::Etcd(Etcd::start(binary, &dir, nodes, &cluster.operator, CONNECTIONS).await?));
    }
    load::closed_loop(1, bench_config.window, || ours.write()).await?;
    let mut rows = Vec::new();
    for concurrency in CONCURRENCY_LEVELS {
        for baseline in &baselines {
            let run_rates = measure_rates(&ours, baseline, concurrency, bench_config).await?;
            rows.push(Row {
                name: format!("CreateKey, {concurrency} in flight, {}, wall", format_node_count(nodes)),
                value: median(run_rates.iter().map(|(ours, _)| *ours)),
                unit: "keys/s",
                baseline: baseline.name(),
                baseline_value: median(run_rates.iter().map(|(_, baseline)| *baseline)),
                ratio: median(run_rates.iter().map(|(ours, baseline)| ours / baseline)),
            });
        }
    }
    for baseline in baselines {
        if let WriteTarget::Etcd(etcd) = baseline {
            etcd.stop().await?;
        }
    }
    Ok(rows)
}

/// Returns the rates of Chancery and the baseline for each run, alternating which goes first.
async fn measure_rates(
    ours: &WriteTarget,
    baseline: &WriteTarget,
    concurrency: usize,
    bench_config: BenchConfig,
) -> Result<Vec<(f64, f64)>, BoxError> {
    let mut run_rates = Vec::new();
    for n in 0..bench_config.runs {
        let mut our_rate = 0.0;
        let mut baseline_rate = 0.0;
        for step in [n, n + 1] {
            if step % 2 == 0 {
                our_rate = load::closed_loop(concurrency, bench_config.window, || ours.write()).await?.rate();
            } else {
                baseline_rate = load::closed_loop(concurrency, bench_config.window, || baseline.write()).await?.rate();
            }
        }
        run_rates.push((our_rate, baseline_rate));
    }
    Ok(run_rates)
}

/// A system whose durable writes are measured.
enum WriteTarget {
    Chancery(KeyCreator),
    GroupCommit(GroupCommit),
    Etcd(Etcd),
}

impl WriteTarget {
    fn name(&self) -> String {
        match self {
            Self::Chancery(_) => "CreateKey".to_owned(),
            Self::GroupCommit(_) => format!("group-commit fdatasync of {RECORD_BYTES} B"),
            Self::Etcd(etcd) => etcd.to_string(),
        }
    }

    /// Performs one durable write and waits for the response.
    async fn write(&self) -> Result<(), BoxError> {
        match self {
            Self::Chancery(keys) => keys.create().await,
            Self::GroupCommit(group_commit) => group_commit.commit().await,
            Self::Etcd(etcd) => etcd.put().await,
        }
    }
}

/// Creates keys with sequential names.
struct KeyCreator {
    clients: RoundRobin<Channel>,
    next_id: AtomicU64,
}

impl KeyCreator {
    fn new(cluster: &Cluster) -> Result<Self, BoxError> {
        let clients = RoundRobin::new(CONNECTIONS, || cluster.channel())?;
        Ok(Self { clients, next_id: AtomicU64::new(0) })
    }

    async fn create(&self) -> Result<(), BoxError> {
        let request = wire::CreateKeyRequest {
            parent: NAMESPACE.into(),
            key_id: format!("durable-{}", self.next_id.fetch_add(1, Ordering::Relaxed)),
            request_id: chancery_client::api::request_id(),
            ..Default::default()
        };
        self.clients.next()?.unary(request).await?;
        Ok(())
    }
}

/// A minimal group commit: the lower bound on the cost of a durable write.
struct GroupCommit(mpsc::Sender<oneshot::Sender<()>>);

impl GroupCommit {
    fn start(path: &Path) -> Result<Self, BoxError> {
        let mut file = File::create(path)?;
        let (sender, mut receiver) = mpsc::channel::<oneshot::Sender<()>>(1_024);
        std::thread::spawn(move || {
            let mut batch = Vec::new();
            while let Some(first) = receiver.blocking_recv() {
                batch.push(first);
                while let Ok(next) = receiver.try_recv() {
                    batch.push(next);
                }
                let bytes = vec![7; batch.len() * RECORD_BYTES];
                if file.write_all(&bytes).and_then(|()| file.sync_data()).is_err() {
                    // Exiting closes the reply channels in `batch`, so each waiting `commit` returns an error.
                    return;
                }
                for done in batch.drain(..) {
                    let _ = done.send(());
                }
            }
        });
        Ok(Self(sender))
    }

    async fn commit(&self) -> Result<(), BoxError> {
        let (done, durable) = oneshot::channel();
        self.0.send(done).await?;
        Ok(durable.await?)
    }
}
