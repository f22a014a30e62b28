//! A simulated cipher that stores plaintext with a checksum over the data and its AAD. Moved records are still
//! detected, and the simulation's checks can read the stored data.

use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;

use crate::cipher::{FileKind, RecordAuthError, RecordCipher};

const CHECKSUM_BYTES: usize = 8;

struct ChecksumCipher;

/// Returns the simulation's cipher.
#[must_use]
pub fn checksum_cipher() -> Arc<dyn RecordCipher> {
    Arc::new(ChecksumCipher)
}

/// Returns the plaintext of a record without verifying its checksum.
pub(crate) fn plaintext(record: &[u8]) -> &[u8] {
    record.split_last_chunk::<CHECKSUM_BYTES>().map_or(record, |(plaintext, _)| plaintext)
}

/// Returns a hash that is the same in every process.
pub(crate) fn digest(bytes: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(bytes);
    hasher.finish()
}

fn checksum(kind: FileKind, aad: &[u8], plaintext: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut bytes = format!("{kind:?}").into_bytes();
    bytes.extend_from_slice(aad);
    bytes.extend_from_slice(plaintext);
    digest(&bytes).to_be_bytes()
}

impl RecordCipher for ChecksumCipher {
    fn encrypt(&self, kind: FileKind, aad: &[u8], plaintext: &[u8]) -> Vec<u8> {
        let mut record = plaintext.to_vec();
        record.extend_from_slice(&checksum(kind, aad, plaintext));
        record
    }

    fn decrypt(&self, kind: FileKind, aad: &[u8], record: &[u8]) -> Result<Vec<u8>, RecordAuthError> {
        let (plaintext, stored_checksum) = record.split_last_chunk::<CHECKSUM_BYTES>().ok_or(RecordAuthError)?;
        if *stored_checksum == checksum(kind, aad, plaintext) { Ok(plaintext.to_vec()) } else { Err(RecordAuthError) }
    }
}
