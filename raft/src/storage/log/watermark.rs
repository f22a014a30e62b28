//! The durable watermark: a small encrypted file, outside the log directory, that records the vote and how far the log
//! has been synced. It lets a node distinguish a torn tail, which was never acknowledged, from lost data.
//!
//! The watermark may lag behind the log on disk, but is never ahead of it. It only detects loss and cannot repair it.
//! The file has a fixed size and two slots that are written alternately, so an interrupted write leaves the other slot
//! intact, and a full disk does not prevent voting.

use std::io::{self, ErrorKind, Seek, SeekFrom, Write};
use std::path::PathBuf;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::record::{LogPosition, StoredVote};
use crate::cipher::{FileKind, LocalNode, RecordCipher};
use crate::error::OpenError;
use crate::storage::durable;
use crate::system::fs::{self, OpenOptions};
use crate::type_config::Vote;

/// Format name and version at the start of each slot.
const MAGIC: [u8; 8] = *b"CHwitns1";
/// Size of a slot. It keeps the two slots in separate disk and file system blocks.
const SLOT_BYTES: usize = 4_096;
const SLOT_COUNT: usize = 2;
/// Size of the header before the ciphertext: magic, sequence number and length.
const HEADER_BYTES: usize = MAGIC.len() + 8 + 4;

/// The vote and log position that are known to be durable.
#[derive(Clone, Copy, Default, Debug, PartialEq)]
pub(crate) struct Watermark {
    /// The last vote that was saved.
    pub(crate) vote: Option<StoredVote>,
    /// The highest position known to be synced.
    pub(crate) synced: Option<LogPosition>,
}

/// Serialized form of a [`Watermark`]. It is encoded with postcard and then encrypted.
#[derive(Serialize, Deserialize)]
struct StoredWatermark {
    vote: Option<(u64, u64, bool)>,
    synced: Option<(u64, u64)>,
}

/// Reads and writes the watermark file.
pub(crate) struct WatermarkFile {
    path: PathBuf,
    local_node: LocalNode,
    cipher: Arc<dyn RecordCipher>,
    /// Sequence number of the last write. Its parity selects the slot.
    sequence: u64,
}

/// Result of reading one slot.
enum SlotContents {
    Empty,
    Unreadable,
    Valid(u64, Vec<u8>),
}

impl WatermarkFile {
    pub(crate) fn new(path: PathBuf, local_node: LocalNode, cipher: Arc<dyn RecordCipher>) -> Self {
        Self { path, local_node, cipher, sequence: 0 }
    }

    /// Reads the newest valid slot. Returns `None` if the file does not exist.
    pub(crate) fn read(&mut self) -> Result<Option<Watermark>, OpenError> {
        let context = || format!("cannot read the watermark file `{}`", self.path.display());
        let bytes = match fs::read(&self.path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(OpenError::io(context())(error)),
        };
        let mut newest = None;
        let mut unreadable = false;
        for slot in 0..SLOT_COUNT {
            match self.decode_slot(bytes.get(slot * SLOT_BYTES..).unwrap_or_default()) {
                SlotContents::Valid(sequence, plaintext) => newest = newest.max(Some((sequence, plaintext))),
                SlotContents::Unreadable => unreadable = true,
                SlotContents::Empty => {}
            }
        }
        let Some((sequence, plaintext)) = newest else {
            return Err(if unreadable {
                OpenError::Undecryptable { path: self.path.clone(), source: crate::cipher::RecordAuthError }
            } else {
                OpenError::io(context())(io::Error::new(ErrorKind::InvalidData, "not a version 1 watermark file"))
            });
        };
        if unreadable {
            tracing::warn!(path = %self.path.display(), "a write to the watermark file was interrupted; using the previous value");
        }
        let stored: StoredWatermark =
            postcard::from_bytes(&plaintext).map_err(|error| OpenError::io(context())(io::Error::other(error)))?;
        self.sequence = sequence;
        Ok(Some(stored.into()))
    }

    /// Creates the file and blocks until it is durable.
    pub(crate) fn create(&mut self, watermark: &Watermark) -> io::Result<()> {
        // Write both slots to allocate their blocks. Sequence number 1 selects the second slot.
        let mut bytes = vec![0; SLOT_COUNT * SLOT_BYTES];
        self.sequence = 1;
        let slot = self.encode_slot(watermark)?;
        for (to, from) in bytes.iter_mut().skip(SLOT_BYTES).zip(&slot) {
            *to = *from;
        }
        durable::replace(&self.path, &bytes)
    }

    /// Overwrites the older slot and syncs it. Blocks. After an error, the contents of that slot are unknown.
    pub(crate) fn write(&mut self, watermark: &Watermark) -> io::Result<()> {
        self.sequence += 1;
        let bytes = self.encode_slot(watermark)?;
        let offset = if self.sequence.is_multiple_of(2) { 0 } else { SLOT_BYTES };
        let mut file = OpenOptions::new().write(true).open(&self.path)?;
        file.seek(SeekFrom::Start(u64::try_from(offset).map_err(io::Error::other)?))?;
        file.write_all(&bytes)?;
        file.sync_data()
    }

    /// Encodes and encrypts a slot with the current sequence number.
    fn encode_slot(&self, watermark: &Watermark) -> io::Result<Vec<u8>> {
        let plaintext = postcard::to_stdvec(&StoredWatermark::from(watermark)).map_err(io::Error::other)?;
        let ciphertext = self.cipher.encrypt(FileKind::Watermark, &self.aad(self.sequence), &plaintext);
        if HEADER_BYTES + ciphertext.len() > SLOT_BYTES {
            return Err(io::Error::other("the watermark does not fit in its slot"));
        }
        let mut bytes = MAGIC.to_vec();
        bytes.extend_from_slice(&self.sequence.to_be_bytes());
        bytes.extend_from_slice(&u32::try_from(ciphertext.len()).map_err(io::Error::other)?.to_be_bytes());
        bytes.extend_from_slice(&ciphertext);
        Ok(bytes)
    }

    fn decode_slot(&self, bytes: &[u8]) -> SlotContents {
        let Some(rest) = bytes.strip_prefix(&MAGIC) else {
            let empty = bytes.iter().take(SLOT_BYTES).all(|byte| *byte == 0);
            return if empty { SlotContents::Empty } else { SlotContents::Unreadable };
        };
        let decrypted = rest.split_first_chunk::<8>().and_then(|(sequence, rest)| {
            let (length, rest) = rest.split_first_chunk::<4>()?;
            let ciphertext = rest.get(..usize::try_from(u32::from_be_bytes(*length)).ok()?)?;
            let sequence = u64::from_be_bytes(*sequence);
            Some((sequence, self.cipher.decrypt(FileKind::Watermark, &self.aad(sequence), ciphertext).ok()?))
        });
        decrypted.map_or(SlotContents::Unreadable, |(sequence, plaintext)| SlotContents::Valid(sequence, plaintext))
    }

    fn aad(&self, sequence: u64) -> Vec<u8> {
        self.local_node.aad(FileKind::Watermark, &[sequence])
    }
}

impl From<&Watermark> for StoredWatermark {
    fn from(watermark: &Watermark) -> Self {
        Self {
            vote: watermark
                .vote
                .map(|StoredVote(vote)| (vote.leader_id.term, vote.leader_id.voted_for, vote.committed)),
            synced: watermark.synced.map(|position| (position.term, position.index)),
        }
    }
}

impl From<StoredWatermark> for Watermark {
    fn from(stored: StoredWatermark) -> Self {
        let to_stored_vote = |(term, node, committed): (u64, u64, bool)| {
            StoredVote(if committed { Vote::new_committed(term, node) } else { Vote::new(term, node) })
        };
        Self {
            vote: stored.vote.map(to_stored_vote),
            synced: stored.synced.map(|(term, index)| LogPosition { term, index }),
        }
    }
}
