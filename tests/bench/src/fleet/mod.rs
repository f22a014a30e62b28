//! The fleet benchmark: what many connected agents cost the nodes, how fast a change reaches them, and how fast they
//! recover from a restart (docs/operate/capacity.md). Each result is printed as soon as it is known.

mod simulated_agent;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use chancery_client::Client;
use launcher::Node;
use proto::access::v1::{ApplyPoliciesRequest, PolicyChanges};
use proto::ca::v1::{BatchWriteEntriesRequest, CreateEntryRequest, Entry, MeshMode};
use proto::cluster::v1::{Namespace, UpdateNamespaceRequest};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::sleep;
use types::limits::{CONNECTIONS_MAX, ENTRIES_LIMIT_DEFAULT};

use self::simulated_agent::{Agent, Shared, agent_id};
use crate::cluster::{NAMESPACE, TRUST_DOMAIN, new_nodes};
use crate::load::{as_f64, run_all};
use crate::report::median;
use crate::usage::Usage;
use crate::{BoxError, host};

/// How many agents enroll, and first connect, in one step.
const AGENTS_PER_STEP: usize = 500;
/// Entries per batch, chosen so that a batch fits in its audit record.
const ENTRIES_PER_BATCH: usize = 250;
const CONCURRENCY: usize = 64;
/// Open files that the agents' connections leave free, and the fewest with which the benchmark runs.
const RESERVED_FILES: usize = 256;
const SPARE_FILES_MIN: usize = 2 * RESERVED_FILES;
/// The time between two entry changes while their CPU cost is measured.
const CHANGE_INTERVAL: Duration = Duration::from_millis(50);
const WAIT_TIMEOUT: Duration = Duration::from_secs(300);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The size of the fleet.
#[derive(clap::Args, Clone, Copy)]
pub(crate) struct FleetSize {
    /// With --fleet: the number of agents
    #[arg(long, default_value_t = 10_000, requires = "fleet")]
    agents: usize,
    /// With --fleet: the number of entries, which are divided evenly among the agents
    #[arg(long, default_value_t = 100_000, requires = "fleet")]
    entries: usize,
    /// With --fleet: the number of voters, among which the agents are divided evenly
    #[arg(long, default_value_t = 1, requires = "fleet")]
    nodes: usize,
}

/// How long the benchmark measures.
#[derive(Clone, Copy)]
struct Pace {
    /// Number of changes of each kind.
    runs: usize,
    /// The pause before each change.
    pause: Duration,
    /// Duration of a CPU measurement.
    window: Duration,
}

struct Fleet {
    size: FleetSize,
    pace: Pace,
    nodes: Vec<Node>,
    client: Client,
    shared: Arc<Shared>,
    agents: Vec<Arc<Agent>>,
}

/// Runs the benchmark.
pub(crate) async fn run(dir: &Path, size: FleetSize) -> Result<(), BoxError> {
    for (name, value) in host::describe(dir) {
        println!("{name}: {value}");
    }
    Box::pin(measure(dir, size, Pace { runs: 5, pause: Duration::from_secs(3), window: Duration::from_secs(15) })).await
}

/// Runs every step once with a few agents, to check that the benchmark works.
pub(crate) async fn run_short(dir: &Path) -> Result<(), BoxError> {
    let pace = Pace { runs: 1, pause: Duration::ZERO, window: Duration::from_millis(100) };
    Box::pin(measure(dir, FleetSize { agents: 10, entries: 50, nodes: 1 }, pace)).await
}

async fn measure(dir: &Path, size: FleetSize, pace: Pace) -> Result<(), BoxError> {
    let FleetSize { agents, entries, nodes } = size;
    if agents == 0 || nodes == 0 || entries < agents {
        return Err("--agents and --nodes must be at least 1, and --entries at least --agents".into());
    }
    let spare_files = daemon::raise_open_files_limit(agents + SPARE_FILES_MIN)? - agents - RESERVED_FILES;
    println!("fleet: {agents} agents, {entries} entries, {nodes} node(s); CPU and memory are those of all nodes");
    let (nodes, client) = start_cluster(dir, size).await?;
    let shared = Arc::new(Shared {
        round: AtomicU64::new(1),
        trust_fetches: Semaphore::new(spare_files.min(agents)),
        failures: AtomicU64::new(0),
        lost_streams: AtomicU64::new(0),
        last_failure: parking_lot::Mutex::default(),
    });
    let mut fleet = Fleet { size, pace, nodes, client, shared, agents: Vec::new() };

    let empty = fleet.print_memory("memory of the empty cluster").await?;
    fleet.enroll().await?;
    fleet.register().await?;
    let registered = fleet.print_memory("memory before the agents connect").await?;
    print("memory per entry, with the enrollments", (registered - empty) / as_f64(entries as u64), "KiB");
    fleet.print_cpu("CPU before the agents connect", false).await?;
    let tasks = fleet.connect().await?;
    let connected = fleet.print_memory("memory with all agents connected").await?;
    print("memory per connected agent", (connected - registered) / as_f64(agents as u64), "KiB");
    fleet.print_failures("failed calls and streams while connecting");
    fleet.measure_changes().await?;
    fleet.print_cpu("CPU while idle", false).await?;
    fleet.print_cpu("CPU while entries of single agents change", true).await?;
    fleet.print_failures("failed calls and streams since connecting");
    fleet.measure_recovery().await?;
    drop(tasks);
    Ok(())
}

/// Starts the voters with room for all agents, and returns them with an admin's client.
async fn start_cluster(dir: &Path, size: FleetSize) -> Result<(Vec<Node>, Client), BoxError> {
    let mut nodes = new_nodes(dir, size.nodes)?;
    // Only three quarters of the connections are protected from eviction.
    let connections = size.agents.div_ceil(size.nodes) * 7 / 5;
    if connections > CONNECTIONS_MAX {
        nodes.iter_mut().for_each(|node| node.config.set_env("CHANCERY_CONNECTIONS_MAX", connections.to_string()));
    }
    let client = launcher::Cluster::form(&mut nodes, TRUST_DOMAIN).await?.client;
    Ok((nodes, client))
}

impl Fleet {
    async fn enroll(&mut self) -> Result<(), BoxError> {
        self.client.refresh_trust().await?;
        let pins: Vec<_> = self.client.trust_document().pins().collect();
        for (index, node) in (0..self.size.agents).zip(self.nodes.iter().map(|node| node.config.listen.api).cycle()) {
            self.agents.push(Arc::new(Agent::new(index, Arc::clone(&self.shared), node, &pins)?));
        }
        let (client, mut progress) = (&self.client, Progress::new("agents enrolled", self.size.agents));
        for step in self.agents.chunks(AGENTS_PER_STEP) {
            let enrollments = step.iter().map(|agent| async move {
                agent.enroll(launcher::create_join_token(client, Some(&agent_id(agent.index))).await?).await
            });
            run_all(CONCURRENCY, enrollments).await?;
            progress.add(step.len());
        }
        print("time to enroll all agents", progress.started.elapsed().as_secs_f64(), "s");
        Ok(())
    }

    async fn register(&self) -> Result<(), BoxError> {
        let (max_entries, max_memory_mib) =
            (Some(ENTRIES_LIMIT_DEFAULT), Some(types::limits::MEMORY_LIMIT_DEFAULT_MIB));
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
            let creates: Vec<_> = numbers.map(|n| entry(&format!("service-{n}"), Some(n % self.size.agents))).collect();
            progress.add(creates.len());
            let batch = BatchWriteEntriesRequest { parent: NAMESPACE.into(), creates, ..Default::default() };
            self.client.entries().batch_write(batch).await?;
        }
        print("time to create all entries", progress.started.elapsed().as_secs_f64(), "s");
        Ok(())
    }

    /// Starts the agents in steps, as a rollout does. They run until the result is dropped.
    async fn connect(&self) -> Result<JoinSet<()>, BoxError> {
        let (mut tasks, mut progress) = (JoinSet::new(), Progress::new("agents started", self.size.agents));
        for step in self.agents.chunks(AGENTS_PER_STEP) {
            for agent in step {
                tasks.spawn(Arc::clone(agent).run());
            }
            self.wait_for("agents connected", step, &|agent| self.is_serving(agent)).await?;
            progress.add(step.len());
        }
        self.wait_for("agents reported", &self.agents, &Agent::has_reported).await?;
        print("time to connect all agents in steps", progress.started.elapsed().as_secs_f64(), "s");
        Ok(tasks)
    }

    /// Measures the time from sending each kind of change until the last agent that it concerns has it.
    async fn measure_changes(&self) -> Result<(), BoxError> {
        let (mut for_all, mut for_one, mut policies) = (Vec::new(), Vec::new(), Vec::new());
        let runs = self.pace.runs as u64;
        for run in 1..=runs {
            let has_entry = |agent: &Agent| agent.entry_count() >= self.own_entries(agent) + run;
            let change = self.create_entry(entry(&format!("shared-{run}"), None));
            for_all.push(self.time_change(change, &self.agents, &has_entry).await?);
        }
        print_times("an entry for all agents reaches all", &for_all);
        for agent in self.agents.iter().take(self.pace.runs) {
            let has_entry = |agent: &Agent| agent.entry_count() > self.own_entries(agent) + runs;
            let change = self.create_entry(entry(&format!("single-{}", agent.index), Some(agent.index)));
            for_one.push(self.time_change(change, std::slice::from_ref(agent), &has_entry).await?);
        }
        print_times("an entry for one agent reaches it", &for_one);
        for run in 1..=runs {
            let previous = self.agents.iter().map(|agent| agent.policy_revision()).max().unwrap_or(0);
            let has_policy = |agent: &Agent| agent.policy_revision() > previous;
            policies.push(self.time_change(self.apply_policy(run), &self.agents, &has_policy).await?);
        }
        print_times("a policy reaches all agents", &policies);
        Ok(())
    }

    /// Kills all nodes, starts them again at once, and times the recovery from that start.
    async fn measure_recovery(&mut self) -> Result<(), BoxError> {
        self.nodes.iter_mut().try_for_each(Node::kill)?;
        self.shared.round.fetch_add(1, SeqCst);
        self.shared.lost_streams.store(0, SeqCst);
        let started = Instant::now();
        self.nodes.iter_mut().try_for_each(Node::start)?;
        let times = self.wait_for("agents reconnected", &self.agents, &|agent| self.is_serving(agent)).await?;
        for (share, time) in ["the first agent has", "half of the agents have", "all agents have"].iter().zip(times) {
            print(&format!("restart: {share} both streams"), time.duration_since(started).as_secs_f64(), "s");
        }
        self.wait_for("agents reported", &self.agents, &Agent::has_reported).await?;
        print("restart: all agents have sent their reports", started.elapsed().as_secs_f64(), "s");
        print("restart: CPU time", self.total(|usage| usage.cpu)?.as_secs_f64(), "s");
        print("restart: peak memory", as_f64(self.total(|usage| usage.peak_kib)?) / 1_024.0, "MiB");
        self.print_failures("restart: failed calls and streams");
        println!("{:<52} {:>9}", "restart: streams that were lost again", self.shared.lost_streams.load(SeqCst));
        Ok(())
    }

    /// Prints the resident memory after a pause, and returns it in KiB.
    async fn print_memory(&self, name: &str) -> Result<f64, BoxError> {
        sleep(self.pace.pause).await;
        let kib = as_f64(self.total(|usage| usage.resident_kib)?);
        print(name, kib / 1_024.0, "MiB");
        Ok(kib)
    }

    async fn print_cpu(&self, name: &str, with_changes: bool) -> Result<(), BoxError> {
        sleep(self.pace.pause).await;
        let (before, started, mut changes) = (self.total(|usage| usage.cpu)?, Instant::now(), 0);
        let mut ticks = tokio::time::interval(CHANGE_INTERVAL);
        while started.elapsed() < self.pace.window {
            ticks.tick().await;
            if with_changes {
                self.create_entry(entry(&format!("churn-{changes}"), Some(changes % self.size.agents))).await?;
                changes += 1;
            }
        }
        let (cpu, seconds) = (self.total(|usage| usage.cpu)?.saturating_sub(before), started.elapsed().as_secs_f64());
        let unit = format!("cores, at {:.0} changes/s", as_f64(changes as u64) / seconds);
        print(name, cpu.as_secs_f64() / seconds, if with_changes { &unit } else { "cores" });
        Ok(())
    }

    /// Returns the sum of one resource's usage over all nodes.
    fn total<T: std::iter::Sum>(&self, resource: impl Fn(Usage) -> T) -> Result<T, BoxError> {
        self.nodes.iter().map(|node| Usage::of(node.pid()?).map(&resource)).sum()
    }

    /// Prints the number of failures since the last call.
    fn print_failures(&self, name: &str) {
        let last = std::mem::take(&mut *self.shared.last_failure.lock());
        println!("{name:<52} {:>9} {last}", self.shared.failures.swap(0, SeqCst));
    }

    async fn time_change(
        &self,
        change: impl Future<Output = Result<(), BoxError>>,
        agents: &[Arc<Agent>],
        has_change: &dyn Fn(&Agent) -> bool,
    ) -> Result<Duration, BoxError> {
        sleep(self.pace.pause).await;
        let started = Instant::now();
        let ((), [.., all]) = tokio::try_join!(change, self.wait_for("agents have the change", agents, has_change))?;
        Ok(all.duration_since(started))
    }

    /// Returns when the first of `agents`, half of them and all of them satisfied `is_done`.
    async fn wait_for(
        &self,
        what: &'static str,
        agents: &[Arc<Agent>],
        is_done: &dyn Fn(&Agent) -> bool,
    ) -> Result<[Instant; 3], BoxError> {
        let mut pending: Vec<&Agent> = agents.iter().map(Arc::as_ref).collect();
        let (mut progress, mut first, mut half) = (Progress::new(what, agents.len()), None, None);
        loop {
            let before = pending.len();
            pending.retain(|agent| !is_done(agent));
            progress.add(before - pending.len());
            let (now, done) = (Instant::now(), progress.done);
            first = first.or((done > 0).then_some(now));
            half = half.or((2 * done >= agents.len()).then_some(now));
            if pending.is_empty() {
                return Ok([first.unwrap_or(now), half.unwrap_or(now), now]);
            }
            if progress.started.elapsed() > WAIT_TIMEOUT {
                let last = self.shared.last_failure.lock().clone();
                return Err(format!("timed out: only {done} of {} {what}; last failure: {last}", agents.len()).into());
            }
            // Poll less often as time passes, to leave the CPU to the nodes. This adds at most 2% to a result.
            sleep(progress.started.elapsed() / 50 + Duration::from_millis(1)).await;
        }
    }

    fn is_serving(&self, agent: &Agent) -> bool {
        agent.is_connected() && agent.entry_count() >= self.own_entries(agent)
    }

    /// Returns how many entries [`Self::register`] assigned to an agent.
    fn own_entries(&self, agent: &Agent) -> u64 {
        (self.size.entries - agent.index).div_ceil(self.size.agents) as u64
    }

    async fn create_entry(&self, request: CreateEntryRequest) -> Result<(), BoxError> {
        Ok(self.client.entries().create(request).await.map(drop)?)
    }

    async fn apply_policy(&self, number: u64) -> Result<(), BoxError> {
        let id = |number: u64| format!("spiffe://{TRUST_DOMAIN}/ns/default/service-{number}");
        let text = format!(
            r#"permit (principal == Workload::"{}", action == Action::"HttpRequest", resource == Service::"{}");"#,
            id(number),
            id(0)
        );
        let changes = Some(PolicyChanges { set: [("fleet".to_owned(), text)].into(), delete: Vec::new() });
        let request = ApplyPoliciesRequest { parent: NAMESPACE.into(), changes, ..Default::default() };
        Ok(self.client.policies().apply(request).await.map(drop)?)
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

/// Returns a mesh entry for the agent with the index `parent`, or for every agent.
fn entry(name: &str, parent: Option<usize>) -> CreateEntryRequest {
    let entry = Entry {
        path: format!("/ns/default/{name}"),
        parent_agent: format!("agents/{}", parent.map_or_else(|| "-".to_owned(), agent_id)),
        selectors: vec![format!("unix:path:/srv/{name}/run")],
        mesh: MeshMode::Enforce.into(),
        ..Default::default()
    };
    CreateEntryRequest { parent: NAMESPACE.into(), entry_id: name.to_owned(), entry: Some(entry), ..Default::default() }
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
