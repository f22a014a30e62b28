//! Keeps the baselines of each identity that calls the API, and passes its calls to their detectors.

use serde::{Deserialize, Serialize};
use types::{Millis, Time};

use super::bulk_decryption::{self, DecryptionRates};
use super::dormant_identity::LastUse;
use super::rate::{ForestSlot, Forests};
use super::slow_exfiltration::ContextHistory;
use super::stolen_credential::Places;
use super::table::{Limits, Table, hash, tenant};
use super::{Context, DAY, HOUR};
use crate::Event;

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
}

#[derive(Debug, Serialize, Deserialize)]
struct Identity {
    first_seen: Time,
    /// Whether it first appeared after the detector's own learning period.
    is_newcomer: bool,
    last_use: LastUse,
    places: Places,
    decryptions: Option<Box<(DecryptionRates, ContextHistory)>>,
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
            is_newcomer: context.now >= period,
            last_use: LastUse::new(event.at, context.now),
            places: Places::default(),
            decryptions: None,
        };
        let Some(identity) = self.rows.get_or_add(key, owner, LIMITS, context.now, create) else { return };
        if identity.first_seen.since(event.at) > DAY {
            identity.first_seen = event.at;
        }
        let first_seen = identity.first_seen;
        let is_learning = event.at.since(first_seen) < period;
        identity.last_use.observe(event, gap, is_learning, context);
        identity.places.observe(event, is_learning, is_away, context);
        if bulk_decryption::is_decryption(event) {
            let create = || Box::new((DecryptionRates::new(first_seen), ContextHistory::default()));
            let (rates, history) = &mut **identity.decryptions.get_or_insert_with(create);
            let slot = ForestSlot { forests: &mut self.forests, key, owner };
            rates.observe(event, is_learning, identity.is_newcomer, slot, context);
            if !rates.is_in_excess(event.at) {
                history.observe(event, first_seen, context);
            }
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
