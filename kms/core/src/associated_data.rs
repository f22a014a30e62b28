//! The data that a ciphertext is bound to in addition to its header: namespace, encryption context and AAD. Their
//! encoding is called B, and its digest D, in `docs/spec/ciphertext.md`.

use crypto::hash::Sha512;
use types::{NamespaceName, Refusal};

use crate::limits::{AAD_BYTES_MAX, CONTEXT_BYTES_MAX};
use crate::{EncryptionContext, refusals};

/// A namespace, encryption context and additional authenticated data (AAD), validated against the size limits.
#[derive(Clone, Copy, Debug)]
pub struct Binding<'a> {
    namespace: &'a NamespaceName,
    context: &'a EncryptionContext,
    aad: &'a [u8],
}

impl<'a> Binding<'a> {
    /// Creates a binding. Pass an empty slice if there is no AAD.
    ///
    /// # Errors
    /// Returns `LimitExceeded` if the context is longer than 64 KiB, or the AAD than 16 KiB.
    pub fn new(namespace: &'a NamespaceName, context: &'a EncryptionContext, aad: &'a [u8]) -> Result<Self, Refusal> {
        context.check_size(CONTEXT_BYTES_MAX)?;
        if aad.len() > AAD_BYTES_MAX {
            return Err(refusals::too_long("the additional authenticated data", AAD_BYTES_MAX));
        }
        Ok(Self { namespace, context, aad })
    }

    /// Returns the digest D for a unary ciphertext or a stream.
    pub(crate) fn digest(&self) -> [u8; 64] {
        let mut hash = Sha512::new();
        self.encode(&mut |bytes| hash.update(bytes));
        hash.finish()
    }

    /// Passes the encoding B to `write`, in parts. Length prefixes give each binding a different encoding.
    pub(crate) fn encode(&self, write: &mut impl FnMut(&[u8])) {
        let Self { namespace, context, aad } = self;
        write_length_prefixed(write, namespace.as_str().as_bytes());
        write(&len_u32(context.iter().map(|(key, value)| 8 + key.len() + value.len()).sum()));
        for (key, value) in context.iter() {
            write_length_prefixed(write, key.as_bytes());
            write_length_prefixed(write, value.as_bytes());
        }
        write_length_prefixed(write, aad);
    }
}

fn write_length_prefixed(write: &mut impl FnMut(&[u8]), bytes: &[u8]) {
    write(&len_u32(bytes.len()));
    write(bytes);
}

/// Encodes a length as a big-endian `u32`. The limits in `limits.rs` keep all lengths far below 2^32.
fn len_u32(len: usize) -> [u8; 4] {
    u32::try_from(len).unwrap_or(u32::MAX).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn digest(ns: &str, pairs: &[(String, String)], aad: &[u8]) -> [u8; 64] {
        let context = EncryptionContext::new(pairs.iter().cloned()).expect("valid context");
        Binding::new(&NamespaceName::parse(ns).expect("valid namespace name"), &context, aad)
            .expect("valid binding")
            .digest()
    }

    #[test]
    fn lengths_are_limited() {
        let ns = NamespaceName::default_namespace();
        let context = EncryptionContext::EMPTY;
        assert!(Binding::new(&ns, &context, &vec![0; AAD_BYTES_MAX]).is_ok());
        assert!(Binding::new(&ns, &context, &vec![0; AAD_BYTES_MAX + 1]).is_err());
        for (key, is_allowed) in [("a", true), ("ab", false)] {
            let context = EncryptionContext::new([(key, "x".repeat(CONTEXT_BYTES_MAX - 1))]).expect("valid context");
            assert_eq!(Binding::new(&ns, &context, &[]).is_ok(), is_allowed);
        }
    }

    #[test]
    fn digest_encoding_is_unambiguous() {
        let pair = |k: &str, v: &str| (k.to_owned(), v.to_owned());
        let digests = [
            digest("ab", &[], b""),
            digest("a", &[], b"b"),
            digest("ab", &[pair("a", "")], b""),
            digest("ab", &[pair("a", "b")], b""),
            digest("ab", &[pair("ab", "")], b""),
            digest("ab", &[pair("a", ""), pair("b", "")], b""),
            digest("ab", &[], b"\0\0\0\0"),
            digest("ab", &[], b"a"),
        ];
        for (index, value) in digests.iter().enumerate() {
            assert!(!digests[index + 1..].contains(value), "{index}");
        }
    }

    proptest! {
        #[test]
        fn digest_ignores_context_order(
            map in prop::collection::btree_map("[a-zé]{1,4}", ".{0,4}", 0..6), aad: Vec<u8>,
        ) {
            let pairs: Vec<_> = map.into_iter().collect();
            let reversed: Vec<_> = pairs.iter().rev().cloned().collect();
            prop_assert_eq!(digest("ns", &pairs, &aad), digest("ns", &reversed, &aad));
        }
    }
}
