//! The `new-service-edges` rule: an established workload starts to call several services that it has never called.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use types::Millis;
use types::detection::ResponseStep::{Isolate, RaiseRisk};
use types::detection::{Evidence, Severity};

use super::report::{Observation, Rule};
use super::table::{Table, hash};
use super::traffic::{Edge, EdgeKey, witness};
use super::{Context, MINUTE};
use crate::{Event, tenant};

pub(super) const RULE: Rule = Rule {
    name: "new-service-edges",
    title: "Calls to new services",
    description: "Within a day, an established workload tries three or more services that it has never called.",
    technique: "T1021",
    severity: Severity::High,
    steps: &[RaiseRisk, Isolate],
    interval: MINUTE,
};

const WINDOW: Millis = Millis::from_days(1);
/// A release often adds a dependency or two.
const NEW_SERVICES_MIN: usize = 3;
/// Isolation needs two signals: this many new services, which have also denied the workload.
const MANY_SERVICES: usize = 5;
/// This many denials, in addition to the novelty, raise the risk.
const DENIALS_FOR_RISK: usize = 2;
/// An unexplained edge is expected if this many other agents know it, as when a caller reaches another replica. One
/// is not enough, because it may be compromised.
const CONFIRMING_AGENTS_MIN: usize = 2;

/// The first report of an edge.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Novelty {
    pub(super) evidence: Evidence,
    pub(super) observed: Millis,
    pub(super) is_denied: bool,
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
    let of_service = edges.range(EdgeKey { agent: 0, ..key }..=EdgeKey { agent: u64::MAX, ..key });
    let confirming = of_service.filter(|(other, edge)| other.agent != key.agent && edge.novelty.is_none());
    // One is enough for a denial, or the owner of known services could frame the caller by moving and closing them.
    let needed = if novelty.is_unexplained && !novelty.is_denied { CONFIRMING_AGENTS_MIN } else { 1 };
    let is_expected = confirming.take(needed).count() == needed;
    if is_expected || !edges.range(of_caller.clone()).any(|(_, edge)| is_old(edge)) {
        return;
    }
    let (is_denied, is_unexplained) = (novelty.is_denied, novelty.is_unexplained);
    if let Some(edge) = edges.get_mut(&key) {
        edge.novelty = Some(Box::new(novelty));
    }
    let (mut new, mut known) = (Vec::new(), BTreeSet::new());
    // Any namespace can invent edges to its own services. They count toward an alert, but not toward the steps that
    // another namespace's report justifies.
    let home = tenant::of_workload(&event.subject, &context.config.path_prefixes).map_or(0, |name| hash(&[name]));
    let (reporter, mut is_established) = (witness(event), false);
    for (other, edge, owner) in edges.owned_range(of_caller) {
        let namespace = owner ^ other.agent;
        is_established |= is_old(edge) && [0, home, reporter].contains(&namespace);
        match edge.novelty.as_deref().filter(|novelty| event.at.since(novelty.evidence.at) <= WINDOW) {
            Some(novelty) => new.push((*other, novelty, namespace == reporter)),
            None => drop(known.insert(other.service)),
        }
    }
    let services = new.iter().map(|(other, ..)| other.service).collect::<BTreeSet<_>>().len();
    if services < NEW_SERVICES_MIN || !new.iter().any(|(_, novelty, _)| novelty.is_unexplained) {
        return;
    }
    let new: Vec<_> =
        new.into_iter().filter_map(|(other, novelty, is_own)| is_own.then_some((other, novelty))).collect();
    let own = || new.iter().filter(|(other, _)| other.agent == key.agent).map(|(_, novelty)| *novelty);
    let count = |counts: fn(&Novelty) -> bool| {
        count_trusted(new.iter().filter(|(_, novelty)| counts(novelty)).map(|(other, _)| other), key.agent)
    };
    let (denied, unexplained) = (count(|novelty| novelty.is_denied), count(|novelty| novelty.is_unexplained));
    let (severity, steps): (_, &[_]) = if is_denied && denied >= MANY_SERVICES {
        (Severity::High, RULE.steps)
    } else if denied >= DENIALS_FOR_RISK || (is_unexplained && unexplained >= MANY_SERVICES) {
        (Severity::Medium, &[RaiseRisk])
    } else {
        (Severity::Medium, &[])
    };
    let observation = Observation {
        subject: &event.subject,
        source: &event.source,
        severity,
        steps: if is_established { steps } else { &[] },
        first_event: own().map(|novelty| novelty.evidence.at).min().unwrap_or(event.at),
        last_event: event.at,
    };
    RULE.report(context, observation, || {
        let known = known.len();
        let text = format!("called {services} services for the first time within a day; it usually calls {known}");
        (text, own().map(|novelty| novelty.evidence.clone()).collect())
    });
}

/// Returns how many services remain, at least, if any one agent other than `reporter` is lying. Steps that depend on
/// this number therefore do not depend on a compromised agent's reports.
fn count_trusted<'a>(edges: impl Iterator<Item = &'a EdgeKey>, reporter: u64) -> usize {
    let (mut services, mut by_agent) = (BTreeSet::new(), BTreeMap::<u64, usize>::new());
    for edge in edges {
        services.insert(edge.service);
        *by_agent.entry(edge.agent).or_default() += 1;
    }
    by_agent.remove(&reporter);
    services.len().saturating_sub(by_agent.into_values().max().unwrap_or_default())
}
