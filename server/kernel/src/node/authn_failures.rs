//! Aggregates authentication failures by source and action. They are written to the audit log once a minute, so that
//! unauthenticated clients leave a trace but cannot fill the log.
//!
//! Failures with a credential that was once valid are aggregated by principal and credential instead, and the first of
//! each minute is written without waiting for the others.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use audit::{Detail, Event, Outcome, Text};
use parking_lot::Mutex;
use types::{Action, NodeId, Principal, Reason, Time};

/// Maximum number of distinct counters per minute. Further failures are counted without their source address.
const SOURCES_MAX: usize = 1_024;
/// How many of the counters for credentials can go to JWTs without a principal. Anyone can obtain any number of those
/// from a shared identity provider, and must not hide the use of a revoked credential.
const UNAUTHENTICATED_JWTS_MAX: usize = 64;

/// The action, the source address, and the node whose identity key was used, if any.
type FailureKey = (Action, Option<IpAddr>, Option<NodeId>);

/// The authentication failures since the last [`AuthnFailureCounter::take`].
#[derive(Debug, Default)]
pub struct AuthnFailureCounter {
    /// The number of calls, and the latest explanation of one.
    anonymous: Mutex<BTreeMap<FailureKey, (u64, Option<String>)>>,
    identified: Mutex<BTreeMap<(Principal, Option<Text>), IdentifiedFailures>>,
}

/// The failures of one credential.
#[derive(Debug, Default)]
struct IdentifiedFailures {
    /// The number of calls that are not in the log yet, and the first of them.
    unwritten: Option<(u64, Event)>,
    has_record: bool,
}

impl IdentifiedFailures {
    fn take(&mut self) -> Option<Event> {
        let (calls, mut event) = self.unwritten.take()?;
        self.has_record = true;
        event.detail = event.detail.count("calls", calls);
        Some(event)
    }
}

impl AuthnFailureCounter {
    /// Counts a request whose credential was rejected. `error` says why, if that is known.
    pub fn count(&self, action: Action, source: Option<SocketAddr>, error: Option<String>) {
        self.increment((action, source.map(|source| source.ip()), None), error);
    }

    /// Counts a refused request that was authenticated only by a node's identity key, without a root key proof. Returns
    /// whether it is the first such request since the last flush.
    pub fn count_node(&self, action: Action, source: SocketAddr, node_id: NodeId) -> bool {
        self.increment((action, Some(source.ip()), Some(node_id)), None) == 1
    }

    /// Counts a rejected request whose credential is authentic. If there are too many credentials, it is counted like
    /// any other failure.
    pub(crate) fn count_identified(&self, event: Event) {
        let mut identified = self.identified.lock();
        let key = (event.principal.clone(), event.credential.clone());
        let max = if event.principal == Principal::Unauthenticated { UNAUTHENTICATED_JWTS_MAX } else { SOURCES_MAX };
        if identified.len() >= max && !identified.contains_key(&key) {
            return self.count(event.action, event.source, None);
        }
        let (calls, _) = identified.entry(key).or_default().unwritten.get_or_insert((0, event));
        *calls = calls.saturating_add(1);
    }

    /// Returns an audit event for each credential that has had none since the last [`AuthnFailureCounter::take`].
    pub(crate) fn take_first(&self) -> Vec<Event> {
        let mut identified = self.identified.lock();
        identified.values_mut().filter(|failures| !failures.has_record).filter_map(IdentifiedFailures::take).collect()
    }

    fn increment(&self, mut key: FailureKey, error: Option<String>) -> u64 {
        let mut calls = self.anonymous.lock();
        if calls.len() >= SOURCES_MAX && !calls.contains_key(&key) {
            // Keep the node ID. There are few nodes, and a flood from other sources must not hide them.
            key = (key.0, None, key.2);
        }
        let (count, latest) = calls.entry(key).or_default();
        *count = count.saturating_add(1);
        *latest = error.or(latest.take());
        *count
    }

    /// Returns one audit event for each source, action and node and for each known credential, and resets the counts.
    pub fn take(&self, now: Time) -> Vec<Event> {
        let calls = std::mem::take(&mut *self.anonymous.lock());
        let mut identified = std::mem::take(&mut *self.identified.lock());
        let event = |((action, source, node_id), (count, error)): (FailureKey, (u64, Option<String>))| {
            let mut event = Event::allowed(now, Principal::Unauthenticated, action);
            event.outcome = Outcome::Deny(Reason::CredentialRejected);
            let from = source.map_or_else(|| "others".to_owned(), |source| source.to_string());
            event.detail = Detail::new().count("calls", count).text("from", &from);
            event.detail = error.iter().fold(event.detail, |detail, error| detail.text("error", error));
            if let Some(NodeId(number)) = node_id {
                event.resource = Text::sanitize(&format!("nodes/{number}"));
                event.detail = event.detail.count("node", number);
            }
            event
        };
        calls.into_iter().map(event).chain(identified.values_mut().filter_map(IdentifiedFailures::take)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from(last: u32) -> Option<SocketAddr> {
        Some((std::net::Ipv4Addr::from(last), 1).into())
    }

    #[test]
    fn failures_are_summed_by_source_and_action() {
        let counter = AuthnFailureCounter::default();
        for _ in 0..3 {
            counter.count(Action::Decrypt, from(1), None);
        }
        counter.count(Action::Decrypt, from(2), None);
        counter.count(Action::Encrypt, from(1), None);
        let events = counter.take(Time(1));
        assert_eq!(events.len(), 3);
        assert!(events.iter().all(|event| event.principal == Principal::Unauthenticated));
        assert!(counter.take(Time(1)).is_empty());
    }

    #[test]
    fn sum_keeps_the_latest_explanation() {
        let counter = AuthnFailureCounter::default();
        for error in [Some("first"), Some("second"), None] {
            counter.count(Action::LoginWithRole, from(1), error.map(str::to_owned));
        }
        let expected = Detail::new().count("calls", 3).text("from", "0.0.0.1").text("error", "second");
        assert_eq!(counter.take(Time(1)).into_iter().map(|event| event.detail).collect::<Vec<_>>(), [expected]);
    }

    fn revoked(credential: usize) -> Event {
        let credential = Some(Text::sanitize(&format!("key:{credential}")));
        Event { credential, ..Event::allowed(Time(1), Principal::Node(NodeId(2)), Action::Decrypt) }
    }

    #[test]
    fn first_failure_of_known_credential_is_not_delayed() {
        let counter = AuthnFailureCounter::default();
        let summary = |calls| [Event { detail: Detail::new().count("calls", calls), ..revoked(0) }];
        counter.count_identified(revoked(0));
        assert_eq!(counter.take_first(), summary(1));
        (0..3).for_each(|_| counter.count_identified(revoked(0)));
        assert!(counter.take_first().is_empty());
        assert_eq!(counter.take(Time(2)), summary(3));
    }

    #[test]
    fn credential_flood_stays_within_limit() {
        let counter = AuthnFailureCounter::default();
        (0..2 * SOURCES_MAX).for_each(|credential| counter.count_identified(revoked(credential)));
        assert_eq!((counter.take_first().len(), counter.take(Time(2)).len()), (SOURCES_MAX, 1));
    }

    #[test]
    fn unauthenticated_jwts_do_not_hide_a_revoked_credential() {
        let counter = AuthnFailureCounter::default();
        for credential in 0..SOURCES_MAX {
            counter.count_identified(Event { principal: Principal::Unauthenticated, ..revoked(credential) });
        }
        counter.count_identified(revoked(0));
        assert_eq!(counter.take_first().len(), UNAUTHENTICATED_JWTS_MAX + 1);
    }

    #[test]
    fn node_failures_include_node_id() {
        let counter = AuthnFailureCounter::default();
        let fail =
            |node_id| counter.count_node(Action::ReleaseRoot, (std::net::Ipv4Addr::LOCALHOST, 1).into(), node_id);
        assert_eq!([NodeId(2), NodeId(3), NodeId(2)].map(fail), [true, true, false]);
        let events = counter.take(Time(1));
        let summaries: Vec<_> =
            events.iter().map(|event| (event.resource.as_str(), format!("{:?}", event.detail))).collect();
        assert_eq!(summaries.iter().map(|(resource, _)| *resource).collect::<Vec<_>>(), ["nodes/2", "nodes/3"]);
        assert!(summaries.iter().all(|(_, detail)| detail.contains("node")));
    }

    #[test]
    fn source_flood_stays_within_limit() {
        let counter = AuthnFailureCounter::default();
        for source in 0..10_000 {
            counter.count(Action::Decrypt, from(source), None);
        }
        counter.count_node(Action::ReleaseRoot, (std::net::Ipv4Addr::LOCALHOST, 1).into(), NodeId(2));
        let events = counter.take(Time(1));
        assert!(events.len() <= SOURCES_MAX + 2, "{}", events.len());
        assert!(
            events.iter().any(|event| event.resource.as_str() == "nodes/2"),
            "the node is still identified during a flood"
        );
    }
}
