//! Keeps who uses each key, and the baselines of all its callers together, which a new identity cannot escape.

use serde::{Deserialize, Serialize};
use types::detection::WindowKind;
use types::{Action, Millis, RuleName, Time};

use super::bulk_decryption::{self, NEW_KEY_ITEMS, Scope};
use super::kind::Kind;
use super::peak::Peak;
use super::table::{Limits, Table, hash};
use super::volume::{FLOORS, Volume};
use super::{Benign, Context, DAY, HOUR, MINUTE, slow_exfiltration};
use crate::{Event, Outcome};

const KEY_LIMITS: Limits = Limits { per_owner: 50_000, total: 200_000 };
const VOLUME_LIMITS: Limits = Limits { per_owner: 10_000, total: 40_000 };
const PAIR_LIMITS: Limits = Limits { per_owner: 100_000, total: 400_000 };
/// This is longer than the pause of a quarterly job.
const RETENTION: Millis = Millis::from_days(100);

/// The most plaintext items that all callers together have taken from a key, without the reported attacks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UsualDecryptions {
    /// The items in its busiest clock minute, including repeated ones.
    pub per_minute: u64,
    /// The same for an hour.
    pub per_hour: u64,
    /// The same for a day (UTC).
    pub per_day: u64,
    /// The time since the key's first use.
    pub observed: Millis,
}

/// All rows are found by the hash of a key's name. Keys belong to their namespace, and pairs to the caller's tenant.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Keys {
    keys: Table<u64, Key>,
    volumes: Table<u64, Box<KeyVolumes>>,
    /// By caller and key.
    pairs: Table<(u64, u64), Pair>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Key {
    /// Who created it and when, if the detector saw that. Only then is all of its use known.
    created: Option<(u64, Time)>,
    first_use: Option<Time>,
    /// Its last two different users, the latest first, and their last uses.
    users: [Option<(u64, Time)>; 2],
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct KeyVolumes {
    volumes: Vec<Volume>,
    /// The minute in progress, and the most distinct items that one caller has added to it.
    largest_share: (u64, u64),
    /// When a caller of the key was last reported. Its finding explains the key's volume.
    explained: Option<Time>,
    /// The plaintext items per minute, hour and day.
    peaks: [Peak; 3],
}

/// What one identity has taken from one key.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Pair {
    pub(super) first_use: Time,
    /// The items since, if the key was new to the identity.
    pub(super) new_items: Option<u64>,
    /// A minute, and the distinct items that the identity has added to it.
    share: (u64, u64),
}

/// The identity behind an event.
#[derive(Clone, Copy)]
pub(super) struct Caller {
    pub(super) key: u64,
    pub(super) owner: u64,
    pub(super) is_learning: bool,
    /// Whether its own volume is an excess.
    pub(super) is_reported: bool,
}

impl Keys {
    /// Records the creation or the use of a key.
    pub(super) fn note_call(&mut self, event: &Event, caller: u64, now: Millis) {
        let is_creation = event.is_one_of(&[Action::CreateKey]) && !event.details.contains_key("validate_only");
        if event.outcome != Outcome::Allow || !(is_creation || event.is_key_operation() || Kind::of(event).is_some()) {
            return;
        }
        let Some((id, owner)) = locate(&event.resource) else { return };
        let Some(key) = self.keys.get_or_add(id, owner, KEY_LIMITS, now, Key::default) else { return };
        if is_creation {
            // A retry of the call must not make a key that is in use look new.
            if key.first_use.is_none() {
                key.created = Some((caller, event.at));
            }
            return;
        }
        key.first_use = Some(key.first_use.map_or(event.at, |first| first.min(event.at)));
        if key.users[0].is_some_and(|(user, _)| user != caller) {
            key.users[1] = key.users[0];
        }
        key.users[0] = Some((caller, event.at));
    }

    /// Returns `own` if the event's subject created its key within a day and is its only user, and `in_use` if
    /// another identity has used the key within an hour.
    pub(super) fn usage(&self, event: &Event) -> Option<&'static str> {
        let (key, caller) = (self.keys.get(&locate(&event.resource)?.0)?, hash(&[&event.subject]));
        match key.users.iter().flatten().find(|(user, _)| *user != caller) {
            Some((_, used)) => (event.at.since(*used) <= HOUR).then_some("in_use"),
            None => key.created.filter(|(creator, at)| *creator == caller && event.at.since(*at) <= DAY).map(|_| "own"),
        }
    }

    /// Returns whether the event's key is in its learning period, although all of its use is known.
    pub(super) fn is_new(&self, event: &Event, context: &Context<'_>) -> bool {
        let key = locate(&event.resource).and_then(|(id, _)| self.keys.get(&id));
        key.filter(|key| key.created.is_some())
            .and_then(|key| key.first_use)
            .is_some_and(|first| event.at.since(first) < context.config.learning_period)
    }

    /// Returns what the caller has taken from the event's key, and whether this is the first time. A key that it has had
    /// to itself since its creation is never new, because no other identity has been seen to write to it. A new caller's items count
    /// as those of a new key only if the key has no baseline to judge them by.
    pub(super) fn pair(&mut self, event: &Event, caller: Caller, context: &Context<'_>) -> Option<(&mut Pair, bool)> {
        let is_counted = !caller.is_learning || self.is_new(event, context);
        let (id, _) = locate(&event.resource)?;
        let is_own = self.keys.get(&id).is_some_and(|key| key.created.is_some() && key.users[1].is_none());
        let mut is_first = false;
        let create = || {
            is_first = !is_own;
            Pair { first_use: event.at, new_items: (is_first && is_counted).then_some(0), share: (0, 0) }
        };
        let pair = self.pairs.get_or_add((caller.key, id), caller.owner, PAIR_LIMITS, context.now, create)?;
        // Its volume needs no second finding.
        pair.new_items.take_if(|_| caller.is_reported);
        Some((pair, is_first))
    }

    /// Adds the event to its key's volume, and reports an excess that no caller's own baseline accounts for.
    pub(super) fn observe(
        &mut self,
        event: &Event,
        kind: Kind,
        caller: Caller,
        context: &mut Context<'_>,
    ) -> Option<()> {
        let (id, owner) = locate(&event.resource)?;
        let key = self.keys.get(&id)?;
        let row = self.volumes.get_or_add(id, owner, VOLUME_LIMITS, context.now, Box::default)?;
        if is_planned(event, kind, context) {
            return None;
        }
        if kind.reveals_plaintext() {
            for (peak, length) in row.peaks.iter_mut().zip([MINUTE, HOUR, DAY]) {
                peak.add(event.at, event.successes(), length, context.config.learning_period.min(DAY));
            }
        }
        let volume = Volume::find_or_add(&mut row.volumes, kind, key.first_use?)?;
        let mut measurement = volume.observe(event, NEW_KEY_ITEMS, None, context);
        if caller.is_reported {
            row.explained = Some(event.at);
        }
        if !measurement.is_learning && (caller.is_reported || measurement.excess.is_some()) {
            row.peaks.iter_mut().for_each(Peak::discard_recent);
        }
        let minute = event.at.0 / MINUTE.0;
        let current = |(at, count): (u64, u64)| if at.abs_diff(minute) <= u64::from(at > minute) { count } else { 0 };
        let mut share = 0;
        if let Some(pair) = self.pairs.get_mut(&(caller.key, id)) {
            share = current(pair.share).saturating_add(measurement.added);
            pair.share = (minute, share);
        }
        row.largest_share = (minute, current(row.largest_share).max(share));
        let is_explained = |within: Millis| row.explained.is_some_and(|at| event.at.since(at) < within);
        if let Some(excess) = measurement.excess {
            let chart = |excess| volume.chart(excess, event.at);
            // An established caller is judged by its own history, because one of its many keys may well be busier.
            let is_main = share > FLOORS.unusual.max(measurement.distinct / 2);
            let is_new_caller = is_main && caller.is_learning && !measurement.is_learning;
            // A key's history must neither harm another namespace's workload, nor be shown to that namespace.
            let home = crate::tenant::of_workload(&event.subject, &context.config.path_prefixes);
            let is_foreign = home.is_some_and(|home| hash(&[home]) != owner);
            if is_new_caller && !is_foreign {
                let (scope, steps) = (Scope::NewCallerOfKey, bulk_decryption::steps(excess));
                bulk_decryption::report(event, kind, scope, &measurement, steps, chart, context);
            } else if (is_new_caller || row.largest_share.1 <= measurement.distinct / 2) && !is_explained(HOUR) {
                bulk_decryption::report(event, kind, Scope::Key, &measurement, &[], chart, context);
            }
        }
        let is_shared = key.users[1].is_some_and(|(_, used)| event.at.since(used) < DAY);
        if let Some(excess) = measurement.slow_excess.take().filter(|_| is_shared && !is_explained(DAY)) {
            slow_exfiltration::report(event, kind, excess, true, context);
        }
        Some(())
    }

    /// Learns the behavior of a finding about a key, or about a caller of some keys.
    pub(super) fn accept(&mut self, benign: &Benign<'_>) {
        let subject = hash(&[benign.subject]);
        let used = self.pairs.range((subject, 0)..=(subject, u64::MAX));
        let used = used.filter(|(_, pair)| pair.share.0 >= benign.period.start().0 / MINUTE.0).map(|((_, id), _)| *id);
        for id in used.chain([subject]) {
            let volumes = self.volumes.get_mut(&id).into_iter().flat_map(|row| &mut row.volumes);
            volumes.for_each(|volume| volume.accept(benign));
        }
    }

    pub(super) fn usual_decryptions(&self, key: &str, at: Time) -> Option<UsualDecryptions> {
        let (id, _) = locate(key)?;
        let [per_minute, per_hour, per_day] = self.volumes.get(&id)?.peaks.each_ref().map(Peak::highest);
        let observed = at.since(self.keys.get(&id)?.first_use?);
        (per_minute > 0).then_some(UsualDecryptions {
            per_minute,
            per_hour: per_hour.max(per_minute),
            per_day: per_day.max(per_hour).max(per_minute),
            observed,
        })
    }

    pub(super) fn expire(&mut self, now: Millis) {
        let keep = |idle, is_full| idle < if is_full { Millis::from_days(8) } else { RETENTION };
        self.keys.retain(KEY_LIMITS, now, |_, idle, is_full| keep(idle, is_full));
        self.volumes.retain(VOLUME_LIMITS, now, |_, idle, is_full| keep(idle, is_full));
        self.pairs.retain(PAIR_LIMITS, now, |_, idle, is_full| keep(idle, is_full));
    }
}

/// Returns the hashes of a key's name and of its namespace. The data subjects of a namespace count as one key.
fn locate(resource: &str) -> Option<(u64, u64)> {
    let name = resource.split("/versions/").next().filter(|name| !name.is_empty())?;
    let namespace = name.strip_prefix("namespaces/").and_then(|rest| rest.split('/').next());
    Some((hash(&[name]), hash(&[namespace.unwrap_or_default()])))
}

/// Returns whether a maintenance window covers the caller's volume, which then must not be reported as the key's.
fn is_planned(event: &Event, kind: Kind, context: &Context<'_>) -> bool {
    let rules = [kind.bulk_rule(), slow_exfiltration::RULE.name].into_iter().flat_map(RuleName::parse);
    let mut windows = context.config.windows.iter().filter(|window| window.kind == WindowKind::Maintenance);
    windows.any(|window| rules.clone().any(|rule| window.applies_to(&rule, &event.subject, event.at)))
}
