//! Detectors that compare an identity with its own history (docs/spec/detection.md §2).

mod bulk_decryption;
mod corroboration;
mod dormant_identity;
mod hosts;
mod identities;
mod keys;
mod kind;
mod new_keys;
mod new_service_edges;
mod peak;
mod rate;
mod rate_detector;
mod report;
mod rogue_certificate;
mod silent_source;
mod sketch;
mod slow_exfiltration;
mod stolen_credential;
mod table;
#[cfg(test)]
mod tests;
mod traffic;
mod traffic_spike;
mod volume;

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use types::detection::{Alert, EvidenceSource};
use types::{Action, Millis, Time};

use self::hosts::Hosts;
use self::identities::Identities;
pub use self::keys::UsualDecryptions;
pub use self::rate_detector::RateDetector;
use self::report::Reporter;
use self::rogue_certificate::Certificates;
use self::silent_source::Sources;
use self::traffic::Traffic;
use crate::rule_info::RuleInfo;
use crate::{Config, Event, EventKind, Outcome};

const MINUTE: Millis = Millis::from_secs(60);
const HOUR: Millis = Millis::from_hours(1);
const DAY: Millis = Millis::from_days(1);
/// The most that one event adds to the observed time.
const CLOCK_STEP_MAX: Millis = Millis::from_hours(6);

/// What has been learned about each identity.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Baselines {
    identities: Identities,
    hosts: Hosts,
    traffic: Traffic,
    certificates: Certificates,
    sources: Sources,
    reporter: Reporter,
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
    reporter: &'a mut Reporter,
    alerts: &'a mut Vec<Alert>,
}

/// A finding that a person has resolved as benign.
struct Benign<'a> {
    rule: &'a str,
    subject: &'a str,
    /// The times of its first and last event, and the latter as an observed time.
    period: RangeInclusive<Time>,
    observed_end: Millis,
    /// When it was resolved.
    at: Time,
}

/// Describes the rules that this module implements.
pub(crate) fn catalog() -> Vec<RuleInfo> {
    let rules = [
        bulk_decryption::RULE,
        bulk_decryption::KEY_USE_RULE,
        dormant_identity::RULE,
        new_keys::RULE,
        new_service_edges::RULE,
        rogue_certificate::RULE,
        silent_source::RULE,
        slow_exfiltration::RULE,
        stolen_credential::RULE,
        traffic_spike::RULE,
    ];
    rules.iter().filter_map(report::Rule::info).collect()
}

impl Baselines {
    pub(crate) fn observe(&mut self, event: &Event, config: &Config, alerts: &mut Vec<Alert>) {
        if event.source == EvidenceSource::Unverified {
            return;
        }
        self.tick(event.at);
        let context = &mut Context { config, now: self.observed, reporter: &mut self.reporter, alerts };
        let holder = self.certificates.observe(event, context);
        self.sources.observe(event, holder, context);
        match (&event.source, event.kind) {
            _ if event.subject.is_empty() => {}
            (EvidenceSource::Agent(agent) | EvidenceSource::Proxy(agent, _), EventKind::Traffic) => {
                self.traffic.observe(agent, event, context)
            }
            (EvidenceSource::Node, EventKind::Api | EventKind::Authentication) => {
                let is_away = self.hosts.observe(event, holder, context);
                self.identities.observe(event, self.gap, is_away, context);
            }
            _ => {}
        }
    }

    pub(crate) fn advance(&mut self, complete_until: Time, config: &Config, alerts: &mut Vec<Alert>) {
        let context = &mut Context { config, now: self.observed, reporter: &mut self.reporter, alerts };
        if !self.is_awaiting_log {
            self.certificates.advance(complete_until, context);
        }
        self.sources.advance(complete_until, context);
    }

    /// Learns the behavior of a finding, if the event resolves one as benign. A verdict of its
    /// own subject teaches nothing, or a thief could approve its own theft.
    pub(crate) fn accept(&mut self, event: &Event) -> Option<()> {
        let is_benign = event.is_one_of(&[Action::ResolveFinding])
            && event.outcome == Outcome::Allow
            && event.text("verdict") == Some("benign")
            && !event.details.contains_key("validate_only");
        let subject =
            is_benign.then(|| event.text("subject"))?.filter(|name| !name.eq_ignore_ascii_case(&event.subject))?;
        let period = Time(event.number("first_event_ms")?)..=Time(event.number("last_event_ms")?);
        let observed_end =
            Millis(self.observed.0.saturating_add(MINUTE.0).saturating_sub(event.at.since(*period.end()).0));
        let benign = Benign { rule: event.text("rule")?, subject, period, observed_end, at: event.at };
        self.identities.accept(&benign);
        self.traffic.accept(&benign);
        Some(())
    }

    /// Returns how the key that the event names has been used: `own`, `in_use` or neither.
    pub(crate) fn key_usage(&self, event: &Event) -> Option<&'static str> {
        self.identities.keys.usage(event)
    }

    pub(crate) fn usual_decryptions(&self, key: &str) -> Option<UsualDecryptions> {
        self.identities.keys.usual_decryptions(key, self.latest)
    }

    /// Adds what the subject's history says about its response to an alert of any rule.
    pub(crate) fn complete(&mut self, alert: &mut Alert, config: &Config) {
        self.identities.complete(alert, config);
    }

    pub(crate) fn note_gap(&mut self, at: Time) {
        self.gap = self.observed;
        self.certificates.note_gap(at);
        self.sources.note_gap(at);
    }

    pub(crate) fn counts(&self, config: &Config) -> (usize, usize) {
        self.identities.counts(self.latest, config.learning_period)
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
            self.hosts.expire(self.observed);
            self.traffic.expire(self.observed);
            self.certificates.expire(self.observed);
            self.sources.expire(self.observed);
            self.reporter.expire(at);
        }
    }
}

/// Returns the later time, unless `known` is so far ahead of a new event's time that it must have been wrong.
fn later(known: Time, at: Time) -> Time {
    if known.since(at) > DAY { at } else { known.max(at) }
}
