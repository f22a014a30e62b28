//! Compliance: the exceptions that admins create, and the last status of each check.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use types::detection::Alert;
use types::{CheckName, EarlierDeadline, ExceptionName, Time};

use super::Authored;

/// A change to the exceptions or to the recorded statuses.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ComplianceCommand {
    /// Creates an exception, or replaces an expired one. The leader has verified that the check exists.
    CreateException {
        /// The exception's name.
        name: ExceptionName,
        /// The exception.
        exception: ComplianceException,
    },
    /// Deletes an exception.
    DeleteException(ExceptionName),
    /// Removes the exceptions that expired long ago.
    PruneExceptions,
    /// Records the status of every check, and forgets the checks that are not listed. It skips a check that starts
    /// failing, which only [`ReportFailure`](Self::ReportFailure) records.
    RecordStatuses(BTreeMap<CheckName, CheckStatus>),
    /// Records that a check started failing and raises its finding. One entry does both, so that a leader change can
    /// neither lose nor repeat the finding.
    ReportFailure {
        /// The check.
        check: CheckName,
        /// The content of the finding.
        alert: Box<Alert>,
    },
}

/// An accepted failure of a check.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ComplianceException {
    /// The check.
    pub check: CheckName,
    /// The one resource that it covers, or `None` for the whole check.
    pub resource: Option<String>,
    /// The person or team that is accountable for it.
    pub owner: String,
    /// Why the failure is accepted.
    pub reason: String,
    /// The date that was chosen for its end. [`Authored::expires`] says when it stops applying.
    pub expires: Time,
}

impl Authored<ComplianceException> {
    /// Returns when the exception stops applying.
    #[must_use]
    pub const fn expires(&self) -> EarlierDeadline {
        self.updated.until(self.value.expires)
    }
}

types::named_enum! {
    /// The status of a check at the leader's last assessment.
    #[derive(Serialize, Deserialize)]
    pub enum CheckStatus {
        /// The control is in place.
        Pass = "pass",
        /// The control is not in place, and exceptions do not cover the whole failure.
        Fail = "fail",
        /// The control is not in place, and exceptions cover the whole failure.
        Excepted = "excepted",
        /// There was not enough data to decide.
        NotAssessed = "not-assessed",
    }
}
