//! Detectors that compare an identity with its own history.

use serde::{Deserialize, Serialize};
use types::Time;
use types::detection::Alert;

use crate::rules::RuleInfo;
use crate::{Config, Event};

/// What has been learned about each identity.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Baselines {}

/// Describes the rules that this module implements.
pub(crate) fn catalog() -> Vec<RuleInfo> {
    Vec::new()
}

impl Baselines {
    pub(crate) fn observe(&mut self, _event: &Event, _config: &Config, _alerts: &mut Vec<Alert>) {}

    pub(crate) fn advance(&mut self, _complete_until: Time, _config: &Config, _alerts: &mut Vec<Alert>) {}

    pub(crate) fn note_gap(&mut self, _at: Time) {}

    pub(crate) fn counts(&self, _config: &Config) -> (usize, usize) {
        (0, 0)
    }
}
