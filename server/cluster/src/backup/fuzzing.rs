//! Fuzzing entry points for backups. They wrap fuzzed data in valid outer layers so that the inner parsers are reached.

#![expect(clippy::expect_used, reason = "a panic in a fuzz target is a finding")]

use std::io::Write as _;

use crypto::recipients::{Identity, Recipient, encrypt};
use crypto::sign::P256Signer;
use types::{ClusterId, Generation, SpkiHash, Time};

use super::manifest::Manifest;
use super::segment::{self, EntryRange, Header, Segment};
use super::{END_MAGIC, MAGIC, SIGNATURE_BYTES_MAX, signed_message};

const CLUSTER: ClusterId = ClusterId([1; 16]);
const SEQUENCE: u64 = 2;

/// Parses a manifest and re-encodes it.
#[must_use]
pub fn manifest(bytes: &[u8]) -> Option<Vec<u8>> {
    Manifest::parse(bytes).ok().and_then(|manifest| manifest.to_bytes().ok())
}

/// Builds a manifest for a cluster whose cluster key is `key`.
#[must_use]
pub fn write_manifest(key: &P256Signer, recipient: &Recipient) -> Vec<u8> {
    let manifest = Manifest {
        cluster_id: "01".repeat(16),
        trust_domain: types::TrustDomain::parse("example.org").expect("valid name"),
        generation: 1,
        cluster_spki: hex::encode(key.spki_der()),
        index: 7,
        log_sequence: 0,
        term: 1,
        state_time_ms: 1,
        running_time_ms: None,
        created_time_ms: 2,
        node: 1,
        state_version: state::VERSION_NEWEST,
        root_epochs: vec![1],
        namespaces: 0,
        keys: 0,
        audit_leaves: 0,
        recipients: vec![recipient.to_string()],
        build: "fuzz".to_owned(),
    };
    manifest.to_bytes().expect("encodes")
}

/// Builds a backup from `manifest` and `body`, signed by `key`.
#[must_use]
pub fn signed(manifest: &[u8], body: &[u8], key: &P256Signer) -> Vec<u8> {
    let front = [&MAGIC[..], &(manifest.len() as u32).to_be_bytes(), manifest].concat();
    let digests = [crypto::hash::sha256(&front), crypto::hash::sha256(body)].concat();
    let hashes = [&digests[..], &(body.len() as u64).to_be_bytes()].concat();
    let mut signature = key.sign(&signed_message(&hashes));
    let length = signature.len() as u8;
    signature.resize(SIGNATURE_BYTES_MAX, 0);
    [&front[..], body, &hashes, &[length], &signature, &END_MAGIC].concat()
}

/// Builds a backup whose encrypted body is a head section that contains `head`, followed by `rest` unchanged.
#[must_use]
pub fn sealed(manifest: &[u8], head: &[u8], rest: &[u8], key: &P256Signer, identity: &Identity) -> Vec<u8> {
    let front = [&MAGIC[..], &(manifest.len() as u32).to_be_bytes(), manifest].concat();
    let head = [&crypto::hash::sha256(&front)[..], head].concat();
    let mut sealing = encrypt(&[identity.recipient()], Vec::new()).expect("seals");
    for part in [&(head.len() as u32).to_be_bytes()[..], &head, &[0; 4], rest] {
        sealing.write_all(part).expect("seals");
    }
    signed(manifest, &sealing.finish().expect("seals"), key)
}

/// Builds a segment of the backup log, signed by `key`. With an empty `body`, it is a generation marker.
#[must_use]
pub fn write_segment(body: &[u8], key: &P256Signer) -> Vec<u8> {
    let range = EntryRange { start_index: 7, end_index: 9, cut_id: [3; 16], keys_sha256: [4; 32] };
    let header = Header {
        cluster_id: CLUSTER.0,
        generation: Generation::FIRST,
        sequence: SEQUENCE,
        cluster_spki: key.spki_der(),
        previous_sha256: [5; 32],
        time_ms: Time(6),
        entries: (!body.is_empty()).then_some(range),
        ancestry: state::Ancestry::default(),
        follows: None,
    };
    segment::sign(&header, body, key).expect("encodes")
}

/// Parses a segment that has the name of those from [`write_segment`], and returns the hash of the key that signed it.
#[must_use]
pub fn segment_signer(bytes: &[u8]) -> Option<SpkiHash> {
    Segment::parse(bytes, CLUSTER, SEQUENCE).ok().map(|segment| segment.signer)
}

/// Parses the plaintext of a segment's body, and returns the indexes of its entries.
#[must_use]
pub fn segment_indexes(plaintext: &[u8]) -> Option<Vec<u64>> {
    Some(segment::parse_contents(plaintext)?.entries.iter().map(|entry| entry.index).collect())
}
