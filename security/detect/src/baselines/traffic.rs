//! Keeps a baseline for each edge between services. Each agent's reports form separate rows, with a limit for each
//! namespace.

use serde::{Deserialize, Serialize};
use types::{AgentName, Millis, Time};

use super::new_service_edges::Novelty;
use super::rate::{ForestSlot, Forests, Rate};
use super::table::{Limits, Table};
use super::traffic_spike::RequestRate;
use super::{BenignFinding, Context, DAY, HOUR, new_service_edges, traffic_spike};
use crate::hash::hash;
use crate::{Event, Outcome};

const EDGE_LIMITS: Limits = Limits { per_owner: 10_000, total: 200_000 };
const SERVICE_LIMITS: Limits = Limits { per_owner: 2_000, total: 100_000 };
/// This is longer than the pause of a monthly job.
const RETENTION: Millis = Millis::from_days(35);

/// The traffic that agents have reported.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Traffic {
    /// The owner of a row is the XOR of its agent and the namespace whose proxy described the traffic.
    pub(super) edges: Table<EdgeKey, Edge>,
    /// By caller and service.
    totals: Table<u64, Rate>,
    /// When each agent first reported each service.
    pub(super) services: Table<u64, Time>,
    forests: Forests,
}

/// Identifies an edge of the service graph by hashed names. Keys sort by caller first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub(super) struct EdgeKey {
    pub(super) caller: u64,
    pub(super) service: u64,
    pub(super) agent: u64,
}

/// The traffic from one caller to one service, as one agent reports it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Edge {
    pub(super) first_seen: Time,
    /// Set for a day if the edge was unexpected.
    pub(super) novelty: Option<Box<Novelty>>,
    /// `None` while all of its requests have been denied.
    rate: Option<RequestRate>,
}

impl Traffic {
    pub(super) fn observe(&mut self, agent: &AgentName, event: &Event, context: &mut Context<'_>) {
        let is_denied = event.outcome != Outcome::Allow && event.number("would_deny").is_none();
        // Other denials, such as for an expired SVID, say nothing about what the caller may do.
        if is_denied && event.text("policy").is_none() && event.text("reason") != Some("no_permit") {
            return;
        }
        let caller = event.subject.as_str();
        let service = event.resource.as_str();
        let agent = agent.as_str();
        let key = EdgeKey { caller: hash(&[caller]), service: hash(&[service]), agent: hash(&[agent]) };
        let owner = || key.agent ^ event.source.namespace().map_or(0, |namespace| hash(&[namespace.as_str()]));
        let period = context.config.learning_period;
        let now = context.now;
        let served = self.services.get_or_add(key.service ^ key.agent, owner, SERVICE_LIMITS, now, || event.at);
        let is_service_known = served.is_some_and(|since| {
            *since = event.at.min(*since);
            event.at.since(*since) >= period
        });
        let mut is_added = false;
        let create = || {
            is_added = true;
            Edge { first_seen: event.at, novelty: None, rate: None }
        };
        let Some(edge) = self.edges.get_or_add(key, owner, EDGE_LIMITS, now, create) else { return };
        edge.first_seen = edge.first_seen.min(event.at);
        if !is_denied {
            let rate = edge.rate.get_or_insert_with(|| RequestRate::new(event.at));
            let added = rate.add(event);
            let pair = key.pair();
            if let Some(total) = self.totals.get_or_add(pair, owner, EDGE_LIMITS, now, || Rate::new(event.at)) {
                let slot = ForestSlot { forests: &mut self.forests, key: pair, owner: &owner };
                let edges = self.edges.range(EdgeKey { agent: 0, ..key }..=EdgeKey { agent: u64::MAX, ..key });
                let rates = edges.filter_map(|(_, edge)| edge.rate.as_ref());
                traffic_spike::observe(total, event, added, rates, slot, context);
            }
        }
        if is_added {
            let is_unexplained = is_denied || is_service_known;
            let novelty = Novelty { evidence: event.to_evidence(), observed: now, is_unexplained };
            new_service_edges::observe(&mut self.edges, key, novelty, event, context);
        }
    }

    /// Learns the traffic of a finding.
    pub(super) fn accept(&mut self, benign: &BenignFinding<'_>) {
        let first = EdgeKey { caller: hash(&[benign.subject]), service: 0, agent: 0 };
        for (key, edge) in self.edges.range_mut(first..=EdgeKey { service: u64::MAX, agent: u64::MAX, ..first }) {
            if benign.rule == new_service_edges::RULE.name {
                edge.novelty.take_if(|novelty| novelty.evidence.at <= *benign.period.end());
            } else if benign.rule == traffic_spike::RULE.name {
                self.totals.get_mut(&key.pair()).into_iter().for_each(|total| total.accept(&benign.period));
            }
        }
    }

    pub(super) fn expire(&mut self, now: Millis) {
        self.forests.expire(now);
        self.services.retain(SERVICE_LIMITS, now, |_, idle, is_full| idle < if is_full { DAY } else { RETENTION });
        self.totals.retain(EDGE_LIMITS, now, |total, idle, is_full| {
            idle < if is_full && total.opened().since(total.started()) < DAY { HOUR } else { RETENTION }
        });
        self.edges.retain(EDGE_LIMITS, now, |edge, idle, is_full| {
            edge.novelty.take_if(|novelty| now.0.saturating_sub(novelty.observed.0) > DAY.0);
            let is_short_lived = edge.rate.as_ref().is_none_or(|rate| rate.last_report().since(edge.first_seen) < DAY);
            idle < if is_full && is_short_lived { HOUR } else { RETENTION }
        });
    }
}

impl EdgeKey {
    /// Returns the key of the caller's traffic to the service at all agents.
    const fn pair(self) -> u64 {
        self.caller ^ self.service.rotate_left(1)
    }
}
