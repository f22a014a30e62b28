//! A generator: a child process that runs a share of the simulated agents, because one process may not open enough
//! files for all. It reads its [`Setup`] and then [`Command`]s as lines of JSON, and answers each with one line.

use std::io::BufRead as _;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use chancery_client::Address;
use chancery_client::trust::TrustCache;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use types::SpkiHash;

use super::AGENTS_PER_STEP;
use super::simulated_agent::{Agent, Counters, Shared};
use crate::BoxError;
use crate::child::send_to_parent;
use crate::load::run_all;
use crate::usage::Usage;

/// How many enrollments, or other calls of the setup, are in flight.
pub(super) const CONCURRENCY: usize = 64;
/// The open files of a generator, beside each agent's connection to each node.
const RESERVED_FILES: usize = 256;

/// The fleet, and the generator's share of it.
#[derive(Serialize, Deserialize)]
pub(super) struct Setup {
    /// It runs the agents whose index leaves this remainder when divided by `generators`.
    pub(super) position: usize,
    pub(super) generators: usize,
    pub(super) agents: usize,
    /// The entry with the number `n` belongs to the agent `n % agents`.
    pub(super) entries: usize,
    pub(super) nodes: Vec<SocketAddr>,
    pub(super) cluster_key_hash: SpkiHash,
    /// The file that holds the trust document.
    pub(super) trust_cache: PathBuf,
    pub(super) svid_ttl: Duration,
}

/// A step for the generator's own agents among those that it names.
#[derive(Serialize, Deserialize)]
pub(super) enum Command {
    /// Redeems each agent's join token.
    Enroll(Vec<(usize, String)>),
    Connect(Range<usize>),
    StartWorkloads(Range<usize>),
    /// Has the agent of the entry with this number report a forged SVID for it.
    ReportForgery(usize),
    /// Says that the node at this position is about to be killed.
    NoteKill(usize),
    /// Starts to watch every `step`th agent of a range, until it has satisfied the condition once.
    Watch {
        agents: Range<usize>,
        step: usize,
        condition: Condition,
    },
    /// Returns the number of agents that are still watched.
    Poll,
    /// Returns a [`Sample`].
    Sample,
}

/// What the benchmark waits for at an agent.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Condition {
    /// It has both streams, its own entries, and this many more.
    Serves(u64),
    HasReported,
    HasSvids,
    HasPolicyAfter(u64),
    IsBalanced,
}

/// The state of a generator. Taking it resets the counters.
#[derive(Serialize, Deserialize)]
pub(super) struct Sample {
    pub(super) counters: Counters,
    /// See [`Shared::retrying`].
    pub(super) retrying: u64,
    /// The newest revision of any agent's policies.
    pub(super) policy_revision: u64,
    pub(super) usage: Usage,
}

struct Generator {
    setup: Setup,
    shared: Arc<Shared>,
    agents: Vec<Arc<Agent>>,
    watched: Vec<(Arc<Agent>, Condition)>,
}

/// Runs a generator until its stdin closes.
pub(crate) async fn serve() -> Result<(), BoxError> {
    let (sender, mut lines) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        std::io::stdin().lock().lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
    });
    let setup = serde_json::from_str(&lines.recv().await.ok_or("the generator got no setup")?)?;
    let mut generator = Generator::new(setup).await?;
    send_to_parent(&())?;
    while let Some(line) = lines.recv().await {
        generator.execute(serde_json::from_str(&line)?).await?;
    }
    Ok(())
}

impl Generator {
    async fn new(setup: Setup) -> Result<Self, BoxError> {
        let indexes = (setup.position..setup.agents).step_by(setup.generators);
        let connections = indexes.len() * setup.nodes.len() + indexes.len().min(AGENTS_PER_STEP);
        daemon::raise_open_files_limit(connections + RESERVED_FILES)
            .map_err(|error| format!("{error}; or raise --generators"))?;
        let nodes = setup.nodes.iter().map(|address| Ok((Address::parse(&address.to_string())?, AtomicU64::new(0))));
        let shared = Arc::new(Shared {
            nodes: nodes.collect::<Result<_, BoxError>>()?,
            svid_ttl: setup.svid_ttl,
            cluster_key_hash: setup.cluster_key_hash,
            trust_cache: TrustCache::new(&setup.trust_cache),
            counters: parking_lot::Mutex::default(),
            retrying: AtomicU64::new(0),
        });
        let mut agents = Vec::new();
        for index in indexes {
            agents.push(Arc::new(Agent::new(index, Arc::clone(&shared)).await?));
        }
        Ok(Self { setup, shared, agents, watched: Vec::new() })
    }

    async fn execute(&mut self, command: Command) -> Result<(), BoxError> {
        match command {
            Command::Enroll(tokens) => {
                let own = tokens.into_iter().filter_map(|(index, token)| Some(self.agent(index)?.enroll(token)));
                run_all(CONCURRENCY.div_ceil(self.setup.generators), own).await?;
            }
            Command::Connect(agents) => {
                for agent in agents.filter_map(|index| self.agent(index)) {
                    tokio::spawn(Arc::clone(agent).run());
                }
            }
            Command::StartWorkloads(agents) => {
                for agent in agents.filter_map(|index| self.agent(index)) {
                    for number in self.setup.entries_of(agent) {
                        tokio::spawn(Arc::clone(agent).run_workload(number));
                    }
                }
            }
            Command::ReportForgery(number) => {
                if let Some(agent) = self.agent(number % self.setup.agents) {
                    agent.report_forgery(number).await?;
                }
            }
            Command::NoteKill(node) => {
                self.shared.nodes.get(node).ok_or("there is no such node")?.1.fetch_add(1, SeqCst);
            }
            Command::Watch { agents, step, condition } => {
                let own = agents.step_by(step).filter_map(|index| self.agent(index));
                self.watched = own.map(|agent| (Arc::clone(agent), condition)).collect();
            }
            Command::Poll => {
                self.watched.retain(|(agent, condition)| !condition.holds(agent, self.setup.entries_of(agent).len()));
                return send_to_parent(&self.watched.len());
            }
            Command::Sample => {
                let counters = std::mem::take(&mut *self.shared.counters.lock());
                let policy_revision = self.agents.iter().map(|agent| agent.policy_revision()).max().unwrap_or(0);
                let retrying = self.shared.retrying.load(SeqCst);
                return send_to_parent(&Sample { counters, retrying, policy_revision, usage: Usage::now()? });
            }
        }
        send_to_parent(&())
    }

    /// Returns the agent with this index, if it belongs to this generator.
    fn agent(&self, index: usize) -> Option<&Arc<Agent>> {
        self.agents.get(index / self.setup.generators).filter(|agent| agent.index == index)
    }
}

impl Setup {
    fn entries_of(&self, agent: &Agent) -> std::iter::StepBy<Range<usize>> {
        (agent.index..self.entries).step_by(self.agents)
    }
}

impl Condition {
    fn holds(self, agent: &Agent, own_entries: usize) -> bool {
        match self {
            Self::Serves(more) => agent.is_connected() && agent.entry_count() >= own_entries as u64 + more,
            Self::HasReported => agent.has_reported(),
            Self::HasSvids => agent.svid_count() == own_entries,
            Self::HasPolicyAfter(revision) => agent.policy_revision() > revision,
            Self::IsBalanced => agent.is_balanced(),
        }
    }
}
