//! The `new-service-edges` rule: an established workload starts to call several services that it has never called.

use std::collections::BTreeSet;

use types::Millis;
use types::detection::{Evidence, ResponseStep, Severity};

use super::report::{Observation, Rule};
use super::table::Table;
use super::traffic::{Edge, EdgeKey};
use super::{Context, MINUTE};
use crate::Event;

pub(super) const RULE: Rule = Rule {
    name: "new-service-edges",
    title: "Calls to new services",
    description: "Within a day, an established workload reaches three or more services that it has never called.",
    technique: "T1021",
    severity: Severity::High,
    steps: &[ResponseStep::Isolate],
    interval: MINUTE,
};

const WINDOW: Millis = Millis::from_days(1);
/// A release often adds a dependency or two.
const NEW_SERVICES_MIN: usize = 3;
/// An alert has steps only if its own agent saw this many, so that no other agent can contribute to a response.
const NEW_SERVICES_FOR_STEPS: usize = 5;
/// An edge is expected if this many other agents have reported it, as when a caller reaches another replica. One is not
/// enough, because it may be compromised.
const CONFIRMING_AGENTS_MIN: usize = 2;

/// Evaluates the first report of an edge to a service that the agent has served for the whole learning period.
pub(super) fn observe(edges: &mut Table<EdgeKey, Edge>, key: EdgeKey, event: &Event, context: &mut Context<'_>) {
    let of_caller = EdgeKey { service: 0, agent: 0, ..key }..=EdgeKey { service: u64::MAX, agent: u64::MAX, ..key };
    let is_old = |edge: &Edge| event.at.since(edge.first_seen) >= context.config.learning_period;
    let old_edges = || edges.range(of_caller.clone()).filter(|(_, edge)| is_old(edge));
    let confirming = old_edges().filter(|(other, _)| other.service == key.service).take(CONFIRMING_AGENTS_MIN);
    if old_edges().next().is_none() || confirming.count() >= CONFIRMING_AGENTS_MIN {
        return;
    }
    if let Some(edge) = edges.get_mut(&key) {
        edge.novelty = Some(Box::new((event.to_evidence(), context.now)));
    }
    let (mut new_services, mut known_services) = (BTreeSet::new(), BTreeSet::new());
    let mut own = Vec::<&Evidence>::new();
    for (other, edge) in edges.range(of_caller) {
        match edge.novelty.as_deref().filter(|(evidence, _)| event.at.since(evidence.at) <= WINDOW) {
            Some((evidence, _)) => {
                new_services.insert(other.service);
                own.extend((other.agent == key.agent).then_some(evidence));
            }
            None => drop(known_services.insert(other.service)),
        }
    }
    if new_services.len() < NEW_SERVICES_MIN {
        return;
    }
    let has_steps = own.len() >= NEW_SERVICES_FOR_STEPS;
    let observation = Observation {
        subject: &event.subject,
        source: &event.source,
        severity: if has_steps { Severity::High } else { Severity::Medium },
        steps: if has_steps { RULE.steps } else { &[] },
        first_event: own.iter().map(|evidence| evidence.at).min().unwrap_or(event.at),
        last_event: event.at,
    };
    RULE.report(context, observation, || {
        let (new, known) = (new_services.len(), known_services.len());
        let text = format!("reached {new} services for the first time within a day; it usually calls {known}");
        (text, own.into_iter().cloned().collect())
    });
}
