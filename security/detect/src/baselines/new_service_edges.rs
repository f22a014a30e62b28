//! The `new-service-edges` rule: an established workload starts to call several services that it has never called.
//!
//! Its alerts have no steps, because they add up the reports of all agents, and any of those can invent edges.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use types::Millis;
use types::detection::{Alert, Evidence, Severity};
use types::limits::EVIDENCE_MAX;

use super::Context;
use super::report::Rule;
use super::table::Table;
use super::traffic::{Edge, EdgeKey};
use crate::Event;

pub(super) const RULE: Rule = Rule {
    name: "new-service-edges",
    title: "Calls to new services",
    description: "Within a day, an established workload tries three or more services that it has never called.",
    technique: "T1021",
    severity: Severity::Medium,
    steps: &[],
};

const WINDOW: Millis = Millis::from_days(1);
/// A release often adds a dependency or two.
const NEW_SERVICES_MIN: usize = 3;

/// The first report of an edge.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Novelty {
    pub(super) evidence: Evidence,
    pub(super) observed: Millis,
    /// False if the service is new at this agent. It may have moved there, or have just joined the mesh.
    pub(super) is_unexplained: bool,
}

/// Evaluates the first report of an edge.
pub(super) fn observe(
    edges: &mut Table<EdgeKey, Edge>,
    key: EdgeKey,
    novelty: Novelty,
    event: &Event,
    context: &mut Context<'_>,
) {
    let of_caller = EdgeKey { service: 0, agent: 0, ..key }..=EdgeKey { service: u64::MAX, agent: u64::MAX, ..key };
    let is_old = |edge: &Edge| event.at.since(edge.first_seen) >= context.config.learning_period;
    // A service that the caller uses at another agent is not new: the caller has only reached another replica.
    let of_service = EdgeKey { agent: 0, ..key }..=EdgeKey { agent: u64::MAX, ..key };
    let is_expected = edges.range(of_service).any(|(other, edge)| other.agent != key.agent && edge.novelty.is_none());
    if is_expected || !edges.range(of_caller.clone()).any(|(_, edge)| is_old(edge)) {
        return;
    }
    if let Some(edge) = edges.get_mut(&key) {
        edge.novelty = Some(Box::new(novelty));
    }
    let mut new = Vec::new();
    let mut known = BTreeSet::new();
    for (other, edge) in edges.range(of_caller) {
        match edge.novelty.as_deref().filter(|novelty| event.at.since(novelty.evidence.at) <= WINDOW) {
            Some(novelty) => new.push((*other, novelty)),
            None => drop(known.insert(other.service)),
        }
    }
    let services = new.iter().map(|(other, _)| other.service).collect::<BTreeSet<_>>().len();
    if services < NEW_SERVICES_MIN || !new.iter().any(|(_, novelty)| novelty.is_unexplained) {
        return;
    }
    let own = new.iter().filter(|(other, _)| other.agent == key.agent);
    let mut evidence: Vec<Evidence> = own.map(|(_, novelty)| novelty.evidence.clone()).collect();
    evidence.sort();
    evidence.truncate(EVIDENCE_MAX);
    let first_event = evidence.first().map_or(event.at, |first| first.at);
    let text = format!("called {services} services for the first time within a day; it usually calls {}", known.len());
    context.alerts.extend(RULE.alert(event, &text).map(|alert| Alert { first_event, evidence, ..alert }));
}
