//! Tests of automated responses: what evidence justifies, the safeguards, and the life cycle.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use state::limits::{ENROLLMENT_TTL_MAX, FINDING_SOURCES_MAX, FINDINGS_PER_OWNER_MAX};
use state::rows::SecuritySettings;
use state::{
    AgentCommand, Command, DetectionCommand, FindingCommand, FindingId, JoinKind, JoinTokenCommand, OperatorCommand,
    Reply, ResponseCommand, RoleCommand,
};
use types::detection::{Alert, EvidenceSource, ResponseStep, Severity, Verdict};
use types::{
    Binding, Millis, NamespaceName, NodeId, OperatorName, Principal, Reason, Role, RuleName, Scope, SpkiHash, TokenId,
};

use crate::common::{Cluster, INIT_TIME, agent, proposal, root};
use crate::detection::run_until;
use crate::signals::{at, cluster_with_provider};

pub(crate) const API: &str = "spiffe://example.org/ns/default/api";
/// The source of evidence that a node authenticated. Any other name is that of an agent, which may be followed by
/// `/` and the namespace of the proxy.
pub(crate) const NODES: &str = "nodes";
/// The default duration of a response, in seconds.
pub(crate) const HOUR: u64 = 3_600;
/// The rules of the alerts in these tests.
pub(crate) const RULES: &[&str] = &["test", "other", "probing", "persistence", "canary-key"];

/// Returns a cluster that enforces [`RULES`], with the identity provider `corp` and the agents `a`, `b` and `c`.
pub(crate) fn enforcing() -> Cluster {
    let mut cluster = cluster_with_provider();
    for (number, name) in [(0x51, "a"), (0x52, "b"), (0x53, "c")] {
        let id = TokenId([number; 16]);
        let secret_hash = [number; 32];
        let expires = at(HOUR);
        let kind = JoinKind::Agent(agent(name));
        let allowed_namespaces = [NamespaceName::default_namespace()].into();
        let create = JoinTokenCommand::Create { id, secret_hash, kind, expires, allowed_namespaces };
        cluster.execute(Command::JoinToken(create)).expect("token is created");
        let spki = SpkiHash([number; 32]);
        let expires = at(24 * HOUR);
        let redeem = AgentCommand::RedeemToken { token: id, secret_hash, spki, expires };
        cluster.propose(proposal(Principal::JoinToken, Command::Agent(redeem))).reply.expect("enrolls");
    }
    configure(&mut cluster, RULES, 10);
    cluster
}

pub(crate) fn principal(text: &str) -> Principal {
    Principal::parse(text).expect("valid principal")
}

/// Enrolls `operators/bob`, who has no role.
pub(crate) fn enroll_bob(cluster: &mut Cluster) {
    let name = OperatorName::parse("bob").expect("valid name");
    let spki = SpkiHash([0x61; 32]);
    let enroll = OperatorCommand::Enroll { name, spki, expires: at(24 * HOUR) };
    cluster.execute(Command::Operator(enroll)).expect("enrolls");
}

/// Reports an alert in the given second, and applies the commands that are then due. `steps` has spaces between names.
pub(crate) fn alert(cluster: &mut Cluster, second: u64, subject: &str, source: &str, steps: &str) -> FindingId {
    let id = report(cluster, second, "test", subject, source, steps);
    reconcile(cluster, second);
    id
}

/// Reports an alert of a rule in the given second, and returns its finding.
pub(crate) fn report(
    cluster: &mut Cluster,
    second: u64,
    rule: &str,
    subject: &str,
    source: &str,
    steps: &str,
) -> FindingId {
    let alert = new_alert(second, rule, subject, source, steps);
    let id = match as_leader(cluster, second, Command::Finding(FindingCommand::Report(Box::new(alert)))) {
        Ok(Reply::Finding(id)) => Some(id),
        _ => None,
    };
    id.expect("the alert should create or change a finding")
}

/// Returns an alert about one event in the given second.
pub(crate) fn new_alert(second: u64, rule: &str, subject: &str, source: &str, steps: &str) -> Alert {
    Alert {
        rule: RuleName::parse(rule).expect("valid name"),
        title: "Test".to_owned(),
        summary: "Something happened.".to_owned(),
        severity: Severity::High,
        technique: String::new(),
        subject: subject.to_owned(),
        source: match source {
            NODES => EvidenceSource::Node,
            "unverified" => EvidenceSource::Unverified,
            name => match name.split_once('/') {
                Some((name, namespace)) => EvidenceSource::Proxy(agent(name), crate::common::ns(namespace)),
                None => EvidenceSource::Agent(agent(name)),
            },
        },
        steps: steps.split_whitespace().map(|step| ResponseStep::parse(step).expect("known step")).collect(),
        first_event: at(second),
        last_event: at(second),
        evidence: Vec::new(),
        chart: None,
        credential: String::new(),
        taken: None,
    }
}

/// Applies the commands that are due in the given second, as the leader does, and checks that they settle.
pub(crate) fn reconcile(cluster: &mut Cluster, second: u64) {
    run_until(cluster, at(second));
    for _ in 0..20 {
        let Some(command) = cluster.state.responses_due(cluster.state.now()).into_iter().next() else { break };
        as_leader(cluster, second, Command::Response(command)).expect("a due command should be accepted");
    }
    assert_eq!(cluster.state.responses_due(cluster.state.now()), []);
}

pub(crate) fn as_leader(cluster: &mut Cluster, second: u64, command: Command) -> Result<Reply, Reason> {
    run_until(cluster, at(second));
    let proposal = proposal(Principal::Node(NodeId(1)), command);
    cluster.propose(proposal).reply.map_err(|refusal| refusal.reason)
}

pub(crate) fn undo(cluster: &mut Cluster, id: FindingId) -> Result<Reply, Reason> {
    let command = ResponseCommand::Undo { id, reason: "a mistake".to_owned() };
    cluster.execute(Command::Response(command)).map_err(|refusal| refusal.reason)
}

pub(crate) fn configure(cluster: &mut Cluster, rules: &[&str], contained_max: u32) {
    let enforced_rules = rules.iter().map(|rule| RuleName::parse(rule).expect("valid name")).collect();
    let settings = SecuritySettings { enforced_rules, contained_max, ..SecuritySettings::default() };
    cluster.execute(Command::Detection(DetectionCommand::SetSettings(settings))).expect("settings are valid");
}

/// Like [`alert`], from the nodes in second 0, about one credential.
pub(crate) fn alert_about(cluster: &mut Cluster, subject: &str, credential: &str, steps: &str) -> FindingId {
    let alert = Alert { credential: credential.to_owned(), ..new_alert(0, "test", subject, NODES, steps) };
    let reply = as_leader(cluster, 0, Command::Finding(FindingCommand::Report(Box::new(alert))));
    reconcile(cluster, 0);
    (if let Ok(Reply::Finding(id)) = reply { Some(id) } else { None }).expect("the alert should create a finding")
}

/// Describes a response, such as `active isolate @a`.
fn summary(cluster: &Cluster, id: FindingId) -> String {
    let Some(row) = cluster.state.response(id) else { return "none".to_owned() };
    let steps = row.steps.iter().map(ToString::to_string);
    let agents = row.agents.iter().flatten().map(|agent| format!("@{agent}"));
    let agents = agents.chain(row.proxies.iter().map(|(agent, namespace)| format!("@{agent}/{namespace}")));
    [row.state.as_str().to_owned()].into_iter().chain(steps).chain(agents).collect::<Vec<_>>().join(" ")
}

/// Reports an alert in second 0, and returns the state of its response.
fn state_after(cluster: &mut Cluster, subject: &str, source: &str) -> &'static str {
    let id = alert(cluster, 0, subject, source, "quarantine");
    cluster.state.response(id).expect("has a response").state.as_str()
}

fn workload(path: &str) -> String {
    format!("spiffe://example.org/ns/{path}")
}

#[test]
fn evidence_decides_the_steps_and_where_they_apply() {
    /// The second, source and steps of each alert.
    type Alerts = &'static [(u64, &'static str, &'static str)];
    let cases: [(&str, Alerts, &str); 16] = [
        (API, &[(0, NODES, "quarantine isolate")], "active quarantine isolate"),
        (API, &[(0, NODES, "")], "none"),
        (API, &[(0, "unverified", "quarantine")], "none"),
        (API, &[(0, "a", "quarantine isolate")], "active isolate @a"),
        (API, &[(0, "a", "revoke")], "none"),
        (API, &[(0, "a", "quarantine"), (70, "a", "quarantine")], "active isolate @a"),
        (API, &[(0, "a", "isolate"), (1, "b", "isolate")], "active isolate"),
        (API, &[(0, "a", "quarantine isolate"), (1, "b", "revoke isolate")], "active isolate"),
        (API, &[(0, "a", "isolate"), (1, "b", "")], "active isolate @a"),
        (API, &[(0, "a", "isolate"), (301, "b", "isolate")], "active isolate @a @b"),
        (API, &[(0, "a", "isolate"), (1, "unknown", "isolate")], "active isolate @a"),
        (API, &[(0, "a", "isolate"), (1, NODES, "quarantine")], "active quarantine"),
        (API, &[(0, NODES, "isolate"), (70, NODES, "quarantine")], "active quarantine isolate"),
        ("users/corp/alice", &[(0, NODES, "quarantine isolate")], "active quarantine"),
        ("users/corp/alice", &[(0, "a", "quarantine"), (1, "b", "quarantine")], "none"),
        ("10.0.0.7", &[(0, NODES, "quarantine")], "none"),
    ];
    for (subject, alerts, expected) in cases {
        let mut cluster = enforcing();
        let ids: Vec<_> =
            alerts.iter().map(|(second, source, steps)| alert(&mut cluster, *second, subject, source, steps)).collect();
        assert_eq!(summary(&cluster, *ids.first().expect("has alerts")), expected, "{subject} {alerts:?}");
        assert!(cluster.state.responses().count() <= 1, "widening keeps one response");
    }
}

#[test]
fn banned_agent_is_no_second_source() {
    let mut cluster = enforcing();
    alert(&mut cluster, 0, API, "a", "isolate");
    cluster.execute(Command::Agent(AgentCommand::Revoke { name: agent("a"), ban: true })).expect("banned");
    let id = alert(&mut cluster, 1, API, "b", "isolate");
    assert_eq!(summary(&cluster, id), "active isolate @a @b");
}

#[test]
fn protected_principals_are_never_contained() {
    let mut cluster = enforcing();
    let foreign = "spiffe://other.org/ns/default/api";
    let node = "spiffe://example.org/chancery/node";
    for subject in ["nodes/1", "agents/a", "identityProviders/corp", "operators/root", "seal", foreign, node] {
        assert_eq!(state_after(&mut cluster, subject, NODES), "skipped", "{subject}");
    }
    assert_eq!(cluster.state.contained_count(), 0);
}

#[test]
fn user_is_contained_only_while_a_break_glass_admin_can_undo_it() {
    for (seconds_left, expected) in [(HOUR + 1, "active quarantine"), (HOUR - 1, "skipped quarantine")] {
        let mut cluster = enforcing();
        let second = ENROLLMENT_TTL_MAX.0 / 1_000 - seconds_left;
        let id = alert(&mut cluster, second, "users/corp/alice", NODES, "quarantine");
        assert_eq!(summary(&cluster, id), expected);
        let id = alert(&mut cluster, second, API, NODES, "quarantine");
        assert_eq!(summary(&cluster, id), "active quarantine", "a workload cannot be an admin");
    }
}

#[test]
fn operator_that_becomes_a_break_glass_admin_is_released() {
    let mut cluster = enforcing();
    let bob = principal("operators/bob");
    enroll_bob(&mut cluster);
    alert(&mut cluster, 0, "operators/bob", NODES, "quarantine");
    assert!(cluster.state.is_quarantined_by_response(&bob));
    let binding = Binding { principal: bob.clone(), role: Role::Admin, scope: Scope::Cluster };
    cluster.execute(RoleCommand::Grant(binding)).expect("granted");
    assert!(!cluster.state.is_contained(&bob));
}

#[test]
fn credential_is_revoked_before_its_identity_is_quarantined() {
    const ALL: &str = "revoke quarantine isolate";
    for (subject, credential, steps, expected) in [
        (API, "token:01", ALL, "active revoke"),
        (API, "aws:ASIA1/token:01", ALL, "active revoke"),
        (API, "jwt-svid:01", ALL, "active revoke"),
        (API, "svid:01", "revoke", "active revoke"),
        (API, "svid:01", ALL, "active revoke quarantine isolate"),
        (API, "fixed-token:01", ALL, "active quarantine isolate"),
        (API, "secret-id:01", "revoke", "none"),
        (API, "token:01", "quarantine", "active quarantine"),
        ("operators/root", "token:01", ALL, "active revoke"),
        ("operators/root", "key:01", ALL, "skipped quarantine"),
        ("identityProviders/corp", "token:01", ALL, "skipped quarantine"),
    ] {
        let mut cluster = enforcing();
        let id = alert_about(&mut cluster, subject, credential, steps);
        assert_eq!(summary(&cluster, id), expected, "{subject} {credential} {steps}");
        assert_eq!(cluster.state.is_revoked_by_response(credential), expected.starts_with("active revoke"));
        assert_eq!(
            cluster.state.contained_count(),
            usize::from(expected.starts_with("active") && expected.contains("quarantine"))
        );
    }

    let mut cluster = enforcing();
    let ids = ["aws:A", "aws:B", "aws:C"].map(|credential| alert_about(&mut cluster, API, credential, ALL));
    let expected = ["active revoke", "active revoke", "active revoke quarantine isolate"];
    assert_eq!(ids.map(|id| summary(&cluster, id)), expected, "the thief can get new credentials");
}

#[test]
fn revoked_credential_outlasts_its_response_unless_that_is_undone() {
    let mut cluster = enforcing();
    let credentials = ["aws:A", "aws:B", "jwt:01"];
    let [lasting, mistake, _] = credentials.map(|credential| alert_about(&mut cluster, API, credential, "revoke"));
    undo(&mut cluster, mistake).expect("undone");
    assert_eq!(credentials.map(|name| cluster.state.is_revoked_by_response(name)), [true, false, true]);
    reconcile(&mut cluster, HOUR);
    assert_eq!(credentials.map(|name| cluster.state.is_revoked_by_response(name)), [true, false, false]);
    assert_eq!(cluster.state.responses_to_call(API, "aws:A"), [lasting].into());
    undo(&mut cluster, lasting).expect("a revocation can be undone after its response has expired");
    assert!(!cluster.state.is_revoked_by_response("aws:A"));
    assert_eq!(cluster.state.check(), Ok(()));
}

#[test]
fn only_canaries_are_enforced_at_first_and_no_other_rule_takes_their_room() {
    let mut cluster = cluster_with_provider();
    let respond = |cluster: &mut Cluster, rule, path| {
        let id = report(cluster, 0, rule, &workload(path), NODES, "quarantine");
        reconcile(cluster, 0);
        id
    };
    let ids = [("test", "pay/1"), ("canary-key", "pay/2")].map(|(rule, path)| respond(&mut cluster, rule, path));
    assert_eq!(ids.map(|id| summary(&cluster, id)), ["none", "active quarantine"]);
    configure(&mut cluster, RULES, 2);
    let ids = [("test", "web/1"), ("test", "ads/1"), ("canary-key", "ads/2")];
    let ids = ids.map(|(rule, path)| respond(&mut cluster, rule, path));
    assert_eq!(ids.map(|id| summary(&cluster, id)), ["active quarantine", "skipped quarantine", "active quarantine"]);
    let revoked = alert_about(&mut cluster, API, "token:01", "revoke quarantine");
    assert_eq!(summary(&cluster, revoked), "active revoke", "the cap counts only identities");
    configure(&mut cluster, &["canary-key"], 2);
    assert_eq!(ids.map(|id| summary(&cluster, id)), ["undone quarantine", "skipped quarantine", "active quarantine"]);
}

#[test]
fn cap_limits_identities_and_each_tenant_gets_half() {
    let mut cluster = enforcing();
    configure(&mut cluster, RULES, 5);
    for (subject, expected) in [
        (workload("pay/1"), "active"),
        (workload("pay/2"), "active"),
        (workload("pay/3"), "active"),
        (workload("pay/4"), "skipped"),
        (workload("web/1"), "active"),
        ("users/corp/alice".to_owned(), "active"),
        ("users/corp/ALICE".to_owned(), "active"),
        (workload("web/2"), "skipped"),
    ] {
        assert_eq!(state_after(&mut cluster, &subject, NODES), expected, "{subject}");
    }
    assert_eq!(cluster.state.contained_count(), 5);
}

#[test]
fn one_provider_cannot_fill_the_cap() {
    let mut cluster = enforcing();
    configure(&mut cluster, RULES, 2);
    let states = ["users/corp/1", "users/corp/2", API].map(|subject| state_after(&mut cluster, subject, NODES));
    assert_eq!(states, ["active", "skipped", "active"]);
}

#[test]
fn lying_agent_fills_only_its_own_cap_and_causes_no_conflicts() {
    let mut cluster = enforcing();
    configure(&mut cluster, RULES, 1);
    let revision = cluster.state.global_revision();
    assert_eq!(state_after(&mut cluster, &workload("pay/1"), "a"), "active");
    assert_eq!(state_after(&mut cluster, &workload("pay/2"), "a"), "skipped");
    assert_eq!(state_after(&mut cluster, &workload("pay/3"), "b"), "active");
    assert_eq!(cluster.state.global_revision(), revision);
    assert_eq!(state_after(&mut cluster, &workload("pay/4"), NODES), "active");
    assert!(cluster.state.global_revision() > revision);

    // The cap also prevents widening, but each reporting agent still protects its own workloads.
    let id = alert(&mut cluster, 1, &workload("pay/1"), "c", "quarantine");
    assert_eq!(summary(&cluster, id), "active isolate @a @c");
}

#[test]
fn one_namespace_cannot_fill_the_cap_of_an_agent() {
    let mut cluster = enforcing();
    configure(&mut cluster, RULES, 2);
    let states = ["pay/1", "pay/2", "web/1", "ads/1"].map(|path| state_after(&mut cluster, &workload(path), "a"));
    assert_eq!(states, ["active", "skipped", "active", "skipped"]);
}

#[test]
fn only_an_ongoing_attack_is_contained_when_room_frees_up() {
    let mut cluster = enforcing();
    configure(&mut cluster, RULES, 1);
    alert(&mut cluster, 0, API, NODES, "quarantine");
    let over = alert(&mut cluster, 0, &workload("pay/over"), NODES, "quarantine");
    let ongoing = alert(&mut cluster, HOUR - 10, &workload("pay/ongoing"), NODES, "quarantine");
    assert_eq!(summary(&cluster, ongoing), "skipped quarantine");
    reconcile(&mut cluster, HOUR);
    assert_eq!([over, ongoing].map(|id| summary(&cluster, id)), ["skipped quarantine", "active quarantine"]);
    assert_eq!(cluster.state.response(ongoing).map(|row| row.expires.time(row.created)), Some(at(2 * HOUR)));
}

#[test]
fn only_an_ongoing_attack_is_contained_when_enforcement_starts() {
    let mut cluster = enforcing();
    configure(&mut cluster, &[], 10);
    let old = alert(&mut cluster, 0, API, NODES, "quarantine");
    let ongoing = alert(&mut cluster, 400, &workload("pay/ongoing"), NODES, "quarantine");
    assert_eq!(summary(&cluster, ongoing), "none");
    configure(&mut cluster, RULES, 10);
    reconcile(&mut cluster, 410);
    assert_eq!([old, ongoing].map(|id| summary(&cluster, id)), ["none", "active quarantine"]);
    assert_eq!(as_leader(&mut cluster, 410, Command::Response(ResponseCommand::Start(old))), Err(Reason::NotDue));
}

#[test]
fn ended_response_is_never_restarted() {
    let ways: [fn(&mut Cluster, FindingId); 3] = [
        |cluster, id| drop(undo(cluster, id).expect("undone")),
        |cluster, _| {
            configure(cluster, &[], 10);
            configure(cluster, RULES, 10);
        },
        |cluster, id| {
            let resolve = FindingCommand::Resolve { id, verdict: Verdict::Benign, comment: String::new() };
            cluster.execute(Command::Finding(resolve)).expect("resolved");
        },
    ];
    for end in ways {
        let mut cluster = enforcing();
        let id = alert(&mut cluster, 0, API, NODES, "quarantine");
        end(&mut cluster, id);
        reconcile(&mut cluster, 1);
        assert_eq!((summary(&cluster, id).as_str(), cluster.state.contained_count()), ("undone quarantine", 0));
        assert_eq!(undo(&mut cluster, id), Err(Reason::PreconditionFailed));
    }
}

#[test]
fn resolved_finding_gets_no_response() {
    let mut cluster = enforcing();
    let id = report(&mut cluster, 0, "test", API, NODES, "quarantine");
    let resolve = FindingCommand::Resolve { id, verdict: Verdict::Malicious, comment: String::new() };
    cluster.execute(Command::Finding(resolve)).expect("resolved");
    assert_eq!(cluster.state.responses_due(cluster.state.now()), []);
}

#[test]
fn response_is_confirmed_once_and_expires_on_time() {
    let mut cluster = enforcing();
    let id = alert(&mut cluster, 0, API, NODES, "quarantine");
    let [start, confirm, expire] =
        [ResponseCommand::Start(id), ResponseCommand::Confirm(id), ResponseCommand::Expire(id)].map(Command::Response);
    assert!(start.requires_fence() && !start.grows_state());
    assert_eq!(cluster.execute(expire.clone()).map_err(|refusal| refusal.reason), Err(Reason::PermissionDenied));
    for (second, command, expected) in [
        (1, &start, Err(Reason::NotDue)),
        (1, &confirm, Ok(Reply::Done)),
        (2, &confirm, Err(Reason::NotDue)),
        (HOUR - 1, &expire, Err(Reason::NotDue)),
        (HOUR, &expire, Ok(Reply::Done)),
        (HOUR, &expire, Err(Reason::NotDue)),
    ] {
        assert_eq!(as_leader(&mut cluster, second, command.clone()), expected, "{command:?} at {second}");
    }
    let row = cluster.state.response(id).expect("is kept");
    assert_eq!((row.state.as_str(), row.effective), ("expired", Some(INIT_TIME.after(Millis::from_secs(1)))));
    let next = alert(&mut cluster, HOUR + 1, API, NODES, "quarantine");
    assert_eq!((next == id, summary(&cluster, next).as_str()), (false, "active quarantine"));
}

#[test]
fn audit_record_describes_the_response() {
    let mut cluster = enforcing();
    let id = report(&mut cluster, 0, "test", API, "a", "isolate");
    let start = Command::Response(ResponseCommand::Start(id));
    let leaf = cluster.propose(proposal(Principal::Node(NodeId(1)), start)).record.expect("is audited");
    let leaf = String::from_utf8(leaf.bytes).expect("JSON");
    let resource = format!("responses/{id}");
    let finding = format!("findings/{id}");
    for text in [resource.as_str(), finding.as_str(), API, "isolate", "agents", "active"] {
        assert!(leaf.contains(text), "{text} in {leaf}");
    }
    undo(&mut cluster, id).expect("undone");
    let state = &cluster.state.response(id).expect("is kept").state;
    assert!(matches!(state, state::rows::ResponseState::Undone { actor, .. } if *actor == root()));
}

#[test]
fn proxies_of_other_namespaces_isolate_a_workload_only_from_their_own_services() {
    let mut cluster = enforcing();
    for (source, expected) in [
        ("a/evil", "active isolate @a/evil"),
        ("b/evil", "active isolate @a/evil @b/evil"),
        ("c/accomplice", "active isolate @a/evil @b/evil @c/accomplice"),
        ("a/default", "active isolate @a @a/evil @b/evil @c/accomplice"),
        ("b/default", "active quarantine isolate"),
    ] {
        let id = alert(&mut cluster, 0, API, source, "quarantine isolate");
        assert_eq!(summary(&cluster, id), expected);
        assert_eq!(cluster.state.is_contained(&principal(API)), source.ends_with("/default"));
    }
}

#[test]
fn lying_proxy_fills_only_its_own_cap() {
    let mut cluster = enforcing();
    let states: Vec<_> =
        (0..6).map(|n| state_after(&mut cluster, &workload(&format!("default/{n}")), "a/evil")).collect();
    assert_eq!(states[4..], ["active", "skipped"]);
    assert_eq!(state_after(&mut cluster, API, "a/web"), "active");
    assert_eq!(state_after(&mut cluster, &workload("default/other"), "a/default"), "active");
}

#[test]
fn proxies_of_one_namespace_fill_only_its_own_findings_and_sources() {
    let mut cluster = enforcing();
    let genuine =
        [report(&mut cluster, 0, "real", API, "a/default", ""), report(&mut cluster, 0, "real", API, NODES, "")];
    let single = report(&mut cluster, 0, "single", API, "a/default", "");
    // After an hour, a new finding replaces an open one of the same owner.
    for n in 0..=FINDINGS_PER_OWNER_MAX as u64 {
        for source in ["a/evil", "b/evil"] {
            report(&mut cluster, 2 * HOUR * (n + 1), "test", &workload(&format!("default/{n}")), source, "");
        }
        report(&mut cluster, 2 * HOUR * (n + 1), "other", &workload(&format!("default/{n}")), "a/evil", "");
    }
    assert!(genuine.into_iter().chain([single]).all(|id| cluster.state.finding(id).is_some()));

    let mut cluster = enforcing();
    for n in 0..FINDING_SOURCES_MAX {
        report(&mut cluster, 0, "test", API, &format!("host-{n}/evil"), "isolate");
    }
    report(&mut cluster, 0, "test", API, "a/default", "isolate");
    let id = alert(&mut cluster, 0, API, "b/default", "isolate");
    assert_eq!(summary(&cluster, id), "active isolate");
}
