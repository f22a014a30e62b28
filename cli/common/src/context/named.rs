//! Named contexts: saved pairs of a credentials directory and a default namespace (docs/operate/cli.md).

use std::collections::BTreeMap;
use std::path::PathBuf;

use etcetera::BaseStrategy as _;
use serde::{Deserialize, Serialize};
use transport::private_file::{self, FileError};
use types::NamespaceName;

use crate::exit::Exit;
use crate::failure::Failure;

/// The context that always exists.
pub const DEFAULT: &str = "default";
/// Selects a context for one shell or one command.
pub const VARIABLE: &str = "CHANCERY_CONTEXT";
const FILE: &str = "contexts.json";

/// The contents of `contexts.json` in the configuration directory.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NamedContexts {
    /// The context that `context use` selected.
    pub current: String,
    /// Every context, by name.
    pub contexts: BTreeMap<String, NamedContext>,
}

/// The defaults that a context gives to `--credentials` and `--namespace`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NamedContext {
    /// The credentials directory.
    pub credentials: PathBuf,
    /// The namespace in which short names are resolved.
    pub namespace: Option<NamespaceName>,
}

impl NamedContexts {
    /// Reads the saved contexts. Without a file, there is only the default context.
    pub fn load() -> Result<Self, Failure> {
        let dir = config_dir()?;
        let path = dir.join(FILE);
        let mut saved = match private_file::read(&path) {
            Ok(content) => serde_json::from_slice(&content).map_err(|error| {
                Failure::from(FileError::damaged(&path, error))
                    .hint("correct the file, or delete it and create the contexts again")
            })?,
            Err(error) if error.is_missing() => Self { current: DEFAULT.to_owned(), contexts: BTreeMap::new() },
            Err(error) => return Err(error.into()),
        };
        saved
            .contexts
            .entry(DEFAULT.to_owned())
            .or_insert(NamedContext { credentials: dir.join(DEFAULT), namespace: None });
        Ok(saved)
    }

    /// Replaces the file atomically.
    pub fn save(&self) -> Result<(), Failure> {
        let dir = config_dir()?;
        let failed = |error: &dyn std::fmt::Display| {
            Failure::new(Exit::Failed, format!("cannot save the contexts in `{}`: {error}", dir.display()))
        };
        std::fs::create_dir_all(&dir).map_err(|error| failed(&error))?;
        let content = serde_json::to_vec_pretty(self).map_err(|error| failed(&error))?;
        Ok(private_file::write(&dir.join(FILE), &content)?)
    }

    /// Returns the name of the context in effect: that of `CHANCERY_CONTEXT`, or else the saved one.
    pub fn selected(&self) -> String {
        from_environment().unwrap_or_else(|| self.current.clone())
    }

    /// Looks up a context by name.
    pub fn get(&self, name: &str) -> Result<&NamedContext, Failure> {
        let missing = || Failure::new(Exit::NotFound, format!("context `{name}` does not exist"));
        self.contexts.get(name).ok_or_else(|| missing().hint("chancery context list"))
    }
}

/// Returns the value of `CHANCERY_CONTEXT`. An empty value counts as set, so that a script whose variable is missing
/// fails instead of acting on another cluster.
pub(crate) fn from_environment() -> Option<String> {
    std::env::var_os(VARIABLE).map(|name| name.to_string_lossy().into_owned())
}

/// Returns `chancery` in the user's configuration directory.
pub fn config_dir() -> Result<PathBuf, Failure> {
    let base = etcetera::choose_base_strategy().map_err(|error| {
        Failure::new(Exit::Usage, format!("cannot determine the home directory ({error})")).hint("--credentials DIR")
    })?;
    Ok(base.config_dir().join("chancery"))
}
