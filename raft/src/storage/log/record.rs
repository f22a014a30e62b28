//! The position, vote and payload types used with raft-log, and their on-disk encoding (docs/spec/raft-files.md).
//!
//! raft-log frames each record and adds a CRC. Payloads are encrypted before they reach this module.

use std::cmp::Ordering;
use std::io::{self, Read, Write};

use daemon::PendingWrite;
use openraft::storage::IOFlushed;
use raft_log::codeq::{Decode, Encode};
use tokio::sync::oneshot;

use super::store::SyncTracker;
use crate::config::PAYLOAD_BYTES_MAX;
use crate::type_config::{LogId, TypeConfig, Vote, log_id, log_id_parts};

/// Type configuration for raft-log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogTypes;

/// A log position, ordered by term and then by index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LogPosition {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

/// A vote, ordered as in openraft: votes for different nodes in the same term are incomparable unless one is committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoredVote(pub(crate) Vote);

/// An encrypted entry payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EncryptedPayload(pub(crate) bytes::Bytes);

/// Callback invoked when a flush completes.
pub(crate) enum FlushCallback {
    /// Notifies openraft that the entries up to this position were flushed.
    Entries(LogPosition, SyncTracker, IOFlushed<TypeConfig>, PendingWrite),
    /// Wakes the caller that is waiting for any other kind of write.
    Other(SyncTracker, oneshot::Sender<io::Result<()>>, PendingWrite),
}

impl raft_log::Types for LogTypes {
    type LogId = LogPosition;
    type LogPayload = EncryptedPayload;
    type Vote = StoredVote;
    type Callback = FlushCallback;
    type UserData = u64;

    fn log_index(position: &LogPosition) -> u64 {
        position.index
    }

    fn payload_size(payload: &EncryptedPayload) -> u64 {
        u64::try_from(payload.0.len()).unwrap_or(u64::MAX)
    }
}

impl raft_log::Callback for FlushCallback {
    fn send(self, result: Result<(), io::Error>) {
        match self {
            Self::Entries(position, sync_tracker, notifier, _write) => {
                sync_tracker.record(Some(position), &result);
                notifier.io_completed(result);
            }
            Self::Other(sync_tracker, notifier, _write) => {
                sync_tracker.record(None, &result);
                // The caller may have stopped waiting.
                let _ = notifier.send(result);
            }
        }
    }
}

impl From<&LogId> for LogPosition {
    fn from(id: &LogId) -> Self {
        let (term, index) = log_id_parts(id);
        Self { term, index }
    }
}

impl From<LogPosition> for LogId {
    fn from(position: LogPosition) -> Self {
        log_id(position.term, position.index)
    }
}

impl PartialOrd for StoredVote {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        PartialOrd::partial_cmp(&self.0, &other.0)
    }
}

impl Encode for LogPosition {
    fn encode<W: Write>(&self, mut out: W) -> io::Result<usize> {
        Ok(self.term.encode(&mut out)? + self.index.encode(&mut out)?)
    }
}

impl Decode for LogPosition {
    fn decode<R: Read>(mut input: R) -> io::Result<Self> {
        Ok(Self { term: u64::decode(&mut input)?, index: u64::decode(&mut input)? })
    }
}

impl Encode for StoredVote {
    fn encode<W: Write>(&self, mut out: W) -> io::Result<usize> {
        let Vote { leader_id, committed } = &self.0;
        Ok(leader_id.term.encode(&mut out)?
            + leader_id.voted_for.encode(&mut out)?
            + u8::from(*committed).encode(&mut out)?)
    }
}

impl Decode for StoredVote {
    fn decode<R: Read>(mut input: R) -> io::Result<Self> {
        let term = u64::decode(&mut input)?;
        let node = u64::decode(&mut input)?;
        Ok(Self(match u8::decode(&mut input)? {
            0 => Vote::new(term, node),
            1 => Vote::new_committed(term, node),
            other => return Err(record_error(format!("unknown vote flag {other}"))),
        }))
    }
}

impl Encode for EncryptedPayload {
    fn encode<W: Write>(&self, mut out: W) -> io::Result<usize> {
        let length = u32::try_from(self.0.len()).map_err(io::Error::other)?;
        let header_len = length.encode(&mut out)?;
        out.write_all(&self.0)?;
        Ok(header_len + self.0.len())
    }
}

impl Decode for EncryptedPayload {
    fn decode<R: Read>(mut input: R) -> io::Result<Self> {
        let length = usize::try_from(u32::decode(&mut input)?).map_err(io::Error::other)?;
        // Do not allocate gigabytes for a corrupt length. Encryption overhead is well below 4,096 bytes.
        if length > PAYLOAD_BYTES_MAX + 4_096 {
            return Err(record_error(format!("payload length {length} is too large")));
        }
        let mut bytes = vec![0; length];
        input.read_exact(&mut bytes)?;
        Ok(Self(bytes.into()))
    }
}

fn record_error(detail: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("invalid log record: {detail}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round_trip<T: Encode + Decode + PartialEq + std::fmt::Debug>(value: &T, expected: &[u8]) {
        let mut bytes = Vec::new();
        assert_eq!(value.encode(&mut bytes).unwrap(), expected.len());
        assert_eq!(bytes, expected);
        assert_eq!(&T::decode(&bytes[..]).unwrap(), value);
        for len in 0..expected.len() {
            assert!(T::decode(&bytes[..len]).is_err(), "truncated at {len}");
        }
    }

    #[test]
    fn encoding_is_stable() {
        round_trip(&LogPosition { term: 1, index: 258 }, &[0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 1, 2]);
        round_trip(&StoredVote(Vote::new_committed(2, 3)), &[0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 3, 1]);
        round_trip(&EncryptedPayload(bytes::Bytes::from_static(b"xyz")), &[0, 0, 0, 3, b'x', b'y', b'z']);
    }

    #[test]
    fn corrupt_length_is_rejected_before_allocating() {
        assert!(EncryptedPayload::decode(&[0xff, 0xff, 0xff, 0xff, 1][..]).is_err());
    }

    #[test]
    fn uncommitted_votes_in_same_term_are_incomparable() {
        let a = StoredVote(Vote::new(1, 1));
        let b = StoredVote(Vote::new(1, 2));
        assert_eq!(a.partial_cmp(&b), None);
        assert!(StoredVote(Vote::new_committed(1, 1)) > b);
        assert!(StoredVote(Vote::new(2, 1)) > StoredVote(Vote::new_committed(1, 2)));
    }
}
