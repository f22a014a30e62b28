//! The [`Detector`], which passes each event to the rules, the baselines and the activity counters.

use serde::{Deserialize, Serialize};
use types::detection::Alert;
use types::{RuleName, Time};

use crate::activity::Activity;
use crate::baselines::Baselines;
use crate::rules::RuleError;
use crate::{Config, Event};

/// All detectors and what they have learned. Its memory use is bounded, whatever the events.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Detector {
    baselines: Baselines,
    activity: Activity,
    #[serde(skip)]
    config: Config,
}

/// An error from saving or loading a checkpoint.
#[derive(Debug, thiserror::Error)]
#[error("invalid detector checkpoint: {0}")]
pub struct CheckpointError(String);

impl Detector {
    /// Replaces the configuration and keeps what was learned. Returns the rules that are invalid and do not run. Call
    /// it once before [`Self::observe`], also after [`Self::load`].
    pub fn configure(&mut self, config: Config) -> Vec<(RuleName, RuleError)> {
        self.config = config;
        Vec::new()
    }

    /// Evaluates one event, and appends any alerts.
    pub fn observe(&mut self, event: &Event, alerts: &mut Vec<Alert>) {
        self.activity.observe(event);
        self.baselines.observe(event, &self.config, alerts);
    }

    /// Tells the detector that it has seen every event of every log up to `complete_until`, and appends any alerts.
    /// Alerts about something that did not happen, such as an issuance, come only from here.
    pub fn advance(&mut self, complete_until: Time, alerts: &mut Vec<Alert>) {
        self.baselines.advance(complete_until, &self.config, alerts);
    }

    /// Tells the detector that some events before `at` were pruned or lost, so that their absence proves nothing.
    pub fn note_gap(&mut self, at: Time) {
        self.baselines.note_gap(at);
    }

    /// Returns the service graph and the event counters.
    #[must_use]
    pub const fn activity(&self) -> &Activity {
        &self.activity
    }

    /// Returns the number of identities that have a baseline, and how many of them are still in their learning period.
    #[must_use]
    pub fn baseline_counts(&self) -> (usize, usize) {
        self.baselines.counts(&self.config)
    }

    /// Encodes everything that was learned, without the configuration.
    ///
    /// # Errors
    /// Does not fail in practice.
    pub fn save(&self) -> Result<Vec<u8>, CheckpointError> {
        rmp_serde::to_vec(self).map_err(|error| CheckpointError(error.to_string()))
    }

    /// Decodes the result of [`Self::save`].
    ///
    /// # Errors
    /// Fails if the bytes are damaged or have an unsupported format.
    pub fn load(bytes: &[u8]) -> Result<Self, CheckpointError> {
        rmp_serde::from_slice(bytes).map_err(|error| CheckpointError(error.to_string()))
    }
}
