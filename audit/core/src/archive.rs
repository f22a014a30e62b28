//! The objects of the audit archive and their names (docs/spec/audit.md §7).

use std::io::{self, Read as _, Write as _};

use serde::{Deserialize, Serialize};
use types::{ClusterId, Generation};

use crate::{Chunk, Frontier, Hash, LogName};

/// Name of the signed manifest in a cluster's directory.
pub const MANIFEST_NAME: &str = "manifest";
/// Maximum size of an object's leaves, including their newlines.
pub const LEAF_BYTES_MAX: usize = 64 << 20;
/// Maximum size of an encoded object. It allows for the header and for incompressible leaves.
pub const OBJECT_BYTES_MAX: usize = LEAF_BYTES_MAX + (1 << 20);

/// Maximum number of leaves in an object. Only leaves that are too short to be records can reach it.
const LEAVES_MAX: usize = 1 << 20;
const HEADER_BYTES_MAX: usize = 16 << 10;
/// The magic number of a zstd skippable frame (RFC 8878 §3.1.2).
const SKIPPABLE_MAGIC: [u8; 4] = 0x184D_2A50_u32.to_le_bytes();
const COMPRESSION_LEVEL: i32 = 3;
/// Limits the decoder's window to 8 MiB, as RFC 8878 §3.1.1.1.2 recommends.
const WINDOW_LOG_MAX: u32 = 23;
const VERSION: u8 = 1;
const NAME_SUFFIX: &str = ".jsonl.zst";

/// Consecutive records of one log, with a signed checkpoint that covers them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ArchiveObject {
    /// A signed note whose text is the checkpoint of the tree at `chunk.end()`.
    pub checkpoint: String,
    /// The records.
    pub chunk: Chunk,
}

/// The bytes are not an archive object.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The header is missing or malformed.
    #[error("the archive object has no valid header")]
    Header,
    /// The object was written in another format version.
    #[error("the archive object has format version {0}; use a newer release to read it")]
    Version(u8),
    /// The compressed records are damaged or truncated.
    #[error("the archive object's records are damaged: {0}")]
    Damaged(String),
    /// The records exceed the format's limits.
    #[error("the archive object has more than 64 MiB of records, or too many lines")]
    TooLarge,
}

#[derive(Serialize, Deserialize)]
struct Header {
    v: u8,
    log: String,
    start: u64,
    frontier: Vec<String>,
    checkpoint: String,
}

impl ArchiveObject {
    /// Returns the log that the checkpoint's origin names. This does not verify the signature.
    #[must_use]
    pub fn log(&self) -> Option<LogName> {
        LogName::parse(self.checkpoint.lines().next()?.rsplit_once('/')?.1)
    }

    /// Encodes the object as a zstd file that decompresses to one leaf per line.
    ///
    /// # Errors
    /// Fails if the checkpoint names no log, a leaf contains a newline, or the object exceeds the format's limits.
    pub fn encode(&self) -> io::Result<Vec<u8>> {
        let Chunk { start, leaves } = &self.chunk;
        let log = self.log().ok_or_else(|| io::Error::other("the checkpoint does not name an audit log"))?;
        let header = serde_json::to_vec(&Header {
            v: VERSION,
            log: log.to_string(),
            start: start.size(),
            frontier: start.peaks().iter().map(|peak| peak.to_base64()).collect(),
            checkpoint: self.checkpoint.clone(),
        })?;
        let leaf_bytes: usize = leaves.iter().map(|leaf| leaf.len() + 1).sum();
        if header.len() > HEADER_BYTES_MAX || leaf_bytes > LEAF_BYTES_MAX || leaves.len() > LEAVES_MAX {
            return Err(io::Error::other("the archive object is too large"));
        }
        if leaves.iter().any(|leaf| leaf.contains(&b'\n')) {
            return Err(io::Error::other("a leaf contains a newline"));
        }
        let mut output = SKIPPABLE_MAGIC.to_vec();
        output.extend_from_slice(&(header.len() as u32).to_le_bytes());
        output.extend_from_slice(&header);
        let mut encoder = zstd::stream::write::Encoder::new(output, COMPRESSION_LEVEL)?;
        encoder.include_checksum(true)?;
        for leaf in leaves {
            encoder.write_all(leaf)?;
            encoder.write_all(b"\n")?;
        }
        encoder.finish()
    }

    /// Decodes an object. The caller must verify the checkpoint's signature, and compare the checkpoint with
    /// [`Chunk::end_frontier`].
    ///
    /// # Errors
    /// Fails if the bytes are malformed or exceed the format's limits.
    pub fn decode(bytes: &[u8]) -> Result<Self, ArchiveError> {
        let (header, compressed) = split_header(bytes).ok_or(ArchiveError::Header)?;
        if header.v != VERSION {
            return Err(ArchiveError::Version(header.v));
        }
        let peaks: Option<Vec<Hash>> = header.frontier.iter().map(|peak| Hash::from_base64(peak)).collect();
        let start = peaks.and_then(|peaks| Frontier::from_peaks(header.start, peaks).ok());
        let start = start.ok_or(ArchiveError::Header)?;
        let lines = decompress(compressed).map_err(|error| ArchiveError::Damaged(error.to_string()))?;
        if lines.len() > LEAF_BYTES_MAX {
            return Err(ArchiveError::TooLarge);
        }
        let mut leaves = Vec::new();
        for line in lines.split_inclusive(|byte| *byte == b'\n') {
            if leaves.len() == LEAVES_MAX {
                return Err(ArchiveError::TooLarge);
            }
            let leaf = line.strip_suffix(b"\n");
            leaves.push(leaf.ok_or_else(|| ArchiveError::Damaged("the last line is incomplete".to_owned()))?.to_vec());
        }
        let is_in_range = header.start.checked_add(leaves.len() as u64).is_some();
        let object = Self { checkpoint: header.checkpoint, chunk: Chunk { start, leaves } };
        let names_log = object.log().is_some_and(|log| log.to_string() == header.log);
        if is_in_range && names_log { Ok(object) } else { Err(ArchiveError::Header) }
    }
}

/// Returns the name of a cluster's directory in the archive.
///
/// A restore reuses the cluster log's indexes for different records, so each generation has its own directory. Two
/// restores of one backup can start generations with the same number, but not with the same `id`.
#[must_use]
pub fn directory_name(cluster: ClusterId, generation: Generation, id: Option<u64>) -> String {
    let number = u64::from(generation);
    match id {
        Some(id) => format!("{cluster}-generation-{number}-{id:016x}"),
        None if generation > Generation::FIRST => format!("{cluster}-generation-{number}"),
        None => cluster.to_string(),
    }
}

/// Returns the file name of the object with records `start..end`. Names sort by `start`.
#[must_use]
pub fn object_name(start: u64, end: u64) -> String {
    format!("{start:020}-{end:020}{NAME_SUFFIX}")
}

/// Parses the result of [`object_name`] into `(start, end)`. Returns `None` for any other name or an empty range.
#[must_use]
pub fn parse_object_name(name: &str) -> Option<(u64, u64)> {
    let (start, end) = name.strip_suffix(NAME_SUFFIX)?.split_once('-')?;
    let start: u64 = start.parse().ok()?;
    let end: u64 = end.parse().ok()?;
    (start < end && object_name(start, end) == name).then_some((start, end))
}

/// Parses the skippable frame, and returns the header with the remaining bytes.
fn split_header(bytes: &[u8]) -> Option<(Header, &[u8])> {
    let (length, rest) = bytes.strip_prefix(SKIPPABLE_MAGIC.as_slice())?.split_first_chunk::<4>()?;
    let length = usize::try_from(u32::from_le_bytes(*length)).ok().filter(|length| *length <= HEADER_BYTES_MAX)?;
    let (header, rest) = rest.split_at_checked(length)?;
    Some((serde_json::from_slice(header).ok()?, rest))
}

/// Decompresses at most one byte more than [`LEAF_BYTES_MAX`].
fn decompress(compressed: &[u8]) -> io::Result<Vec<u8>> {
    if compressed.is_empty() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let mut decoder = zstd::stream::read::Decoder::with_buffer(compressed)?;
    decoder.window_log_max(WINDOW_LOG_MAX)?;
    let mut lines = Vec::new();
    decoder.take(LEAF_BYTES_MAX as u64 + 1).read_to_end(&mut lines)?;
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId([1; 16]);

    fn object() -> ArchiveObject {
        let earlier = Chunk { start: Frontier::new(), leaves: vec![b"a".to_vec(); 3] };
        let chunk = Chunk { start: earlier.end_frontier(), leaves: vec![b"{\"n\":3}".to_vec(), b"{\"n\":4}".to_vec()] };
        let checkpoint = chunk.end_frontier().head(LogName::Cluster).checkpoint(CLUSTER).to_string();
        ArchiveObject { checkpoint, chunk }
    }

    /// Returns a valid header followed by other content.
    fn with_lines(lines: &[u8]) -> Vec<u8> {
        let mut bytes = object().encode().expect("encodes");
        let compressed = split_header(&bytes).expect("has a header").1.len();
        bytes.truncate(bytes.len() - compressed);
        bytes.extend(zstd::bulk::compress(lines, 1).expect("compresses"));
        bytes
    }

    #[test]
    fn round_trips_and_decompresses_to_json_lines() {
        let bytes = object().encode().expect("encodes");
        assert_eq!(ArchiveObject::decode(&bytes), Ok(object()));
        assert_eq!(zstd::stream::decode_all(bytes.as_slice()).expect("plain zstd"), b"{\"n\":3}\n{\"n\":4}\n");
    }

    #[test]
    fn rejects_truncated_and_damaged_objects() {
        let mut bytes = object().encode().expect("encodes");
        for length in 0..bytes.len() {
            assert!(ArchiveObject::decode(&bytes[..length]).is_err(), "accepted the first {length} bytes");
        }
        *bytes.last_mut().expect("has a checksum") ^= 1;
        assert!(matches!(ArchiveObject::decode(&bytes), Err(ArchiveError::Damaged(_))));
        assert!(matches!(ArchiveObject::decode(&with_lines(b"a\nb")), Err(ArchiveError::Damaged(_))));
    }

    #[test]
    fn decoding_is_bounded() {
        for lines in [vec![b'a'; LEAF_BYTES_MAX + 1], vec![b'\n'; LEAVES_MAX + 1]] {
            assert_eq!(ArchiveObject::decode(&with_lines(&lines)).err(), Some(ArchiveError::TooLarge));
        }
    }

    #[test]
    fn names_are_canonical() {
        let name = object_name(7, 12);
        assert_eq!(name, "00000000000000000007-00000000000000000012.jsonl.zst");
        assert_eq!(parse_object_name(&name), Some((7, 12)));
        for wrong in ["7-12.jsonl.zst".to_owned(), format!("{name}#1"), object_name(7, 7)] {
            assert_eq!(parse_object_name(&wrong), None, "{wrong}");
        }
        assert_eq!(directory_name(CLUSTER, Generation::FIRST, None), CLUSTER.to_string());
        let second = Generation::try_from(2_u64).expect("in range");
        assert_eq!(directory_name(CLUSTER, second, None), format!("{CLUSTER}-generation-2"));
        assert_eq!(directory_name(CLUSTER, second, Some(0xab)), format!("{CLUSTER}-generation-2-00000000000000ab"));
    }
}
