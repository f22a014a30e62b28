//! Tests of the comparison of state hashes between replicas.

use state::{Comparison, HashMonitor, StateHash};
use types::{NodeId, Time};

use crate::common::{Cluster, INIT_TIME, request_id};
use crate::membership::join;

/// Returns a cluster of `voters` nodes, a monitor that has seen its state, and a different hash at the same index.
fn setup(voters: u8) -> (Cluster, HashMonitor, StateHash) {
    let mut cluster = Cluster::initialized();
    for number in 2..=voters {
        join(&mut cluster, number, false);
    }
    let mut monitor = HashMonitor::default();
    monitor.record(&cluster.state);
    let other = StateHash { hash: [0; 32], ..cluster.state.replica_hash() };
    (cluster, monitor, other)
}

#[test]
fn replica_is_outvoted_only_by_a_majority() {
    let (cluster, mut monitor, other) = setup(3);
    let outvoted = |monitor: &HashMonitor, index: u64| monitor.is_outvoted(NodeId(1), &cluster.state, 0..=index);
    assert!(monitor.compare(NodeId(2), other));
    assert!(!monitor.compare(NodeId(2), other), "the mismatch is not new");
    assert!(!outvoted(&monitor, other.index), "node-2 may be the one that diverged");
    monitor.compare(NodeId(1), other);
    assert!(!outvoted(&monitor, other.index), "a node's own earlier reports do not count");
    monitor.compare(NodeId(3), other);
    assert!(outvoted(&monitor, other.index));
    assert!(!outvoted(&monitor, other.index - 1));
    monitor.compare(NodeId(3), cluster.state.replica_hash());
    assert!(!outvoted(&monitor, other.index));
}

#[test]
fn voters_that_disagree_with_each_other_outvote_no_replica() {
    let (cluster, mut monitor, other) = setup(3);
    assert!(monitor.compare(NodeId(2), other));
    assert!(monitor.compare(NodeId(3), StateHash { hash: [1; 32], ..other }));
    assert!(!monitor.is_outvoted(NodeId(1), &cluster.state, 0..=other.index));
}

#[test]
fn checkpoint_is_the_first_entry_of_each_interval() {
    let (mut cluster, mut monitor, _) = setup(2);
    let first = cluster.state.replica_hash();
    monitor.update_checkpoint(Time(3_000));
    join(&mut cluster, 3, false);
    monitor.record(&cluster.state);
    monitor.update_checkpoint(Time(5_999));
    assert_eq!(monitor.checkpoint(), Some(first));
    monitor.update_checkpoint(Time(6_000));
    assert_eq!(monitor.checkpoint(), Some(cluster.state.replica_hash()));
}

#[test]
fn tie_is_visible_but_outvotes_neither_replica() {
    let (cluster, mut monitor, other) = setup(2);
    monitor.compare(NodeId(2), other);
    assert_eq!(monitor.comparisons().get(&NodeId(2)), Some(&Comparison::Different { since: other.index }));
    assert!(!monitor.is_outvoted(NodeId(1), &cluster.state, 0..=other.index));
}

#[test]
fn hash_at_an_unknown_index_is_not_compared() {
    let (_, mut monitor, other) = setup(2);
    assert!(!monitor.compare(NodeId(2), StateHash { index: 1, ..other }));
    assert!(monitor.comparisons().is_empty());
}

#[test]
fn replica_hash_covers_audit_log_but_not_stored_replies() {
    let refuse = |version| {
        let mut cluster = Cluster::initialized();
        cluster.execute_with_id(request_id(INIT_TIME, 1), 1, raise_version(version)).expect_err("is refused");
        cluster
    };
    // The two refusals have the same reason and audit record, but different messages.
    let mut one = refuse(1);
    let mut other = refuse(9);
    assert_ne!(one.state.hash(), other.state.hash());
    assert_eq!(one.state.replica_hash(), other.state.replica_hash());
    other.execute(raise_version(1)).expect_err("is refused");
    one.execute_with_id(request_id(INIT_TIME, 2), 1, raise_version(1)).expect_err("is refused");
    assert_eq!(one.state.content_hash(), other.state.content_hash());
    assert_ne!(one.state.replica_hash(), other.state.replica_hash(), "only one audit record has a request ID");
}

fn raise_version(version: u32) -> state::Command {
    state::ClusterCommand::RaiseVersion { version }.into()
}
