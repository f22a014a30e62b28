//! The result of a scenario, which is printed and saved as JSON.

use serde::{Deserialize, Serialize};

/// The result of one scenario: one row of the summary table.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ScenarioReport {
    /// Name of the scenario on the command line.
    pub(crate) scenario: String,
    /// Number of faults injected.
    pub(crate) rounds: u32,
    /// Number of voters.
    pub(crate) nodes: usize,
    /// Seed for the scenario's random choices.
    pub(crate) seed: u64,
    /// Measurements as name-value pairs, in print order.
    pub(crate) facts: Vec<(String, String)>,
    /// Violations found. Empty if the scenario passed.
    pub(crate) failures: Vec<String>,
    /// Reason for skipping the scenario, if it was skipped.
    pub(crate) skipped: Option<String>,
    /// Elapsed time, including cluster bootstrap.
    pub(crate) seconds: f64,
}

impl ScenarioReport {
    /// Records a measurement.
    pub(crate) fn record(&mut self, name: &str, value: impl std::fmt::Display) {
        self.facts.push((name.to_owned(), value.to_string()));
    }

    /// Records a violation, which fails the scenario.
    pub(crate) fn fail(&mut self, message: impl Into<String>) {
        self.failures.push(message.into());
    }

    /// Returns `ok`, `FAILED` or `skipped`.
    pub(crate) fn status_label(&self) -> &'static str {
        match (&self.skipped, self.failures.is_empty()) {
            (Some(_), _) => "skipped",
            (None, true) => "ok",
            (None, false) => "FAILED",
        }
    }
}
