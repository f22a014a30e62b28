//! Labels of keys and registration entries. Filters, role grants and policies select by them. They are not secret.

use std::collections::BTreeMap;

use crate::limits::{LABEL_BYTES_MAX, LABELS_MAX};
use crate::{Reason, Refusal};
use serde::{Deserialize, Serialize};

/// Key-value pairs, sorted by key. [`Labels::new`] validates them. Deserialization does not, so call [`Labels::check`]
/// on stored or proposed values.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Labels(BTreeMap<String, String>);

impl Labels {
    /// Creates validated labels from key-value pairs.
    ///
    /// # Errors
    /// Fails in the same cases as [`Labels::check`].
    pub fn new<K: Into<String>, V: Into<String>>(pairs: impl IntoIterator<Item = (K, V)>) -> Result<Self, Refusal> {
        let labels = Self(pairs.into_iter().map(|(key, value)| (key.into(), value.into())).collect());
        labels.check()?;
        Ok(labels)
    }

    /// Validates the labels.
    ///
    /// # Errors
    /// Returns `LimitExceeded` for more than 64 labels. Returns `InvalidArgument` unless each key and value consists of
    /// at most 63 lowercase letters, digits, `-` and `_`, and each key starts with a letter.
    pub fn check(&self) -> Result<(), Refusal> {
        if self.0.len() > LABELS_MAX {
            return Err(Refusal::new(Reason::LimitExceeded, format!("too many labels: the limit is {LABELS_MAX}")));
        }
        let is_valid_text = |text: &str| {
            let is_allowed =
                |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'_');
            text.len() <= LABEL_BYTES_MAX && text.bytes().all(is_allowed)
        };
        for (key, value) in &self.0 {
            if !is_valid_text(key)
                || !key.starts_with(|first: char| first.is_ascii_lowercase())
                || !is_valid_text(value)
            {
                let excerpt: String = format!("{key}={value}").chars().take(80).collect();
                let message = format!(
                    "invalid label `{excerpt}`: the key and value may each have at most {LABEL_BYTES_MAX} lowercase letters, digits, `-` and `_`, and the key must start with a letter"
                );
                return Err(Refusal::new(Reason::InvalidArgument, message));
            }
        }
        Ok(())
    }

    /// Iterates over the pairs, sorted by key.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(key, value)| (key.as_str(), value.as_str()))
    }

    /// Returns whether these labels include every pair of `selector`.
    #[must_use]
    pub fn matches(&self, selector: &Self) -> bool {
        selector.0.iter().all(|(key, value)| self.0.get(key) == Some(value))
    }

    /// Returns the number of labels.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether there are no labels.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_label_syntax_and_count() {
        let reason = |key: &str, value: &str| Labels::new([(key, value)]).map(drop).map_err(|refusal| refusal.reason);
        let long = "a".repeat(LABEL_BYTES_MAX);
        for (key, value) in [("team", "payments"), ("t", ""), ("cost_centre-7", "42"), (&long, &long)] {
            assert_eq!(reason(key, value), Ok(()), "{key}={value}");
        }
        let longer = "a".repeat(LABEL_BYTES_MAX + 1);
        for (key, value) in [
            ("", "x"),
            ("7", "x"),
            ("-a", "x"),
            ("Team", "x"),
            ("a b", "x"),
            ("a", "X"),
            ("é", "x"),
            (&longer, "x"),
            ("a", &longer),
        ] {
            assert_eq!(reason(key, value), Err(Reason::InvalidArgument), "{key}={value}");
        }
        let many = (0..=LABELS_MAX).map(|n| (format!("k{n}"), "v"));
        assert_eq!(Labels::new(many.clone().take(LABELS_MAX)).map(|labels| labels.len()), Ok(LABELS_MAX));
        assert_eq!(Labels::new(many).expect_err("one label over the limit").reason, Reason::LimitExceeded);
    }
}
