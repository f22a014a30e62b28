//! Learns on which hosts the workloads call from their agent's network or address, so that an SVID in use elsewhere
//! stands out.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use types::detection::{Alert, Severity};
use types::limits::{JWT_SVID_TTL, JWT_SVID_TTL_MAX};
use types::{Action, Millis};

use super::stolen_credential::{Network, RULE};
use super::table::{AGENT_LIMITS, Limits, Table, agent_key};
use super::{Context, DAY};
use crate::Event;
use crate::hash::hash;

const JWT_LIMITS: Limits = Limits { per_owner: 10_000, total: 200_000 };
const RETENTION: Millis = Millis::from_days(30);
/// Calls from elsewhere are normal once there were some on this many days, at most [`RETENTION`] apart.
const LASTING_DAYS: u8 = 3;

/// The agents' hosts.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Hosts {
    pub(super) rows: Table<u64, Host>,
    /// The agent that obtained each JWT-SVID for the API, by a hash of its SPIFFE ID and serial number.
    pub(super) jwt_holders: Table<u64, u64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Host {
    /// Whether the workloads stay in the network that the agent calls from.
    network: AgentLocation<Network>,
    /// Whether those in that network use the agent's own address, as they do unless they have containers.
    address: AgentLocation<IpAddr>,
}

/// Where an agent calls from, and how often its workloads call from elsewhere. All times are observed times.
#[derive(Debug, Serialize, Deserialize)]
struct AgentLocation<T> {
    agent: T,
    /// The first call with one of its SVIDs.
    first_use: Option<Millis>,
    /// The number of days with such calls from elsewhere, and when it last increased.
    days_elsewhere: u8,
    counted: Millis,
}

impl Hosts {
    /// Evaluates an API call with an X.509-SVID that the agent `holder` obtained, or with another credential. Returns
    /// whether it comes from outside the agent's network, although that agent's workloads usually stay in it.
    pub(super) fn observe(&mut self, event: &Event, holder: Option<u64>, context: &mut Context<'_>) -> bool {
        let Some(address) = event.address else { return false };
        let now = context.now;
        let network = Network::of(address);
        if let Some(agent) = event.subject.strip_prefix("agents/") {
            let create =
                || Host { network: AgentLocation::new(network, now), address: AgentLocation::new(address, now) };
            if let Some(host) = self.rows.get_or_add(agent_key(agent), || 0, AGENT_LIMITS, now, create) {
                host.network.move_to(network, now);
                host.address.move_to(address, now);
            }
            if event.is_one_of(&[Action::IssueJwtSvid])
                && event.text("audience").is_some_and(|audience| audience.contains("urn:chancery:"))
                && let (Some(id), Some(serial)) = (event.text("spiffe_id"), event.text("serial"))
            {
                let holder = || agent_key(agent);
                self.jwt_holders.get_or_add(hash(&[id, serial]), holder, JWT_LIMITS, now, holder);
            }
        }
        let holder = holder.or_else(|| {
            let serial = event.credential.strip_prefix("jwt-svid:")?;
            self.jwt_holders.get(&hash(&[&event.subject, serial])).copied()
        });
        let Some(host) = holder.and_then(|agent| self.rows.get_mut(&agent)) else { return false };
        if !host.network.agent.is_same_version(network) {
            return false;
        }
        // An IPv6 host has several addresses, and replaces them regularly (RFC 8981).
        if address.is_ipv4() && host.network.agent == network && host.address.is_unusual(address, context) {
            let usual = host.address.agent;
            let text = format!("used an SVID from {address}, although the workloads of its host call from {usual}");
            context.alerts.extend(RULE.alert(event, &text).map(|alert| Alert { severity: Severity::Low, ..alert }));
        }
        host.network.is_unusual(network, context)
    }

    pub(super) fn expire(&mut self, now: Millis) {
        self.jwt_holders
            .retain(JWT_LIMITS, now, |_, age, is_full| age < if is_full { JWT_SVID_TTL } else { JWT_SVID_TTL_MAX });
        self.rows.retain(AGENT_LIMITS, now, |_, idle, is_full| idle < if is_full { DAY } else { RETENTION });
    }
}

impl<T: PartialEq> AgentLocation<T> {
    const fn new(agent: T, now: Millis) -> Self {
        Self { agent, first_use: None, days_elsewhere: 0, counted: now }
    }

    /// Starts learning again if the agent has moved.
    fn move_to(&mut self, agent: T, now: Millis) {
        if self.agent != agent {
            *self = Self::new(agent, now);
        }
    }

    /// Records a workload's call. Returns whether it comes from elsewhere, and that is not usual.
    fn is_unusual(&mut self, from: T, context: &Context<'_>) -> bool {
        let now = context.now;
        let since = |then: Millis| Millis(now.0.saturating_sub(then.0));
        let is_learning = since(*self.first_use.get_or_insert(now)) < context.config.learning_period;
        if self.agent == from || self.days_elsewhere >= LASTING_DAYS {
            return false;
        }
        if is_learning {
            self.days_elsewhere = LASTING_DAYS;
        } else if self.days_elsewhere == 0 || since(self.counted) > RETENTION {
            self.days_elsewhere = 1;
            self.counted = now;
        } else if since(self.counted) > DAY {
            self.days_elsewhere += 1;
            self.counted = now;
        }
        self.days_elsewhere < LASTING_DAYS
    }
}
