//! The `[raft]` settings: how long a node waits for its peers and its disks.

use std::time::Duration;

use serde::Deserialize;
use types::Millis;

/// The timeouts of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RaftSettings {
    /// Interval between the leader's heartbeats, and the timeout of each.
    pub heartbeat_interval: Option<String>,
    /// How long a follower trusts a silent leader. It starts an election 1.5 to 2 times as long after a heartbeat.
    pub election_timeout: Option<String>,
    /// How long a disk may complete no write before it counts as hung.
    pub disk_timeout: Option<String>,
}

/// [`RaftSettings`] with defaults applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "see the fields of `RaftSettings`")]
pub struct RaftConfig {
    pub heartbeat_interval: Duration,
    pub election_timeout: Duration,
    pub disk_timeout: Duration,
}

impl RaftSettings {
    pub(crate) fn resolve(self) -> Result<RaftConfig, String> {
        let config = RaftConfig {
            heartbeat_interval: parse("heartbeat_interval", self.heartbeat_interval, [50, 150, 3_000])?,
            election_timeout: parse("election_timeout", self.election_timeout, [500, 1_000, 10_000])?,
            disk_timeout: parse("disk_timeout", self.disk_timeout, [2_000, 5_000, 120_000])?,
        };
        if config.election_timeout < 3 * config.heartbeat_interval {
            return Err("`election_timeout` must be at least three times `heartbeat_interval`".to_owned());
        }
        Ok(config)
    }
}

/// Parses a duration, given its minimum, default and maximum in milliseconds.
fn parse(name: &str, text: Option<String>, bounds: [u64; 3]) -> Result<Duration, String> {
    let [min, default, max] = bounds.map(Millis);
    let value = crate::parse_duration(name, text.as_deref())?.unwrap_or(default);
    if !(min..=max).contains(&value) {
        return Err(format!("`{name}` must be from {min} to {max}"));
    }
    Ok(value.to_std())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(text: &str) -> Result<[u128; 3], String> {
        let config = toml::from_str::<RaftSettings>(text).unwrap().resolve()?;
        Ok([config.heartbeat_interval, config.election_timeout, config.disk_timeout].map(|value| value.as_millis()))
    }

    #[test]
    fn timeouts_have_defaults_and_bounds() {
        assert_eq!(resolve(""), Ok([150, 1_000, 5_000]));
        let slow = "heartbeat_interval = '500ms'\nelection_timeout = '2s'\ndisk_timeout = '1m'";
        assert_eq!(resolve(slow), Ok([500, 2_000, 60_000]));
        for (invalid, message) in [
            ("heartbeat_interval = '500ms'", "at least three times"),
            ("election_timeout = '1m'", "`election_timeout` must be from 500ms to 10s"),
            ("disk_timeout = '0s'", "`disk_timeout`"),
            ("disk_timeout = 'long'", "`disk_timeout`"),
        ] {
            assert!(resolve(invalid).unwrap_err().contains(message), "{invalid}");
        }
    }
}
