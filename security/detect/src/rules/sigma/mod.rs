//! Runs Sigma files. This is the only module that uses the rsigma crates.
//!
//! rsigma parses the rules, and compares one value with a pattern, a network or a number. Modifiers and conditions are
//! evaluated here, because rsigma's results differ from pySigma's. Correlations are counted here, because their state
//! must be divided fairly between tenants, be kept apart by evidence source, and carry evidence.

mod compile;
mod correlation;
mod cost;
mod detection;
mod expression;
mod fields;
mod modifiers;
mod outline;
mod report;
#[cfg(test)]
mod tests;
mod warnings;

use std::sync::OnceLock;

use types::Action;
use types::detection::Alert;

use self::correlation::Correlation;
pub(super) use self::correlation::Correlations;
use self::expression::Expression;
use self::fields::Fields;
use self::report::Report;
use super::{RuleError, RuleInfo};
use crate::{Event, EventKind};

/// A compiled file, with one or more YAML documents.
#[derive(Debug)]
pub(super) struct SigmaFile {
    pub(super) info: RuleInfo,
    /// The parts that cannot match in a cluster, in the order of their lines.
    pub(super) warnings: Vec<RuleError>,
    /// Each correlation comes after the documents that it refers to.
    documents: Vec<Document>,
    /// For each action, the detections that a successful call can match. Computed at the first such call.
    candidates: Vec<OnceLock<Positions>>,
}

#[derive(Debug)]
struct Document {
    matcher: Matcher,
    report: Report,
    /// False if the document only feeds a correlation.
    is_reported: bool,
    /// The kinds of a cluster's events that can complete a match.
    kinds: Vec<EventKind>,
}

#[derive(Debug)]
enum Matcher {
    Detection(Expression),
    Correlation(Correlation),
}

/// A set of positions in [`SigmaFile::documents`].
#[derive(Clone, Copy, Debug, Default)]
struct Positions(u32);

impl Positions {
    const ALL: Self = Self(u32::MAX);

    fn insert(&mut self, position: usize) {
        self.0 |= 1 << position;
    }

    fn contains(self, position: usize) -> bool {
        self.0 & (1 << position) != 0
    }
}

impl SigmaFile {
    /// Returns false if no event of a cluster can cause an alert.
    pub(super) fn can_match(&self) -> bool {
        self.documents.iter().any(|document| document.is_reported && !document.kinds.is_empty())
    }

    /// Evaluates one event, and appends an alert for each reported document that matches. `is_ignored` is called only
    /// if something matches. `allowed` is the event's [`Event::allowed_action`].
    pub(super) fn observe(
        &self,
        event: &Event,
        allowed: Option<Action>,
        is_ignored: impl Fn() -> bool,
        state: &mut Correlations,
        alerts: &mut Vec<Alert>,
    ) {
        let (fields, mut matched) = (Fields::new(event), Positions::default());
        let cached = allowed.and_then(|action| self.candidates.get(action as usize));
        let candidates = cached.map_or(Positions::ALL, |cached| *cached.get_or_init(|| self.find_candidates(&fields)));
        for (position, document) in self.documents.iter().enumerate() {
            let window = match &document.matcher {
                Matcher::Detection(expression) if !candidates.contains(position) || !expression.matches(&fields) => {
                    continue;
                }
                Matcher::Detection(..) if is_ignored() => return,
                Matcher::Detection(..) => None,
                Matcher::Correlation(_) if matched.0 == 0 => continue,
                Matcher::Correlation(correlation) => {
                    let Some(window) = state.observe(&self.info.name, position, correlation, &fields, matched) else {
                        continue;
                    };
                    Some(window)
                }
            };
            matched.insert(position);
            if document.is_reported {
                alerts.push(document.report.alert(&fields, window));
            }
        }
    }

    /// Returns the detections that can match some event with the same operation and outcome as `fields`.
    fn find_candidates(&self, fields: &Fields<'_>) -> Positions {
        let mut candidates = Positions::default();
        for (position, document) in self.documents.iter().enumerate() {
            if matches!(&document.matcher, Matcher::Detection(expression) if expression.can_match_call_like(fields)) {
                candidates.insert(position);
            }
        }
        candidates
    }
}
