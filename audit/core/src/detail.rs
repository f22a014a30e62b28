//! Named, action-specific fields of an audit record. No field can hold raw bytes, which keeps secrets out of the log
//! (invariant 1).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use types::limits::{AUDIT_DETAIL_FIELDS_MAX, AUDIT_LEAF_BYTES_MAX, AUDIT_TEXT_BYTES_MAX};

use crate::Text;

/// The value of one detail field.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DetailValue {
    /// A number, such as a key version, an item count or a size in bytes.
    Count(u64),
    /// Text that readers of the log may see, such as a state, a serial number or a SPIFFE ID.
    Text(Text),
    /// SHA-256 of a public or high-entropy value, such as a certificate. Use [`DetailValue::Hmac`] for guessable
    /// values.
    Digest([u8; 32]),
    /// HMAC-SHA-256 of a sensitive value under a key that the log's readers do not have.
    Hmac([u8; 32]),
}

/// The detail fields of one record, by name. Holds at most [`AUDIT_DETAIL_FIELDS_MAX`] fields, plus a count of omitted
/// ones.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(try_from = "BTreeMap<Text, DetailValue>", into = "BTreeMap<Text, DetailValue>")]
pub struct Detail(BTreeMap<Text, DetailValue>);

/// The detail has too many fields, or a field name is too long.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "an audit record may have at most {AUDIT_DETAIL_FIELDS_MAX} detail fields, with names of at most {NAME_BYTES_MAX} bytes"
)]
pub struct DetailError;

/// Name of the field that counts the fields that did not fit.
const OMITTED_FIELD: &str = "omitted";
/// The fields that say who asked for a call and who allowed it, and those by which the detector recognizes a harmful
/// change. In a full record, each displaces the last other field.
const KEPT_FIELDS: &[&str] = &[
    "approval",
    "approved_by",
    "caller_certificate",
    "deployer",
    "forced",
    "label_removed",
    "new_labels",
    "old_deletion_protection",
    "old_vault_name",
    "policy",
    "requested_by",
    "sensitive",
    "weakened",
];
/// Maximum length of a field name.
const NAME_BYTES_MAX: usize = 64;
/// Worst-case leaf size: all detail fields and the record's three other texts at maximum length, plus JSON overhead.
const WORST_CASE_LEAF_BYTES: usize =
    (AUDIT_DETAIL_FIELDS_MAX + 1) * (NAME_BYTES_MAX + AUDIT_TEXT_BYTES_MAX + 16) + 3 * AUDIT_TEXT_BYTES_MAX + 1_024;
const _: () = assert!(WORST_CASE_LEAF_BYTES < AUDIT_LEAF_BYTES_MAX);

impl Detail {
    /// Creates an empty detail.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets a field, replacing any previous value. If the field limit is reached, a new field is only counted as
    /// omitted, unless it says who allowed the call or marks a harmful change.
    ///
    /// `name` is a literal in the code, never client input: snake case, at most 64 bytes.
    #[must_use]
    pub fn with(self, name: &'static str, value: DetailValue) -> Self {
        self.insert(name, value)
    }

    /// Adds `old_{name}` and `new_{name}` for each field that differs between `old` and `new`. A field that one of them
    /// lacks is omitted on that side.
    #[must_use]
    pub fn changes(mut self, old: &Self, new: &Self) -> Self {
        for (prefix, side, other) in [("new", new, old), ("old", old, new)] {
            for (name, value) in side.iter().filter(|(name, value)| other.0.get(*name) != Some(*value)) {
                self = self.insert(&format!("{prefix}_{name}"), value.clone());
            }
        }
        self
    }

    /// Adds the fields of `other`, replacing those with the same name.
    #[must_use]
    pub fn merge(self, other: &Self) -> Self {
        other.iter().fold(self, |detail, (name, value)| detail.insert_text(name.clone(), value.clone()))
    }

    /// Returns whether there are no fields.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn insert(self, name: &str, value: DetailValue) -> Self {
        self.insert_text(Text::sanitize(name.get(..NAME_BYTES_MAX).unwrap_or(name)), value)
    }

    fn insert_text(mut self, name: Text, value: DetailValue) -> Self {
        let field_count = self.0.keys().filter(|name| name.as_str() != OMITTED_FIELD).count();
        if self.0.contains_key(&name) || field_count < AUDIT_DETAIL_FIELDS_MAX {
            self.0.insert(name, value);
        } else {
            let can_go = |name: &&Text| name.as_str() != OMITTED_FIELD && !KEPT_FIELDS.contains(&name.as_str());
            if KEPT_FIELDS.contains(&name.as_str())
                && let Some(displaced) = self.0.keys().rfind(can_go).cloned()
            {
                self.0.remove(&displaced);
                self.0.insert(name, value);
            }
            let count = self.0.entry(Text::sanitize(OMITTED_FIELD)).or_insert(DetailValue::Count(0));
            if let DetailValue::Count(count) = count {
                *count = count.saturating_add(1);
            }
        }
        self
    }

    /// Adds a number.
    #[must_use]
    pub fn count(self, name: &'static str, count: u64) -> Self {
        self.with(name, DetailValue::Count(count))
    }

    /// Adds non-secret text, sanitized and truncated by [`Text::sanitize`].
    #[must_use]
    pub fn text(self, name: &'static str, text: &str) -> Self {
        self.with(name, DetailValue::Text(Text::sanitize(text)))
    }

    /// Adds text that may exceed the limit of one field by splitting it across `names`. Only the last field is
    /// truncated.
    #[must_use]
    pub fn long_text(self, names: &[&'static str], text: &str) -> Self {
        // Sanitizing turns each character into one byte, so split by characters.
        let parts = text.char_indices().nth(AUDIT_TEXT_BYTES_MAX).map(|(at, _)| text.split_at(at));
        match (names, parts) {
            ([], _) => self,
            ([name], _) | ([name, ..], None) => self.text(name, text),
            ([name, others @ ..], Some((part, rest))) => self.text(name, part).long_text(others, rest),
        }
    }

    /// Returns the value of the named field.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&DetailValue> {
        self.0.get(&Text::parse(name).ok()?)
    }

    /// Iterates over the fields, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&Text, &DetailValue)> {
        self.0.iter()
    }
}

impl TryFrom<BTreeMap<Text, DetailValue>> for Detail {
    type Error = DetailError;
    fn try_from(fields: BTreeMap<Text, DetailValue>) -> Result<Self, DetailError> {
        let field_count = fields.keys().filter(|name| name.as_str() != OMITTED_FIELD).count();
        let names_valid = fields.keys().all(|name| name.as_str().len() <= NAME_BYTES_MAX);
        (field_count <= AUDIT_DETAIL_FIELDS_MAX && names_valid).then_some(Self(fields)).ok_or(DetailError)
    }
}

impl From<Detail> for BTreeMap<Text, DetailValue> {
    fn from(detail: Detail) -> Self {
        detail.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_omit_equal_fields() {
        let old = Detail::new().count("same", 1).count("changed", 2).count("cleared", 3);
        let new = Detail::new().count("same", 1).count("changed", 4).count("set", 5);
        let expected = Detail::new().count("old_changed", 2).count("new_changed", 4);
        assert_eq!(Detail::new().changes(&old, &new), expected.count("old_cleared", 3).count("new_set", 5));
    }

    #[test]
    fn long_text_continues_in_next_field() {
        let split = |text: &str| Detail::new().long_text(&["to", "to_02"], text);
        let long = "é".repeat(AUDIT_TEXT_BYTES_MAX);
        let shown = "?".repeat(AUDIT_TEXT_BYTES_MAX);
        assert_eq!(split(&long), Detail::new().text("to", &shown));
        assert_eq!(split(&format!("{long} vault")), split(&long).text("to_02", " vault"));
        assert_eq!(split(&long.repeat(3)), split(&long).text("to_02", &format!("{}~", &shown[1..])));
    }

    #[test]
    fn fields_over_limit_are_counted_as_omitted() {
        let names: Vec<&'static str> = (0..AUDIT_DETAIL_FIELDS_MAX + 3)
            .map(|i| -> &'static str { Box::leak(format!("fact_{i:02}").into_boxed_str()) })
            .collect();
        let mut detail = Detail::new();
        for name in &names {
            detail = detail.count(name, 1);
        }
        assert_eq!(detail.iter().count(), AUDIT_DETAIL_FIELDS_MAX + 1);
        assert_eq!(detail.get("omitted"), Some(&DetailValue::Count(3)));
        let replaced = detail.clone().text("fact_00", "again");
        assert_eq!(replaced.get("fact_00"), Some(&DetailValue::Text(Text::sanitize("again"))));
        assert_eq!(replaced.get("omitted"), Some(&DetailValue::Count(3)));
        let allowed = detail.count("policy", 1).count("approval", 1).count("approved_by", 1).count("weakened", 1);
        assert!(["policy", "approval", "approved_by", "weakened"].iter().all(|name| allowed.get(name).is_some()));
        assert_eq!(allowed.iter().count(), AUDIT_DETAIL_FIELDS_MAX + 1);
        assert_eq!(allowed.get("omitted"), Some(&DetailValue::Count(7)));
    }

    #[test]
    fn deserialization_enforces_limits() {
        let facts = |n: usize| {
            (0..n).map(|i| (Text::sanitize(&format!("f{i}")), DetailValue::Count(0))).collect::<BTreeMap<_, _>>()
        };
        assert!(Detail::try_from(facts(AUDIT_DETAIL_FIELDS_MAX)).is_ok());
        assert_eq!(Detail::try_from(facts(AUDIT_DETAIL_FIELDS_MAX + 1)), Err(DetailError));
        let long = BTreeMap::from([(Text::sanitize(&"n".repeat(65)), DetailValue::Count(0))]);
        assert_eq!(Detail::try_from(long), Err(DetailError));
    }
}
