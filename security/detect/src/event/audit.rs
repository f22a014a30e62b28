//! Maps Chancery's audit records to events (docs/spec/detection.md §1).

use std::net::IpAddr;

use serde_json::Value;
use types::detection::EvidenceSource;
use types::{Action, AgentName, NamespaceName, Reason};

use super::{Event, EventKind, Outcome};
use crate::tenant;

/// The detail that the detector adds to a denial by a key or service that used to accept the subject.
pub(crate) const WAS_ALLOWED: &str = "was_allowed";

impl Event {
    /// Sets the kind, the subject, the source and the count of an event that has only the fields of its audit record.
    #[must_use]
    pub fn attributed(self) -> Self {
        let mut event = self;
        if event.is_one_of(&[Action::TcpConnect, Action::HttpRequest]) {
            return event.into_traffic();
        }
        let is_rejected = event.reason == Reason::CredentialRejected.as_str()
            || event.reason == Reason::TokenRejected.as_str()
            || event.subject == "unauthenticated";
        if is_rejected {
            event.source = EvidenceSource::Unverified;
            event.address = event.address.or_else(|| event.address_in("from"));
        }
        // A plan's steps are attributed to its author. The address and the credential are those of the deployer.
        let is_step = event.text("approval").is_some() && !event.is_one_of(&[Action::ExecutePlan]);
        if let Some(author) = event.text("requested_by").filter(|name| is_step && *name != event.subject) {
            event.subject = author.to_owned();
            event.address = None;
            event.credential = String::new();
        }
        let count = event.number("calls").or_else(|| event.number("items"));
        event.count = count.unwrap_or(1).max(1);
        if count.is_some() && event.is_failed_batch() {
            event.outcome = Outcome::Fail;
        }
        event
    }

    /// Returns whether no item of an allowed batch succeeded. Such a batch counts as a failed call.
    pub(crate) fn is_failed_batch(&self) -> bool {
        let is_empty = self.number("items") == Some(0) && self.is_key_operation();
        self.reason.is_empty() && (is_empty || self.successes() == 0)
    }

    /// Returns whether the event is a refusal because its subject is contained, quarantined or revoked. Such an event
    /// is the effect of a response, so it must not cause another alert.
    #[must_use]
    pub fn is_caused_by_containment(&self) -> bool {
        match (self.kind, self.outcome) {
            (_, Outcome::Allow) => false,
            (EventKind::Traffic, _) => {
                matches!(self.text("reason"), Some("quarantined" | "revoked" | "session_revoked" | "namespace_closed"))
            }
            (EventKind::Api, _) => {
                matches!(self.text("cause"), Some("revoked" | "session_revoked" | "namespace_closed"))
            }
        }
    }

    /// Returns why someone other than the subject may have caused this call to be refused, or to name its key. Such an
    /// event must not lead to a response, or that party could have the subject contained.
    pub(crate) fn induced_by(&self) -> Option<&'static str> {
        let has = |detail: &str| self.has(detail);
        if (self.outcome != Outcome::Allow || has("indirect"))
            && self.is_one_of(&[Action::Decrypt, Action::DecryptStream, Action::ReEncrypt])
        {
            Some("ciphertext")
        } else if (has("alias") || has("to_alias") || has("indirect")) && self.resource.contains("/keys/") {
            Some("alias")
        } else {
            has(WAS_ALLOWED).then_some(WAS_ALLOWED)
        }
    }

    /// Returns what the subject asked for, if a front end refused that before it became an operation.
    pub(crate) fn refused_route(&self) -> Option<&str> {
        self.text("route").filter(|_| self.is_one_of(&[Action::RefusedRequest]))
    }

    /// Returns a copy with a further detail, by which the rules see what the detector has learned.
    pub(crate) fn annotated(&self, name: &str, value: &str) -> Self {
        let mut event = self.clone();
        event.details.push((name.to_owned(), Value::from(value)));
        event
    }

    /// Returns whether the event is the leader's own record of an alert or a response.
    pub(crate) fn is_detector_output(&self) -> bool {
        self.subject.starts_with("nodes/")
            && (self.operation.starts_with("FindingService.") || self.operation.starts_with("ResponseService."))
    }

    pub(crate) fn is_one_of(&self, actions: &[Action]) -> bool {
        actions.iter().any(|action| action.as_str() == self.operation)
    }

    /// Replaces the reporting agent with the peer that it reported.
    fn into_traffic(mut self) -> Self {
        let agent = self.subject.strip_prefix("agents/").and_then(|name| AgentName::parse(name).ok());
        self.kind = EventKind::Traffic;
        // The node has checked that this namespace owns the destination, and so the proxy.
        let namespace = tenant::of_resource(&self.resource);
        self.source = match (agent, namespace.and_then(|name| NamespaceName::parse(name).ok())) {
            (Some(agent), Some(namespace)) => EvidenceSource::Proxy(agent, namespace),
            _ => EvidenceSource::Unverified,
        };
        self.subject = self.text("peer").unwrap_or_default().to_owned();
        self.address = self.address_in("peer_address");
        self.credential.clear();
        self.count = self.number("count").unwrap_or(1).max(1);
        if self.has("would_deny") {
            self.outcome = Outcome::Deny;
        }
        self
    }

    fn address_in(&self, detail: &str) -> Option<IpAddr> {
        self.text(detail)?.parse::<IpAddr>().ok().map(|address| address.to_canonical())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{WEB, record};

    #[test]
    fn rejected_credentials_are_unverified() {
        let failure =
            |principal, details| record(0, principal, "KeyService.GetKey", "", "CREDENTIAL_REJECTED", details);
        let anonymous = failure("unauthenticated", json!({"calls": 40, "from": "::ffff:192.0.2.9"}));
        assert_eq!((anonymous.count, &anonymous.source), (40, &EvidenceSource::Unverified));
        assert_eq!(anonymous.address, "192.0.2.9".parse().ok());
        let expired = failure(WEB, json!({"calls": 3, "cause": "expired"}));
        assert_eq!((expired.subject.as_str(), &expired.source), (WEB, &EvidenceSource::Unverified));
        assert!(!expired.is_caused_by_containment());
        assert!(failure(WEB, json!({"calls": 3, "cause": "revoked"})).is_caused_by_containment());
    }

    #[test]
    fn traffic_is_attributed_to_the_peer() {
        let details = json!({"peer": WEB, "peer_address": "10.0.0.7", "count": 5, "would_deny": 1});
        let event = record(0, "agents/edge", "MeshService.HttpRequest", "namespaces/pay/services/api", "", details);
        assert_eq!((event.kind, event.outcome, event.count), (EventKind::Traffic, Outcome::Deny, 5));
        assert_eq!((event.subject.as_str(), event.source.to_string().as_str()), (WEB, "agents/edge/namespaces/pay"));
        assert_eq!(event.address, "10.0.0.7".parse().ok());
    }
}
