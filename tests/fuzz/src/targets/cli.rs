//! Fuzz targets for declarative key and entry files, which are often written by someone other than the operator who
//! applies them.
//!
//! Applying the same file twice must change nothing, and no file may prune a resource that has no owner.

use std::path::PathBuf;

use ::types::NamespaceName;
use ::types::limits::SVID_TTL_DEFAULT;
use ::types::path_prefixes::is_under;
use chancery_client::proto::ca::v1::{CreateEntryRequest, Entry};
use chancery_client::proto::kms::v1::{CreateKeyRequest, Key};

use super::{scratch_dir, text_seeds};
use crate::Target;

/// The input file of `key apply`.
pub(super) const KEYS: Target = Target::new("cli-keys", keys, || {
    assert!(
        cli_commands::fuzzing::keys(&write_input_file(KEY_FILE.as_bytes()), PARENT, Vec::new()).is_some(),
        "seed should parse"
    );
    text_seeds(&[KEY_FILE, "keys: {a: &a {rotation_period: none}, b: *a}", r#"{"keys":{"a":{"min_version":1}}}"#])
})
.tokens(YAML_TOKENS)
.spare_bytes(ALIAS_EXPANSION_BYTES);

/// The input file of `entry apply`.
pub(super) const ENTRIES: Target = Target::new("cli-entries", entries, || {
    assert!(
        cli_commands::fuzzing::entries(&write_input_file(ENTRY_FILE.as_bytes()), &namespace(), Vec::new()).is_some(),
        "seed should parse"
    );
    text_seeds(&[ENTRY_FILE, "entries: {a: &a {parent_agent: edge-7, svid_ttl: none, expire_time: none}, b: *a}"])
})
.tokens(YAML_TOKENS)
.spare_bytes(ALIAS_EXPANSION_BYTES);

/// The input file of `entry import --from spire`.
pub(super) const SPIRE: Target = Target::new("cli-spire", spire, || {
    let steps = cli_commands::fuzzing::spire_entries(SPIRE_FILE, &namespace(), &[]);
    assert_eq!(steps.map(|steps| steps.len()), Some(1), "seed should be imported");
    text_seeds(&[SPIRE_FILE])
})
.tokens(&[b"{a}", b"/ns/pay/", b"/spire/server", b"gid:", b"sha256:", b"systemd", b"id:", b"true", b"4294967295"])
// Each `{},` is an entry with its own report.
.spare_bytes(4 << 20);

const PARENT: &str = "namespaces/pay";
/// Extra memory allowance: a short YAML alias expands to a full copy of its anchor.
const ALIAS_EXPANSION_BYTES: usize = 32 << 20;
const YAML_TOKENS: &[&[u8]] = &[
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
  codes:
    algorithm: ff1-aes-256
    masking: {template: custom, alphabet: abcdef, separators: _, reveal_last: 2}
  cards:
    algorithm: aes-256-gcm
    exportable: true
    rotation_period: 90d
    rotation_jitter: 1h30m
    rotate_after: {uses: 1000000, bytes: 1TiB}
    labels: {env: prod}
    deletion_protection: true
    waiting_period: 7d
  releases: {algorithm: ed25519, usage_limit: {uses: 10000}}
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

const SPIRE_FILE: &str = r#"{"entries":[{"id":"prod.0a1b","admin":false,"created_at":"1","expires_at":"4000000000",
"spiffe_id":{"trust_domain":"example.org","path":"/billing/api"},"dns_names":["api.pay.example"],"hint":"main",
"parent_id":{"trust_domain":"example.org","path":"/web"},"federates_with":["other.example"],"x509_svid_ttl":600,
"selectors":[{"type":"unix","value":"uid:1000"},{"type":"k8s","value":"pod-label:app:api"}],"jwt_svid_ttl":0,
"additional_attributes":{"jwt_svid_include_jti":true}}],"next_page_token":""}"#;

fn namespace() -> NamespaceName {
    NamespaceName::parse("pay").unwrap()
}

fn write_input_file(input: &[u8]) -> PathBuf {
    let path = scratch_dir().join("manifest.yaml");
    std::fs::write(&path, input).unwrap();
    path
}

fn keys(input: &[u8]) {
    let path = write_input_file(input);
    let Some(steps) = cli_commands::fuzzing::keys(&path, PARENT, Vec::new()) else { return };
    let mut existing: Vec<Key> =
        steps.into_iter().map(|step| key_from_request(step.expect("every step should be a create"))).collect();
    // Add an unowned key under a name that no file can declare.
    existing.push(Key { name: format!("{PARENT}/keys/no name"), ..Key::default() });
    let second_plan = cli_commands::fuzzing::keys(&path, PARENT, existing).expect("file should parse a second time");
    assert!(second_plan.is_empty(), "applying the file twice is not idempotent");
}

/// Returns the key that a cluster would create for this request.
fn key_from_request(request: CreateKeyRequest) -> Key {
    Key {
        name: format!("{}/keys/{}", request.parent, request.key_id),
        algorithm: request.algorithm,
        rotation_period: request.rotation_period,
        rotation_jitter: request.rotation_jitter,
        rotate_after: request.rotate_after,
        usage_limit: request.usage_limit,
        budget: request.budget,
        labels: request.labels,
        deletion_protection: request.deletion_protection,
        exportable: request.exportable,
        masking: request.masking,
        waiting_period: request.waiting_period,
        min_version: 1,
        ..Key::default()
    }
}

fn entries(input: &[u8]) {
    let path = write_input_file(input);
    let Some(steps) = cli_commands::fuzzing::entries(&path, &namespace(), Vec::new()) else { return };
    let mut existing: Vec<Entry> =
        steps.into_iter().map(|step| entry_from_request(step.expect("every step should be a create"))).collect();
    existing.push(Entry { name: format!("{PARENT}/entries/no name"), ..Entry::default() });
    let second_plan =
        cli_commands::fuzzing::entries(&path, &namespace(), existing).expect("file should parse a second time");
    assert!(second_plan.is_empty(), "applying the file twice is not idempotent");
}

fn spire(input: &[u8]) {
    let Ok(text) = str::from_utf8(input) else { return };
    let Some(steps) = cli_commands::fuzzing::spire_entries(text, &namespace(), &[]) else { return };
    let created: Vec<Entry> =
        steps.into_iter().map(|step| entry_from_request(step.expect("every step should be a create"))).collect();
    for Entry { path, parent_agent, selectors, .. } in &created {
        assert!(is_under(path, "/billing") || path.starts_with("/ns/pay/"), "{path} is outside the namespace");
        assert_eq!(parent_agent, "agents/web-1");
        assert!(!selectors.is_empty() && !selectors.iter().any(|selector| selector.starts_with("unix:gid:")));
        assert!(!selectors.iter().chain([path]).any(|text| text.contains('{')), "an entry became a template");
    }
    let second_plan =
        cli_commands::fuzzing::spire_entries(text, &namespace(), &created).expect("file should parse again");
    assert!(second_plan.is_empty(), "importing the file twice is not idempotent");
}

/// Returns the entry that a cluster would create for this request.
fn entry_from_request(request: CreateEntryRequest) -> Entry {
    let mut entry = request.entry.unwrap();
    entry.name = format!("{}/entries/{}", request.parent, request.entry_id);
    entry.selectors.sort();
    let ttl = entry.svid_ttl.get_or_insert_default();
    if (ttl.seconds, ttl.nanos) == (0, 0) {
        ttl.seconds = i64::try_from(SVID_TTL_DEFAULT.0 / 1_000).unwrap();
    }
    entry
}
