//! Tests that lines of a real audit log are reduced to the expected requests.

use expect_test::expect;
use serde_json::json;

use super::*;

/// Responses that Vault 2.0.1 logged, with shorter HMACs and without the fields that are not read.
const LOG: &str = include_str!("testdata.jsonl");

fn new_log() -> AuditLog {
    let values = [("0edc89", "1"), ("b53944", "sha3-224")];
    let mounts = [("ar", "app"), ("ci", "other"), ("ci/jwt", "ci"), ("token", ""), ("userpass", "")];
    AuditLog {
        auth_mounts: mounts.map(|(mount, role)| (mount.to_owned(), Some(vec![role.to_owned()]))).into(),
        values: values.map(|(hash, value)| (format!("{HASHED}{hash}"), value.to_owned())).into(),
        ..AuditLog::default()
    }
}

fn describe(log: &mut AuditLog) -> String {
    let line = |RequestGroup { caller, request, hashed, count, .. }: RequestGroup| {
        let VaultRequest { method, path, body, wrapped, skip_validation, .. } = request;
        assert_eq!(skip_validation, !hashed.is_empty());
        format!("{caller}: {count} {method} {path} {body}{} {hashed:?}\n", if wrapped { " wrapped" } else { "" })
    };
    log.take().into_iter().map(line).collect()
}

/// Returns the response to an encryption, with other members in its request.
fn encryption(changes: Value) -> Vec<u8> {
    let mut entry: Value = serde_json::from_str(LOG.lines().nth(1).expect("a line")).expect("JSON");
    entry["request"].as_object_mut().expect("an object").extend(changes.as_object().cloned().expect("an object"));
    entry.to_string().into_bytes()
}

#[test]
fn successful_requests_are_grouped_by_caller() {
    let mut log = new_log();
    // The last line shows the HMAC of an empty string, which an earlier request has.
    let mounts = json!({
        "type": "response", "auth": {"accessor": "own"}, "request": {"operation": "read", "path": "sys/mounts"},
        "response": {"data": {"sys/": {"plugin_version": "hmac-sha256:eed0b2"}}},
    });
    log.own_accessor = "own".to_owned();
    log.read_line(&encryption(json!({"data": {"nonce": "hmac-sha256:eed0b2"}})));
    for line in LOG.lines().chain([mounts.to_string().as_str(), "", "cut off {", r#"{"type":"request"}"#]) {
        log.read_line(if line.is_empty() { String::new() } else { format!("<14>vault[7]: {line}\n") }.as_bytes());
    }
    assert_eq!(log.unreadable, 1);
    expect![[r#"
        auth/ar/app: 1 POST auth/ar/login {"role_id":"AAAA","secret_id":"AAAA"} {}
        auth/ar/app: 1 GET secret/* {} {}
        auth/ar/app: 1 POST pki/issue/web {"common_name":"a.b","ttl":600} {}
        auth/ar/app: 1 POST pki/issue/web {"common_name":"hashed.invalid","ttl":"1"} {"common_name", "ttl"}
        auth/ar/app: 1 POST auth/token/create {"ttl":"1"} {"ttl"}
        auth/ar/app: 1 POST team/transit/decrypt/a {"ciphertext":"vault:v1:AAAA","reference":"AAAA"} {}
        auth/ar/app: 1 POST team/transit/decrypt/a {"ciphertext":"vault:v1:AAAA"} {}
        auth/ar/app: 1 POST team/transit/encrypt/a {"context":"AAAA","key_version":"1","nonce":null,"plaintext":"AAAA"} {}
        auth/ar/app: 1 POST team/transit/encrypt/a {"nonce":""} {}
        auth/ar/app: 1 POST team/transit/encrypt/a {"plaintext":"AAAA"} {}
        auth/ar/app: 1 POST team/transit/encrypt/a {"plaintext":"AAAA"} wrapped {}
        auth/ar/app: 1 POST team/transit/sign/s {"hash_algorithm":"sha3-224","input":"AAAA","prehashed":false} {}
        auth/ci/jwt/ci: 1 POST auth/ci/jwt/login {"jwt":"AAAA"} {}
        auth/ci/jwt/ci: 1 POST team/transit/encrypt/a {"plaintext":"AAAA"} {}
        auth/token/app: 1 POST team/transit/encrypt/a {"plaintext":"AAAA"} {}
        auth/userpass/bob: 1 POST team/transit/encrypt/a {"plaintext":"AAAA"} {}
        auth/userpass/bob: 1 POST auth/userpass/login/bob {"password":"AAAA"} {}
        no token: 1 GET pki/ca/pem {} {}
    "#]]
    .assert_eq(&describe(&mut log));
}

#[test]
fn caller_is_found_without_its_login() {
    let mut log = new_log();
    LOG.lines().filter(|line| !line.contains("/login")).for_each(|line| log.read_line(line.as_bytes()));
    let callers: BTreeSet<String> = log.take().into_iter().map(|group| group.caller).collect();
    let expected = ["auth/ar/app", "auth/ci/jwt/ci", "auth/token/app", "auth/userpass/bob", NO_TOKEN];
    assert_eq!(Vec::from_iter(callers), expected);
}

#[test]
fn ambiguous_token_counts_for_each_method_that_has_its_role() {
    let request = LOG.lines().find(|line| line.contains("ci-jwt-s") && !line.contains("/login")).expect("a line");
    for (role, expected) in [("other", vec!["auth/ci/ci"]), ("ci", vec!["auth/ci/ci", "auth/ci/jwt/ci"])] {
        let mut log = new_log();
        for (mount, role) in [("ci", "ci"), ("ci/jwt", role)] {
            log.auth_mounts.insert(mount.to_owned(), Some(vec![role.to_owned()]));
        }
        log.read_line(request.as_bytes());
        assert_eq!(Vec::from_iter(log.take().into_iter().map(|group| group.caller)), expected);
    }
}

#[test]
fn only_the_migration_and_its_preparation_are_left_out() {
    let mut log = new_log();
    let token = |policy: &str| json!({"display_name": "token", "token_policies": [policy, "default"]});
    for (caller, path, data, issued) in [
        ("admin", "sys/audit/file", json!({}), ""),
        ("admin", "sys/mounts/team/pki/tune", json!({"audit_non_hmac_request_keys": ["ttl"]}), ""),
        ("admin", "sys/policies/acl/chancery-migrate", json!({}), ""),
        ("admin", "auth/token/create", json!({}), MIGRATION_POLICY),
        (MIGRATION_POLICY, "sys/capabilities-accessor", json!({}), ""),
        ("admin", "sys/policies/acl/app", json!({}), ""),
        ("ci", "sys/mounts/team/pki/tune", json!({}), ""),
        ("ci", "auth/token/create", json!({}), "app"),
        ("ci", "auth/ar/role/login/secret-id", json!({}), ""),
    ] {
        let engine = if path.starts_with("auth/") { "token" } else { "system" };
        let request = json!({"operation": "update", "mount_type": engine, "path": path, "data": data});
        let response = json!({"auth": token(issued)});
        let entry = json!({"type": "response", "auth": token(caller), "request": request, "response": response});
        log.read_line(entry.to_string().as_bytes());
    }
    let groups = log.take();
    assert!(!groups.iter().any(RequestGroup::is_login_or_listing));
    let kept =
        ["sys/policies/acl/app", "sys/mounts/team/pki/tune", "auth/ar/role/login/secret-id", "auth/token/create"];
    assert_eq!(Vec::from_iter(groups.into_iter().map(|group| group.request.path)), kept);
    assert_eq!(Vec::from_iter(log.admins), ["auth/token/admin"]);
}

#[test]
fn data_takes_no_memory_and_is_never_sent() {
    let mut log = new_log();
    for number in 0..1_000 {
        log.read_line(&encryption(json!({"data": {"batch_input": vec![json!({"plaintext": number.to_string()}); 3]}})));
    }
    log.read_line(&encryption(json!({"data": {"alt_names": "a".repeat(REQUEST_BYTES_MAX)}})));
    // Reading stops at the first item, because all repeat the large field.
    let items: Vec<Value> = (0..100).map(|number| json!({"unknown": number})).collect();
    log.read_line(&encryption(json!({"data": {"alt_names": "a".repeat(REQUEST_BYTES_MAX), "batch_input": items}})));
    log.read_line(&encryption(json!({"data": {"batch_input": vec![json!({}); VAULT_BATCH_ITEMS_MAX + 1]}})));
    assert!(log.bytes < 1_000);
    let groups = log.take();
    let groups: Vec<_> = groups.iter().map(|it| (it.count, it.is_too_large, it.request.body.as_str())).collect();
    assert_eq!(groups, [(3, true, "{}"), (1_000, false, r#"{"plaintext":"AAAA"}"#)]);
}

#[test]
fn raw_log_reveals_only_options_and_certificate_names() {
    let mut log = new_log();
    let data = json!({"pem_bundle": "KEY", "nested": [{"bindpass": "KEY"}], "hash": "sha3-224", "common_name": "a.b"});
    log.read_line(&encryption(json!({"data": data})));
    let expected = json!({"pem_bundle": "1", "nested": [{"bindpass": "1"}], "hash": "sha3-224", "common_name": "a.b"});
    assert_eq!(log.take()[0].request.body, expected.to_string());
}

#[test]
fn only_the_selected_namespace_is_read() {
    let mut log = AuditLog { namespace: "eu".to_owned(), ..new_log() };
    for (namespace, path) in [("eu/", "transit/keys/a"), ("eu/", "eu/transit/keys/a"), ("us/", "transit/keys/b")] {
        log.read_line(&encryption(json!({"namespace": {"path": namespace}, "path": path, "data": null})));
    }
    log.read_line(&encryption(json!({})));
    assert_eq!(describe(&mut log), "auth/ar/app: 2 POST transit/keys/a {} {}\n");
}
