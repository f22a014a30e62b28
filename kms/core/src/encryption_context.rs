//! The encryption context: non-secret key-value pairs that are not stored in the ciphertext but are required to decrypt
//! it.

use std::collections::{BTreeMap, btree_map::Entry};

use types::Refusal;

use crate::limits::{CONTEXT_PAIRS_MAX, VAULT_MESSAGE_BYTES_MAX};
use crate::refusals;

/// Validated key-value pairs with unique keys, sorted bytewise by key. No Unicode normalization is applied.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EncryptionContext(BTreeMap<String, String>);

impl EncryptionContext {
    /// The empty context, which is equivalent to omitting the context.
    pub const EMPTY: Self = Self(BTreeMap::new());

    /// Validates and sorts the pairs.
    ///
    /// # Errors
    /// Returns `InvalidArgument` for an empty or duplicate key, and `LimitExceeded` if there are too many pairs, or
    /// they are too long for any key. [`crate::Binding`] has a lower limit.
    pub fn new<K: Into<String>, V: Into<String>>(pairs: impl IntoIterator<Item = (K, V)>) -> Result<Self, Refusal> {
        let mut map = BTreeMap::new();
        for (key, value) in pairs {
            let key = key.into();
            let value = value.into();
            if key.is_empty() {
                return Err(Refusal::invalid("an encryption context key is empty"));
            }
            match map.entry(key) {
                Entry::Vacant(vacant) => vacant.insert(value),
                Entry::Occupied(occupied) => {
                    let message = format!("duplicate encryption context key `{}`", occupied.key());
                    return Err(Refusal::invalid(message));
                }
            };
            if map.len() > CONTEXT_PAIRS_MAX {
                let message = format!("the encryption context has more than {CONTEXT_PAIRS_MAX} pairs");
                return Err(Refusal::new(types::Reason::LimitExceeded, message));
            }
        }
        let context = Self(map);
        context.check_size(VAULT_MESSAGE_BYTES_MAX).map(|()| context)
    }

    /// Checks that the keys and values together have at most `bytes_max` bytes.
    pub(crate) fn check_size(&self, bytes_max: usize) -> Result<(), Refusal> {
        let bytes: usize = self.iter().map(|(key, value)| key.len() + value.len()).sum();
        if bytes > bytes_max { Err(refusals::too_long("the encryption context", bytes_max)) } else { Ok(()) }
    }

    /// Iterates over the pairs in key order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(key, value)| (key.as_str(), value.as_str()))
    }

    /// Returns whether the context has no pairs.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use types::Reason;

    use super::*;

    #[track_caller]
    fn check(pairs: &[(&str, &str)], expected: Result<&[(&str, &str)], Reason>) {
        let context = EncryptionContext::new(pairs.iter().copied());
        let actual = context.as_ref().map(|c| c.iter().collect::<Vec<_>>()).map_err(|refusal| refusal.reason);
        assert_eq!(actual.as_deref().map_err(|reason| *reason), expected);
    }

    #[test]
    fn pairs_are_sorted_bytewise_and_unique() {
        check(&[], Ok(&[]));
        check(&[("b", "1"), ("a", ""), ("B", "2"), ("ä", "3")], Ok(&[("B", "2"), ("a", ""), ("b", "1"), ("ä", "3")]));
        check(&[("a", "1"), ("a", "1")], Err(Reason::InvalidArgument));
        check(&[("", "1")], Err(Reason::InvalidArgument));
        // Composed and decomposed forms are distinct keys, because there is no Unicode normalization.
        check(&[("\u{e9}", "1"), ("e\u{301}", "2")], Ok(&[("e\u{301}", "2"), ("\u{e9}", "1")]));
    }

    #[test]
    fn pair_count_and_length_are_limited() {
        let long = "x".repeat(VAULT_MESSAGE_BYTES_MAX / 2);
        check(&[(&long, &long)], Ok(&[(&long, &long)]));
        check(&[(&long, &long), ("a", "")], Err(Reason::LimitExceeded));
        let with_pairs = |n: usize| EncryptionContext::new((0..n).map(|i| (format!("{i}"), "")));
        assert!(with_pairs(CONTEXT_PAIRS_MAX).is_ok());
        assert_eq!(with_pairs(CONTEXT_PAIRS_MAX + 1).expect_err("too many pairs").reason, Reason::LimitExceeded);
    }
}
