//! The fleet benchmark: what many agents and their workloads cost the nodes and the detector, how fast a change reaches
//! them, and how fast they recover from the leader's restart (docs/operate/capacity.md). Each result is printed as soon
//! as it is known.

pub(crate) mod generator;
mod simulated_agent;

use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use chancery_client::Client;
use chancery_client::trust::TrustCache;
use futures::future::try_join_all;
use futures::{StreamExt as _, TryStreamExt as _};
use launcher::Node;
use proto::access::v1::{ApplyPoliciesRequest, PolicyChanges};
use proto::ca::v1::{BatchWriteEntriesRequest, CreateEntryRequest, Entry, MeshMode};
use proto::cluster::v1::{GetStatusRequest, Namespace, UpdateNamespaceRequest};
use proto::security::v1::{DetectorStatus, GetSecurityStatusRequest, ListFindingsRequest};
use serde::de::DeserializeOwned;
use tokio::time::sleep;
use types::limits::{CONNECTIONS_MAX, ENTRIES_LIMIT_DEFAULT};

use self::generator::{CONCURRENCY, Command, Condition, Sample, Setup};
use self::simulated_agent::{agent_id, workload_id};
use crate::child::Child;
use crate::cluster::{NAMESPACE, TRUST_DOMAIN, new_nodes};
use crate::load::as_f64;
use crate::report::median;
use crate::usage::Usage;
use crate::{BoxError, host};

/// How many agents enroll, and first connect, in one step.
const AGENTS_PER_STEP: usize = 500;
/// How many agents start their workloads in one step.
const STARTS_PER_STEP: usize = 50;
/// Entries per batch, chosen so that a batch fits in its audit record.
const ENTRIES_PER_BATCH: usize = 250;
/// The time between two entry changes while their CPU cost is measured.
const CHANGE_INTERVAL: Duration = Duration::from_millis(50);
const WAIT_TIMEOUT: Duration = Duration::from_secs(600);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
const MIB: f64 = 1_048_576.0;

/// The size of the fleet.
#[derive(clap::Args, Clone, Copy)]
pub(crate) struct FleetSize {
    /// With --fleet: the number of agents
    #[arg(long, default_value_t = 25_000, requires = "fleet")]
    agents: usize,
    /// With --fleet: the number of entries, which each have one workload and are divided evenly among the agents
    #[arg(long, default_value_t = 250_000, requires = "fleet")]
    entries: usize,
    /// With --fleet: the number of voters, among which the agents are divided evenly
    #[arg(long, default_value_t = 3, requires = "fleet")]
    nodes: usize,
    /// With --fleet: the number of processes that simulate the agents
    #[arg(long, default_value_t = 5, requires = "fleet")]
    generators: usize,
    /// With --fleet: the lifetime of the SVIDs in seconds, at least 60
    #[arg(long, default_value_t = 3_600, requires = "fleet")]
    svid_seconds: u64,
}

/// How long the benchmark measures.
#[derive(Clone, Copy)]
struct Pace {
    /// Number of changes of each kind.
    runs: usize,
    /// The pause before each change.
    pause: Duration,
    /// Duration of a CPU measurement. That of the renewals is four times as long.
    window: Duration,
    /// Whether to wait for the finding about a forged SVID, which takes over half a minute.
    tests_detector: bool,
}

struct Fleet {
    size: FleetSize,
    pace: Pace,
    nodes: Vec<Node>,
    client: Client,
    generators: Vec<Child>,
    phase: Phase,
}

/// The start of the phase that is being measured, or the end of the last one.
struct Phase {
    started: Instant,
    /// The CPU time and the size of the data directory of each node, and the CPU time of all generators.
    nodes: Vec<(Duration, u64)>,
    generators: Duration,
    /// The newest revision of any agent's policies.
    policy_revision: u64,
}

/// Runs the benchmark.
pub(crate) async fn run(dir: &Path, size: FleetSize) -> Result<(), BoxError> {
    for (name, value) in host::describe(dir) {
        println!("{name}: {value}");
    }
    let pace = Pace { runs: 5, pause: Duration::from_secs(3), window: Duration::from_secs(15), tests_detector: true };
    Box::pin(measure(dir, size, pace)).await
}

/// Runs the steps once with a few agents, to check that the benchmark works.
pub(crate) async fn run_short(dir: &Path) -> Result<(), BoxError> {
    let pace = Pace { runs: 1, pause: Duration::ZERO, window: Duration::from_millis(100), tests_detector: false };
    Box::pin(measure(dir, FleetSize { agents: 10, entries: 50, nodes: 1, generators: 2, svid_seconds: 60 }, pace)).await
}

async fn measure(dir: &Path, size: FleetSize, pace: Pace) -> Result<(), BoxError> {
    let FleetSize { agents, entries, nodes, generators, svid_seconds } = size;
    if agents == 0 || nodes == 0 || generators == 0 || entries < agents {
        return Err("--agents, --nodes and --generators must be at least 1, and --entries at least --agents".into());
    }
    println!("fleet: {agents} agents in {generators} processes, {entries} workloads, {nodes} node(s)");
    println!("SVIDs last {svid_seconds} s");
    let mut fleet = Fleet::start(dir, size, pace).await?;
    let empty = fleet.measure_memory().await?;
    fleet.end_phase("startup").await?;
    fleet.enroll().await?;
    fleet.register().await?;
    let registered = fleet.measure_memory().await?;
    let per_entry = (registered - empty) / as_f64((entries * nodes) as u64);
    print("memory per entry on a node, with the enrollments", per_entry, "KiB");
    fleet.end_phase("enrollment and entries").await?;
    sleep(pace.window).await;
    fleet.end_phase("idle without agents").await?;
    fleet.connect().await?;
    print("memory per connected agent", (fleet.measure_memory().await? - registered) / as_f64(agents as u64), "KiB");
    fleet.end_phase("connecting").await?;
    sleep(pace.window).await;
    fleet.end_phase("idle with agents").await?;
    fleet.start_workloads().await?;
    fleet.end_phase("first SVIDs").await?;
    sleep(4 * pace.window).await;
    fleet.end_phase("renewals").await?;
    fleet.measure_changes().await?;
    fleet.change_entries().await?;
    fleet.end_phase("changing entries").await?;
    fleet.measure_recovery().await?;
    fleet.end_phase("restart").await?;
    if pace.tests_detector {
        fleet.measure_detection().await?;
        fleet.end_phase("detection").await?;
    }
    try_join_all(fleet.generators.into_iter().map(Child::stop)).await.map(drop)
}

impl Fleet {
    /// Starts the voters and the generators.
    async fn start(dir: &Path, size: FleetSize, pace: Pace) -> Result<Self, BoxError> {
        let mut nodes = new_nodes(dir, size.nodes)?;
        // The others take the agents of a node that restarts, and only three quarters of the connections are protected
        // from eviction. A node inherits our limit on open files, and needs some of them for other things.
        let wanted = size.agents.div_ceil((size.nodes - 1).max(1)) * 7 / 5;
        let connections = wanted.min(daemon::raise_open_files_limit(0)? / 10 * 7);
        if connections > CONNECTIONS_MAX {
            nodes.iter_mut().for_each(|node| node.config.set_env("CHANCERY_CONNECTIONS_MAX", connections.to_string()));
        }
        if connections < wanted {
            println!("note: a node should have {wanted} connections, but its open files allow {connections}");
        }
        let launcher::Cluster { client, key_hash, .. } = launcher::Cluster::form(&mut nodes, TRUST_DOMAIN).await?;
        client.refresh_trust().await?;
        let trust_cache = TrustCache::new(dir.join("fleet-trust.json"));
        trust_cache.store(&client.trust_document(), key_hash)?;
        let mut generators = Vec::new();
        for position in 0..size.generators {
            let setup = Setup {
                position,
                generators: size.generators,
                agents: size.agents,
                entries: size.entries,
                nodes: nodes.iter().map(|node| node.config.listen.api).collect(),
                cluster_key_hash: key_hash,
                trust_cache: trust_cache.path().to_owned(),
                svid_ttl: Duration::from_secs(size.svid_seconds),
            };
            let mut generator = Child::start(["fleet-generator"])?;
            generator.write_line(&serde_json::to_string(&setup)?).await?;
            generator.read_json::<()>().await?;
            generators.push(generator);
        }
        let unused = vec![(Duration::ZERO, 0); size.nodes];
        let phase = Phase { started: Instant::now(), nodes: unused, generators: Duration::ZERO, policy_revision: 0 };
        Ok(Self { size, pace, nodes, client, generators, phase })
    }

    async fn enroll(&mut self) -> Result<(), BoxError> {
        let mut progress = Progress::new("agents enrolled", self.size.agents);
        for step in self.steps(AGENTS_PER_STEP) {
            let client = &self.client;
            let tokens = futures::stream::iter(step.clone()).map(|index| async move {
                launcher::create_join_token(client, Some(&agent_id(index))).await.map(|token| (index, token))
            });
            let tokens = tokens.buffer_unordered(CONCURRENCY).try_collect().await?;
            self.execute(Command::Enroll(tokens)).await?;
            progress.add(step.len());
        }
        print("time to enroll all agents", progress.started.elapsed().as_secs_f64(), "s");
        Ok(())
    }

    async fn register(&self) -> Result<(), BoxError> {
        let max_entries = Some(ENTRIES_LIMIT_DEFAULT);
        let max_memory_mib = Some(types::limits::MEMORY_LIMIT_DEFAULT_MIB);
        let namespace = Some(Namespace { name: NAMESPACE.into(), max_entries, max_memory_mib, ..Default::default() });
        let paths = vec!["max_entries".to_owned(), "max_memory_mib".to_owned()];
        let update_mask = Some(prost_types::FieldMask { paths });
        self.client
            .namespaces()
            .update(UpdateNamespaceRequest { namespace, update_mask, ..Default::default() })
            .await?;
        let mut progress = Progress::new("entries created", self.size.entries);
        for first in (0..self.size.entries).step_by(ENTRIES_PER_BATCH) {
            let numbers = first..self.size.entries.min(first + ENTRIES_PER_BATCH);
            let creates: Vec<_> =
                numbers.map(|n| self.entry(&format!("service-{n}"), Some(n % self.size.agents))).collect();
            progress.add(creates.len());
            let batch = BatchWriteEntriesRequest { parent: NAMESPACE.into(), creates, ..Default::default() };
            self.client.entries().batch_write(batch).await?;
        }
        print("time to create all entries", progress.started.elapsed().as_secs_f64(), "s");
        Ok(())
    }

    /// Starts the agents in steps, as a rollout does.
    async fn connect(&mut self) -> Result<(), BoxError> {
        let mut progress = Progress::new("agents started", self.size.agents);
        for step in self.steps(AGENTS_PER_STEP) {
            self.execute(Command::Connect(step.clone())).await?;
            self.wait_for("agents connected", step.clone(), 1, Condition::Serves(0)).await?;
            progress.add(step.len());
        }
        self.wait_for("agents reported", 0..self.size.agents, 1, Condition::HasReported).await?;
        print("time to connect all agents in steps", progress.started.elapsed().as_secs_f64(), "s");
        Ok(())
    }

    async fn start_workloads(&mut self) -> Result<(), BoxError> {
        let mut progress = Progress::new("agents started their workloads", self.size.agents);
        for step in self.steps(STARTS_PER_STEP) {
            self.execute(Command::StartWorkloads(step.clone())).await?;
            self.wait_for("agents have their SVIDs", step.clone(), 1, Condition::HasSvids).await?;
            progress.add(step.len());
        }
        print("time to issue the first SVIDs in steps", progress.started.elapsed().as_secs_f64(), "s");
        Ok(())
    }

    /// Measures the time from sending each kind of change until the last agent that it concerns has it.
    async fn measure_changes(&mut self) -> Result<(), BoxError> {
        let mut for_all = Vec::new();
        let mut for_one = Vec::new();
        let mut policies = Vec::new();
        let client = self.client.clone();
        let all = 0..self.size.agents;
        let runs = self.pace.runs;
        for run in 1..=runs {
            let change = create_entry(&client, self.entry(&format!("shared-{run}"), None));
            for_all.push(self.time_change(change, all.clone(), Condition::Serves(run as u64)).await?);
        }
        print_times("an entry for all agents reaches all", &for_all);
        for index in all.clone().take(runs) {
            let change = create_entry(&client, self.entry(&format!("single-{index}"), Some(index)));
            for_one.push(self.time_change(change, index..index + 1, Condition::Serves(runs as u64 + 1)).await?);
        }
        print_times("an entry for one agent reaches it", &for_one);
        self.end_phase("new entries").await?;
        let mut previous = self.phase.policy_revision;
        for run in 1..=runs {
            let mut revision = 0;
            let change = async { apply_policy(&client, run).await.map(|applied| revision = applied) };
            policies.push(self.time_change(change, all.clone(), Condition::HasPolicyAfter(previous)).await?);
            previous = revision;
            // Every agent reports its new revision. The next change would otherwise measure that backlog.
            sleep(self.pace.pause).await;
            self.wait_for("agents reported the policy", all.clone(), 1, Condition::HasReported).await?;
        }
        print_times("a policy reaches all agents", &policies);
        self.end_phase("policy changes").await
    }

    /// Creates entries of single agents at a steady rate.
    async fn change_entries(&self) -> Result<(), BoxError> {
        let started = Instant::now();
        let mut changes = 0;
        let mut ticks = tokio::time::interval(CHANGE_INTERVAL);
        while started.elapsed() < self.pace.window {
            ticks.tick().await;
            let request = self.entry(&format!("churn-{changes}"), Some(changes % self.size.agents));
            create_entry(&self.client, request).await?;
            changes += 1;
        }
        print("entries created", as_f64(changes as u64) / started.elapsed().as_secs_f64(), "a second");
        Ok(())
    }

    /// Kills the leader, starts it again at once, and times the recovery from that start.
    async fn measure_recovery(&mut self) -> Result<(), BoxError> {
        let leader = self.client.cluster().status(GetStatusRequest {}).await?.leader;
        let position = usize::try_from(leader)?.checked_sub(1).ok_or("the cluster has no leader")?;
        self.execute(Command::NoteKill(position)).await?;
        let node = self.nodes.get_mut(position).ok_or("the leader is not one of the nodes")?;
        node.kill()?;
        self.phase.nodes.iter_mut().skip(position).take(1).for_each(|(cpu, _)| *cpu = Duration::ZERO);
        let started = Instant::now();
        node.start()?;
        println!("restart: killed node {leader}, the leader");
        let all = 0..self.size.agents;
        let nodes = self.size.nodes;
        let times = self.wait_for("agents reconnected", position..all.end, nodes, Condition::Serves(0)).await?;
        for (share, time) in ["the first of its agents has", "half of them have", "all of them have"].iter().zip(times)
        {
            print(&format!("restart: {share} both streams"), time.duration_since(started).as_secs_f64(), "s");
        }
        for (what, condition) in [
            ("agents have both streams", Condition::Serves(0)),
            ("agents have sent their reports", Condition::HasReported),
            ("agents are on their first choice", Condition::IsBalanced),
        ] {
            self.wait_for(what, all.clone(), 1, condition).await?;
            print(&format!("restart: all {what}"), started.elapsed().as_secs_f64(), "s");
        }
        Ok(())
    }

    /// Reports one forged SVID, and waits for its finding. All other SVIDs in the agents' reports are genuine.
    async fn measure_detection(&mut self) -> Result<(), BoxError> {
        let number = self.size.entries - 1;
        let started = Instant::now();
        self.execute(Command::ReportForgery(number)).await?;
        let filter = "rule = rules/rogue-certificate".to_owned();
        let request = ListFindingsRequest { filter, page_size: 1_000, ..Default::default() };
        loop {
            let findings = self.client.findings().list(request.clone()).await?.findings;
            let others = findings.iter().filter(|finding| finding.subject != workload_id(number)).count();
            let is_found = others < findings.len();
            if is_found || started.elapsed() > WAIT_TIMEOUT {
                let name =
                    if is_found { "a forged SVID is reported after" } else { "a forged SVID is NOT reported in" };
                print(name, started.elapsed().as_secs_f64(), "s");
                print_count("genuine SVIDs that were reported as forged", others as u64, "");
                return Ok(());
            }
            sleep(Duration::from_secs(1)).await;
        }
    }

    /// Returns the resident memory of all nodes after a pause, in KiB.
    async fn measure_memory(&self) -> Result<f64, BoxError> {
        sleep(self.pace.pause).await;
        self.nodes.iter().map(|node| Ok(as_f64(Usage::of(node.pid()?)?.resident_kib))).sum()
    }

    /// Prints what the nodes, the agents and the detector have done since the last phase, and starts the next.
    async fn end_phase(&mut self, name: &str) -> Result<(), BoxError> {
        let samples: Vec<Sample> = self.broadcast(Command::Sample).await?;
        let seconds = std::mem::replace(&mut self.phase.started, Instant::now()).elapsed().as_secs_f64();
        print(&format!("{name}: duration"), seconds, "s");
        for (number, (node, before)) in (1..).zip(self.nodes.iter().zip(&mut self.phase.nodes)) {
            let usage = Usage::of(node.pid()?)?;
            let disk = directory_bytes(node.dir());
            let (cpu, disk_before) = std::mem::replace(before, (usage.cpu, disk));
            let [resident, peak] = [usage.resident_kib, usage.peak_kib].map(|kib| kib / 1_024);
            let growth = (as_f64(disk) - as_f64(disk_before)) / MIB;
            let disk = as_f64(disk) / MIB;
            let rest = format!("cores, {resident} MiB (peak {peak}), {disk:.0} MiB of disk ({growth:+.1})");
            print(&format!("{name}: node {number}"), usage.cpu.saturating_sub(cpu).as_secs_f64() / seconds, &rest);
        }
        let cpu: Duration = samples.iter().map(|sample| sample.usage.cpu).sum();
        let used = cpu.saturating_sub(std::mem::replace(&mut self.phase.generators, cpu));
        print(&format!("{name}: generators"), used.as_secs_f64() / seconds, "cores");
        self.phase.policy_revision = samples.iter().map(|sample| sample.policy_revision).max().unwrap_or(0);
        print_counters(name, &samples, seconds);
        let status = self.client.security().status(GetSecurityStatusRequest::default()).await?;
        let DetectorStatus { lag_records, baseline_count, warnings, .. } = status.detector.unwrap_or_default();
        print_count(&format!("{name}: detector's lag"), lag_records, &format!("records; {baseline_count} baselines"));
        warnings.iter().for_each(|warning| println!("{name}: warning: {warning}"));
        Ok(())
    }

    async fn time_change(
        &mut self,
        change: impl Future<Output = Result<(), BoxError>>,
        agents: Range<usize>,
        condition: Condition,
    ) -> Result<Duration, BoxError> {
        sleep(self.pace.pause).await;
        let started = Instant::now();
        let ((), [.., all]) = tokio::try_join!(change, self.wait_for("agents have the change", agents, 1, condition))?;
        Ok(all.duration_since(started))
    }

    /// Returns when the first of every `step`th agent in `agents`, half of them and all of them satisfied `condition`.
    async fn wait_for(
        &mut self,
        what: &'static str,
        agents: Range<usize>,
        step: usize,
        condition: Condition,
    ) -> Result<[Instant; 3], BoxError> {
        let total = agents.len().div_ceil(step);
        let mut progress = Progress::new(what, total);
        let mut first = None;
        let mut half = None;
        self.execute(Command::Watch { agents, step, condition }).await?;
        loop {
            let done = total - self.broadcast::<usize>(Command::Poll).await?.iter().sum::<usize>();
            progress.add(done - progress.done);
            let now = Instant::now();
            first = first.or((done > 0).then_some(now));
            half = half.or((2 * done >= total).then_some(now));
            if done == total {
                return Ok([first.unwrap_or(now), half.unwrap_or(now), now]);
            }
            if progress.started.elapsed() > WAIT_TIMEOUT {
                self.end_phase("until the timeout").await?;
                return Err(format!("timed out: only {done} of {total} {what}").into());
            }
            // Poll less often as time passes, to leave the CPU to the nodes. This adds at most 2% to a result.
            sleep(progress.started.elapsed() / 50 + Duration::from_millis(1)).await;
        }
    }

    async fn execute(&mut self, command: Command) -> Result<(), BoxError> {
        self.broadcast::<()>(command).await.map(drop)
    }

    /// Sends a command to all generators, and returns their answers.
    async fn broadcast<T: DeserializeOwned>(&mut self, command: Command) -> Result<Vec<T>, BoxError> {
        let line = &serde_json::to_string(&command)?;
        let answers = self.generators.iter_mut().map(|generator| async move {
            generator.write_line(line).await?;
            generator.read_json::<T>().await
        });
        try_join_all(answers).await
    }

    /// Divides the agents' indexes into ranges of this length.
    fn steps(&self, length: usize) -> Vec<Range<usize>> {
        (0..self.size.agents).step_by(length).map(|first| first..self.size.agents.min(first + length)).collect()
    }

    /// Returns a mesh entry for the agent with the index `parent`, or for every agent.
    fn entry(&self, name: &str, parent: Option<usize>) -> CreateEntryRequest {
        let entry = Entry {
            path: format!("/ns/default/{name}"),
            parent_agent: format!("agents/{}", parent.map_or_else(|| "-".to_owned(), agent_id)),
            selectors: vec![format!("unix:path:/srv/{name}/run")],
            svid_ttl: Duration::from_secs(self.size.svid_seconds).try_into().ok(),
            mesh: MeshMode::Enforce.into(),
            ..Default::default()
        };
        let parent = NAMESPACE.to_owned();
        let entry_id = name.to_owned();
        CreateEntryRequest { parent, entry_id, entry: Some(entry), ..Default::default() }
    }
}

/// Prints every few seconds how far a step has come.
struct Progress {
    what: &'static str,
    done: usize,
    total: usize,
    started: Instant,
    printed: Instant,
}

impl Progress {
    fn new(what: &'static str, total: usize) -> Self {
        Self { what, done: 0, total, started: Instant::now(), printed: Instant::now() }
    }

    fn add(&mut self, count: usize) {
        self.done += count;
        if self.printed.elapsed() >= PROGRESS_INTERVAL {
            self.printed = Instant::now();
            println!("  {} s: {} of {} {}", self.started.elapsed().as_secs(), self.done, self.total, self.what);
        }
    }
}

async fn create_entry(client: &Client, request: CreateEntryRequest) -> Result<(), BoxError> {
    Ok(client.entries().create(request).await.map(drop)?)
}

/// Changes the namespace's policies, and returns their new revision.
async fn apply_policy(client: &Client, number: usize) -> Result<u64, BoxError> {
    let text = format!(
        r#"permit (principal == Workload::"{}", action == Action::"HttpRequest", resource == Service::"{}");"#,
        workload_id(number),
        workload_id(0)
    );
    let changes = Some(PolicyChanges { set: [("fleet".to_owned(), text)].into(), delete: Vec::new() });
    let request = ApplyPoliciesRequest { parent: NAMESPACE.into(), changes, ..Default::default() };
    Ok(client.policies().apply(request).await?.revision)
}

/// Returns the disk space of a directory. Files that disappear meanwhile count as empty.
fn directory_bytes(dir: &Path) -> u64 {
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => directory_bytes(&entry.path()),
        metadata => metadata.map_or(0, |metadata| metadata.blocks() * 512),
    };
    std::fs::read_dir(dir).into_iter().flatten().flatten().map(size).sum()
}

/// Prints the failures and the SVIDs of all generators in a phase.
fn print_counters(phase: &str, samples: &[Sample], seconds: f64) {
    let sum = |count: fn(&Sample) -> u64| samples.iter().map(count).sum::<u64>();
    let last = samples.iter().map(|sample| sample.counters.last_failure.as_str()).max().unwrap_or_default();
    print_count(&format!("{phase}: failed calls and streams"), sum(|sample| sample.counters.failures), last);
    print_count(&format!("{phase}: streams lost on a running node"), sum(|sample| sample.counters.lost_streams), "");
    let mut millis: Vec<f64> = samples.iter().flat_map(|sample| &sample.counters.svid_millis).copied().collect();
    let failed = sum(|sample| sample.counters.failed_svid_requests);
    let retrying = sum(|sample| sample.retrying);
    if millis.is_empty() && retrying == 0 {
        return;
    }
    millis.sort_by(f64::total_cmp);
    let percentile = |percent: usize| millis.get(millis.len().saturating_sub(1) * percent / 100).copied();
    let [p50, p99, max] = [50, 99, 100].map(|percent| percentile(percent).unwrap_or(f64::NAN));
    let times = format!("a second; median {p50:.1} ms, p99 {p99:.1} ms, at most {max:.0} ms");
    print(&format!("{phase}: SVIDs"), as_f64(millis.len() as u64) / seconds, &times);
    let expired = sum(|sample| sample.counters.expired_svids);
    let rest = format!("({retrying} workloads still retry, {expired} renewed after their expiry)");
    print_count(&format!("{phase}: failed requests for SVIDs"), failed, &rest);
}

fn print_count(name: &str, count: u64, rest: &str) {
    println!("{name:<52} {count:>9} {rest}");
}

fn print(name: &str, value: f64, unit: &str) {
    println!("{name:<52} {value:>9.2} {unit}");
}

fn print_times(name: &str, times: &[Duration]) {
    let millis = || times.iter().map(|time| time.as_secs_f64() * 1e3);
    print(
        name,
        median(millis()),
        &format!("ms, median of {}; at most {:.0}", times.len(), millis().fold(0.0, f64::max)),
    );
}
