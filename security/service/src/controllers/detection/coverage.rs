//! Computes coverage: which observed services have a valid SVID and enforce the current policies
//! (docs/spec/detection.md §6).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use access::mesh::AgentEnforcement;
use ca::{Entry, Parent};
use detect::activity::{Edge, EdgeKind};
use kernel::node::unsealed::UnsealedNode;
use proto::security::v1 as wire;
use state::State;
use types::{AgentName, MeshMode, NamespaceName, SpiffeId, Time};

use crate::EnforcementSource;
use crate::detection::Detection;

/// Shortest time between two computations.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// A computation is followed by a pause this many times as long as it took.
const PAUSE_FACTOR: u32 = 10;
/// Maximum number of uncovered services that are listed.
const UNCOVERED_MAX: usize = 100;

type Agents = BTreeMap<AgentName, AgentEnforcement>;

/// Keeps the published coverage up to date until the future is dropped.
pub(super) async fn publish(unsealed: &UnsealedNode, enforcement: EnforcementSource) {
    let mut pause = INTERVAL_MIN;
    loop {
        tokio::time::sleep(pause).await;
        let Some(snapshot) = unsealed.local::<Detection>().progress().map(|progress| progress.snapshot) else {
            continue;
        };
        if snapshot.activity.edges.is_empty() {
            unsealed.local::<Detection>().publish_coverage(None);
            continue;
        }
        // Collecting the status counts toward the pause, because every node reads all of its agents for it.
        let started = Instant::now();
        let agents = enforcement(unsealed).await;
        let state = unsealed.state();
        let computed = tokio::task::spawn_blocking(move || compute(&state, &snapshot.activity.edges, &agents)).await;
        unsealed.local::<Detection>().publish_coverage(computed.ok().flatten());
        pause = INTERVAL_MIN.max(started.elapsed() * PAUSE_FACTOR);
    }
}

/// The unexpired entries of one namespace, and the status of the agents that may deliver all of them.
struct Registrations<'a> {
    /// The entries that have no variables, by SPIFFE ID.
    exact: BTreeMap<&'a str, Vec<&'a Entry>>,
    templates: Vec<&'a Entry>,
    /// The status of the connected agents together.
    any_agent: AgentEnforcement,
}

impl<'a> Registrations<'a> {
    fn new(state: &'a State, namespace: &NamespaceName, agents: &Agents) -> Self {
        let mut exact = BTreeMap::<_, Vec<_>>::new();
        let mut templates = Vec::new();
        let entries = state.entries(namespace, None, usize::MAX).items;
        for (_, entry) in entries.into_iter().filter(|(_, entry)| !entry.has_expired(state.now())) {
            match entry.spec().spiffe_id.as_str() {
                id if id.contains('{') => templates.push(entry),
                id => exact.entry(id).or_default().push(entry),
            }
        }
        let mut any_agent = AgentEnforcement { is_up_to_date: true, ..AgentEnforcement::default() };
        for (_, status) in agents.iter().filter(|(name, status)| status.connected && state.may_deliver(name, namespace))
        {
            any_agent.connected = true;
            any_agent.is_up_to_date &= status.is_up_to_date;
        }
        Self { exact, templates, any_agent }
    }

    /// Returns the mesh mode and the agents' status of each entry that can issue `id`.
    fn enforcement(&self, id: &str, agents: &Agents) -> Vec<(Option<MeshMode>, AgentEnforcement)> {
        let templates = self.templates.iter().filter(|entry| entry.spec().spiffe_id.matches_id(id));
        let entries = self.exact.get(id).into_iter().flatten().chain(templates);
        let status = |entry: &Entry| match entry.parent() {
            Parent::Agent(name) => agents.get(name).copied().unwrap_or_default(),
            Parent::AnyAgent => self.any_agent,
        };
        entries.map(|entry| (entry.spec().mesh, status(entry))).collect()
    }
}

/// Returns `None` if no service was observed.
fn compute(state: &State, edges: &[Edge], agents: &Agents) -> Option<wire::Coverage> {
    let mut namespaces = BTreeMap::new();
    let mut coverage = wire::Coverage::default();
    for (service, has_invalid_svid) in observed(edges) {
        let reason = match SpiffeId::parse(service) {
            Err(_) => Some("presented no valid SVID"),
            Ok(id) if state.trust_domain() != Some(id.trust_domain()) => Some("belongs to another trust domain"),
            Ok(id) if state.is_quarantined(&id) => Some("is quarantined"),
            Ok(_) if has_invalid_svid => Some("last presented an expired or revoked SVID"),
            Ok(id) => {
                let entries = state.path_prefixes().owner(&id).map(|name| {
                    let registrations =
                        namespaces.entry(name).or_insert_with_key(|name| Registrations::new(state, name, agents));
                    registrations.enforcement(service, agents)
                });
                missing_enforcement(&entries.unwrap_or_default())
            }
        };
        coverage.observed_count += 1;
        match reason {
            None => coverage.covered_count += 1,
            Some(reason) if coverage.uncovered.len() < UNCOVERED_MAX => {
                coverage
                    .uncovered
                    .push(wire::UncoveredService { service: service.to_owned(), reason: reason.to_owned() });
            }
            Some(_) => {}
        }
    }
    (coverage.observed_count > 0).then_some(coverage)
}

/// Returns each observed service, and whether its SVID was rejected in its latest call.
fn observed(edges: &[Edge]) -> impl Iterator<Item = (&str, bool)> {
    let mut services = BTreeMap::<&str, (Time, bool)>::new();
    for edge in edges {
        if edge.kind == EdgeKind::Service {
            services.entry(&edge.target).or_insert((Time::EPOCH, false));
        }
        if edge.kind == EdgeKind::Service || edge.caller.starts_with("spiffe://") {
            let latest = services.entry(&edge.caller).or_insert((Time::EPOCH, false));
            *latest = (edge.last_seen, edge.has_invalid_svid).max(*latest);
        }
    }
    services.into_iter().map(|(service, (_, has_invalid_svid))| (service, has_invalid_svid))
}

/// Returns why a service with these entries is not covered. An entry without a mesh mode may belong to the backend
/// behind a proxy, so it does not count against the proxy's entry.
fn missing_enforcement(entries: &[(Option<MeshMode>, AgentEnforcement)]) -> Option<&'static str> {
    let proxies: Vec<_> = entries.iter().filter(|(mode, _)| mode.is_some()).collect();
    if entries.is_empty() {
        Some("has no registration entry")
    } else if proxies.is_empty() {
        Some("its entry has no mesh mode")
    } else if proxies.iter().any(|(mode, _)| !mode.is_some_and(MeshMode::enforces)) {
        Some("its entry is in mesh monitor mode")
    } else if proxies.iter().any(|(_, agent)| !agent.connected) {
        Some("its agent is not connected")
    } else if proxies.iter().any(|(_, agent)| !agent.is_up_to_date) {
        Some("its agent does not have the current policies")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn people_are_not_services_but_anonymous_peers_are() {
        let edge = |caller: &str, kind, at, has_invalid_svid| Edge {
            caller: caller.to_owned(),
            target: "spiffe://td/api".to_owned(),
            kind,
            allowed: 1,
            denied: 0,
            last_seen: Time(at),
            has_invalid_svid,
        };
        let edges = [
            edge("operators/root", EdgeKind::Key, 1, false),
            edge("192.0.2.7", EdgeKind::Service, 1, false),
            edge("spiffe://td/renewed", EdgeKind::Api, 2, false),
            edge("spiffe://td/renewed", EdgeKind::Service, 1, true),
            edge("spiffe://td/stale", EdgeKind::Service, 1, true),
        ];
        let expected = [
            ("192.0.2.7", false),
            ("spiffe://td/api", false),
            ("spiffe://td/renewed", false),
            ("spiffe://td/stale", true),
        ];
        assert_eq!(observed(&edges).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn every_proxy_of_a_service_must_enforce_current_policies() {
        let agent = |connected, is_up_to_date| AgentEnforcement { connected, is_up_to_date, ..Default::default() };
        let enforce = Some(MeshMode::Enforce);
        let monitor = Some(MeshMode::Monitor);
        let good = (enforce, agent(true, true));
        let backend = (None, agent(false, false));
        for (entries, expected) in [
            (vec![good, backend], None),
            (vec![], Some("has no registration entry")),
            (vec![backend], Some("its entry has no mesh mode")),
            (vec![good, (monitor, agent(true, true))], Some("its entry is in mesh monitor mode")),
            (vec![good, (enforce, agent(false, true))], Some("its agent is not connected")),
            (vec![good, (enforce, agent(true, false))], Some("its agent does not have the current policies")),
        ] {
            assert_eq!(missing_enforcement(&entries), expected);
        }
    }
}
