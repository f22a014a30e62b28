//! Entry points for `tests/fuzz/` into the parsers of log records and the watermark file.

#![expect(clippy::expect_used, reason = "a panic in a fuzz target is a finding")]

use std::path::Path;
use std::sync::Arc;

use raft_log::codeq::{Decode, Encode};
use types::{ClusterId, NodeId};

use super::record::{EncryptedPayload, LogPosition, StoredVote};
use super::watermark::{Watermark, WatermarkFile};
use crate::cipher::LocalNode;

/// Decodes and re-encodes as many records as possible, cycling through position, vote and payload.
#[must_use]
pub fn records(bytes: &[u8]) -> Vec<u8> {
    fn reencode<T: Decode + Encode>(input: &mut &[u8], out: &mut Vec<u8>) -> bool {
        T::decode(&mut *input).is_ok_and(|value| value.encode(out).is_ok())
    }
    let mut input = bytes;
    let mut out = Vec::new();
    while !input.is_empty()
        && reencode::<LogPosition>(&mut input, &mut out)
        && reencode::<StoredVote>(&mut input, &mut out)
        && reencode::<EncryptedPayload>(&mut input, &mut out)
    {}
    out
}

/// Reads a watermark file and, if it is valid, rewrites and rereads it. Returns whether it was valid.
///
/// # Panics
/// Panics if the watermark does not round-trip.
pub fn watermark_file(path: &Path) -> bool {
    let local_node = LocalNode { cluster: ClusterId([1; 16]), node: NodeId(1) };
    let new = || WatermarkFile::new(path.to_owned(), local_node, Arc::new(crate::fuzzing::PlaintextCipher));
    let Ok(Some(watermark)) = new().read() else { return false };
    let mut new_file = new();
    new_file.create(&watermark).expect("writes");
    assert_eq!(new().read().ok(), Some(Some(watermark)), "the watermark did not round-trip");
    true
}

/// Writes a sample watermark file.
///
/// # Panics
/// Panics if the file cannot be written.
pub fn write_watermark_file(path: &Path) {
    let local_node = LocalNode { cluster: ClusterId([1; 16]), node: NodeId(1) };
    let watermark = Watermark {
        vote: Some(StoredVote(crate::type_config::Vote::new(3, 1))),
        synced: Some(LogPosition { term: 3, index: 17 }),
    };
    WatermarkFile::new(path.to_owned(), local_node, Arc::new(crate::fuzzing::PlaintextCipher))
        .create(&watermark)
        .expect("writes");
}
