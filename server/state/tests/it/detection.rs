//! Tests of the stored configuration of detection: its limits, its audit details and its cleanup.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use std::collections::BTreeSet;

use audit::{DetailValue, Event, Record};
use state::limits::{INDICATORS_MAX, INDICATORS_PER_LIST_MAX, RULE_BYTES_MAX, RULES_BYTES_MAX, RULES_MAX};
use state::rows::SecuritySettings;
use state::{Command, DetectionCommand, FindingCommand, KeyCommand, NamespaceCommand, Outcome, Proposal};
use types::detection::{Window, WindowKind};
use types::{
    IndicatorListName, KeyId, KeyName, Millis, NamespaceName, NodeId, Principal, Reason, RuleName, Time, WindowName,
};

use crate::common::{Cluster, INIT_TIME, proposal, root};

/// Returns the audit record of an outcome.
pub(crate) fn record(outcome: Outcome) -> Event {
    Record::from_leaf(&outcome.record.expect("has a record").bytes).expect("valid leaf").event
}

pub(crate) fn detail<'a>(event: &'a Event, name: &str) -> Option<&'a str> {
    match event.detail.get(name)? {
        DetailValue::Text(text) => Some(text.as_str()),
        _ => None,
    }
}

/// Returns the command that creates a window for all subjects and rules.
pub(crate) fn window(name: &str, kind: WindowKind, start: Time, duration: Millis) -> DetectionCommand {
    let subject = "*".to_owned();
    let end = start.after(duration);
    let window = Window { kind, subject, rules: BTreeSet::new(), start, end, reason: String::new() };
    DetectionCommand::CreateWindow { name: WindowName::parse(name).expect("valid name"), window }
}

/// Lets the cluster run until `time`, unless that has passed.
pub(crate) fn run_until(cluster: &mut Cluster, time: Time) {
    if cluster.state.time() < time {
        cluster.advance_to(time);
    }
}

/// Lets the cluster run until `time`, and prunes if that is due. Returns whether it was.
pub(crate) fn prune_at(cluster: &mut Cluster, time: Time) -> bool {
    run_until(cluster, time);
    let is_due = cluster.state.findings_prune_due();
    let reply = cluster.propose(proposal(Principal::Node(NodeId(1)), FindingCommand::Prune.into())).reply;
    assert_eq!(reply.is_ok(), is_due);
    is_due
}

fn audited(cluster: &mut Cluster, command: DetectionCommand) -> Event {
    let outcome = cluster.execute_as(root(), command);
    assert!(outcome.reply.is_ok(), "{:?}", outcome.reply);
    record(outcome)
}

fn refusal(cluster: &mut Cluster, command: DetectionCommand) -> Option<Reason> {
    cluster.execute(command).err().map(|refusal| refusal.reason)
}

fn rule(name: &str) -> RuleName {
    RuleName::parse(name).expect("valid name")
}

fn set_rule(name: &str, text: &str) -> DetectionCommand {
    DetectionCommand::SetRule { name: rule(name), text: text.to_owned() }
}

fn set_list(name: &str, numbers: std::ops::Range<usize>) -> DetectionCommand {
    let indicators = numbers.map(|number| format!("10.0.{}.{}", number / 256, number % 256)).collect();
    DetectionCommand::SetIndicatorList { name: IndicatorListName::parse(name).expect("valid name"), indicators }
}

fn settings(change: impl FnOnce(&mut SecuritySettings)) -> DetectionCommand {
    let mut settings = SecuritySettings::default();
    change(&mut settings);
    DetectionCommand::SetSettings(settings)
}

#[test]
fn only_weakening_changes_are_marked() {
    let mut cluster = Cluster::initialized();
    for (command, weakened) in [
        (set_rule("a", "one"), None),
        (set_rule("a", "one"), None),
        (set_rule("a", "two"), Some("rule")),
        (DetectionCommand::DeleteRule(rule("a")), Some("rule")),
        (set_list("a", 0..2), None),
        (set_list("a", 0..3), None),
        (set_list("a", 1..9), Some("indicators")),
        (settings(|settings| settings.enforced_rules.extend([rule("probing")])), None),
        (settings(|settings| settings.contained_max = 0), Some("enforced_rules max_contained")),
        (settings(|settings| settings.disabled_rules = [rule("probing")].into()), Some("disabled_rules")),
        (settings(|settings| settings.learning_period = Millis::from_days(30)), Some("learning_period")),
        (settings(|settings| settings.response_duration = Millis::from_secs(10)), Some("response_duration")),
        (settings(|settings| settings.deferred_audit_sync = true), Some("deferred_audit_sync")),
        (settings(|_| ()), None),
        (window("a", WindowKind::Maintenance, INIT_TIME, Millis::from_hours(1)), Some("own_alerts")),
        (window("b", WindowKind::Drill, INIT_TIME, Millis::from_hours(1)), Some("own_alerts")),
    ] {
        let description = format!("{command:?}");
        assert_eq!(detail(&audited(&mut cluster, command), "weakened"), weakened, "{description}");
    }
}

#[test]
fn settings_out_of_bounds_are_refused() {
    let mut cluster = Cluster::initialized();
    for command in [
        settings(|settings| settings.contained_max = 1_001),
        settings(|settings| settings.response_duration = Millis::from_secs(9)),
        settings(|settings| settings.response_duration = Millis::from_days(8)),
        settings(|settings| settings.learning_period = Millis::from_secs(59)),
        settings(|settings| settings.learning_period = Millis::from_days(31)),
    ] {
        assert_eq!(refusal(&mut cluster, command), Some(Reason::InvalidArgument));
    }
    assert_eq!(cluster.state.security_settings(), SecuritySettings::default());
}

#[test]
fn concurrent_settings_update_conflicts() {
    let mut cluster = Cluster::initialized();
    let late = Command::from(settings(|settings| settings.contained_max = 3));
    let preconditions = Some(cluster.state.preconditions(&late, Time::NEVER));
    audited(&mut cluster, settings(|settings| settings.enforced_rules.clear()));
    let reply = cluster.propose(Proposal { preconditions, ..proposal(root(), late) }).reply;
    assert_eq!(reply.map_err(|refusal| refusal.reason), Err(Reason::Conflict));
    assert!(cluster.state.security_settings().enforced_rules.is_empty());
}

#[test]
fn deleting_a_rule_changes_the_revision_and_forgets_that_it_was_disabled() {
    let mut cluster = Cluster::initialized();
    audited(&mut cluster, set_rule("a", "one"));
    audited(&mut cluster, settings(|settings| settings.disabled_rules = [rule("a")].into()));
    let before = cluster.state.detection_revision();
    audited(&mut cluster, DetectionCommand::DeleteRule(rule("a")));
    assert_ne!(cluster.state.detection_revision(), before);
    assert!(cluster.state.security_settings().disabled_rules.is_empty());
}

#[test]
fn rules_and_indicators_are_limited_in_total() {
    let mut cluster = Cluster::initialized();
    let full = Some(Reason::LimitExceeded);
    let largest = "x".repeat(RULE_BYTES_MAX);
    let count = RULES_BYTES_MAX / RULE_BYTES_MAX;
    assert_eq!(refusal(&mut cluster, set_rule("a", &format!("{largest}x"))), full);
    for number in 0..count {
        assert_eq!(refusal(&mut cluster, set_rule(&format!("r{number}"), &largest)), None);
    }
    assert_eq!(refusal(&mut cluster, set_rule("a", "x")), full);
    for number in 0..RULES_MAX {
        assert_eq!(refusal(&mut cluster, set_rule(&format!("r{number}"), "x")), None);
    }
    assert_eq!(refusal(&mut cluster, set_rule("a", "x")), full);

    assert_eq!(refusal(&mut cluster, set_list("a", 0..INDICATORS_PER_LIST_MAX + 1)), full);
    for number in 0..INDICATORS_MAX / INDICATORS_PER_LIST_MAX {
        assert_eq!(refusal(&mut cluster, set_list(&format!("l{number}"), 0..INDICATORS_PER_LIST_MAX)), None);
    }
    assert_eq!(refusal(&mut cluster, set_list("a", 0..1)), full);
    assert_eq!(refusal(&mut cluster, set_list("l0", 0..1)), None);
}

#[test]
fn windows_are_bounded_in_time_and_pruned() {
    let mut cluster = Cluster::initialized();
    let hour = Millis::from_hours(1);
    let days = |days| INIT_TIME.after(Millis::from_days(days));
    for (start, duration) in
        [(INIT_TIME.before(hour), Millis::from_hours(2)), (INIT_TIME, Millis::ZERO), (INIT_TIME, Millis::from_days(8))]
    {
        let command = window("a", WindowKind::Maintenance, start, duration);
        assert_eq!(refusal(&mut cluster, command), Some(Reason::InvalidArgument), "{start} {duration}");
    }
    audited(&mut cluster, window("deploy", WindowKind::Maintenance, INIT_TIME, hour));
    audited(&mut cluster, window("drill", WindowKind::Drill, INIT_TIME, hour));
    let again = |name, start| window(name, WindowKind::Maintenance, start, hour);
    assert_eq!(refusal(&mut cluster, again("deploy", INIT_TIME)), Some(Reason::AlreadyExists));

    assert!(!prune_at(&mut cluster, days(1)));
    assert_eq!(refusal(&mut cluster, again("drill", days(1))), Some(Reason::AlreadyExists));
    assert_eq!(detail(&audited(&mut cluster, again("deploy", days(1))), "new_kind"), Some("maintenance"));
    assert!(prune_at(&mut cluster, days(30)));
    assert_eq!(cluster.state.windows().map(|(name, _)| name.as_str()).collect::<Vec<_>>(), ["drill"]);
    assert!(prune_at(&mut cluster, days(31)));
    assert_eq!(cluster.state.windows().count(), 0);
}

#[test]
fn window_ends_by_running_time_and_outlasts_a_jump() {
    let hour = Millis::from_hours(1);
    let ahead = INIT_TIME.after(Millis::from_days(300));
    for (created, observed) in [(INIT_TIME, ahead), (ahead, INIT_TIME)] {
        let mut cluster = Cluster::initialized();
        cluster.set_clocks(created);
        audited(&mut cluster, window("deploy", WindowKind::Maintenance, created, hour));
        cluster.set_clocks(observed);
        assert!(!cluster.state.findings_prune_due());
        cluster.set_clocks(INIT_TIME);
        let shown = cluster.state.windows().map(|(_, row)| row.at(cluster.state.now())).next().expect("exists");
        assert_eq!((shown.start, shown.end), (INIT_TIME, INIT_TIME.after(hour)));
        assert!(prune_at(&mut cluster, INIT_TIME.after(Millis::from_days(2))));
    }
}

#[test]
fn canary_is_recorded_outside_its_namespace_and_goes_with_it() {
    let mut cluster = Cluster::initialized();
    let namespace = NamespaceName::parse("pay").expect("valid name");
    let name = KeyName::parse("bait").expect("valid");
    let create = DetectionCommand::CreateCanary(namespace.clone(), name.clone());
    assert_eq!(refusal(&mut cluster, create.clone()), Some(Reason::NotFound));
    let id = KeyId([9; 16]);
    let settings = state::NamespaceSettings::default();
    let kek_wrapped = vec![6; 64];
    let settings = state::NamespaceSettings { min_waiting_period: Millis::ZERO, ..settings };
    cluster.execute(NamespaceCommand::Create { name: namespace.clone(), id, settings, kek_wrapped }).expect("creates");
    let key = KeyCommand::Create {
        namespace: namespace.clone(),
        name,
        id: KeyId([1; 16]),
        algorithm: kms::Algorithm::Aes256Gcm,
        settings: kms::KeySettings::default(),
        material: kms::WrappedMaterial::symmetric(vec![1; 81]),
    };
    cluster.execute(key).expect("creates");
    let event = audited(&mut cluster, create.clone());
    assert_eq!((event.resource.as_str(), detail(&event, "new_canary")), ("canaries", Some("namespaces/pay/keys/bait")));
    assert_eq!(refusal(&mut cluster, create), Some(Reason::AlreadyExists));

    let waiting_period = Some(Millis::from_days(1));
    let due = INIT_TIME.after(Millis::from_days(2));
    let destroy = NamespaceCommand::Destroy { name: namespace.clone(), waiting_period, urgent: false, force: true };
    cluster.execute(destroy).expect("schedules");
    assert!(!prune_at(&mut cluster, due));
    let execute = NamespaceCommand::ExecuteDestruction { name: namespace };
    let scheduled = cluster.state.clone();
    cluster.propose(proposal(Principal::Node(NodeId(1)), execute.into())).reply.expect("destroys");
    assert_eq!(cluster.state.affected_agents(&scheduled), state::AffectedAgents::All, "agents must drop its entries");
    assert!(prune_at(&mut cluster, due.after(Millis::from_days(2))));
    assert_eq!(cluster.state.canaries().count(), 0);
}
