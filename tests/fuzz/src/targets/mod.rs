//! Fuzz targets, grouped by crate. Every target is listed in [`ALL`].
//!
//! A decoder has a target if its input crosses a trust boundary (from a caller, a local process, another node or a
//! user-supplied file) or comes from disk. Chancery's own formats have targets even if they are parsed only after AEAD
//! authentication, as defense in depth.

mod acme;
mod agent;
mod attest;
mod audit;
mod aws;
mod ca;
mod cli;
mod client;
mod compliance;
mod crypto;
mod data_set;
mod detect;
mod kmip;
mod kms;
mod pki;
mod policy;
mod policy_context;
mod proto;
mod raft;
mod server;
mod server_config;
mod state;
mod types;
mod vault;

use serde_json::Value;

use crate::Target;

/// All fuzz targets, in the order in which they run.
pub const ALL: &[Target] = &[
    types::NAMES,
    types::SPIFFE_ID,
    types::PRINCIPAL,
    crypto::AGE_FILE,
    crypto::AGE_TEXT,
    crypto::SEALED_BOX,
    crypto::SHARES,
    crypto::PRIVATE_KEY,
    crypto::PKI_FILE,
    kms::CIPHERTEXT,
    kms::STREAM,
    kms::ENVELOPE,
    kms::WRAPPED,
    kms::SIGNATURE,
    kms::IMPORT,
    kms::WRAPPED_IMPORT,
    kms::RECIPIENT,
    kms::PAIRS,
    kms::MASKING,
    kmip::TTLV,
    kmip::OBJECT,
    ca::REQUEST,
    ca::CERTIFICATE,
    ca::PEER,
    ca::BUNDLE,
    ca::EXTERNAL_BUNDLE,
    ca::JWT,
    ca::TEXT,
    pki::CHAIN,
    pki::REQUEST,
    pki::CRL,
    pki::OCSP,
    pki::TEXT,
    attest::TOKEN,
    attest::CLAIMS,
    attest::USER_CLAIMS,
    attest::MACHINE,
    attest::AWS,
    attest::DISCOVERY,
    attest::KEYS,
    audit::LEAF,
    audit::CHECKPOINT,
    audit::NOTE,
    audit::MANIFEST,
    audit::RECEIPT,
    audit::BUNDLE,
    audit::PROOF,
    audit::ARCHIVE,
    compliance::MANIFEST,
    acme::REQUEST,
    policy::DOCUMENT,
    detect::EVENT,
    detect::RULE,
    detect::INDICATORS,
    detect::CHECKPOINT,
    state::PROPOSAL,
    state::SNAPSHOT,
    client::TOKEN,
    client::TRUST,
    client::KEY_FILE,
    client::SSH_KEY,
    client::TEXT,
    policy_context::HYPOTHETICAL,
    proto::MESSAGE,
    agent::AUTHORITY,
    agent::CLUSTER,
    agent::MESH,
    agent::PODS,
    agent::CONTAINER,
    agent::CGROUP,
    agent::PATH,
    cli::MANIFEST,
    cli::SPIRE,
    vault::BACKUP,
    vault::POLICY,
    vault::AUDIT_LOG,
    vault::TEXT,
    vault::VERSIONS,
    aws::SIGNATURE,
    aws::KEY_ID,
    aws::MEMBERS,
    aws::STS,
    aws::SESSION,
    data_set::DATA_SET,
    raft::PAYLOAD,
    raft::MESSAGE,
    raft::FILES,
    server::AUDIT_FILE,
    server::AUDIT_HEADER,
    server::AUDIT_TOKEN,
    server::BACKUP,
    server::BACKUP_BODY,
    server::SEGMENT,
    server::SEGMENT_BODY,
    server::DATA_DIR_FILES,
    server::SHARE,
    server::REQUEST,
    server::REPLY,
    server::FILTER,
    server::SCIM,
    server::SECURITY_EVENT,
    server::FRAMING,
    server_config::CONFIG,
];

/// Returns the input as a string if it is valid UTF-8.
fn text(input: &[u8]) -> Option<&str> {
    std::str::from_utf8(input).ok()
}

/// Converts strings to seeds.
fn text_seeds(strings: &[&str]) -> Vec<Vec<u8>> {
    strings.iter().map(|text| text.as_bytes().to_vec()).collect()
}

/// Splits off a chunk with a two-byte big-endian length prefix. The chunk is truncated if the input is too short.
fn split_chunk(input: &[u8]) -> (&[u8], &[u8]) {
    let Some((length, rest)) = input.split_first_chunk::<2>() else { return (&[], &[]) };
    rest.split_at(usize::from(u16::from_be_bytes(*length)).min(rest.len()))
}

/// Encodes chunks in the format that [`split_chunk`] reads.
fn join_chunks(chunks: &[&[u8]]) -> Vec<u8> {
    chunks.iter().flat_map(|chunk| [&(chunk.len() as u16).to_be_bytes(), *chunk].concat()).collect()
}

/// Returns a JSON struct field, or null if it is missing. Serde also accepts an array as a struct, so arrays are
/// indexed by `position`.
fn json_field<'a>(value: &'a Value, name: &str, position: usize) -> &'a Value {
    if value.is_array() { &value[position] } else { &value[name] }
}

/// Returns the elements of a JSON array, or an empty slice for any other value.
fn json_elements(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// Creates and returns this process's directory for temporary input files.
#[must_use]
pub fn scratch_dir() -> std::path::PathBuf {
    use std::os::unix::fs::DirBuilderExt as _;
    let dir = std::env::temp_dir().join(format!("chancery-fuzz-{}", std::process::id()));
    std::fs::DirBuilder::new().mode(0o700).recursive(true).create(&dir).unwrap();
    dir
}

/// Returns a fixed test key, so that signatures in committed seeds verify in every run.
fn test_signer() -> ::crypto::sign::P256Signer {
    ::crypto::sign::P256Signer::from_pkcs8(include_bytes!("test_key.pk8")).expect("test key should be valid PKCS#8")
}
