//! Keeps a baseline for each edge between services. Each agent's reports form separate rows with their own limit.

use serde::{Deserialize, Serialize};
use types::detection::Evidence;
use types::{AgentName, Millis, Time};

use super::rate::{ForestSlot, Forests};
use super::table::{Limits, Table, hash};
use super::traffic_spike::RequestRate;
use super::{Context, DAY, HOUR, new_service_edges};
use crate::{Event, Outcome};

const EDGE_LIMITS: Limits = Limits { per_owner: 10_000, total: 200_000 };
const SERVICE_LIMITS: Limits = Limits { per_owner: 2_000, total: 100_000 };
/// This is longer than the pause of a monthly job.
const RETENTION: Millis = Millis::from_days(35);

/// The traffic that agents have let through.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Traffic {
    edges: Table<EdgeKey, Edge>,
    /// When each agent first reported each service.
    services: Table<u64, Time>,
    forests: Forests,
}

/// The hashes of an edge's names. The edges of one caller are adjacent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) struct EdgeKey {
    pub(super) caller: u64,
    pub(super) service: u64,
    pub(super) agent: u64,
}

/// The traffic from one caller to one service, as one agent reports it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Edge {
    pub(super) first_seen: Time,
    /// For an edge that was unexpected, its first report and the observed time then. It is kept for a day.
    pub(super) novelty: Option<Box<(Evidence, Millis)>>,
    rate: RequestRate,
}

impl Traffic {
    pub(super) fn observe(&mut self, agent: &AgentName, event: &Event, context: &mut Context<'_>) {
        // Denied requests never reach the service, and the `lateral-movement` rule reports them.
        if event.outcome != Outcome::Allow && event.number("would_deny").is_none() {
            return;
        }
        let (caller, service, agent) = (event.subject.as_str(), event.resource.as_str(), agent.as_str());
        let key = EdgeKey { caller: hash(&[caller]), service: hash(&[service]), agent: hash(&[agent]) };
        let (period, now) = (context.config.learning_period, context.now);
        let served = self.services.get_or_add(key.service ^ key.agent, key.agent, SERVICE_LIMITS, now, || event.at);
        let is_service_known = served.is_some_and(|since| {
            *since = event.at.min(*since);
            event.at.since(*since) >= period
        });
        let mut is_added = false;
        let create = || {
            is_added = true;
            Edge { first_seen: event.at, novelty: None, rate: RequestRate::new(event.at) }
        };
        let Some(edge) = self.edges.get_or_add(key, key.agent, EDGE_LIMITS, now, create) else { return };
        edge.first_seen = edge.first_seen.min(event.at);
        let slot = ForestSlot { forests: &mut self.forests, key: hash(&[caller, service, agent]), owner: key.agent };
        edge.rate.observe(event, event.at.since(edge.first_seen) < period, slot, context);
        if is_added && is_service_known {
            new_service_edges::observe(&mut self.edges, key, event, context);
        }
    }

    pub(super) fn expire(&mut self, now: Millis) {
        self.forests.expire(now);
        self.services.retain(SERVICE_LIMITS, now, |_, idle, is_full| idle < if is_full { DAY } else { RETENTION });
        self.edges.retain(EDGE_LIMITS, now, |edge, idle, is_full| {
            edge.novelty.take_if(|novelty| now.0.saturating_sub(novelty.1.0) > DAY.0);
            let is_short_lived = edge.rate.last_report().since(edge.first_seen) < DAY;
            idle < if is_full && is_short_lived { HOUR } else { RETENTION }
        });
    }
}
