//! The encoding of log entries, rows and replies: MessagePack with field and variant names.
//!
//! `docs/spec/compatibility.md` explains how to change a stored type.

use rmp_serde::config::BytesMode;
use serde::Serialize;
use serde::de::DeserializeOwned;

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

/// Encodes a value. Equal values have equal encodings.
#[must_use]
pub fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(512);
    encode_into(&mut bytes, value);
    bytes
}

/// Appends the encoding of a value to `bytes`.
pub(crate) fn encode_into(bytes: &mut Vec<u8>, value: &impl Serialize) {
    // `ForceAll` writes `Vec<u8>` and `[u8; N]` as byte strings instead of integer arrays.
    let mut serializer = rmp_serde::Serializer::new(bytes).with_struct_map().with_bytes(BytesMode::ForceAll);
    let result = value.serialize(&mut serializer);
    // Writing to a vector cannot fail, and no stored type has a `Serialize` implementation that can.
    debug_assert!(result.is_ok(), "cannot encode a stored value: {result:?}");
}

/// Decodes the output of [`encode`].
///
/// # Errors
/// Fails unless `bytes` is exactly the encoding of the result. Unknown fields and trailing bytes are errors, because a
/// node that ignored them would diverge from the nodes that understand them.
pub fn decode<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let value = rmp_serde::from_slice(bytes).map_err(|error| DecodeError::Invalid(error.to_string()))?;
    if encode(&value) == bytes { Ok(value) } else { Err(DecodeError::Lossy) }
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
        let (old, new) = (Old::Put { id: 7 }, New::Put { id: 7, note: None });
        assert_eq!(encode(&old), encode(&new));
        assert_eq!(decode(&encode(&old)), Ok(new));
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
    fn clearing_a_setting_differs_from_keeping_it() {
        for period in [None, Some(None), Some(Some(types::Millis(5)))] {
            let change = kms::KeyChange { rotation_period: period, ..kms::KeyChange::default() };
            assert_eq!(decode(&encode(&change)), Ok(change));
        }
    }
}
