//! The settings of a resource, in the form in which audit records show their changes (docs/spec/audit.md §2.3).

use std::fmt::Display;

use audit::{Detail, Text};
use types::Labels;

use super::context::hex;
use crate::limits::AUDIT_TEXT_BYTES_MAX;

/// Named values, none of them secret. Unset and empty values are left out, and a resource that does not exist has none.
#[derive(Default)]
pub(crate) struct Values(pub(super) Detail);

impl Values {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    pub(crate) fn count(self, name: &'static str, count: impl Into<Option<u64>>) -> Self {
        match count.into() {
            Some(count) => Self(self.0.count(name, count)),
            None => self,
        }
    }

    /// Adds text. Text that a record cannot hold exactly ends in its hash, so that every change to it is visible.
    pub(crate) fn text(self, name: &'static str, text: &str) -> Self {
        if text.is_empty() {
            return self;
        }
        if Text::parse(text).is_ok() {
            return Self(self.0.text(name, text));
        }
        let hash = format!("~sha256:{}", sha256(text.as_bytes()));
        let start: String = text.chars().take(AUDIT_TEXT_BYTES_MAX.saturating_sub(hash.len())).collect();
        Self(self.0.text(name, &format!("{start}{hash}")))
    }

    /// Adds items separated by spaces. An `Option` is a list of at most one item.
    pub(crate) fn list(self, name: &'static str, items: impl IntoIterator<Item: Display>) -> Self {
        self.text(name, &items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(" "))
    }

    pub(crate) fn flag(self, name: &'static str, is_on: bool) -> Self {
        self.text(name, if is_on { "on" } else { "off" })
    }

    /// Adds labels. A space in one is written `%20`, so that different labels never look the same.
    pub(crate) fn labels(self, labels: &Labels) -> Self {
        let mut labels: Vec<String> =
            labels.iter().map(|(name, value)| format!("{name}={value}").replace(' ', "%20")).collect();
        // The detector reads this label, so it comes first, where a long list cannot cut it off.
        labels.sort_by_key(|label| label != "sensitive=true");
        self.list("labels", labels)
    }

    /// Adds the SHA-256 of a public document.
    pub(crate) fn digest(self, name: &'static str, document: &[u8]) -> Self {
        self.list(name, (!document.is_empty()).then(|| sha256(document)))
    }
}

fn sha256(bytes: &[u8]) -> String {
    hex(&crypto::hash::sha256(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_labels_cannot_cut_off_the_sensitive_one() {
        let padding = (0..9).map(|n| (format!("a{n}"), "x".repeat(250)));
        let labels = Labels::new(padding.chain([("sensitive".to_owned(), "true".to_owned())])).expect("valid labels");
        assert!(format!("{:?}", Values::new().labels(&labels).0).contains("sensitive=true a0="));
    }

    #[test]
    fn texts_that_are_truncated_or_sanitized_stay_distinct() {
        let long = "x".repeat(AUDIT_TEXT_BYTES_MAX);
        for (old, new) in [(format!("{long}a"), format!("{long}b")), ("é".to_owned(), "è".to_owned())] {
            assert_ne!(Values::new().text("hint", &old).0, Values::new().text("hint", &new).0);
        }
    }
}
