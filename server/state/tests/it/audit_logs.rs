//! Tests of pruning, archiving and delivering audit logs, and of closing the logs of removed nodes.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use audit::GapCause::{Archived, Lost, NotRestored, Pruned, UnknownTail, Unsynced};
use audit::{Frontier, GapCause, Head, LogName};
use state::limits::{AUDIT_LOST_RANGES_MAX, AUDIT_SINK_IDLE_MAX, AUDIT_SINKS_MAX};
use state::{
    AuditCommand, ClusterCommand, Command, NewGeneration, NodeCommand, NodeReport, Outcome, PruneCause, UsageCommand,
    read_snapshot,
};
use types::{Generation, Millis, NodeId, Principal, Reason, SpkiHash};

use crate::common::{Cluster, INIT_TIME, new_generation, node_report, proposal, snapshot_bytes};
use crate::membership::join;

const TWO: NodeId = NodeId(2);
const LOG: LogName = LogName::Node(TWO);

fn tree(size: u64) -> Frontier {
    let mut frontier = Frontier::new();
    for index in 0..size {
        frontier.push(&index.to_be_bytes());
    }
    frontier
}

fn propose(cluster: &mut Cluster, node: NodeId, command: impl Into<Command>) -> Outcome {
    cluster.propose(proposal(Principal::Node(node), command.into()))
}

fn report(cluster: &mut Cluster, node: NodeId, size: u64) -> Outcome {
    let report = NodeReport {
        audit_size: size,
        audit_root: tree(size).root().0,
        api_address: "a:2".to_owned(),
        ..node_report(node, INIT_TIME)
    };
    propose(cluster, node, NodeCommand::Report(report))
}

/// Returns a cluster in which node 2 has committed 10 records, and has counted the key uses in the first 8.
fn cluster() -> Cluster {
    let mut cluster = Cluster::initialized();
    assert_eq!(join(&mut cluster, 2, false), TWO);
    report(&mut cluster, TWO, 10).reply.expect("reports");
    let count = UsageCommand::Count { node: TWO, start: 0, end: 8, through: INIT_TIME, uses: Vec::new() };
    propose(&mut cluster, TWO, count).reply.expect("counts");
    cluster
}

fn prune(cluster: &mut Cluster, log: LogName, size: u64) -> Outcome {
    propose(cluster, NodeId(1), AuditCommand::Prune { log, start: tree(size), cause: PruneCause::Age })
}

fn archive(cluster: &mut Cluster, log: LogName, start: u64, end: u64) -> Outcome {
    propose(cluster, NodeId(1), AuditCommand::Archived { log, start, end })
}

fn deliver(cluster: &mut Cluster, sink: &str, log: LogName, next: u64) {
    let command = AuditCommand::Delivered { sink: sink.to_owned(), cursors: [(log, next)].into() };
    let outcome = propose(cluster, NodeId(1), command);
    assert!(outcome.reply.is_ok() && outcome.record.is_none(), "{outcome:?}");
}

fn remove(cluster: &mut Cluster, final_audit_size: Option<u64>, copied: u64, forced: bool) -> Outcome {
    let copied_head = Some(tree(copied).head(LOG));
    let command =
        Command::Node(NodeCommand::Remove { node: TWO, final_audit_size, copied_head, forced, compromised: false });
    cluster.execute_as(crate::common::root(), command)
}

fn open_generation(cluster: &mut Cluster, backup_hash: Option<[u8; 32]>, audit_copies: Vec<Head>) {
    let generation = Generation::try_from(2_u64).expect("generation is in range");
    let new = NewGeneration { backup_hash, audit_copies, ..new_generation(generation, SpkiHash([0xee; 32]), None) };
    cluster.propose(proposal(Principal::LocalAdmin, ClusterCommand::OpenGeneration(new).into())).reply.expect("opens");
}

fn gaps(cluster: &Cluster, log: LogName) -> Vec<(u64, u64, GapCause)> {
    let gaps = cluster.state.audit_gaps().into_iter().filter(|gap| gap.log == log);
    gaps.map(|gap| (gap.start, gap.end, gap.cause)).collect()
}

fn reason(outcome: Outcome) -> Option<Reason> {
    outcome.reply.err().map(|refusal| refusal.reason)
}

fn leaf(outcome: Outcome) -> String {
    String::from_utf8(outcome.record.expect("audit record").bytes).expect("ASCII")
}

#[test]
fn node_log_is_pruned_only_up_to_counted_records() {
    let mut cluster = cluster();
    assert_eq!(reason(prune(&mut cluster, LOG, 9)), Some(Reason::NotDue));
    assert_eq!(reason(prune(&mut cluster, LogName::Node(NodeId(9)), 1)), Some(Reason::NotFound));
    let record = leaf(prune(&mut cluster, LOG, 8));
    for detail in [r#""archived":{"count":0}"#, r#""end":{"count":8}"#, r#""log":{"text":"node-2"}"#] {
        assert!(record.contains(detail), "{record}");
    }
    for size in [8, 3] {
        let repeated = prune(&mut cluster, LOG, size);
        assert!(repeated.reply.is_ok() && repeated.record.is_none(), "{repeated:?}");
    }
    assert_eq!(cluster.state.audit_log(LOG).pruned, tree(8));
}

#[test]
fn cluster_log_is_pruned_only_once_archived() {
    let mut cluster = cluster();
    assert_eq!(reason(prune(&mut cluster, LogName::Cluster, 2)), Some(Reason::NotDue));
    assert_eq!(reason(archive(&mut cluster, LogName::Cluster, 0, 1_000)), Some(Reason::InvalidArgument));
    let archived = archive(&mut cluster, LogName::Cluster, 0, 2);
    assert!(archived.reply.is_ok() && archived.record.is_none(), "{archived:?}");
    assert!(leaf(prune(&mut cluster, LogName::Cluster, 2)).contains(r#""archived":{"count":1}"#));
    assert_eq!(gaps(&cluster, LogName::Cluster), [(0, 2, Archived)]);
}

#[test]
fn operators_cannot_prune() {
    let command = AuditCommand::Prune { log: LOG, start: tree(1), cause: PruneCause::Size };
    assert_eq!(cluster().execute(command).map_err(|refusal| refusal.reason), Err(Reason::PermissionDenied));
}

#[test]
fn gaps_separate_archived_from_unarchived_records() {
    let mut cluster = cluster();
    for (start, end) in [(2, 4), (3, 6), (2, 4)] {
        archive(&mut cluster, LOG, start, end).reply.expect("archives");
    }
    assert!(gaps(&cluster, LOG).is_empty());
    prune(&mut cluster, LOG, 8).reply.expect("prunes");
    assert_eq!(gaps(&cluster, LOG), [(0, 2, Pruned), (2, 6, Archived), (6, 8, Pruned)]);
}

#[test]
fn sink_cursors_advance_up_to_the_committed_head() {
    let mut cluster = cluster();
    for (next, expected) in [(4, 4), (2, 4), (99, 10)] {
        deliver(&mut cluster, "siem", LOG, next);
        assert_eq!(cluster.state.sink_cursors("siem").get(&LOG), Some(&expected));
    }
    deliver(&mut cluster, "siem", LogName::Node(NodeId(9)), 1);
    assert_eq!(cluster.state.sink_cursors("siem").into_iter().collect::<Vec<_>>(), [(LOG, 10)]);
}

#[test]
fn oldest_and_idle_sinks_are_dropped() {
    let mut cluster = Cluster::initialized();
    let has_cursors = |cluster: &Cluster, sink: &str| !cluster.state.sink_cursors(sink).is_empty();
    deliver(&mut cluster, "oldest", LogName::Cluster, 1);
    cluster.advance_to(INIT_TIME.after(Millis::from_secs(1)));
    for number in 0..AUDIT_SINKS_MAX {
        assert!(has_cursors(&cluster, "oldest"));
        deliver(&mut cluster, &number.to_string(), LogName::Cluster, 1);
    }
    assert!(!has_cursors(&cluster, "oldest") && has_cursors(&cluster, "0"));

    cluster.set_clocks(INIT_TIME.after(Millis::from_days(300)));
    deliver(&mut cluster, "0", LogName::Cluster, 0);
    assert!(has_cursors(&cluster, "1"), "a jump of the clocks should drop nothing");
    cluster.run_for(AUDIT_SINK_IDLE_MAX);
    deliver(&mut cluster, "0", LogName::Cluster, 0);
    assert_eq!(cluster.state.sink_cursors("0").get(&LogName::Cluster), Some(&1));
    assert!(!has_cursors(&cluster, "1"));
}

#[test]
fn removal_closes_the_log_once_it_is_copied() {
    let mut cluster = cluster();
    assert_eq!(reason(remove(&mut cluster, Some(10), 9, false)), Some(Reason::PreconditionFailed));
    remove(&mut cluster, Some(10), 10, false).reply.expect("removes");
    assert_eq!(reason(report(&mut cluster, TWO, 11)), Some(Reason::NotFound));
    assert!(cluster.state.audit_heads().contains(&tree(10).head(LOG)));
    assert!(gaps(&cluster, LOG).is_empty());

    let other_tree = Frontier::from_peak_bytes(10, &[0; 64]).expect("two peaks");
    let wrong = AuditCommand::Prune { log: LOG, start: other_tree, cause: PruneCause::Age };
    assert_eq!(reason(propose(&mut cluster, NodeId(1), wrong)), Some(Reason::InvalidArgument));
    prune(&mut cluster, LOG, 10).reply.expect("a closed log can be pruned completely");
}

#[test]
fn forced_removal_records_what_is_lost() {
    let mut cluster = cluster();
    let record = leaf(remove(&mut cluster, None, 7, true));
    assert!(record.contains(r#""audit_lost":{"count":3}"#) && record.contains("last_seen"), "{record}");
    assert_eq!(cluster.state.audit_head(LOG), Some(tree(7).head(LOG)));
    assert_eq!(gaps(&cluster, LOG), [(7, 10, Lost), (10, 10, UnknownTail)]);
}

#[test]
fn restore_closes_live_and_removed_logs_at_their_pruned_records() {
    for is_removed in [false, true] {
        let mut cluster = cluster();
        prune(&mut cluster, LOG, 4).reply.expect("prunes");
        if is_removed {
            remove(&mut cluster, Some(10), 10, false).reply.expect("removes");
        }
        open_generation(&mut cluster, Some([0xbb; 32]), Vec::new());
        assert_eq!(cluster.state.audit_head(LOG), Some(tree(4).head(LOG)));
        assert_eq!(gaps(&cluster, LOG), [(0, 4, Pruned), (4, 10, NotRestored)]);
    }
}

#[test]
fn new_generation_archives_unpruned_records_again() {
    let mut cluster = cluster();
    archive(&mut cluster, LogName::Cluster, 0, 2).reply.expect("archives");
    prune(&mut cluster, LogName::Cluster, 1).reply.expect("prunes");
    open_generation(&mut cluster, Some([0xbb; 32]), Vec::new());
    let row = cluster.state.audit_log(LogName::Cluster);
    assert_eq!((row.archive_start, row.archive_end), (1, 1));
}

#[test]
fn quorum_recovery_closes_logs_at_the_surviving_copies() {
    let mut cluster = cluster();
    let own = LogName::Node(NodeId(1));
    report(&mut cluster, NodeId(1), 3).reply.expect("reports");
    open_generation(&mut cluster, None, vec![tree(5).head(own), tree(9).head(LOG)]);
    assert_eq!(cluster.state.audit_head(own), Some(tree(5).head(own)));
    assert_eq!(gaps(&cluster, own), [(5, 5, UnknownTail)]);
    assert_eq!(gaps(&cluster, LOG), [(9, 10, Lost), (10, 10, UnknownTail)]);
}

#[test]
fn audit_rows_and_commands_survive_encoding() {
    let mut cluster = cluster();
    prune(&mut cluster, LOG, 5).reply.expect("prunes");
    deliver(&mut cluster, "siem", LOG, 6);
    remove(&mut cluster, None, 7, true).reply.expect("removes");
    cluster.state.check().expect("consistent");
    let loaded = read_snapshot(&mut snapshot_bytes(&cluster.state).as_slice()).expect("reads");
    assert_eq!(loaded.audit_log(LOG), cluster.state.audit_log(LOG));
    let command =
        Command::Audit(AuditCommand::Delivered { sink: "siem".to_owned(), cursors: loaded.sink_cursors("siem") });
    assert_eq!(loaded.sink_cursors("siem").get(&LOG), Some(&6));
    assert_eq!(state::codec::decode::<Command>(&state::codec::encode(&command)), Ok(command));
}

#[test]
fn node_reports_that_unsynced_records_may_be_missing() {
    let mut cluster = cluster();
    let unsynced = |index| AuditCommand::Unsynced { node: TWO, index };
    assert!(propose(&mut cluster, NodeId(1), unsynced(12)).reply.is_err(), "only the log's node reports");
    let may_propose = |node| Command::from(unsynced(12)).check_proposable_by(node).is_ok();
    assert!(may_propose(TWO) && !may_propose(NodeId(1)));
    let complete_since = cluster.state.uses_complete_since();
    assert!(leaf(propose(&mut cluster, TWO, unsynced(12))).contains(r#""missing_before":{"count":12}"#));
    assert!(
        cluster.state.uses_complete_since().running > complete_since.running,
        "the lost records may have been uses of a key"
    );
    let repeated = propose(&mut cluster, TWO, unsynced(12));
    assert!(repeated.reply.is_ok() && repeated.record.is_none(), "{repeated:?}");
    assert_eq!(gaps(&cluster, LOG), [(12, 12, Unsynced)]);
    let row = cluster.state.audit_log(LOG);
    assert_eq!((row.last_unsynced(12), row.last_unsynced(13)), (Some(cluster.state.time()), None));
    for index in (13..).take(AUDIT_LOST_RANGES_MAX) {
        propose(&mut cluster, TWO, unsynced(index)).reply.expect("reports");
    }
    let kept = gaps(&cluster, LOG);
    assert_eq!((kept.len(), kept.first()), (AUDIT_LOST_RANGES_MAX, Some(&(13, 13, Unsynced))));
}

#[test]
fn lost_ranges_are_merged_and_archiving_continues_after_them() {
    let mut cluster = cluster();
    let lose = |start, end| {
        let ranges = vec![state::LostRange { before: tree(start).head(LOG), end }];
        Command::Audit(AuditCommand::Lost { node: TWO, ranges })
    };
    assert!(propose(&mut cluster, TWO, lose(2, 4)).reply.is_err(), "a node must not write off records");
    assert!(cluster.execute_as(crate::common::root(), lose(2, 11)).reply.is_err());
    for (start, end) in [(2, 4), (4, 6)] {
        cluster.execute_as(crate::common::root(), lose(start, end)).reply.expect("records the gap");
    }
    assert_eq!(cluster.state.audit_gaps(), [audit::Gap { log: LOG, start: 2, end: 6, cause: Lost }]);
    assert_eq!(cluster.state.audit_heads_before_lost(), [tree(2).head(LOG)]);
    for (start, end) in [(0, 2), (6, 10)] {
        archive(&mut cluster, LOG, start, end).reply.expect("archives");
    }
    let row = cluster.state.audit_log(LOG);
    assert_eq!((row.archive_start, row.archive_end), (0, 10));
    assert_eq!(row.without_lost(1..8), [1..2, 6..8]);
}

#[test]
fn age_of_records_is_counted_in_running_time() {
    let mut cluster = Cluster::initialized();
    let day = Millis::from_days(1);
    let log = LogName::Node(NodeId(1));
    for size in 1..=1_000 {
        // The clocks jump by a year every day. `run_for` would report an empty log.
        let clock = INIT_TIME.after(Millis::from_days(size % 2 * 365));
        let report = NodeReport { audit_size: size, ..node_report(NodeId(1), clock) };
        let uptime = Some(state::Uptime { process: 77, elapsed: Millis(size * day.0) });
        let proposal = proposal(Principal::Node(NodeId(1)), NodeCommand::Report(report).into());
        cluster.propose(state::Proposal { uptime, ..proposal }).reply.expect("reports");
    }
    let row = cluster.state.audit_log(log);
    assert!(row.sizes.len() < 150, "{}", row.sizes.len());
    for days in [0, 1, 30, 400, 999, 1_000] {
        let count = row.count_older_than(Millis::from_days(days), cluster.state.now().running);
        let exact = 1_000 - days;
        assert!((exact.saturating_sub(days / 16)..=exact).contains(&count), "{days} days: {count}");
    }
}
