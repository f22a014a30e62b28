//! The service graph: which identities called which services and used which keys.
//!
//! Each edge is charged to the agent or caller that added it, and to a namespace. An edge that exceeds a budget is left
//! out. No edge is ever evicted, so a flood cannot push existing edges out of the graph.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use types::detection::EvidenceSource;
use types::{PathPrefixes, Time};

use super::DAY_HOURS;
use crate::text::split_once;
use crate::{Event, EventKind, Outcome, tenant};

/// The memory that an edge is charged in addition to its names.
const EDGE_BYTES: usize = 800;
/// The budget of one agent's reports for one namespace, or of one identity's API calls.
const REPORTER_BYTES_MAX: usize = 1 << 20;
/// The budget of one namespace. Callers outside any namespace share one.
const NAMESPACE_BYTES_MAX: usize = 16 << 20;
/// The budget of the whole graph.
const TOTAL_BYTES_MAX: usize = 64 << 20;
/// The reasons for which an agent rejects a peer's certificate although it knows the peer.
const INVALID_SVID_REASONS: [&str; 4] = ["certificate_expired", "certificate_not_valid_yet", "revoked", "tainted"];

/// The calls of one identity to one service or key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Edge {
    /// A principal. For a peer that presented no valid SVID, its address or `unknown`.
    pub caller: String,
    /// A service's SPIFFE ID, or a key's resource name. Empty for [`EdgeKind::Api`].
    pub target: String,
    /// The kind of target.
    pub kind: EdgeKind,
    /// The number of allowed calls, including those that then failed.
    pub allowed: u64,
    /// The number of denied calls.
    pub denied: u64,
    /// The time of the latest call.
    pub last_seen: Time,
    /// Whether the caller's SVID was rejected in the latest call.
    pub has_invalid_svid: bool,
}

/// The target of an [`Edge`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EdgeKind {
    /// A service, as an agent reported.
    Service,
    /// A key.
    Key,
    /// The rest of the API. Only workloads have such an edge, which shows that they exist.
    Api,
}

/// The edges, and the budgets that they use.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Graph {
    /// By target, then by caller.
    edges: BTreeMap<String, BTreeMap<String, Calls>>,
    usage: Usage,
    #[serde(skip)]
    pub(super) path_prefixes: PathPrefixes,
}

#[derive(Debug, Serialize, Deserialize)]
struct Calls {
    /// The hour and its allowed and denied calls, in ascending order.
    hours: Vec<(u64, u64, u64)>,
    last_seen: Time,
    has_invalid_svid: bool,
    /// The source that first reported the edge. `None` for API calls.
    agent: Option<String>,
    /// Whether any call got through. Unlike `hours`, this lasts for as long as the edge is in use.
    was_allowed: bool,
}

/// The bytes that are charged to each budget.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Usage {
    reporters: BTreeMap<String, usize>,
    namespaces: BTreeMap<String, usize>,
    total: usize,
}

impl Edge {
    /// Returns the namespace in the target's name. It is empty if there is none, as for an ID under a path prefix.
    #[must_use]
    pub fn target_namespace(&self) -> &str {
        let in_id = || self.target.strip_prefix("spiffe://")?.split_once('/')?.1.strip_prefix("ns/")?.split('/').next();
        tenant::of_resource(&self.target).or_else(in_id).unwrap_or_default()
    }
}

impl Graph {
    /// Counts an event. Returns false if it belongs to a new edge that does not fit.
    pub(super) fn add(&mut self, event: &Event, hour: u64) -> bool {
        let Some(target) = target_of(event) else { return true };
        let address;
        let caller = if event.subject.is_empty() {
            address = event.address.map_or_else(|| "unknown".to_owned(), |address| address.to_string());
            &address
        } else {
            &event.subject
        };
        if let Some(calls) = self.edges.get_mut(target).and_then(|callers| callers.get_mut(caller)) {
            calls.add(event, hour);
            return true;
        }
        let agent = event.source.agent().map(|_| event.source.to_string());
        if !self.usage.try_charge(caller, target, agent.as_deref(), &self.path_prefixes) {
            return false;
        }
        let mut calls =
            Calls { hours: Vec::new(), last_seen: event.end(), has_invalid_svid: false, agent, was_allowed: false };
        calls.add(event, hour);
        self.edges.entry(target.to_owned()).or_default().insert(caller.clone(), calls);
        true
    }

    pub(super) fn was_allowed(&self, event: &Event) -> bool {
        let callers = target_of(event).filter(|target| !target.is_empty()).and_then(|target| self.edges.get(target));
        callers.and_then(|callers| callers.get(&event.subject)).is_some_and(|calls| calls.was_allowed)
    }

    /// Removes the calls before `first_hour`, and frees the budgets of edges that have none left.
    pub(super) fn remove_before(&mut self, first_hour: u64) {
        let mut usage = Usage::default();
        self.edges.retain(|target, callers| {
            callers.retain(|caller, calls| {
                calls.hours.retain(|(hour, ..)| *hour >= first_hour);
                !calls.hours.is_empty() && usage.try_charge(caller, target, calls.agent.as_deref(), &self.path_prefixes)
            });
            !callers.is_empty()
        });
        self.usage = usage;
    }

    /// Returns the edges that have calls in `hours`. Those with denials come first, then the busiest.
    pub(super) fn edges(&self, hours: &RangeInclusive<u64>) -> Vec<Edge> {
        let mut edges = Vec::new();
        for (target, callers) in &self.edges {
            let kind = match target.as_str() {
                "" => EdgeKind::Api,
                name if name.starts_with("namespaces/") => EdgeKind::Key,
                _ => EdgeKind::Service,
            };
            edges.extend(callers.iter().filter_map(|(caller, calls)| {
                let counts = calls.hours.iter().filter(|(hour, ..)| hours.contains(hour));
                let (allowed, denied) = counts
                    .map(|(_, allowed, denied)| (*allowed, *denied))
                    .reduce(|sum, more| (sum.0.saturating_add(more.0), sum.1.saturating_add(more.1)))?;
                let Calls { last_seen, has_invalid_svid, .. } = *calls;
                Some(Edge {
                    caller: caller.clone(),
                    target: target.clone(),
                    kind,
                    allowed,
                    denied,
                    last_seen,
                    has_invalid_svid,
                })
            }));
        }
        edges.sort_by_key(|edge| (edge.denied == 0, Reverse(edge.allowed.saturating_add(edge.denied))));
        edges
    }
}

impl Calls {
    fn add(&mut self, event: &Event, hour: u64) {
        let (allowed, denied) = if event.outcome == Outcome::Deny { (0, event.count) } else { (event.count, 0) };
        self.was_allowed |= event.outcome == Outcome::Allow || event.has("would_deny");
        let position = self.hours.partition_point(|(other, ..)| *other < hour);
        match self.hours.get_mut(position) {
            Some(counts) if counts.0 == hour => {
                *counts = (hour, counts.1.saturating_add(allowed), counts.2.saturating_add(denied));
            }
            _ => {
                self.hours.reserve_exact(1);
                self.hours.insert(position, (hour, allowed, denied));
            }
        }
        // One extra hour is for a node whose clock is slightly ahead.
        if self.hours.len() as u64 > DAY_HOURS + 1 {
            self.hours.remove(0);
        }
        if event.end() >= self.last_seen {
            self.last_seen = event.end();
            self.has_invalid_svid = denied > 0
                && event.kind == EventKind::Traffic
                && event.text("reason").is_some_and(|reason| INVALID_SVID_REASONS.contains(&reason));
        }
    }
}

impl Usage {
    /// Charges an edge, unless that would exceed a budget.
    ///
    /// Traffic is charged to the agent and the service's namespace. An API call is charged to the caller and its own
    /// namespace, because anyone can name another namespace's keys in calls that are denied.
    fn try_charge(&mut self, caller: &str, target: &str, agent: Option<&str>, prefixes: &PathPrefixes) -> bool {
        let (reporter, charged) = agent.map_or((caller, caller), |agent| (agent, target));
        let namespace = tenant::of_workload(charged, prefixes).unwrap_or_default();
        let bytes = EDGE_BYTES + caller.len() + target.len() + reporter.len();
        let used = |accounts: &BTreeMap<String, usize>, name: &str| accounts.get(name).copied().unwrap_or(0);
        let fits = used(&self.reporters, reporter) + bytes <= REPORTER_BYTES_MAX
            && used(&self.namespaces, namespace) + bytes <= NAMESPACE_BYTES_MAX
            && self.total + bytes <= TOTAL_BYTES_MAX;
        if fits {
            *self.reporters.entry(reporter.to_owned()).or_default() += bytes;
            *self.namespaces.entry(namespace.to_owned()).or_default() += bytes;
            self.total += bytes;
        }
        fits
    }
}

/// Returns the target of the event's edge, or `None` if the event is not part of the graph.
fn target_of(event: &Event) -> Option<&str> {
    match (event.kind, &event.source) {
        (EventKind::Traffic, EvidenceSource::Proxy(..)) => event.text("destination"),
        (EventKind::Api, EvidenceSource::Node) => {
            let names = event.resource.strip_prefix("namespaces/").and_then(|path| split_once(path, b'/'));
            let is_key_use = event.is_key_operation() && names.is_some_and(|(_, name)| name.starts_with("keys/"));
            if is_key_use { Some(&event.resource) } else { event.subject.starts_with("spiffe://").then_some("") }
        }
        _ => None,
    }
}
