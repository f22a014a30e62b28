//! The [`Volume`]: how many distinct items one identity takes with one kind of operation.

use serde::{Deserialize, Serialize};
use types::Time;
use types::detection::{Chart, format_sketch};

use super::call::Call;
use super::kind::Kind;
use super::rate::{Excess, Floors, ForestSlot, Rate};
use super::sketch::Sketch;
use super::slow_exfiltration::{History, SlowExcess};
use super::{BenignFinding, Context};
use crate::hash::hash;

/// These are high enough for a service that reads its secrets when it starts. A burst that is not extreme must also
/// take more than an hour at the highest steady rate would, because short bursts are common and do not take much.
const FLOORS: Floors = Floors { sustained: 50, unusual: 100, extreme: 200, minutes: 60 };
/// An identity in its learning period is reported above this many items in a minute.
const LEARNING_FLOOR: u64 = 1_000;

/// The baselines of one kind of operation.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Volume {
    pub(super) kind: Kind,
    first_seen: Time,
    rate: Rate,
    /// The items of the minute in progress.
    minute: Sketch,
    /// The busiest minute before it.
    peak_before: u64,
    history: History,
}

/// What one event means for a [`Volume`].
pub(super) struct Measurement {
    pub(super) is_learning: bool,
    /// In the learning period, a minute is an excess only if it is extreme.
    pub(super) excess: Option<Excess>,
    pub(super) slow_excess: Option<SlowExcess>,
}

impl Volume {
    /// Returns the volume of this kind. Adds it first if it is missing, with no items since `first_seen`.
    pub(super) fn find_or_add(volumes: &mut Vec<Self>, kind: Kind, first_seen: Time) -> Option<&mut Self> {
        if volumes.iter().all(|volume| volume.kind != kind) {
            let rate = Rate::new(first_seen);
            let minute = Sketch::default();
            let history = History::default();
            volumes.reserve_exact(1);
            volumes.push(Self { kind, first_seen, rate, minute, peak_before: 0, history });
        }
        volumes.iter_mut().find(|volume| volume.kind == kind)
    }

    /// Adds the call's items.
    pub(super) fn observe(&mut self, call: &Call<'_>, mut slot: ForestSlot<'_>, context: &Context<'_>) -> Measurement {
        let Call { event, items, .. } = *call;
        // A KMIP client can read the key itself, so each object is one item, however often it is used.
        let object = event.is_kmip_use().then(|| format_sketch(&[hash(&[&event.resource])]));
        let sketch = object.as_deref().or_else(|| event.text("sketch"));
        // The first time may have been wrong.
        self.first_seen = self.first_seen.min(event.at);
        if self.rate.roll(event.at, context, &mut slot) {
            self.minute = Sketch::default();
            self.peak_before = self.rate.peak();
        }
        self.minute.add(items, sketch);
        let distinct = self.minute.distinct();
        let is_learning = event.at.since(self.first_seen) < context.config.learning_period;
        let excess = if is_learning {
            self.rate.learn(distinct);
            Excess::if_extreme(distinct, self.peak_before, LEARNING_FLOOR, self.rate.opened())
        } else {
            self.rate.check(distinct, FLOORS, &mut slot)
        };
        let is_burst = !is_learning && self.rate.has_recent_excess(event.at);
        let slow_excess = self.history.observe(event.at, items, sketch, self.first_seen, is_burst, context);
        Measurement { is_learning, excess, slow_excess }
    }

    /// Learns the behavior of a finding.
    pub(super) fn accept(&mut self, benign: &BenignFinding<'_>) {
        if benign.rule == self.kind.bulk_rule() {
            self.rate.accept(&benign.period);
        } else if benign.rule != super::slow_exfiltration::RULE.name {
            return;
        }
        self.history.accept(benign.period.clone(), self.first_seen);
    }

    /// Returns the recent minutes, for an alert at `at`.
    pub(super) fn chart(&self, excess: Excess, at: Time) -> Chart {
        self.rate.chart(self.kind.words().1, excess, at)
    }
}
