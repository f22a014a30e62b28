//! Measures the CPU time that one `Encrypt` costs each node, for clusters of several sizes.
//!
//! The first node serves all calls and leads. The other nodes only copy its audit records, if they keep copies.

use std::path::Path;

use proto::kms::v1 as wire;

use crate::cluster::{Cluster, KEY, NAMESPACE};
use crate::report::Row;
use crate::unary::{Call, micros_per_call};
use crate::{BenchConfig, BoxError, load};

const CALLS_IN_FLIGHT: usize = 16;

/// Returns the cost of the first node, of the last node and of all nodes, each compared with that of a single node.
pub(crate) async fn compare(dir: &Path, bench_config: BenchConfig) -> Result<Vec<Row>, BoxError> {
    let mut rows = Vec::new();
    let mut single_node = None;
    for &(voters, learners) in bench_config.cluster_sizes {
        let cluster = Cluster::with_learners(&dir.join(format!("size-{voters}-{learners}")), voters, learners).await?;
        let costs = measure(&cluster, bench_config).await?;
        cluster.stop()?;
        let total: f64 = costs.iter().sum();
        let baseline_value = *single_node.get_or_insert(total);
        let mut parts = vec![("all nodes", total)];
        if let [first, .., last] = costs[..] {
            parts.extend([("the leader", first), (if learners == 0 { "a follower" } else { "a learner" }, last)]);
        }
        rows.extend(parts.into_iter().map(|(part, value)| Row {
            name: format!("Encrypt, voters: {voters}, learners: {learners}, {part}"),
            value,
            unit: "µs CPU/call",
            baseline: "a single node".to_owned(),
            baseline_value,
            ratio: baseline_value / value,
        }));
    }
    Ok(rows)
}

/// Returns each node's CPU time per call in microseconds. It includes what the node would also use while idle.
async fn measure(cluster: &Cluster, bench_config: BenchConfig) -> Result<Vec<f64>, BoxError> {
    let create = wire::CreateKeyRequest { parent: NAMESPACE.into(), key_id: "bench".into(), ..Default::default() };
    cluster.client.keys().create(create).await?;
    let call = Call::Encrypt(wire::EncryptRequest { name: KEY.into(), plaintext: vec![7; 32], ..Default::default() });
    let duration = bench_config.window * u32::try_from(bench_config.runs)?;
    let channel = cluster.channel()?;
    let before = cluster.usage_by_node()?;
    let calls = load::closed_loop(CALLS_IN_FLIGHT, duration, || call.send(&channel)).await?.calls;
    tokio::time::sleep(bench_config.settle_time).await;
    let after = cluster.usage_by_node()?;
    Ok(after.iter().zip(&before).map(|(after, before)| micros_per_call(after.cpu_since(before), calls)).collect())
}
