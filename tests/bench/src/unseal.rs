//! Measures how long a node with many keys takes from the unseal call to its first successful `Decrypt` and
//! `CreateKey`, and compares both with the target.
//!
//! The benchmark uses one real node, so the time includes a leader election. The node uses a file seal, because a
//! passphrase would add the second that Argon2id is tuned to take.

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use proto::cluster::v1 as cluster;
use proto::kms::v1 as wire;
use proto::rpc::RpcChannel as _;
use tonic::transport::Channel;
use transport::tls::unix_channel;

use crate::cluster::{Cluster, NAMESPACE};
use crate::load::RoundRobin;
use crate::report::{Row, median};
use crate::{BenchConfig, BoxError};

/// Performance target for 100,000 keys.
const SERVING_S_MAX: f64 = 0.8;
/// Concurrent `CreateKey` calls, spread over `CONNECTIONS` connections.
const IN_FLIGHT: usize = 256;
const CONNECTIONS: usize = 8;
/// Delay between attempts while the node is not serving yet.
const RETRY_INTERVAL: Duration = Duration::from_millis(1);
const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs the benchmark with `keys` keys in a subdirectory of `dir`.
pub(crate) async fn compare(dir: &Path, keys: usize, bench_config: BenchConfig) -> Result<Vec<Row>, BoxError> {
    let dir = dir.join("unseal");
    let node = Cluster::bootstrap(&dir, 1).await?;
    let ciphertext = create_keys(&node, keys).await?;
    let seal = unix_channel(&dir.join("node-1/admin.sock")).await?;
    let mut decrypts = Vec::new();
    let mut creates = Vec::new();
    for round in 0..bench_config.runs {
        node.client.seal().seal(cluster::SealRequest::default()).await?;
        wait_until_sealed(&seal).await?;
        let channel = node.channel()?;
        let request_id = chancery_client::api::request_id();
        let start = Instant::now();
        let (unseal_result, decrypt, create) = tokio::join!(
            seal.unary(cluster::UnsealRequest::default()),
            time_to_first_success(start, || decrypt(channel.clone(), &ciphertext)),
            time_to_first_success(start, || create(channel.clone(), format!("after-{round}"), &request_id)),
        );
        unseal_result?;
        decrypts.push(decrypt?);
        creates.push(create?);
    }
    node.stop()?;
    let row = |operation: &str, seconds: Vec<f64>| {
        let value = median(seconds.into_iter());
        Row {
            name: format!("unseal to first {operation}, {keys} keys"),
            value,
            unit: "s",
            baseline: "limit".to_owned(),
            baseline_value: SERVING_S_MAX,
            ratio: SERVING_S_MAX / value,
        }
    };
    Ok(vec![row("Decrypt", decrypts), row("CreateKey", creates)])
}

/// Creates the keys and returns a ciphertext encrypted with the first one.
pub(crate) async fn create_keys(node: &Cluster, keys: usize) -> Result<Vec<u8>, BoxError> {
    let channels = RoundRobin::new(CONNECTIONS, || node.channel())?;
    let next = AtomicUsize::new(0);
    let caller = || async {
        loop {
            let n = next.fetch_add(1, Ordering::Relaxed);
            if n >= keys {
                return Ok::<(), BoxError>(());
            }
            create(channels.next()?.clone(), format!("key-{n}"), &chancery_client::api::request_id()).await?;
        }
    };
    futures::future::try_join_all((0..IN_FLIGHT).map(|_| caller())).await?;
    let name = format!("{NAMESPACE}/keys/key-0");
    let request = wire::EncryptRequest { name, plaintext: vec![7; 32], ..Default::default() };
    Ok(node.channel()?.unary(request).await?.into_inner().ciphertext)
}

async fn create(channel: Channel, key_id: String, request_id: &str) -> Result<(), BoxError> {
    let request_id = request_id.to_owned();
    let request = wire::CreateKeyRequest { parent: NAMESPACE.into(), key_id, request_id, ..Default::default() };
    channel.unary(request).await?;
    Ok(())
}

async fn decrypt(channel: Channel, ciphertext: &[u8]) -> Result<(), BoxError> {
    let ciphertext = ciphertext.to_vec();
    let request = wire::DecryptRequest { parent: NAMESPACE.into(), ciphertext, ..Default::default() };
    channel.unary(request).await?;
    Ok(())
}

/// Retries `call` until it succeeds and returns the seconds elapsed since `since`. On timeout, returns the last error.
async fn time_to_first_success<U>(since: Instant, call: impl Fn() -> U) -> Result<f64, BoxError>
where
    U: Future<Output = Result<(), BoxError>>,
{
    loop {
        match call().await {
            Ok(()) => return Ok(since.elapsed().as_secs_f64()),
            Err(error) if since.elapsed() > TIMEOUT => return Err(error),
            Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
        }
    }
}

async fn wait_until_sealed(seal: &Channel) -> Result<(), BoxError> {
    let start = Instant::now();
    while !seal.unary(cluster::SealServiceGetStatusRequest {}).await?.into_inner().sealed {
        if start.elapsed() > TIMEOUT {
            return Err("timed out waiting for the node to seal".into());
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}
