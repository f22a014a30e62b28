//! Declarative manifests for `key apply` and `entry apply`. Omitted fields keep their current values, and applying the
//! same manifest again changes nothing.

pub mod entries;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Deserializer, Serialize, de::Error as _};
use types::Millis;

use crate::input::values::parse_duration;

/// Label that records which manifest owner manages a resource.
pub const OWNER_LABEL: &str = "managed-by";

/// A field whose current value differs from the declared one.
#[derive(Serialize, PartialEq, Eq, Debug)]
pub struct Change {
    /// The field's name in the manifest.
    pub field: String,
    /// The current value.
    pub from: String,
    /// The declared value.
    pub to: String,
}

/// The differences for one resource, as update mask paths and as a list for display.
#[derive(Default)]
pub struct Changes {
    /// The paths of the update mask.
    pub paths: Vec<String>,
    /// The changes to display.
    pub list: Vec<Change>,
}

impl Changes {
    /// Records a change of `field`, which the update mask names `path`.
    pub fn add(&mut self, path: &str, field: &str, from: String, to: String) {
        if !self.paths.iter().any(|known| known == path) {
            self.paths.push(path.to_owned());
        }
        self.list.push(Change { field: field.to_owned(), from, to });
    }

    /// Records a change if a value is declared and differs.
    pub fn diff_value<T: Copy + PartialEq + ToString>(&mut self, field: &str, from: T, to: Option<T>) {
        if let Some(to) = to.filter(|to| *to != from) {
            self.add(field, field, from.to_string(), to.to_string());
        }
    }

    /// Records a change if a duration is declared and differs.
    pub fn diff_duration(&mut self, field: &str, from: Millis, to: Option<DeclaredDuration>) {
        let display = |value: Millis| if value == Millis::ZERO { "none".to_owned() } else { value.to_string() };
        if let Some(DeclaredDuration(to)) = to.filter(|DeclaredDuration(to)| *to != from) {
            self.add(field, field, display(from), display(to));
        }
    }

    /// Records a change for each label that differs.
    pub fn diff_labels(&mut self, current: &BTreeMap<String, String>, desired: &BTreeMap<String, String>) {
        let names: BTreeSet<_> = current.keys().chain(desired.keys()).collect();
        for name in names.into_iter().filter(|name| current.get(*name) != desired.get(*name)) {
            let display =
                |labels: &BTreeMap<String, String>| labels.get(name).cloned().unwrap_or_else(|| "none".to_owned());
            self.add("labels", &format!("labels.{name}"), display(current), display(desired));
        }
    }
}

/// A duration such as `90d`. The value `none` becomes zero.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DeclaredDuration(pub Millis);

impl<'de> Deserialize<'de> for DeclaredDuration {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        if text == "none" {
            return Ok(Self(Millis::ZERO));
        }
        parse_duration(&text).map(Self).map_err(D::Error::custom)
    }
}

/// Returns the labels that a resource should have: the declared labels, or the current ones if none are declared, plus
/// the owner label. A manifest without an owner keeps the existing owner label.
pub fn desired_labels(
    declared: Option<&BTreeMap<String, String>>,
    current: BTreeMap<String, String>,
    owner: Option<&str>,
) -> BTreeMap<String, String> {
    let current_owner = current.get(OWNER_LABEL).map(|owner| (OWNER_LABEL.to_owned(), owner.clone()));
    let owner = owner.map(|owner| (OWNER_LABEL.to_owned(), owner.to_owned()));
    current_owner.into_iter().chain(declared.cloned().unwrap_or(current)).chain(owner).collect()
}

/// Returns true if the labels name `owner` as the resource's owner. Always false if there is no owner.
pub fn is_owned_by(labels: &BTreeMap<String, String>, owner: Option<&str>) -> bool {
    owner.is_some() && labels.get(OWNER_LABEL).map(String::as_str) == owner
}

/// Fails if the resource belongs to a different owner, so that one manifest cannot take over another's resources.
pub fn check_owner(labels: &BTreeMap<String, String>, owner: Option<&str>) -> Result<(), String> {
    match labels.get(OWNER_LABEL).filter(|other| owner.is_some_and(|owner| owner != other.as_str())) {
        None => Ok(()),
        Some(other) => Err(format!(
            "managed by another owner, `{other}`: remove the `{OWNER_LABEL}` label to manage it from this file"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_manifest_with_owner_sets_owner_label() {
        let labels = |pairs: &[(&str, &str)]| -> BTreeMap<String, String> {
            pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
        };
        let (current, declared) = (labels(&[(OWNER_LABEL, "team-pay"), ("env", "test")]), labels(&[("env", "prod")]));
        assert_eq!(
            desired_labels(Some(&declared), current.clone(), None),
            labels(&[(OWNER_LABEL, "team-pay"), ("env", "prod")])
        );
        assert_eq!(
            desired_labels(Some(&declared), labels(&[]), Some("us")),
            labels(&[(OWNER_LABEL, "us"), ("env", "prod")])
        );
        assert_eq!(desired_labels(None, current.clone(), None), current);
    }
}
