//! Decides when a change to the detection configuration takes effect.
//!
//! A call is evaluated about a second after it was made. Additions take effect at once, but removals only after all
//! earlier calls were evaluated. An admin therefore cannot avoid a finding by deleting a canary right after using it.

use detect::Config;
use state::State;
use types::{Millis, Time};

use crate::limits::CANARY_SKEW;

/// How long later calls wait for a node that has not committed its earlier ones.
const SILENT_NODE_WAIT: Millis = Millis::from_secs(3);
/// Longest delay of a removal. The removed rule may be the reason why the detector lags.
const DELAY_MAX: Millis = Millis::from_secs(5 * 60);

/// The configuration in effect, and the one that is waiting to replace it.
#[derive(Debug)]
pub(super) struct Configuration {
    pub(super) active: Config,
    pending: Option<Pending>,
}

#[derive(Debug)]
struct Pending {
    config: Config,
    /// When the change was seen.
    since: Time,
    deadline: Time,
}

impl Configuration {
    pub(super) const fn new(active: Config) -> Self {
        Self { active, pending: None }
    }

    /// Applies the additions in `latest` now, and schedules its removals.
    pub(super) fn update(&mut self, latest: Config, now: Time) {
        self.active = union(&self.active, &latest);
        let deadline = self.pending.as_ref().map_or(now.after(DELAY_MAX), |pending| pending.deadline);
        self.pending = (self.active != latest).then_some(Pending { config: latest, since: now, deadline });
    }

    /// Returns the time from which events must wait for the pending configuration.
    pub(super) fn limit(&self) -> Time {
        self.pending.as_ref().map_or(Time::NEVER, |pending| pending.since)
    }

    /// Activates the pending configuration if it is due, and returns whether it did. `is_idle` says that no event
    /// before [`Self::limit`] was available.
    pub(super) fn settle(&mut self, is_idle: bool, complete_until: Time, now: Time) -> bool {
        let due = self.pending.take_if(|pending| {
            let has_waited = complete_until >= pending.since || now.since(pending.since) >= SILENT_NODE_WAIT;
            (is_idle && has_waited) || !(pending.since..pending.deadline).contains(&now)
        });
        let Some(pending) = due else { return false };
        self.active = pending.config;
        true
    }
}

/// Returns the configuration in `state`.
pub(super) fn from_state(state: &State) -> Config {
    let settings = state.security_settings();
    let now = state.now();
    let canaries = state.canaries().map(|((namespace, key), row)| {
        (format!("namespaces/{namespace}/keys/{key}"), row.updated.time(now).before(CANARY_SKEW))
    });
    Config {
        rules: state.rules().map(|(name, row)| (name.clone(), row.value.clone())).collect(),
        disabled_rules: settings.disabled_rules,
        canaries: canaries.collect(),
        indicators: state.indicator_lists().map(|(name, row)| (name.clone(), row.value.clone())).collect(),
        windows: state.windows().map(|(_, row)| row.at(now)).collect(),
        learning_period: settings.learning_period,
        trust_domain: state.trust_domain().map(|domain| domain.as_str().to_owned()),
        path_prefixes: state.path_prefixes().clone(),
    }
}

/// Returns `new`, plus the items of `old` that it removes. A changed rule keeps its old text.
fn union(old: &Config, new: &Config) -> Config {
    let mut union = new.clone();
    union.rules.extend(old.rules.clone());
    union.disabled_rules.retain(|rule| old.disabled_rules.contains(rule));
    for (key, since) in &old.canaries {
        union.canaries.entry(key.clone()).and_modify(|new| *new = (*new).min(*since)).or_insert(*since);
    }
    union.windows.extend(old.windows.iter().filter(|window| !new.windows.contains(window)).cloned());
    for (name, indicators) in old.indicators.iter().filter(|(name, list)| new.indicators.get(*name) != Some(*list)) {
        let merged = union.indicators.entry(name.clone()).or_default();
        merged.extend(indicators.iter().cloned());
        merged.sort_unstable();
        merged.dedup();
    }
    union
}

#[cfg(test)]
mod tests {
    use types::RuleName;

    use super::*;

    fn with_canaries(keys: &[&str]) -> Config {
        Config { canaries: keys.iter().map(|key| ((*key).to_owned(), Time::EPOCH)).collect(), ..Config::default() }
    }

    #[test]
    fn additions_apply_at_once_and_removals_after_earlier_events() {
        let mut configuration = Configuration::new(with_canaries(&["a"]));
        configuration.update(with_canaries(&["a", "b"]), Time(500));
        assert_eq!((&configuration.active, configuration.limit()), (&with_canaries(&["a", "b"]), Time::NEVER));
        let disabled_rules = [RuleName::parse("probing").expect("valid name")].into();
        let weaker = Config { disabled_rules, ..with_canaries(&["c"]) };
        configuration.update(weaker.clone(), Time(1_000));
        assert_eq!((&configuration.active, configuration.limit()), (&with_canaries(&["a", "b", "c"]), Time(1_000)));
        assert!(!configuration.settle(true, Time(999), Time(1_500)), "a node has not committed its earlier calls");
        assert!(!configuration.settle(false, Time(999), Time(60_000)), "the detector is behind");
        assert!(configuration.settle(true, Time(1_000), Time(2_000)));
        assert_eq!((&configuration.active, configuration.limit()), (&weaker, Time::NEVER));
    }

    #[test]
    fn removal_does_not_wait_forever() {
        for (is_idle, now) in [(true, Time(SILENT_NODE_WAIT.0)), (false, Time(DELAY_MAX.0))] {
            let mut configuration = Configuration::new(with_canaries(&["a"]));
            configuration.update(Config::default(), Time::EPOCH);
            configuration.update(Config::default(), Time(u64::from(!is_idle)));
            assert!(configuration.settle(is_idle, Time::EPOCH, now));
        }
    }
}
