//! Tests for the transit routes of the Vault-compatible API. The `vault` acceptance suite compares them with Vault.
#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "tests panic if setup fails")]

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http_body_util::{BodyExt as _, Full};
use serde_json::{Value, json};
use tonic::transport::Channel;
use tower::ServiceExt as _;
use types::Reason;

use crate::support::Cluster;
use crate::support::json_client::{JsonClient, text};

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
    let moved = format!("vault:v1:{}", text(&admin.must("CryptoService.ReEncrypt", &rewrap).await["ciphertext"]));
    let read = vault.write("transit/decrypt/native", json!({"ciphertext": moved, "context": "YQ=="})).await;
    assert_eq!(read["plaintext"], "aGk=");
    assert_eq!(vault.send("PUT", "transit/decrypt/native", json!({"ciphertext": moved})).await.0, 400);

    // Both APIs draw on one budget, which a rewrap does not need.
    let (native, budget) = ("namespaces/default/keys/native", json!({"items": 2, "period": "3600s"}));
    admin.must("KeyService.UpdateKey", &json!({"name": native, "budget": budget, "updateMask": "budget"})).await;
    let ciphertext = admin.ciphertexts(native).await.0;
    admin.must("CryptoService.Decrypt", &json!({"parent": "namespaces/default", "ciphertext": ciphertext})).await;
    for (path, status) in [("decrypt", 200), ("decrypt", 429), ("rewrap", 200)] {
        let body = json!({"batch_input": [{"ciphertext": moved, "context": "YQ=="}]});
        assert_eq!(vault.send("PUT", &format!("transit/{path}/native"), body).await.0, status, "{path}");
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
    let (owner_token, anonymous) = (Vault::of(&cluster, &owner).await, Vault(cluster.vault_channel(0), String::new()));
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
