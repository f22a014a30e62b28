//! Detectors that compare an identity with its own history (docs/spec/detection.md §2).

mod annotation;
mod bulk_decryption;
mod call;
mod dormant_identity;
mod hosts;
mod identities;
mod issued_set;
mod keys;
mod kind;
mod names;
mod new_service_edges;
mod peak;
mod rate;
mod rate_detector;
mod report;
mod rogue_certificate;
mod sketch;
mod slow_exfiltration;
mod stolen_credential;
mod table;
#[cfg(test)]
mod tests;
mod totals;
mod traffic;
mod traffic_spike;
mod volume;

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use types::detection::{Alert, EvidenceSource};
use types::{Action, Budget, Millis, Time};

use self::annotation::{Annotation, FirstUse};
use self::call::Call;
use self::hosts::Hosts;
use self::identities::Identities;
use self::keys::Keys;
pub use self::keys::UsualDecryptions;
use self::names::Names;
pub use self::rate_detector::RateDetector;
use self::rogue_certificate::Certificates;
use self::totals::ItemTotals;
use self::traffic::Traffic;
use crate::rule_info::RuleInfo;
use crate::{Config, Event, EventKind, Outcome};

const MINUTE: Millis = Millis::from_secs(60);
const HOUR: Millis = Millis::from_hours(1);
const DAY: Millis = Millis::from_days(1);
/// The most that one event adds to the observed time.
const CLOCK_STEP_MAX: Millis = Millis::from_hours(6);
const RULES: [report::Rule; 8] = [
    bulk_decryption::RULE,
    bulk_decryption::KEY_USE_RULE,
    dormant_identity::RULE,
    new_service_edges::RULE,
    rogue_certificate::RULE,
    slow_exfiltration::RULE,
    stolen_credential::RULE,
    traffic_spike::RULE,
];

/// What has been learned about each identity.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Baselines {
    identities: Identities,
    keys: Keys,
    names: Names,
    pub(crate) totals: ItemTotals,
    hosts: Hosts,
    traffic: Traffic,
    certificates: Certificates,
    /// The time of the latest event.
    latest: Time,
    /// The *observed time*: a clock that each event advances by at most [`CLOCK_STEP_MAX`]. Idle state expires by this
    /// clock, so neither an outage nor a wrong timestamp can erase it.
    observed: Millis,
    /// The observed time at the last gap.
    gap: Millis,
    /// Whether a log that may hold issuances is late.
    #[serde(skip)]
    pub(crate) is_awaiting_log: bool,
}

/// What each detector needs besides its own state.
struct Context<'a> {
    config: &'a Config,
    /// The observed time.
    now: Millis,
    alerts: &'a mut Vec<Alert>,
}

/// A finding that a person has resolved as benign.
struct BenignFinding<'a> {
    rule: &'a str,
    subject: &'a str,
    /// The times of its first and last event, and the latter as an observed time.
    period: RangeInclusive<Time>,
    observed_end: Millis,
}

/// Returns whether the rule with this name compares events with a learned baseline.
#[must_use]
pub fn is_learned(name: &str) -> bool {
    RULES.iter().any(|rule| rule.name == name)
}

/// Describes the rules that this module implements.
pub(crate) fn catalog() -> Vec<RuleInfo> {
    RULES.iter().filter_map(report::Rule::info).collect()
}

impl Baselines {
    /// Learns from an event, and appends the alerts of the learned rules.
    pub(crate) fn observe(&mut self, event: &Event, config: &Config, alerts: &mut Vec<Alert>) -> Option<Annotation> {
        if event.source == EvidenceSource::Unverified {
            return None;
        }
        self.tick(event.at);
        let context = &mut Context { config, now: self.observed, alerts };
        let holder = self.certificates.observe(event, context);
        if let Some(agent) = event.source.agent().filter(|_| !event.subject.is_empty()) {
            self.traffic.observe(agent, event, context);
        }
        if event.kind != EventKind::Api {
            return None;
        }
        let is_outside_host_network = self.hosts.observe(event, holder, context);
        let call = &Call::new(event, config)?;
        // The totals come first, because an alert about volume names the credential that has taken the most.
        self.totals.add(call, context.now);
        let is_excess = self.identities.observe(call, self.gap, is_outside_host_network, &self.totals, context);
        if !call.is_use {
            let usage = self.keys.note_change(call, context.now).map(|usage| ("key_usage", usage.as_str()));
            return usage.or_else(|| Some(("unusual_name", self.names.observe(call, context)?.as_str())));
        }
        let mut first_use = self.keys.note_use(call, is_excess, context)?;
        if first_use != FirstUse::Learning && !event.has("sensitive") && self.identities.note_new_key(call) {
            first_use = FirstUse::Routine;
        }
        Some(("first_use", first_use.as_str()))
    }

    pub(crate) fn advance(&mut self, complete_until: Time, config: &Config, alerts: &mut Vec<Alert>) {
        let context = &mut Context { config, now: self.observed, alerts };
        self.certificates.advance(if self.is_awaiting_log { Time::EPOCH } else { complete_until }, context);
    }

    /// Learns the behavior of a finding, if the event resolves one as benign. After the verdict `malicious`, its keys
    /// lose their recent peaks, so that the theft does not raise their suggested budgets.
    pub(crate) fn accept(&mut self, event: &Event) {
        if !event.is_one_of(&[Action::ResolveFinding]) || event.outcome != Outcome::Allow || event.changed_nothing() {
            return;
        }
        let keys = event.text("keys").unwrap_or_default();
        if event.text("verdict") == Some("malicious") {
            keys.split(' ').for_each(|key| self.keys.discard_recent_peaks(key));
        }
        let Some(benign) = BenignFinding::from_event(event, self.observed) else { return };
        self.identities.accept(&benign);
        let credential = event.text("subject_credential").unwrap_or_default();
        self.keys.accept(&benign, credential, keys);
        self.totals.close(benign.subject, credential);
        self.traffic.accept(&benign);
    }

    pub(crate) fn usual_decryptions(&self, key: &str) -> Option<UsualDecryptions> {
        self.keys.usual_decryptions(key, self.latest)
    }

    /// Returns a budget that the event gives a key, if the key's usual use does not fit in it.
    pub(crate) fn tight_budget(&self, event: &Event) -> Option<Budget> {
        let usual = self.usual_decryptions(&event.resource)?;
        let peaks = [(MINUTE, usual.per_minute), (HOUR, usual.per_hour), (DAY, usual.per_day)];
        ["new_shared_budget", "new_budget"]
            .into_iter()
            .filter_map(|name| event.text(name)?.parse::<Budget>().ok())
            .find(|budget| peaks.iter().any(|(period, peak)| *period <= budget.period && *peak > budget.items))
    }

    /// Returns whether the event's credential has taken much of its identity's items in this minute and the last.
    pub(crate) fn has_main_credential(&self, event: &Event, config: &Config) -> bool {
        Call::new(event, config)
            .is_some_and(|call| !self.totals.main_credential(&call, event.at.before(MINUTE)).is_empty())
    }

    /// Returns whether a deployer's change to a key or an alias may only undo that of another identity.
    pub(crate) fn may_revert_drift(&self, event: &Event, config: &Config) -> bool {
        event.has("deployer") && Call::new(event, config).is_some_and(|call| !self.keys.is_only_editor(&call))
    }

    /// Adds to an alert of any rule what its credential has taken, and keeps counting for it.
    pub(crate) fn with_total(&mut self, alert: Alert, config: &Config) -> Alert {
        Alert { taken: self.totals.open(&alert, &self.keys, config, self.observed), ..alert }
    }

    pub(crate) fn note_gap(&mut self, at: Time) {
        self.gap = self.observed;
        self.certificates.note_gap(at);
    }

    pub(crate) fn counts(&self, config: &Config) -> (usize, usize) {
        self.identities.counts(self.latest, config.learning_period)
    }

    /// Returns how many rows did not fit in each table recently, what they are, and the checks that need them.
    pub(crate) fn uncovered(&self) -> [(u64, &'static str, &'static str); 12] {
        let Self { identities, keys, names, totals, hosts, traffic, certificates, .. } = self;
        [
            (identities.rows.refused(), "identities", "the learned rules about API calls"),
            (keys.keys.refused(), "keys", "`ransomware`, `first-use` and suggested budgets"),
            (keys.pairs.refused(), "pairs of an identity and a key", "`first-use`"),
            (names.profiles.refused() + names.known.refused(), "certificate profiles and names", "`unusual-names`"),
            (totals.recent.refused(), "credentials", "the totals in findings"),
            (hosts.rows.refused(), "agents", "`stolen-credential`"),
            (hosts.jwt_holders.refused(), "JWT-SVIDs", "`stolen-credential`"),
            (traffic.edges.refused(), "pairs of services", "`new-service-edges` and `traffic-spike`"),
            (traffic.services.refused(), "services", "`new-service-edges`"),
            (certificates.overflowed.len() as u64, "namespaces' SVIDs", "`rogue-certificate`"),
            (certificates.agents.refused(), "agents", "`rogue-certificate`"),
            (certificates.pending.refused() + certificates.accepted.refused(), "SVIDs in use", "`rogue-certificate`"),
        ]
    }

    /// Advances the observed time, and removes idle state once in each of its hours.
    fn tick(&mut self, at: Time) {
        let before = self.observed;
        if self.latest != Time::EPOCH {
            self.observed = Millis(before.0.saturating_add(at.since(self.latest).min(CLOCK_STEP_MAX).0));
        }
        if self.latest.since(at) > HOUR {
            // If the latest time was wrong, issuances have been forgotten too early.
            self.certificates.note_gap(at);
        }
        self.latest = later(self.latest, at);
        if before.0 / HOUR.0 != self.observed.0 / HOUR.0 {
            self.identities.expire(self.observed);
            self.keys.expire(self.observed);
            self.names.expire(self.observed);
            self.totals.expire(self.observed);
            self.hosts.expire(self.observed);
            self.traffic.expire(self.observed);
            self.certificates.expire(self.observed);
        }
    }
}

impl<'a> BenignFinding<'a> {
    /// Reads the event that resolves a finding, at the observed time `now`. A verdict by the finding's own subject is
    /// ignored, or a thief could approve its own theft.
    fn from_event(event: &'a Event, now: Millis) -> Option<Self> {
        if event.text("verdict") != Some("benign") {
            return None;
        }
        let subject = event.text("subject").filter(|name| !name.eq_ignore_ascii_case(&event.subject))?;
        let period = Time(event.number("first_event_ms")?)..=Time(event.number("last_event_ms")?);
        let observed_end = Millis(now.0.saturating_add(MINUTE.0).saturating_sub(event.at.since(*period.end()).0));
        Some(Self { rule: event.text("rule")?, subject, period, observed_end })
    }
}

/// Returns the later time, unless `known` is so far ahead of a new event's time that it must have been wrong.
fn later(known: Time, at: Time) -> Time {
    if known.since(at) > DAY { at } else { known.max(at) }
}
