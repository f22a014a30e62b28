//! Tests of the protected index: critical sites, key material above the index, and the cuts of the backup log.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use kms::RotationCause;
use state::{
    ClusterCommand, Command, Copies, KeyCommand, MaterialId, NodeChange, NodeCommand, Placement, ProtectionCommand,
    Reply, StoredSegment,
};
use types::{Generation, KeyId, Millis, NodeId, Principal, Reason, Refusal, Revision, SpkiHash};

use crate::common::{Cluster, INIT_TIME, default_ns, new_generation, orders, proposal, refusal_reason};
use crate::membership::join;

const KEY: KeyId = KeyId([8; 16]);
const LEADER: NodeId = NodeId(1);

fn place(cluster: &mut Cluster, node: NodeId, site: char, destination: Option<char>) {
    let placement = Placement { site: site.into(), destination_site: destination.map(String::from), seal_site: None };
    let command = NodeCommand::Update { node, change: NodeChange::Placement(placement) };
    cluster.propose(proposal(Principal::Node(node), command.into())).reply.expect("records the placement");
}

/// Returns a cluster with one node for each letter, which names its site. Uppercase letters are voters.
fn cluster_in(sites: &str, destination: Option<char>) -> Cluster {
    let mut cluster = Cluster::initialized();
    for (number, site) in (1..).zip(sites.chars()) {
        let node = if number == 1 { LEADER } else { join(&mut cluster, number, site.is_lowercase()) };
        place(&mut cluster, node, site.to_ascii_uppercase(), destination);
    }
    cluster
}

fn as_leader(cluster: &mut Cluster, command: impl Into<Command>) -> Result<Reply, Refusal> {
    cluster.execute_as(Principal::Node(LEADER), command).reply
}

fn protect(cluster: &mut Cluster, index: u64) {
    as_leader(cluster, ProtectionCommand::Advance { stored: None, protected: Revision(index) }).expect("advances");
}

fn material() -> kms::WrappedMaterial {
    kms::WrappedMaterial::symmetric(vec![9; 81])
}

fn create_key(cluster: &mut Cluster) {
    let namespace = default_ns();
    let name = orders();
    let algorithm = kms::Algorithm::Aes256Gcm;
    let settings = kms::KeySettings::with_rotation_period(Some(Millis::from_hours(2)));
    let command = KeyCommand::Create { namespace, name, id: KEY, algorithm, settings, material: material() };
    cluster.execute(command).expect("creates");
}

fn rotation(expected_last_version: u32, cause: RotationCause) -> KeyCommand {
    let namespace = default_ns();
    let name = orders();
    KeyCommand::AddVersion { namespace, name, expected_last_version, cause, material: material() }
}

/// Returns the key's primary version, and the versions that may not produce output.
fn primary_and_pending(cluster: &Cluster) -> (u32, Vec<u32>) {
    let key = cluster.state.key(&default_ns(), &orders()).expect("exists");
    let is_pending = |version: &u32| {
        let result = cluster.state.check_protected(MaterialId::KeyVersion(KEY, *version));
        refusal_reason(result) == Some(Reason::ProtectionPending)
    };
    (key.primary, (1..=key.last_version).filter(is_pending).collect())
}

#[test]
fn protectable_index_survives_each_critical_site() {
    // The nodes have synced up to 100, 90, 80 and so on.
    for (sites, destination, stored, waits_for_destination, critical, expected) in [
        // In one site, only the destination protects.
        ("AAA", Some('X'), 40, false, "A", 40),
        ("AAA", Some('A'), 40, false, "A", 40),
        // The slowest node of the second site counts, or a destination outside the first.
        ("Ab", None, 0, false, "A", 90),
        ("AAAbb", None, 0, false, "A", 60),
        ("AAB", None, 0, false, "A", 80),
        ("Ab", Some('A'), 95, false, "A", 90),
        ("Ab", Some('B'), 95, false, "A", 95),
        ("Ab", Some('X'), 40, false, "A", 90),
        ("ABAB", None, 0, false, "AB", 70),
        ("ABAB", Some('A'), 95, false, "AB", 70),
        ("ABAB", Some('B'), 95, false, "AB", 80),
        // Three sites protect every committed entry, unless one has half of the voters.
        ("ABC", None, 0, false, "", 100),
        ("AABBC", Some('A'), 40, false, "", 100),
        ("AABC", None, 0, false, "A", 70),
        ("Abc", None, 0, false, "A", 80),
        // A working destination is waited for, but does not replace a site.
        ("ABC", Some('X'), 40, true, "", 40),
        ("Ab", Some('A'), 95, true, "A", 90),
    ] {
        let state = cluster_in(sites, destination).state;
        let synced = (0..).zip(state.nodes()).map(|(position, (node, _))| (node, 100 - 10 * position)).collect();
        let copies = Copies { voters: state.voters(), committed: 100, synced, stored, waits_for_destination };
        let actual = (String::from_iter(state.critical_sites(&copies.voters)), state.protectable_index(&copies).0);
        assert_eq!(actual, (critical.to_owned(), expected), "nodes in {sites}, destination in {destination:?}");
    }
}

#[test]
fn changing_voters_and_silent_nodes_protect_nothing() {
    let state = cluster_in("ABC", None).state;
    let copies = Copies { committed: 100, synced: [(NodeId(1), 100), (NodeId(2), 90)].into(), ..Copies::default() };
    assert_eq!(state.critical_sites(&copies.voters).len(), 3);
    assert_eq!(state.protectable_index(&copies), Revision(0));
}

#[test]
fn node_holds_protected_entries_only_if_nothing_else_can() {
    for (sites, destination, expected) in [
        ("Ab", None, [false, true]),
        ("Ab", Some('A'), [false, true]),
        ("Ab", Some('X'), [false, false]),
        ("AAA", Some('A'), [false, false]),
        ("ABC", None, [false, false]),
    ] {
        let state = cluster_in(sites, destination).state;
        let actual = [1, 2].map(|node| state.holds_protected_entries(NodeId(node)));
        assert_eq!(actual, expected, "nodes in {sites}, destination in {destination:?}");
    }
}

#[test]
fn version_becomes_primary_when_it_is_protected() {
    let mut cluster = cluster_in("A", Some('X'));
    create_key(&mut cluster);
    let created = cluster.index;
    assert_eq!(cluster.state.protection().awaited, Revision(created));
    protect(&mut cluster, created - 1);
    assert_eq!(primary_and_pending(&cluster), (1, vec![1]));
    protect(&mut cluster, created);
    assert_eq!(primary_and_pending(&cluster), (1, vec![]));

    let [second, third] = [1, 2].map(|last| {
        cluster.execute(rotation(last, RotationCause::Operator)).expect("rotates");
        cluster.index
    });
    assert_eq!(primary_and_pending(&cluster), (1, vec![2, 3]));
    protect(&mut cluster, second);
    assert_eq!(primary_and_pending(&cluster), (2, vec![3]));
    protect(&mut cluster, created);
    assert_eq!(cluster.state.protection().index, Some(Revision(second)), "the index should never decrease");

    // No scheduled rotation piles up behind a version that is waiting.
    (1..=18).for_each(|step| cluster.advance_to(INIT_TIME.after(Millis::from_secs(step * 600))));
    assert_eq!(cluster.state.rotations_due(cluster.state.now()).count(), 0);
    assert_eq!(refusal_reason(as_leader(&mut cluster, rotation(3, RotationCause::Schedule))), Some(Reason::NotDue));
    protect(&mut cluster, third);
    assert_eq!(primary_and_pending(&cluster), (3, vec![]));
    assert_eq!(cluster.state.rotations_due(cluster.state.now()).count(), 1);

    protect(&mut cluster, u64::MAX);
    cluster.execute(rotation(3, RotationCause::Operator)).expect("rotates");
    assert_eq!(primary_and_pending(&cluster), (3, vec![4]), "entries cannot be protected in advance");
}

#[test]
fn index_starts_and_ends_with_the_destination() {
    let mut cluster = cluster_in("A", None);
    create_key(&mut cluster);
    assert_eq!((cluster.state.protection().index, primary_and_pending(&cluster)), (None, (1, vec![])));
    place(&mut cluster, LEADER, 'A', Some('X'));
    cluster.execute(rotation(1, RotationCause::Operator)).expect("rotates");
    assert_eq!(primary_and_pending(&cluster), (1, vec![2]));
    place(&mut cluster, LEADER, 'A', None);
    assert_eq!((cluster.state.protection().index, primary_and_pending(&cluster)), (None, (2, vec![])));
}

#[test]
fn restore_releases_material_that_may_have_been_used() {
    let mut cluster = cluster_in("A", Some('X'));
    create_key(&mut cluster);
    as_leader(&mut cluster, ProtectionCommand::Cut { sequence: 1, id: [1; 16] }).expect("cuts");
    let generation = cluster.state.next_generation(Generation::NONE).expect("is in range");
    let open = ClusterCommand::OpenGeneration(new_generation(generation, SpkiHash([0xee; 32]), None));
    cluster.propose(proposal(Principal::LocalAdmin, open.into())).reply.expect("opens");
    assert_eq!(cluster.state.check_protected(MaterialId::KeyVersion(KEY, 1)), Ok(()));
    assert_eq!(cluster.state.protection().cut, None);
}

#[test]
fn only_the_pending_cut_becomes_the_head() {
    let mut cluster = cluster_in("A", Some('X'));
    let cut = |sequence, id| ProtectionCommand::Cut { sequence, id: [id; 16] };
    let store = |id| {
        let stored = Some(StoredSegment { cut_id: [id; 16], sha256: [id; 32], keys_sha256: [0; 32] });
        ProtectionCommand::Advance { stored, protected: Revision(0) }
    };
    // Each step, whether it is accepted, and the sequence numbers of the head and the pending cut afterward.
    for (command, is_accepted, head, pending) in [
        (store(1), false, None, None),
        (cut(1, 1), true, None, Some(1)),
        (cut(1, 2), false, None, Some(1)),
        (store(2), false, None, Some(1)),
        (store(1), true, Some(1), None),
        (store(1), false, Some(1), None),
        (cut(1, 3), false, Some(1), None),
        (cut(2, 4), true, Some(1), Some(2)),
        (cut(5, 5), true, Some(1), Some(5)),
        (store(4), false, Some(1), Some(5)),
        (store(5), true, Some(5), None),
    ] {
        let refusal = refusal_reason(as_leader(&mut cluster, command.clone()));
        let protection = cluster.state.protection();
        let actual = (refusal, protection.head.map(|head| head.sequence), protection.cut.map(|cut| cut.sequence));
        assert_eq!(actual, ((!is_accepted).then_some(Reason::NotDue), head, pending), "{command:?}");
    }
    assert_eq!(cluster.state.protection().head.map(|head| head.index), Some(cluster.index - 2));
    assert!(cluster.execute(cut(6, 6)).is_err(), "only nodes may cut the log");
}
