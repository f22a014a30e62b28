//! Tests the errors for invalid requests.

use std::collections::BTreeMap;

use chancery_client::Client;
use expect_test::expect;
use proto::ca::v1 as ca;
use proto::cluster::v1 as cluster;
use proto::kms::v1 as kms;
use types::Reason;

use super::ErrorTranscript;
use crate::support::{Cluster, ClusterSpec, create_key, expect_refusal};

/// Length of the ciphertext header in bytes (docs/spec/ciphertext.md).
const HEADER_BYTES: usize = 90;
/// Offset of the flags byte in the header. Bit 0 marks a streaming ciphertext.
const FLAGS_OFFSET: usize = 5;
/// The position of the key version in the header.
const VERSION_BYTES: std::ops::Range<usize> = 22..26;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_names_and_request_ids_are_rejected() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let client = cluster.client().await;
    create_key(&client, "orders").await;
    let mut errors = ErrorTranscript::default();
    for name in [
        "namespaces/default/keys/invoice",
        "namespaces/nowhere/keys/orders",
        "orders",
        "namespaces/default/keys/Orders",
        "namespaces/default/keys/orders/versions/1",
    ] {
        errors.add(name, client.keys().get(kms::GetKeyRequest { name: name.into() }).await);
    }
    let create = |key_id: &str, request_id: &str| kms::CreateKeyRequest {
        parent: "namespaces/default".into(),
        key_id: key_id.into(),
        request_id: request_id.into(),
        ..Default::default()
    };
    errors.add("taken", client.keys().create(create("orders", "")).await);
    errors
        .add("request ID not UUIDv7", client.keys().create(create("a", "6ba7b810-9dad-41d1-80b4-00c04fd430c8")).await);
    let request_id = chancery_client::api::request_id();
    client.keys().create(create("first", &request_id)).await.expect("creates");
    errors.add("request ID reused", client.keys().create(create("second", &request_id)).await);
    client.keys().create(create("first", &request_id)).await.expect("retry should return the stored response");
    errors.add(
        "key not created",
        client.keys().get(kms::GetKeyRequest { name: "namespaces/default/keys/second".into() }).await,
    );
    errors.0 = errors.0.replace(&request_id, "ID");
    expect![[r#"
        namespaces/default/keys/invoice: key `invoice` was not found, or you may not see it (NOT_FOUND)
        namespaces/nowhere/keys/orders: key `orders` was not found, or you may not see it (NOT_FOUND)
        orders: `orders` is not a resource name of the form namespaces/{namespace}/keys/{key} (INVALID_ARGUMENT)
        namespaces/default/keys/Orders: invalid key name `Orders`: use 1 to 63 lowercase letters, digits and hyphens, starting with a letter and not ending with a hyphen (INVALID_ARGUMENT)
        namespaces/default/keys/orders/versions/1: `namespaces/default/keys/orders/versions/1` is not a resource name of the form namespaces/{namespace}/keys/{key} (INVALID_ARGUMENT)
        taken: key `orders` already exists: choose another name (ALREADY_EXISTS)
        request ID not UUIDv7: `6ba7b810-9dad-41d1-80b4-00c04fd430c8` is not a valid request ID: use a version 7 UUID (INVALID_ARGUMENT)
        request ID reused: request ID `ID` was already used for a different request: use a new one (REQUEST_ID_REUSED)
        key not created: key `second` was not found, or you may not see it (NOT_FOUND)
    "#]].assert_eq(&errors.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_entries_and_spiffe_ids_are_rejected() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let client = cluster.client().await;
    let entry = |path: &str, selectors: &[&str]| ca::CreateEntryRequest {
        parent: "namespaces/default".into(),
        entry_id: "web".into(),
        entry: Some(ca::Entry {
            path: path.into(),
            parent_agent: "agents/-".into(),
            selectors: selectors.iter().map(|&text| text.to_owned()).collect(),
            ..Default::default()
        }),
        ..Default::default()
    };
    let mut errors = ErrorTranscript::default();
    for path in [
        "/ns/other/web",
        "/ns/defaults/web",
        "/chancery/node-1",
        "/",
        "",
        "ns/default/web",
        "/ns/default/",
        "/ns/default//web",
        "/ns/default/../other/web",
        "/ns/default/wéb",
    ] {
        errors.add(&format!("`{path}`"), client.entries().create(entry(path, &["unix:uid:0"])).await);
    }
    errors.add("no selector", client.entries().create(entry("/ns/default/web", &[])).await);
    errors.add("malformed selector", client.entries().create(entry("/ns/default/web", &["unix:uid:root"])).await);
    client.entries().create(entry("/ns/default/web", &["unix:uid:0"])).await.expect("registers");
    for principal in ["spiffe://UPPER/ns/default/web", "spiffe://test.chancery", "spiffe://test.chancery/a//b", "web"] {
        let binding = cluster::Binding {
            principal: principal.into(),
            role: "key-user".into(),
            scope: "cluster".into(),
            ..Default::default()
        };
        let grant = cluster::GrantRoleRequest { binding: Some(binding), ..Default::default() };
        errors.add(&format!("`{principal}`"), client.operators().grant_role(grant).await);
    }
    expect![[r#"
        `/ns/other/web`: `spiffe://test.chancery/ns/other/web` is outside namespace `default`: use an ID under `spiffe://test.chancery/ns/default/` (OUTSIDE_NAMESPACE)
        `/ns/defaults/web`: `spiffe://test.chancery/ns/defaults/web` is outside namespace `default`: use an ID under `spiffe://test.chancery/ns/default/` (OUTSIDE_NAMESPACE)
        `/chancery/node-1`: `spiffe://test.chancery/chancery/node-1` is outside namespace `default`: use an ID under `spiffe://test.chancery/ns/default/` (OUTSIDE_NAMESPACE)
        `/`: invalid workload SPIFFE ID `spiffe://test.chancery/`: a path segment is empty, or the path ends with a slash (INVALID_ARGUMENT)
        ``: invalid SPIFFE ID path ``: it must start with `/`, as in /ns/pay/api (INVALID_ARGUMENT)
        `ns/default/web`: invalid SPIFFE ID path `ns/default/web`: it must start with `/`, as in /ns/pay/api (INVALID_ARGUMENT)
        `/ns/default/`: invalid workload SPIFFE ID `spiffe://test.chancery/ns/default/`: a path segment is empty, or the path ends with a slash (INVALID_ARGUMENT)
        `/ns/default//web`: invalid workload SPIFFE ID `spiffe://test.chancery/ns/default//web`: a path segment is empty, or the path ends with a slash (INVALID_ARGUMENT)
        `/ns/default/../other/web`: invalid workload SPIFFE ID `spiffe://test.chancery/ns/default/../other/web`: a path segment may not be `.` or `..` (INVALID_ARGUMENT)
        `/ns/default/wéb`: invalid workload SPIFFE ID `spiffe://test.chancery/ns/default/wéb`: a path may contain only letters, digits, dots, hyphens and underscores between its slashes (INVALID_ARGUMENT)
        no selector: an entry needs at least one selector, or every process would match; add one such as `unix:uid:1000` (INVALID_ARGUMENT)
        malformed selector: invalid selector `unix:uid:root`: the UID must be a decimal number (INVALID_ARGUMENT)
        `spiffe://UPPER/ns/default/web`: `spiffe://upper/ns/default/web` is not in this cluster's trust domain, `test.chancery` (INVALID_ARGUMENT)
        `spiffe://test.chancery`: `spiffe://test.chancery` is not a workload ID: its path is empty (INVALID_ARGUMENT)
        `spiffe://test.chancery/a//b`: `spiffe://test.chancery/a//b` is not the name of an operator, user, group or agent, and is not a SPIFFE ID: a path segment is empty, or the path ends with a slash (INVALID_ARGUMENT)
        `web`: `web` is not the name of an operator, user, group or agent, and is not a SPIFFE ID: a SPIFFE ID must start with `spiffe://` (INVALID_ARGUMENT)
    "#]].assert_eq(&errors.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn decrypt_rejects_wrong_context_and_corrupt_ciphertext() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let client = cluster.client().await;
    let name = create_key(&client, "orders").await;
    let context = BTreeMap::from([("tenant".to_owned(), "acme".to_owned())]);
    let encrypt = kms::EncryptRequest {
        name: name.clone(),
        plaintext: b"attack at dawn".to_vec(),
        context: context.clone(),
        additional_authenticated_data: b"row 7".to_vec(),
        ..Default::default()
    };
    let ciphertext = client.crypto().encrypt(encrypt.clone()).await.expect("encrypts").ciphertext;
    let valid_request = kms::DecryptRequest {
        parent: "namespaces/default".into(),
        ciphertext: ciphertext.clone(),
        context,
        additional_authenticated_data: b"row 7".to_vec(),
        ..Default::default()
    };
    let mut errors = ErrorTranscript::default();
    let no_context = kms::DecryptRequest { context: BTreeMap::new(), ..valid_request.clone() };
    errors.add("no context", client.crypto().decrypt(no_context).await);
    let wrong_context = BTreeMap::from([("tenant".to_owned(), "acmé".to_owned())]);
    errors.add(
        "wrong context",
        client.crypto().decrypt(kms::DecryptRequest { context: wrong_context, ..valid_request.clone() }).await,
    );
    let no_aad = kms::DecryptRequest { additional_authenticated_data: Vec::new(), ..valid_request.clone() };
    errors.add("no additional data", client.crypto().decrypt(no_aad).await);
    let wrong_namespace = kms::DecryptRequest { parent: "namespaces/nowhere".into(), ..valid_request.clone() };
    errors.add("another namespace", client.crypto().decrypt(wrong_namespace).await);
    let too_long = kms::EncryptRequest { plaintext: vec![0; 65_537], ..encrypt };
    errors.add("too long", client.crypto().encrypt(too_long).await);
    client.keys().disable(kms::DisableKeyRequest { name: name.clone(), ..Default::default() }).await.expect("disables");
    errors.add("disabled", client.crypto().decrypt(valid_request.clone()).await);
    client.keys().enable(kms::EnableKeyRequest { name, ..Default::default() }).await.expect("enables");
    expect![[r#"
        no context: ciphertext or context does not verify (INVALID_CIPHERTEXT)
        wrong context: ciphertext or context does not verify (INVALID_CIPHERTEXT)
        no additional data: ciphertext or context does not verify (INVALID_CIPHERTEXT)
        another namespace: ciphertext or context does not verify (INVALID_CIPHERTEXT)
        too long: `plaintext` is 65537 bytes, but the limit is 65536: encrypt it with a data key (GenerateDataKey), as `chancery encrypt` does (LIMIT_EXCEEDED)
        disabled: the key is disabled: enable it to use it (KEY_DISABLED)
    "#]].assert_eq(&errors.0);
    assert_corrupted_ciphertexts_rejected(&client, &valid_request).await;
    assert_eq!(client.crypto().decrypt(valid_request).await.expect("decrypts").plaintext, b"attack at dawn");
}

/// Flips every bit of the header and one bit of every body byte, and truncates the ciphertext at various lengths. The
/// error must be the same regardless of which check failed, unless the key lacks the version.
async fn assert_corrupted_ciphertexts_rejected(client: &Client, valid_request: &kms::DecryptRequest) {
    let length = valid_request.ciphertext.len();
    let header = (0..HEADER_BYTES).flat_map(|offset| (0..8).map(move |bit| (offset, 1_u8 << bit)));
    for (offset, mask) in header.chain((HEADER_BYTES..length).map(|offset| (offset, 0x40))) {
        let mut request = valid_request.clone();
        request.ciphertext[offset] ^= mask;
        let (reason, text) = expect_refusal(client.crypto().decrypt(request).await);
        if (offset, mask) == (FLAGS_OFFSET, 1) {
            // This bit marks the ciphertext as a stream, which `Decrypt` does not accept. The error depends only on the
            // flag, not on a key.
            assert_eq!(reason, Reason::InvalidArgument, "{text}");
            continue;
        }
        assert_eq!(reason, Reason::InvalidCiphertext, "byte {offset}, mask {mask:#04x}: {text}");
        // Every change to version 1 gives a version that the key lacks, except the one that gives 0.
        let is_unknown_version = VERSION_BYTES.contains(&offset) && (offset + 1, mask) != (VERSION_BYTES.end, 1);
        let expected =
            if is_unknown_version { "the key has no version" } else { "ciphertext or context does not verify" };
        assert!(text.starts_with(expected), "byte {offset}, mask {mask:#04x}: {text}");
    }
    for truncated_length in (0..length).step_by(7).chain([HEADER_BYTES - 1, HEADER_BYTES, HEADER_BYTES + 1, length - 1])
    {
        let request = kms::DecryptRequest {
            ciphertext: valid_request.ciphertext[..truncated_length].to_vec(),
            ..valid_request.clone()
        };
        let (reason, text) = expect_refusal(client.crypto().decrypt(request).await);
        assert_eq!((reason, text.as_str()), (Reason::InvalidCiphertext, "ciphertext or context does not verify"));
    }
}
