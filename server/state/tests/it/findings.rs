//! Tests of findings: merging, replay after a change of leader, limits and retention.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use std::collections::BTreeSet;

use state::limits::{
    ALERT_TEXT_BYTES_MAX, CHART_UNIT_BYTES_MAX, EVIDENCE_MAX, FINDINGS_MAX, FINDINGS_PER_OWNER_MAX,
    FINDINGS_PER_SUBJECT_MAX,
};
use state::rows::{Finding, SecuritySettings};
use state::{Command, DetectionCommand, FindingCommand, FindingId, Outcome, Proposal, Reply, ResponseCommand};
use types::detection::{
    Alert, Chart, Evidence, EvidenceSource, ItemTotal, ResponseStep, Severity, Verdict, WindowKind,
};
use types::{AgentName, Millis, NodeId, Principal, RuleName, Time, WindowName};

use crate::common::{Cluster, INIT_TIME, proposal, root};
use crate::detection::{detail, prune_at, record, run_until, window};

const HOUR: u64 = 3_600;
const SUBJECT: &str = "spiffe://example.org/ns/default/web";

fn at(seconds: u64) -> Time {
    INIT_TIME.after(Millis::from_secs(seconds))
}

/// Returns an alert from the nodes about one event.
fn alert(seconds: u64) -> Alert {
    Alert {
        rule: RuleName::parse("probing").expect("valid name"),
        title: "Probing".to_owned(),
        summary: "from the nodes".to_owned(),
        severity: Severity::Medium,
        technique: "T1526".to_owned(),
        subject: SUBJECT.to_owned(),
        source: EvidenceSource::Node,
        steps: BTreeSet::new(),
        first_event: at(seconds),
        last_event: at(seconds),
        evidence: vec![Evidence { at: at(seconds), record: format!("node-1/{seconds}"), description: String::new() }],
        chart: None,
        credential: String::new(),
        taken: None,
    }
}

/// Returns an alert from an agent, with as much evidence as it can have.
fn from_agent(agent: &str, seconds: u64) -> Alert {
    let item = |n| Evidence { at: at(seconds), record: format!("{agent}/{seconds}-{n}"), description: String::new() };
    Alert {
        source: EvidenceSource::Agent(AgentName::parse(agent).expect("valid name")),
        summary: format!("from {agent}"),
        evidence: (0..EVIDENCE_MAX).map(item).collect(),
        ..alert(seconds)
    }
}

fn with_steps(alert: Alert) -> Alert {
    Alert { steps: [ResponseStep::Isolate].into(), ..alert }
}

fn as_leader(cluster: &mut Cluster, time: Time, command: impl Into<Command>) -> Outcome {
    run_until(cluster, time);
    cluster.propose(proposal(Principal::Node(NodeId(1)), command.into()))
}

fn as_admin(cluster: &mut Cluster, seconds: u64, command: impl Into<Command>) -> Outcome {
    run_until(cluster, at(seconds));
    let command = command.into();
    let preconditions = Some(cluster.state.preconditions(&command, Time::NEVER));
    let outcome = cluster.propose(Proposal { preconditions, ..proposal(root(), command) });
    assert!(outcome.reply.is_ok(), "{:?}", outcome.reply);
    outcome
}

/// Reports an alert, and returns the finding that it changed. Checks that `is_new_alert` predicts the result.
fn report(cluster: &mut Cluster, alert: Alert) -> Option<FindingId> {
    run_until(cluster, alert.last_event);
    let is_new = cluster.state.is_new_alert(&alert);
    let outcome = as_leader(cluster, alert.last_event, FindingCommand::Report(Box::new(alert)));
    assert_eq!(outcome.reply.is_ok(), is_new, "{:?}", outcome.reply);
    match outcome.reply {
        Ok(Reply::Finding(id)) => Some(id),
        _ => None,
    }
}

fn started(first: Alert) -> (Cluster, FindingId) {
    let mut cluster = Cluster::initialized();
    let id = report(&mut cluster, first).expect("creates a finding");
    (cluster, id)
}

/// Returns a cluster with a finding whose response is active for an hour.
fn contained() -> (Cluster, FindingId) {
    let (mut cluster, id) = started(with_steps(alert(0)));
    let settings = SecuritySettings { enforced_rules: [alert(0).rule].into(), ..SecuritySettings::default() };
    as_admin(&mut cluster, 0, DetectionCommand::SetSettings(settings));
    as_leader(&mut cluster, at(0), ResponseCommand::Start(id)).reply.expect("starts");
    assert_eq!(cluster.state.contained_count(), 1);
    (cluster, id)
}

fn resolve(cluster: &mut Cluster, id: FindingId, seconds: u64, verdict: Verdict) -> Outcome {
    as_admin(cluster, seconds, FindingCommand::Resolve { id, verdict, comment: String::new() })
}

fn finding(cluster: &Cluster, id: FindingId) -> &Finding {
    cluster.state.finding(id).expect("the finding exists")
}

#[test]
fn audit_record_names_the_finding_and_a_repeat_has_none() {
    let mut cluster = Cluster::initialized();
    let command = FindingCommand::Report(Box::new(alert(0)));
    let created = record(as_leader(&mut cluster, at(0), command.clone()));
    let id = cluster.index;
    assert_eq!(created.resource.as_str(), format!("findings/{id}"));
    let fields = ["change", "rule", "severity", "subject", "evidence"].map(|name| detail(&created, name));
    assert_eq!(fields, ["created", "probing", "medium", SUBJECT, "node-1/0"].map(Some));
    assert_eq!(as_leader(&mut cluster, at(1), command).record, None);
    let resolved = record(resolve(&mut cluster, id, 2, Verdict::Malicious));
    assert_eq!((detail(&resolved, "verdict"), detail(&resolved, "title")), (Some("malicious"), Some("Probing")));
}

#[test]
fn merges_are_rate_limited_unless_they_add_something() {
    let (mut cluster, id) = started(alert(0));
    assert_eq!(report(&mut cluster, alert(59)), None);
    for alert in [with_steps(alert(1)), Alert { severity: Severity::High, ..alert(2) }, from_agent("a", 3), alert(62)] {
        assert_eq!(report(&mut cluster, alert), Some(id));
    }
    let row = finding(&cluster, id);
    assert_eq!((row.alert_count, row.severity, row.first_event, row.last_event), (5, Severity::High, at(0), at(62)));
}

#[test]
fn chart_is_bounded_and_follows_the_summary() {
    let charted = |seconds, severity, usual| {
        let unit = "x".repeat(1_000);
        let interval = Millis::from_secs(60);
        let chart = Chart { unit, interval, end: at(seconds), values: (0..100).collect(), usual };
        Alert { chart: Some(chart), severity, ..alert(seconds) }
    };
    let (mut cluster, id) = started(charted(0, Severity::High, 1));
    let chart = |cluster: &Cluster| finding(cluster, id).chart.clone().expect("has a chart");
    assert_eq!(chart(&cluster).values, (40..100).collect::<Vec<u64>>());
    assert_eq!(chart(&cluster).unit.len(), CHART_UNIT_BYTES_MAX);
    for (seconds, severity, usual) in [(60, Severity::Low, 1), (120, Severity::High, 120)] {
        assert_eq!(report(&mut cluster, charted(seconds, severity, seconds)), Some(id));
        assert_eq!(chart(&cluster).usual, usual);
    }
}

#[test]
fn replay_changes_nothing() {
    let alerts = [alert(0), alert(30), with_steps(alert(40)), from_agent("a", 50), alert(200), alert(230), alert(400)];
    let mut cluster = Cluster::initialized();
    for (position, alert) in alerts.iter().enumerate() {
        let id = report(&mut cluster, alert.clone());
        if position == 4 {
            resolve(&mut cluster, id.expect("merges"), 300, Verdict::Malicious);
        }
        for earlier in alerts.iter().take(position + 1) {
            assert_eq!(report(&mut cluster, earlier.clone()), None, "{earlier:?}");
        }
    }
    assert_eq!(cluster.state.findings().count(), 2);
    assert_eq!(report(&mut cluster, from_agent("b", 250)), None, "it belongs to the resolved finding");
    assert_eq!(cluster.state.check(), Ok(()));
}

#[test]
fn earlier_finding_hides_neither_a_later_theft_nor_another_credential() {
    let (mut cluster, id) = started(alert(0));
    assert_eq!(report(&mut cluster, alert(HOUR)), Some(id));
    let other = report(&mut cluster, Alert { credential: "token:1".to_owned(), ..alert(HOUR + 1) });
    assert!(other > Some(id));
    assert!(report(&mut cluster, alert(2 * HOUR + 1)) > other);
}

#[test]
fn repeated_alert_updates_the_total_until_the_verdict_is_benign() {
    let with_total = |items| {
        let taken = ItemTotal { since: at(0), until: at(items), items, keys: [("key".to_owned(), items)].into() };
        Alert { taken: Some(taken), ..alert(0) }
    };
    let (mut cluster, id) = started(with_total(206));
    resolve(&mut cluster, id, 10, Verdict::Malicious);
    assert_eq!([900, 900, 206].map(|items| report(&mut cluster, with_total(items))), [Some(id), None, None]);
    assert_eq!((&finding(&cluster, id).taken, finding(&cluster, id).alert_count), (&with_total(900).taken, 1));
    resolve(&mut cluster, id, 20, Verdict::Benign);
    assert_eq!(report(&mut cluster, with_total(1_000)), None);
}

#[test]
fn only_events_after_an_expired_response_start_a_new_finding() {
    let (mut cluster, id) = contained();
    as_leader(&mut cluster, at(HOUR), ResponseCommand::Expire(id)).reply.expect("expires");
    assert_eq!(report(&mut cluster, alert(HOUR - 1)), None);
    assert!(report(&mut cluster, alert(HOUR + 1)) > Some(id));
}

#[test]
fn undo_lasts_until_the_response_would_have_expired() {
    let (mut cluster, id) = contained();
    as_admin(&mut cluster, 10, ResponseCommand::Undo { id, reason: String::new() });
    assert_eq!(report(&mut cluster, with_steps(alert(HOUR - 1))), Some(id));
    assert!(report(&mut cluster, with_steps(alert(HOUR + 1))) > Some(id));
}

#[test]
fn benign_verdict_undoes_the_response_and_mutes_the_same_alert_for_an_hour() {
    for (later, reopens) in [
        (alert(HOUR), false),
        (alert(HOUR + 11), true),
        (from_agent("a", 20), true),
        (Alert { severity: Severity::High, ..alert(20) }, true),
    ] {
        let (mut cluster, id) = contained();
        resolve(&mut cluster, id, 10, Verdict::Benign);
        assert_eq!(cluster.state.contained_count(), 0);
        assert_eq!(report(&mut cluster, later).map(|new| new > id), reopens.then_some(true));
    }
}

#[test]
fn benign_verdict_does_not_mute_a_far_larger_volume() {
    let charted = |seconds, peak| {
        let unit = "items".to_owned();
        let interval = Millis::from_secs(60);
        Alert {
            chart: Some(Chart { unit, interval, end: at(seconds), values: vec![peak], usual: 1 }),
            ..alert(seconds)
        }
    };
    let (mut cluster, id) = started(charted(0, 300));
    resolve(&mut cluster, id, 10, Verdict::Benign);
    assert_eq!(report(&mut cluster, charted(20, 600)), None);
    assert!(report(&mut cluster, charted(30, 601)).is_some_and(|new| new > id));
}

#[test]
fn benign_verdict_of_the_subject_mutes_nothing() {
    let about_admin = |seconds| Alert { subject: root().to_string(), ..alert(seconds) };
    let (mut cluster, id) = started(about_admin(0));
    resolve(&mut cluster, id, 10, Verdict::Benign);
    assert!(report(&mut cluster, about_admin(20)).is_some_and(|new| new > id));
}

#[test]
fn benign_verdict_does_not_mute_the_next_change() {
    for rule in ["tampering", "key-exfiltration", "persistence", "ransomware", "sensitive-key", "first-use"] {
        let change = |seconds| Alert { rule: RuleName::parse(rule).expect("valid name"), ..alert(seconds) };
        let (mut cluster, id) = started(change(0));
        resolve(&mut cluster, id, 10, Verdict::Benign);
        assert_eq!(report(&mut cluster, change(5)), None, "a replay does not reopen it");
        assert!(report(&mut cluster, change(20)).is_some_and(|new| new > id), "{rule}");
    }
}

#[test]
fn tampering_records_changes_in_quick_succession() {
    let tampering = |seconds| Alert { rule: RuleName::parse("tampering").expect("valid name"), ..alert(seconds) };
    let (mut cluster, id) = started(tampering(0));
    assert_eq!(report(&mut cluster, tampering(5)), Some(id));
    assert_eq!(report(&mut cluster, tampering(5)), None, "a replay changes nothing");
    assert_eq!(finding(&cluster, id).evidence.len(), 2);
}

#[test]
fn drills_and_real_findings_stay_apart() {
    let (mut cluster, real) = started(alert(0));
    as_admin(&mut cluster, 0, window("red", WindowKind::Drill, at(100), Millis::from_secs(200)));
    let drill = report(&mut cluster, alert(100)).expect("creates a finding");
    assert!(finding(&cluster, drill).is_drill() && !finding(&cluster, real).is_drill());
    assert_eq!(report(&mut cluster, alert(299)), Some(drill));
    as_admin(&mut cluster, 299, DetectionCommand::DeleteWindow(WindowName::parse("red").expect("valid name")));
    assert_eq!(report(&mut cluster, alert(299)), None, "a replay does not turn the drill into an incident");
    assert_eq!(report(&mut cluster, alert(300)), Some(real));
}

#[test]
fn steps_lapse_when_a_source_stops_asking_for_them() {
    let (mut cluster, id) = started(with_steps(from_agent("a", 0)));
    report(&mut cluster, from_agent("a", 60));
    report(&mut cluster, Alert { source: EvidenceSource::Unverified, ..with_steps(alert(60)) });
    let row = finding(&cluster, id);
    assert!(row.sources.len() == 2 && row.sources.values().all(|report| report.steps.is_empty()), "{row:?}");
}

#[test]
fn agents_cannot_displace_what_the_nodes_report() {
    let (mut cluster, id) = started(from_agent("a", 0));
    report(&mut cluster, from_agent("b", 1));
    assert_eq!(finding(&cluster, id).summary, "from a");
    for minute in 1..=4 {
        report(&mut cluster, alert(minute * 60));
        report(&mut cluster, Alert { severity: Severity::Critical, ..from_agent("a", minute * 60 + 1) });
    }
    let row = finding(&cluster, id);
    let from_nodes = row.evidence.iter().filter(|item| item.record.starts_with("node-1/")).count();
    assert_eq!((row.summary.as_str(), from_nodes), ("from the nodes", 4));
}

#[test]
fn long_text_is_truncated() {
    let long = "é\n".repeat(ALERT_TEXT_BYTES_MAX);
    let evidence = vec![Evidence { at: at(0), record: long.clone(), description: long.clone() }; EVIDENCE_MAX + 1];
    let huge = Alert { subject: long.clone(), summary: long, evidence, ..alert(0) };
    let (mut cluster, id) = started(huge.clone());
    let row = finding(&cluster, id);
    assert!(row.subject.len() <= ALERT_TEXT_BYTES_MAX && row.summary.ends_with('~') && !row.summary.contains('\n'));
    assert_eq!(row.evidence.len(), EVIDENCE_MAX);
    assert_eq!(report(&mut cluster, huge), None);
}

#[test]
fn event_from_a_wrong_clock_does_not_mask_later_alerts() {
    let mut cluster = Cluster::initialized();
    let future = FindingCommand::Report(Box::new(alert(1_000 * HOUR)));
    as_leader(&mut cluster, at(0), future).reply.expect("creates a finding");
    assert!(report(&mut cluster, alert(HOUR)).is_some());
}

#[test]
fn namespace_is_set_only_for_our_workloads_and_never_for_canaries() {
    for (rule, subject, expected) in [
        ("probing", SUBJECT, Some("default")),
        ("canary-key", SUBJECT, None),
        ("sensitive-key-denied", SUBJECT, None),
        ("probing", "spiffe://other.example/ns/default/web", None),
        ("probing", "spiffe://example.org/ns/missing/web", None),
        ("probing", "operators/root", None),
    ] {
        let rule = RuleName::parse(rule).expect("valid name");
        let subject = subject.to_owned();
        let (cluster, id) = started(Alert { rule, subject, ..alert(0) });
        assert_eq!(finding(&cluster, id).namespace.as_ref().map(|name| name.as_str()), expected);
    }
}

fn flood(agent: &str, number: usize, seconds: u64) -> Alert {
    Alert { subject: format!("{SUBJECT}-{agent}-{number}"), evidence: Vec::new(), ..from_agent(agent, seconds) }
}

#[test]
fn agent_at_its_quota_displaces_only_its_own_findings() {
    let (mut cluster, other) = started(from_agent("honest", 0));
    assert_eq!(report(&mut cluster, from_agent("liar", 0)), Some(other));
    let own: Vec<FindingId> =
        (0..FINDINGS_PER_OWNER_MAX).filter_map(|number| report(&mut cluster, flood("liar", number, 1))).collect();
    assert_eq!(report(&mut cluster, flood("liar", 1_000, 2)), None);
    assert!(report(&mut cluster, flood("honest", 0, 2)).is_some());
    resolve(&mut cluster, own[7], 3, Verdict::Benign);
    assert!(report(&mut cluster, flood("liar", 1_000, 4)).is_some());
    assert!(report(&mut cluster, flood("liar", 1_001, 2 * HOUR)).is_some());
    let remains = [other, own[0], own[1], own[7]].map(|id| cluster.state.finding(id).is_some());
    assert_eq!(remains, [true, false, true, false]);
    assert_eq!(cluster.state.check(), Ok(()));
}

fn canary(credential: &str, seconds: u64) -> Alert {
    let rule = RuleName::parse("canary-key").expect("valid name");
    Alert { rule, severity: Severity::Critical, credential: credential.to_owned(), ..alert(seconds) }
}

fn revoking(alert: Alert) -> Alert {
    Alert { steps: [ResponseStep::Revoke].into(), ..alert }
}

#[test]
fn many_credentials_of_one_subject_share_a_finding_unless_they_need_a_response() {
    let mut cluster = Cluster::initialized();
    for number in 0..600 {
        report(&mut cluster, canary(&format!("aws:{number}"), 0));
    }
    assert_eq!(cluster.state.findings().count(), FINDINGS_PER_SUBJECT_MAX + 1);
    let id = report(&mut cluster, revoking(canary("aws:599", 1))).expect("creates a finding");
    assert_eq!(finding(&cluster, id).credential, "aws:599");
    assert!(cluster.state.needs_response(id, cluster.state.now()));
}

#[test]
fn full_quota_neither_prevents_a_response_nor_ends_a_revocation() {
    let (mut cluster, revoked) = started(revoking(canary("aws:A", 0)));
    as_leader(&mut cluster, at(0), ResponseCommand::Start(revoked)).reply.expect("starts");
    resolve(&mut cluster, revoked, 1, Verdict::Malicious);
    let other = |number: usize, seconds| Alert { subject: format!("{SUBJECT}-{number}"), ..canary("", seconds) };
    let stored = (0..FINDINGS_PER_OWNER_MAX).filter_map(|number| report(&mut cluster, other(number, 2))).count();
    assert_eq!(stored, FINDINGS_PER_OWNER_MAX - 1);
    assert!(report(&mut cluster, revoking(canary("aws:B", 3))).is_some());
    assert!(report(&mut cluster, other(1_000, 2 * HOUR)).is_some());
    assert!(cluster.state.is_revoked_by_response("aws:A"));
}

#[test]
fn full_table_evicts_from_the_largest_owner() {
    let (mut cluster, small) = started(alert(0));
    for number in 1..FINDINGS_MAX + 5 {
        assert!(report(&mut cluster, flood(&format!("a{}", number % 20), number, 1)).is_some());
    }
    assert_eq!(cluster.state.findings().count(), FINDINGS_MAX);
    assert!(cluster.state.finding(small).is_some());
}

#[test]
fn old_finding_is_pruned_with_its_response_once_that_has_ended() {
    let (mut cluster, id) = contained();
    let later = at(91 * 24 * HOUR);
    assert!(!prune_at(&mut cluster, later));
    as_leader(&mut cluster, later, ResponseCommand::Expire(id)).reply.expect("expires");
    assert!(prune_at(&mut cluster, later));
    assert!(cluster.state.finding(id).is_none() && cluster.state.response(id).is_none());
    assert_eq!(cluster.state.check(), Ok(()));
}

#[test]
fn clocks_that_jump_ahead_end_no_response_and_prune_no_finding() {
    let (mut cluster, id) = contained();
    cluster.set_clocks(at(300 * 24 * HOUR));
    assert_eq!(cluster.state.responses_due(cluster.state.now()), []);
    cluster.run_for(Millis::from_hours(1));
    as_leader(&mut cluster, at(0), ResponseCommand::Expire(id)).reply.expect("expires");
    assert!(!cluster.state.findings_prune_due());
}

#[test]
fn what_was_written_while_the_clocks_were_ahead_hides_no_alert() {
    for ahead in [HOUR / 2, 300 * 24 * HOUR] {
        let (mut cluster, old) = started(alert(0));
        cluster.set_clocks(at(ahead));
        resolve(&mut cluster, old, ahead, Verdict::Benign);
        let future = report(&mut cluster, with_steps(canary("", ahead)));
        let start = ResponseCommand::Start(future.expect("creates a finding"));
        as_leader(&mut cluster, at(0), start).reply.expect("starts");
        cluster.set_clocks(at(0));
        assert!(report(&mut cluster, canary("", 1)) > future, "{ahead}");
        assert!(report(&mut cluster, alert(HOUR + 1)) > future, "{ahead}");
        cluster.run_for(Millis::from_hours(1));
        assert_eq!(cluster.state.responses_due(cluster.state.now()).len(), 1, "the response should expire");
    }
}
