//! Destruction schedules and waiting periods (`docs/spec/destroy.md` §1). A key or version cannot be used while it is
//! scheduled for destruction. The state transitions are methods of [`Key`](crate::Key) and
//! [`KeyVersion`](crate::KeyVersion).

use serde::{Deserialize, Serialize};
use types::{Cause, LaterDeadline, Millis, Moment, Reason, Refusal};

use crate::limits::{WAITING_PERIOD_DEFAULT, WAITING_PERIOD_MAX};

/// A pending destruction that can still be canceled.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ScheduledDestruction {
    /// The end of the waiting period.
    pub due: LaterDeadline,
    /// If true, nodes erase the key material immediately after destruction instead of within a day.
    pub urgent: bool,
    /// The waiting period, which a restore starts again. `None` in older backups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub period: Option<Millis>,
}

impl ScheduledDestruction {
    /// Returns a destruction whose waiting period starts at `now`.
    #[must_use]
    pub const fn new(period: Millis, urgent: bool, now: Moment) -> Self {
        Self { due: now.at_least(period), urgent, period: Some(period) }
    }

    /// Starts the waiting period again at `now`, and makes it at least `min_period`. The due time never moves earlier.
    pub fn restart(&mut self, min_period: Millis, now: Moment) {
        self.period = self.period.map(|period| period.max(min_period));
        self.due = self.due.max(now.at_least(self.period.unwrap_or(min_period)));
    }

    /// Returns whether the waiting period has elapsed.
    #[must_use]
    pub fn is_due(self, now: Moment) -> bool {
        self.due.has_passed(now)
    }
}

/// Returns the refusal for a key or version that is scheduled for destruction.
pub(crate) fn is_scheduled(reason: Reason, subject: &str) -> Refusal {
    Refusal::new(reason, format!("{subject} is scheduled for destruction: restore it to use it again"))
}

/// Validates the requested waiting period. The default is 30 days or the namespace minimum, whichever is longer.
///
/// # Errors
/// Returns `InvalidArgument` if the period is shorter than `min_period` or longer than a year.
pub fn waiting_period(requested: Option<Millis>, min_period: Millis) -> Result<Millis, Refusal> {
    let period = requested.unwrap_or(WAITING_PERIOD_DEFAULT.max(min_period));
    if period < min_period || period > WAITING_PERIOD_MAX {
        let message =
            format!("waiting period {period} is out of range: use a value from {min_period} to {WAITING_PERIOD_MAX}");
        return Err(Refusal::invalid(message));
    }
    Ok(period)
}

/// Returns the refusal for a key that has deletion protection.
#[must_use]
pub fn deletion_protected() -> Refusal {
    let message = "the key has deletion protection: check with the person who enabled it, then turn it off";
    Refusal::new(Reason::PreconditionFailed, message).with_cause(Cause::DeletionProtection)
}
