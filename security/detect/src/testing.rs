//! Builds events and runs the rules in unit tests.

use serde_json::{Map, Value};
use types::Time;
use types::detection::Alert;

use crate::{Config, Detector, Event, Outcome, baselines};

pub(crate) const WEB: &str = "spiffe://example.org/ns/pay/web";

/// Returns the time `second` seconds after the start of a test.
pub(crate) const fn at(second: u64) -> Time {
    Time((1_800_000_000 + second) * 1_000)
}

/// Returns the event for an audit record. `reason` determines the outcome, as it does on a node.
pub(crate) fn record(
    second: u64,
    principal: &str,
    action: &str,
    resource: &str,
    reason: &str,
    details: Value,
) -> Event {
    let event = Event {
        id: format!("node-1/{second}"),
        outcome: match reason {
            "" => Outcome::Allow,
            "NOT_FOUND" | "PERMISSION_DENIED" | "CREDENTIAL_REJECTED" => Outcome::Deny,
            _ => Outcome::Fail,
        },
        reason: reason.to_owned(),
        credential: "token:1".to_owned(),
        details: serde_json::from_value::<Map<_, _>>(details).unwrap().into_iter().collect(),
        ..Event::call(at(second), principal, action, resource)
    };
    event.attributed()
}

/// Returns the detail `sketch` of a record with these items.
pub(crate) fn sketch_of(items: impl IntoIterator<Item = u64>) -> String {
    let hashes = items.into_iter().map(|item| siphasher::sip::SipHasher13::new().hash(&item.to_le_bytes()));
    types::detection::format_sketch(&hashes.collect::<Vec<_>>())
}

/// Runs a new detector over the events, and returns its alerts without those of the learned baselines, and without
/// those that only update a total.
pub(crate) fn alerts(config: Config, events: impl IntoIterator<Item = Event>) -> Vec<Alert> {
    let mut detector = Detector::default();
    let mut alerts = Vec::new();
    assert_eq!(detector.configure(config), []);
    for event in events {
        detector.observe(&event, &mut alerts);
        detector.advance(event.at, &mut alerts);
    }
    // Whatever state a test leaves, such as delayed alerts and open totals, must survive a change of leader.
    assert_eq!(Detector::load(&detector.save().unwrap()).unwrap().lost_parts(), [""; 0]);
    detector.finish(&mut alerts);
    alerts.retain(|alert| !baselines::is_learned(alert.rule.as_str()));
    let mut seen = Vec::new();
    alerts.retain(|alert| {
        let plain = Alert { taken: None, ..alert.clone() };
        let is_new = !seen.contains(&plain);
        seen.push(plain);
        is_new
    });
    alerts
}
