//! A segment of the backup log: committed entries, encrypted to the backup recipients and signed by the cluster key
//! (docs/spec/continuous-backup.md §4).

use std::io::{self, Read as _, Write as _};

use crypto::LockedSecret;
use crypto::hash::sha256;
use crypto::recipients::{self, AgeDecryptError, Identity, Recipient};
use crypto::sign::P256Signer;
use kernel::keystore::root_key::Root;
use kernel::node::log_tail::{EncodedEntry, TAIL_BYTES_MAX};
use serde::{Deserialize, Serialize};
use state::{Ancestry, Entry, LogPosition, StoredSegment, WriterId};
use types::{ClusterId, Generation, SpkiHash, Time};
use zeroize::Zeroizing;

/// The first bytes of every segment. The last of them is the format version.
const MAGIC: [u8; 8] = *b"CHYBLOG\x01";
/// Maximum length of the header.
const HEADER_BYTES_MAX: usize = 4_096;
/// Maximum size of a segment: its entries, and room for the headers and the encryption's tags.
pub(crate) const SEGMENT_BYTES_MAX: u64 = TAIL_BYTES_MAX as u64 + (1 << 20);

/// The part of a segment that can be read without a backup key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Header {
    #[serde(with = "hex")]
    pub(crate) cluster_id: [u8; 16],
    pub(crate) generation: Generation,
    pub(crate) sequence: u64,
    /// DER SubjectPublicKeyInfo of the signer.
    #[serde(with = "hex")]
    pub(crate) cluster_spki: Vec<u8>,
    /// SHA-256 of the previous segment, or zeros if the writer knew none.
    #[serde(with = "hex")]
    pub(crate) previous_sha256: [u8; 32],
    /// The writer's clock.
    pub(crate) time_ms: Time,
    /// `None` in a generation marker.
    pub(crate) entries: Option<EntryRange>,
    /// The writer's history, which ends at this object. Empty in the segments of version 0.2.0.
    #[serde(default)]
    pub(crate) ancestry: Ancestry,
    /// In a generation marker, the last segment before it, if that could be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) follows: Option<LogPosition>,
}

/// Describes the entries of a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct EntryRange {
    /// The segment has every entry after this index, up to its cut.
    pub(crate) start_index: u64,
    /// Log index of the cut.
    pub(crate) end_index: u64,
    #[serde(with = "hex")]
    pub(crate) cut_id: [u8; 16],
    /// See [`keys_sha256`].
    #[serde(with = "hex")]
    pub(crate) keys_sha256: [u8; 32],
}

/// A segment that has the expected name, and is signed by the key that its header names.
#[derive(Debug)]
pub(crate) struct Segment<'a> {
    pub(crate) header: Header,
    /// Hash of the key that signed it. The caller decides whether to trust that key.
    pub(crate) signer: SpkiHash,
    /// SHA-256 of the whole object.
    pub(crate) sha256: [u8; 32],
    body: &'a [u8],
}

/// The decrypted body of a segment.
pub(crate) struct Contents {
    pub(crate) root: Root,
    pub(crate) entries: Vec<Entry>,
}

/// Why an object is not a usable segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum SegmentError {
    #[error("it is truncated, or is not a segment of a backup log")]
    Malformed,
    #[error("its signature is invalid")]
    Signature,
    #[error("it belongs to another cluster")]
    OtherCluster,
    #[error("it is segment {0} under another name")]
    Misplaced(u64),
    #[error("none of the given backup keys can decrypt it")]
    NoIdentity,
    #[error("its entries cannot be read: if a newer build wrote it, use that build")]
    Body,
}

impl Header {
    /// Returns the position of this object. A marker of version 0.2.0 has none.
    pub(crate) fn position(&self) -> Option<LogPosition> {
        let Some(range) = self.entries else { return self.ancestry.last() };
        Some(LogPosition { writer: WriterId::of_cut(range.cut_id), sequence: self.sequence, index: range.end_index })
    }

    /// Returns the position of the last segment up to this object, which is not a marker.
    pub(crate) fn last_segment(&self) -> Option<LogPosition> {
        if self.entries.is_some() { self.position() } else { self.follows }
    }
}

impl<'a> Segment<'a> {
    /// Parses the object that is stored as segment `sequence` of `cluster`, and verifies its signature.
    pub(crate) fn parse(bytes: &'a [u8], cluster: ClusterId, sequence: u64) -> Result<Self, SegmentError> {
        let split = || {
            let (header, rest) = split_field(bytes.strip_prefix(&MAGIC)?)?;
            let (body, signature) = split_field(rest)?;
            let header: Header =
                serde_json::from_slice(Some(header).filter(|json| json.len() <= HEADER_BYTES_MAX)?).ok()?;
            Some((header, body, bytes.strip_suffix(signature)?, signature))
        };
        let (header, body, signed, signature) = split().ok_or(SegmentError::Malformed)?;
        crypto::sign::verify_p256_spki(&header.cluster_spki, &signed_message(signed), signature)
            .map_err(|_| SegmentError::Signature)?;
        if header.cluster_id != cluster.0 {
            return Err(SegmentError::OtherCluster);
        }
        if header.sequence != sequence {
            return Err(SegmentError::Misplaced(header.sequence));
        }
        Ok(Self { signer: ca::spki_hash(&header.cluster_spki), sha256: sha256(bytes), header, body })
    }

    /// Returns what the state records about this segment, if it ends at the cut with the ID `cut_id`.
    pub(crate) fn stored_for(&self, cut_id: [u8; 16]) -> Option<StoredSegment> {
        let range = self.header.entries.filter(|range| range.cut_id == cut_id)?;
        Some(StoredSegment { cut_id, sha256: self.sha256, keys_sha256: range.keys_sha256 })
    }

    /// Decrypts and decodes the body.
    pub(crate) fn decrypt(&self, identities: &[Identity]) -> Result<Contents, SegmentError> {
        let mut body = recipients::decrypt(self.body, identities).map_err(|error| match error {
            AgeDecryptError::NoMatchingIdentity => SegmentError::NoIdentity,
            _ => SegmentError::Body,
        })?;
        // The plaintext is shorter than the body, so the buffer is never copied.
        let mut plaintext = Zeroizing::new(Vec::with_capacity(self.body.len()));
        body.read_to_end(&mut plaintext).map_err(|_| SegmentError::Body)?;
        parse_contents(&plaintext).ok_or(SegmentError::Body)
    }
}

/// Returns the header at the start of an object, without verifying it.
pub(crate) fn peek_header(start: &[u8]) -> Option<Header> {
    serde_json::from_slice(split_field(start.strip_prefix(&MAGIC)?)?.0).ok()
}

/// Encrypts the body of a segment.
pub(crate) fn encrypt(recipients: &[Recipient], root: &Root, entries: &[EncodedEntry]) -> io::Result<Vec<u8>> {
    let mut body = recipients::encrypt(recipients, Vec::new())?;
    body.write_all(&root.epoch.to_be_bytes())?;
    body.write_all(root.dangerous_bytes())?;
    for EncodedEntry { index, payload } in entries {
        body.write_all(&index.to_be_bytes())?;
        write_field(&mut body, payload)?;
    }
    body.finish()
}

/// Returns a signed segment. `body` is the result of [`encrypt`], or empty for a generation marker.
pub(crate) fn sign(header: &Header, body: &[u8], signer: &P256Signer) -> io::Result<Vec<u8>> {
    let mut bytes = MAGIC.to_vec();
    write_field(&mut bytes, &serde_json::to_vec(header)?)?;
    write_field(&mut bytes, body)?;
    bytes.extend(signer.sign(&signed_message(&bytes)));
    Ok(bytes)
}

/// Returns a hash of the keys that a reader of a segment needs. When it changes, the log restarts from a full backup.
pub(crate) fn keys_sha256(cluster_spki: &[u8], recipients: &[Recipient]) -> [u8; 32] {
    let mut recipients: Vec<String> = recipients.iter().map(ToString::to_string).collect();
    recipients.sort_unstable();
    sha256(&[cluster_spki, recipients.join(" ").as_bytes()].concat())
}

/// Decodes the plaintext of a body. The entries must be in ascending order.
pub(super) fn parse_contents(plaintext: &[u8]) -> Option<Contents> {
    let (epoch, rest) = plaintext.split_first_chunk()?;
    let (key, mut rest) = rest.split_first_chunk::<32>()?;
    let root = Root::from_locked(u32::from_be_bytes(*epoch), LockedSecret::new(key).ok()?);
    let mut entries: Vec<Entry> = Vec::new();
    while !rest.is_empty() {
        let (index, after_index) = rest.split_first_chunk()?;
        let (payload, after) = split_field(after_index)?;
        entries
            .push(Entry { index: u64::from_be_bytes(*index), proposal: state::codec::decode_proposal(payload).ok()? });
        rest = after;
    }
    entries.is_sorted_by(|earlier, later| earlier.index < later.index).then_some(Contents { root, entries })
}

fn signed_message(bytes: &[u8]) -> Vec<u8> {
    [b"chancery backup log v1".as_slice(), &sha256(bytes)].concat()
}

fn write_field(out: &mut impl io::Write, bytes: &[u8]) -> io::Result<()> {
    out.write_all(&u32::try_from(bytes.len()).map_err(io::Error::other)?.to_be_bytes())?;
    out.write_all(bytes)
}

/// Splits off a field that starts with its length.
fn split_field(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(usize::try_from(u32::from_be_bytes(*length)).ok()?)
}
