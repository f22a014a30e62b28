//! Parses the manifest of `key apply` and plans the changes that it requires. Omitted fields keep their current values,
//! and applying the same manifest again changes nothing.

use std::collections::BTreeMap;

use chancery_client::proto::kms::v1::{Algorithm, CreateKeyRequest, Derivation, Key, UpdateKeyRequest, UsageLimits};
use cli_common::input::algorithms::{DerivationArg, algorithm_name, parse_algorithm};
use cli_common::input::manifest::{Change, Changes, DeclaredDuration, check_owner, desired_labels, is_owned_by};
use cli_common::input::usage_limits;
use cli_common::input::values::{from_wire_duration, short_name, to_wire_duration};
use prost_types::FieldMask;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use types::{KeyName, Millis};

use super::masking_settings::MaskingSettingsArgs;
use crate::shared::budget::BudgetArg;

/// The contents of a `key apply` file.
#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub(crate) struct Manifest {
    /// Value of the owner label put on every key. Keys that have this owner but are no longer declared can be pruned.
    pub(crate) owner: Option<String>,
    /// The keys, by name.
    pub(crate) keys: BTreeMap<String, Option<DeclaredKey>>,
}

/// The declared fields of one key, named as in `key describe -o yaml`.
#[derive(Deserialize, Debug, Default)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct DeclaredKey {
    algorithm: Option<String>,
    rotation_period: Option<DeclaredDuration>,
    rotation_jitter: Option<DeclaredDuration>,
    rotate_after: Limits,
    usage_limit: Limits,
    /// Written as for `--budget`.
    budget: Option<BudgetArg>,
    description: Option<String>,
    /// The complete set of labels, which replaces the existing ones.
    labels: Option<BTreeMap<String, String>>,
    deletion_protection: Option<bool>,
    waiting_period: Option<DeclaredDuration>,
    min_version: Option<u32>,
    exportable: Option<bool>,
    masking: MaskingSettingsArgs,
    /// An empty name removes it.
    vault_name: Option<String>,
    derivation: Option<DerivationArg>,
    min_encryption_version: Option<u32>,
    rotation_paused: Option<bool>,
}

/// Usage limits for each key version. The value `none` removes a limit.
#[derive(Deserialize, Debug, Default)]
#[serde(deny_unknown_fields, default)]
struct Limits {
    #[serde(deserialize_with = "uses")]
    uses: Option<u64>,
    #[serde(deserialize_with = "bytes")]
    bytes: Option<u64>,
}

/// A limit, written as a number or as a string such as `1TiB`.
#[derive(Deserialize)]
#[serde(untagged)]
enum Amount {
    Number(u64),
    Text(String),
}

fn uses<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    deserialize_amount(deserializer, usage_limits::parse_uses)
}

fn bytes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    deserialize_amount(deserializer, usage_limits::parse_bytes)
}

/// Deserializes a limit. `none` becomes zero.
fn deserialize_amount<'de, D: Deserializer<'de>>(
    deserializer: D,
    parse: impl Fn(&str) -> Result<usage_limits::LimitArg, String>,
) -> Result<Option<u64>, D::Error> {
    let text = match Amount::deserialize(deserializer)? {
        Amount::Number(number) => number.to_string(),
        Amount::Text(text) => text,
    };
    parse(&text).map(|limit| Some(limit.value().unwrap_or(0))).map_err(D::Error::custom)
}

/// A planned change to one key.
#[derive(Debug)]
pub(crate) enum Step {
    Create(Box<CreateKeyRequest>),
    Update(Box<UpdateKeyRequest>, Vec<Change>),
    /// Schedule the destruction of a key that is no longer declared.
    Destroy(Box<Key>),
}

impl Step {
    /// Returns the key if this step destroys one.
    pub(crate) fn key_to_destroy(&self) -> Option<&Key> {
        if let Self::Destroy(key) = self { Some(key) } else { None }
    }
}

/// Plans the steps that make the keys of `parent` match the manifest. Steps are ordered by name, with destructions
/// last.
///
/// # Errors
/// Returns one message for each declared key that cannot be applied.
pub(crate) fn plan(
    manifest: &Manifest,
    parent: &str,
    current: Vec<Key>,
    prune: bool,
) -> Result<Vec<Step>, Vec<String>> {
    let mut current: BTreeMap<String, Key> =
        current.into_iter().map(|key| (short_name(&key.name).to_owned(), key)).collect();
    let (mut steps, mut errors) = (Vec::new(), Vec::new());
    let (empty, owner) = (DeclaredKey::default(), manifest.owner.as_deref());
    let labels_for = |key: &DeclaredKey, old_labels| desired_labels(key.labels.as_ref(), old_labels, owner);
    for (name, key) in &manifest.keys {
        let key = key.as_ref().unwrap_or(&empty);
        let step = match current.remove(name) {
            None => key.create(parent, name, labels_for(key, BTreeMap::new())).map(Some),
            Some(current) => key.update(&current, labels_for(key, current.labels.clone()), owner),
        };
        match step {
            Ok(step) => steps.extend(step),
            Err(error) => errors.push(format!("{name}: {error}")),
        }
    }
    let undeclared = current.into_values().filter(|key| {
        prune && is_owned_by(&key.labels, owner) && key.destroy_time.is_none() && key.scheduled_destroy_time.is_none()
    });
    steps.extend(undeclared.map(|key| Step::Destroy(Box::new(key))));
    if errors.is_empty() { Ok(steps) } else { Err(errors) }
}

impl DeclaredKey {
    fn algorithm(&self) -> Result<Algorithm, String> {
        match self.algorithm.as_deref().map(|text| (text, parse_algorithm(text))) {
            Some((text, Algorithm::Unspecified)) => {
                Err(format!("unknown algorithm `{text}`: see `chancery key create --help`"))
            }
            Some((_, algorithm)) => Ok(algorithm),
            None => Ok(Algorithm::Aes256Gcm),
        }
    }

    fn create(&self, parent: &str, name: &str, labels: BTreeMap<String, String>) -> Result<Step, String> {
        let name = KeyName::parse(name).map_err(|error| error.to_string())?;
        if let Some(min_version) = self.min_version.filter(|min_version| *min_version != 1) {
            return Err(format!(
                "a new key has only version 1: omit `min_version: {min_version}` until that version exists"
            ));
        }
        if self.min_encryption_version.is_some_and(|minimum| minimum != 0) {
            return Err("a new key has only version 1: omit `min_encryption_version` until the key exists".to_owned());
        }
        let duration = |duration: Option<DeclaredDuration>| {
            duration.filter(|DeclaredDuration(duration)| *duration != Millis::ZERO)
        };
        Ok(Step::Create(Box::new(CreateKeyRequest {
            parent: parent.to_owned(),
            key_id: name.to_string(),
            algorithm: self.algorithm()?.into(),
            rotation_period: duration(self.rotation_period)
                .map(|DeclaredDuration(duration)| to_wire_duration(duration)),
            rotation_jitter: duration(self.rotation_jitter)
                .map(|DeclaredDuration(duration)| to_wire_duration(duration)),
            rotate_after: Some(self.rotate_after.merged_with(None)),
            usage_limit: Some(self.usage_limit.merged_with(None)),
            budget: self.budget.map(BudgetArg::to_wire),
            description: self.description.clone().unwrap_or_default(),
            labels,
            deletion_protection: self.deletion_protection.unwrap_or_default(),
            waiting_period: self.waiting_period.map(|DeclaredDuration(duration)| to_wire_duration(duration)),
            exportable: self.exportable.unwrap_or_default(),
            masking: self.masking.to_wire(),
            vault_name: self.vault_name.clone().unwrap_or_default(),
            derivation: self.derivation.map(Derivation::from).unwrap_or_default().into(),
            rotation_paused: self.rotation_paused.unwrap_or_default(),
            ..Default::default()
        })))
    }

    /// Returns the update step, or `None` if the key already matches.
    fn update(
        &self,
        current: &Key,
        labels: BTreeMap<String, String>,
        owner: Option<&str>,
    ) -> Result<Option<Step>, String> {
        if current.destroy_time.is_some() || current.scheduled_destroy_time.is_some() {
            return Err("the key is destroyed or scheduled for destruction: restore it, or use another name".to_owned());
        }
        if self.algorithm.is_some() && self.algorithm()? != current.algorithm() {
            let (actual, desired) = (algorithm_name(current.algorithm()), algorithm_name(self.algorithm()?));
            return Err(format!(
                "cannot change the algorithm from {actual} to {desired}: declare a new key with another name"
            ));
        }
        if self.exportable.is_some_and(|exportable| exportable != current.exportable) {
            let actual = if current.exportable { "exportable" } else { "not exportable" };
            return Err(format!(
                "the key was created as {actual}, which cannot be changed: declare a new key with another name"
            ));
        }
        if !self.masking.matches(current.masking.as_ref()) {
            return Err("the masking settings cannot be changed: declare a new key with another name".to_owned());
        }
        if self.derivation.is_some_and(|derivation| Derivation::from(derivation) != current.derivation()) {
            return Err("the derivation cannot be changed: declare a new key with another name".to_owned());
        }
        check_owner(&current.labels, owner)?;
        let mut changes = Changes::default();
        let duration = |wire: Option<&prost_types::Duration>| wire.map_or(Millis::ZERO, from_wire_duration);
        changes.diff_duration("rotation_period", duration(current.rotation_period.as_ref()), self.rotation_period);
        changes.diff_duration("rotation_jitter", duration(current.rotation_jitter.as_ref()), self.rotation_jitter);
        diff_limits(&mut changes, "rotate_after", current.rotate_after, &self.rotate_after);
        diff_limits(&mut changes, "usage_limit", current.usage_limit, &self.usage_limit);
        changes.diff_value("budget", BudgetArg::from_wire(current.budget), self.budget);
        changes.diff_duration("waiting_period", duration(current.waiting_period.as_ref()), self.waiting_period);
        changes.diff_value("deletion_protection", current.deletion_protection, self.deletion_protection);
        changes.diff_value("min_version", current.min_version, self.min_version);
        changes.diff_value("min_encryption_version", current.min_encryption_version, self.min_encryption_version);
        changes.diff_value("vault_name", current.vault_name.as_str(), self.vault_name.as_deref());
        changes.diff_value("rotation_paused", current.rotation_paused, self.rotation_paused);
        changes.diff_value("description", current.description.as_str(), self.description.as_deref());
        changes.diff_labels(&current.labels, &labels);
        if changes.list.is_empty() {
            return Ok(None);
        }
        let new = |new: Option<DeclaredDuration>, old: Option<prost_types::Duration>| match new {
            Some(DeclaredDuration(Millis::ZERO)) => None,
            Some(DeclaredDuration(duration)) => Some(to_wire_duration(duration)),
            None => old,
        };
        let request = UpdateKeyRequest {
            name: current.name.clone(),
            rotation_period: new(self.rotation_period, current.rotation_period),
            rotation_jitter: new(self.rotation_jitter, current.rotation_jitter),
            rotate_after: Some(self.rotate_after.merged_with(current.rotate_after)),
            usage_limit: Some(self.usage_limit.merged_with(current.usage_limit)),
            budget: self.budget.map(BudgetArg::to_wire).or(current.budget),
            description: self.description.clone().unwrap_or_else(|| current.description.clone()),
            labels,
            deletion_protection: self.deletion_protection.unwrap_or(current.deletion_protection),
            // A key always has a waiting period, so it cannot be cleared.
            waiting_period: self
                .waiting_period
                .map(|DeclaredDuration(duration)| to_wire_duration(duration))
                .or(current.waiting_period),
            min_version: self.min_version.unwrap_or(current.min_version),
            min_encryption_version: self.min_encryption_version.unwrap_or(current.min_encryption_version),
            vault_name: self.vault_name.clone().unwrap_or_else(|| current.vault_name.clone()),
            rotation_paused: self.rotation_paused.unwrap_or(current.rotation_paused),
            update_mask: Some(FieldMask { paths: changes.paths }),
            // Send the etag that was read, so a concurrent change makes the update fail.
            etag: current.etag.clone(),
            ..Default::default()
        };
        Ok(Some(Step::Update(Box::new(request), changes.list)))
    }
}

impl Limits {
    /// Returns the current limits, overridden by the declared ones.
    fn merged_with(&self, current: Option<UsageLimits>) -> UsageLimits {
        let UsageLimits { uses, bytes } = current.unwrap_or_default();
        UsageLimits { uses: self.uses.unwrap_or(uses), bytes: self.bytes.unwrap_or(bytes) }
    }
}

fn diff_limits(changes: &mut Changes, field: &str, current: Option<UsageLimits>, declared: &Limits) {
    let current = current.unwrap_or_default();
    let display = |limit: u64| if limit == 0 { "none".to_owned() } else { limit.to_string() };
    for (name, from, to) in [("uses", current.uses, declared.uses), ("bytes", current.bytes, declared.bytes)] {
        if let Some(to) = to.filter(|to| *to != from) {
            let path = format!("{field}.{name}");
            changes.add(&path, &path, display(from), display(to));
        }
    }
}

#[cfg(test)]
mod tests;
