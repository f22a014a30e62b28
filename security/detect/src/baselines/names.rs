//! Learns the names that each certificate profile issues, and to whom, for the field `unusual_name`.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use types::{Millis, Time};

use super::annotation::UnusualName;
use super::call::Call;
use super::peak::Peak;
use super::table::{Limits, Table};
use super::{Context, DAY};
use crate::hash::hash;
use crate::{Outcome, tenant};

const PROFILE_LIMITS: Limits = Limits { per_owner: 1_000, total: 20_000 };
const NAME_LIMITS: Limits = Limits { per_owner: 100_000, total: 400_000 };
/// This is longer than the life of a yearly certificate.
const RETENTION: Millis = Millis::from_days(400);
/// One caller's new names of a day are unusual above this number, and above [`FACTOR`] times its profile's usual one.
const NEW_NAMES_MIN: u64 = 20;
const FACTOR: u64 = 3;

/// The profiles and their names. Rows count against the namespace.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Names {
    pub(super) profiles: Table<u64, Profile>,
    /// The names and the domains of each profile. Each is also there together with everyone who has obtained it.
    pub(super) known: Table<u64, ()>,
    /// The new names of each profile, caller and day, since the caller was last reported.
    callers: Table<(u64, u64), u64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Profile {
    first_use: Time,
    /// When it last issued a new name.
    last_added: Time,
    new_names: Peak,
}

impl Names {
    /// Learns the names of a certificate. If its profile is established and they are unusual, returns the field
    /// `unusual_name` (docs/reference/detection-rules.md).
    pub(super) fn observe(&mut self, call: &Call<'_>, context: &Context<'_>) -> Option<UnusualName> {
        let event = call.event;
        let now = context.now;
        let period = context.config.learning_period;
        let is_issued = event.outcome == Outcome::Allow && event.has("serial") && !event.has("validate_only");
        let name = event.text("certificate_profile").filter(|_| is_issued && !event.has("revocation_reason"))?;
        let namespace = hash(&[tenant::of_resource(&event.resource)?]);
        let id = namespace ^ hash(&["profile", name]);
        let owner = || namespace;
        let create = || Profile { first_use: event.at, last_added: event.at, new_names: Peak::default() };
        let profile = self.profiles.get_or_add(id, owner, PROFILE_LIMITS, now, create)?;
        let mut is_new = |names: &[&str]| {
            let mut is_added = false;
            self.known.get_or_add(id ^ hash(names), owner, NAME_LIMITS, now, || is_added = true);
            is_added
        };
        let mut is_reissued = false;
        let mut has_new_domain = false;
        let mut added = 0;
        let lists = event.details.iter().filter(|(detail, _)| detail == "names" || detail.starts_with("names_0"));
        for name in lists.filter_map(|(_, list)| list.as_str()).collect::<String>().split(' ') {
            let is_new_name = is_new(&[name]);
            is_reissued |= is_new(&[name, &event.subject]) && !is_new_name;
            has_new_domain |= is_new(&["domain", domain_of(name)]);
            added += u64::from(is_new_name);
        }
        profile.new_names.add(event.at, added, DAY, period.min(DAY));
        let is_rare = added > 0 && event.at.since(std::mem::replace(&mut profile.last_added, event.at)) >= period;
        if event.at.since(profile.first_use) < period {
            profile.new_names.accept();
            return None;
        }
        // Only the caller's own names count, or the next innocent requester would get the response to a thief.
        let limit = NEW_NAMES_MIN.max(profile.new_names.settled().saturating_mul(FACTOR));
        if let Some(count) =
            self.callers.get_or_add((id ^ call.caller, event.at.0 / DAY.0), owner, NAME_LIMITS, now, || 0)
        {
            *count += added;
            if *count > limit {
                *count = 0;
                return Some(UnusualName::Many);
            }
        }
        let values =
            [(has_new_domain, UnusualName::Domain), (is_reissued, UnusualName::Reissued), (is_rare, UnusualName::New)];
        values.into_iter().find_map(|(holds, value)| holds.then_some(value))
    }

    pub(super) fn expire(&mut self, now: Millis) {
        let keep = |idle, is_full| idle < if is_full { Millis::from_days(8) } else { RETENTION };
        self.profiles.retain(PROFILE_LIMITS, now, |_, idle, is_full| keep(idle, is_full));
        self.callers.retain(NAME_LIMITS, now, |_, idle, _| idle < DAY);
        self.known.retain(NAME_LIMITS, now, |(), idle, is_full| keep(idle, is_full));
    }
}

/// Returns what a name has in common with its ordinary neighbors. A wildcard has no neighbors.
fn domain_of(name: &str) -> &str {
    if name.contains('*') {
        name
    } else if name.parse::<IpAddr>().is_ok() {
        "address"
    } else if let Some((parent, _)) = name.rsplit_once('/') {
        parent
    } else {
        name.split_once('@').or_else(|| name.split_once('.')).map_or("", |(_, domain)| domain)
    }
}
