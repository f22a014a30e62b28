//! What only the keys of KMIP's clients need.

use types::{Millis, Reason, Refusal};

use super::Key;
use crate::KeySettings;
use crate::kmip::KmipObject;
use crate::limits::WAITING_PERIOD_DEFAULT;

impl Key {
    /// Returns the key's KMIP object, unless the key is destroyed or scheduled for destruction.
    #[must_use]
    pub fn live_kmip_object(&self) -> Option<&KmipObject> {
        self.kmip.as_deref().filter(|_| self.destroyed.is_none() && self.scheduled_destruction.is_none())
    }

    /// Returns the settings that a replacement inherits, so that a client cannot escape an admin's rules with Re-key.
    /// `min_waiting_period` is the namespace's, which may have been raised above the key's own period.
    #[must_use]
    pub fn inherited_settings(&self, min_waiting_period: Millis) -> KeySettings {
        KeySettings {
            labels: self.labels.clone(),
            deletion_protection: self.deletion_protection,
            waiting_period: Some(self.waiting_period.max(WAITING_PERIOD_DEFAULT).max(min_waiting_period)),
            description: self.description.clone(),
            budget: self.budget,
            shared_budget: self.shared_budget,
            ..KeySettings::default()
        }
    }
}

pub(super) fn has_one_version() -> Refusal {
    Refusal::new(Reason::WrongPurpose, "a KMIP object has one version: have its client replace it, as with Re-key")
}
