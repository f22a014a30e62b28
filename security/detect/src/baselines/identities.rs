//! Keeps the baselines of each identity that calls the API, and passes its calls to their detectors.

use serde::{Deserialize, Serialize};
use types::{Millis, Time};

use super::call::Call;
use super::dormant_identity::LastUse;
use super::rate::{ForestSlot, Forests};
use super::stolen_credential::NetworkHistory;
use super::table::{Limits, Table};
use super::totals::ItemTotals;
use super::volume::Volume;
use super::{BenignFinding, Context, DAY, HOUR, MINUTE, bulk_decryption, slow_exfiltration};
use crate::hash::hash;

const LIMITS: Limits = Limits { per_owner: 20_000, total: 60_000 };
/// How long an idle identity is remembered, and so the longest dormancy that is reported.
const RETENTION: Millis = Millis::from_days(400);
/// The same for an identity that was used for less than a day, such as a CI job.
const SHORT_LIVED_RETENTION: Millis = Millis::from_days(30);
/// New keys are routine, as for a service with a key for each customer, if they come on this many of the last 32 days.
const ROUTINE_DAYS: u32 = 7;

/// The identities that nodes have authenticated.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Identities {
    pub(super) rows: Table<u64, Identity>,
    forests: Forests,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Identity {
    first_seen: Time,
    last_use: LastUse,
    networks: NetworkHistory,
    volumes: Vec<Volume>,
    /// The last clock minute in which one of its credentials was named as the cause of its volume.
    attributed_minute: u64,
    /// The last day on which it began to use an established key, and a bit for each such day, the latest lowest.
    new_key_days: (u64, u32),
}

impl Identities {
    /// Evaluates a call, and returns whether the caller's volume is an excess. `gap` is the observed time at which
    /// events were last lost.
    pub(super) fn observe(
        &mut self,
        call: &Call<'_>,
        gap: Millis,
        is_outside_host_network: bool,
        totals: &ItemTotals,
        context: &mut Context<'_>,
    ) -> bool {
        let event = call.event;
        let create = || Identity {
            first_seen: event.at,
            last_use: LastUse::new(event.at, context.now),
            networks: NetworkHistory::default(),
            volumes: Vec::new(),
            attributed_minute: 0,
            new_key_days: (0, 0),
        };
        let Some(identity) = self.rows.get_or_add(call.caller, || call.tenant(), LIMITS, context.now, create) else {
            return false;
        };
        if identity.first_seen.since(event.at) > DAY {
            identity.first_seen = event.at;
        }
        let is_learning = event.at.since(identity.first_seen) < context.config.learning_period;
        identity.last_use.observe(event, gap, is_learning, context);
        identity.networks.observe(event, is_learning, is_outside_host_network, context);
        let volume = call.kind.and_then(|kind| Volume::find_or_add(&mut identity.volumes, kind, identity.first_seen));
        let Some((kind, volume)) = call.kind.zip(volume) else { return false };
        let slot = ForestSlot { forests: &mut self.forests, key: call.caller ^ kind as u64, owner: &|| call.tenant() };
        let measurement = volume.observe(call, slot, context);
        let is_excess = measurement.excess.is_some() || measurement.slow_excess.is_some();
        if measurement.excess.is_some() {
            let credential = totals.main_credential(call, event.at);
            let minute = event.at.0 / MINUTE.0;
            if !credential.is_empty() {
                identity.attributed_minute = minute;
            }
            if !credential.is_empty() || identity.attributed_minute + 1 < minute {
                context.alerts.extend(bulk_decryption::alert(event, credential, volume, &measurement));
            }
        }
        if let Some(excess) = measurement.slow_excess {
            let credential = totals.main_credential(call, event.at.before(HOUR));
            context.alerts.extend(slow_exfiltration::alert(event, credential, kind, excess));
        }
        is_excess
    }

    /// Notes that the caller has begun to use an established key, and returns whether it does that routinely.
    pub(super) fn note_new_key(&mut self, call: &Call<'_>) -> bool {
        let Some(identity) = self.rows.get_mut(&call.caller) else { return false };
        let (last, days) = identity.new_key_days;
        let today = call.event.at.0 / DAY.0;
        let elapsed = u32::try_from(today.saturating_sub(last)).unwrap_or(u32::MAX);
        identity.new_key_days = (today, days.checked_shl(elapsed).unwrap_or(0) | 1);
        identity.new_key_days.1.count_ones() >= ROUTINE_DAYS
    }

    /// Learns the behavior of a finding.
    pub(super) fn accept(&mut self, benign: &BenignFinding<'_>) {
        let Some(identity) = self.rows.get_mut(&hash(&[benign.subject])) else { return };
        identity.volumes.iter_mut().for_each(|volume| volume.accept(benign));
        if benign.rule == super::stolen_credential::RULE.name {
            identity.networks.accept(benign.observed_end);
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
            identity.networks.expire(now);
            let is_short_lived = identity.last_use.at().since(identity.first_seen) < DAY;
            idle < match (is_short_lived, is_full) {
                (true, true) => HOUR,
                (true, false) | (false, true) => SHORT_LIVED_RETENTION,
                (false, false) => RETENTION,
            }
        });
    }
}
