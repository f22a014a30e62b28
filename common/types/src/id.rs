//! Numeric and binary identifiers. Random ones are generated before a command is proposed.

use serde::{Deserialize, Serialize};

/// The start of every cluster's JWT audience.
pub const AUDIENCE_PREFIX: &str = "urn:chancery:";
/// The start of every ID token's nonce that names a cluster.
pub const LOGIN_NONCE_PREFIX: &str = "chancery-";

/// A node's number, as in `nodes/{n}`. The leader assigns it, and it is never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct NodeId(pub u64);

impl std::fmt::Display for NodeId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "node-{}", self.0)
    }
}

/// A UUIDv7 chosen by the caller of a mutation (AIP-155). Retries with the same ID are idempotent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RequestId(pub [u8; 16]);

/// The bytes are not a UUIDv7. They are rejected because an audit record containing them could not be parsed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a request ID must be a version 7 UUID")]
pub struct InvalidRequestId;

impl RequestId {
    /// Parses a UUID string. Returns `None` unless it is version 7.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        Self::try_from(uuid::Uuid::try_parse(text).ok()?.into_bytes()).ok()
    }

    /// Returns the timestamp in the first 48 bits, in milliseconds since the Unix epoch (RFC 9562 §5.7).
    #[must_use]
    pub fn time(self) -> crate::Time {
        let [a, b, c, d, e, f, ..] = self.0;
        crate::Time(u64::from_be_bytes([0, 0, a, b, c, d, e, f]))
    }
}

impl TryFrom<[u8; 16]> for RequestId {
    type Error = InvalidRequestId;
    fn try_from(bytes: [u8; 16]) -> Result<Self, InvalidRequestId> {
        if uuid::Uuid::from_bytes(bytes).get_version_num() == 7 { Ok(Self(bytes)) } else { Err(InvalidRequestId) }
    }
}

impl std::fmt::Debug for RequestId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(&uuid::Uuid::from_bytes(self.0), f)
    }
}

impl std::fmt::Display for RequestId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(&uuid::Uuid::from_bytes(self.0), f)
    }
}

/// Encodes bytes as lowercase hexadecimal.
#[must_use]
pub fn to_hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
    digits.map(|digit| char::from(if digit < 10 { b'0' + digit } else { b'a' + digit - 10 })).collect()
}

macro_rules! byte_id {
    ($(#[$doc:meta])* $name:ident, $len:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub [u8; $len]);

        impl $name {
            /// Encodes the ID as lowercase hexadecimal, its only text form.
            #[must_use]
            pub fn to_hex(self) -> String {
                to_hex(&self.0)
            }

            /// Parses the ID. Returns `None` unless the text is lowercase hexadecimal of the exact length.
            #[must_use]
            pub fn from_hex(text: &str) -> Option<Self> {
                let digit = |c: u8| match c {
                    b'0'..=b'9' => Some(c - b'0'),
                    b'a'..=b'f' => Some(c - b'a' + 10),
                    _ => None,
                };
                let mut bytes = [0u8; $len];
                let pairs = text.as_bytes().chunks_exact(2);
                if !pairs.remainder().is_empty() || pairs.len() != $len {
                    return None;
                }
                for (byte, pair) in bytes.iter_mut().zip(pairs) {
                    let &[high, low] = pair else { return None };
                    *byte = digit(high)? << 4 | digit(low)?;
                }
                Some(Self(bytes))
            }
        }

        impl std::fmt::Debug for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(&self.to_hex())
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(&self.to_hex())
            }
        }
    };
}

byte_id! {
    /// Identifies a cluster. It is generated once by `init`, sent on every peer connection and stored in every data
    /// directory.
    ClusterId, 16
}
byte_id! {
    /// Identifies a key in ciphertexts. It is random, never reused and unrelated to the key's name.
    KeyId, 16
}
byte_id! {
    /// The keyed hash that stands for a data subject's ID, as in `namespaces/{ns}/subjects/{hash}`.
    SubjectHash, 16
}
byte_id! {
    /// The public part of a join token or access token, used to look up its record.
    TokenId, 16
}
byte_id! {
    /// The ID in `namespaces/{ns}/acmeKeys/{id}`: a key for ACME external account binding.
    AcmeKeyId, 16
}
byte_id! {
    /// The ID in `namespaces/{ns}/acmeAccounts/{id}`.
    AcmeAccountId, 16
}
byte_id! {
    /// Identifies an ACME order within its namespace.
    AcmeOrderId, 16
}
byte_id! {
    /// Identifies a root key. It is derived from the key but reveals nothing about it.
    RootId, 16
}
byte_id! {
    /// SHA-256 of a DER SubjectPublicKeyInfo, which identifies nodes, operators and agents.
    SpkiHash, 32
}

impl ClusterId {
    /// Returns the audience that a JWT needs to be a bearer credential for this cluster.
    #[must_use]
    pub fn audience(self) -> String {
        format!("{AUDIENCE_PREFIX}{self}")
    }
}

impl SpkiHash {
    /// Returns the start of the nonce that binds an ID token to the cluster with this key.
    #[must_use]
    pub fn login_nonce_prefix(self) -> String {
        format!("{LOGIN_NONCE_PREFIX}{:.32}-", self.to_hex())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn from_hex_requires_canonical_form() {
        let id = KeyId([0xab; 16]);
        assert_eq!(KeyId::from_hex(&id.to_hex()), Some(id));
        for wrong in ["", "ab", &"AB".repeat(16), &"ab".repeat(17), &"g0".repeat(16), &"abc".repeat(11)] {
            assert_eq!(KeyId::from_hex(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn request_ids_are_uuid_v7_with_timestamp() {
        let id = RequestId::parse("01976e2f-2c00-7abc-8def-0123456789ab").expect("valid UUIDv7");
        assert_eq!(id.time(), crate::Time(0x0197_6e2f_2c00));
        assert_eq!(RequestId::parse("550e8400-e29b-41d4-a716-446655440000"), None);
        assert_eq!(RequestId::parse("nonsense"), None);
        assert_eq!((RequestId::try_from(id.0), RequestId::try_from([9; 16])), (Ok(id), Err(InvalidRequestId)));
    }
}
