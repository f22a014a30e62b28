//! Key destruction: scheduling, the waiting period, cancellation and execution (`docs/spec/destroy.md` §1). A key or
//! version cannot be used while it is scheduled for destruction.

use serde::{Deserialize, Serialize};
use types::limits::{WAITING_PERIOD_DEFAULT, WAITING_PERIOD_MAX};
use types::{Millis, Reason, Refusal, Time};

use crate::key::ChangeStamp;
use crate::{Key, KeyVersion, VersionState, refusals};

/// A pending destruction that can still be canceled.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct ScheduledDestruction {
    /// Cluster time at which the destruction becomes due.
    pub due: Time,
    /// If true, nodes erase the key material immediately after destruction instead of within a day.
    pub urgent: bool,
}

impl ScheduledDestruction {
    /// Returns whether the waiting period has elapsed.
    #[must_use]
    pub fn is_due(self, now: Time) -> bool {
        now >= self.due
    }

    pub(crate) fn refusal(self, subject: &str) -> Refusal {
        let message = format!("{subject} is scheduled for destruction at {}: restore it to use it again", self.due);
        Refusal::new(Reason::KeyDisabled, message)
    }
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
        return Err(refusals::invalid_argument(message));
    }
    Ok(period)
}

impl Key {
    /// Returns the schedule for a destruction requested at `now`. It uses the key's waiting period, or the namespace
    /// minimum if that has since been raised above it.
    #[must_use]
    pub fn destruction_schedule(&self, min_period: Millis, urgent: bool, now: Time) -> ScheduledDestruction {
        ScheduledDestruction { due: now.after(self.waiting_period.max(min_period)), urgent }
    }

    /// Checks that a version may be destroyed. An enabled version (or its key) must be disabled first, so that a
    /// mistake shows up while it can still be undone.
    ///
    /// # Errors
    /// Returns `PreconditionFailed` if the version is enabled or the key has deletion protection, and `KeyDestroyed` if
    /// the version is already destroyed.
    pub fn check_destruction(&self, number: u32, version: &KeyVersion) -> Result<(), Refusal> {
        match version.state {
            VersionState::Destroyed => version.check_usable(),
            _ if self.deletion_protection => Err(deletion_protected()),
            VersionState::Enabled if self.enabled => {
                let message =
                    format!("version {number} is enabled: disable it first and confirm that it is no longer needed");
                Err(Refusal::new(Reason::PreconditionFailed, message))
            }
            VersionState::Enabled
            | VersionState::Disabled
            | VersionState::PreActive
            | VersionState::DestroyScheduled(_) => Ok(()),
        }
    }

    /// Schedules the whole key for destruction and disables it.
    pub fn schedule_destruction(&mut self, scheduled: ScheduledDestruction, stamp: ChangeStamp) {
        (self.enabled, self.scheduled_destruction, self.revision) = (false, Some(scheduled), stamp.revision);
    }

    /// Restarts the waiting period after a restore from backup, because the destruction may have been canceled after
    /// the backup was taken.
    pub fn restart_waiting_period(&mut self, min_period: Millis, now: Time) {
        let new_due = self.destruction_schedule(min_period, false, now).due;
        self.scheduled_destruction =
            self.scheduled_destruction.map(|pending| ScheduledDestruction { due: pending.due.max(new_due), ..pending });
    }

    /// Cancels the scheduled destruction. The key stays disabled until it is explicitly enabled.
    ///
    /// # Errors
    /// Returns `PreconditionFailed` if no destruction is scheduled, and `KeyDestroyed` if the key is already destroyed.
    pub fn restore(&mut self, stamp: ChangeStamp) -> Result<(), Refusal> {
        self.check_not_destroyed()?;
        if self.scheduled_destruction.take().is_none() {
            return Err(not_scheduled("the key itself"));
        }
        self.revision = stamp.revision;
        Ok(())
    }

    /// Marks the whole key as destroyed. The caller must destroy its versions separately.
    pub fn destroy(&mut self, stamp: ChangeStamp) {
        (self.enabled, self.rotation, self.scheduled_destruction) = (false, None, None);
        (self.destroyed, self.revision) = (Some(stamp.now), stamp.revision);
    }
}

impl KeyVersion {
    /// Schedules the version for destruction. Call [`Key::check_destruction`] first.
    pub fn schedule_destruction(&mut self, scheduled: ScheduledDestruction, stamp: ChangeStamp) {
        (self.state, self.revision) = (VersionState::DestroyScheduled(scheduled), stamp.revision);
    }

    /// Restarts the waiting period after a restore from backup. See [`Key::restart_waiting_period`].
    pub fn restart_waiting_period(&mut self, key: &Key, min_period: Millis, now: Time) {
        let new_due = key.destruction_schedule(min_period, false, now).due;
        if let VersionState::DestroyScheduled(pending) = &mut self.state {
            pending.due = pending.due.max(new_due);
        }
    }

    /// Cancels the scheduled destruction. The version stays disabled until it is explicitly enabled.
    ///
    /// # Errors
    /// Returns `PreconditionFailed` if no destruction is scheduled, and `KeyDestroyed` if the version is already
    /// destroyed.
    pub fn restore(&mut self, number: u32, stamp: ChangeStamp) -> Result<(), Refusal> {
        match self.state {
            VersionState::DestroyScheduled(_) => {
                (self.state, self.revision) = (VersionState::Disabled, stamp.revision);
                Ok(())
            }
            VersionState::Destroyed => self.check_usable(),
            VersionState::Enabled | VersionState::Disabled | VersionState::PreActive => {
                Err(not_scheduled(&format!("version {number}")))
            }
        }
    }

    /// Marks the version as destroyed and permanently discards its key material.
    pub fn destroy(&mut self, stamp: ChangeStamp) {
        (self.state, self.revision) = (VersionState::Destroyed, stamp.revision);
        (self.wrapped, self.check_value) = (Vec::new(), None);
    }
}

/// Returns the refusal for a key that has deletion protection.
#[must_use]
pub fn deletion_protected() -> Refusal {
    let message = "the key has deletion protection: check with the person who enabled it, then turn it off";
    Refusal::new(Reason::PreconditionFailed, message)
}

fn not_scheduled(subject: &str) -> Refusal {
    Refusal::new(
        Reason::PreconditionFailed,
        format!("{subject} is not scheduled for destruction: there is nothing to restore"),
    )
}
