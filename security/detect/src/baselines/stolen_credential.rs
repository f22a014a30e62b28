//! The `stolen-credential` rule: one credential in two networks at once, or in a network that is new for its identity.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use serde::{Deserialize, Serialize};
use types::credential::CredentialType;
use types::detection::{Alert, ResponseStep, Severity};
use types::{Action, Millis, Time};

use super::report::Rule;
use super::{Context, DAY, later};
use crate::hash::hash;
use crate::{Event, Outcome};

pub(super) const RULE: Rule = Rule {
    name: "stolen-credential",
    title: "Stolen credential",
    description: "One credential is used from two networks at once, or from a network that is new for its identity.",
    technique: "T1550",
    severity: Severity::High,
    steps: &[ResponseStep::Revoke],
};

const NETWORKS_MAX: usize = 32;
const NETWORK_RETENTION: Millis = Millis::from_days(60);
/// A person who has used one network for this long, and no other, is not expected to roam.
const SETTLED_AFTER: Millis = Millis::from_days(14);
const CREDENTIALS_MAX: usize = 32;
const CREDENTIAL_RETENTION: Millis = Millis::from_hours(2);
/// A return to the previous network within this time counts as use from both networks at once.
const OVERLAP_WINDOW: Millis = Millis::from_secs(10 * 60);
/// Calls that were in flight during a move, and differences between the nodes' clocks, stay within this time.
const REORDERING_MAX: Millis = Millis::from_secs(5);

/// Where an identity and its credentials have been used.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct NetworkHistory {
    networks: Vec<KnownNetwork>,
    credentials: Vec<Credential>,
    /// Whether one credential normally alternates between networks, as behind some NAT gateways.
    is_multihomed: bool,
}

/// An IPv4 /24 or an IPv6 /48, as its first address.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Network(IpAddr);

#[derive(Debug, Serialize, Deserialize)]
struct KnownNetwork {
    network: Network,
    /// The observed times of its first and last use.
    first: Millis,
    last: Millis,
    /// Whether it was used in the learning period, or for more than a day.
    is_familiar: bool,
}

/// The uses of a credential over one IP version. A dual-stack client therefore has two, which are never compared.
#[derive(Debug, Serialize, Deserialize)]
struct Credential {
    key: u64,
    /// The observed time of its last use.
    used: Millis,
    current: NetworkUse,
    previous: Option<NetworkUse>,
    /// The number of returns to the previous network in quick succession.
    returns: u8,
}

/// Consecutive uses from one network.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct NetworkUse {
    network: Network,
    first: Time,
    last: Time,
}

/// How a use of a credential relates to the one before.
enum Movement {
    None,
    Moved { from: Network },
    Returned { from: NetworkUse, times: u8 },
}

impl NetworkHistory {
    pub(super) fn observe(
        &mut self,
        event: &Event,
        is_learning: bool,
        is_outside_host_network: bool,
        context: &mut Context<'_>,
    ) {
        let Some(network) = event.address.map(Network::of) else { return };
        let is_workload = event.subject.starts_with("spiffe://");
        let peers = || self.networks.iter().filter(|known| known.network.is_same_version(network));
        let known_count = peers().count();
        let is_near = peers().any(|known| known.network.is_near(network));
        let is_settled =
            known_count == 1 && peers().all(|known| known.last.0.saturating_sub(known.first.0) > SETTLED_AFTER.0);
        let is_new = self.note_network(network, is_learning, context.now) && known_count > 0;
        let is_login = event.is_one_of(&[Action::LoginWithRole]);
        if is_login
            && event.outcome == Outcome::Allow
            && let Some(id) = event.resource.strip_prefix("accessTokens/")
        {
            // The token's first use is then compared with the network of the login.
            self.note_credential(&format!("token:{id}"), event.at, network, context.now);
        }
        // A whole fleet can share what it logs in with, or a fixed token, so where that is used says nothing.
        if is_login || CredentialType::of(&event.credential) == Some(CredentialType::FixedToken) {
            return;
        }
        let movement = self.note_credential(&event.credential, event.at, network, context.now);
        let mut report = |severity, steps: &[ResponseStep], first_event: Time, text: &str| {
            let steps = steps.iter().copied().collect();
            let first_event = first_event.min(event.at);
            context.alerts.extend(RULE.alert(event, text).map(|alert| Alert { severity, steps, first_event, ..alert }));
        };
        if is_outside_host_network {
            let text = format!("used an SVID from {network}, outside the network of the host that it was issued to");
            report(Severity::Medium, RULE.steps, event.at, &text);
        }
        // An identity creates its own tokens, from a network that is then known. This needs no learning period.
        if is_new && !is_near && is_personal_token(event) {
            let text = format!("used an access token from {network}, far from where it was created");
            report(Severity::Medium, RULE.steps, event.at, &text);
        }
        if is_learning {
            self.is_multihomed |= matches!(movement, Movement::Returned { .. });
            return;
        }
        match movement {
            // A person's laptop can lose its network once and come back.
            Movement::Returned { from, times } if is_workload || times >= 2 => {
                let is_familiar = |other| self.networks.iter().any(|known| known.network == other && known.is_familiar);
                let here = is_familiar(network);
                let there = is_familiar(from.network);
                if (here && there) || (self.is_multihomed && network.is_near(from.network)) {
                    return;
                }
                // Steps need two signals: the overlap, and a distant, unfamiliar network beside a familiar one.
                let is_weak = here == there || self.is_multihomed || network.is_near(from.network);
                let steps = if is_weak { &[] } else { RULE.steps };
                let unfamiliar = if here { from.network } else { network };
                let severity = if steps.is_empty() { Severity::Medium } else { Severity::High };
                let other = from.network;
                let text = format!(
                    "used one credential from {network} and {other} at once; it does not usually use {unfamiliar}"
                );
                report(severity, steps, from.first, &text);
            }
            // A workload that is rescheduled gets a new credential.
            Movement::Moved { from } if is_workload && is_new && !is_near => {
                let text =
                    format!("used a credential from {network}, where it has never been, after using it from {from}");
                report(Severity::Medium, RULE.steps, event.at, &text);
            }
            // Deployments move between private networks, and an identity that has used several may roam.
            _ if is_new && !is_near && network.is_public() && (is_settled || is_workload) => {
                let text =
                    format!("called from the public network {network}, far from the {known_count} that it has used");
                report(Severity::Medium, &[], event.at, &text);
            }
            _ => {}
        }
    }

    /// Accepts the networks as familiar that were first used by the observed time `until`.
    pub(super) fn accept(&mut self, until: Millis) {
        self.networks.iter_mut().for_each(|known| known.is_familiar |= known.first <= until);
    }

    pub(super) fn expire(&mut self, now: Millis) {
        self.networks.retain(|known| now.0.saturating_sub(known.last.0) < NETWORK_RETENTION.0);
        self.credentials.retain(|credential| now.0.saturating_sub(credential.used.0) < CREDENTIAL_RETENTION.0);
    }

    /// Records the use of a network, and returns whether it is the first.
    fn note_network(&mut self, network: Network, is_learning: bool, now: Millis) -> bool {
        if let Some(known) = self.networks.iter_mut().find(|known| known.network == network) {
            known.last = now;
            known.is_familiar |= now.0.saturating_sub(known.first.0) > DAY.0;
            return false;
        }
        evict_oldest(&mut self.networks, NETWORKS_MAX, |known| known.last);
        self.networks.push(KnownNetwork { network, first: now, last: now, is_familiar: is_learning });
        true
    }

    fn note_credential(&mut self, name: &str, at: Time, network: Network, now: Millis) -> Movement {
        if name.is_empty() {
            return Movement::None;
        }
        let key = hash(&[name, if network.0.is_ipv4() { "4" } else { "6" }]);
        let current = NetworkUse { network, first: at, last: at };
        let Some(credential) = self.credentials.iter_mut().find(|credential| credential.key == key) else {
            evict_oldest(&mut self.credentials, CREDENTIALS_MAX, |credential| credential.used);
            self.credentials.push(Credential { key, used: now, current, previous: None, returns: 0 });
            return Movement::None;
        };
        credential.used = now;
        let from = credential.current;
        if from.network == network {
            credential.current.last = later(from.last, at);
            return Movement::None;
        }
        let is_return = credential.previous.is_some_and(|previous| previous.network == network);
        if at < from.first || (is_return && at.since(from.first) <= REORDERING_MAX) {
            return Movement::None;
        }
        credential.current = current;
        credential.previous = Some(from);
        if is_return && at.since(from.last) <= OVERLAP_WINDOW {
            // A return after a long stay is a move back, not concurrent use.
            let is_quick = at.since(from.first) <= OVERLAP_WINDOW;
            credential.returns = if is_quick { credential.returns.saturating_add(1) } else { 0 };
            return Movement::Returned { from, times: credential.returns };
        }
        credential.returns = 0;
        Movement::Moved { from: from.network }
    }
}

impl Network {
    pub(super) fn of(address: IpAddr) -> Self {
        Self(match address.to_canonical() {
            IpAddr::V4(address) => Ipv4Addr::from_bits(address.to_bits() & !0xff).into(),
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 80 << 80).into(),
        })
    }

    pub(super) const fn is_same_version(self, other: Self) -> bool {
        self.0.is_ipv4() == other.0.is_ipv4()
    }

    /// Returns whether both are in one IPv4 /16 or IPv6 /32.
    fn is_near(self, other: Self) -> bool {
        match (self.0, other.0) {
            (IpAddr::V4(a), IpAddr::V4(b)) => a.to_bits() >> 16 == b.to_bits() >> 16,
            (IpAddr::V6(a), IpAddr::V6(b)) => a.to_bits() >> 96 == b.to_bits() >> 96,
            _ => false,
        }
    }

    fn is_public(self) -> bool {
        match self.0 {
            IpAddr::V4(address) => {
                let is_shared = matches!(address.octets(), [100, 64..=127, ..]); // RFC 6598
                !(address.is_private() || address.is_loopback() || address.is_link_local() || is_shared)
            }
            IpAddr::V6(address) => address.to_bits() >> 125 == 1, // 2000::/3
        }
    }
}

impl std::fmt::Display for Network {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.0, if self.0.is_ipv4() { 24 } else { 48 })
    }
}

/// Returns whether an operator or a user called with an access token or AWS credentials. A login link is meant for
/// another machine.
fn is_personal_token(event: &Event) -> bool {
    matches!(CredentialType::of(&event.credential), Some(CredentialType::Token | CredentialType::Aws))
        && ["operators/", "users/"].iter().any(|kind| event.subject.starts_with(kind))
        && !event.is_one_of(&[Action::RedeemLoginLink])
}

/// Removes the least recently used item if there are `max`.
fn evict_oldest<T>(items: &mut Vec<T>, max: usize, used: impl Fn(&T) -> Millis) {
    if items.len() >= max
        && let Some((oldest, _)) = items.iter().enumerate().min_by_key(|(_, item)| used(item))
    {
        items.swap_remove(oldest);
    }
}
