//! Sums rejected calls by principal, namespace and limit, so that they leave a trace but cannot fill the audit log.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use audit::{Detail, Event, Outcome, Text};
use parking_lot::Mutex;
use tokio::time::Instant;
use types::{Action, NamespaceName, NodeId, Principal, Reason, Time};

use super::{Call, Rejection};

/// Maximum number of counters. Further rejections are counted by limit only.
const COUNTERS_MAX: usize = 1_024;
/// Maximum number of principals with a counter for one namespace and limit. The others share one.
const PRINCIPALS_PER_NAMESPACE_MAX: usize = 8;
/// Time from the first rejection to its record.
const FIRST_RECORD_DELAY: Duration = Duration::from_secs(1);
/// Time between the later records of a counter.
const RECORD_INTERVAL: Duration = Duration::from_secs(60);

/// The limit's name, and the namespace charged and the caller unless there were too many counters.
type CounterKey = (&'static str, Option<NamespaceName>, Option<Principal>);

/// The rejections that have not been recorded yet.
#[derive(Debug, Default)]
pub(crate) struct RejectionCounter(Mutex<BTreeMap<CounterKey, Counter>>);

#[derive(Debug)]
struct Counter {
    calls: u64,
    due: Instant,
    reason: Reason,
    /// The action and source address of the latest call.
    latest: (Action, Option<SocketAddr>),
}

impl RejectionCounter {
    pub(crate) fn count(&self, call: &Call<'_>, rejection: &Rejection) {
        let mut key = (rejection.limit, call.namespace.clone(), Some(call.principal.clone()));
        let mut counters = self.0.lock();
        if key.1.is_some() && !counters.contains_key(&key) {
            let shared = (key.0, key.1.clone(), None);
            let mut similar = counters.range(&shared..).take_while(|(other, _)| (other.0, &other.1) == (key.0, &key.1));
            if similar.nth(PRINCIPALS_PER_NAMESPACE_MAX - 1).is_some() {
                key = shared;
            }
        }
        if counters.len() >= COUNTERS_MAX && !counters.contains_key(&key) {
            key = (key.0, None, None);
        }
        let reason = rejection.refusal.reason;
        let latest = (call.action, call.source);
        let first = || Counter { calls: 0, due: Instant::now() + FIRST_RECORD_DELAY, reason, latest };
        let counter = counters.entry(key).or_insert_with(first);
        counter.calls = counter.calls.saturating_add(1);
        counter.latest = latest;
    }

    /// Returns an event for each counter that is due, or for all of them if `is_final`, and resets those counters.
    pub(crate) fn take(&self, node: NodeId, at: Time, is_final: bool) -> Vec<Event> {
        let now = Instant::now();
        let mut events = Vec::new();
        self.0.lock().retain(|(limit, namespace, principal), counter| {
            if now < counter.due && !is_final {
                return true;
            }
            if counter.calls == 0 {
                return false;
            }
            let principal = principal.clone().unwrap_or(Principal::Node(node));
            let namespace = namespace.as_ref();
            let mut event = Event::allowed(at, principal, counter.latest.0);
            event.outcome = Outcome::Fail(counter.reason);
            event.source = counter.latest.1;
            event.resource = Text::sanitize(&namespace.map(|name| format!("namespaces/{name}")).unwrap_or_default());
            event.detail = Detail::new().count("calls", std::mem::take(&mut counter.calls)).text("limit", limit);
            events.push(event);
            counter.due = now + RECORD_INTERVAL;
            true
        });
        events
    }
}
