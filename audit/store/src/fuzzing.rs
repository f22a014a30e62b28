//! Fuzzing entry points for audit segment files, the search index and page tokens.

use audit::{Frontier, LogName};

use crate::frame::{Header, Tail};
use crate::query::Query;
use crate::summary::Summary;
use crate::{frame, search};

/// Parses a segment file and re-encodes its header and valid frames.
#[must_use]
pub fn audit_file(bytes: &[u8]) -> Option<Vec<u8>> {
    let (header, length) = Header::read(bytes)?;
    let mut again = header.to_bytes();
    let mut tail = header.tail.clone();
    let mut writer = header.tail;
    let mut rest = bytes.get(length..)?;
    while let Some(frame) = tail.read_frame(rest) {
        writer.push(frame.synced, frame.leaf, &mut again);
        rest = rest.get(frame.len..)?;
    }
    // Also exercise the check that recovery runs on an invalid tail.
    let _ = frame::proves_durable(&tail.chain, rest, tail.frontier.size());
    Some(again)
}

/// Builds a segment header from `body` with a valid digest. Returns it, and its re-encoding if it parses.
#[must_use]
pub fn audit_header(body: &[u8]) -> (Vec<u8>, Option<Vec<u8>>) {
    let mut bytes = b"CHYAUD01".to_vec();
    bytes.extend_from_slice(&(body.len() as u32).to_be_bytes());
    bytes.extend_from_slice(body);
    bytes.extend_from_slice(&crypto::hash::sha256(&bytes));
    let again = Header::read(&bytes).map(|(header, _)| header.to_bytes());
    (bytes, again)
}

/// Builds a segment file that contains `leaves`.
#[must_use]
pub fn write_audit_file(leaves: &[&[u8]]) -> Vec<u8> {
    let mut frontier = Frontier::new();
    frontier.push(b"before");
    let mut tail = Tail { chain: [7; 32], frontier };
    let mut out = Header { log: LogName::Cluster, tail: tail.clone() }.to_bytes();
    for (synced, leaf) in (1..).zip(leaves) {
        tail.push(synced, leaf, &mut out);
    }
    out
}

/// Returns true if `text` is a valid page token for the default query.
#[must_use]
pub fn page_token(text: &str) -> bool {
    search::is_token(text, &Query::default())
}

/// Returns a valid page token for the default query.
#[must_use]
pub fn write_page_token() -> String {
    search::some_token(&Query::default())
}

/// Parses `body` as a segment summary with a valid checksum. Returns its encodings after one and two round trips.
#[must_use]
pub fn summary(body: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let again = |bytes: &[u8]| {
        Summary::from_bytes(b"key", &crate::summary::with_checksum(b"key", bytes)).map(|read| read.to_bytes(b"key"))
    };
    let once = again(body)?;
    let twice = again(once.get(32..)?)?;
    Some((once, twice))
}
