//! The `[limits]` settings: this node's defaults for the rate limits (docs/operate/limits.md).

use std::collections::BTreeMap;

use serde::Deserialize;
use types::{Limit, LimitValues, Refusal};

/// Limits by name. They can be set only in the configuration file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct LimitSettings(BTreeMap<String, LimitValue>);

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(untagged, expecting = "expected a whole number, a size such as \"64MiB\", or \"unlimited\"")]
enum LimitValue {
    Number(u64),
    Text(String),
}

impl LimitSettings {
    pub(crate) fn resolve(self) -> Result<LimitValues, String> {
        let parse = |(name, value): (String, LimitValue)| -> Result<(Limit, u64), Refusal> {
            let limit = Limit::parse_name(&name)?;
            match value {
                LimitValue::Number(number) => Ok((limit, number)),
                LimitValue::Text(text) => {
                    Ok((limit, Limit::parse_value(&text).map_err(|error| error.with_prefix(&name))?))
                }
            }
        };
        let values: Result<LimitValues, Refusal> = self.0.into_iter().map(parse).collect();
        values.map_err(|refusal| refusal.message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Settings;

    fn resolve(text: &str) -> Result<LimitValues, String> {
        Settings::from_toml(text).expect("valid TOML").limits.resolve()
    }

    #[test]
    fn full_example_lists_every_default() {
        let defaults: LimitValues = Limit::ALL.iter().map(|limit| (*limit, limit.default_value())).collect();
        assert_eq!(resolve(include_str!("../../../deploy/conf/chancery_full.toml")).expect("valid"), defaults);
    }

    #[test]
    fn unknown_name_is_refused() {
        let error = resolve("[limits]\ncalls = 1\n").expect_err("unknown name");
        assert!(error.contains("`calls`") && error.contains("principal_calls_per_second"), "{error}");
    }
}
