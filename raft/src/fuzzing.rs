//! Entry points for `tests/fuzz/` into the parsers of disk and peer data.
//!
//! The functions return the parsed input, usually re-encoded, and the fuzz target checks the result. The parsers are
//! otherwise private.

#![expect(clippy::expect_used, reason = "a panic in a fuzz target is a finding")]

use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;

use types::{ClusterId, NodeId};

use crate::cipher::{FileKind, LocalNode, RecordAuthError, RecordCipher};
use crate::codec;
use crate::storage::snapshot::{SnapshotCipher, SnapshotReader, SnapshotWriter};

pub use crate::peer::fuzzing::{append, append_response, snapshot_offer, transfer, transfer_reply, vote, vote_reply};
pub use crate::storage::log::fuzzing::{records, watermark_file, write_watermark_file};

/// Returns an encoded membership with one voter and one learner.
///
/// # Panics
/// Does not panic: the membership is always valid.
#[must_use]
pub fn sample_membership() -> Vec<u8> {
    let member = crate::Member { address: "127.0.0.1:7444".to_owned(), spki: types::SpkiHash([9; 32]) };
    let members = std::collections::BTreeMap::from([(1, member.clone()), (2, member)]);
    let membership = crate::type_config::Membership::new(vec![[1].into()], members).expect("valid membership");
    let stored = crate::type_config::StoredMembership::new(Some(crate::type_config::log_id(3, 7)), membership);
    codec::encode_membership(&stored).expect("encodes")
}

/// Decodes and re-encodes an entry payload.
#[must_use]
pub fn payload(bytes: &[u8]) -> Option<Vec<u8>> {
    codec::decode_payload(bytes).ok().and_then(|payload| codec::encode_payload(&payload).ok())
}

/// Decodes and re-encodes a membership and its log ID.
#[must_use]
pub fn membership(bytes: &[u8]) -> Option<Vec<u8>> {
    codec::decode_membership(bytes).ok().and_then(|stored| codec::encode_membership(&stored).ok())
}

/// Reads the state from a snapshot file with term 3 and next index 17.
#[must_use]
pub fn snapshot(path: &Path) -> Option<Vec<u8>> {
    let (mut reader, _) = SnapshotReader::open(path, cipher(), [3, 17]).ok()?;
    let mut state = Vec::new();
    reader.read_to_end(&mut state).ok()?;
    Some(state)
}

/// Writes a snapshot file with term 3 and next index 17.
///
/// # Panics
/// Panics if `membership` is invalid or the file cannot be written.
pub fn write_snapshot(path: &Path, membership: &[u8], state: &[u8]) {
    let meta = crate::type_config::SnapshotMeta {
        last_log_id: Some(crate::type_config::log_id(3, 16)),
        last_membership: codec::decode_membership(membership).expect("valid membership"),
    };
    let mut writer = SnapshotWriter::create(path, cipher(), &meta).expect("writes");
    writer.write(state).expect("writes");
    writer.finish().expect("writes");
}

pub(crate) fn cipher() -> SnapshotCipher {
    SnapshotCipher {
        local_node: LocalNode { cluster: ClusterId([1; 16]), node: NodeId(1) },
        inner: Arc::new(PlaintextCipher),
    }
}

/// A cipher that does not encrypt, so that the fuzzer can mutate record contents. It checks only the length of the AAD.
pub(crate) struct PlaintextCipher;

impl RecordCipher for PlaintextCipher {
    fn encrypt(&self, _: FileKind, aad: &[u8], plaintext: &[u8]) -> Vec<u8> {
        [&[aad.len() as u8], plaintext].concat()
    }

    fn decrypt(&self, _: FileKind, aad: &[u8], ciphertext: &[u8]) -> Result<Vec<u8>, RecordAuthError> {
        match ciphertext.split_first() {
            Some((length, plaintext)) if usize::from(*length) == aad.len() => Ok(plaintext.to_vec()),
            _ => Err(RecordAuthError),
        }
    }
}
