//! Fuzz targets for manifests and SPIRE's exports, which are often written by someone other than the operator who
//! applies them.

use ::types::limits::SVID_TTL_DEFAULT;
use ::types::path_prefixes::is_under;
use ::types::{NamespaceName, Scope};
use chancery_client::proto::ca::v1::{CreateEntryRequest, Entry};
use manifest::{File, Manifest};

use super::text_seeds;
use crate::Target;

/// An input file of `apply`.
pub(super) const MANIFEST: Target = Target::new("cli-manifest", parse_manifest, || {
    assert!(parse(MANIFEST_FILE).is_ok(), "seed should parse");
    text_seeds(&[MANIFEST_FILE, r#"{"kind":"Key","name":"a"}"#])
})
.tokens(YAML_TOKENS)
.spare_bytes(DESCRIPTOR_BYTES);

/// The input file of `entry import --from spire`.
pub(super) const SPIRE: Target = Target::new("cli-spire", spire, || {
    let steps = cli_commands::fuzzing::spire_entries(SPIRE_FILE, &namespace(), &[]);
    assert_eq!(steps.map(|steps| steps.len()), Some(1), "seed should be imported");
    text_seeds(&[SPIRE_FILE])
})
.tokens(&[b"{a}", b"/ns/pay/", b"/spire/server", b"gid:", b"sha256:", b"systemd", b"id:", b"true", b"4294967295"])
// Each `{},` is an entry with its own report.
.spare_bytes(4 << 20);

/// Extra memory allowance: the first input loads the descriptors of the API.
const DESCRIPTOR_BYTES: usize = 32 << 20;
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
    b"kind: ",
    b"\x1b[2K",
    b"18446744073709551615",
];

const MANIFEST_FILE: &str = "kind: Scope
namespace: pay
---
kind: Key
name: cards
algorithm: aes-256-gcm
rotation_period: 90d
budget: {items: 1000, period: 1h}
labels: {env: prod}
---
kind: Entry
name: api
parent_agent: agents/edge-7
selectors: [unix:uid:1000, unix:path:/usr/bin/api]
expire_time: 2027-01-01T00:00:00Z
---
{kind: RoleBinding, principal: operators/a, role: key-user, scope: namespaces/pay}
";

const SPIRE_FILE: &str = r#"{"entries":[{"id":"prod.0a1b","admin":false,"created_at":"1","expires_at":"4000000000",
"spiffe_id":{"trust_domain":"example.org","path":"/billing/api"},"dns_names":["api.pay.example"],"hint":"main",
"parent_id":{"trust_domain":"example.org","path":"/web"},"federates_with":["other.example"],"x509_svid_ttl":600,
"selectors":[{"type":"unix","value":"uid:1000"},{"type":"k8s","value":"pod-label:app:api"}],"jwt_svid_ttl":0,
"additional_attributes":{"jwt_svid_include_jti":true}}],"next_page_token":""}"#;

fn namespace() -> NamespaceName {
    NamespaceName::parse("pay").unwrap()
}

fn parse(text: &str) -> Result<Manifest, manifest::Error> {
    Manifest::parse(&[File { path: "a.yaml".to_owned(), text: text.to_owned() }], &Scope::Namespace(namespace()))
}

/// An error is printed in a terminal and in a pull request, so it must not contain an escape sequence.
fn parse_manifest(input: &[u8]) {
    if let Ok(Err(error)) = str::from_utf8(input).map(parse) {
        assert!(!error.to_string().contains('\x1b'), "{error:?}");
    }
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
