//! Compares `Sign` through the API with the raw primitive in this process. Also compares parsing the key for each
//! signature with reusing a parsed key (ADR 0009).

use std::time::{Duration, Instant};

use crypto::asymmetric::SignatureInput;
use crypto::sign::P256Signer;
use proto::kms::v1 as wire;
use proto::kms::v1::Algorithm;
use proto::rpc::RpcChannel as _;

use crate::cluster::{Cluster, NAMESPACE};
use crate::load::{self, as_f64};
use crate::report::{Row, median};
use crate::{BenchConfig, BoxError};

const MESSAGE: &[u8] = &[7; 32];
const CONCURRENCY: usize = 16;

/// Measures each algorithm on one node, and P-256 in this process.
pub(crate) async fn compare(cluster: &Cluster, bench_config: BenchConfig) -> Result<Vec<Row>, BoxError> {
    let mut rows = Vec::new();
    for algorithm in [Algorithm::Ed25519, Algorithm::EcdsaP256Sha256, Algorithm::RsaPss2048Sha256] {
        let name = algorithm.as_str_name().trim_start_matches("ALGORITHM_");
        let key_name = create_key(cluster, algorithm).await?;
        let (kind, scheme) = primitive(name)?;
        let pair = kind.generate()?;
        let baseline = || scheme.sign(pair.private.expose(), SignatureInput::Message(MESSAGE)).map(drop);
        let request = wire::SignRequest { name: key_name, message: MESSAGE.to_vec(), ..Default::default() };
        let channel = cluster.channel()?;
        let call = || async {
            channel.unary(request.clone()).await?;
            Ok(())
        };
        load::closed_loop(CONCURRENCY, bench_config.window, &call).await?;
        let mut runs = Vec::new();
        for _ in 0..bench_config.runs {
            let before = cluster.usage()?;
            let load = load::closed_loop(CONCURRENCY, bench_config.window, &call).await?;
            let cpu = cluster.usage()?.cpu_since(&before);
            runs.push((
                cpu.as_secs_f64() * 1e6 / as_f64(load.calls.max(1)),
                micros_per_iteration(bench_config.window, baseline)?,
            ));
        }
        rows.push(Row {
            name: format!("Sign {name} 32 B, {CONCURRENCY} in flight, 1 node"),
            value: median(runs.iter().map(|run| run.0)),
            unit: "µs CPU/call",
            baseline: "raw primitive, key parsed each time".to_owned(),
            baseline_value: median(runs.iter().map(|run| run.1)),
            ratio: median(runs.iter().map(|run| run.1 / run.0)),
        });
    }
    rows.push(measure_key_parsing(bench_config)?);
    Ok(rows)
}

/// Measures the cost of parsing the key for each signature instead of caching it.
fn measure_key_parsing(bench_config: BenchConfig) -> Result<Row, BoxError> {
    let (kind, scheme) = primitive("ECDSA_P256_SHA_256")?;
    let pair = kind.generate()?;
    let parsed_signer = P256Signer::generate();
    let mut runs = Vec::new();
    for _ in 0..bench_config.runs {
        let ours = micros_per_iteration(bench_config.window, || {
            scheme.sign(pair.private.expose(), SignatureInput::Message(MESSAGE)).map(drop)
        })?;
        let baseline = micros_per_iteration(bench_config.window, || {
            std::hint::black_box(parsed_signer.sign(MESSAGE));
            Ok::<_, crypto::VerificationError>(())
        })?;
        runs.push((ours, baseline));
    }
    Ok(Row {
        name: "ECDSA_P256_SHA_256 in process, key parsed each time".to_owned(),
        value: median(runs.iter().map(|run| run.0)),
        unit: "µs/signature",
        baseline: "ring, key already parsed".to_owned(),
        baseline_value: median(runs.iter().map(|run| run.1)),
        ratio: median(runs.iter().map(|run| run.1 / run.0)),
    })
}

async fn create_key(cluster: &Cluster, algorithm: Algorithm) -> Result<String, BoxError> {
    let key_id = algorithm.as_str_name().trim_start_matches("ALGORITHM_").to_lowercase().replace('_', "-");
    let request =
        wire::CreateKeyRequest { parent: NAMESPACE.into(), key_id, algorithm: algorithm.into(), ..Default::default() };
    Ok(cluster.client.keys().create(request).await?.name)
}

fn primitive(name: &str) -> Result<(crypto::asymmetric::KeyType, crypto::asymmetric::SignatureScheme), BoxError> {
    match kms::Algorithm::parse(name).map(kms::Algorithm::primitive) {
        Some(kms::Primitive::Sign(kind, scheme)) => Ok((kind, scheme)),
        _ => Err(format!("{name} is not a signature algorithm").into()),
    }
}

/// Calls `work` repeatedly on this thread and returns the wall time per call in microseconds.
pub(crate) fn micros_per_iteration<E: Into<BoxError>>(
    window: Duration,
    work: impl Fn() -> Result<(), E>,
) -> Result<f64, BoxError> {
    let started = Instant::now();
    let mut iterations = 0_u64;
    while started.elapsed() < window / 2 {
        work().map_err(Into::into)?;
        iterations += 1;
    }
    Ok(started.elapsed().as_secs_f64() * 1e6 / as_f64(iterations.max(1)))
}
