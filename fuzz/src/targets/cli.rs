//! Files that declare keys and entries: whoever applies one has often not written it.
//!
//! The same file twice changes nothing, and none prunes what has no owner.

use std::path::PathBuf;

use ::types::NamespaceName;
use ::types::limits::SVID_TTL_DEFAULT;
use chancery_client::proto::ca::v1::{CreateEntryRequest, Entry};
use chancery_client::proto::kms::v1::{CreateKeyRequest, Key};

use super::{scratch, texts};
use crate::engine::Target;

/// The file of `key apply`.
pub(super) const KEYS: Target = Target::new("cli-keys", keys, || {
    assert!(::cli::fuzzing::keys(&file(KEY_FILE.as_bytes()), PARENT, Vec::new()).is_some(), "the seed is read");
    texts(&[KEY_FILE, "keys: {a: &a {rotation_period: none}, b: *a}", r#"{"keys":{"a":{"min_version":1}}}"#])
})
.tokens(YAML)
.spare_bytes(ALIASES_BYTES);

/// The file of `entry apply`.
pub(super) const ENTRIES: Target = Target::new("cli-entries", entries, || {
    assert!(::cli::fuzzing::entries(&file(ENTRY_FILE.as_bytes()), &pay(), Vec::new()).is_some(), "the seed is read");
    texts(&[ENTRY_FILE, "entries: {a: &a {parent_agent: edge-7, svid_ttl: none, expire_time: none}, b: *a}"])
})
.tokens(YAML)
.spare_bytes(ALIASES_BYTES);

const PARENT: &str = "namespaces/pay";
/// An alias of a few bytes is a copy of all that it names.
const ALIASES_BYTES: usize = 32 << 20;
const YAML: &[&[u8]] = &[
    b"&a ",
    b"*a",
    b"<<: ",
    b"!!binary ",
    b"---\n",
    b"\n  ",
    b": |\n",
    b"? ",
    b"[[[[",
    b"none",
    b"managed-by",
    b"18446744073709551615",
];

const KEY_FILE: &str = "owner: team-pay
keys:
  cards:
    algorithm: aes-256-gcm
    exportable: true
    rotation_period: 90d
    rotation_jitter: 1h30m
    rotate_after: {uses: 1000000, bytes: 1TiB}
    labels: {env: prod}
    deletion_protection: true
    waiting_period: 7d
  releases: {algorithm: ed25519, ceiling: {uses: 10000}}
  plain:
";

const ENTRY_FILE: &str = "owner: team-pay
parent_agent: edge-7
entries:
  api:
    selectors: [unix:uid:1000, unix:path:/usr/bin/api]
    svid_ttl: 30m
    dns_names: [api.pay.example]
    hint: main
    federates_with: [other.example]
    labels: {env: prod}
  batch:
    path: /ns/pay/jobs/batch
    parent_agent: agents/edge-8
    selectors: [unix:uid:1001]
    expire_time: 2027-01-01T00:00:00Z
";

fn pay() -> NamespaceName {
    NamespaceName::parse("pay").unwrap()
}

fn file(input: &[u8]) -> PathBuf {
    let path = scratch().join("declared.yaml");
    std::fs::write(&path, input).unwrap();
    path
}

fn keys(input: &[u8]) {
    let path = file(input);
    let Some(steps) = ::cli::fuzzing::keys(&path, PARENT, Vec::new()) else { return };
    let mut held: Vec<Key> = steps.into_iter().map(|step| made_key(step.expect("all are new"))).collect();
    // Under a name that no file can have declared.
    held.push(Key { name: format!("{PARENT}/keys/no name"), ..Key::default() });
    let again = ::cli::fuzzing::keys(&path, PARENT, held).expect("it could be a moment ago");
    assert!(again.is_empty(), "the same file again changes something");
}

/// The key that a cluster makes of a request.
fn made_key(request: CreateKeyRequest) -> Key {
    Key {
        name: format!("{}/keys/{}", request.parent, request.key_id),
        algorithm: request.algorithm,
        rotation_period: request.rotation_period,
        rotation_jitter: request.rotation_jitter,
        rotate_after: request.rotate_after,
        ceiling: request.ceiling,
        labels: request.labels,
        deletion_protection: request.deletion_protection,
        exportable: request.exportable,
        waiting_period: request.waiting_period,
        min_version: 1,
        ..Key::default()
    }
}

fn entries(input: &[u8]) {
    let path = file(input);
    let Some(steps) = ::cli::fuzzing::entries(&path, &pay(), Vec::new()) else { return };
    let mut held: Vec<Entry> = steps.into_iter().map(|step| made_entry(step.expect("all are new"))).collect();
    held.push(Entry { name: format!("{PARENT}/entries/no name"), ..Entry::default() });
    let again = ::cli::fuzzing::entries(&path, &pay(), held).expect("it could be a moment ago");
    assert!(again.is_empty(), "the same file again changes something");
}

/// The entry that a cluster makes of a request.
fn made_entry(request: CreateEntryRequest) -> Entry {
    let mut entry = request.entry.unwrap();
    entry.name = format!("{}/entries/{}", request.parent, request.entry_id);
    entry.selectors.sort();
    let ttl = entry.svid_ttl.get_or_insert_default();
    if (ttl.seconds, ttl.nanos) == (0, 0) {
        ttl.seconds = i64::try_from(SVID_TTL_DEFAULT.0 / 1_000).unwrap();
    }
    entry
}
