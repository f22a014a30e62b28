//! The `[compliance]` settings: how often the leader runs the compliance checks.

use std::time::Duration;

use serde::Deserialize;
use types::Millis;

const INTERVAL_DEFAULT: Millis = Millis::from_secs(60);
const INTERVAL_MIN: Millis = Millis::from_secs(1);
const INTERVAL_MAX: Millis = Millis::from_hours(24);

/// The settings of continuous compliance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ComplianceSettings {
    /// Interval between the leader's assessments, for example `5m`. From one second to one day.
    pub every: Option<String>,
}

impl ComplianceSettings {
    /// Returns the interval between assessments.
    pub(crate) fn resolve(self) -> Result<Duration, String> {
        let interval = crate::parse_duration("every", self.every.as_deref())?.unwrap_or(INTERVAL_DEFAULT);
        if !(INTERVAL_MIN..=INTERVAL_MAX).contains(&interval) {
            return Err(format!("`every` must be from {INTERVAL_MIN} to {INTERVAL_MAX}"));
        }
        Ok(interval.to_std())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interval_has_a_default_and_bounds() {
        let resolve = |every: Option<&str>| ComplianceSettings { every: every.map(str::to_owned) }.resolve();
        assert_eq!(resolve(None), Ok(Duration::from_secs(60)));
        assert_eq!(resolve(Some("5m")), Ok(Duration::from_secs(300)));
        for invalid in ["0s", "2d", "often"] {
            assert!(resolve(Some(invalid)).is_err(), "{invalid}");
        }
    }
}
