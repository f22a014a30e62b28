//! Converts audit leaves to events.
//!
//! The audit store has verified the leaves, so this skips the validation and re-encoding of `Record::from_leaf`.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use detect::{AuditFields, Event, Outcome};
use serde::Deserialize;
use serde_json::Value;
use types::Time;

/// The fields of a leaf that an event needs (docs/spec/audit.md §2).
#[derive(Deserialize)]
struct Leaf<'a> {
    log: &'a str,
    index: u64,
    at_ms: u64,
    principal: String,
    action: String,
    resource: String,
    outcome: &'a str,
    #[serde(default)]
    reason: String,
    source: Option<SocketAddr>,
    #[serde(default)]
    credential: String,
    detail: BTreeMap<String, Tagged>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Tagged {
    Count(u64),
    Text(String),
    Sha256(String),
    Hmac(String),
}

/// Converts a leaf. Returns `None` if it is malformed.
pub(super) fn to_event(leaf: &[u8]) -> Option<Event> {
    let leaf: Leaf<'_> = serde_json::from_slice(leaf).ok()?;
    let details = leaf.detail.into_iter().map(|(name, value)| match value {
        Tagged::Count(count) => (name, Value::from(count)),
        Tagged::Text(text) | Tagged::Sha256(text) | Tagged::Hmac(text) => (name, Value::String(text)),
    });
    Some(Event::from_audit(AuditFields {
        id: format!("{}/{}", leaf.log, leaf.index),
        at: Time(leaf.at_ms),
        principal: leaf.principal,
        action: leaf.action,
        resource: leaf.resource,
        outcome: match leaf.outcome {
            "allow" => Outcome::Allow,
            "deny" => Outcome::Deny,
            _ => Outcome::Fail,
        },
        reason: leaf.reason,
        address: leaf.source.map(|source| source.ip().to_canonical()),
        credential: leaf.credential,
        details: details.collect(),
    }))
}

/// Returns the time of a leaf without parsing the rest. It is the fourth field, and no earlier one contains a comma.
pub(super) fn time_of(leaf: &[u8]) -> Option<Time> {
    let digits = leaf.split(|byte| *byte == b',').nth(3)?.strip_prefix(b"\"at_ms\":")?;
    std::str::from_utf8(digits).ok()?.parse().ok().map(Time)
}

#[cfg(test)]
mod tests {
    use audit::ocsf::OcsfEvent;
    use audit::{Detail, DetailValue, LogName, Text};
    use types::{Action, ClusterId, NodeId, Principal, Reason};

    use super::*;

    #[test]
    fn leaf_and_its_ocsf_event_give_the_same_event() {
        let (allow, deny) = (audit::Outcome::Allow, audit::Outcome::Deny);
        let traffic = Detail::new().text("peer", "spiffe://td/ns/a/web").text("peer_address", "10.0.0.7");
        let traffic =
            traffic.count("count", 9).count("would_deny", 1).with("certificate", DetailValue::Digest([7; 32]));
        let cases = [
            ("operators/root", Action::Decrypt, allow, Detail::new().with("context", DetailValue::Hmac([0xab; 32]))),
            ("spiffe://td/ns/a/web", Action::BatchDecrypt, allow, Detail::new().count("items", 4)),
            (
                "users/corp/\"\u{e9}",
                Action::GetKey,
                deny(Reason::PermissionDenied),
                Detail::new().text("policy", "p#1"),
            ),
            ("nodes/1", Action::RotateKey, audit::Outcome::Fail(Reason::Conflict), Detail::new()),
            ("unauthenticated", Action::Login, deny(Reason::CredentialRejected), Detail::new().count("calls", 3)),
            ("agents/edge", Action::HttpRequest, allow, traffic),
        ];
        for (principal, action, outcome, detail) in cases {
            let principal = Principal::parse(principal).expect("valid principal");
            let bare =
                audit::Event { outcome, detail, ..audit::Event::allowed(Time(1_795_358_000_123), principal, action) };
            let full = audit::Event {
                resource: Text::sanitize("namespaces/a/keys/cards"),
                source: "[::ffff:192.0.2.7]:50412".parse().ok(),
                credential: Some(Text::sanitize("key:00ff")),
                ..bare.clone()
            };
            for (log, record) in [(LogName::Cluster, bare), (LogName::Node(NodeId(2)), full)] {
                let leaf = record.into_record(log, 431).to_leaf();
                let event = to_event(&leaf).expect("converts");
                assert_eq!((time_of(&leaf), &event.id), (Some(event.at), &format!("{log}/431")));
                let ocsf = OcsfEvent::from_leaf(ClusterId([1; 16]), &leaf).expect("converts").json;
                assert_eq!(Event::from_ocsf(&ocsf, 1).expect("parses"), Some(event), "{ocsf}");
            }
        }
    }
}
