//! Counts the events of Sigma correlations in sliding windows.
//!
//! A group holds time slices of 1/60 of the timespan, not single events, so its size does not depend on the event rate.
//! A slice counts only if it is wholly inside the window, so a total is never too high.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use types::detection::Evidence;
use types::{Millis, PathPrefixes, RuleName, Time};

use super::fields::Fields;
use super::{Positions, SigmaFile};
use crate::EventKind;
use crate::hash::hash;
use crate::rules::rate_limit::{add_evidence, evidence_bytes};
use crate::rules::subject;
use crate::rules::table::Table;

/// Maximum number of distinct values or time slices in one group.
pub(super) const ITEMS_MAX: usize = 1_000;
const SLICES: u64 = 60;
/// Maximum length of a `group-by` value in a group's name. A longer one is replaced by its hash.
const VALUE_BYTES_MAX: usize = 256;

/// A compiled correlation.
#[derive(Debug)]
pub(super) struct Correlation {
    pub(super) measure: Measure,
    pub(super) inputs: Vec<Input>,
    pub(super) group_by: Vec<String>,
    pub(super) timespan: Millis,
    /// The lowest total that matches.
    pub(super) threshold: u64,
    /// Whether all events of a group have the same subject.
    pub(super) is_per_subject: bool,
}

/// What a correlation adds up.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Measure {
    Events,
    DistinctValues(String),
    Sum(String),
    /// The inputs that matched.
    Inputs,
    /// The inputs that matched in their listed order.
    OrderedInputs,
}

/// A document that a correlation refers to.
#[derive(Debug)]
pub(super) struct Input {
    pub(super) position: usize,
    /// The `group-by` fields, with aliases resolved.
    pub(super) group_by: Vec<String>,
}

/// A window whose total has reached the threshold.
pub(super) struct Window {
    /// The subject, or the group's values if its events can have different subjects.
    pub(super) subject: String,
    /// Whether all its events have the credential of the last one.
    pub(super) has_one_credential: bool,
    pub(super) total: u64,
    pub(super) first: Time,
    pub(super) last: Time,
    pub(super) evidence: Vec<Evidence>,
}

/// The state of all correlations.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(in crate::rules) struct Correlations {
    /// The partitions are named `{rule} {owner}`, so each evidence source has its own groups.
    groups: Table<Group, { 16 << 20 }>,
    /// The hash of the text from which each rule's state was built.
    texts: BTreeMap<RuleName, u64>,
    #[serde(skip)]
    pub(in crate::rules) path_prefixes: PathPrefixes,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Group {
    items: Vec<Item>,
    /// The hash of the last event's credential, and the time of the last event that had another.
    credential: (u64, Time),
    evidence: Vec<Evidence>,
}

/// One distinct value, or one time slice of one input.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Item {
    /// The hash of the value, or the number of the slice.
    key: u64,
    input: usize,
    first: Time,
    last: Time,
    amount: u64,
}

impl Correlations {
    /// Drops the state of the rules that were changed, deleted or disabled.
    pub(in crate::rules) fn retain_unchanged<'a>(&mut self, files: impl Iterator<Item = &'a SigmaFile>) {
        let texts: BTreeMap<_, _> = files.map(|file| (file.info.name.clone(), hash(&[&file.info.text]))).collect();
        self.groups.retain_partitions(|partition| {
            let rule = partition.split_once(' ').and_then(|(rule, _)| RuleName::parse(rule).ok());
            rule.is_some_and(|rule| texts.get(&rule).is_some_and(|text| self.texts.get(&rule) == Some(text)))
        });
        self.texts = texts;
    }

    /// Returns how many groups were forgotten before the end of their window.
    pub(in crate::rules) const fn evicted(&self) -> u64 {
        self.groups.evicted.0
    }

    pub(in crate::rules) fn expire(&mut self, now: Time) {
        self.groups.expire(now);
    }

    /// Counts the event if it `matched` one of the inputs. Returns the window if the correlation now matches.
    pub(super) fn observe(
        &mut self,
        rule: &RuleName,
        position: usize,
        correlation: &Correlation,
        fields: &Fields<'_>,
        matched: Positions,
    ) -> Option<Window> {
        let is_temporal = matches!(correlation.measure, Measure::Inputs | Measure::OrderedInputs);
        let inputs = correlation.inputs.iter().enumerate().filter(|(_, input)| matched.contains(input.position));
        // An event that matches several inputs is still one event.
        let inputs = inputs.take(if is_temporal { usize::MAX } else { 1 });
        let mut result = None;
        for (number, input) in inputs {
            let Some(name) = correlation.group_name(input, fields) else { continue };
            let Some(item) = correlation.item(if is_temporal { number } else { 0 }, fields) else { continue };
            let subject =
                if correlation.is_about_subject(fields) { subject::name(fields.event) } else { (&name).into() };
            let partition = format!("{rule} {}", subject::owner(&fields.event.source, &subject, &self.path_prefixes));
            let key = format!("{position} {name}");
            let mut group = self.groups.remove(&partition, &key).unwrap_or_default();
            let window = group.add(correlation, item, fields);
            result = window.map(|window| Window { subject: subject.into_owned(), ..window }).or(result);
            let bytes = group.items.capacity() * size_of::<Item>() + evidence_bytes(&group.evidence);
            let newest = group.items.iter().map(|item| item.last).max().unwrap_or_default();
            self.groups.insert(partition, key, group, bytes, newest.after(correlation.timespan));
        }
        result
    }
}

impl Correlation {
    /// Returns `field=value` for each `group-by` field, or `None` if the event lacks one.
    fn group_name(&self, input: &Input, fields: &Fields<'_>) -> Option<String> {
        let pair = |(name, field): (&String, &String)| {
            let value = fields.text(field)?;
            // Escaping the separator keeps one subject from writing into another's group.
            Some(match value.len() {
                ..=VALUE_BYTES_MAX => format!("{name}={}", value.replace('%', "%25").replace(' ', "%20")),
                _ => format!("{name}#{:016x}", hash(&[&value])),
            })
        };
        let pairs: Vec<String> = self.group_by.iter().zip(&input.group_by).map(pair).collect::<Option<_>>()?;
        Some(if pairs.is_empty() { "cluster".to_owned() } else { pairs.join(" ") })
    }

    fn is_about_subject(&self, fields: &Fields<'_>) -> bool {
        let is_actor = |name: &String| matches!(name.as_str(), "actor.user.uid" | "actor.user.name");
        self.is_per_subject || (fields.event.kind != EventKind::Traffic && self.group_by.iter().any(is_actor))
    }

    fn item(&self, input: usize, fields: &Fields<'_>) -> Option<Item> {
        let at = fields.event.at;
        let slice = at.0 / (self.timespan.0 / SLICES).max(1);
        let (key, amount) = match &self.measure {
            Measure::DistinctValues(field) => (hash(&[&fields.text(field)?]), 1),
            Measure::Sum(field) if field == "count" && fields.event.start() < at => {
                // A summary of traffic counts only with the share of its period that fits in the window.
                let period = at.since(fields.event.start()).0;
                let inside = period.min(self.timespan.0 - self.timespan.0 / SLICES);
                let amount = fields.event.count.saturating_mul(inside).div_ceil(period);
                return Some(Item { key: slice, input, first: at.before(Millis(inside)), last: at, amount });
            }
            Measure::Sum(field) => (slice, fields.text(field)?.parse().ok()?),
            Measure::Events | Measure::Inputs | Measure::OrderedInputs => (slice, 1),
        };
        Some(Item { key, input, first: at, last: at, amount })
    }

    fn total(&self, items: &[&Item]) -> u64 {
        let of_input = |input: usize| items.iter().filter(move |item| item.input == input);
        let inputs = 0..self.inputs.len();
        match self.measure {
            Measure::Events | Measure::Sum(_) => items.iter().map(|item| item.amount).fold(0, u64::saturating_add),
            Measure::DistinctValues(_) => items.len() as u64,
            Measure::Inputs => inputs.filter(|input| of_input(*input).next().is_some()).count() as u64,
            Measure::OrderedInputs => {
                let earliest = |previous: &mut Time, input| {
                    let times = of_input(input).flat_map(|item| [item.first, item.last]);
                    *previous = times.filter(|at| at >= previous).min()?;
                    Some(())
                };
                inputs.scan(Time::EPOCH, earliest).count() as u64
            }
        }
    }
}

impl Group {
    /// Adds an event. Returns the window, without its subject, if it matches.
    fn add(&mut self, correlation: &Correlation, new: Item, fields: &Fields<'_>) -> Option<Window> {
        let at = new.last;
        let timespan = correlation.timespan;
        let is_distinct = matches!(correlation.measure, Measure::DistinctValues(_));
        let oldest = at.before(timespan);
        self.items.retain(|item| item.last >= oldest);
        let credential = hash(&[&fields.event.credential]);
        if credential != self.credential.0 {
            self.credential = (credential, self.items.iter().map(|item| item.last).max().unwrap_or_default());
        }
        // What happened before the first step of a sequence is no evidence for it.
        let is_ordered = matches!(correlation.measure, Measure::OrderedInputs);
        let is_start = is_ordered && new.input == 0 && self.items.iter().all(|item| item.input != 0);
        self.evidence.retain(|item| item.at >= if is_start { at } else { oldest });
        match self.items.iter_mut().find(|item| (item.key, item.input) == (new.key, new.input)) {
            // A repeated value matches again only once in each timespan, so retries do not prolong an alert.
            Some(item) if is_distinct && item.first >= oldest => {
                item.last = item.last.max(at);
                return None;
            }
            Some(item) if is_distinct => {
                item.first = at;
                item.last = item.last.max(at);
            }
            Some(item) => {
                item.first = item.first.min(new.first);
                item.last = item.last.max(at);
                item.amount = item.amount.saturating_add(new.amount);
            }
            None => {
                if self.items.len() >= ITEMS_MAX {
                    self.items.remove(0);
                }
                self.items.push(new);
            }
        }
        add_evidence(&mut self.evidence, fields.event.to_evidence());

        // Logs are not in time order with each other, so the window may end after this event.
        let last = self.items.iter().map(|item| item.last).filter(|last| *last <= at.after(timespan)).max()?;
        let span = last.before(timespan)..=last;
        let is_inside = |item: &&Item| span.contains(&item.last) && (is_distinct || span.contains(&item.first));
        let items: Vec<&Item> = self.items.iter().filter(is_inside).collect();
        let total = correlation.total(&items);
        if total < correlation.threshold {
            return None;
        }
        let starts = items.iter().filter(|item| !is_ordered || item.input == 0);
        let first = starts.map(|item| item.first.max(*span.start())).min()?;
        let evidence = self.evidence.iter().filter(|item| span.contains(&item.at)).cloned().collect();
        let has_one_credential = correlation.is_per_subject && self.credential.1 < first;
        Some(Window { subject: String::new(), has_one_credential, total, first, last, evidence })
    }
}
