//! The rules file of `mask`, `unmask` and `remask`, which says what to do with each column.

use std::collections::{BTreeMap, BTreeSet};

use cli_common::output::printable;
use cli_common::{Exit, Failure};
use serde::Deserialize;

/// The rules as written in the YAML file.
#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub(crate) struct RulesFile {
    columns: BTreeMap<String, DeclaredRule>,
    #[serde(default)]
    pass: BTreeSet<String>,
    #[serde(default)]
    refuse_unlisted: bool,
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
struct DeclaredRule {
    key: Option<String>,
    version: Option<u32>,
    tweak: Option<String>,
    #[serde(default)]
    redact: bool,
    keep_last: Option<usize>,
}

/// Checked rules. A column is a CSV header name or a JSON path.
#[derive(Debug)]
pub(crate) struct Rules {
    /// The columns to convert. Other code identifies a column by its position in this map.
    pub(super) columns: BTreeMap<String, Rule>,
    /// The columns that pass unchanged.
    pub(super) pass: BTreeSet<String>,
    /// Whether any other column is an error.
    pub(super) refuse_unlisted: bool,
}

/// How a column is masked.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Rule {
    Key(PinnedKey),
    Redact { keep_last: usize },
}

/// A key version and tweak.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct PinnedKey {
    /// The full name of a key. It is never an alias, which could move to another key during or between runs.
    pub(super) name: String,
    pub(super) version: u32,
    pub(super) tweak: String,
}

impl Rules {
    /// Checks a rules file. `key_name` returns the full name of a key.
    pub(crate) fn new(file: RulesFile, key_name: impl Fn(&str) -> Result<String, Failure>) -> Result<Self, Failure> {
        let RulesFile { columns: declared, pass, refuse_unlisted } = file;
        if declared.is_empty() {
            return Err(Failure::new(Exit::Invalid, "`columns` is empty: list the columns to mask"));
        }
        let mut columns = BTreeMap::new();
        for (column, rule) in declared {
            let rule = match pass.contains(&column) {
                true => Err(Failure::new(Exit::Invalid, "it is also in `pass`: remove one of the two")),
                false => rule.check(&key_name),
            };
            let rule = rule.map_err(|failure| failure.with_prefix(&format!("column `{}`", printable(&column))))?;
            columns.insert(column, rule);
        }
        Ok(Self { columns, pass, refuse_unlisted })
    }

    /// Returns the rules for an input with one value per line.
    pub(super) fn single(key: PinnedKey) -> Self {
        let columns = BTreeMap::from([("value".to_owned(), Rule::Key(key))]);
        Self { columns, pass: BTreeSet::new(), refuse_unlisted: false }
    }
}

impl DeclaredRule {
    fn check(self, key_name: &impl Fn(&str) -> Result<String, Failure>) -> Result<Rule, Failure> {
        let text = match self {
            Self { key: Some(key), version: Some(version @ 1..), tweak, redact: false, keep_last: None } => {
                return Ok(Rule::Key(PinnedKey { name: key_name(&key)?, version, tweak: tweak.unwrap_or_default() }));
            }
            Self { key: None, version: None, tweak: None, redact: true, keep_last } => {
                return Ok(Rule::Redact { keep_last: keep_last.unwrap_or(0) });
            }
            Self { key: Some(_), redact: false, keep_last: None, .. } => {
                "set `version` to a version of the key, because each version masks a value differently"
            }
            _ => "set either `key`, `version` and optionally `tweak`, or `redact: true` and optionally `keep_last`",
        };
        Err(Failure::new(Exit::Invalid, text))
    }
}
