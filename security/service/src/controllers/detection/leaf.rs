//! Reads the time of an audit leaf, by which the logs are merged.

use types::Time;

/// Returns the time of a leaf without parsing the rest. It is the fourth field, and no earlier one contains a comma.
pub(super) fn time_of(leaf: &[u8]) -> Option<Time> {
    let digits = leaf.split(|byte| *byte == b',').nth(3)?.strip_prefix(b"\"at_ms\":")?;
    std::str::from_utf8(digits).ok()?.parse().ok().map(Time)
}

#[cfg(test)]
mod tests {
    use audit::{Detail, DetailValue, LogName, Text};
    use detect::Event;
    use types::{Action, NodeId, Principal, Reason};

    use super::*;

    #[test]
    fn detector_reads_what_the_audit_log_writes() {
        let allow = audit::Outcome::Allow;
        let deny = audit::Outcome::Deny;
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
        for (name, action, outcome, detail) in cases {
            let principal = Principal::parse(name).expect("valid principal");
            let details = detail.iter().count();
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
                let event = Event::from_leaf(&leaf).expect("converts");
                assert_eq!((time_of(&leaf), &event.id), (Some(event.at), &format!("{log}/431")));
                assert_eq!((event.operation.as_str(), event.details.len()), (action.as_str(), details));
                assert!(event.subject == name || action == Action::HttpRequest, "{event:?}");
            }
        }
    }
}
