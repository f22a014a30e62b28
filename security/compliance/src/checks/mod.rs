//! The catalog of checks. Each file in this directory has the checks of one area.

mod access;
mod audit;
mod certificates;
mod cluster;
mod keys;
mod personal_data;
mod threats;

#[cfg(test)]
mod tests;

use types::Millis;

use crate::facts::Facts;
use crate::status::{Status, Violation};

// Periods that several checks use. A condition that occurs briefly in normal operation, such as a late rotation, fails
// only after an hour or a day.
const HOUR: Millis = Millis::from_hours(1);
const DAY: Millis = Millis::from_days(1);
const YEAR: Millis = Millis::from_days(365);

/// A rule that is evaluated on [`Facts`].
#[derive(Debug)]
pub struct Check {
    /// The stable ID, such as `key-rotation`.
    pub id: &'static str,
    /// The control in a few words, such as `Encryption keys rotate at least yearly`.
    pub title: &'static str,
    /// When the check fails, in full sentences.
    pub description: &'static str,
    /// The `chancery` commands to run, with placeholders in capitals, or the setting to add to the configuration file.
    pub remediation: &'static str,
    rule: fn(&Facts) -> Outcome,
}

/// The result of a rule, before exceptions are applied.
pub(crate) struct Outcome {
    pub(crate) status: Status,
    pub(crate) evidence: String,
    pub(crate) violations: Vec<Violation>,
}

impl Check {
    /// Returns all checks, grouped by area.
    pub fn all() -> impl Iterator<Item = &'static Self> {
        [
            keys::CHECKS,
            cluster::CHECKS,
            access::CHECKS,
            audit::CHECKS,
            threats::CHECKS,
            certificates::CHECKS,
            personal_data::CHECKS,
        ]
        .into_iter()
        .flatten()
    }

    /// Returns the check with this ID.
    #[must_use]
    pub fn find(id: &str) -> Option<&'static Self> {
        Self::all().find(|check| check.id == id)
    }

    pub(crate) fn evaluate(&self, facts: &Facts) -> Outcome {
        (self.rule)(facts)
    }
}

impl PartialEq for Check {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

impl Eq for Check {}

impl Outcome {
    /// Fails if there is a violation, given as a resource and a detail. Passes otherwise.
    fn new(evidence: String, violations: impl IntoIterator<Item = (String, String)>) -> Self {
        let violations: Vec<_> =
            violations.into_iter().map(|(resource, detail)| Violation { resource, detail, exception: None }).collect();
        Self { status: if violations.is_empty() { Status::Pass } else { Status::Fail }, evidence, violations }
    }

    fn not_assessed(evidence: String) -> Self {
        Self { status: Status::NotAssessed, evidence, violations: Vec::new() }
    }

    /// Calls `violation` on each item, which returns a resource and a detail if the item fails. Without items, the
    /// status is not assessed.
    fn each<'a, T>(
        plural: &str,
        items: impl IntoIterator<Item = T>,
        mut violation: impl FnMut(T) -> Option<(&'a String, String)>,
    ) -> Self {
        let mut count = 0_usize;
        let mut violations = Vec::new();
        for item in items {
            count += 1;
            violations.extend(violation(item).map(|(resource, detail)| (resource.clone(), detail)));
        }
        if count == 0 {
            return Self::not_assessed(format!("There are no {plural}."));
        }
        Self::new(format!("Examined {plural}: {count}."), violations)
    }

    /// Reports on a setting of the whole cluster.
    fn cluster(passes: bool, evidence: String) -> Self {
        let violation = (!passes).then(|| ("cluster".to_owned(), evidence.clone()));
        Self::new(evidence, violation)
    }

    /// Reports on the assessing node's configuration. The resource is `cluster`, so that an exception still applies
    /// after another node becomes the leader.
    fn configuration(facts: &Facts, passes: bool, detail: &str) -> Self {
        Self::cluster(passes, format!("The configuration of {} {detail}.", facts.local.name))
            .with_note("The configuration of other nodes was not examined.")
    }

    fn with_note(self, note: &str) -> Self {
        Self { evidence: format!("{} {note}", self.evidence), ..self }
    }

    /// Notes that `count` items could not be judged, which prevents a pass.
    fn with_unknown(self, count: usize, description: &str) -> Self {
        if count == 0 {
            return self;
        }
        let status = if self.status == Status::Fail { Status::Fail } else { Status::NotAssessed };
        Self { status, ..self.with_note(&format!("{description}: {count}.")) }
    }
}
