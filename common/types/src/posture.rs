//! The health of a host and the risk level of a principal, which policies can require.

use serde::{Deserialize, Serialize};

use crate::limits::POSTURE_TEXT_BYTES_MAX;
use crate::{Moment, Refusal, Time};

/// The state of a host, as its agent reports it. Nothing verifies the report.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Posture {
    /// `ID` in os-release(5), such as `debian`. Empty if unknown.
    pub os: String,
    /// `VERSION_ID` in os-release(5), such as `24.04`. Empty if unknown.
    pub os_version: String,
    /// The kernel release, as `uname -r` prints it. Empty if unknown.
    pub kernel_version: String,
    /// Whether the root file system is on an encrypted device. False if unknown.
    pub disk_encrypted: bool,
    /// Whether UEFI Secure Boot is enabled. False if unknown.
    pub secure_boot: bool,
}

/// A host's posture with the time at which the cluster received it. The cluster stores that time as a [`Moment`].
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct PostureReport<T = Time> {
    /// The reported state.
    pub posture: Posture,
    /// When the cluster received the report.
    pub reported_at: T,
}

/// The risk that a principal is compromised (OpenID CAEP 1.0 §3.8).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RiskLevel {
    /// No risk was reported.
    #[default]
    Low,
    /// Some risk.
    Medium,
    /// The principal is probably compromised.
    High,
}

impl Posture {
    /// Checks the texts of a report.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if one is too long or has anything but printable ASCII without spaces.
    pub fn check(&self) -> Result<(), Refusal> {
        let is_valid =
            |text: &String| text.len() <= POSTURE_TEXT_BYTES_MAX && text.bytes().all(|b| b.is_ascii_graphic());
        if [&self.os, &self.os_version, &self.kernel_version].into_iter().all(is_valid) {
            return Ok(());
        }
        let message =
            format!("each text in a posture must be at most {POSTURE_TEXT_BYTES_MAX} ASCII characters, without spaces");
        Err(Refusal::invalid(message))
    }
}

impl PostureReport<Moment> {
    /// Returns the report with its time as it appears at `now`.
    #[must_use]
    pub fn at(&self, now: Moment) -> PostureReport {
        PostureReport { posture: self.posture.clone(), reported_at: self.reported_at.time(now) }
    }
}

impl RiskLevel {
    /// Returns the name that policies see in `context.risk`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Low => "low",
            Self::Medium => "medium",
            Self::High => "high",
        }
    }

    /// Parses a level's name, ignoring case.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        [Self::Low, Self::Medium, Self::High].into_iter().find(|level| level.as_str().eq_ignore_ascii_case(text))
    }
}
