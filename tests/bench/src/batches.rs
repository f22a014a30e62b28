//! Compares the throughput of `BatchEncrypt` with that of single `Encrypt` calls on one node.

use proto::kms::v1 as wire;
use proto::rpc::RpcChannel as _;

use crate::cluster::Cluster;
use crate::cluster::KEY;
use crate::load;
use crate::report::{Row, median};
use crate::unary::Call;
use crate::{BenchConfig, BoxError};

const BATCH_SIZE: u32 = 100;
const CONCURRENCY: usize = 16;

/// Measures items per second for 32-byte plaintexts, with the same number of calls in flight in both modes.
pub(crate) async fn compare(cluster: &Cluster, bench_config: BenchConfig) -> Result<Row, BoxError> {
    let channel = cluster.channel()?;
    let plaintext = vec![7; 32];
    let single_call =
        Call::Encrypt(wire::EncryptRequest { name: KEY.into(), plaintext: plaintext.clone(), ..Default::default() });
    let item = wire::EncryptItem { plaintext, ..Default::default() };
    let batch_request =
        wire::BatchEncryptRequest { name: KEY.into(), items: vec![item; BATCH_SIZE as usize], ..Default::default() };
    let batch = || async {
        let response = channel.unary(batch_request.clone()).await?.into_inner();
        let succeeded = response
            .results
            .iter()
            .filter(|item_result| matches!(item_result.result, Some(wire::encrypt_result::Result::Response(_))));
        if succeeded.count() == BATCH_SIZE as usize { Ok(()) } else { Err("an item in the batch failed".into()) }
    };
    let mut runs = Vec::new();
    for n in 0..bench_config.runs {
        let mut batch_rate = 0.0;
        let mut single_rate = 0.0;
        // Alternate which mode runs first, so that drift in machine speed affects both equally.
        for step in [n, n + 1] {
            if step % 2 == 0 {
                batch_rate =
                    load::closed_loop(CONCURRENCY, bench_config.window, batch).await?.rate() * f64::from(BATCH_SIZE);
            } else {
                single_rate =
                    load::closed_loop(CONCURRENCY, bench_config.window, || single_call.send(&channel)).await?.rate();
            }
        }
        runs.push([batch_rate, single_rate]);
    }
    Ok(Row {
        name: format!("Encrypt 32 B, batches of {BATCH_SIZE}, {CONCURRENCY} in flight, 1 node, wall"),
        value: median(runs.iter().map(|[batch_rate, _]| *batch_rate)),
        unit: "items/s",
        baseline: "one item per call".to_owned(),
        baseline_value: median(runs.iter().map(|[_, single_rate]| *single_rate)),
        ratio: median(runs.iter().map(|[batch_rate, single_rate]| batch_rate / single_rate)),
    })
}
