//! What versions are still needed for: counted once from the logs of the nodes, and what that keeps from happening.
#![expect(clippy::expect_used, reason = "a test: what cannot be built should stop it")]

use crate::common::{Cluster, FORMED, proposal};
use kms::{KeyChange, KeySettings, RotationCause, Used, VersionActivity, WrappedMaterial};
use state::{Command, NamespaceSettings, NodeReport, Reply, State, read_snapshot, write_snapshot};
use types::limits::{DESTROYED_KEY_KEPT, WAITING_PERIOD_DEFAULT};
use types::{KeyId, KeyName, Millis, NamespaceName, NodeId, Principal, Reason, Refusal, Revision, Time};

const ID: KeyId = KeyId([8; 16]);
const NODE: NodeId = NodeId(1);
const DAY: Millis = Millis::from_days(1);

fn ns() -> NamespaceName {
    NamespaceName::default_namespace()
}

fn orders() -> KeyName {
    KeyName::parse("orders").expect("a name")
}

/// A cluster with a key of two versions.
fn with_key() -> Cluster {
    let mut cluster = Cluster::formed();
    let (settings, algorithm) = (KeySettings::default(), kms::Algorithm::Aes256Gcm);
    let material = WrappedMaterial::secret(vec![0x91; 81]);
    let (namespace, name) = (ns(), orders());
    cluster
        .ask(Command::CreateKey { namespace, name, id: ID, algorithm, settings, material: material.clone() })
        .expect("a key");
    let (namespace, name, cause) = (ns(), orders(), RotationCause::Operator);
    cluster.ask(Command::AddKeyVersion { namespace, name, expect_last: 1, cause, material }).expect("a second version");
    cluster
}

/// The node has anchored so many records.
fn anchor(cluster: &mut Cluster, clock: Time, audit_size: u64) {
    let (audit_root, api_address) = ([0; 32], "127.0.0.1:7443".to_owned());
    let report =
        NodeReport { node: NODE, clock, audit_size, audit_root, api_address, supports: 1, serves_bundle: false };
    cluster.propose(proposal(Principal::Node(NODE), Command::ReportNode(report))).reply.expect("a report");
}

fn count(cluster: &mut Cluster, from: u64, upto: u64, uses: &[(u32, VersionActivity)]) -> Result<Reply, Refusal> {
    let uses = uses.iter().map(|(version, used)| (ID, *version, *used)).collect();
    let command = Command::CountUses { node: NODE, from, upto, through: cluster.state.time(), uses };
    let outcome = cluster.propose(proposal(Principal::Node(NODE), command));
    assert_eq!(outcome.record.is_none(), outcome.reply.is_ok(), "what a node says of its own log is no answer");
    outcome.reply
}

fn opened(at: Time) -> (u32, VersionActivity) {
    (1, VersionActivity::of(Used::Opened, 1, at))
}

fn disable_and_destroy(cluster: &mut Cluster, force: bool) -> Result<Reply, Refusal> {
    let (namespace, name, version) = (ns(), orders(), Some(1));
    cluster.ask(Command::SetKeyEnabled { namespace, name, version, enabled: false }).expect("disables");
    cluster.ask(Command::DestroyKey { namespace: ns(), name: orders(), version, urgent: false, force })
}

/// What a member has that came by a snapshot.
fn read_again(cluster: &Cluster) -> State {
    let mut bytes = Vec::new();
    write_snapshot(&cluster.state, &mut |piece| {
        bytes.extend_from_slice(piece);
        Ok(())
    })
    .expect("written");
    read_snapshot(&mut bytes.as_slice()).expect("read")
}

fn raise_minimum(cluster: &mut Cluster, force: bool) -> Result<Reply, Refusal> {
    let change = KeyChange { min_version: Some(2), force, ..KeyChange::default() };
    cluster.ask(Command::UpdateKey { namespace: ns(), name: orders(), change })
}

#[test]
fn each_record_is_counted_once() {
    let mut cluster = with_key();
    anchor(&mut cluster, FORMED, 10);
    let used = opened(FORMED);
    count(&mut cluster, 0, 4, &[used]).expect("counted");
    for (from, upto) in [(0, 4), (3, 5), (5, 6), (4, 4), (4, 11)] {
        let refused = count(&mut cluster, from, upto, &[used]).expect_err("not the next ones, or not anchored");
        assert_eq!(refused.reason, Reason::NotDue, "{from} to {upto}");
    }
    count(&mut cluster, 4, 10, &[used, (9, used.1)]).expect("counted, but for a version that there is not");
    assert_eq!(cluster.state.activity(&ID, 1).map(|activity| activity.opened), Some(2));
    assert_eq!(cluster.state.activity(&ID, 9), None);
    let read = read_again(&cluster);
    assert_eq!((read.hash(), read.uses_counted(NODE)), (cluster.state.hash(), 10));
    read.check().expect("its keys come after what they did");
    cluster.state.check().expect("whole");
}

#[test]
fn a_version_that_was_needed_this_week_goes_only_by_force() {
    for force in [false, true] {
        let mut cluster = with_key();
        anchor(&mut cluster, FORMED, 1);
        count(&mut cluster, 0, 1, &[opened(FORMED)]).expect("counted");
        // A step over an hour is held and still judged by.
        let later = FORMED.after(Millis::from_days(6));
        anchor(&mut cluster, later, 1);
        let (raised, destroyed) = (raise_minimum(&mut cluster, force), disable_and_destroy(&mut cluster, force));
        if force {
            raised.and(destroyed).expect("somebody has said so");
            continue;
        }
        for refused in [raised, destroyed] {
            let refused = refused.expect_err("it was opened six days ago");
            assert_eq!(refused.reason, Reason::VersionInUse);
            assert!(
                refused.message.contains("version 1 of `orders`") && refused.message.contains("opened 1"),
                "{refused}"
            );
        }
        anchor(&mut cluster, later.after(DAY), 1);
        raise_minimum(&mut cluster, false).expect("nobody has used it for a week");
        disable_and_destroy(&mut cluster, false).expect("nobody has used it for a week");
    }
}

#[test]
fn what_nobody_ever_used_goes_at_once() {
    let mut cluster = with_key();
    raise_minimum(&mut cluster, false).expect("it did nothing");
    disable_and_destroy(&mut cluster, false).expect("it did nothing");
}

/// A member that is away may have used it until its lease ended: nobody can know before it is back.
#[test]
fn a_version_is_idle_as_far_as_every_member_has_counted() {
    let mut cluster = with_key();
    anchor(&mut cluster, FORMED, 5);
    count(&mut cluster, 0, 5, &[opened(FORMED)]).expect("counted");
    let idle = |cluster: &Cluster| {
        let idle = cluster.state.idle(&ID, 1, cluster.state.key_version(&ID, 1).expect("there is one"));
        idle.through.since(idle.since)
    };
    anchor(&mut cluster, FORMED.after(DAY), 5);
    assert_eq!(idle(&cluster), DAY, "everything up to that head is counted");
    anchor(&mut cluster, FORMED.after(Millis::from_days(9)), 6);
    assert_eq!(idle(&cluster), Millis::ZERO, "what the sixth record says, nobody knows yet");
    let refused = raise_minimum(&mut cluster, false).expect_err("as far as is known it was used a moment ago");
    assert!(refused.message.contains("node-1 was last heard of"), "{refused}");
    count(&mut cluster, 5, 6, &[]).expect("counted");
    assert_eq!(idle(&cluster), Millis::from_days(9));
    raise_minimum(&mut cluster, false).expect("nobody has used it for a week");
}

/// The first version may go, and one that was made today may have been used by a member that has not said so yet.
#[test]
fn a_key_goes_as_a_whole_only_when_every_version_may() {
    let mut cluster = with_key();
    let later = FORMED.after(Millis::from_days(9));
    anchor(&mut cluster, later, 1);
    count(&mut cluster, 0, 1, &[]).expect("counted");
    let (cause, material) = (RotationCause::Operator, WrappedMaterial::secret(vec![0x91; 81]));
    let rotate = Command::AddKeyVersion { namespace: ns(), name: orders(), expect_last: 2, cause, material };
    cluster.ask(rotate).expect("a third version");
    anchor(&mut cluster, later.after(Millis::from_secs(60)), 2);
    let (namespace, name, version) = (ns(), orders(), None);
    cluster.ask(Command::SetKeyEnabled { namespace, name, version, enabled: false }).expect("disables");
    let destroy = |force| Command::DestroyKey { namespace: ns(), name: orders(), version, urgent: false, force };
    let refused = cluster.ask(destroy(false)).expect_err("nobody knows of the third version");
    assert_eq!(refused.reason, Reason::VersionInUse);
    assert!(refused.message.contains("version 3"), "{refused}");
    cluster.ask(destroy(true)).expect("somebody has said so");
}

/// One mistyped name would stop a tenant.
#[test]
fn a_namespace_that_was_in_use_this_week_goes_only_by_force() {
    let mut cluster = with_key();
    let pay = || NamespaceName::parse("pay").expect("a name");
    let create = Command::CreateNamespace {
        name: pay(),
        id: KeyId([9; 16]),
        settings: NamespaceSettings::default(),
        kek_wrapped: vec![1; 85],
    };
    cluster.ask(create).expect("a second namespace, with nothing in it");
    anchor(&mut cluster, FORMED, 1);
    count(&mut cluster, 0, 1, &[opened(FORMED)]).expect("counted");
    let destroy = |name, force| Command::DestroyNamespace { name, waiting_period: None, urgent: false, force };
    let later = FORMED.after(Millis::from_days(6));
    anchor(&mut cluster, later, 1);
    cluster.ask(destroy(pay(), false)).expect("nothing in it is lost");
    let refused = cluster.ask(destroy(ns(), false)).expect_err("a key in it was used six days ago");
    assert_eq!(refused.reason, Reason::VersionInUse);
    assert!(refused.message.contains("version 1 of `orders` was used last"), "{refused}");
    cluster.state.check().expect("the last use follows from the rows");

    let mut forced = Cluster { state: cluster.state.clone(), index: cluster.index };
    forced.ask(destroy(ns(), true)).expect("somebody has said so");
    anchor(&mut cluster, later.after(DAY), 2);
    let refused = cluster.ask(destroy(ns(), false)).expect_err("what the second record says, nobody knows yet");
    assert!(refused.message.contains("is not known: node-1 was last heard of"), "{refused}");
    count(&mut cluster, 1, 2, &[]).expect("counted");
    cluster.ask(destroy(ns(), false)).expect("nobody has used anything in it for a week");
    cluster.ask(destroy(ns(), false)).expect("it is to go already");
}

/// Members that came by a snapshot have to say the same as the others, word for word.
#[test]
fn the_last_use_in_a_namespace_is_known_when_nothing_is_left_of_its_key() {
    let mut cluster = with_key();
    let (algorithm, material) = (kms::Algorithm::Aes256Gcm, WrappedMaterial::secret(vec![0x92; 81]));
    let (name, settings) = (KeyName::parse("letters").expect("a name"), KeySettings::default());
    let other = Command::CreateKey { namespace: ns(), name, id: KeyId([9; 16]), algorithm, settings, material };
    cluster.ask(other).expect("a key that stays");
    let (namespace, name, version) = (ns(), orders(), None);
    cluster.ask(Command::SetKeyEnabled { namespace, name, version, enabled: false }).expect("disables");
    let (namespace, name) = (ns(), orders());
    cluster.ask(Command::DestroyKey { namespace, name, version, urgent: false, force: false }).expect("scheduled");
    let carry_out = |cluster: &mut Cluster| {
        let command = Command::CarryOutDestruction { namespace: ns(), name: orders(), version };
        cluster.propose(proposal(Principal::Node(NODE), command)).reply
    };
    let gone = FORMED.after(WAITING_PERIOD_DEFAULT);
    anchor(&mut cluster, gone, 1);
    carry_out(&mut cluster).expect("destroyed");
    let upto = Revision(cluster.index);
    let erased = Command::ReportErasure { node: NODE, upto };
    cluster.propose(proposal(Principal::Node(NODE), erased)).reply.expect("erased");
    let later = gone.after(DESTROYED_KEY_KEPT);
    anchor(&mut cluster, later, 1);
    count(&mut cluster, 0, 1, &[opened(later)]).expect("somebody has asked for it");
    carry_out(&mut cluster).expect("its time is over");
    assert_eq!(cluster.state.activity(&ID, 1), None);

    let mut came = Cluster { state: read_again(&cluster), index: cluster.index };
    let close = Command::DestroyNamespace { name: ns(), waiting_period: None, urgent: false, force: false };
    let refused = cluster.ask(close.clone()).expect_err("something in it was asked for today");
    assert_eq!(refused.reason, Reason::VersionInUse);
    assert_eq!(came.ask(close), Err(refused));
    assert_eq!(came.state.hash(), cluster.state.hash());
}
