//! Compares operations on a key with many versions against a key with one. The number of versions should not affect the
//! cost.

use proto::kms::v1 as wire;

use crate::cluster::{Cluster, NAMESPACE};
use crate::load;
use crate::report::{Row, median};
use crate::unary::{Call, micros_per_call};
use crate::{BenchConfig, BoxError};

const CONCURRENCY: usize = 16;

/// Measures each operation on one node.
pub(crate) async fn compare(cluster: &Cluster, bench_config: BenchConfig) -> Result<Vec<Row>, BoxError> {
    let channel = cluster.channel()?;
    let many = prepare_calls(cluster, "many-versions").await?;
    let one = prepare_calls(cluster, "one-version").await?;
    let rotate = wire::RotateKeyRequest { name: format!("{NAMESPACE}/keys/many-versions"), ..Default::default() };
    for _ in 1..bench_config.versions {
        cluster.client.keys().rotate(rotate.clone()).await?;
    }
    let mut rows = Vec::new();
    for ((name, many), (_, one)) in many.into_iter().zip(one) {
        let mut runs = Vec::new();
        for n in 0..bench_config.runs {
            let mut many_cost = 0.0;
            let mut one_cost = 0.0;
            // Alternate which key goes first, so that drift in machine speed affects both equally.
            for step in [n, n + 1] {
                let (call, cost) = if step % 2 == 0 { (&many, &mut many_cost) } else { (&one, &mut one_cost) };
                let before = cluster.usage()?;
                let load = load::closed_loop(CONCURRENCY, bench_config.window, || call.send(&channel)).await?;
                *cost = micros_per_call(cluster.usage()?.cpu_since(&before), load.calls);
            }
            runs.push([many_cost, one_cost]);
        }
        let median_of = |metric: &dyn Fn(&[f64; 2]) -> f64| median(runs.iter().map(metric));
        rows.push(Row {
            name: format!("{name}, key with {} versions", bench_config.versions),
            value: median_of(&|[many, _]| *many),
            unit: "µs CPU/call",
            baseline: "key with one version".to_owned(),
            baseline_value: median_of(&|[_, one]| *one),
            ratio: median_of(&|[many, one]| one / many),
        });
    }
    Ok(rows)
}

/// Creates a key and returns the labeled calls to measure on it.
async fn prepare_calls(cluster: &Cluster, id: &str) -> Result<[(&'static str, Call); 3], BoxError> {
    let create = wire::CreateKeyRequest { parent: NAMESPACE.into(), key_id: id.into(), ..Default::default() };
    let name = cluster.client.keys().create(create).await?.name;
    let encrypt = wire::EncryptRequest { name: name.clone(), plaintext: vec![7; 32], ..Default::default() };
    let ciphertext = cluster.client.crypto().encrypt(encrypt.clone()).await?.ciphertext;
    let decrypt = wire::DecryptRequest { parent: NAMESPACE.into(), ciphertext, ..Default::default() };
    Ok([
        ("Encrypt 32 B", Call::Encrypt(encrypt)),
        ("Decrypt 32 B with the first version", Call::Decrypt(decrypt)),
        ("GetKey", Call::Describe(wire::GetKeyRequest { name })),
    ])
}
