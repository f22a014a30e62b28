//! The segment file format: header, frames and hash chain (docs/spec/audit.md §5). This module does no I/O.

use audit::{Frontier, Hash, LogName, leaf_hash};
use serde::{Deserialize, Serialize};

use crate::limits::AUDIT_LEAF_BYTES_MAX;

const MAGIC: &[u8; 8] = b"CHYAUD01";
/// Marks the start of a frame. Leaves are ASCII, so they never contain these bytes.
pub(super) const FRAME_MAGIC: [u8; 2] = [0xc5, 0xa7];
/// Length of the frame header: the magic, the leaf length, and the number of records that were durable when the frame
/// was written.
pub(super) const FRAME_HEADER_BYTES: usize = 2 + 4 + 8;
/// Length of the chain hash that follows the leaf.
pub(super) const CHAIN_BYTES: usize = 32;
/// Maximum length of a header body, which holds a log name, a chain hash and at most 64 frontier hashes.
const HEADER_BODY_BYTES_MAX: usize = 4_096;
const CHAIN_DOMAIN: &[u8] = b"chancery audit chain v1";

/// A running hash that links a frame to all earlier frames.
pub(super) type Chain = [u8; CHAIN_BYTES];

/// The state at the end of a log, which is all that is needed to append to it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Tail {
    pub(super) chain: Chain,
    pub(super) frontier: Frontier,
}

/// A segment header: the log name and the log's tail before this segment.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Header {
    pub(super) log: LogName,
    pub(super) tail: Tail,
}

#[derive(Serialize, Deserialize)]
struct HeaderBody {
    log: String,
    tail: Tail,
}

/// The fixed-size header of a frame.
pub(super) struct FrameHeader {
    pub(super) leaf_bytes: usize,
    pub(super) synced: u64,
}

/// A verified frame.
pub(super) struct Frame<'a> {
    pub(super) leaf: &'a [u8],
    leaf_hash: Hash,
    pub(super) synced: u64,
    /// The chain hash that the next frame links to.
    pub(super) chain: Chain,
    /// Length of the frame in bytes, from its magic to the end of its chain hash.
    pub(super) len: usize,
}

impl Tail {
    /// Encodes `leaf` as a frame, appends it to `out` and advances the tail.
    pub(super) fn push(&mut self, synced: u64, leaf: &[u8], out: &mut Vec<u8>) {
        let hash = leaf_hash(leaf);
        self.chain = next_chain(&self.chain, synced, hash);
        self.frontier.append(hash);
        out.extend_from_slice(&FRAME_MAGIC);
        // The writer rejects leaves of 64 KiB or more, so the length fits.
        out.extend_from_slice(&u32::try_from(leaf.len()).unwrap_or(u32::MAX).to_be_bytes());
        out.extend_from_slice(&synced.to_be_bytes());
        out.extend_from_slice(leaf);
        out.extend_from_slice(&self.chain);
    }

    /// Reads the first frame of `bytes` and advances the tail. Returns `None` if the frame is invalid.
    pub(super) fn read_frame<'a>(&mut self, bytes: &'a [u8]) -> Option<Frame<'a>> {
        let frame = read(&self.chain, bytes)?;
        self.chain = frame.chain;
        self.frontier.append(frame.leaf_hash);
        Some(frame)
    }
}

impl Header {
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let body = HeaderBody { log: self.log.to_string(), tail: self.tail.clone() };
        // Serializing strings and hashes into a Vec cannot fail.
        let body = postcard::to_stdvec(&body).unwrap_or_default();
        let mut bytes = MAGIC.to_vec();
        bytes.extend_from_slice(&u32::try_from(body.len()).unwrap_or(u32::MAX).to_be_bytes());
        bytes.extend_from_slice(&body);
        bytes.extend_from_slice(&crypto::hash::sha256(&bytes));
        bytes
    }

    /// Parses a header and returns it with its length in bytes, or `None` if it is invalid.
    pub(super) fn read(bytes: &[u8]) -> Option<(Self, usize)> {
        let rest = bytes.strip_prefix(MAGIC)?;
        let (len, rest) = rest.split_first_chunk::<4>()?;
        let len = usize::try_from(u32::from_be_bytes(*len)).ok().filter(|len| *len <= HEADER_BODY_BYTES_MAX)?;
        let (body, rest) = rest.split_at_checked(len)?;
        let (digest, rest) = rest.split_first_chunk::<32>()?;
        let header_len = bytes.len() - rest.len();
        if crypto::hash::sha256(bytes.get(..header_len - 32)?) != *digest {
            return None;
        }
        let HeaderBody { log, tail } = postcard::from_bytes(body).ok()?;
        let header = Self { log: LogName::parse(&log)?, tail };
        // Require the canonical encoding: postcard ignores trailing bytes and accepts overlong integers.
        (header.to_bytes() == bytes.get(..header_len)?).then_some((header, header_len))
    }
}

impl FrameHeader {
    pub(super) fn read(bytes: &[u8; FRAME_HEADER_BYTES]) -> Option<Self> {
        let rest = bytes.strip_prefix(&FRAME_MAGIC)?;
        let (len, rest) = rest.split_first_chunk::<4>()?;
        let leaf_bytes = usize::try_from(u32::from_be_bytes(*len)).ok().filter(|len| *len <= AUDIT_LEAF_BYTES_MAX)?;
        Some(Self { leaf_bytes, synced: u64::from_be_bytes(*rest.first_chunk()?) })
    }
}

/// Computes the next chain hash.
fn next_chain(previous: &Chain, synced: u64, leaf: Hash) -> Chain {
    let mut hash = crypto::hash::Sha256::new();
    hash.update(CHAIN_DOMAIN);
    hash.update(previous);
    hash.update(&synced.to_be_bytes());
    hash.update(&leaf.0);
    hash.finish()
}

/// Parses the first frame of `bytes`, which must link to `previous`. Returns `None` if the frame is invalid.
pub(super) fn read<'a>(previous: &Chain, bytes: &'a [u8]) -> Option<Frame<'a>> {
    let (head, rest) = bytes.split_first_chunk::<FRAME_HEADER_BYTES>()?;
    let FrameHeader { leaf_bytes, synced } = FrameHeader::read(head)?;
    let (leaf, rest) = rest.split_at_checked(leaf_bytes)?;
    let chain = *rest.first_chunk::<CHAIN_BYTES>()?;
    let len = FRAME_HEADER_BYTES + leaf_bytes + CHAIN_BYTES;
    let leaf_hash = leaf_hash(leaf);
    (next_chain(previous, synced, leaf_hash) == chain).then_some(Frame { leaf, leaf_hash, synced, chain, len })
}

/// Returns true if a later frame proves that record `index` was durable. Such a frame is valid and was written when
/// more than `index` records were durable. `bytes` starts with an invalid frame, and `previous` is the chain hash
/// before it.
///
/// Each frame directly follows the chain hash that it links to, so it can be verified wherever it is found in `bytes`.
/// If only the chain hash at the end of the first frame is damaged, it is recomputed from that frame's contents.
pub(super) fn proves_durable(previous: &Chain, bytes: &[u8], index: u64) -> bool {
    let is_proof = |frame: Frame<'_>| frame.synced > index;
    let has_proof = bytes.windows(CHAIN_BYTES + FRAME_MAGIC.len()).enumerate().any(|(at, window)| {
        let Some((previous, magic)) = window.split_first_chunk::<CHAIN_BYTES>() else { return false };
        magic == FRAME_MAGIC
            && bytes.get(at + CHAIN_BYTES..).and_then(|rest| read(previous, rest)).is_some_and(is_proof)
    });
    has_proof || frame_after_damaged_hash(previous, bytes).is_some_and(is_proof)
}

/// Returns the second frame if only the chain hash of the first frame is damaged.
fn frame_after_damaged_hash<'a>(previous: &Chain, bytes: &'a [u8]) -> Option<Frame<'a>> {
    let (head, rest) = bytes.split_first_chunk::<FRAME_HEADER_BYTES>()?;
    let FrameHeader { leaf_bytes, synced } = FrameHeader::read(head)?;
    let (leaf, rest) = rest.split_at_checked(leaf_bytes)?;
    read(&next_chain(previous, synced, leaf_hash(leaf)), rest.get(CHAIN_BYTES..)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_round_trips_and_detects_corruption() {
        let mut tail = Tail::default();
        for leaf in [b"a", b"b", b"c"] {
            tail.push(0, leaf, &mut Vec::new());
        }
        let header = Header { log: LogName::Node(types::NodeId(7)), tail };
        let bytes = header.to_bytes();
        let followed = [&bytes[..], b"frames"].concat();
        assert_eq!(Header::read(&followed), Some((header, bytes.len())));
        for at in 0..bytes.len() {
            let mut corrupted = bytes.clone();
            corrupted[at] ^= 1;
            assert_eq!(Header::read(&corrupted), None, "byte {at}");
            assert_eq!(Header::read(&bytes[..at]), None, "cut at {at}");
        }
    }

    #[test]
    fn rejects_non_canonical_header() {
        let good = Header { log: LogName::Cluster, tail: Tail::default() }.to_bytes();
        let body = &good[MAGIC.len() + 4..good.len() - 32];
        let with_digest = |body: &[u8]| {
            let start = [&MAGIC[..], &u32::try_from(body.len()).expect("short").to_be_bytes(), body].concat();
            Header::read(&[&start[..], &crypto::hash::sha256(&start)].concat())
        };
        assert!(with_digest(body).is_some());
        // Non-canonical bodies: a trailing byte, and the log name's length encoded in two bytes instead of one.
        assert_eq!(with_digest(&[body, &[0]].concat()), None);
        assert_eq!(with_digest(&[&[0x87, 0x00], &body[1..]].concat()), None);
    }

    #[test]
    fn frames_round_trip_and_detect_corruption() {
        let mut writer = Tail::default();
        let mut bytes = Vec::new();
        for (synced, leaf) in [(0, "one"), (0, "two"), (2, "three")] {
            writer.push(synced, leaf.as_bytes(), &mut bytes);
        }
        let mut reader = Tail::default();
        let first_len = reader.read_frame(&bytes).expect("valid frame").len;
        for at in 0..first_len {
            let mut corrupted = bytes.clone();
            corrupted[at] ^= 0x10;
            assert!(Tail::default().read_frame(&corrupted).is_none(), "byte {at}");
            assert!(
                proves_durable(&Chain::default(), &corrupted, 1),
                "byte {at}: the third frame proves that two records were durable"
            );
            assert!(!proves_durable(&Chain::default(), &corrupted, 2));
        }
        assert_eq!(reader.read_frame(&bytes[first_len..]).map(|frame| frame.leaf.to_vec()), Some(b"two".to_vec()));
        assert!(!proves_durable(&Chain::default(), &[], 0));
    }
}
