//! Keeps the baselines of each identity that calls the API, and passes its calls to their detectors.

use serde::{Deserialize, Serialize};
use types::detection::{Alert, WindowKind};
use types::{Millis, Time};

use super::bulk_decryption::{self, NEW_KEY_ITEMS, NEWCOMER_ITEMS, Scope};
use super::corroboration::{Corroboration, Operations};
use super::dormant_identity::LastUse;
use super::keys::{Caller, Keys};
use super::kind::Kind;
use super::new_keys::{self, NewKeys};
use super::peak::Peak;
use super::rate::{ForestSlot, Forests};
use super::stolen_credential::Places;
use super::table::{Limits, Table, hash, tenant};
use super::volume::{FLOORS, Volume};
use super::{Benign, Context, DAY, HOUR, MINUTE, slow_exfiltration};
use crate::{Config, Event, Outcome};

const LIMITS: Limits = Limits { per_owner: 20_000, total: 60_000 };
/// How long an idle identity is remembered, and so the longest dormancy that is reported.
const RETENTION: Millis = Millis::from_days(400);
/// The same for an identity that was used for less than a day, such as a CI job.
const SHORT_LIVED_RETENTION: Millis = Millis::from_days(30);

/// The identities that nodes have authenticated.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Identities {
    rows: Table<u64, Identity>,
    forests: Forests,
    pub(super) keys: Keys,
}

#[derive(Debug, Serialize, Deserialize)]
struct Identity {
    first_seen: Time,
    last_use: LastUse,
    places: Places,
    /// Its calls and batch items per minute.
    calls: Peak,
    new_keys: NewKeys,
    volumes: Vec<Volume>,
    signals: Corroboration,
    /// The signals from drills, which must not confirm a real alert.
    drill_signals: Corroboration,
    operations: Operations,
}

impl Identities {
    /// Evaluates an API call. `gap` is the observed time at which events were last lost. `is_away` says that its
    /// SVID has left its host.
    pub(super) fn observe(&mut self, event: &Event, gap: Millis, is_away: bool, context: &mut Context<'_>) {
        // These principals are the cluster itself, or are shared by unrelated callers.
        let subject = event.subject.as_str();
        if subject.starts_with("nodes/") || ["local-admin", "join-token", "seal", "unauthenticated"].contains(&subject)
        {
            return;
        }
        let (key, owner) = (hash(&[subject]), tenant(subject, &context.config.path_prefixes));
        let period = context.config.learning_period;
        let create = || Identity {
            first_seen: event.at,
            last_use: LastUse::new(event.at, context.now),
            places: Places::default(),
            calls: Peak::default(),
            new_keys: NewKeys::default(),
            volumes: Vec::new(),
            signals: Corroboration::default(),
            drill_signals: Corroboration::default(),
            operations: Operations::default(),
        };
        self.keys.note_call(event, key, context.now);
        let Some(identity) = self.rows.get_or_add(key, owner, LIMITS, context.now, create) else {
            // A tenant must not escape a key's baseline by filling its share of the table.
            let caller = Caller { key, owner, is_learning: true, is_reported: false };
            Kind::of(event).and_then(|kind| self.keys.observe(event, kind, caller, context));
            return;
        };
        if identity.first_seen.since(event.at) > DAY {
            identity.first_seen = event.at;
        }
        let first_seen = identity.first_seen;
        let is_learning = event.at.since(first_seen) < period;
        identity.operations.observe(event);
        identity.last_use.observe(event, gap, is_learning, context);
        identity.places.observe(event, is_learning, is_away, context);
        if event.outcome == Outcome::Allow {
            identity.calls.add(event.at, event.count, MINUTE, if is_learning { Millis::ZERO } else { period.min(DAY) });
            // Repeating one item raises no alert, and a thief could use that to raise the rate of its later throttle.
            if !is_learning {
                identity.calls.limit_growth(FLOORS.unusual);
            }
        }
        let Some(kind) = Kind::of(event) else { return };
        let Some(volume) = Volume::find_or_add(&mut identity.volumes, kind, first_seen) else { return };
        let slot = ForestSlot { forests: &mut self.forests, key: key ^ kind as u64, owner };
        let mut measurement = volume.observe(event, NEWCOMER_ITEMS, Some(slot), context);
        let is_reported = measurement.excess.is_some() || measurement.slow_excess.is_some();
        if let Some(excess) = measurement.excess {
            // If the key has a baseline, that decides about a new caller. If its history is unknown, as after an
            // upgrade, the caller may have been as busy for years.
            let is_flood = measurement.distinct > NEW_KEY_ITEMS && self.keys.is_new(event, context);
            let steps = if !is_learning || is_flood { bulk_decryption::steps(excess) } else { &[] };
            let chart = |excess| volume.chart(excess, event.at);
            bulk_decryption::report(event, kind, Scope::Caller, &measurement, steps, chart, context);
        }
        if let Some(excess) = measurement.slow_excess.take() {
            slow_exfiltration::report(event, kind, excess, false, context);
        }
        let caller = Caller { key, owner, is_learning, is_reported };
        if let Some((pair, is_first)) = self.keys.pair(event, caller, context) {
            identity.new_keys.observe(event, pair, is_first, first_seen, context);
        }
        self.keys.observe(event, kind, caller, context);
    }

    /// Adds the steps that a second signal justifies, and the rate of the subject's busiest usual minute. If the alert
    /// has steps, the subject's recent calls are not learned.
    pub(super) fn complete(&mut self, alert: &mut Alert, config: &Config) {
        let Some(identity) = self.rows.get_mut(&hash(&[&alert.subject])) else { return };
        let is_drill = config.windows.iter().any(|window| window.kind == WindowKind::Drill && window.covers(alert));
        let signals = if is_drill { &mut identity.drill_signals } else { &mut identity.signals };
        signals.observe(alert, &identity.operations);
        if !alert.steps.is_empty() {
            identity.calls.discard_recent();
            let is_newcomer =
                alert.last_event.since(identity.first_seen) < config.learning_period && !identity.volumes.is_empty();
            let per_minute = identity.calls.settled().max(if is_newcomer { NEWCOMER_ITEMS } else { 0 });
            alert.usual_rate = Some(per_minute.div_ceil(60));
        }
    }

    /// Learns the behavior of a finding.
    pub(super) fn accept(&mut self, benign: &Benign<'_>) {
        self.keys.accept(benign);
        let Some(identity) = self.rows.get_mut(&hash(&[benign.subject])) else { return };
        identity.signals.forget(benign.rule);
        identity.volumes.iter_mut().for_each(|volume| volume.accept(benign));
        if benign.rule == new_keys::RULE.name {
            identity.new_keys.accept();
        } else if benign.rule == super::stolen_credential::RULE.name {
            identity.places.accept(benign.observed_end);
        }
    }

    /// Returns the number of identities, and how many of them are in their learning period at `at`.
    pub(super) fn counts(&self, at: Time, period: Millis) -> (usize, usize) {
        self.rows.range(..).fold((0, 0), |(all, learning), (_, identity)| {
            (all + 1, learning + usize::from(at.since(identity.first_seen) < period))
        })
    }

    pub(super) fn expire(&mut self, now: Millis) {
        self.forests.expire(now);
        self.keys.expire(now);
        self.rows.retain(LIMITS, now, |identity, idle, is_full| {
            identity.places.expire(now);
            let is_short_lived = identity.last_use.at().since(identity.first_seen) < DAY;
            idle < match (is_short_lived, is_full) {
                (true, true) => HOUR,
                (true, false) | (false, true) => SHORT_LIVED_RETENTION,
                (false, false) => RETENTION,
            }
        });
    }
}
