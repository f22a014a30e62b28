//! Runs the checks and applies exceptions to their results.

use std::collections::{BTreeMap, BTreeSet};

use types::Time;

use crate::checks::{Check, Outcome};
use crate::facts::Facts;
use crate::framework::{Control, Framework};
use crate::status::{Status, Violation};

/// Maximum number of violations that one result lists. [`CheckResult::violation_count`] counts all of them.
pub const VIOLATIONS_LISTED_MAX: usize = 20;

/// The results of all checks at one time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Assessment {
    /// The time at which the facts were gathered.
    pub time: Time,
    /// One result per check, in the order of [`Check::all`].
    pub results: Vec<CheckResult>,
    /// The exceptions that had not expired at `time`, whether or not they applied to a violation.
    pub exceptions: Vec<Exception>,
}

/// The result of one check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CheckResult {
    /// The check, with its ID, title and remediation.
    pub check: &'static Check,
    /// The status. An exception does not change it.
    pub status: Status,
    /// What was examined and found, or why the check was not assessed.
    pub evidence: String,
    /// The first [`VIOLATIONS_LISTED_MAX`] violations, those without an exception first. Empty unless the check fails.
    pub violations: Vec<Violation>,
    /// The number of violations, including those that are not listed.
    pub violation_count: u64,
    /// True if the check fails and an exception covers every violation.
    pub excepted: bool,
    /// The names of the exceptions that cover at least one violation, sorted.
    pub exceptions: Vec<String>,
}

/// An accepted risk: a failure that does not count until the exception expires.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Exception {
    /// The exception's name.
    pub name: String,
    /// The ID of the check.
    pub check: String,
    /// The exact [`Violation::resource`] that is covered, or `None` for all resources.
    pub resource: Option<String>,
    /// The person or team that accepts the risk.
    pub owner: String,
    /// Why the risk is accepted.
    pub reason: String,
    /// The time from which the exception no longer applies.
    pub expire_time: Time,
}

/// Runs every check on `facts`. Exceptions that have expired at `facts.time` are ignored.
#[must_use]
pub fn assess(facts: &Facts, exceptions: &[Exception]) -> Assessment {
    let exceptions: Vec<_> = exceptions.iter().filter(|e| facts.time < e.expire_time).cloned().collect();
    let results = Check::all().map(|check| CheckResult::new(check, check.evaluate(facts), &exceptions)).collect();
    Assessment { time: facts.time, results, exceptions }
}

impl Assessment {
    /// Returns the result of the check with this ID.
    #[must_use]
    pub fn result(&self, id: &str) -> Option<&CheckResult> {
        self.results.iter().find(|result| result.check.id == id)
    }

    /// Returns the results of the checks that `framework` maps to at least one of its controls.
    pub fn results_for<'a>(&'a self, framework: &'a Framework) -> impl Iterator<Item = &'a CheckResult> {
        self.results.iter().filter(move |result| framework.covers(result.check.id))
    }

    /// Returns a control's status: it fails if any of its checks fails, even with an exception, and passes only if
    /// all of them pass.
    #[must_use]
    pub fn control_status(&self, control: &Control) -> Status {
        let status_of = |id: &str| self.result(id).map_or(Status::NotAssessed, |result| result.status);
        let any = |status: Status| control.checks.iter().any(|id| status_of(id) == status);
        [Status::Fail, Status::NotAssessed].into_iter().find(|status| any(*status)).unwrap_or(Status::Pass)
    }
}

impl CheckResult {
    /// Returns true if the check fails and exceptions do not cover all of its violations.
    #[must_use]
    pub fn is_unexcepted_failure(&self) -> bool {
        self.status == Status::Fail && !self.excepted
    }

    fn new(check: &'static Check, outcome: Outcome, exceptions: &[Exception]) -> Self {
        let Outcome { status, evidence, mut violations } = outcome;
        let by_resource: BTreeMap<Option<&str>, &str> = exceptions
            .iter()
            .filter(|exception| exception.check == check.id)
            .map(|exception| (exception.resource.as_deref(), exception.name.as_str()))
            .collect();
        let mut used = BTreeSet::new();
        for violation in &mut violations {
            let covers = |resource: Option<&str>| by_resource.get(&resource).map(|name| (*name).to_owned());
            violation.exception = covers(Some(violation.resource.as_str())).or_else(|| covers(None));
            used.extend(violation.exception.clone());
        }
        let excepted = status == Status::Fail && violations.iter().all(|violation| violation.exception.is_some());
        let violation_count = u64::try_from(violations.len()).unwrap_or(u64::MAX);
        violations.sort_by_key(|violation| violation.exception.is_some());
        violations.truncate(VIOLATIONS_LISTED_MAX);
        violations.shrink_to_fit();
        Self { check, status, evidence, violations, violation_count, excepted, exceptions: used.into_iter().collect() }
    }
}
