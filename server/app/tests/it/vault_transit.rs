//! Tests for the transit routes of the Vault-compatible API. The `vault` acceptance suite compares them with Vault.
#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "tests panic if setup fails")]

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http_body_util::{BodyExt as _, Full};
use serde_json::{Value, json};
use tonic::transport::Channel;
use tower::ServiceExt as _;
use types::Reason;

use crate::aws_kms_api::{Aws, post};
use crate::support::json_client::{JsonClient, assert_contains, text};
use crate::support::{Cluster, wait_until};

/// A client with a token. Its connection has the admin's certificate, which must grant nothing.
pub(crate) struct Vault(pub(crate) Channel, pub(crate) String);

impl Vault {
    pub(crate) async fn of(cluster: &Cluster, client: &JsonClient) -> Self {
        let created = client.must("TokenService.CreateAccessToken", &json!({})).await;
        Self(cluster.vault_channel(0), text(&created["token"]).to_owned())
    }

    /// Returns the status and the JSON of the response. Any other body is returned as a base64 string.
    pub(crate) async fn send(&self, method: &str, path: &str, body: Value) -> (u16, Value) {
        let request =
            http::Request::builder().method(method).uri(format!("/v1/{path}")).header("x-vault-token", &self.1);
        let request = request.body(tonic::body::Body::new(Full::new(bytes::Bytes::from(body.to_string()))));
        let (head, body) = self.0.clone().oneshot(request.expect("valid")).await.expect("responds").into_parts();
        let body = body.collect().await.expect("complete body").to_bytes();
        (head.status.as_u16(), serde_json::from_slice(&body).unwrap_or_else(|_| STANDARD.encode(&body).into()))
    }

    async fn write(&self, path: &str, body: Value) -> Value {
        let (status, mut response) = self.send("PUT", path, body).await;
        assert!(status < 300, "{path}: {status} {response}");
        response.get_mut("data").map(Value::take).unwrap_or_default()
    }
}

async fn start() -> (Cluster, JsonClient, Vault) {
    let cluster = Cluster::form(1).await;
    let admin = JsonClient::admin(&cluster);
    admin.must("CryptoService.GenerateRandom", &json!({"parent": "namespaces/default", "lengthBytes": 1})).await;
    let vault = Vault::of(&cluster, &admin).await;
    vault.write("sys/mounts/transit", json!({"type": "transit"})).await;
    (cluster, admin, vault)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn both_apis_use_both_kinds_of_key() {
    let (cluster, admin, vault) = start().await;
    let written = vault.write("transit/encrypt/Orders_v1", json!({"plaintext": "aGk=", "context": "YQ=="})).await;
    admin.must("KeyService.CreateKey", &json!({"parent": "namespaces/default", "keyId": "native"})).await;
    let rewrap = json!({
        "parent": "namespaces/default",
        "sourceName": "namespaces/default/keys/orders-v1",
        "ciphertext": STANDARD.encode(text(&written["ciphertext"])),
        "sourceContext": {"context": "YQ=="},
        "destinationName": "namespaces/default/keys/native",
        "destinationContext": {"context": "YQ=="},
    });
    // Vault's limits apply to its keys. Ceph, for one, puts an object's name in the context.
    let long = STANDARD.encode(vec![1; 100_000]);
    let mut large = json!({"plaintext": "aGk=", "context": long, "associated_data": long});
    assert_eq!(vault.send("PUT", "transit/encrypt/native", large.clone()).await.0, 400);
    large["ciphertext"] = vault.write("transit/encrypt/Orders_v1", large.clone()).await["ciphertext"].take();
    assert_eq!(vault.write("transit/decrypt/Orders_v1", large).await["plaintext"], "aGk=");

    let moved = format!("vault:v1:{}", text(&admin.must("CryptoService.ReEncrypt", &rewrap).await["ciphertext"]));
    let read = vault.write("transit/decrypt/native", json!({"ciphertext": moved, "context": "YQ=="})).await;
    assert_eq!(read["plaintext"], "aGk=");
    assert_eq!(vault.send("PUT", "transit/decrypt/native", json!({"ciphertext": moved})).await.0, 400);

    // Both APIs draw on one budget, which a rewrap does not need.
    let native = "namespaces/default/keys/native";
    let budget = json!({"items": 2, "period": "3600s"});
    admin.must("KeyService.UpdateKey", &json!({"name": native, "budget": budget, "updateMask": "budget"})).await;
    let ciphertext = admin.ciphertexts(native).await.0;
    admin.must("CryptoService.Decrypt", &json!({"parent": "namespaces/default", "ciphertext": ciphertext})).await;
    for (path, status) in [("decrypt", 200), ("decrypt", 429), ("rewrap", 200)] {
        let body = json!({"batch_input": [{"ciphertext": moved, "context": "YQ=="}]});
        assert_eq!(vault.send("PUT", &format!("transit/{path}/native"), body).await.0, status, "{path}");
    }

    // A batch that takes several native calls is charged as a whole.
    let budget = json!({"items": 302, "period": "3600s"});
    admin.must("KeyService.UpdateKey", &json!({"name": native, "budget": budget, "updateMask": "budget"})).await;
    for (items, expected) in [(450, "needed: 450, left: 300"), (250, "plaintext"), (51, "left: 50"), (50, "plaintext")]
    {
        let body = json!({"batch_input": vec![json!({"ciphertext": moved, "context": "YQ=="}); items]});
        let (status, reply) = vault.send("PUT", "transit/decrypt/native", body).await;
        assert!((status == 200) == (expected == "plaintext") && reply.to_string().contains(expected), "{reply:.300}");
    }

    // A key that the AWS KMS API created for signing has no second purpose here.
    let aws = Aws::of(&cluster, &admin).await;
    let arn = aws.create_key(json!({"KeySpec": "RSA_2048", "KeyUsage": "SIGN_VERIFY"})).await;
    aws.must("CreateAlias", json!({"AliasName": "alias/signer", "TargetKeyId": arn})).await;
    vault.write("transit/sign/signer", json!({"input": "aGk="})).await;
    for (path, body) in [("encrypt", json!({"plaintext": "aGk="})), ("hmac", json!({"input": "aGk="}))] {
        assert_eq!(vault.send("PUT", &format!("transit/{path}/signer"), body).await.0, 400, "{path}");
    }

    // A batch is split by size and by key version, and its results keep their order.
    vault.write("transit/keys/rows", Value::Null).await;
    vault.write("transit/keys/rows/rotate", Value::Null).await;
    let plaintext = |n: usize| STANDARD.encode(n.to_string().repeat(if n == 7 { 600_000 } else { 1 }));
    let items: Vec<_> = (0..450).map(|n| json!({"plaintext": plaintext(n), "key_version": n % 2})).collect();
    let written = vault.write("transit/encrypt/rows", json!({"batch_input": items})).await;
    let read = vault.write("transit/decrypt/rows", json!({"batch_input": written["batch_results"]})).await;
    for n in 0..450 {
        assert_eq!(written["batch_results"][n]["key_version"], 2 - n % 2);
        assert!(read["batch_results"][n]["plaintext"] == plaintext(n), "item {n}");
    }
    let key = admin.must("KeyService.GetKey", &json!({"name": "namespaces/default/keys/rows"})).await;
    assert_eq!(key["labels"], json!({"vault-mount": "transit"}));
    vault.write("transit/keys/rows/config", json!({"min_encryption_version": "2"})).await;
    assert_eq!(vault.send("PUT", "transit/encrypt/rows", json!({"plaintext": "", "key_version": 1})).await.0, 400);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_denied_caller_cannot_tell_which_keys_exist() {
    let (cluster, admin, vault) = start().await;
    for (name, key_type) in [("Aes", "aes256-gcm96"), ("Signer", "ed25519"), ("mine", "aes256-gcm96")] {
        vault.write(&format!("transit/keys/{name}"), json!({"type": key_type})).await;
    }
    let owner = admin.enroll_operator("owner").await;
    admin.grant("operators/owner", "key-admin", "namespaces/default/keys/mine").await;
    let owner_token = Vault::of(&cluster, &owner).await;
    let anonymous = Vault(cluster.vault_channel(0), String::new());
    for (method, route, body) in [
        ("PUT", "encrypt/KEY", json!({"plaintext": ""})),
        ("PUT", "encrypt/KEY", json!({"batch_input": [{}]})),
        ("PUT", "decrypt/KEY", json!({"ciphertext": "vault:v1:!"})),
        ("PUT", "sign/KEY", json!({"prehashed": true})),
        ("PUT", "datakey/plaintext/KEY", Value::Null),
        ("PUT", "keys/KEY", Value::Null),
        ("PUT", "keys/KEY/config", json!({"exportable": true})),
        ("GET", "keys/KEY", Value::Null),
        ("DELETE", "keys/KEY", Value::Null),
    ] {
        for client in [&owner_token, &anonymous] {
            let send =
                async |key| client.send(method, &format!("transit/{}", route.replace("KEY", key)), body.clone()).await;
            let missing = send("Missing").await;
            assert_eq!(missing.0, 403, "{route}");
            assert_eq!([send("Aes").await, send("Signer").await], [missing.clone(), missing], "{route}");
        }
    }

    // A caller without a role in its namespace cannot tell whether a mount exists.
    let outsider = Vault::of(&cluster, &admin.enroll_operator("outsider").await).await;
    for (method, route) in [
        ("PUT", "encrypt/Aes"),
        ("PUT", "datakey/wrapped/Aes"),
        ("PUT", "config/keys"),
        ("LIST", "keys"),
        ("GET", "export/encryption-key/Aes"),
        ("GET", "sys/mounts"),
        ("GET", "auth/x"),
    ] {
        let body = json!({"disable_upsert": true});
        let send = async |mount| outsider.send(method, &format!("{mount}/{route}"), body.clone()).await;
        assert_eq!(send("transit").await, send("missing").await, "{route}");
    }

    // Without a token, a malformed request does not show whether its mount exists.
    let malformed = async |path| anonymous.send("PUT", path, json!({})).await;
    assert_eq!(malformed("transit/encrypt/Aes").await, malformed("missing/encrypt/Aes").await);
    for (method, route) in [("GET", "sys/leader"), ("PUT", "auth/x/login"), ("GET", "auth/x"), ("GET", "sys/x")] {
        let send = async |mount| anonymous.send(method, &format!("{mount}/{route}"), json!({})).await;
        assert_eq!(send("transit").await.0, send("missing").await.0, "{route}");
    }
    let (status, response) = owner_token.send("PUT", "transit/encrypt/mine", json!({"x": vec![0; 70_000]})).await;
    assert!(status == 400 && text(&response["errors"][0]).contains("values"), "{response}");

    // The admin of one key cannot make it answer to a name that others use.
    let rename =
        json!({"name": "namespaces/default/keys/mine", "updateMask": "vaultName", "vaultName": "transit/native"});
    let refusal = owner.call("KeyService.UpdateKey", &rename).await.expect_err("needs a role in the namespace");
    assert_eq!(refusal.reason, Reason::PermissionDenied);
    admin.must("KeyService.UpdateKey", &rename).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn every_front_end_audits_what_the_client_asked_for() {
    const DECOY: &str = "namespaces/default/keys/decoy";
    let (cluster, admin, vault) = start().await;
    vault.write("transit/keys/decoy", Value::Null).await;
    admin.must("DetectionService.CreateCanary", &json!({"key": DECOY})).await;
    let alias = json!({"AliasName": "alias/orders", "TargetKeyId": "native"});
    admin.must("KeyService.CreateKey", &json!({"parent": "namespaces/default", "keyId": "native"})).await;
    Aws::of(&cluster, &admin).await.must("CreateAlias", alias).await;
    let native = admin.enroll_operator("app").await;
    admin.grant("operators/app", "key-user", "namespaces/default").await;
    let app = Vault::of(&cluster, &native).await;
    let aws = Aws::of(&cluster, &native).await;

    for path in ["sys/raw/core", "guess/x", &format!("auth/token/lookup/{}", app.1)] {
        assert!(app.send("GET", path, Value::Null).await.0 >= 400, "{path}");
    }
    app.write("transit/encrypt/orders", json!({"plaintext": ""})).await;
    app.write("transit/encrypt/native", json!({"plaintext": ""})).await;
    assert_eq!(app.send("PUT", "transit/decrypt/native", json!({})).await.0, 400);
    aws.call("CreateGrant", &json!({"KeyId": "native", "Policy": "{}"})).await;
    native.http("GET", "/v1/guess?secret=1", None).await.expect_err("is unknown");
    let bearer = format!("Bearer {}", app.1);
    for (path, media_type) in [("/guess.Service/Method", "application/grpc"), ("/scim/v2/corp/Bulk", "text/plain")] {
        post(&cluster.channel(0), path, &[("authorization", &bearer), ("content-type", media_type)], String::new())
            .await;
    }
    // This comes last, because the response to a canary revokes the token, whose requests are then only counted.
    assert!(app.send("GET", "transit/backup/decoy", Value::Null).await.0 >= 400);

    let refused =
        |reason: &str| json!({"action": "ClusterService.RefusedRequest", "outcome": "deny", "reason": reason});
    let encrypted = |indirect: Value| json!({"action": "CryptoService.Encrypt", "detail": {"indirect": indirect}});
    let expected = [
        ("GET /v1/transit/backup/decoy", json!({"outcome": "deny", "resource": DECOY, "detail": {"indirect": null}})),
        ("GET /v1/sys/raw/core", refused("UNIMPLEMENTED")),
        ("GET /v1/guess/x", refused("UNIMPLEMENTED")),
        ("GET /v1/auth/token/lookup/*", refused("UNIMPLEMENTED")),
        ("PUT /v1/transit/encrypt/orders", encrypted("1".into())),
        ("PUT /v1/transit/encrypt/native", encrypted(Value::Null)),
        ("PUT /v1/transit/decrypt/native", refused("INVALID_ARGUMENT")),
        ("TrentService.CreateGrant?KeyId=native", refused("UNIMPLEMENTED")),
        ("GET /v1/guess", refused("UNIMPLEMENTED")),
        ("POST /guess.Service/Method", refused("UNIMPLEMENTED")),
        ("POST /scim/v2/corp/Bulk", refused("UNIMPLEMENTED")),
    ];
    let search = async |principal: &str, route: &str| {
        let found = admin.must("AuditService.Search", &json!({"principal": principal, "pageSize": 100})).await;
        let records = found["records"].as_array().cloned().unwrap_or_default();
        records.into_iter().filter(|record| record["detail"]["route"] == route).collect::<Vec<_>>()
    };
    for (route, expected) in expected {
        wait_until(route, || async { !search("operators/app", route).await.is_empty() }).await;
        let records = search("operators/app", route).await;
        assert_eq!(records.len(), 1, "{route}");
        assert_contains(&records[0], &expected, route);
    }
    // The record of a change is written when it is applied.
    let caller = admin.must("ClusterService.WhoAmI", &json!({})).await;
    wait_until("the record of the key's creation", || async {
        let created = search(text(&caller["principal"]), "PUT /v1/transit/keys/decoy").await;
        created.iter().any(|record| record["action"] == "KeyService.CreateKey")
    })
    .await;
    let has_finding = async || admin.must("FindingService.ListFindings", &json!({})).await.to_string().contains(DECOY);
    wait_until("the finding about the canary", has_finding).await;
    cluster.stop_all().await;
}
