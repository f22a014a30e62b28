//! The applied entries that are not in the backup destination yet (docs/spec/continuous-backup.md §3).
//!
//! Every node keeps them, so that a new leader can continue the backup log. They are not read from the Raft log,
//! because an erasure purges that at any time.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use state::State;

/// Maximum size of the entries, with their framing in a segment. Beyond it, they are dropped, and the leader writes a
/// full backup instead.
pub const TAIL_BYTES_MAX: usize = 16 << 20;
/// Size of an entry's index and length in a segment.
const FRAMING_BYTES: usize = 12;

/// The entries after the head of the backup log. The state machine adds them.
#[derive(Default)]
pub struct LogTail(Mutex<Entries>);

/// An encoded proposal and its log index.
#[derive(Clone, PartialEq, Eq)]
pub struct EncodedEntry {
    /// The log index.
    pub index: u64,
    /// The proposal, as it is in the Raft log.
    pub payload: Arc<[u8]>,
}

#[derive(Default)]
struct Entries {
    /// No entry after this index is missing.
    start: u64,
    entries: VecDeque<EncodedEntry>,
    bytes: usize,
}

impl LogTail {
    /// Returns the index after which no entry is missing, and the entries after it, up to and including `end`.
    pub fn read(&self, end: u64) -> (u64, Vec<EncodedEntry>) {
        let tail = self.0.lock();
        (tail.start, tail.entries.iter().take_while(|entry| entry.index <= end).cloned().collect())
    }

    /// Returns the size of the entries.
    pub fn bytes(&self) -> usize {
        self.0.lock().bytes
    }

    /// Adds the entry that `state` has just applied, and drops those that the destination has.
    pub(super) fn push(&self, state: &State, payload: &[u8]) {
        let mut tail = self.0.lock();
        let size = payload.len() + FRAMING_BYTES;
        let stored = state.protection().head.map_or(0, |head| head.index);
        while let Some(entry) = tail.entries.pop_front_if(|entry| entry.index <= stored) {
            tail.start = entry.index;
            tail.bytes = tail.bytes - entry.payload.len() - FRAMING_BYTES;
        }
        if state.has_destination() && tail.bytes + size <= TAIL_BYTES_MAX {
            tail.entries.push_back(EncodedEntry { index: state.index(), payload: payload.into() });
            tail.bytes += size;
        } else {
            *tail = Entries { start: state.index(), ..Entries::default() };
        }
    }

    /// Drops all entries, because `state` was read from a snapshot.
    pub(super) fn reset(&self, state: &State) {
        *self.0.lock() = Entries { start: state.index(), ..Entries::default() };
    }
}

impl std::fmt::Debug for LogTail {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LogTail").finish_non_exhaustive()
    }
}

impl std::fmt::Debug for EncodedEntry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "entry {} of {} bytes", self.index, self.payload.len())
    }
}
