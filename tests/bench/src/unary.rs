//! Compares 32-byte `Encrypt` and `Decrypt` with the echo server: server CPU time per call and wall-clock rate.

use proto::kms::v1 as wire;
use proto::rpc::RpcChannel as _;
use tonic::transport::Channel;

use crate::child::Child;
use crate::cluster::{Cluster, KEY, NAMESPACE, pinned_channel};
use crate::load::{self, as_f64};
use crate::report::{Row, median};
use crate::{BenchConfig, BoxError, echo};

const PLAINTEXT_BYTES: usize = 32;

/// A request that can be sent repeatedly.
#[derive(Clone)]
pub(crate) enum Call {
    Encrypt(wire::EncryptRequest),
    Decrypt(wire::DecryptRequest),
    Describe(wire::GetKeyRequest),
}

/// Measurements of one run. Each array has Chancery's value first and the baseline's second.
struct Run {
    cpu_us: [f64; 2],
    rate: [f64; 2],
}

/// Measures `Encrypt` and `Decrypt`. A single node is measured at several concurrency levels, and also with a caller
/// that authenticates with an SVID. A larger cluster is measured at one concurrency level only.
pub(crate) async fn compare(cluster: &Cluster, nodes: usize, bench_config: BenchConfig) -> Result<Vec<Row>, BoxError> {
    let create = wire::CreateKeyRequest { parent: NAMESPACE.into(), key_id: "bench".into(), ..Default::default() };
    cluster.client.keys().create(create).await?;
    let (mut echo_server, echo_channel) = start_echo_server(cluster).await?;

    let encrypt = wire::EncryptRequest { name: KEY.into(), plaintext: vec![7; PLAINTEXT_BYTES], ..Default::default() };
    let encrypted = cluster.channel()?.unary(encrypt.clone()).await?.into_inner();
    let decrypt =
        wire::DecryptRequest { parent: NAMESPACE.into(), ciphertext: encrypted.ciphertext, ..Default::default() };
    let concurrency_levels: &[usize] = if nodes == 1 { &[1, 16, 64, 256] } else { &[16] };
    let encrypt = Call::Encrypt(encrypt);
    let decrypt = Call::Decrypt(decrypt);
    let mut series = vec![
        ("Encrypt", &encrypt, cluster.channel()?, concurrency_levels),
        ("Decrypt", &decrypt, cluster.channel()?, concurrency_levels),
    ];
    if nodes == 1 {
        series.push(("Encrypt with an SVID,", &encrypt, cluster.workload_channel("encrypts").await?, &[64]));
    }
    let mut rows = Vec::new();
    let bench_config = bench_config.with_shorter_runs();
    for (name, call, ours, concurrency_levels) in series {
        let channels = [ours, echo_channel.clone()];
        for channel in &channels {
            for _ in 0..bench_config.warm_up_calls {
                call.send(channel).await?;
            }
        }
        for &concurrency in concurrency_levels {
            let mut runs = Vec::new();
            for n in 0..bench_config.runs {
                runs.push(run(cluster, &mut echo_server, &channels, call, concurrency, n, bench_config).await?);
            }
            let label = format!("{name} {PLAINTEXT_BYTES} B, {concurrency} in flight, {}", format_node_count(nodes));
            rows.extend(summarize(&label, &runs));
        }
    }
    echo_server.stop().await?;
    Ok(rows)
}

/// Starts the echo server and returns its process and a channel to it.
pub(crate) async fn start_echo_server(cluster: &Cluster) -> Result<(Child, Channel), BoxError> {
    let mut echo_server = Child::start(["echo", &cluster.operator.spki().to_string()])?;
    let endpoint: echo::EchoEndpoint = echo_server.read_json().await?;
    let pin = types::SpkiHash::from_hex(&endpoint.spki).ok_or("invalid SPKI hash from the echo server")?;
    let address = chancery_client::Address::parse(&endpoint.address)?;
    let channel = pinned_channel(&cluster.operator, address, [pin].into_iter())?;
    Ok((echo_server, channel))
}

/// Formats a node count: "1 node", "3 nodes".
pub(crate) fn format_node_count(nodes: usize) -> String {
    format!("{nodes} {}", if nodes == 1 { "node" } else { "nodes" })
}

/// Measures the node and the echo server for one window each. Alternates which goes first, so that drift in machine
/// speed affects both equally.
async fn run(
    cluster: &Cluster,
    echo_server: &mut Child,
    channels: &[Channel; 2],
    call: &Call,
    concurrency: usize,
    n: usize,
    bench_config: BenchConfig,
) -> Result<Run, BoxError> {
    let [ours, baseline] = channels;
    let mut run = Run { cpu_us: [0.0; 2], rate: [0.0; 2] };
    let [our_cpu, baseline_cpu] = &mut run.cpu_us;
    let [our_rate, baseline_rate] = &mut run.rate;
    for step in [n, n + 1] {
        if step % 2 == 0 {
            let before = cluster.usage()?;
            let load = load::closed_loop(concurrency, bench_config.window, || call.send(ours)).await?;
            *our_cpu = micros_per_call(cluster.usage()?.cpu_since(&before), load.calls);
            *our_rate = load.rate();
        } else {
            let before = echo_server.usage().await?;
            let load = load::closed_loop(concurrency, bench_config.window, || call.send(baseline)).await?;
            *baseline_cpu = micros_per_call(echo_server.usage().await?.cpu_since(&before), load.calls);
            *baseline_rate = load.rate();
        }
    }
    Ok(run)
}

impl Call {
    pub(crate) async fn send(&self, channel: &Channel) -> Result<(), BoxError> {
        match self {
            Self::Encrypt(request) => drop(channel.unary(request.clone()).await?),
            Self::Decrypt(request) => drop(channel.unary(request.clone()).await?),
            Self::Describe(request) => drop(channel.unary(request.clone()).await?),
        }
        Ok(())
    }
}

pub(crate) fn micros_per_call(cpu: std::time::Duration, calls: u64) -> f64 {
    cpu.as_secs_f64() * 1e6 / as_f64(calls.max(1))
}

fn summarize(label: &str, runs: &[Run]) -> [Row; 2] {
    let median_of = |metric: &dyn Fn(&Run) -> f64| median(runs.iter().map(metric));
    let echo = "tonic mTLS echo";
    [
        Row {
            name: label.to_owned(),
            value: median_of(&|run| run.cpu_us[0]),
            unit: "µs CPU/call",
            baseline: echo.to_owned(),
            baseline_value: median_of(&|run| run.cpu_us[1]),
            ratio: median_of(&|run| run.cpu_us[1] / run.cpu_us[0]),
        },
        Row {
            name: format!("{label}, wall"),
            value: median_of(&|run| run.rate[0]),
            unit: "calls/s",
            baseline: echo.to_owned(),
            baseline_value: median_of(&|run| run.rate[1]),
            ratio: median_of(&|run| run.rate[0] / run.rate[1]),
        },
    ]
}
