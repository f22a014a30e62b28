//! The `[connections]` settings: how many connections the API port accepts (docs/operate/host.md).

use serde::Deserialize;

use crate::ConfigError;

/// The lowest value of either setting. A smaller cap could not protect any connection from eviction.
const CONNECTIONS_MIN: usize = 8;

/// The connection limits of the API port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ConnectionSettings {
    /// Maximum number of connections. If it is unset, the limit on open files can lower the default.
    pub max: Option<usize>,
    /// Maximum number of connections from one address.
    pub per_address: Option<usize>,
}

impl ConnectionSettings {
    pub(super) fn from_variables(lookup: &dyn Fn(&str) -> Option<String>) -> Result<Self, ConfigError> {
        let number = |name: &'static str| {
            let parsed = lookup(name).map(|text| text.parse::<usize>()).transpose();
            parsed.map_err(|_| ConfigError::Variable { name, reason: "expected a whole number".to_owned() })
        };
        Ok(Self { max: number("CHANCERY_CONNECTIONS_MAX")?, per_address: number("CHANCERY_CONNECTIONS_PER_ADDRESS")? })
    }

    pub(super) fn overridden_by(self, overrides: Self) -> Self {
        Self { max: overrides.max.or(self.max), per_address: overrides.per_address.or(self.per_address) }
    }

    pub(crate) fn resolve(self) -> Result<Self, ConfigError> {
        for (name, value) in [("max", self.max), ("per_address", self.per_address)] {
            if value.is_some_and(|value| value < CONNECTIONS_MIN) {
                return Err(ConfigError::Connections(format!("`{name}` must be at least {CONNECTIONS_MIN}")));
            }
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_override_the_file_and_are_checked() {
        let file = ConnectionSettings { max: Some(100), per_address: Some(50) };
        let resolve = |value: &str| {
            let lookup = |name: &str| (name == "CHANCERY_CONNECTIONS_MAX").then(|| value.to_owned());
            file.overridden_by(ConnectionSettings::from_variables(&lookup)?).resolve()
        };
        assert_eq!(resolve("40000").expect("valid"), ConnectionSettings { max: Some(40_000), ..file });
        assert!(resolve("0").is_err() && resolve("many").is_err());
    }
}
