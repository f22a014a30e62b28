//! The `rogue-certificate` rule: an X.509-SVID of our trust domain is in use, but no node has recorded its issuance.
//!
//! Its alerts have no steps, because a response would block the genuine holder of whichever ID the forger chose.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use types::credential::CredentialType;
use types::detection::{Alert, Evidence, EvidenceSource, Severity};
use types::limits::{ALERT_TEXT_BYTES_MAX, CLOCK_SKEW_MAX, SVID_TTL_MAX};
use types::{Action, Millis, Time};

use super::issued_set::IssuedSet;
use super::report::{Rule, shorten};
use super::table::{AGENT_LIMITS, Limits, Table, agent_key};
use super::{Context, DAY, HOUR, MINUTE, later};
use crate::hash::hash;
use crate::{Event, EventKind, Outcome, tenant};

pub(super) const RULE: Rule = Rule {
    name: "rogue-certificate",
    title: "Rogue certificate",
    description: "An X.509-SVID of this trust domain is used, but no node has a record of issuing it.",
    technique: "T1649",
    severity: Severity::Critical,
    steps: &[],
};

/// The undecided certificates of the nodes, and of a namespace at one agent. Proxies cannot take the nodes' room.
const NODE_PENDING_LIMITS: Limits = Limits { per_owner: 20_000, total: 80_000 };
const PROXY_PENDING_LIMITS: Limits = Limits { per_owner: 32, total: 20_000 };
const ACCEPTED_LIMITS: Limits = Limits { per_owner: 10_000, total: 500_000 };
/// How long an issuance is kept after the certificate's expiry. Connections outlive their certificates.
const GRACE: Millis = Millis::from_hours(2);

/// The certificates that were issued, and those that are in use without a known issuance.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Certificates {
    /// The [`Fingerprint`]s of each certificate. That of its serial number leads to the agent that obtained it, or 0.
    issued: IssuedSet,
    /// The certificates that a source may keep using without a row in `issued`, by fingerprint and source.
    pub(super) accepted: Table<(Fingerprint, u64), ()>,
    pub(super) pending: Table<(Fingerprint, u64), Sighting>,
    /// Each agent's last report, and the end of its last long pause.
    pub(super) agents: Table<u64, (Time, Time)>,
    /// Until this time, a certificate may have an issuance that we missed.
    unknown_until: Time,
    /// The same for each tenant with an issuance that did not fit, as an observed time.
    pub(super) overflowed: BTreeMap<u64, Millis>,
}

/// Identifies a certificate by its SPIFFE ID, and either its serial number or its SHA-256.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub(super) struct Fingerprint {
    key: u64,
    /// More bits of the SHA-256. A forger that has read the audit logs could find a certificate with a known `key`.
    digest: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Sighting {
    fingerprint: Fingerprint,
    source: EvidenceSource,
    subject: String,
    /// The serial number or hash.
    name: String,
    evidence: Evidence,
}

impl Certificates {
    /// Evaluates an event. Returns the key of the agent that obtained the subject's SVID, if that is known.
    pub(super) fn observe(&mut self, event: &Event, context: &Context<'_>) -> Option<u64> {
        let digest = match (&event.source, event.kind) {
            (EvidenceSource::Proxy(agent, _), EventKind::Traffic) => {
                let has_resumed = self.is_backlog(agent.as_str(), event.at, context.now);
                // A summary says how old it is. Its certificate may not be reported again for ten minutes.
                let is_summary = event.edge_rates().is_some();
                let is_backlog = if is_summary { event.at.since(event.end()) > HOUR } else { has_resumed };
                event.text("certificate").filter(|_| !is_backlog)
            }
            (EvidenceSource::Node, EventKind::Api) => {
                if event.is_one_of(&[Action::IssueSvid]) && event.outcome == Outcome::Allow {
                    self.note_issuance(event, context);
                }
                // Nodes name an SVID by its key if its serial number has a length that they never issue.
                let is_ours = |kind| matches!(kind, CredentialType::Svid | CredentialType::Key);
                event.text("caller_certificate").filter(|_| CredentialType::of(&event.credential).is_some_and(is_ours))
            }
            _ => return None,
        };
        if let Some(digest) = digest {
            self.check(event, digest, Fingerprint::of_digest(&event.subject, digest), context);
        }
        let serial = event.credential.strip_prefix("svid:")?;
        self.check(event, serial, Fingerprint::of_serial(&event.subject, serial), context).filter(|agent| *agent != 0)
    }

    /// Forgets the sightings whose issuance has arrived, and reports those whose issuance no longer can.
    pub(super) fn advance(&mut self, complete_until: Time, context: &mut Context<'_>) {
        let now = context.now;
        self.pending.retain(NODE_PENDING_LIMITS, now, |sighting, _, _| {
            let Sighting { fingerprint, source, subject, name, evidence } = &*sighting;
            let is_issued = self.issued.get(fingerprint.key, fingerprint.digest, now).is_some();
            // The clock of the node that issued it may be ahead.
            if is_issued || evidence.at.after(CLOCK_SKEW_MAX) > complete_until {
                return !is_issued;
            }
            let tenant = hash(&tenant::of_subject(subject, &context.config.path_prefixes));
            if evidence.at < self.unknown_until || self.overflowed.contains_key(&tenant) {
                // Its connection may outlast the gap.
                let source = source_key(source);
                self.accepted.get_or_add((*fingerprint, source), || source, ACCEPTED_LIMITS, now, || ());
                return false;
            }
            // An agent can invent a hash, and a workload can change that of its own SVID by negating the signature.
            let (severity, kind) =
                if fingerprint.digest.is_some() { (Severity::High, "hash") } else { (RULE.severity, "serial number") };
            let text = format!("was presented in a certificate with the {kind} {name}, which no node has issued");
            let alert = RULE.alert_about(subject, source, evidence.clone(), &text);
            context.alerts.extend(alert.map(|alert| Alert { severity, ..alert }));
            false
        });
    }

    pub(super) fn note_gap(&mut self, at: Time) {
        self.unknown_until = self.unknown_until.max(at.after(SVID_TTL_MAX).after(GRACE));
    }

    pub(super) fn expire(&mut self, now: Millis) {
        self.issued.expire(now);
        self.accepted.retain(ACCEPTED_LIMITS, now, |(), idle, is_full| idle < if is_full { GRACE } else { DAY });
        self.agents.retain(AGENT_LIMITS, now, |_, idle, _| idle < Millis::from_days(30));
        self.overflowed.retain(|_, until| now < *until);
    }

    /// Returns the value of an issued certificate. Any other one of our trust domain waits for [`Self::advance`].
    fn check(&mut self, event: &Event, name: &str, fingerprint: Fingerprint, context: &Context<'_>) -> Option<u64> {
        let now = context.now;
        if let Some((value, hours_left)) = self.issued.get(fingerprint.key, fingerprint.digest, now) {
            if hours_left <= GRACE.0 / HOUR.0 {
                // It has expired, and its connection may outlast its row.
                let source = source_key(&event.source);
                self.accepted.get_or_add((fingerprint, source), || source, ACCEPTED_LIMITS, now, || ());
            }
            return Some(value);
        }
        let path = event.subject.strip_prefix("spiffe://")?.strip_prefix(context.config.trust_domain.as_deref()?)?;
        let source = source_key(&event.source);
        if path.starts_with('/') && self.accepted.touch(&(fingerprint, source), now).is_none() {
            let limits = if event.source == EvidenceSource::Node { NODE_PENDING_LIMITS } else { PROXY_PENDING_LIMITS };
            let create = || {
                let subject = shorten(&event.subject, ALERT_TEXT_BYTES_MAX).into();
                let name = shorten(name, 64).into();
                Sighting { fingerprint, source: event.source.clone(), subject, name, evidence: event.to_evidence() }
            };
            self.pending.get_or_add((fingerprint, source), || source, limits, now, create);
        }
        None
    }

    fn note_issuance(&mut self, event: &Event, context: &Context<'_>) {
        let remaining = event.number("not_after_ms").map(|not_after| Time(not_after).since(event.at));
        let lifetime = remaining.unwrap_or(SVID_TTL_MAX).min(SVID_TTL_MAX);
        let [Some(id), Some(serial), Some(digest)] =
            ["spiffe_id", "serial", "certificate"].map(|name| event.text(name))
        else {
            self.unknown_until = self.unknown_until.max(event.at.after(lifetime).after(GRACE));
            return;
        };
        let agent = event.subject.strip_prefix("agents/").map_or(0, agent_key);
        let fingerprints = [Fingerprint::of_serial(id, serial), Fingerprint::of_digest(id, digest)];
        let rows = fingerprints.map(|Fingerprint { key, digest }| (key, digest.unwrap_or(agent)));
        let tenant = hash(&tenant::of_subject(id, &context.config.path_prefixes));
        let until = Millis(context.now.0.saturating_add(lifetime.0 + GRACE.0));
        if !self.issued.insert(rows, tenant, until) {
            self.overflowed.entry(tenant).and_modify(|known| *known = until.max(*known)).or_insert(until);
        }
    }

    /// Returns whether the agent has just come back after a long pause. Its backlog can name forgotten certificates.
    fn is_backlog(&mut self, agent: &str, at: Time, now: Millis) -> bool {
        let row = self.agents.get_or_add(hash(&[agent]), || 0, AGENT_LIMITS, now, || (at, Time::EPOCH));
        let Some((last, resumed)) = row else { return true };
        if at.since(*last) > HOUR {
            *resumed = at;
        }
        *last = later(*last, at);
        at.0.abs_diff(resumed.0) < MINUTE.0
    }
}

impl Fingerprint {
    fn of_serial(id: &str, serial: &str) -> Self {
        Self { key: hash(&[id, serial]), digest: None }
    }

    fn of_digest(id: &str, digest: &str) -> Self {
        Self { key: hash(&[id, digest]), digest: Some(hash(&[digest])) }
    }
}

fn source_key(source: &EvidenceSource) -> u64 {
    let EvidenceSource::Proxy(agent, namespace) = source else { return 0 };
    hash(&[agent.as_str(), namespace.as_str()])
}
