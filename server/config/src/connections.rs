//! The `[connections]` settings: how many connections the API port accepts (docs/operate/host.md).

use serde::Deserialize;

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
    pub(crate) fn resolve(self) -> Result<Self, String> {
        for (name, value) in [("max", self.max), ("per_address", self.per_address)] {
            if value.is_some_and(|value| value < CONNECTIONS_MIN) {
                return Err(format!("`{name}` must be at least {CONNECTIONS_MIN}"));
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
            let mut settings = crate::Settings { connections: file, ..Default::default() };
            settings.apply_variables(&lookup).map_err(|error| error.to_string())?;
            settings.connections.resolve()
        };
        assert_eq!(resolve("40000").expect("valid"), ConnectionSettings { max: Some(40_000), ..file });
        assert!(resolve("0").is_err() && resolve("many").is_err());
    }
}
