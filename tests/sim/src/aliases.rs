//! Reference model of key aliases, tracked independently of the state's tables.

use std::collections::BTreeMap;

use state::{AliasCommand, Command, State};
use types::{AliasName, KeyName, NamespaceName};

type CheckResult = Result<(), String>;

/// Expected target key of each alias.
#[derive(Debug, Default)]
pub(crate) struct AliasModel {
    targets: BTreeMap<(NamespaceName, AliasName), KeyName>,
}

impl AliasModel {
    /// Checks an accepted command and updates the model. Alias names are scoped to their namespace.
    pub(crate) fn apply(&mut self, command: &Command, after: &State) -> CheckResult {
        match command {
            Command::Alias(AliasCommand::Create { namespace, name, key }) => {
                let old = self.targets.insert((namespace.clone(), name.clone()), key.clone());
                ensure!(old.is_none(), "alias {namespace}/{name} overwrote an existing alias");
                check_target(namespace, key, after)
            }
            Command::Alias(AliasCommand::Update { namespace, name, key }) => {
                let target =
                    self.targets.get_mut(&(namespace.clone(), name.clone())).ok_or("updated a nonexistent alias")?;
                *target = key.clone();
                check_target(namespace, key, after)
            }
            Command::Alias(AliasCommand::Delete { namespace, name }) => {
                let target = self.targets.remove(&(namespace.clone(), name.clone()));
                ensure!(target.is_some(), "deleted nonexistent alias {namespace}/{name}");
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Checks that each alias points to its most recent target and that the state has no other aliases.
    pub(crate) fn check(&self, state: &State) -> CheckResult {
        for ((namespace, name), key) in &self.targets {
            let row = state.alias(namespace, name).ok_or_else(|| format!("alias {namespace}/{name} is missing"))?;
            ensure!(row.key == *key, "alias {namespace}/{name} points to {}, expected {key}", row.key);
            ensure!(state.key(namespace, key).is_some(), "alias {namespace}/{name} points to a nonexistent key");
        }
        let listed: usize = state.namespaces().map(|(ns, _)| state.aliases(ns, None, usize::MAX).items.len()).sum();
        ensure!(listed == self.targets.len(), "{listed} aliases are listed, expected {}", self.targets.len());
        Ok(())
    }
}

fn check_target(namespace: &NamespaceName, key: &KeyName, after: &State) -> CheckResult {
    let row = after.key(namespace, key).ok_or("alias points to a nonexistent key")?;
    ensure!(row.destroyed.is_none(), "alias points to a destroyed key");
    Ok(())
}
