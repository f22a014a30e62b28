//! Tests of compliance exceptions, and of the findings that changes of a check's status raise.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use std::collections::BTreeSet;

use state::limits::EXCEPTION_RETENTION;
use state::rows::{CheckStatus, ComplianceException};
use state::{ComplianceCommand, FindingCommand, Reply};
use types::detection::{Alert, COMPLIANCE_RULE, EvidenceSource, Severity, Verdict};
use types::{CheckName, ExceptionName, Millis, NodeId, Principal, Reason, RuleName};

use crate::common::{Cluster, INIT_TIME, proposal};
use crate::detection::prune_at;

fn check() -> CheckName {
    CheckName::parse("key-rotation").expect("valid name")
}

fn as_leader(cluster: &mut Cluster, command: ComplianceCommand) -> Result<Reply, Reason> {
    cluster.propose(proposal(Principal::Node(NodeId(1)), command.into())).reply.map_err(|refusal| refusal.reason)
}

fn record(cluster: &mut Cluster, status: CheckStatus) -> Result<Reply, Reason> {
    as_leader(cluster, ComplianceCommand::RecordStatuses([(check(), status)].into()))
}

fn report(cluster: &mut Cluster) -> Result<Reply, Reason> {
    let alert = Alert {
        rule: RuleName::parse(COMPLIANCE_RULE).expect("valid name"),
        title: "Compliance check failed".to_owned(),
        summary: String::new(),
        severity: Severity::Medium,
        technique: String::new(),
        subject: "checks/key-rotation".to_owned(),
        source: EvidenceSource::Node,
        steps: BTreeSet::new(),
        first_event: INIT_TIME,
        last_event: INIT_TIME,
        evidence: Vec::new(),
        chart: None,
        credential: String::new(),
        taken: None,
    };
    as_leader(cluster, ComplianceCommand::ReportFailure { check: check(), alert: Box::new(alert) })
}

fn create(cluster: &mut Cluster, owner: &str, duration: Millis) -> Result<Reply, Reason> {
    let owner = owner.to_owned();
    let reason = "accepted".to_owned();
    let expires = cluster.state.time().after(duration);
    let exception = ComplianceException { check: check(), resource: None, owner, reason, expires };
    let name = ExceptionName::parse("legacy").expect("valid name");
    cluster.execute(ComplianceCommand::CreateException { name, exception }).map_err(|refusal| refusal.reason)
}

#[test]
fn baseline_raises_no_finding_and_unknown_checks_are_forgotten() {
    let mut cluster = Cluster::initialized();
    assert_eq!(report(&mut cluster), Err(Reason::Conflict));
    assert_eq!(record(&mut cluster, CheckStatus::Fail), Ok(Reply::Done));
    assert_eq!(record(&mut cluster, CheckStatus::Fail), Err(Reason::Conflict));
    assert_eq!(report(&mut cluster), Err(Reason::Conflict));
    assert_eq!((cluster.state.findings().count(), cluster.state.check_statuses().count()), (0, 1));
    assert_eq!(as_leader(&mut cluster, ComplianceCommand::RecordStatuses([].into())), Ok(Reply::Done));
    assert_eq!(cluster.state.check_statuses().count(), 0);
}

#[test]
fn new_failure_is_neither_lost_nor_doubled() {
    for before in [CheckStatus::Pass, CheckStatus::Excepted, CheckStatus::NotAssessed] {
        let mut cluster = Cluster::initialized();
        assert_eq!(record(&mut cluster, before), Ok(Reply::Done));
        // A leader that stops after this entry has not recorded the failure, so its successor reports it.
        assert_eq!(record(&mut cluster, CheckStatus::Fail), Err(Reason::Conflict));
        assert!(matches!(report(&mut cluster), Ok(Reply::Finding(_))));
        assert_eq!(report(&mut cluster), Err(Reason::Conflict));
        assert_eq!(cluster.state.findings().map(|(_, row)| row.alert_count).collect::<Vec<_>>(), [1]);
    }
}

#[test]
fn repeated_failure_updates_an_open_finding_and_follows_a_resolved_one() {
    let mut cluster = Cluster::initialized();
    let fail_again = |cluster: &mut Cluster| {
        record(cluster, CheckStatus::Pass).expect("is recorded");
        report(cluster).expect("is reported")
    };
    let first = fail_again(&mut cluster);
    assert_eq!(fail_again(&mut cluster), first);
    let (id, count) = cluster.state.findings().map(|(id, row)| (*id, row.alert_count)).next().expect("exists");
    assert_eq!(count, 2);
    cluster
        .execute(FindingCommand::Resolve { id, verdict: Verdict::Benign, comment: String::new() })
        .expect("resolves");
    assert_ne!(fail_again(&mut cluster), first);
}

#[test]
fn exception_is_validated_and_removed_after_its_retention() {
    let mut cluster = Cluster::initialized();
    let day = Millis::from_days(1);
    for (owner, duration) in [(" ", day), ("a\nb", day), ("pay", Millis::ZERO), ("pay", Millis::from_days(366))] {
        assert_eq!(create(&mut cluster, owner, duration), Err(Reason::InvalidArgument), "{owner:?} {duration}");
    }
    assert_eq!(create(&mut cluster, "pay", day), Ok(Reply::Done));
    assert_eq!(create(&mut cluster, "pay", day), Err(Reason::AlreadyExists));
    let end = INIT_TIME.after(day).after(EXCEPTION_RETENTION);
    prune_at(&mut cluster, end.before(Millis(1)));
    assert_eq!(as_leader(&mut cluster, ComplianceCommand::PruneExceptions), Err(Reason::NotDue));
    prune_at(&mut cluster, end);
    assert_eq!(as_leader(&mut cluster, ComplianceCommand::PruneExceptions), Ok(Reply::Done));
    assert_eq!(cluster.state.exceptions().count(), 0);
}

#[test]
fn exception_that_was_created_while_the_clocks_were_ahead_ends_on_time() {
    let mut cluster = Cluster::initialized();
    let day = Millis::from_days(1);
    cluster.set_clocks(INIT_TIME.after(Millis::from_days(100)));
    assert_eq!(create(&mut cluster, "pay", day), Ok(Reply::Done));
    cluster.set_clocks(INIT_TIME.after(Millis::from_days(300)));
    assert!(!cluster.state.exceptions_prune_due());
    cluster.set_clocks(INIT_TIME);
    assert_eq!(create(&mut cluster, "pay", day), Err(Reason::AlreadyExists));
    cluster.run_for(day);
    assert_eq!(create(&mut cluster, "pay", day), Ok(Reply::Done));
}
