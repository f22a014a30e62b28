//! The encoding of log entries, rows and replies: MessagePack with field and variant names.
//!
//! `docs/spec/compatibility.md` explains how to change a stored type.
//!
//! [`encode`] and [`decode`] are generic, so each crate that calls them compiles its own copy of the code for the type
//! and everything in it. For log entries and replies, call the functions that name the type, such as
//! [`decode_proposal`]. They are compiled once, in this crate.

mod reader;

use rmp_serde::config::BytesMode;
use serde::Serialize;
use serde::de::DeserializeOwned;
use types::Refusal;

use self::reader::Reader;
use crate::model::{Command, IdempotencyKey, Proposal, Reply};

/// Initial buffer capacity, large enough for most values to be encoded without reallocating.
const CAPACITY: usize = 512;

/// The marker of an array of two elements.
const PAIR: u8 = rmp::Marker::FixArray(2).to_u8();

/// An error from [`decode`].
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DecodeError {
    /// The input is malformed, or has an unknown variant or an invalid value.
    #[error("{0}")]
    Invalid(String),
    /// The decoded value does not encode to the same bytes, so decoding lost information.
    #[error("it has a field that this build does not know, or is not canonically encoded")]
    Lossy,
}

/// The format of the rows in a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RowFormat {
    /// What this build writes.
    Current,
    /// What 0.2.0 wrote. It has one number for each moment or deadline, and fields that no longer exist.
    Release020,
}

/// Encodes a value. Equal values have equal encodings.
#[must_use]
pub fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(CAPACITY);
    value.encode_into(&mut bytes);
    bytes
}

/// Decodes the output of [`encode`].
///
/// # Errors
/// Fails unless `bytes` is exactly the encoding of the result. Unknown fields and trailing bytes are errors, because a
/// node that ignored them would diverge from the nodes that understand them.
pub fn decode<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let value = Reader::read(bytes)?;
    if encode(&value) == bytes { Ok(value) } else { Err(DecodeError::Lossy) }
}

/// Defines non-generic versions of [`encode`] and [`decode`]. They are never inlined into another crate.
macro_rules! entry_points {
    ($($encode:ident, $decode:ident: $value:ty;)*) => {$(
        #[doc = concat!("Calls [`encode`] for `", stringify!($value), "`.")]
        #[must_use]
        #[inline(never)]
        pub fn $encode(value: &$value) -> Vec<u8> {
            encode(value)
        }

        #[doc = concat!("Calls [`decode`] for `", stringify!($value), "`.")]
        ///
        /// # Errors
        /// Returns the errors of [`decode`].
        #[inline(never)]
        pub fn $decode(bytes: &[u8]) -> Result<$value, DecodeError> {
            decode(bytes)
        }
    )*};
}

entry_points! {
    encode_proposal, decode_proposal: Proposal;
    encode_command, decode_command: Command;
    encode_reply, decode_reply: Result<Reply, Refusal>;
    encode_idempotency_key, decode_idempotency_key: IdempotencyKey;
}

/// A stored value. Unlike `Serialize`, this can be a trait object.
pub(crate) trait Encode {
    /// Appends the encoding of the value to `bytes`.
    fn encode_into(&self, bytes: &mut Vec<u8>);
}

impl<T: Serialize> Encode for T {
    fn encode_into(&self, bytes: &mut Vec<u8>) {
        // `ForceAll` writes `Vec<u8>` and `[u8; N]` as byte strings instead of integer arrays.
        let mut serializer = rmp_serde::Serializer::new(bytes).with_struct_map().with_bytes(BytesMode::ForceAll);
        let result = self.serialize(&mut serializer);
        // Writing to a vector cannot fail, and no stored type has a `Serialize` implementation that can.
        debug_assert!(result.is_ok(), "cannot encode a stored value: {result:?}");
    }
}

/// Encodes a row for snapshots and hashing: the table number, then the pair of key and row.
pub(super) fn encode_row(table: u8, key: &dyn Encode, row: &dyn Encode) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(CAPACITY);
    bytes.push(table);
    encode_pair(&mut bytes, key, row);
    bytes
}

/// Decodes the output of [`encode_row`] that follows the table number, as strictly as [`decode`]. A row of an earlier
/// format is converted.
pub(super) fn decode_row<K, V>(bytes: &[u8], format: RowFormat) -> Result<(K, V), DecodeError>
where
    K: Serialize + DeserializeOwned,
    V: Serialize + DeserializeOwned,
{
    let (key, row) = Reader::read(bytes)?;
    if format == RowFormat::Current {
        check_pair(bytes, &key, &row)?;
    }
    Ok((key, row))
}

fn check_pair(bytes: &[u8], key: &dyn Encode, row: &dyn Encode) -> Result<(), DecodeError> {
    let mut encoded = Vec::with_capacity(bytes.len());
    encode_pair(&mut encoded, key, row);
    if encoded == bytes { Ok(()) } else { Err(DecodeError::Lossy) }
}

fn encode_pair(bytes: &mut Vec<u8>, key: &dyn Encode, row: &dyn Encode) {
    bytes.push(PAIR);
    key.encode_into(bytes);
    row.encode_into(bytes);
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(PartialEq, Debug, Serialize, Deserialize)]
    enum Old {
        Put { id: u32 },
    }

    #[derive(PartialEq, Debug, Serialize, Deserialize)]
    enum New {
        Clear,
        Put {
            id: u32,
            #[serde(default, skip_serializing_if = "Option::is_none")]
            note: Option<String>,
        },
    }

    #[test]
    fn unset_new_field_keeps_the_encoding() {
        let old = Old::Put { id: 7 };
        let new = New::Put { id: 7, note: None };
        assert_eq!(encode(&old), encode(&new));
        assert_eq!(decode(&encode(&old)), Ok(new));
    }

    #[test]
    fn refusal_is_stored_with_or_without_a_cause() {
        let plain = Refusal::new(types::Reason::NotFound, "no");
        assert_eq!(decode_reply(b"\x81\xa3Err\x82\xa6reason\xa8NotFound\xa7message\xa2no"), Ok(Err(plain.clone())));
        for cause in ["NOT_FOUND:key", "ETAG_MISMATCH", "ACME:badCSR", &format!("ACME_KEY_IN_USE:{}", "ab".repeat(16))]
        {
            let reply = Err(plain.clone().with_cause(types::Cause::parse(cause).expect("valid cause")));
            assert_eq!(decode_reply(&encode_reply(&reply)), Ok(reply));
        }
    }

    #[test]
    fn unknown_fields_and_variants_are_rejected() {
        let with_note = encode(&New::Put { id: 7, note: Some("x".to_owned()) });
        assert_eq!(decode::<Old>(&with_note), Err(DecodeError::Lossy));
        let error = decode::<Old>(&encode(&New::Clear)).expect_err("unknown variant");
        assert!(error.to_string().contains("Clear"), "{error}");
    }

    #[test]
    fn trailing_and_missing_bytes_are_rejected() {
        let bytes = encode(&Old::Put { id: 7 });
        assert_eq!(decode::<Old>(&[&bytes[..], &[0]].concat()), Err(DecodeError::Lossy));
        assert!((0..bytes.len()).all(|length| decode::<Old>(&bytes[..length]).is_err()));
    }

    #[test]
    fn encoding_uses_names_and_byte_strings() {
        assert_eq!(encode(&Old::Put { id: 7 }), b"\x81\xa3Put\x81\xa2id\x07");
        assert_eq!(encode(&vec![0xff_u8; 3]), b"\xc4\x03\xff\xff\xff");
        assert_eq!(encode(&types::KeyId([1; 16])), [&b"\xc4\x10"[..], &[1; 16]].concat());
    }

    #[test]
    fn row_is_a_table_number_and_a_pair() {
        let key = "name".to_owned();
        let row = New::Put { id: 7, note: Some("x".to_owned()) };
        let pair = encode(&(&key, &row));
        assert_eq!(encode_row(11, &key, &row), [&[11], &pair[..]].concat());
        assert_eq!(decode_row::<String, Old>(&pair, RowFormat::Current), Err(DecodeError::Lossy));
        assert_eq!(decode_row::<String, New>(&[&pair[..], &[0]].concat(), RowFormat::Current), Err(DecodeError::Lossy));
        assert_eq!(decode_row(&pair, RowFormat::Current), Ok((key, row)));
    }

    #[test]
    fn clearing_a_setting_differs_from_keeping_it() {
        for period in [None, Some(None), Some(Some(types::Millis(5)))] {
            let change = kms::KeyChange { rotation_period: period, ..kms::KeyChange::default() };
            assert_eq!(decode(&encode(&change)), Ok(change));
        }
    }
}
