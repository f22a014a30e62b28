//! The simulated cluster: one log, several replicas that apply it, and fault injection.

use std::collections::{BTreeMap, VecDeque};

use state::{Command, Entry, Outcome, Proposal, State, codec, read_snapshot, write_snapshot};
use types::{Millis, Time};

use crate::certificates::START_TIME;
use crate::model::Model;
use crate::propose;
use crate::rng::Rng;

const REPLICAS: usize = 3;

/// Event counts of a run. Tests use them to check that the simulation exercised each feature.
#[derive(Clone, Copy, Debug, Default)]
pub struct RunStats {
    /// Entries applied for the first time.
    pub entries: u64,
    /// Entries that were accepted.
    pub accepted: u64,
    /// Entries that were refused because their preconditions were stale.
    pub stale: u64,
    /// Entries that were answered from an idempotency record.
    pub repeated: u64,
    /// Versions created by scheduled rotation.
    pub scheduled_rotations: u64,
    /// Versions created by count-based rotation.
    pub count_rotations: u64,
    /// Lease requests refused because of a usage limit.
    pub exhausted: u64,
    /// Completed root key rotations.
    pub root_rotations: u64,
    /// Keys, versions and namespaces destroyed after their waiting period.
    pub destroyed: u64,
    /// Keys, versions and namespaces restored during their waiting period.
    pub restored: u64,
    /// Pre-active versions that were activated.
    pub activated: u64,
    /// Automated responses that were recorded or widened.
    pub responses: u64,
    /// Replica restarts, from a snapshot or from an empty state.
    pub crashes: u64,
}

/// Result of the first replica to apply an entry. All other replicas must get the same result.
struct ExpectedResult {
    hash: [u8; 32],
    outcome: Outcome,
}

struct Replica {
    state: State,
    /// Number of log entries applied.
    applied: usize,
    /// Latest snapshot and the number of log entries it covers.
    snapshot: Option<(Vec<u8>, usize)>,
}

/// All state of one simulation run.
pub struct World {
    pub(crate) rng: Rng,
    /// Encoded entries, as in the real log.
    log: Vec<Vec<u8>>,
    expected_results: Vec<ExpectedResult>,
    replicas: Vec<Replica>,
    model: Model,
    stats: RunStats,
    /// True time. Simulated nodes only see it through their skewed clocks.
    pub(crate) now: Time,
    /// True time at the last node report.
    pub(crate) reported: Time,
    /// Identifies the leader's process.
    pub(crate) leader: u64,
    /// Offset of each node's clock from true time, in milliseconds.
    pub(crate) skews: [i64; 8],
    /// Size and root hash of each node's local audit log, which may be ahead of any replica's state.
    pub(crate) audit_heads: BTreeMap<u64, (u64, [u8; 32])>,
    /// Recent proposals, kept for retries.
    pub(crate) recent: VecDeque<Proposal>,
    next_index: u64,
}

impl World {
    /// Creates a simulation with an empty log.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let replicas = (0..REPLICAS).map(|_| Replica { state: State::new(), applied: 0, snapshot: None }).collect();
        let skews = std::array::from_fn(|_| i64::try_from(rng.below(20_000)).unwrap_or(0) - 10_000);
        Self {
            rng,
            log: Vec::new(),
            expected_results: Vec::new(),
            replicas,
            model: Model::new(),
            stats: RunStats::default(),
            now: START_TIME,
            reported: START_TIME,
            leader: 0,
            skews,
            audit_heads: BTreeMap::new(),
            recent: VecDeque::new(),
            next_index: 1,
        }
    }

    /// Generates `steps` proposals, then lets every replica catch up.
    pub(crate) fn run(mut self, steps: usize) -> Result<RunStats, String> {
        for step in 0..steps {
            self.advance_time();
            let view = self.rng.index(REPLICAS);
            let view = self.view(view);
            let proposal = if step == 0 { propose::init(&mut self) } else { propose::next(&mut self, &view) };
            self.append(proposal);
            for _ in 0..REPLICAS {
                let replica = self.rng.index(REPLICAS);
                self.inject_fault(replica)?;
                let max_entries = self.rng.below(4);
                self.advance(replica, usize::try_from(max_entries).unwrap_or(0))?;
            }
        }
        for replica in 0..REPLICAS {
            self.advance(replica, usize::MAX)?;
        }
        // The replicas were equal at every index, so checking one is enough.
        if let Some(replica) = self.replicas.first() {
            replica.state.check()?;
            self.model.check_state(&replica.state)?;
        }
        Ok(self.stats)
    }

    /// Generates `steps` proposals and returns a short log of some of them. It keeps a few entries for each combination
    /// of command, action, outcome and detail fields in the audit record.
    #[must_use]
    pub fn varied_log(mut self, steps: usize) -> Vec<Entry> {
        let mut state = State::new();
        let mut log = Vec::new();
        let mut counts = BTreeMap::new();
        for step in 0..steps {
            let clocks = (self.now, self.reported, self.skews);
            self.advance_time();
            let proposal = if step == 0 { propose::init(&mut self) } else { propose::next(&mut self, &state) };
            let entry = Entry { index: state.index() + 1, proposal };
            let mut next = state.clone();
            let outcome = next.apply(&entry);
            let event =
                outcome.record.and_then(|leaf| audit::Record::from_leaf(&leaf.bytes).ok()).map(|record| record.event);
            let shape = event.map(|event| {
                (event.action, event.outcome, event.detail.iter().map(|(name, _)| name.to_string()).collect::<Vec<_>>())
            });
            // Node reports have no audit record, and many are needed to advance time.
            let limit = match (&shape, outcome.reply) {
                (_, Err(_)) => 1,
                (Some(_), Ok(_)) => 3,
                (None, Ok(_)) => 40,
            };
            let count = counts.entry((command_name(&entry.proposal.command), shape)).or_insert(0);
            if *count < limit {
                *count += 1;
                state = next;
                log.push(entry);
            } else {
                (self.now, self.reported, self.skews) = clocks;
            }
        }
        log
    }

    /// Returns the skewed clock of a node.
    pub(crate) fn clock(&self, node: u64) -> Time {
        let skew = usize::try_from(node).ok().and_then(|node| self.skews.get(node)).copied().unwrap_or(0);
        Time(self.now.0.saturating_add_signed(skew))
    }

    fn view(&self, replica: usize) -> State {
        self.replicas.get(replica).map_or_else(State::new, |replica| replica.state.clone())
    }

    fn advance_time(&mut self) {
        let elapsed = match self.rng.below(20) {
            0 => Millis::from_hours(self.rng.below(8)),
            1..=4 => Millis::from_secs(self.rng.below(900)),
            _ => Millis(self.rng.below(2_000)),
        };
        self.now = self.now.after(elapsed);
        // The time between two leaders is downtime.
        self.leader += u64::from(self.rng.chance(2));
        if self.rng.chance(3) {
            // Move one clock to within an hour of true time, or correct it to within a second.
            let node = self.rng.index(self.skews.len());
            let width = if self.rng.chance(50) { 7_200_000 } else { 2_000 };
            // Occasionally shift all clocks by up to two days or so, as a bad time source would.
            if self.rng.chance(10) {
                let shift = i64::try_from(self.rng.below(400_000_000)).unwrap_or(0) - 200_000_000;
                self.skews = self.skews.map(|skew| skew.saturating_add(shift));
            }
            let jump = i64::try_from(self.rng.below(width)).unwrap_or(0) - i64::try_from(width / 2).unwrap_or(0);
            if let Some(skew) = self.skews.get_mut(node) {
                *skew = jump;
            }
        }
    }

    fn append(&mut self, proposal: Proposal) {
        self.recent.push_back(proposal.clone());
        if self.recent.len() > 24 {
            self.recent.pop_front();
        }
        // Elections and membership changes consume log indexes that `apply` never sees.
        self.next_index += if self.rng.chance(5) { 2 } else { 1 };
        let entry = Entry { index: self.next_index, proposal };
        self.log.push(codec::encode(&entry));
    }

    /// Randomly makes a replica take a snapshot, crash, or install a peer's snapshot.
    fn inject_fault(&mut self, number: usize) -> Result<(), String> {
        let peer = self.rng.index(REPLICAS);
        match self.rng.below(40) {
            0..=1 => self.take_snapshot(number),
            2 => {
                self.stats.crashes += 1;
                let Some(replica) = self.replicas.get_mut(number) else { return Ok(()) };
                let (state, applied) = load_snapshot(replica.snapshot.as_ref())?;
                replica.state = state;
                replica.applied = applied;
                Ok(())
            }
            3 => {
                let snapshot = self.replicas.get(peer).and_then(|peer| peer.snapshot.clone());
                let Some(replica) = self.replicas.get_mut(number) else { return Ok(()) };
                if snapshot.as_ref().is_some_and(|(_, applied)| *applied > replica.applied) {
                    (replica.state, replica.applied) = load_snapshot(snapshot.as_ref())?;
                    replica.snapshot = snapshot;
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn take_snapshot(&mut self, number: usize) -> Result<(), String> {
        let Some(replica) = self.replicas.get_mut(number) else { return Ok(()) };
        let mut bytes = Vec::new();
        let result = write_snapshot(&replica.state, &mut |chunk| {
            bytes.extend_from_slice(chunk);
            Ok(())
        });
        result.map_err(|error| error.to_string())?;
        replica.snapshot = Some((bytes, replica.applied));
        Ok(())
    }

    /// Applies up to `max_entries` log entries on a replica.
    fn advance(&mut self, number: usize, max_entries: usize) -> Result<(), String> {
        for _ in 0..max_entries {
            let Some(replica) = self.replicas.get_mut(number) else { return Ok(()) };
            let Some(bytes) = self.log.get(replica.applied) else { return Ok(()) };
            let entry: Entry = codec::decode(bytes).map_err(|error| error.to_string())?;
            let before = replica.state.clone();
            let outcome = replica.state.apply(&entry);
            let hash = replica.state.hash();
            match self.expected_results.get(replica.applied) {
                Some(expected) if expected.hash != hash => {
                    return Err(format!("replicas differ after entry {}: {:?}", entry.index, entry.proposal.command));
                }
                Some(expected) if expected.outcome != outcome => {
                    return Err(format!("replicas have different outcomes for entry {}", entry.index));
                }
                Some(_) => {}
                None => {
                    self.model
                        .check_entry(&before, &entry, &outcome, &replica.state)
                        .map_err(|what| format!("entry {}: {what}\n{entry:?}\n{:?}", entry.index, outcome.reply))?;
                    if self.rng.chance(1) {
                        replica.state.check()?;
                    }
                    self.model.update_stats(&entry, &outcome, &mut self.stats);
                    self.expected_results.push(ExpectedResult { hash, outcome });
                }
            }
            replica.applied += 1;
        }
        Ok(())
    }
}

/// Returns the names of a command's subject and variant, such as `Role.Prune`.
#[must_use]
pub fn command_name(command: &Command) -> String {
    format!("{command:?}").split(|c: char| !c.is_ascii_alphanumeric()).take(2).collect::<Vec<_>>().join(".")
}

/// Returns the state and applied entry count of a replica that starts from `snapshot`.
fn load_snapshot(snapshot: Option<&(Vec<u8>, usize)>) -> Result<(State, usize), String> {
    match snapshot {
        Some((bytes, applied)) => {
            let state = read_snapshot(&mut bytes.as_slice()).map_err(|error| error.to_string())?;
            Ok((state, *applied))
        }
        None => Ok((State::new(), 0)),
    }
}
