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
mod values;

use std::sync::OnceLock;

use types::Action;
use types::action::ActionKind;
use types::detection::Alert;

use self::correlation::Correlation;
pub(super) use self::correlation::Correlations;
use self::expression::Expression;
use self::fields::Fields;
use self::report::Report;
use super::RuleInfo;
use crate::{Event, Outcome};

/// A compiled file, with one or more YAML documents.
#[derive(Debug)]
pub(super) struct SigmaFile {
    pub(super) info: RuleInfo,
    /// The detections, and then the correlations.
    documents: Vec<Document>,
    /// For each action, the detections that a routine call can match. Computed at the first such call.
    candidates: Vec<OnceLock<Positions>>,
}

#[derive(Debug)]
struct Document {
    matcher: Matcher,
    report: Report,
    /// False if the document only feeds a correlation.
    is_reported: bool,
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

/// Returns the action of a *routine call*: one that succeeded, changed nothing, is not new to the baselines and not
/// near a budget. Nearly all events are such calls, and their action alone excludes nearly all detections.
pub(super) fn routine_action(event: &Event) -> Option<Action> {
    let is_rare = |name: &str| fields::RARE_NAMES.contains(&name) || fields::RARE_DETAILS.contains(&name);
    let is_plain = event.outcome == Outcome::Allow && !event.details.iter().any(|(name, _)| is_rare(name));
    Action::parse(&event.operation).filter(|action| is_plain && action.kind() != ActionKind::Mutate)
}

impl SigmaFile {
    /// Evaluates one event, and appends an alert for each reported document that matches. `is_ignored` is called only
    /// if something matches. `routine` is the event's [`routine_action`].
    pub(super) fn observe(
        &self,
        event: &Event,
        routine: Option<Action>,
        is_ignored: impl Fn() -> bool,
        state: &mut Correlations,
        alerts: &mut Vec<Alert>,
    ) {
        let fields = Fields { event };
        let mut matched = Positions::default();
        let cached = routine.and_then(|action| self.candidates.get(action as usize));
        let candidates = cached.map_or(Positions::ALL, |cached| *cached.get_or_init(|| self.find_candidates(&fields)));
        if candidates.0 == 0 {
            return;
        }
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

    /// Returns the detections that can match some routine call with the same action as `fields`.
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
