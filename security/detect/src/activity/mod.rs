//! Counts who calls whom, for the service graph and the security metrics (docs/spec/detection.md §6).
//!
//! Everything is counted per clock hour or minute, so the result does not depend on the order of the events.

mod graph;
#[cfg(test)]
mod tests;
mod usage;
mod violations;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use types::{Millis, Time};

use self::graph::Graph;
pub use self::graph::{Edge, EdgeKind};
use self::usage::Usage;
pub use self::usage::UsageCounts;
use self::violations::Violations;
use crate::{Event, Outcome};

/// Number of clock hours in the window of the graph and the event count, including the current one.
const DAY_HOURS: u64 = 24;
/// Number of clock hours in the window of the access violations, including the current one.
const MONTH_HOURS: u64 = 30 * DAY_HOURS;
/// Number of events after which old counts are removed even if no new hour has started. Without this, one event from
/// the far future would stop the removal.
const SWEEP_EVENTS: u64 = 100_000;

/// The service graph and the event counters.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Activity {
    /// The counters, by hours since the Unix epoch.
    hours: BTreeMap<u64, Hour>,
    graph: Graph,
    /// The hour for which old counts were last removed, and the number of events since.
    swept_hour: u64,
    events_since_sweep: u64,
    #[serde(default)]
    usage: Usage,
}

/// The activity in the windows that end at one moment.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Summary {
    /// The number of events in the last 24 hours. `None` if there were none.
    pub events: Option<u64>,
    /// Denials in the last 30 days, counted once per identity, policy and hour. `None` if there were no events.
    pub violations: Option<u64>,
    /// Whether some denials could not be grouped, so that `violations` is a lower bound.
    pub has_uncounted_violations: bool,
    /// The edges of the last 24 hours. Those with denials come first, then the busiest.
    pub edges: Vec<Edge>,
    /// The number of events in the last 24 hours whose edge did not fit in the graph.
    pub unmapped_events: u64,
    /// The minutes of the last 24 hours in which a key was used or a credential was issued, oldest first.
    pub usage: Vec<UsageCounts>,
}

/// The counters of one clock hour.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Hour {
    events: u64,
    unmapped_events: u64,
    violations: Violations,
}

impl Activity {
    /// Returns the activity in the windows that end at `now`.
    #[must_use]
    pub fn summary(&self, now: Time) -> Summary {
        let hour = hour_of(now);
        let last = |length| self.hours.range(window(hour, length)).map(|(_, counters)| counters);
        Summary {
            events: last(DAY_HOURS).map(|counters| counters.events).reduce(u64::saturating_add),
            violations: last(MONTH_HOURS).map(|counters| counters.violations.count()).reduce(u64::saturating_add),
            has_uncounted_violations: last(MONTH_HOURS).any(|counters| counters.violations.is_incomplete()),
            edges: self.graph.edges(&window(hour, DAY_HOURS)),
            unmapped_events: last(DAY_HOURS).map(|counters| counters.unmapped_events).sum(),
            usage: self.usage.last_day(now),
        }
    }

    /// Returns whether the event's key or service has accepted its subject since their edge was added to the graph.
    pub(crate) fn was_allowed(&self, event: &Event) -> bool {
        self.graph.was_allowed(event)
    }

    pub(crate) fn set_path_prefixes(&mut self, prefixes: types::PathPrefixes) {
        self.graph.path_prefixes = prefixes;
    }

    pub(crate) fn observe(&mut self, event: &Event) {
        let hour = hour_of(event.at);
        self.events_since_sweep += 1;
        if hour > self.swept_hour || self.events_since_sweep >= SWEEP_EVENTS {
            self.sweep(hour);
        }
        self.usage.add(event);
        let counters = self.hours.entry(hour).or_default();
        counters.events += 1;
        if event.outcome == Outcome::Deny {
            counters.violations.add(event);
        }
        if !self.graph.add(event, hour) {
            counters.unmapped_events += 1;
        }
    }

    /// Removes the counts that are outside the windows that end with `hour`.
    fn sweep(&mut self, hour: u64) {
        self.swept_hour = hour;
        self.events_since_sweep = 0;
        self.hours = self.hours.split_off(window(hour, MONTH_HOURS).start());
        // Hours after `hour` remain if the events go back in time.
        while self.hours.len() as u64 > 2 * MONTH_HOURS {
            self.hours.pop_last();
        }
        let closed = self.hours.values_mut().rev().skip(violations::OPEN_HOURS);
        closed.for_each(|counters| counters.violations.close());
        self.graph.remove_before(*window(hour, DAY_HOURS).start());
    }
}

const fn hour_of(time: Time) -> u64 {
    time.0 / Millis::from_hours(1).0
}

/// Returns the `length` hours that end with `hour`.
const fn window(hour: u64, length: u64) -> std::ops::RangeInclusive<u64> {
    (hour + 1).saturating_sub(length)..=hour
}
