//! Identity benchmarks on one node: issuance cost, the latency of granting and removing an identity, the effect of a
//! renewal burst on other tenants, and the memory of an agent with many workloads.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use agent::FileDelivery;
use chancery_client::workload::{X509SvidStream, watch_x509};
use crypto::sign::P256Signer;
use proto::ca::v1::{DeleteEntryRequest, IssueX509SvidRequest, QuarantineIdentityRequest, ReleaseIdentityRequest};
use proto::cluster::v1::CreateNamespaceRequest;
use proto::kms::v1::{CreateKeyRequest, EncryptRequest};
use proto::rpc::RpcChannel as _;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use transport::join_token::JoinToken;

use crate::child::{self, Child};
use crate::cluster::{Cluster, NAMESPACE, TRUST_DOMAIN, create_entry};
use crate::load::{self, RoundRobin, as_f64};
use crate::report::{Row, median};
use crate::unary::{Call, micros_per_call, start_echo_server};
use crate::{BenchConfig, BoxError, signing};

const OTHER_NAMESPACE: &str = "namespaces/bystander";
const CONCURRENCY: usize = 16;
/// Calls in flight during a renewal burst, spread over `CONNECTIONS` connections.
const BURST_CONCURRENCY: usize = 256;
const CONNECTIONS: usize = 4;
/// The nice value for the lowest scheduling priority.
const LOWEST_PRIORITY: i32 = 19;
/// Performance targets.
const BURST_S_MAX: f64 = 60.0;
const OTHER_TENANT_P99_MS_MAX: f64 = 10.0;
const PROPAGATION_MS_MAX: f64 = 1_000.0;
const QUARANTINE_MS_MAX: f64 = 2_000.0;
const MEMORY_MIB_MAX: f64 = 200.0;
/// Start of a range of unused UIDs.
const FIRST_UID: usize = 2_000_000;

/// Runs all identity benchmarks.
pub(crate) async fn compare(cluster: &Cluster, bench_config: BenchConfig) -> Result<Vec<Row>, BoxError> {
    create_entry(cluster, "renewed", "unix:uid:1999999").await?;
    let mut rows = measure_issuance(cluster, bench_config, CONCURRENCY).await?;
    rows.extend(measure_issuance(cluster, bench_config, BURST_CONCURRENCY).await?);
    rows.extend(measure_renewal_burst(cluster, bench_config).await?);
    rows.extend(measure_propagation(cluster, bench_config).await?);
    rows.extend(measure_agent_memory(cluster, bench_config).await?);
    Ok(rows)
}

/// Builds an SVID request with a pregenerated key, so that only the server's work is measured.
pub(crate) fn svid_request(name: &str) -> Result<IssueX509SvidRequest, BoxError> {
    let csr = ca::certificate_request(&P256Signer::generate())?;
    Ok(IssueX509SvidRequest { entry: format!("{NAMESPACE}/entries/{name}"), csr, ..Default::default() })
}

async fn issue(channel: &Channel, request: &IssueX509SvidRequest) -> Result<(), BoxError> {
    Ok(channel.unary(request.clone()).await.map(drop)?)
}

async fn measure_issuance(
    cluster: &Cluster,
    bench_config: BenchConfig,
    concurrency: usize,
) -> Result<Vec<Row>, BoxError> {
    let (agent_client, node_channel) = cluster.enroll_agent(&format!("bench-issues-{concurrency}")).await?;
    let (echo_server, echo_channel) = start_echo_server(cluster).await?;
    let request = svid_request("renewed")?;
    let signer = P256Signer::generate();
    // A new cluster's first authority takes a moment to activate. The client retries until then.
    agent_client.svids().issue_x509(request.clone()).await?;
    let echo = Call::Encrypt(EncryptRequest { plaintext: vec![7; 32], ..Default::default() });
    load::closed_loop(concurrency, bench_config.window, || issue(&node_channel, &request)).await?;
    load::closed_loop(concurrency, bench_config.window, || echo.send(&echo_channel)).await?;
    let mut runs = Vec::new();
    let bench_config = bench_config.with_shorter_runs();
    for _ in 0..bench_config.runs {
        let before = cluster.usage()?;
        let load = load::closed_loop(concurrency, bench_config.window, || issue(&node_channel, &request)).await?;
        let cpu = micros_per_call(cluster.usage()?.cpu_since(&before), load.calls);
        let baseline = signing::micros_per_iteration(bench_config.window, || {
            std::hint::black_box((ca::RequestedKey::from_csr(&request.csr)?, signer.sign(&[7; 400])));
            Ok::<_, types::Refusal>(())
        })?;
        let echoes = load::closed_loop(concurrency, bench_config.window, || echo.send(&echo_channel)).await?;
        runs.push([cpu, baseline, load.rate(), echoes.rate()]);
    }
    echo_server.stop().await?;
    let column_median = |column: usize| median(runs.iter().filter_map(|run| run.get(column).copied()));
    Ok(vec![
        Row {
            name: format!("IssueX509Svid, {concurrency} in flight, 1 node"),
            value: column_median(0),
            unit: "µs CPU/call",
            baseline: "verify one CSR and sign once".to_owned(),
            baseline_value: column_median(1),
            ratio: median(runs.iter().map(|[cpu, baseline, ..]| baseline / cpu)),
        },
        Row {
            name: format!("IssueX509Svid, {concurrency} in flight, 1 node, wall"),
            value: column_median(2),
            unit: "calls/s",
            baseline: "tonic mTLS echo".to_owned(),
            baseline_value: column_median(3),
            ratio: median(runs.iter().map(|[.., rate, echo]| rate / echo)),
        },
    ])
}

/// Renews many SVIDs at once while measuring `Encrypt` latency in another namespace.
async fn measure_renewal_burst(cluster: &Cluster, bench_config: BenchConfig) -> Result<Vec<Row>, BoxError> {
    let namespace = CreateNamespaceRequest { namespace_id: "bystander".to_owned(), ..Default::default() };
    cluster.client.namespaces().create(namespace).await?;
    let key = CreateKeyRequest { parent: OTHER_NAMESPACE.to_owned(), key_id: "own".to_owned(), ..Default::default() };
    let name = cluster.client.keys().create(key).await?.name;
    let encrypt = Call::Encrypt(EncryptRequest { name, plaintext: vec![7; 32], ..Default::default() });
    let before = sample_idle_latency(&encrypt, cluster, bench_config.window * 10).await?;

    let mut factories = Vec::new();
    for n in 0..CONNECTIONS {
        factories.push(cluster.enroll_agent_with_factory(&format!("bench-renews-{n}")).await?.1);
    }
    let request = svid_request("renewed")?;
    let done = CancellationToken::new();
    let done_guard = done.clone().drop_guard();
    let peak_before = peak_mib(cluster).await?;
    let burst = run_at_low_priority(async move {
        let channels =
            RoundRobin::from_items(factories.into_iter().map(|factory| factory()).collect::<Result<_, _>>()?);
        let started = Instant::now();
        let renewals = (0..bench_config.renewals).map(|_| async { issue(channels.next()?, &request).await });
        load::run_all(BURST_CONCURRENCY, renewals).await?;
        drop(done_guard);
        Ok(started.elapsed())
    });
    let (elapsed, burst_latencies) = tokio::try_join!(burst, sample_latency(&encrypt, cluster, &done))?;
    let peak = peak_mib(cluster).await?;
    let idle_latencies = [before, sample_idle_latency(&encrypt, cluster, bench_config.window * 10).await?].concat();
    let name = format!("a burst of {} renewals", bench_config.renewals);
    let latency_name = format!("Encrypt in another namespace during {name}, p99");
    Ok(vec![
        limit_row(&name, elapsed.as_secs_f64(), "s", BURST_S_MAX),
        limit_row(&latency_name, percentile(&burst_latencies, 99), "ms", OTHER_TENANT_P99_MS_MAX),
        Row {
            name: latency_name,
            value: percentile(&burst_latencies, 99),
            unit: "ms",
            baseline: "idle, before and after".to_owned(),
            baseline_value: percentile(&idle_latencies, 99),
            ratio: percentile(&idle_latencies, 99) / percentile(&burst_latencies, 99),
        },
        Row {
            name: format!("peak node memory after {name}"),
            value: peak,
            unit: "MiB resident",
            baseline: "before the burst".to_owned(),
            baseline_value: peak_before,
            ratio: peak_before / peak,
        },
    ])
}

async fn peak_mib(cluster: &Cluster) -> Result<f64, BoxError> {
    Ok(as_f64(cluster.usage()?.peak_kib) / 1_024.0)
}

/// Runs `calls` on a lowest-priority thread. Real agents run on other machines, so they must not compete with the node
/// for CPU.
async fn run_at_low_priority<T: Send + 'static>(
    calls: impl Future<Output = Result<T, BoxError>> + Send + 'static,
) -> Result<T, BoxError> {
    let thread = std::thread::spawn(move || {
        rustix::process::setpriority_process(None, LOWEST_PRIORITY)?;
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(calls)
    });
    let result = tokio::task::spawn_blocking(move || thread.join()).await?;
    result.map_err(|_| "the renewal thread panicked")?
}

/// Samples call latency while no renewals are running. `duration` must be long enough to capture the machine's own
/// jitter, because the samples taken during the renewal burst contain that jitter too.
async fn sample_idle_latency(call: &Call, cluster: &Cluster, duration: Duration) -> Result<Vec<Duration>, BoxError> {
    let done = CancellationToken::new();
    let done_trigger = done.clone();
    let (samples, ()) = tokio::join!(sample_latency(call, cluster, &done), async move {
        tokio::time::sleep(duration).await;
        done_trigger.cancel();
    });
    samples
}

/// Samples call latency until `done` is canceled. Uses a dedicated thread, so that load in the benchmark process is not
/// mistaken for server latency.
async fn sample_latency(call: &Call, cluster: &Cluster, done: &CancellationToken) -> Result<Vec<Duration>, BoxError> {
    let call = call.clone();
    let factory = cluster.channel_factory();
    let done = done.clone();
    let thread = tokio::task::spawn_blocking(move || {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let channel = factory()?;
            let mut samples = Vec::new();
            while !done.is_cancelled() {
                samples.push(time_call(&call, &channel).await?);
            }
            Ok(samples)
        })
    });
    thread.await?
}

async fn time_call(call: &Call, channel: &Channel) -> Result<Duration, BoxError> {
    let started = Instant::now();
    call.send(channel).await?;
    Ok(started.elapsed())
}

/// Returns the given percentile of `samples` in milliseconds.
fn percentile(samples: &[Duration], percent: usize) -> f64 {
    let mut sorted = samples.to_vec();
    sorted.sort_unstable();
    let index = (sorted.len() * percent / 100).min(sorted.len().saturating_sub(1));
    sorted.get(index).map_or(f64::NAN, |sample| sample.as_secs_f64() * 1e3)
}

pub(crate) fn limit_row(name: &str, value: f64, unit: &'static str, max: f64) -> Row {
    let baseline = "limit".to_owned();
    Row { name: name.to_owned(), value, unit, baseline, baseline_value: max, ratio: max / value }
}

/// Measures the time from a call that grants or removes an identity until a workload sees the change through a real
/// agent.
async fn measure_propagation(cluster: &Cluster, bench_config: BenchConfig) -> Result<Vec<Row>, BoxError> {
    // Use the system temp directory, because Unix socket paths have a length limit.
    let dir = tempfile::tempdir()?;
    let own_selector = format!("unix:uid:{}", rustix::process::geteuid().as_raw());
    create_entry(cluster, "attached", &own_selector).await?;
    let config = config(dir.path(), &cluster.create_agent_token("bench-delivers").await?, Vec::new())?;
    let socket = config.socket_path.clone();
    let stop = CancellationToken::new();
    let agent_task = tokio::spawn(agent::run(config, stop.clone().cancelled_owned()));
    let mut stream = attach_workload(&socket).await?;
    let mut create_latencies = Vec::new();
    let mut delete_latencies = Vec::new();
    for n in 0..bench_config.runs * 20 {
        let name = format!("arrives-{n}");
        let start = Instant::now();
        create_entry(cluster, &name, &own_selector).await?;
        wait_for_svid(&mut stream, &name, true).await?;
        create_latencies.push(start.elapsed());
        let name = format!("{NAMESPACE}/entries/{name}");
        let start = Instant::now();
        cluster.client.entries().delete(DeleteEntryRequest { name: name.clone(), ..Default::default() }).await?;
        wait_for_svid(&mut stream, name.rsplit('/').next().unwrap_or_default(), false).await?;
        delete_latencies.push(start.elapsed());
    }
    create_entry(cluster, "suspect", &own_selector).await?;
    let quarantine_latencies = measure_quarantines(cluster, bench_config, &mut stream).await?;
    drop(stream);
    stop.cancel();
    agent_task.await??;
    let row = |label: &str, samples: &[Duration], percent, ms_max| {
        limit_row(&format!("{label}, p{percent}"), percentile(samples, percent), "ms", ms_max)
    };
    Ok(vec![
        row("entry creation seen by its workload", &create_latencies, 50, PROPAGATION_MS_MAX),
        row("entry creation seen by its workload", &create_latencies, 99, PROPAGATION_MS_MAX),
        row("entry deletion seen by its workload", &delete_latencies, 50, PROPAGATION_MS_MAX),
        row("entry deletion seen by its workload", &delete_latencies, 99, PROPAGATION_MS_MAX),
        row("quarantine seen by its workload", &quarantine_latencies, 50, QUARANTINE_MS_MAX),
        row("quarantine seen by its workload", &quarantine_latencies, 99, QUARANTINE_MS_MAX),
    ])
}

/// Repeatedly quarantines the `suspect` identity and returns the latencies. The releases in between are not measured.
async fn measure_quarantines(
    cluster: &Cluster,
    bench_config: BenchConfig,
    stream: &mut X509SvidStream,
) -> Result<Vec<Duration>, BoxError> {
    let parent = NAMESPACE.to_owned();
    let spiffe_id = format!("spiffe://{TRUST_DOMAIN}/ns/default/suspect");
    let release = ReleaseIdentityRequest { parent: parent.clone(), spiffe_id: spiffe_id.clone(), ..Default::default() };
    let quarantine = QuarantineIdentityRequest { parent, spiffe_id, ..Default::default() };
    let mut samples = Vec::new();
    wait_for_svid(stream, "suspect", true).await?;
    for _ in 0..bench_config.runs * 20 {
        let start = Instant::now();
        cluster.client.identities().quarantine(quarantine.clone()).await?;
        wait_for_svid(stream, "suspect", false).await?;
        samples.push(start.elapsed());
        cluster.client.identities().release(release.clone()).await?;
        wait_for_svid(stream, "suspect", true).await?;
    }
    Ok(samples)
}

async fn attach_workload(socket: &Path) -> Result<X509SvidStream, BoxError> {
    let has_identity = async || match watch_x509(socket).await {
        Ok(mut stream) => stream.next().await.is_ok(),
        Err(_) => false,
    };
    launcher::wait_until("the agent to issue an SVID to the workload", has_identity).await?;
    Ok(watch_x509(socket).await?)
}

async fn wait_for_svid(stream: &mut X509SvidStream, name: &str, present: bool) -> Result<(), BoxError> {
    loop {
        let state = stream.next().await?.ok_or("the agent closed the stream")?;
        if state.iter().any(|svid| svid.spiffe_id.ends_with(&format!("/{name}"))) == present {
            return Ok(());
        }
    }
}

fn config(dir: &Path, token: &str, deliveries: Vec<FileDelivery>) -> Result<agent::Config, BoxError> {
    Ok(agent::Config {
        data_dir: dir.join("data"),
        socket_path: dir.join("agent.sock"),
        endpoints: Vec::new(),
        site: None,
        join_token: Some(JoinToken::parse(token)?),
        attestation: None,
        cluster_key_hash: None,
        deliveries,
        kubelet: None,
        docker: None,
        limits: agent::Limits::default(),
        mesh: agent::MeshConfig::default(),
        posture: agent::PostureConfig::default(),
        metrics_listen: None,
    })
}

/// Measures the peak memory of an agent that writes SVID files for many users. Skipped unless running as root, because
/// only root can create files owned by other users.
async fn measure_agent_memory(cluster: &Cluster, bench_config: BenchConfig) -> Result<Vec<Row>, BoxError> {
    if !rustix::process::geteuid().is_root() {
        return Ok(Vec::new());
    }
    let users = bench_config.workloads;
    let registrations = (0..users).map(|n| async move {
        create_entry(cluster, &format!("user-{n}"), &format!("unix:uid:{}", FIRST_UID + n)).await
    });
    load::run_all(64, registrations).await?;
    // Use tmpfs if available, because the disk is not being measured.
    let parent = Path::new("/dev/shm");
    let dir = if parent.is_dir() { tempfile::tempdir_in(parent)? } else { tempfile::tempdir()? };
    let mut child = Child::start([Path::new("agent"), dir.path(), Path::new(&users.to_string())])?;
    child.write_line(&cluster.create_agent_token("bench-remembers").await?).await?;
    let started = Instant::now();
    let mut next = 0;
    while next < users {
        if user_dir(dir.path(), next).join("bundles.json").exists() {
            next += 1;
        } else if started.elapsed() > Duration::from_secs(300) {
            return Err(format!("timed out: only {next} of {users} users have their files").into());
        } else {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    let peak = child.usage().await?.peak_kib;
    child.stop().await?;
    dir.close()?;
    Ok(vec![limit_row(
        &format!("peak agent memory with {users} workloads"),
        as_f64(peak) / 1_024.0,
        "MiB",
        MEMORY_MIB_MAX,
    )])
}

fn user_dir(dir: &Path, n: usize) -> PathBuf {
    dir.join(format!("files/{n}"))
}

/// Child process entry point: runs the agent for the memory benchmark. Reads the join token from the first line of
/// stdin.
pub(crate) async fn run_agent(dir: &Path, users: usize) -> Result<(), BoxError> {
    let mut token = String::new();
    std::io::stdin().read_line(&mut token)?;
    let delivery = |n: usize| FileDelivery {
        directory: user_dir(dir, n),
        user: format!("{0}:{0}", FIRST_UID + n),
        spiffe_id: None,
        hint: None,
        profile: None,
        pkcs12_password_file: None,
        signal: None,
        pid_file: None,
        command: Vec::new(),
    };
    let config = config(dir, token.trim(), (0..users).map(delivery).collect())?;
    Ok(agent::run(config, child::serve_parent_requests().cancelled_owned()).await?)
}
