//! Counts who calls whom, for the service graph and the security metrics.

use serde::{Deserialize, Serialize};

use crate::Event;

/// The service graph and the event counters.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Activity {}

impl Activity {
    pub(crate) fn observe(&mut self, _event: &Event) {}
}
