//! Records the creator, the users and the busiest periods of each key, for the fields `key_usage` and `first_use` and
//! for suggested budgets.

use serde::{Deserialize, Serialize};
use types::{Action, Millis, Time};

use super::annotation::{FirstUse, KeyUsage};
use super::call::Call;
use super::peak::Peak;
use super::table::{Limits, Table};
use super::{BenignFinding, Context, DAY, HOUR, MINUTE};
use crate::hash::hash;
use crate::{Outcome, tenant};

const KEY_LIMITS: Limits = Limits { per_owner: 50_000, total: 200_000 };
const PAIR_LIMITS: Limits = Limits { per_owner: 100_000, total: 400_000 };
/// This is longer than the pause of a quarterly job.
const RETENTION: Millis = Millis::from_days(100);
/// A key is no longer in use after this long, which is more than the pause of a monthly job.
const UNUSED_AFTER: Millis = Millis::from_days(35);

/// The most items that all callers together have taken from a key, without the reported attacks.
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
    pub(super) keys: Table<u64, Key>,
    /// By caller and key.
    pub(super) pairs: Table<(u64, u64), Pair>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Key {
    name: String,
    is_sensitive: bool,
    /// Who created it, if the detector saw that. Only then is all of its use known.
    creator: Option<u64>,
    first_use: Option<Time>,
    /// Its last two different users, the latest first, and their last uses.
    users: [Option<(u64, Time)>; 2],
    /// The items of all callers per minute, hour and day. `None` until the first item.
    peaks: Option<Box<[Peak; 3]>>,
    /// Whether an identity other than its creator has changed it, or pointed an alias at it.
    #[serde(default)]
    has_other_editor: bool,
}

/// How one identity uses one key.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Pair {
    /// A bit for each kind of use that is known, and the lowest for all other uses.
    kinds: u8,
    /// The same for the uses of a sensitive key that wait for a verdict.
    unconfirmed: u8,
    last_use: Time,
    /// The hash of the credential of the last use that waits for a verdict.
    #[serde(default)]
    credential: u64,
}

impl Keys {
    /// Records the use of a key. Returns a value if the caller has never used it in this way. `is_excess` says that the
    /// caller's volume is being reported.
    pub(super) fn note_use(&mut self, call: &Call<'_>, is_excess: bool, context: &Context<'_>) -> Option<FirstUse> {
        let event = call.event;
        let id = call.key.as_ref()?.id;
        let period = context.config.learning_period;
        // A detector that has just started knows the users only of the keys whose creation it has seen.
        let mut knows_users = context.now >= period;
        let mut is_established = false;
        let mut is_own_object = false;
        if let Some(key) = self.row(call, context.now) {
            is_established =
                key.first_use.map_or(knows_users && key.creator.is_none(), |first| event.at.since(first) >= period);
            knows_users |= key.creator.is_some();
            is_own_object = event.is_kmip_use() && key.creator == Some(call.caller);
            key.add_use(call, is_excess && is_established, period);
        }
        let bit = call.kind.map_or(1, |kind| 2 << kind as u8);
        let is_exposed = call.kind.is_some() && event.has("sensitive");
        let sensitive = || if call.is_foreign() { FirstUse::SensitiveForeign } else { FirstUse::Sensitive };
        let pair = self.pairs.get_or_add((call.caller, id), || call.tenant(), PAIR_LIMITS, context.now, Pair::default);
        let Some(pair) = pair else {
            // A thief must not reach a sensitive key by filling its tenant's share of the table.
            return is_exposed.then(sensitive);
        };
        pair.last_use = event.at;
        // A KMIP client is no new user of an object that it created, which can inherit the label `sensitive`.
        if pair.kinds & bit != 0 || is_own_object {
            return None;
        }
        if is_exposed && knows_users {
            pair.unconfirmed |= bit;
            pair.credential = hash(&[event.credential.as_str()]);
            return Some(sensitive());
        }
        let had_used = pair.kinds != 0;
        pair.kinds |= bit;
        Some(match call.kind {
            _ if !is_established && !is_exposed => FirstUse::Learning,
            None => FirstUse::Other,
            Some(_) if had_used => FirstUse::Kind,
            Some(_) => FirstUse::Key,
        })
    }

    /// Records the creation of a key. For a change to a key, or to a namespace or a mount with its keys, returns the
    /// field `key_usage`.
    pub(super) fn note_change(&mut self, call: &Call<'_>, now: Millis) -> Option<KeyUsage> {
        let event = call.event;
        if event.outcome == Outcome::Allow
            && !event.has("validate_only")
            && event.is_one_of(&[Action::DestroyNamespace, Action::DeleteMount])
        {
            let namespace = tenant::of_resource(&event.resource).or(event.text("old_namespace"))?;
            return self.keys.owned_by(hash(&[namespace])).map(|key| key.usage(call)).min();
        }
        if let Some(key) = call.alias_target().and_then(|key| self.keys.get_mut(&key.id)) {
            key.has_other_editor |= key.creator != Some(call.caller);
        }
        call.key.as_ref()?;
        let Some(key) = self.row(call, now) else {
            return Some(if event.has("sensitive") { KeyUsage::Sensitive } else { KeyUsage::Unused });
        };
        // A retry of the creation must not make a key that is in use look new.
        let creations = [Action::CreateKey, Action::ImportKey, Action::CreateKmipObject, Action::ImportKmipObject];
        if event.is_one_of(&creations) && key.first_use.is_none() {
            key.creator = Some(call.caller);
        }
        key.has_other_editor |= key.creator != Some(call.caller);
        // A record shows the label as it was before the call. That of a change to an alias does not show it.
        let has_label = |labels: &str| labels.split(' ').any(|label| label == "sensitive=true");
        key.is_sensitive |= event.has("sensitive") || event.text("new_labels").is_some_and(has_label);
        let usage = key.usage(call);
        key.is_sensitive &= !event.has("label_removed");
        Some(usage)
    }

    /// Returns whether the caller is known to have created the call's key, and to have made every change to it.
    pub(super) fn is_only_editor(&self, call: &Call<'_>) -> bool {
        let key = call.key.as_ref().and_then(|key| self.keys.get(&key.id));
        key.is_some_and(|key| key.creator == Some(call.caller) && !key.has_other_editor)
    }

    /// Accepts the uses of sensitive keys in a finding: of the `keys` that it lists, and by its `credential`. A key
    /// that only another credential has used stays unconfirmed, because that one may be stolen.
    pub(super) fn accept(&mut self, benign: &BenignFinding<'_>, credential: &str, keys: &str) {
        let subject = hash(&[benign.subject]);
        let listed: Vec<u64> = keys.split(' ').map(|key| hash(&[key])).collect();
        for (id, pair) in self.pairs.range_mut((subject, 0)..=(subject, u64::MAX)) {
            let is_covered = credential.is_empty() || pair.credential == hash(&[credential]) || listed.contains(&id.1);
            if benign.rule == "sensitive-key" && is_covered && pair.last_use >= *benign.period.start() {
                pair.kinds |= pair.unconfirmed;
            }
        }
    }

    pub(super) fn discard_recent_peaks(&mut self, key: &str) {
        let peaks = self.keys.get_mut(&hash(&[key])).and_then(|key| key.peaks.as_deref_mut());
        peaks.into_iter().flatten().for_each(Peak::discard_recent);
    }

    /// Returns the resource name that has this hash.
    pub(super) fn name(&self, id: u64) -> Option<&str> {
        self.keys.get(&id).map(|key| key.name.as_str())
    }

    pub(super) fn usual_decryptions(&self, key: &str, at: Time) -> Option<UsualDecryptions> {
        let key = self.keys.get(&hash(&[key]))?;
        let [per_minute, per_hour, per_day] = key.peaks.as_deref()?.each_ref().map(Peak::highest);
        let observed = at.since(key.first_use?);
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
        self.pairs.retain(PAIR_LIMITS, now, |_, idle, is_full| keep(idle, is_full));
    }

    fn row(&mut self, call: &Call<'_>, now: Millis) -> Option<&mut Key> {
        let key = call.key.as_ref()?;
        let create = || Key { name: key.name.to_string(), ..Key::default() };
        let namespace = || hash(&[tenant::of_resource(&key.name).unwrap_or_default()]);
        self.keys.get_or_add(key.id, namespace, KEY_LIMITS, now, create)
    }
}

impl Key {
    /// Records a use. The recent peaks are discarded if it may be part of an attack.
    fn add_use(&mut self, call: &Call<'_>, is_suspect: bool, learning_period: Millis) {
        let event = call.event;
        self.first_use = Some(self.first_use.map_or(event.at, |first| first.min(event.at)));
        self.is_sensitive = event.has("sensitive");
        if self.users[0].is_some_and(|(user, _)| user != call.caller) {
            self.users[1] = self.users[0];
        }
        self.users[0] = Some((call.caller, event.at));
        if call.kind.is_some() {
            for (peak, length) in self.peaks.get_or_insert_default().iter_mut().zip([MINUTE, HOUR, DAY]) {
                peak.add(event.at, call.items, length, learning_period.min(DAY));
                if is_suspect {
                    peak.discard_recent();
                }
            }
        }
    }

    /// Returns who depends on the key, other than the caller's own tests.
    fn usage(&self, call: &Call<'_>) -> KeyUsage {
        // A key that only the caller uses is in use too, unless it has served for less than a day, as in a test.
        let is_lasting = |used: Time| self.first_use.is_some_and(|first| used.since(first) > DAY);
        let mut recent = self.users.iter().flatten().filter(|(_, used)| call.event.at.since(*used) <= UNUSED_AFTER);
        if self.is_sensitive {
            KeyUsage::Sensitive
        } else if recent.any(|(user, used)| *user != call.caller || is_lasting(*used)) {
            KeyUsage::InUse
        } else if self.creator == Some(call.caller) {
            KeyUsage::Own
        } else {
            KeyUsage::Unused
        }
    }
}
