//! Tests the parser on backups that were recorded from Vault 2.0.1.

use super::*;

const BACKUPS: &str = include_str!("testdata/backups.jsonl");
const EXPORTS: &str = include_str!("testdata/exports.txt");

fn exports(name: &str) -> Vec<Vec<&'static str>> {
    EXPORTS.lines().map(|line| line.split(' ').collect::<Vec<_>>()).filter(|row| row[0] == name).collect()
}

fn recorded(name: &str) -> (&'static str, Algorithm) {
    let json = BACKUPS.lines().find(|line| line.contains(&format!(r#""name":"{name}""#))).expect("recorded");
    (json, kms::vault::parse_type(exports(name)[0][1]).expect("known type"))
}

/// Parses a backup in which the first `from` is replaced.
fn parse_edited(name: &str, from: &str, to: &str) -> Result<Backup, String> {
    let (json, algorithm) = recorded(name);
    assert!(json.contains(from), "{from}");
    Backup::parse(json.replacen(from, to, 1).as_bytes(), algorithm)
}

#[test]
fn versions_match_what_vault_exports() {
    assert_eq!(BACKUPS.lines().count(), 14);
    for name in BACKUPS.lines().map(|line| line.split('"').nth(5).expect("name")) {
        let (json, algorithm) = recorded(name);
        let rows = exports(name);
        let backup = Backup::parse(json.as_bytes(), algorithm).unwrap_or_else(|error| panic!("{name}: {error}"));
        let derivation = if ["derived", "convergent"].contains(&name) { name } else { "" };
        assert_eq!((backup.derivation.as_str(), backup.versions.len()), (derivation, rows.len()), "{name}");
        for (version, row) in backup.versions.iter().zip(rows) {
            let key = match algorithm.key_type() {
                // Vault shows an Ed25519 key without the 12 bytes that precede it in a SubjectPublicKeyInfo.
                Some(kind) => {
                    let mut public = kind.public_key(version.secret.expose()).expect("PKCS#8");
                    public.split_off(if kind == KeyType::Ed25519 { 12 } else { 0 })
                }
                None => version.secret.expose().to_vec(),
            };
            let parsed = [version.number.to_string(), STANDARD.encode(version.hmac_key.expose()), STANDARD.encode(key)];
            assert_eq!(parsed, [row[2], row[3].trim_matches('-'), row[4]], "{name}");
            assert!(version.created.to_rfc3339().starts_with("2026-"), "{name}");
        }
    }
}

#[test]
fn accepts_openbao_type_number_for_hmac() {
    assert!(parse_edited("hmac", r#""type":11"#, r#""type":10"#).is_ok());
}

#[test]
fn refuses_unsupported_and_damaged_keys() {
    for (name, from, to, expected) in [
        ("derived", r#""kdf":1"#, r#""kdf":0"#, "kdf 0"),
        ("convergent", r#""convergent_version":3"#, r#""convergent_version":2"#, "version 2 of convergent"),
        ("archived", r#""version_template":"""#, r#""version_template":"k{{version}}:""#, "version_template"),
        ("chacha20-poly1305", r#""type":5"#, r#""type":11"#, "type number 11"),
        ("archived", r#""latest_version":3"#, r#""latest_version":4"#, "versions are missing"),
        ("trimmed", r#""min_available_version":3"#, r#""min_available_version":2"#, "versions are missing"),
        ("archived", r#""key":""#, r#""key":"AAAA"#, "version 3 is invalid"),
        ("archived", exports("archived")[0][4], "AAAA", "version 1 is invalid"),
        ("archived", exports("archived")[2][4], exports("archived")[0][4], "version 3 is invalid"),
        ("ed25519", r#""hmac_key":""#, r#""hmac_key":"AAAA"#, "version 1 is invalid"),
        ("ecdsa-p256", r#""ec_d""#, r#""other""#, "no private key"),
        ("ecdsa-p384", r#","ec_y""#, r#"1,"ec_y""#, "version 1 is invalid"),
        ("rsa-2048", r#""D":"#, r#""D":1"#, "version 1 is invalid"),
    ] {
        let error = parse_edited(name, from, to).expect_err(expected);
        assert!(error.contains(expected), "{name}: {error}");
    }
}

#[test]
fn refuses_every_truncation() {
    let (json, algorithm) = recorded("ecdsa-p256");
    for end in 0..json.len() {
        assert_eq!(Backup::parse(&json.as_bytes()[..end], algorithm).expect_err("truncated"), CORRUPT);
    }
}

#[test]
fn quotes_only_big_numbers_outside_strings() {
    let check = |json: &str, expected: &str| {
        let [json, expected] = [json, expected].map(|text| text.replace('N', "12345678901234567890"));
        assert_eq!(quote_big_numbers(json.as_bytes()).expose(), expected.as_bytes());
    };
    check(r#"[N,7,"N","\"N","\\",N]"#, r#"["N",7,"N","\"N","\\","N"]"#);
}
