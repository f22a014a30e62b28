//! Identities on one node: what a certificate costs, how fast a workload gets an identity and loses it, what happens to
//! others when everything is renewed at once, and how much memory an agent needs for many workloads.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use agent::Delivery;
use chancery_client::token::JoinToken;
use chancery_client::workload::{X509Svids, watch_x509};
use crypto::sign::P256Signer;
use proto::ca::v1::svid_service_client::SvidServiceClient;
use proto::ca::v1::{
    CreateEntryRequest, DeleteEntryRequest, Entry, IssueX509SvidRequest, QuarantineIdentityRequest,
    ReleaseIdentityRequest,
};
use proto::cluster::v1::CreateNamespaceRequest;
use proto::kms::v1::{CreateKeyRequest, EncryptRequest};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

use crate::child::{self, Child};
use crate::cluster::{self, Cluster, NAMESPACE, TRUST_DOMAIN};
use crate::load::{self, Turns, as_f64};
use crate::report::{Row, median};
use crate::unary::{Call, bare_peer, micros_per_call};
use crate::{Effort, Fault, signing};

const OTHER: &str = "namespaces/bystander";
const DEPTH: usize = 16;
/// In flight when everything is renewed at once, over so many connections.
const STAMPEDE_DEPTH: usize = 256;
const CONNECTIONS: usize = 4;
/// The niceness of a thread that lets all others go first.
const LAST: i32 = 19;
/// What is promised.
const STAMPEDE_S_MAX: f64 = 60.0;
const PROPAGATION_MS_MAX: f64 = 1_000.0;
const QUARANTINE_MS_MAX: f64 = 2_000.0;
const MEMORY_MIB_MAX: f64 = 200.0;
/// The first uid of users that nobody has.
const FIRST_USER: usize = 2_000_000;

/// All of it.
pub(crate) async fn compare(cluster: &Cluster, effort: Effort) -> Result<Vec<Row>, Fault> {
    register(cluster, "renewed", "unix:uid:1999999").await?;
    let mut rows = issuance(cluster, effort, DEPTH).await?;
    rows.extend(issuance(cluster, effort, STAMPEDE_DEPTH).await?);
    rows.extend(stampede(cluster, effort).await?);
    rows.extend(propagation(cluster, effort).await?);
    rows.extend(memory(cluster, effort).await?);
    Ok(rows)
}

/// An entry for every agent.
pub(crate) async fn register(cluster: &Cluster, name: &str, selector: &str) -> Result<(), Fault> {
    let entry = Entry {
        path: format!("/ns/default/{name}"),
        parent_agent: "agents/-".to_owned(),
        selectors: vec![selector.to_owned()],
        ..Default::default()
    };
    let (parent, entry_id) = (NAMESPACE.to_owned(), name.to_owned());
    let request = CreateEntryRequest { parent, entry_id, entry: Some(entry), ..Default::default() };
    Ok(cluster.client.entries().create(request).await.map(drop)?)
}

/// A request whose key was drawn before, so that only the server's work is measured.
pub(crate) fn order(name: &str) -> Result<IssueX509SvidRequest, Fault> {
    let csr = ca::certificate_request(&P256Signer::generate())?;
    Ok(IssueX509SvidRequest { entry: format!("{NAMESPACE}/entries/{name}"), csr, ..Default::default() })
}

async fn issue(channel: &Channel, order: &IssueX509SvidRequest) -> Result<(), Fault> {
    Ok(SvidServiceClient::new(channel.clone()).issue_x509_svid(order.clone()).await.map(drop)?)
}

async fn issuance(cluster: &Cluster, effort: Effort, depth: usize) -> Result<Vec<Row>, Fault> {
    let (agent, ours) = cluster.agent(&format!("bench-issues-{depth}")).await?;
    let (peer, theirs) = bare_peer(cluster).await?;
    let (order, signer) = (order("renewed")?, P256Signer::generate());
    // A new cluster's first authority takes a moment; the client asks again until it signs.
    agent.svids().issue_x509(order.clone()).await?;
    let echo = Call::Encrypt(EncryptRequest { plaintext: vec![7; 32], ..Default::default() });
    load::closed(depth, effort.window, || issue(&ours, &order)).await?;
    load::closed(depth, effort.window, || echo.send(&theirs)).await?;
    let (mut runs, effort) = (Vec::new(), effort.in_short_turns());
    for _ in 0..effort.runs {
        let before = cluster.usage().await?;
        let load = load::closed(depth, effort.window, || issue(&ours, &order)).await?;
        let cpu = micros_per_call(cluster.usage().await?.cpu_since(&before), load.calls);
        let bare = signing::micros_each(effort.window, || {
            std::hint::black_box((ca::RequestedKey::from_csr(&order.csr)?, signer.sign(&[7; 400])));
            Ok::<_, types::Refusal>(())
        })?;
        let echoes = load::closed(depth, effort.window, || echo.send(&theirs)).await?;
        runs.push([cpu, bare, load.rate(), echoes.rate()]);
    }
    peer.stop().await?;
    let of = |at: usize| median(runs.iter().filter_map(|run| run.get(at).copied()));
    Ok(vec![
        Row {
            name: format!("IssueX509Svid, {depth} in flight, 1 node"),
            value: of(0),
            unit: "µs CPU/call",
            against: "a request checked, a signature made".to_owned(),
            against_value: of(1),
            ratio: median(runs.iter().map(|[cpu, bare, ..]| bare / cpu)),
        },
        Row {
            name: format!("IssueX509Svid, {depth} in flight, 1 node, wall"),
            value: of(2),
            unit: "calls/s",
            against: "bare tonic mTLS echo".to_owned(),
            against_value: of(3),
            ratio: median(runs.iter().map(|[.., rate, echo]| rate / echo)),
        },
    ])
}

/// Renews as many as there are, while somebody else encrypts in a namespace of their own.
async fn stampede(cluster: &Cluster, effort: Effort) -> Result<Vec<Row>, Fault> {
    let namespace = CreateNamespaceRequest { namespace_id: "bystander".to_owned(), ..Default::default() };
    cluster.client.namespaces().create(namespace).await?;
    let key = CreateKeyRequest { parent: OTHER.to_owned(), key_id: "own".to_owned(), ..Default::default() };
    let name = cluster.client.keys().create(key).await?.name;
    let encrypt = Call::Encrypt(EncryptRequest { name, plaintext: vec![7; 32], ..Default::default() });
    let before = alone(&encrypt, cluster, effort.window * 10).await?;

    let mut dials = Vec::new();
    for n in 0..CONNECTIONS {
        dials.push(cluster.agent_to_dial(&format!("bench-renews-{n}")).await?.1);
    }
    let (order, done) = (order("renewed")?, CancellationToken::new());
    let (ended, peak_before) = (done.clone().drop_guard(), peak_mib(cluster).await?);
    let renewing = elsewhere(async move {
        let turns = Turns::of(dials.into_iter().map(|dial| dial()).collect::<Result<_, _>>()?);
        let started = Instant::now();
        let renewals = (0..effort.renewals).map(|_| async { issue(turns.next()?, &order).await });
        load::all(STAMPEDE_DEPTH, renewals).await?;
        drop(ended);
        Ok(started.elapsed())
    });
    let (took, meanwhile) = tokio::try_join!(renewing, aside(&encrypt, cluster, &done))?;
    let peak = peak_mib(cluster).await?;
    let alone = [before, alone(&encrypt, cluster, effort.window * 10).await?].concat();
    let name = format!("{} renewals at once", effort.renewals);
    Ok(vec![
        limit(&name, took.as_secs_f64(), "s", STAMPEDE_S_MAX),
        Row {
            name: format!("Encrypt in another namespace during {name}, p99"),
            value: percentile(&meanwhile, 99),
            unit: "ms",
            against: "alone, before and after".to_owned(),
            against_value: percentile(&alone, 99),
            ratio: percentile(&alone, 99) / percentile(&meanwhile, 99),
        },
        Row {
            name: format!("a node's memory after {name}, highest"),
            value: peak,
            unit: "MiB resident",
            against: "before them".to_owned(),
            against_value: peak_before,
            ratio: peak_before / peak,
        },
    ])
}

async fn peak_mib(cluster: &Cluster) -> Result<f64, Fault> {
    Ok(as_f64(cluster.usage().await?.peak_kib) / 1_024.0)
}

/// Those who renew are on machines of their own: here they take the time that the node and everybody else leave.
async fn elsewhere<T: Send + 'static>(
    calls: impl Future<Output = Result<T, Fault>> + Send + 'static,
) -> Result<T, Fault> {
    let calling = std::thread::spawn(move || {
        rustix::process::setpriority_process(None, LAST)?;
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(calls)
    });
    let ended = tokio::task::spawn_blocking(move || calling.join()).await?;
    ended.map_err(|_| "those who renew have broken off")?
}

/// How long each call takes while nobody renews: for so long that the machine's own hiccups are in it, as they are in what it is compared with.
async fn alone(call: &Call, cluster: &Cluster, length: Duration) -> Result<Vec<Duration>, Fault> {
    let done = CancellationToken::new();
    let ending = done.clone();
    let (seen, ()) = tokio::join!(aside(call, cluster, &done), async move {
        tokio::time::sleep(length).await;
        ending.cancel();
    });
    seen
}

/// How long each call takes until `done`, seen from a thread of its own: a busy bench is not a busy server.
async fn aside(call: &Call, cluster: &Cluster, done: &CancellationToken) -> Result<Vec<Duration>, Fault> {
    let (call, dial, done) = (call.clone(), cluster.dial(), done.clone());
    let calling = tokio::task::spawn_blocking(move || {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let (channel, mut seen) = (dial()?, Vec::new());
            while !done.is_cancelled() {
                seen.push(timed(&call, &channel).await?);
            }
            Ok(seen)
        })
    });
    calling.await?
}

async fn timed(call: &Call, channel: &Channel) -> Result<Duration, Fault> {
    let started = Instant::now();
    call.send(channel).await?;
    Ok(started.elapsed())
}

/// In milliseconds.
fn percentile(seen: &[Duration], percent: usize) -> f64 {
    let mut sorted = seen.to_vec();
    sorted.sort_unstable();
    let at = (sorted.len() * percent / 100).min(sorted.len().saturating_sub(1));
    sorted.get(at).map_or(f64::NAN, |one| one.as_secs_f64() * 1e3)
}

pub(crate) fn limit(name: &str, value: f64, unit: &'static str, limit: f64) -> Row {
    let against = "limit".to_owned();
    Row { name: name.to_owned(), value, unit, against, against_value: limit, ratio: limit / value }
}

/// From the call that gives an identity or takes it away to the stream of a workload at a real agent.
async fn propagation(cluster: &Cluster, effort: Effort) -> Result<Vec<Row>, Fault> {
    // Not under the bench's own folder: the path of a socket is short.
    let folder = tempfile::tempdir()?;
    let own = format!("unix:uid:{}", rustix::process::geteuid().as_raw());
    register(cluster, "attached", &own).await?;
    let config = config(folder.path(), &cluster.agent_token("bench-delivers").await?, Vec::new())?;
    let (socket, stop) = (config.socket_path.clone(), CancellationToken::new());
    let running = tokio::spawn(agent::run(config, stop.clone().cancelled_owned()));
    let mut stream = attached(&socket).await?;
    let (mut made, mut gone) = (Vec::new(), Vec::new());
    for n in 0..effort.runs * 20 {
        let name = format!("arrives-{n}");
        let begun = Instant::now();
        register(cluster, &name, &own).await?;
        until(&mut stream, &name, true).await?;
        made.push(begun.elapsed());
        let (name, begun) = (format!("{NAMESPACE}/entries/{name}"), Instant::now());
        cluster.client.entries().delete(DeleteEntryRequest { name: name.clone(), ..Default::default() }).await?;
        until(&mut stream, name.rsplit('/').next().unwrap_or_default(), false).await?;
        gone.push(begun.elapsed());
    }
    register(cluster, "suspect", &own).await?;
    let taken = quarantines(cluster, effort, &mut stream).await?;
    drop(stream);
    stop.cancel();
    running.await??;
    let row = |what: &str, seen: &[Duration], percent, ms_max| {
        limit(&format!("{what}, p{percent}"), percentile(seen, percent), "ms", ms_max)
    };
    Ok(vec![
        row("an entry reaches its workload", &made, 50, PROPAGATION_MS_MAX),
        row("an entry reaches its workload", &made, 99, PROPAGATION_MS_MAX),
        row("a deleted entry leaves its workload", &gone, 50, PROPAGATION_MS_MAX),
        row("a deleted entry leaves its workload", &gone, 99, PROPAGATION_MS_MAX),
        row("a quarantined identity leaves its workload", &taken, 50, QUARANTINE_MS_MAX),
        row("a quarantined identity leaves its workload", &taken, 99, QUARANTINE_MS_MAX),
    ])
}

/// How long each quarantine of the workload's `suspect` takes. It is released in between, which does not count.
async fn quarantines(cluster: &Cluster, effort: Effort, stream: &mut X509Svids) -> Result<Vec<Duration>, Fault> {
    let (parent, spiffe_id) = (NAMESPACE.to_owned(), format!("spiffe://{TRUST_DOMAIN}/ns/default/suspect"));
    let release = ReleaseIdentityRequest { parent: parent.clone(), spiffe_id: spiffe_id.clone(), ..Default::default() };
    let quarantine = QuarantineIdentityRequest { parent, spiffe_id, ..Default::default() };
    let mut seen = Vec::new();
    until(stream, "suspect", true).await?;
    for _ in 0..effort.runs * 20 {
        let begun = Instant::now();
        cluster.client.identities().quarantine(quarantine.clone()).await?;
        until(stream, "suspect", false).await?;
        seen.push(begun.elapsed());
        cluster.client.identities().release(release.clone()).await?;
        until(stream, "suspect", true).await?;
    }
    Ok(seen)
}

async fn attached(socket: &Path) -> Result<X509Svids, Fault> {
    let has_identity = async || match watch_x509(socket).await {
        Ok(mut stream) => stream.next().await.is_ok(),
        Err(_) => false,
    };
    cluster::until("the agent to give its workload an identity", has_identity).await?;
    Ok(watch_x509(socket).await?)
}

async fn until(stream: &mut X509Svids, name: &str, there: bool) -> Result<(), Fault> {
    loop {
        let state = stream.next().await?.ok_or("the agent has ended")?;
        if state.iter().any(|svid| svid.spiffe_id.ends_with(&format!("/{name}"))) == there {
            return Ok(());
        }
    }
}

fn config(folder: &Path, token: &str, deliveries: Vec<Delivery>) -> Result<agent::Config, Fault> {
    Ok(agent::Config {
        data_dir: folder.join("data"),
        socket_path: folder.join("agent.sock"),
        endpoints: Vec::new(),
        join_token: Some(JoinToken::parse(token)?),
        attestation: None,
        deliveries,
        kubelet: None,
    })
}

/// An agent with files for many users, each a workload with an SVID of its own. Only root can write for others.
async fn memory(cluster: &Cluster, effort: Effort) -> Result<Vec<Row>, Fault> {
    if !rustix::process::geteuid().is_root() {
        return Ok(Vec::new());
    }
    let users = effort.workloads;
    let registering = (0..users)
        .map(|n| async move { register(cluster, &format!("user-{n}"), &format!("unix:uid:{}", FIRST_USER + n)).await });
    load::all(64, registering).await?;
    // In memory where that is possible: it is not the disk that is measured.
    let parent = Path::new("/dev/shm");
    let folder = if parent.is_dir() { tempfile::tempdir_in(parent)? } else { tempfile::tempdir()? };
    let mut child = Child::start([Path::new("agent"), folder.path(), Path::new(&users.to_string())])?;
    child.say(&cluster.agent_token("bench-remembers").await?).await?;
    let (started, mut next) = (Instant::now(), 0);
    while next < users {
        if file(folder.path(), next).join("bundles.json").exists() {
            next += 1;
        } else if started.elapsed() > Duration::from_secs(300) {
            return Err(format!("only {next} of {users} users have their files").into());
        } else {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    let peak = child.usage().await?.peak_kib;
    child.stop().await?;
    folder.close()?;
    Ok(vec![limit(&format!("an agent's memory with {users} workloads"), as_f64(peak) / 1_024.0, "MiB", MEMORY_MIB_MAX)])
}

fn file(folder: &Path, n: usize) -> PathBuf {
    folder.join(format!("files/{n}"))
}

/// The child: that agent. The first line on its stdin is its join token.
pub(crate) async fn agent(folder: &Path, users: usize) -> Result<(), Fault> {
    let mut token = String::new();
    std::io::stdin().read_line(&mut token)?;
    let delivery = |n: usize| Delivery {
        folder: file(folder, n),
        user: format!("{0}:{0}", FIRST_USER + n),
        spiffe_id: None,
        hint: None,
        pkcs12_password_file: None,
        signal: None,
        pid_file: None,
        command: Vec::new(),
    };
    let config = config(folder, token.trim(), (0..users).map(delivery).collect())?;
    Ok(agent::run(config, child::answer_parent().cancelled_owned()).await?)
}
