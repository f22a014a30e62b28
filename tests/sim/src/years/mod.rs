//! Simulates ten years with wrong clocks, paused machines and downtime (`docs/spec/time.md`). After each fault, service
//! must return by itself. The checks use true time, which only the simulation knows.
//!
//! The state machine is the real one. Raft, authentication, readiness and the controllers are simulated. Time passes in
//! large steps, and at the nodes' real pace only around a fault.

mod clients;
mod cluster;
mod faults;

use ca::AuthorityState;
use state::limits::SVID_TTL_DEFAULT;
use state::{State, write_snapshot};
use types::limits::{BUNDLE_ROOTS_MAX, CLOCK_SKEW_MAX};
use types::{Millis, NodeId};

use self::clients::{Clients, daily_key_versions};
use self::cluster::{Cluster, Node};
use crate::certificates::START_TIME;
use crate::rng::Rng;
use crate::sites;

type CheckResult = Result<(), String>;

const SECOND: Millis = Millis::from_secs(1);
const MINUTE: Millis = Millis::from_secs(60);
const HOUR: Millis = Millis::from_hours(1);
const DAY: Millis = Millis::from_days(1);
const RUN_LENGTH: Millis = Millis::from_days(3_653);

/// A long step is shorter than the warning before an admin's expiry, and than the life of any credential in use.
const LONG_STEP: Millis = Millis::from_days(28);
/// Enough for every waiting period to run twice, and for the tombstones to be removed after that.
const LAST_QUIET_PERIOD: Millis = Millis::from_days(365);
/// The steps in which service must return. With an election, they add up to less than a minute.
const RECOVERY_STEPS_SECS: [u64; 4] = [1, 1, 25, 28];
/// Days after a fault that are simulated one by one. Every authority from before has run out by their end.
const DAYS_AFTER_FAULT: u64 = 9;
/// After a fault with less downtime than this, the admin has no credential to replace.
const HARMLESS_DOWNTIME: Millis = Millis::from_days(15);
/// Largest size of the state without key versions, for each voter and for the rest.
const BYTES_PER_VOTER_MAX: usize = 14_000;
const OTHER_BYTES_MAX: usize = 50_000;
/// The number of the table of key versions in a snapshot.
const KEY_VERSIONS: u8 = 12;
/// How much of the trace a failure shows.
const FAILURE_LINES: usize = 80;

/// A deliberate bug, which the simulation must detect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bug {
    /// The leader advances running time by its wall clock.
    WallClockCountsAsRunningTime,
    /// A node compares a credential's deadline only with wall time.
    ExpiryIgnoresRunningTime,
    /// A node reports no clock that is behind wall time.
    WallTimeNeverGoesBack,
    /// A node that has an authority from the future generates no other.
    FutureAuthorityIsNotReplaced,
}

/// How time passes between faults.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Pace {
    /// The controllers and the clients act every day, and there are faults every few months.
    Daily,
    /// There are faults every two years or so. In between, they act every four weeks, and authorities rotate rarely.
    Fast,
}

/// What a run did. Tests use it to check that the simulation exercised each feature.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RunStats {
    /// Clock errors, pauses and downtimes.
    pub faults: u64,
    /// Renewals of the admin's credential after a warning.
    pub admin_renewals: u64,
    /// Credentials that the admin or the holders of a seal replaced, because they expired in a long downtime.
    pub replacements: u64,
    /// Keys that were destroyed after their waiting period.
    pub destructions: u64,
    /// The largest size of the state after a fault, without key versions.
    pub bytes_max: usize,
    /// What happened, as lines that start with the true time.
    pub trace: Vec<String>,
}

/// Runs ten years with the given seed, and with a deliberate bug if there is one. The seed also selects the number of
/// voters.
///
/// # Errors
/// Returns the end of the trace, the failed check, and the command that replays the run.
pub fn run(seed: u64, pace: Pace, bug: Option<Bug>) -> Result<RunStats, String> {
    let mut scenario = Scenario::new(seed, pace, bug)?;
    let result = scenario.run();
    let Scenario { cluster: Cluster { now, state, trace, .. }, stats, .. } = scenario;
    let Err(error) = result else { return Ok(RunStats { trace, ..stats }) };
    let last_lines = trace.get(trace.len().saturating_sub(FAILURE_LINES)..).unwrap_or_default().join("\n");
    let pace = if pace == Pace::Daily { "DAILY=1 " } else { "" };
    Err(format!(
        "{last_lines}\nseed {seed}, at {now} and wall time {}: {error}\n\
         replay: {pace}SEED={seed} SEEDS=1 make test CRATE=tests/sim TEST=service_returns",
        state.time()
    ))
}

struct Scenario {
    rng: Rng,
    pace: Pace,
    cluster: Cluster,
    clients: Clients,
    stats: RunStats,
}

impl Scenario {
    fn new(seed: u64, pace: Pace, bug: Option<Bug>) -> Result<Self, String> {
        let mut rng = Rng::new(seed);
        let voters = match seed % 5 {
            0 | 2 => 1,
            4 => 5,
            _ => 3,
        };
        let state = sites::join_nodes(&mut rng, (2..=voters).map(|id| (NodeId(id), true)))?;
        let mut cluster = Cluster::new(state, Rng::new(rng.next_u64()), bug);
        cluster.run_for(SECOND)?;
        let clients = Clients::new(&mut cluster, Rng::new(rng.next_u64()))?;
        Ok(Self { rng, pace, cluster, clients, stats: RunStats::default() })
    }

    fn run(&mut self) -> CheckResult {
        self.work(true)?;
        let longest_quiet = Millis::from_days(if self.pace == Pace::Daily { 240 } else { 1_400 });
        while self.cluster.now.after(LAST_QUIET_PERIOD) < START_TIME.after(RUN_LENGTH) {
            // The faults meet the authorities at a random point of their rotation.
            self.run_healthy(SECOND)?;
            for _ in 0..self.rng.below(3) {
                let duration = self.duration(&[HOUR, Millis::from_hours(60)]);
                self.run_healthy(duration)?;
            }
            for _ in 0..=self.rng.below(3) {
                self.clients.revoke_and_destroy(&mut self.cluster)?;
                let downtime = self.cluster.downtime;
                self.stats.faults += 1;
                self.inject_fault()?;
                self.recover(Millis(self.cluster.downtime.0 - downtime.0))?;
            }
            self.check_following_days()?;
            let quiet = self.duration(&[longest_quiet]);
            self.run_quietly(
                quiet.min(START_TIME.after(RUN_LENGTH).before(LAST_QUIET_PERIOD).since(self.cluster.now)),
            )?;
        }
        self.run_quietly(LAST_QUIET_PERIOD)?;
        self.clients.check_cleaned_up(&self.cluster)?;
        self.cluster.state.check()
    }

    /// Checks that service returns within a minute, now that a majority runs with right clocks. Then repairs the rest.
    fn recover(&mut self, downtime: Millis) -> CheckResult {
        let mut result = Ok(());
        for seconds in RECOVERY_STEPS_SECS {
            self.cluster.run_for(Millis::from_secs(seconds))?;
            result = self.check_time();
            if result.is_err() {
                continue;
            }
            self.clients.check_nothing_shortened(&self.cluster)?;
            if downtime >= HARMLESS_DOWNTIME {
                self.stats.replacements += self.clients.replace_expired(&mut self.cluster)?;
            }
            self.clients.check_in_service(&self.cluster)?;
            self.work(true)?;
            result = self.check_authorities();
            if result.is_ok() {
                break;
            }
        }
        result.map_err(|error| format!("a minute after the fault, {error}"))?;
        self.repair_all();
        self.run_healthy(SECOND)
    }

    /// Checks that the daily key rotates, and that the state does not grow with time or with faults.
    fn check_following_days(&mut self) -> CheckResult {
        let before = daily_key_versions(&self.cluster.state);
        (0..DAYS_AFTER_FAULT).try_for_each(|_| self.run_healthy(DAY))?;
        let Cluster { now, state, forward_jumps, nodes, .. } = &self.cluster;
        let versions = daily_key_versions(state);
        let rotations = versions - before;
        ensure!(
            rotations >= DAYS_AFTER_FAULT - 1,
            "the daily key rotated {rotations} times in {DAYS_AFTER_FAULT} days"
        );
        let days = now.since(START_TIME).0 / DAY.0;
        ensure!(versions <= 1 + days + forward_jumps, "the daily key has {versions} versions after {days} days");
        let has_future_root = state.authorities().any(|row| row.is_in_bundle() && row.not_before() > *now);
        ensure!(!has_future_root, "a root from the future is still in the bundle");
        let bytes = bytes_without_key_versions(state)?;
        self.stats.bytes_max = self.stats.bytes_max.max(bytes);
        ensure!(bytes <= OTHER_BYTES_MAX + BYTES_PER_VOTER_MAX * nodes.len(), "the state has grown to {bytes} bytes");
        Ok(())
    }

    fn run_quietly(&mut self, duration: Millis) -> CheckResult {
        let end = self.cluster.now.after(duration);
        while self.cluster.now < end {
            if self.pace == Pace::Daily {
                self.run_healthy(DAY)?;
            } else {
                self.step_in_service(LONG_STEP)?;
                self.work(self.clients.is_agent_due(&self.cluster))?;
            }
        }
        Ok(())
    }

    /// Takes one step without any fault, after which every voter must sign.
    fn run_healthy(&mut self, duration: Millis) -> CheckResult {
        let all_sign =
            |cluster: &Cluster| cluster.nodes.iter().all(|node| cluster.has_authority(node, AuthorityState::Active));
        self.step_in_service(duration)?;
        self.work(true)?;
        // While one voter signs, another's new root must be in the bundle for the life of an SVID. In a full bundle, it
        // first waits as long for a place.
        for _ in 0..2 {
            if all_sign(&self.cluster) {
                break;
            }
            self.step_in_service(SVID_TTL_DEFAULT)?;
            self.work(true)?;
        }
        ensure!(all_sign(&self.cluster), "a voter has no active authority that is valid");
        Ok(())
    }

    fn step_in_service(&mut self, duration: Millis) -> CheckResult {
        if self.rng.chance(5) {
            self.cluster.elect();
        }
        self.cluster.run_for(duration)?;
        self.check_time()?;
        self.clients.check_in_service(&self.cluster)?;
        self.clients.check_nothing_shortened(&self.cluster)
    }

    /// Lets the controllers and the clients act, and checks what must hold even while clocks are wrong.
    fn work(&mut self, with_authorities: bool) -> CheckResult {
        // This comes first, because a login prunes the expired ones.
        self.clients.check_nothing_extended(&self.cluster)?;
        self.cluster.run_controllers(with_authorities)?;
        if self.cluster.ready_nodes().next().is_some() {
            self.clients.work(&mut self.cluster, &mut self.stats)?;
        }
        // An activation may wait for the agent, and lead to another new root.
        while with_authorities && self.clients.acknowledge_bundle(&mut self.cluster)? {
            self.cluster.run_controllers(true)?;
        }
        self.cluster.sign_svids();
        self.clients.check_destructions(&self.cluster, &mut self.stats)
    }

    /// Checks that wall time is right, and that exactly the nodes whose clocks are right serve.
    fn check_time(&self) -> CheckResult {
        let cluster = &self.cluster;
        let error = Millis(cluster.state.time().0.abs_diff(cluster.now.0));
        ensure!(error <= CLOCK_SKEW_MAX, "wall time is wrong by {error}");
        for node in cluster.nodes.iter().filter(|node| node.is_on()) {
            let error = Millis(node.clock_error.unsigned_abs());
            ensure!(error > Millis::ZERO || cluster.is_ready(node), "{} has the right time, but is not ready", node.id);
            ensure!(error <= MINUTE || !cluster.is_ready(node), "{} is ready, but its clock is wrong", node.id);
        }
        Ok(())
    }

    /// Checks that SVIDs are signed, and that a ready voter that does not sign yet has published its next root
    /// if the bundle has space.
    fn check_authorities(&self) -> CheckResult {
        let cluster = &self.cluster;
        let signs = |node: &Node| cluster.has_authority(node, AuthorityState::Active);
        ensure!(cluster.ready_nodes().any(signs), "no ready voter can sign");
        let has_space = cluster.state.authorities().filter(|row| row.is_in_bundle()).count() < BUNDLE_ROOTS_MAX;
        for node in cluster.ready_nodes().filter(|_| has_space) {
            let has_valid = signs(node) || cluster.has_authority(node, AuthorityState::Published);
            ensure!(has_valid, "{} has no authority that is valid", node.id);
        }
        Ok(())
    }

    /// Returns a random duration that is shorter than one of these, chosen at random.
    fn duration(&mut self, longest: &[Millis]) -> Millis {
        let longest = *self.rng.pick(longest);
        Millis(1 + self.rng.below(longest.0))
    }
}

/// Returns the size of all rows of a snapshot (`docs/spec/state.md` §7) except key versions, which are never deleted.
fn bytes_without_key_versions(state: &State) -> Result<usize, String> {
    const MAGIC_BYTES: usize = 8;
    let mut bytes = Vec::new();
    let result = write_snapshot(state, &mut |chunk| {
        bytes.extend_from_slice(chunk);
        Ok(())
    });
    result.map_err(|error| error.to_string())?;
    let mut rest = bytes.get(MAGIC_BYTES..).unwrap_or_default();
    let mut total = 0;
    while let Some((length, after)) = rest.split_first_chunk::<4>().filter(|(length, _)| **length != [0; 4]) {
        let (row, after) = after.split_at(u32::from_be_bytes(*length) as usize);
        total += if row.first() == Some(&KEY_VERSIONS) { 0 } else { row.len() };
        rest = after;
    }
    Ok(total)
}
