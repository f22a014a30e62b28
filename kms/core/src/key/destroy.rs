//! The transitions that schedule, cancel and execute the destruction of a key or version (`docs/spec/destroy.md` §1).

use types::{Millis, Moment, Reason, Refusal};

use super::{ChangeStamp, Key};
use crate::destruction::{ScheduledDestruction, deletion_protected};
use crate::version::{KeyVersion, VersionState};

impl Key {
    /// Returns the schedule for a destruction requested at `now`. It uses the key's waiting period, or the namespace
    /// minimum if that has since been raised above it.
    #[must_use]
    pub fn destruction_schedule(&self, min_period: Millis, urgent: bool, now: Moment) -> ScheduledDestruction {
        ScheduledDestruction::new(self.waiting_period.max(min_period), urgent, now)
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
        self.enabled = false;
        self.scheduled_destruction = Some(scheduled);
        self.revision = stamp.revision;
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
        self.enabled = false;
        self.rotation = None;
        self.scheduled_destruction = None;
        self.destroyed = Some(stamp.now);
        self.revision = stamp.revision;
        self.kmip.iter_mut().for_each(|object| object.forget_secret());
    }
}

impl KeyVersion {
    /// Schedules the version for destruction. Call [`Key::check_destruction`] first.
    pub fn schedule_destruction(&mut self, scheduled: ScheduledDestruction, stamp: ChangeStamp) {
        self.state = VersionState::DestroyScheduled(scheduled);
        self.revision = stamp.revision;
    }

    /// Cancels the scheduled destruction. The version stays disabled until it is explicitly enabled.
    ///
    /// # Errors
    /// Returns `PreconditionFailed` if no destruction is scheduled, and `KeyDestroyed` if the version is already
    /// destroyed.
    pub fn restore(&mut self, number: u32, stamp: ChangeStamp) -> Result<(), Refusal> {
        match self.state {
            VersionState::DestroyScheduled(_) => {
                self.state = VersionState::Disabled;
                self.revision = stamp.revision;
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
        self.state = VersionState::Destroyed;
        self.revision = stamp.revision;
        self.wrapped = Vec::new();
        self.check_value = None;
    }
}

fn not_scheduled(subject: &str) -> Refusal {
    Refusal::new(
        Reason::PreconditionFailed,
        format!("{subject} is not scheduled for destruction: there is nothing to restore"),
    )
}
