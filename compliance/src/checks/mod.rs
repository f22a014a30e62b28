//! The catalog of checks. Each file in this directory has the checks of one area.

use crate::assessment::{Status, Violation};
use crate::facts::Facts;

/// A rule that is evaluated on [`Facts`].
#[derive(Debug)]
pub struct Check {
    /// The stable ID, such as `key-rotation`.
    pub id: &'static str,
    /// The control in a few words, such as `Encryption keys rotate automatically`.
    pub title: &'static str,
    /// When the check fails, in full sentences.
    pub description: &'static str,
    /// One `chancery` command with placeholders in capitals, or the settings to add to the configuration file.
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
        [].iter()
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
