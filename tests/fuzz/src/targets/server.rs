//! Fuzz targets for input that a node reads from its data directory, from operator files and from callers.

use std::path::PathBuf;
use std::sync::OnceLock;

use ::crypto::recipients::Identity;
use ::server::fuzzing as entry;
use ::state::{State, write_snapshot};

use super::{join_chunks, split_chunk, test_signer, text, text_seeds};
use crate::Target;

/// A complete audit log file.
pub(super) const AUDIT_FILE: Target = Target::new("server-audit-file", audit_file, || {
    vec![
        entry::write_audit_file(&[]),
        entry::write_audit_file(&[b"one", b"two, longer"]),
        entry::write_audit_file(&[&b"one"[..]; 6]),
    ]
})
.tokens(&[b"\xc5\xa7", b"\xc5\xa7\x00\x00\x00\x03"]);

/// The contents of an audit file header or search index. The target adds a valid digest.
pub(super) const AUDIT_HEADER: Target = Target::new("server-audit-header", audit_header, || {
    let file = entry::write_audit_file(&[]);
    vec![
        file[12..file.len() - 32].to_vec(),
        [&[0; 5][..], &[7; 32]].concat(),
        [&[0, 0, 1, 1, b'a', 1, 3, 0, 0][..], &[7; 32]].concat(),
    ]
});

/// An audit page token sent by a caller.
pub(super) const AUDIT_TOKEN: Target =
    Target::new("server-audit-token", audit_token, || vec![entry::write_page_token().into_bytes()])
        .tokens(&[b"_", b"-", b"=", b"A"]);

/// Input parsed before authentication: a call's timeout header, followed by its body.
pub(super) const FRAMING: Target = Target::new(
    "server-framing",
    |input| entry::framing(split_chunk(input).0, split_chunk(input).1),
    || vec![[&join_chunks(&[b"30S"])[..], b"\0\0\0\0\x04\x0a\x02ab"].concat()],
)
.tokens(&[b"99999999H", b"\0\0\x40\0\0"]);

/// A complete backup file.
pub(super) const BACKUP: Target = Target::new("server-backup", backup, || {
    let manifest = manifest();
    vec![entry::signed(&manifest, b"body", &test_signer()), manifest]
})
.tokens(&[b"CHYBKUP\x01", b"CHYBEND\x01", b"\"recipients\": [", b"\"cluster_spki\": \"", b"\"index\": "])
.bytes_max(8 << 10);

/// The plaintext body of a backup: head, state and audit records. The target adds valid encryption, a signature and a
/// manifest.
pub(super) const BACKUP_BODY: Target = Target::new("server-backup-body", backup_body, || {
    let mut state = Vec::new();
    write_snapshot(&State::new(), &mut |bytes| {
        state.extend_from_slice(bytes);
        Ok(())
    })
    .unwrap();
    let section = |bytes: &[u8]| [&(bytes.len() as u32).to_be_bytes()[..], bytes, &[0; 4]].concat();
    let head = [&[1, 0, 0, 0, 1][..], &[5; 32], &[0]].concat();
    let leaf = [&3_u32.to_be_bytes()[..], b"one"].concat();
    vec![
        [join_chunks(&[&head]), section(&state), section(&leaf)].concat(),
        [join_chunks(&[&head]), section(&[]), section(&[])].concat(),
    ]
})
.spare_bytes(8 << 20);

/// A segment of the backup log: its framing, header and signature.
pub(super) const SEGMENT: Target = Target::new("server-segment", segment, || {
    let seeds = [&b"body"[..], b""].map(|body| entry::write_segment(body, &test_signer()));
    assert!(seeds.iter().all(|seed| entry::segment_signer(seed).is_some()), "a seed is invalid");
    seeds.into()
})
.tokens(&[b"CHYBLOG\x01", b"\"entries\":null", b"\"sequence\":", b"\"generation\":", b"18446744073709551615"]);

/// The plaintext body of a segment: a root key and entries.
pub(super) const SEGMENT_BODY: Target = Target::new("server-segment-body", segment_body, || {
    let mut body = [&[0, 0, 0, 1][..], &[5; 32]].concat();
    let mut seeds = vec![body.clone()];
    for (index, seed) in (1_u64..=3).zip((super::state::PROPOSAL.seeds)()) {
        // Those seeds start with a length of their own.
        let proposal = &seed[2..];
        body.extend([&index.to_be_bytes()[..], &(proposal.len() as u32).to_be_bytes(), proposal].concat());
        seeds.push(body.clone());
    }
    assert_eq!(entry::segment_indexes(&body), Some(vec![1, 2, 3]), "a seed is invalid");
    seeds
})
.spare_bytes(2 << 20);

/// The `seal.json`, `node.json` and `members.json` files.
pub(super) const DATA_DIR_FILES: Target = Target::new("server-data-dir", data_dir_files, || {
    let node = br#"{"version":2,"cluster":"01010101010101010101010101010101","node":1,"trust_domain":"example.org"}"#;
    let members =
        format!(r#"{{"members":{{"1":{{"address":"127.0.0.1:7444","spki":"{}","voter":true}}}}}}"#, "07".repeat(32));
    let seals = entry::write_seal_records(data_dir()).into_iter().map(|seal| [&[0][..], &seal].concat());
    seals.chain([[&[1][..], node].concat(), [&[2][..], members.as_bytes()].concat()]).collect()
})
.tokens(&[
    b"\"next_slot\":4294967295",
    b"\"epoch\":4294967295",
    b"\"staged\":{",
    b"\"slots\":[",
    b"\"type\":\"file\"",
    b"\"type\":\"shamir\"",
    b"\"threshold\":255",
])
.bytes_max(16 << 10)
.spare_bytes(4 << 20);

/// An unseal share as entered by its holder.
pub(super) const SHARE: Target = Target::new("server-share", share, || vec![entry::write_share(), b"chs1.".to_vec()])
    .tokens(&[b"chs1.", b"_", b"="]);

/// API requests, as they are converted to state machine commands.
pub(super) const REQUEST: Target = Target::new("server-request", request, || {
    let texts = [
        "namespaces/default",
        "namespaces/a/keys/b",
        "namespaces/a/entries/b",
        "agents/a",
        "operators/root",
        "node-1",
        "cluster",
    ];
    let texts = texts.iter().map(|text| [&[9], text.as_bytes()].concat());
    let times = [&b"\x08\x01\x10\x80\x80\x80\x01"[..], b"\x08\xff\xff\xff\xff\xff\xff\xff\xff\x7f"];
    let requests = (0..9).flat_map(|variant| times.map(|time| [&[variant][..], time].concat()));
    let nested =
        (0..9).map(|variant| [&[variant][..], b"\x0a\x08operator\x12\x06\x0a\x01a\x12\x01b\x1a\x02\x08\x01"].concat());
    texts.chain(requests).chain(nested).collect()
})
.tokens(&[
    b"namespaces/",
    b"/keys/",
    b"/entries/",
    b"operators/",
    b"spiffe://example.org/ns/a/b",
    b"key-admin",
    b"cluster",
]);

/// A state machine reply returned to a proposer on another node.
pub(super) const REPLY: Target =
    Target::new("server-reply", reply, || vec![vec![0, 0], vec![0, 1, 7], vec![1, 3, 2, b'n', b'o']]);

/// A list filter expression sent by a caller.
pub(super) const FILTER: Target = Target::new("server-filter", filter, || {
    text_seeds(&[
        "labels.env = prod AND (enabled = true OR -usage.uses >= 7)",
        "NOT algorithm = aes-256-gcm AND name:'\\'' AND create_time > 2027-01-01T00:00:00Z",
        "rotation_period <= 3600s OR name = \"*/keys/a*b\"",
    ])
})
.tokens(&[b" AND ", b" OR ", b"NOT ", b"labels.", b"usage.count_time", b":*", b"!=", b"((((", b"'", b"\\"])
// Parsing the first filter loads the descriptors of all protobuf messages, which stay in memory.
.spare_bytes(8 << 20);

/// The body or filter of a SCIM request.
pub(super) const SCIM: Target = Target::new("server-scim", scim, || {
    text_seeds(&[
        r#"{"Operations":[{"op":"remove","path":"members[value eq \"a\"]"},{"op":"add","value":{"active":"False"}}]}"#,
        r#"{"userName":"a","displayName":"b","members":[{"value":"c"}],"count":1,"attributes":["id"]}"#,
        r#"not (userName sw "a") and (members[value eq "b"] or meta.created gt "2027-01-01T00:00:00Z")"#,
    ])
})
.tokens(&[b" and ", b" or ", b"not (", b" pr", b" eq ", b"members[", b"urn:ietf:params:scim:schemas:core:2.0:User:"])
// The first filter builds the parser's lexer, which stays in memory.
.spare_bytes(32 << 20);

/// The claims of a security event, after its signature was verified.
pub(super) const SECURITY_EVENT: Target = Target::new("server-security-event", security_event, || {
    text_seeds(&[concat!(
        r#"{"jti":"1","iat":1,"events":{"https://schemas.openid.net/secevent/caep/event-type/session-revoked":{}},"#,
        r#""sub_id":{"user":{"format":"email","email":"a"},"session":{"format":"opaque","id":"b"}}}"#,
    )])
})
.tokens(&[b"aliases", b"identifiers", b"iss_sub", b"event_timestamp", b"risk-level-change", b"current_level"]);

fn scim(input: &[u8]) {
    let _ = (entry::parse_scim_body(input), text(input).map(entry::scim_filter));
}

fn security_event(input: &[u8]) {
    for principal in entry::security_event(input).unwrap_or_default() {
        assert!(principal.to_string().starts_with("users/corp/"), "an event reached outside its identity provider");
    }
}

fn filter(input: &[u8]) {
    let Some(text) = text(input) else { return };
    // Skip the `AND` check below for a long or deeply nested filter, because the combined filter could exceed the
    // parser's limits.
    let is_deeply_nested = text.matches(['(', '-']).count() + text.matches("NOT").count() > 12;
    if entry::filter(text) && !is_deeply_nested && text.len() <= 150 {
        assert!(entry::filter(&format!("({text}) AND enabled = true")));
    }
}

fn data_dir() -> &'static std::path::Path {
    static DIR: OnceLock<PathBuf> = OnceLock::new();
    DIR.get_or_init(super::scratch_dir)
}

fn identity() -> &'static Identity {
    static IDENTITY: OnceLock<Identity> = OnceLock::new();
    IDENTITY.get_or_init(Identity::generate)
}

fn manifest() -> Vec<u8> {
    static MANIFEST: OnceLock<Vec<u8>> = OnceLock::new();
    MANIFEST.get_or_init(|| entry::write_manifest(&test_signer(), &identity().recipient())).clone()
}

fn audit_file(input: &[u8]) {
    if let Some(reencoded) = entry::audit_file(input) {
        assert!(input.starts_with(&reencoded), "accepted a non-canonical header or frame encoding");
    }
}

fn audit_header(input: &[u8]) {
    if let (original, Some(reencoded)) = entry::audit_header(input) {
        assert_eq!(original, reencoded, "accepted a non-canonical header encoding");
    }
    if let Some((once, twice)) = entry::summary(input) {
        assert_eq!(once, twice);
    }
}

fn audit_token(input: &[u8]) {
    let _ = text(input).map(entry::page_token);
}

fn backup(input: &[u8]) {
    if let Some(reencoded) = entry::manifest(input) {
        assert_eq!(entry::manifest(&reencoded), Some(reencoded));
    }
    let path = data_dir().join("backup");
    std::fs::write(&path, input).unwrap();
    let Ok(inspected) = ::server::backup::inspect(&path, &mut |_| {}) else { return };
    assert_eq!(inspected.bytes, input.len() as u64);
    if inspected.check_pinned(&[::ca::spki_hash(&test_signer().spki_der())]).is_ok() {
        // The pinned key signed this backup, so its body must be the seed's body.
        assert_eq!(inspected.body_sha256, ::crypto::hash::sha256(b"body"), "accepted a forged backup body");
    }
}

fn backup_body(input: &[u8]) {
    let (head, rest) = split_chunk(input);
    let path = data_dir().join("sealed");
    std::fs::write(&path, entry::sealed(&manifest(), head, rest, &test_signer(), identity())).unwrap();
    let verified = ::server::backup::verify(&path, std::slice::from_ref(identity()), &[], &mut |_| {});
    assert!(verified.is_err(), "verified a backup that has no valid cluster state");
}

fn segment(input: &[u8]) {
    if entry::segment_signer(input) == Some(::ca::spki_hash(&test_signer().spki_der())) {
        // The fuzzer cannot sign, so all that precedes the signature must be as in a seed.
        let is_seed = |body: &[u8]| {
            let seed = entry::write_segment(body, &test_signer());
            let header_end = 12 + u32::from_be_bytes(seed[8..12].try_into().unwrap()) as usize;
            input.starts_with(&seed[..header_end + 4 + body.len()])
        };
        assert!(is_seed(b"body") || is_seed(b""), "accepted a forged segment");
    }
}

fn segment_body(input: &[u8]) {
    let Some(indexes) = entry::segment_indexes(input) else { return };
    assert!(indexes.is_sorted_by(|earlier, later| earlier < later), "accepted entries that are out of order");
    assert_eq!(entry::segment_indexes(&input[..input.len() - 1]), None, "accepted a truncated body");
}

fn data_dir_files(input: &[u8]) {
    let Some((variant, bytes)) = input.split_first() else { return };
    match variant % 3 {
        0 => {
            if let Some(reencoded) = entry::seal_record(data_dir(), bytes) {
                assert_eq!(entry::seal_record(data_dir(), &reencoded), Some(reencoded));
            }
        }
        1 => drop(entry::is_node_file(data_dir(), bytes)),
        _ => drop(entry::members_of_file(data_dir(), bytes)),
    }
}

fn share(input: &[u8]) {
    assert!(!text(input).is_some_and(entry::is_share), "accepted a forged unseal share");
}

fn request(input: &[u8]) {
    if let Some((variant, bytes)) = input.split_first() {
        let _ = entry::request(*variant, bytes);
    }
}

fn reply(input: &[u8]) {
    if let Ok(reply) = entry::reply(input) {
        let encoded = ::state::codec::encode_reply(&Ok(reply.clone()));
        assert_eq!(entry::reply(&encoded), Ok(reply));
    }
}
