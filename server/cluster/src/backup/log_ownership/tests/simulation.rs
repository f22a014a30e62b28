//! Simulates an operator who copies destinations, clones disks, restores and recovers in any order (invariant 18).
//!
//! The state machine, the segments and a node's decisions are the real ones. Each cluster has one node, the destinations
//! are in memory, and a restore takes the state that was stored with the last segment.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use crypto::sign::P256Signer;
use state::{
    ClusterCommand, Command, Entry, GenerationMarker, KeyCommand, LogPosition, NewGeneration, NodeChange, NodeCommand,
    NodeInfo, Placement, Proposal, ProtectionCommand, State, WriterId,
};
use types::{Generation, KeyId, KeyName, NamespaceName, OperatorName, Principal, Revision, SpkiHash, limits};

use crate::backup::comparison::may_replace;
use crate::backup::liveness::{HEARTBEAT_INTERVAL, WATCH_DURATION};
use crate::backup::log_end::{Contradiction, LogEnd, LogObject};
use crate::backup::log_ownership::{Decision, LogOwnership};
use crate::backup::segment::{self, EntryRange, Header, Segment};
use crate::backup::tests::TestCluster;

const SEEDS: u64 = 150;
/// The search for a bug ends at the first seed that finds it.
const BUG_SEEDS_MAX: u64 = 5_000;
const ACTIONS: usize = 20;
/// The first is production's own.
const DESTINATIONS: usize = 3;

/// The removal of one rule, which the simulation must detect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Bug {
    AppendAfterEarlierGeneration,
    AppendAfterShorterLog,
    YieldToAnyLaterGeneration,
    YieldToClone,
    MarkerHalts,
    NoWatchAfterMove,
    NoWatchBeforeTakeover,
    RecoverWithoutComparison,
}

/// The data directory and the settings of a cluster's only node.
#[derive(Clone)]
struct Disk {
    state: State,
    /// The keys in the state that were acknowledged.
    acknowledged: BTreeSet<KeyId>,
    destination: usize,
    /// The host and the destination with which the node last wrote.
    last_run: Option<(usize, usize)>,
}

struct Host {
    disk: Disk,
    process: Option<(WriterId, LogOwnership)>,
    is_cut_off: bool,
}

#[derive(Clone, Default)]
struct Log {
    objects: BTreeMap<u64, Vec<u8>>,
    /// What a restore gives.
    restorable: Option<Disk>,
    /// Whether the operator took this log over on purpose, by force or from a cluster that was not writing.
    is_taken_over: bool,
}

struct World<'a> {
    signer: &'a P256Signer,
    bug: Option<Bug>,
    random: u64,
    now: Instant,
    hosts: Vec<Host>,
    logs: [Log; DESTINATIONS],
}

#[test]
fn copies_never_hurt_the_original() {
    let cluster = TestCluster::new();
    for seed in 1..=SEEDS {
        assert_eq!(World::new(&cluster, seed, None).run(), Ok(()), "seed {seed}");
    }
}

#[test]
fn simulation_of_copies_finds_each_removed_rule() {
    let cluster = TestCluster::new();
    for bug in [
        Bug::AppendAfterEarlierGeneration,
        Bug::AppendAfterShorterLog,
        Bug::YieldToAnyLaterGeneration,
        Bug::YieldToClone,
        Bug::MarkerHalts,
        Bug::NoWatchAfterMove,
        Bug::NoWatchBeforeTakeover,
        Bug::RecoverWithoutComparison,
    ] {
        let is_found = (1..=BUG_SEEDS_MAX).any(|seed| World::new(&cluster, seed, Some(bug)).run().is_err());
        assert!(is_found, "{bug:?} should break the invariant");
    }
}

impl<'a> World<'a> {
    fn new(cluster: &'a TestCluster, seed: u64, bug: Option<Bug>) -> Self {
        let disk = Disk { state: cluster.state.clone(), acknowledged: BTreeSet::new(), destination: 0, last_run: None };
        let hosts = vec![Host { disk, process: None, is_cut_off: false }];
        Self { signer: &cluster.signer, bug, random: seed, now: Instant::now(), hosts, logs: Default::default() }
    }

    fn run(mut self) -> Result<(), String> {
        self.start(0);
        self.heartbeat()?;
        for _ in 0..ACTIONS {
            let host = self.below(self.hosts.len());
            let destination = if self.below(2) == 0 { 0 } else { self.below(DESTINATIONS) };
            match self.below(16) {
                0 | 1 if self.logs[1].objects.is_empty() => {
                    self.logs[1] = Log { is_taken_over: false, ..self.logs[0].clone() };
                }
                2 if self.hosts.len() < 3 => self.add_host(self.hosts[host].disk.clone()),
                3 | 4 if self.hosts.len() < 3 => self.restore(destination)?,
                5 if self.hosts[host].process.is_none() => self.recover(host)?,
                6..=8 => {
                    self.hosts[host].disk.destination = destination;
                    self.start(host);
                }
                9 => self.start(host),
                10 => self.hosts[host].process = None,
                11 => self.hosts[host].is_cut_off ^= true,
                // Long enough for an abandoned marker to time out.
                12 => self.now += 40 * HEARTBEAT_INTERVAL,
                13 => self.watch()?,
                _ => {}
            }
            if self.below(4) > 0 {
                self.heartbeat()?;
            }
        }
        Ok(())
    }

    /// Returns the next random number (`SplitMix64`).
    fn next(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    fn below(&mut self, limit: usize) -> usize {
        (self.next() % limit as u64) as usize
    }

    fn add_host(&mut self, disk: Disk) {
        self.hosts.push(Host { disk, process: None, is_cut_off: false });
    }

    fn start(&mut self, host: usize) {
        let writer = WriterId(self.next());
        let disk = &mut self.hosts[host].disk;
        let has_moved = disk.last_run.is_some_and(|last| last != (host, disk.destination));
        let node = disk.state.nodes().next().expect("has a node").0;
        let placement = Placement { site: "a".to_owned(), destination_site: Some("b".to_owned()), seal_site: None };
        as_leader(&mut disk.state, NodeCommand::Update { node, change: NodeChange::Placement(placement) });
        let ownership = LogOwnership::new(has_moved && self.bug != Some(Bug::NoWatchAfterMove));
        self.hosts[host].process = Some((writer, ownership));
    }

    fn watch(&mut self) -> Result<(), String> {
        (0..WATCH_DURATION.as_secs() / HEARTBEAT_INTERVAL.as_secs()).try_for_each(|_| self.heartbeat())
    }

    /// Lets every running node take a step, starting with a random one.
    fn heartbeat(&mut self) -> Result<(), String> {
        self.now += HEARTBEAT_INTERVAL;
        let count = self.hosts.len();
        let first = self.below(count);
        (0..count).try_for_each(|offset| self.step((first + offset) % count))
    }

    fn step(&mut self, index: usize) -> Result<(), String> {
        let host = &self.hosts[index];
        let Some((writer, ownership)) = &host.process else { return Ok(()) };
        let writer = *writer;
        let was_serving = ownership.is_established();
        if host.is_cut_off {
            if was_serving && self.below(4) == 0 {
                self.create_key_that_sites_protect(index);
            }
            return Ok(());
        }
        let newest = self.newest(host.disk.destination);
        let end = self.with_bug(self.find_end(index), &host.disk.state, newest.as_ref());
        let now = self.now;
        let (_, ownership) = self.hosts[index].process.as_mut().expect("is running");
        match ownership.judge(end, newest.as_ref().map(|_| "path"), now) {
            Decision::Continue(end) => {
                self.check_append(index, was_serving, newest.map(|(_, header)| header))?;
                self.write_segment(index, writer, end);
            }
            Decision::Halt(_) => {
                self.check_halt(index, was_serving, &newest.expect("is the cause").1)?;
                self.hosts[index].process = None;
            }
            Decision::Watch | Decision::Refrain(_) => {}
        }
        Ok(())
    }

    fn find_end(&self, host: usize) -> Result<LogEnd, Contradiction> {
        let disk = &self.hosts[host].disk;
        let newest = self.logs[disk.destination].objects.last_key_value();
        LogEnd::find(&disk.state, newest.map(|(sequence, bytes)| (*sequence, bytes.clone())).as_slice())
    }

    fn newest(&self, destination: usize) -> Option<(LogObject, Header)> {
        let (sequence, bytes) = self.logs[destination].objects.last_key_value()?;
        let cluster = self.hosts[0].disk.state.cluster().expect("is initialized").id;
        let segment = Segment::parse(bytes, cluster, *sequence).expect("is valid");
        Some((LogObject { sequence: *sequence, sha256: segment.sha256 }, segment.header))
    }

    fn with_bug(
        &self,
        end: Result<LogEnd, Contradiction>,
        state: &State,
        newest: Option<&(LogObject, Header)>,
    ) -> Result<LogEnd, Contradiction> {
        let (Some(bug), Err(contradiction), Some((object, header))) = (self.bug, &end, newest) else { return end };
        let generation = header.generation;
        let is_shorter = state.protection().head.is_some_and(|head| object.sequence <= head.sequence);
        match (bug, contradiction) {
            (Bug::AppendAfterEarlierGeneration, _) if generation < state.generation() => Ok(LogEnd::Occupied(*object)),
            (Bug::AppendAfterShorterLog, _) if generation == state.generation() && is_shorter => {
                Ok(LogEnd::HeadMissing)
            }
            (Bug::YieldToAnyLaterGeneration, Contradiction::Forked(_)) if generation > state.generation() => {
                Err(Contradiction::Superseded(generation))
            }
            (Bug::MarkerHalts, Contradiction::Claimed(_)) => Err(Contradiction::Superseded(generation)),
            (Bug::YieldToClone, Contradiction::Continued) => Err(Contradiction::RolledBack),
            _ => end,
        }
    }

    /// Checks that a node takes the log from no cluster that is writing it, and leaves none of its keys behind.
    fn check_append(&self, index: usize, was_serving: bool, newest: Option<Header>) -> Result<(), String> {
        let disk = &self.hosts[index].disk;
        let Some(newest) = newest.filter(|header| header.entries.is_some()) else { return Ok(()) };
        let is_writing = |other: usize| {
            let host = &self.hosts[other];
            let is_serving = host.process.as_ref().is_some_and(|(_, ownership)| ownership.is_established());
            is_serving && !host.is_cut_off && host.disk.destination == disk.destination && self.find_end(other).is_ok()
        };
        if !was_serving && (0..self.hosts.len()).any(|other| other != index && is_writing(other)) {
            return Err("a node took the log of a cluster that was writing it".to_owned());
        }
        let stored = self.logs[disk.destination].restorable.as_ref().expect("has a segment");
        if newest.generation != disk.state.generation() || !disk.acknowledged.is_superset(&stored.acknowledged) {
            return Err("a node continued the log of another history".to_owned());
        }
        Ok(())
    }

    fn check_halt(&self, index: usize, was_serving: bool, newest: &Header) -> Result<(), String> {
        let disk = &self.hosts[index].disk;
        let log = &self.logs[disk.destination];
        let own_head = disk.state.protection().head.map(|head| head.position());
        let is_only_claimed = newest.entries.is_none() && newest.follows == own_head;
        if was_serving && (!log.is_taken_over || is_only_claimed) {
            return Err("a serving cluster halted without an intended takeover".to_owned());
        }
        let stored = log.restorable.as_ref().map(|stored| &stored.acknowledged);
        let lacks_keys = stored.is_none_or(|stored| !stored.is_superset(&disk.acknowledged));
        // A node that has never written a segment cannot tell a fork from a rollback.
        if own_head.is_some() && newest.entries.is_some() && lacks_keys {
            return Err("a cluster halted for a history that lacks its keys".to_owned());
        }
        Ok(())
    }

    fn create_key(&mut self, index: usize) {
        let number = self.next();
        let id = KeyId(u128::from(number).to_be_bytes());
        let command = Command::Key(KeyCommand::Create {
            namespace: NamespaceName::default_namespace(),
            name: KeyName::parse(&format!("key-{number}")).expect("is valid"),
            id,
            algorithm: kms::Algorithm::Aes256Gcm,
            settings: kms::KeySettings::with_rotation_period(None),
            material: kms::WrappedMaterial::symmetric(vec![9; 81]),
        });
        let disk = &mut self.hosts[index].disk;
        apply(&mut disk.state, Principal::Operator(OperatorName::parse("root").expect("is valid")), command);
        disk.acknowledged.insert(id);
    }

    fn create_key_that_sites_protect(&mut self, index: usize) {
        self.create_key(index);
        let state = &mut self.hosts[index].disk.state;
        let protected = Revision(state.index());
        as_leader(state, ProtectionCommand::Advance { stored: None, protected });
    }

    fn write_segment(&mut self, index: usize, writer: WriterId, end: LogEnd) {
        if self.below(2) == 0 {
            self.create_key(index);
        }
        let cut_id = writer.cut_id(self.next());
        let disk = &mut self.hosts[index].disk;
        let first_free = if let LogEnd::Occupied(last) = end { last.sequence + 1 } else { 1 };
        let sequence = disk.state.protection().next_sequence().unwrap_or(0).max(first_free);
        as_leader(&mut disk.state, ProtectionCommand::Cut { sequence, id: cut_id });
        let range = EntryRange { start_index: 0, end_index: disk.state.index(), cut_id, keys_sha256: [1; 32] };
        let header = Header { entries: Some(range), ..header(&disk.state, sequence) };
        let bytes = segment::sign(&header, &[], self.signer).expect("signs");
        let stored =
            state::StoredSegment { cut_id, sha256: crypto::hash::sha256(&bytes), keys_sha256: range.keys_sha256 };
        disk.last_run = Some((index, disk.destination));
        let log = &mut self.logs[disk.destination];
        log.objects.insert(sequence, bytes);
        log.restorable = Some(disk.clone());
        let advance = ProtectionCommand::Advance { stored: Some(stored), protected: Revision(range.end_index) };
        as_leader(&mut disk.state, advance);
    }

    /// Restores from a random destination, on a new host that has `destination`.
    fn restore(&mut self, destination: usize) -> Result<(), String> {
        let source = self.below(2);
        if !self.may_take_over(destination)? {
            return Ok(());
        }
        let Some(restored) = self.logs[source].restorable.clone() else { return Ok(()) };
        // The log in the host's own destination is applied too, if it continues the source.
        let last_cut = restored.state.log_history().ancestry.last().expect("has a cut");
        let continued = self.logs[destination].restorable.clone().filter(|own| own.state.descends_from(last_cut));
        let disk = self.open_generation(Disk { destination, ..continued.unwrap_or(restored) });
        self.add_host(disk);
        Ok(())
    }

    fn recover(&mut self, index: usize) -> Result<(), String> {
        let own = self.hosts[index].disk.clone();
        let destination = own.destination;
        if !self.may_take_over(destination)? {
            return Ok(());
        }
        let last_segment = self.newest(destination).and_then(|(_, header)| header.last_segment());
        let mut disk = own.clone();
        if last_segment.is_some_and(|last| !own.state.descends_from(last)) {
            disk = Disk { destination, ..self.logs[destination].restorable.clone().expect("has a segment") };
            let has_own_changes = !disk.acknowledged.is_superset(&own.acknowledged);
            if !may_replace(&own.state, &disk.state, has_own_changes) && self.bug != Some(Bug::RecoverWithoutComparison)
            {
                return Ok(());
            }
        }
        if !disk.acknowledged.is_superset(&own.acknowledged) {
            return Err("a recovery discarded keys".to_owned());
        }
        self.hosts[index].disk = self.open_generation(disk);
        Ok(())
    }

    /// Watches a log unless the operator passes `--force`, and returns whether the command goes ahead.
    fn may_take_over(&mut self, destination: usize) -> Result<bool, String> {
        if self.below(3) > 0 {
            if self.bug == Some(Bug::NoWatchBeforeTakeover) {
                return Ok(true);
            }
            let before = self.logs[destination].objects.len();
            self.watch()?;
            if self.logs[destination].objects.len() > before {
                return Ok(false);
            }
        }
        self.logs[destination].is_taken_over = true;
        Ok(true)
    }

    /// Starts the next generation from `disk`, with a marker unless its destination is empty.
    fn open_generation(&mut self, mut disk: Disk) -> Disk {
        let newest = self.newest(disk.destination);
        let latest = newest.as_ref().map_or(Generation::NONE, |(_, header)| header.generation);
        let generation = disk.state.next_generation(latest).expect("is in range");
        let writer = WriterId(self.next());
        let marker = newest.map(|(last, previous)| {
            let sequence = disk.state.protection().next_sequence().unwrap_or(0).max(last.sequence + 1);
            let position = LogPosition { writer, sequence, index: disk.state.index() };
            let ancestry = disk.state.log_history().ancestry.branched_at(position);
            let header =
                Header { generation, ancestry, follows: previous.last_segment(), ..header(&disk.state, sequence) };
            let bytes = segment::sign(&header, &[], self.signer).expect("signs");
            let sha256 = crypto::hash::sha256(&bytes);
            self.logs[disk.destination].objects.insert(sequence, bytes);
            GenerationMarker { writer, sequence, sha256, abandons_changes: false }
        });
        let info = disk.state.nodes().next().expect("has a node").1.info.clone();
        let new = NewGeneration {
            generation,
            backup_hash: None,
            info: NodeInfo { spki: SpkiHash(crypto::hash::sha256(&writer.0.to_be_bytes())), ..info },
            compromised: false,
            quarantine: None,
            replayed_count: 0,
            audit_copies: Vec::new(),
            marker,
        };
        apply(&mut disk.state, Principal::LocalAdmin, ClusterCommand::OpenGeneration(new).into());
        Disk { last_run: None, ..disk }
    }
}

/// Returns a header without entries.
pub(super) fn header(state: &State, sequence: u64) -> Header {
    let cluster = state.cluster().expect("is initialized");
    Header {
        cluster_id: cluster.id.0,
        generation: cluster.generation,
        sequence,
        cluster_spki: cluster.spki.clone(),
        previous_sha256: [0; 32],
        time_ms: state.time(),
        entries: None,
        ancestry: state.log_history().ancestry,
        follows: None,
    }
}

pub(super) fn as_leader(state: &mut State, command: impl Into<Command>) {
    let leader = state.nodes().next().expect("has a node").0;
    apply(state, Principal::Node(leader), command.into());
}

pub(super) fn apply(state: &mut State, actor: Principal, command: Command) {
    let expires = state.time().after(limits::DECISION_TTL);
    let preconditions = matches!(actor, Principal::Operator(_)).then(|| state.preconditions(&command, expires));
    let proposal = Proposal { preconditions, ..Proposal::new(actor, state.time(), command) };
    state.apply(&Entry { index: state.index() + 1, proposal }).reply.expect("applies");
}
