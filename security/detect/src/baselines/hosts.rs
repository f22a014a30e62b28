//! Learns on which hosts the workloads call from their agent's network, so that an SVID in use elsewhere stands out.

use serde::{Deserialize, Serialize};
use types::Millis;

use super::stolen_credential::Network;
use super::table::{Limits, Table, agent_key};
use super::{Context, DAY};
use crate::Event;

const LIMITS: Limits = Limits { per_owner: 20_000, total: 40_000 };
const RETENTION: Millis = Millis::from_days(30);
/// Calls from other networks are normal once there were some on this many days, at most [`RETENTION`] apart.
const LASTING_DAYS: u8 = 3;

/// The agents' hosts.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Hosts(Table<u64, Host>);

/// All times are observed times.
#[derive(Debug, Serialize, Deserialize)]
struct Host {
    /// The network that the agent calls from.
    network: Network,
    /// The first call with one of its SVIDs.
    first_use: Option<Millis>,
    /// The number of days with such calls from other networks, and when it last increased.
    days_away: u8,
    counted: Millis,
}

impl Hosts {
    /// Evaluates an API call with an SVID that the agent `holder` obtained, or with another credential. Returns whether
    /// it comes from outside the agent's network, although that agent's workloads usually stay in it.
    pub(super) fn observe(&mut self, event: &Event, holder: Option<u64>, context: &Context<'_>) -> bool {
        let (Some(network), now) = (event.address.map(Network::of), context.now) else { return false };
        if let Some(agent) = event.subject.strip_prefix("agents/") {
            let create = || Host { network, first_use: None, days_away: 0, counted: now };
            if let Some(host) = self.0.get_or_add(agent_key(agent), 0, LIMITS, now, create)
                && host.network != network
            {
                *host = create();
            }
        }
        let Some(host) = holder.and_then(|agent| self.0.get_mut(&agent)) else { return false };
        if !host.network.is_same_version(network) {
            return false;
        }
        let since = |then: Millis| Millis(now.0.saturating_sub(then.0));
        let is_learning = since(*host.first_use.get_or_insert(now)) < context.config.learning_period;
        if host.network == network || host.days_away >= LASTING_DAYS {
            return false;
        }
        if is_learning {
            host.days_away = LASTING_DAYS;
        } else if host.days_away == 0 || since(host.counted) > RETENTION {
            (host.days_away, host.counted) = (1, now);
        } else if since(host.counted) > DAY {
            (host.days_away, host.counted) = (host.days_away + 1, now);
        }
        host.days_away < LASTING_DAYS
    }

    pub(super) fn expire(&mut self, now: Millis) {
        self.0.retain(LIMITS, now, |_, idle, is_full| idle < if is_full { DAY } else { RETENTION });
    }
}
