//! Tests of the windows and bounds of the activity counters.

use types::detection::EvidenceSource;
use types::{Action, AgentName};

use super::*;
use crate::EventKind;

const WEB: &str = "spiffe://td/ns/shop/web";
const API: &str = "spiffe://td/ns/pay/api";
const KEY: &str = "namespaces/pay/keys/cards";

fn at(hour: u64) -> Time {
    Time(Millis::from_hours(1_000 + hour).0)
}

fn decrypt(hour: u64, subject: &str, key: &str) -> Event {
    Event::call(at(hour), subject, "CryptoService.Decrypt", key)
}

fn denial(hour: u64, subject: &str, policy: &str) -> Event {
    let details = [("policy".to_owned(), policy.into())].into();
    Event { outcome: Outcome::Deny, details, ..Event::call(at(hour), subject, "KeyService.GetKey", KEY) }
}

fn traffic(hour: u64, agent: &str, peer: &str, destination: &str) -> Event {
    Event {
        kind: EventKind::Traffic,
        source: EvidenceSource::Proxy(AgentName::parse(agent).unwrap(), "pay".parse().unwrap()),
        details: [("destination".to_owned(), destination.into())].into(),
        ..Event::call(at(hour), peer, "MeshService.HttpRequest", "")
    }
}

fn observe_all(events: impl IntoIterator<Item = Event>) -> Activity {
    let mut activity = Activity::default();
    events.into_iter().for_each(|event| activity.observe(&event));
    activity
}

#[test]
fn edges_cover_the_last_day_with_denials_first() {
    let anonymous = Event { outcome: Outcome::Deny, address: "192.0.2.7".parse().ok(), ..traffic(24, "a", "", API) };
    let activity = observe_all([
        decrypt(0, WEB, KEY),
        Event { count: 5, ..decrypt(1, WEB, KEY) },
        Event { count: 30, ..traffic(24, "a", WEB, API) },
        Event { count: 40, ..traffic(23, "b", WEB, API) },
        anonymous,
        Event::call(at(24), API, "KeyService.GetKey", KEY),
        Event::call(at(24), "operators/root", "KeyService.GetKey", KEY),
        Event { source: EvidenceSource::Unverified, ..decrypt(24, API, KEY) },
    ]);
    let summary = activity.summary(at(24));
    let edges = summary.edges.iter();
    let edges: Vec<_> = edges.map(|e| (&*e.caller, e.kind, e.target_namespace(), e.allowed, e.denied)).collect();
    let expected = [
        ("192.0.2.7", EdgeKind::Service, "pay", 0, 1),
        (WEB, EdgeKind::Service, "pay", 70, 0),
        (WEB, EdgeKind::Key, "pay", 5, 0),
        (API, EdgeKind::Api, "", 1, 0),
    ];
    assert_eq!((edges.as_slice(), summary.events), (expected.as_slice(), Some(7)));
    assert_eq!(activity.summary(at(48)), Summary { violations: Some(1), ..Summary::default() });
}

#[test]
fn violations_are_grouped_by_identity_policy_and_hour() {
    assert_eq!(Activity::default().summary(at(0)).violations, None);
    assert_eq!(observe_all([decrypt(0, WEB, KEY)]).summary(at(0)).violations, Some(0));
    let groups = [(0, WEB, "a"), (0, WEB, "a"), (0, WEB, "b"), (0, API, "a"), (1, WEB, "a"), (0, WEB, "b")];
    let activity = observe_all(groups.map(|(hour, subject, policy)| denial(hour, subject, policy)));
    assert_eq!([719, 720, 721].map(|hour| activity.summary(at(hour)).violations), [Some(4), Some(1), None]);
    assert!(!activity.summary(at(1)).has_uncounted_violations);
}

#[test]
fn denials_that_cannot_be_grouped_are_flagged() {
    let flood = (0..=violations::GROUPS_MAX).map(|policy| denial(0, WEB, &policy.to_string()));
    let summary = observe_all(flood).summary(at(0));
    assert_eq!((summary.violations, summary.has_uncounted_violations), (Some(10_000), true));
    let late = (0..60).chain([0]).map(|hour| denial(hour, WEB, "a"));
    let summary = observe_all(late).summary(at(59));
    assert_eq!((summary.violations, summary.has_uncounted_violations), (Some(60), true));
}

#[test]
fn flood_uses_only_its_own_budget_for_a_day() {
    let lies = (0..2_000).map(|n| traffic(0, "liar", &format!("{WEB}{n}"), API));
    let probes = (0..40_000).map(|n| decrypt(0, &format!("spiffe://td/ns/evil/{}", n % 40), &format!("{KEY}{n}")));
    let mut activity = observe_all(lies.chain(probes).chain([traffic(0, "a", WEB, API), decrypt(0, API, KEY)]));
    let summary = activity.summary(at(0));
    assert!(summary.edges.len() < 22_000, "{}", summary.edges.len());
    assert_eq!(summary.edges.len() as u64 + summary.unmapped_events, 42_002);
    assert_eq!(summary.edges.iter().filter(|edge| [WEB, API].contains(&&*edge.caller)).count(), 2);
    activity.observe(&traffic(24, "liar", &format!("{WEB}1999"), API));
    let summary = activity.summary(at(24));
    assert_eq!((summary.edges.len(), summary.unmapped_events), (1, 0));
}

#[test]
fn replay_from_a_checkpoint_gives_the_same_counts() {
    let events: Vec<_> = (0..60).flat_map(|n| [denial(n / 2, WEB, "a"), traffic(n / 2, "a", WEB, API)]).collect();
    let (before, after) = events.split_at(62);
    let saved = rmp_serde::to_vec(&observe_all(before.to_vec())).unwrap();
    let mut resumed: Activity = rmp_serde::from_slice(&saved).unwrap();
    after.iter().rev().for_each(|event| resumed.observe(event));
    assert_eq!(resumed.summary(at(29)), observe_all(events).summary(at(29)));
    assert_eq!(resumed.summary(at(29)).violations, Some(30));
}

#[test]
fn late_summary_does_not_hide_a_rejected_svid() {
    let mut rejected = traffic(1, "a", WEB, API);
    let mut summary = traffic(2, "a", WEB, API);
    rejected.outcome = Outcome::Deny;
    rejected.details.push(("reason".to_owned(), "certificate_expired".into()));
    summary.details.push(("end_ms".to_owned(), at(0).0.into()));
    let mut activity = Activity::default();
    [rejected, summary].iter().for_each(|event| activity.observe(event));
    let edge = activity.summary(at(2)).edges.remove(0);
    assert_eq!((edge.allowed, edge.last_seen, edge.has_invalid_svid), (1, at(1), true));
}

#[test]
fn usage_counts_each_item_once_for_a_day() {
    let call = |action: Action, details: &[(&str, &str)]| Event {
        details: details.iter().map(|&(name, value)| (name.to_owned(), value.into())).collect(),
        ..Event::call(at(24), WEB, action.as_str(), KEY)
    };
    let activity = observe_all([
        decrypt(0, WEB, KEY),
        Event { count: 5, ..call(Action::BatchDecrypt, &[("reasons", "a:KEY_DISABLED"), ("versions", "1:2 2:1")]) },
        Event { outcome: Outcome::Deny, ..call(Action::Sign, &[]) },
        call(Action::EncryptStream, &[("stream", "started")]),
        call(Action::EncryptStream, &[("stream", "completed")]),
        call(Action::IssueSvid, &[]),
        call(Action::IssueJwtSvid, &[]),
        Event { outcome: Outcome::Deny, ..call(Action::IssueSvid, &[]) },
        call(Action::CreateCertificate, &[("serial", "01")]),
        call(Action::FinalizeAcmeOrder, &[("serial", "02")]),
        call(Action::CreateCertificate, &[("serial", "03"), ("validate_only", "1")]),
        decrypt(0, WEB, KEY),
        denial(25, WEB, "a"),
    ]);
    let keys = UsageCounts { start: at(24), protected: 1, processed: 3, refused: 3, ..Default::default() };
    assert_eq!(activity.summary(at(47)).usage, [UsageCounts { x509_svids: 1, jwt_svids: 1, certificates: 2, ..keys }]);
    assert!(activity.summary(at(48)).usage.is_empty());
}

#[test]
fn usage_covers_every_key_operation() {
    let not_operations = [Action::GenerateRandom, Action::UnmaskPartial, Action::UnmaskRedacted];
    for action in Action::ALL.iter().filter(|action| !not_operations.contains(action)) {
        let event = Event::call(at(0), WEB, action.as_str(), KEY);
        assert!(!event.is_key_operation() || !observe_all([event]).summary(at(0)).usage.is_empty(), "{action:?}");
    }
}
