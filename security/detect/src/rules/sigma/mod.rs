//! Runs Sigma files. This is the only module that uses the rsigma crates.
//!
//! rsigma parses the rules and matches single events. Correlations are counted here, because their state must be
//! divided fairly between tenants, be kept apart by evidence source, and carry evidence.

mod compile;
mod correlation;
mod cost;
mod fields;
mod outline;
mod prefilter;
mod report;
#[cfg(test)]
mod tests;

use rsigma_eval::{CompiledRule, evaluate_rule};
use types::detection::Alert;

use self::correlation::Correlation;
pub(super) use self::correlation::Correlations;
use self::fields::Fields;
use self::prefilter::Prefilter;
use self::report::Report;
use super::RuleInfo;
use crate::Event;

/// A compiled file, with one or more YAML documents.
#[derive(Debug)]
pub(super) struct SigmaFile {
    pub(super) info: RuleInfo,
    /// Each correlation comes after the documents that it refers to.
    documents: Vec<Document>,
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
    Detection(Prefilter, CompiledRule),
    Correlation(Correlation),
}

/// A set of positions in [`SigmaFile::documents`].
#[derive(Clone, Copy, Default)]
struct Positions(u32);

impl Positions {
    fn insert(&mut self, position: usize) {
        self.0 |= 1 << position;
    }

    fn contains(self, position: usize) -> bool {
        self.0 & (1 << position) != 0
    }
}

impl SigmaFile {
    /// Evaluates one event, and appends an alert for each reported document that matches. `is_ignored` is called only
    /// if something matches.
    pub(super) fn observe(
        &self,
        event: &Event,
        is_ignored: impl Fn() -> bool,
        state: &mut Correlations,
        alerts: &mut Vec<Alert>,
    ) {
        let (fields, mut matched) = (Fields::new(event), Positions::default());
        for (position, document) in self.documents.iter().enumerate() {
            let window = match &document.matcher {
                Matcher::Detection(prefilter, _) if !prefilter.admits(&fields) => continue,
                Matcher::Detection(_, rule) if evaluate_rule(rule, &fields).is_none() => continue,
                Matcher::Detection(..) if is_ignored() => return,
                Matcher::Detection(..) => None,
                Matcher::Correlation(_) if matched.0 == 0 => continue,
                Matcher::Correlation(correlation) => {
                    let Some(window) = state.observe((&self.info.name, position), correlation, &fields, matched) else {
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
}
