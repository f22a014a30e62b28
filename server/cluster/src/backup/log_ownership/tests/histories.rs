//! Tests of how a state compares with a log that restores and other clusters have continued.

use crypto::sign::P256Signer;
use state::{
    ClusterCommand, Command, GenerationMarker, KeyCommand, LogPosition, NewGeneration, NodeInfo, ProtectionCommand,
    State, StoredSegment, WriterId,
};
use types::{Generation, KeyId, KeyName, NamespaceName, OperatorName, Principal, Revision, SpkiHash};

use super::simulation::{apply, as_leader, header};
use crate::backup::comparison::may_replace;
use crate::backup::destination::Destination;
use crate::backup::log_end::{Contradiction, LogEnd};
use crate::backup::log_store::LogStore;
use crate::backup::replay::{Replay, ReplayOptions, ReplayReport};
use crate::backup::segment::{self, EntryRange, Header};
use crate::backup::tests::TestCluster;

/// A backup log in memory.
#[derive(Clone)]
struct Log<'a> {
    signer: &'a P256Signer,
    objects: Vec<(u64, Vec<u8>)>,
    last_segment: Option<LogPosition>,
    generation: Generation,
}

impl<'a> Log<'a> {
    /// Returns a log with one segment, and the state that has written it as writer 1.
    fn start(cluster: &'a TestCluster) -> (Self, State) {
        let mut log =
            Self { signer: &cluster.signer, objects: Vec::new(), last_segment: None, generation: Generation::FIRST };
        let mut state = cluster.state.clone();
        log.write(&mut state, 1);
        (log, state)
    }

    fn next_sequence(&self) -> u64 {
        self.objects.len() as u64 + 1
    }

    /// Adds an object, and returns its hash.
    fn push(&mut self, header: &Header) -> [u8; 32] {
        let bytes = segment::sign(header, &[], self.signer).expect("signs");
        let sha256 = crypto::hash::sha256(&bytes);
        self.objects.push((header.sequence, bytes));
        self.last_segment = header.last_segment();
        sha256
    }

    /// Writes the next segment of `state`.
    fn write(&mut self, state: &mut State, writer: u64) {
        let sequence = self.next_sequence();
        let cut_id = WriterId(writer).cut_id(sequence);
        as_leader(state, ProtectionCommand::Cut { sequence, id: cut_id });
        let range = EntryRange { start_index: 0, end_index: state.index(), cut_id, keys_sha256: [1; 32] };
        let sha256 = self.push(&Header { entries: Some(range), ..header(state, sequence) });
        let stored = Some(StoredSegment { cut_id, sha256, keys_sha256: range.keys_sha256 });
        as_leader(state, ProtectionCommand::Advance { stored, protected: Revision(range.end_index) });
    }

    /// Takes the log over, and returns the next generation of `state`.
    fn restore(&mut self, state: &State) -> State {
        let sequence = self.next_sequence();
        let writer = WriterId(1_000 + sequence);
        let generation = state.next_generation(self.generation).expect("is in range");
        self.generation = generation;
        let ancestry = state.log_history().ancestry.branched_at(LogPosition { writer, sequence, index: state.index() });
        let marker = Header { generation, ancestry, follows: self.last_segment, ..header(state, sequence) };
        let sha256 = self.push(&marker);
        let info = state.nodes().next().expect("has a node").1.info.clone();
        let new = NewGeneration {
            generation,
            backup_hash: None,
            info: NodeInfo { spki: SpkiHash(sha256), ..info },
            compromised: false,
            quarantine: None,
            replayed_count: 0,
            audit_copies: Vec::new(),
            marker: Some(GenerationMarker { writer, sequence, sha256, abandons_changes: false }),
        };
        let mut restored = state.clone();
        apply(&mut restored, Principal::LocalAdmin, ClusterCommand::OpenGeneration(new).into());
        restored
    }

    /// Returns what `state` finds in the objects that `LogStore::read_end` would return.
    fn contradiction(&self, state: &State) -> Option<Contradiction> {
        let head = state.protection().head.map_or(0, |head| head.sequence);
        let newest = self.objects.len() as u64;
        let mut objects = self.objects.clone();
        objects.retain(|(sequence, _)| [head + 1, head + 2, newest].contains(sequence));
        LogEnd::find(state, &objects).err()
    }
}

fn create_key(state: &mut State) {
    let command = Command::Key(KeyCommand::Create {
        namespace: NamespaceName::default_namespace(),
        name: KeyName::parse("payroll").expect("is valid"),
        id: KeyId([9; 16]),
        algorithm: kms::Algorithm::Aes256Gcm,
        settings: kms::KeySettings::with_rotation_period(None),
        material: kms::WrappedMaterial::symmetric(vec![9; 81]),
    });
    apply(state, Principal::Operator(OperatorName::parse("root").expect("is valid")), command);
}

#[test]
fn restore_to_an_earlier_time_supersedes_the_old_cluster() {
    let cluster = TestCluster::new();
    let (mut log, mut old) = Log::start(&cluster);
    let earlier = old.clone();
    log.write(&mut old, 1);
    let mut restored = log.restore(&earlier);
    assert!(matches!(log.contradiction(&old), Some(Contradiction::Claimed(_))));
    for _ in 0..3 {
        log.write(&mut restored, 2);
        assert_eq!(log.contradiction(&old), Some(Contradiction::Superseded(restored.generation())));
    }
}

#[test]
fn only_the_last_of_repeated_restores_serves() {
    let cluster = TestCluster::new();
    let (mut log, old) = Log::start(&cluster);
    let first = log.restore(&old);
    let mut second = log.restore(&old);
    assert_eq!(log.contradiction(&second), None);
    log.write(&mut second, 2);
    assert_eq!(log.contradiction(&first), Some(Contradiction::Superseded(second.generation())));
}

#[test]
fn restore_that_starts_too_late_yields_to_the_old_cluster() {
    let cluster = TestCluster::new();
    let (mut log, mut old) = Log::start(&cluster);
    let earlier_copy = log.clone();
    let restored = log.restore(&old);
    assert_eq!(earlier_copy.contradiction(&restored), Some(Contradiction::Forked(Generation::FIRST)));
    log.write(&mut old, 1);
    assert_eq!(log.contradiction(&restored), Some(Contradiction::TakenBack));
}

#[test]
fn disk_from_before_the_first_segment_counts_as_rolled_back() {
    let cluster = TestCluster::new();
    let (log, _) = Log::start(&cluster);
    assert_eq!(log.contradiction(&cluster.state), Some(Contradiction::Continued));
}

#[test]
fn key_from_a_time_without_a_destination_is_not_in_the_old_log() {
    let cluster = TestCluster::new();
    let (mut log, mut original) = Log::start(&cluster);
    let mut restored = log.restore(&original);
    log.write(&mut restored, 2);
    assert_eq!(original.protection().index, None);
    create_key(&mut original);
    assert_eq!(log.contradiction(&original), Some(Contradiction::Forked(restored.generation())));
}

#[test]
fn recovered_clone_does_not_replace_an_original_with_as_many_entries() {
    let cluster = TestCluster::new();
    let (mut log, mut original) = Log::start(&cluster);
    let mut clone = original.clone();
    create_key(&mut original);
    while clone.index() <= original.index() {
        as_leader(&mut clone, ProtectionCommand::Advance { stored: None, protected: Revision(0) });
    }
    let recovered = log.restore(&clone);
    assert!(original.is_contained_in(&recovered.log_history().ancestry), "the ancestry cannot tell");
    assert!(!may_replace(&original, &recovered, true));
}

#[test]
fn marker_does_not_hide_that_a_backup_is_off_the_log() {
    let cluster = TestCluster::new();
    let (mut log, mut old) = Log::start(&cluster);
    let loser = log.restore(&old);
    log.write(&mut old, 1);
    log.restore(&old);

    let dir = crate::tests::temporary();
    let id = old.cluster().expect("is initialized").id;
    let store = LogStore::open(&Destination::at(dir.path()).expect("opens"), id);
    for (sequence, bytes) in log.objects {
        assert!(store.create(sequence, bytes).expect("writes"));
    }
    let report = ReplayReport { backup: Some(dir.path().to_owned()), ..ReplayReport::default() };
    let options = ReplayOptions::default();
    let mut replay = Replay::new(loser, Vec::new(), report, options).expect("starts");
    replay.follow(&store).expect("reads the log");
    assert!(replay.is_off_the_log(&store).expect("reads the log"));
}
