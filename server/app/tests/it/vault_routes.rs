//! Calls every route of the Vault-compatible API, with and without permission. The `vault` acceptance suite compares
//! the responses with Vault's.
#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "tests panic if setup fails")]

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ca::pki::{Chain, inspect, read_crl};
use crypto::pki_file;
use crypto::sign::P256Signer;
use serde_json::{Value, json};

use crate::support::json_client::{JsonClient, assert_contains, decode_bytes, text};
use crate::support::{Cluster, now};
use crate::vault_transit::Vault;

const NONE: Value = Value::Null;

/// The clients of the test, and the requests that they have checked. A request is written as `METHOD PATH`.
struct Api {
    native: JsonClient,
    admin: Vault,
    no_role: Vault,
    anonymous: Vault,
    tested: Vec<String>,
}

impl Api {
    /// Checks that only an admin is served, and that the response's `data` contains `expected`. Returns `data`.
    async fn check(&mut self, request: &str, body: Value, expected: Value) -> Value {
        let data = self.respond(request, body).await.get_mut("data").map(Value::take).unwrap_or_default();
        assert_contains(&data, &expected, request);
        data
    }

    /// Checks that only an admin is served, and returns the whole response.
    async fn respond(&mut self, request: &str, body: Value) -> Value {
        self.assert_denied(request, &body).await;
        self.tested.push(request.to_owned());
        succeed(&self.admin, request, body).await
    }

    /// Checks that an admin gets an error with `status` and `message`, and that other callers are denied instead.
    async fn check_error(&self, request: &str, body: Value, status: u16, message: &str) {
        self.assert_denied(request, &body).await;
        let (actual, response) = send(&self.admin, request, body).await;
        assert!(actual == status && response.to_string().contains(message), "{request}: {actual} {response}");
    }

    /// Returns the response of a route that needs no token.
    async fn public(&mut self, request: &str, body: Value) -> Value {
        self.tested.push(request.to_owned());
        succeed(&self.anonymous, request, body).await
    }

    /// Returns the response of a route that needs a token, but no role.
    async fn with_token(&mut self, token: &Value, request: &str, body: Value) -> Value {
        assert_eq!(send(&self.anonymous, request, body.clone()).await.0, 403, "{request}");
        self.tested.push(request.to_owned());
        succeed(&self.client(token), request, body).await
    }

    fn client(&self, token: &Value) -> Vault {
        Vault(self.anonymous.0.clone(), text(token).to_owned())
    }

    async fn assert_denied(&self, request: &str, body: &Value) {
        for client in [&self.no_role, &self.anonymous] {
            let (status, response) = send(client, request, body.clone()).await;
            assert!(status == 403 && response.get("data").is_none(), "{request}: {status} {response}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_route_works_and_needs_permission() {
    let cluster = Cluster::form(1).await;
    let native = JsonClient::admin(&cluster);
    // This waits until the node has a lease.
    native.must("CryptoService.GenerateRandom", &json!({"parent": "namespaces/default", "lengthBytes": 1})).await;
    let mut api = Api {
        admin: Vault::of(&cluster, &native).await,
        no_role: Vault::of(&cluster, &native.enroll_operator("no-role").await).await,
        anonymous: Vault(cluster.vault_channel(0), String::new()),
        native,
        tested: Vec::new(),
    };
    Box::pin(status(&mut api)).await;
    Box::pin(mounts(&mut api)).await;
    Box::pin(keys(&mut api)).await;
    Box::pin(encryption(&mut api)).await;
    Box::pin(signatures_and_macs(&mut api)).await;
    let chain = Box::pin(ca_certificates(&mut api)).await;
    Box::pin(roles(&mut api)).await;
    Box::pin(certificates(&mut api, &chain)).await;
    Box::pin(maintenance(&mut api)).await;
    Box::pin(subordinate_cas(&mut api)).await;
    Box::pin(stored_options(&mut api)).await;
    Box::pin(options_of_a_migrated_ca(&mut api)).await;
    Box::pin(tokens(&mut api)).await;
    Box::pin(evaluation(&api)).await;
    Box::pin(policies_on_paths(&api)).await;

    let route_of = |request: &String| vault_api::routes().find(|route| matches(route, request));
    let tested: Vec<_> = api.tested.iter().map(|request| route_of(request).ok_or(request).expect("a route")).collect();
    let untested: Vec<_> = vault_api::routes().filter(|route| !tested.contains(route)).collect();
    assert!(untested.is_empty(), "these routes need a test: {untested:#?}");
    cluster.stop_all().await;
}

async fn status(api: &mut Api) {
    let health = api.public("GET sys/health?activecode=299&sealedcode=299", NONE).await;
    assert_eq!(text(&health["cluster_id"]).len(), 32, "{health}");
    for (request, expected) in [
        ("GET sys/health?sealedcode=200", json!({"initialized": true, "sealed": false, "version": "2.0.1+chancery"})),
        ("GET sys/init", json!({"initialized": true})),
        ("GET sys/seal-status", json!({"initialized": true, "sealed": false, "cluster_id": health["cluster_id"]})),
        ("GET sys/leader", json!({"ha_enabled": false, "leader_address": ""})),
    ] {
        assert_contains(&api.public(request, NONE).await, &expected, request);
    }
}

/// Leaves the mounts `transit` and `pki`.
async fn mounts(api: &mut Api) {
    for (path, engine) in [("transit", "transit"), ("pki", "pki"), ("old/keys", "transit")] {
        api.check(&format!("PUT sys/mounts/{path}"), json!({"type": engine, "description": path}), NONE).await;
    }
    api.check("PUT sys/mounts/pki/tune", json!({"max_lease_ttl": "48h", "description": "web"}), NONE).await;
    api.check("GET sys/mounts/pki/tune", NONE, json!({"max_lease_ttl": 172_800, "description": "web"})).await;
    api.check("GET sys/mounts/old/keys", NONE, json!({"type": "transit", "description": "old/keys"})).await;
    api.check("DELETE sys/mounts/old/keys", NONE, NONE).await;
    let listed = json!({"transit/": {"type": "transit"}, "pki/": {"type": "pki"}, "old/keys/": null});
    api.check("GET sys/mounts", NONE, listed).await;

    // A Vault namespace does not get the keys of a namespace with a similar name.
    let (_, refusal) = send(&api.admin, "PUT default_/sys/mounts/keys", json!({"type": "transit"})).await;
    assert!(refusal.to_string().contains("default-"), "{refusal}");

    // A denial mentions other engines whether or not the mount exists.
    let (status, denial) = send(&api.no_role, "GET secret/data/app", NONE).await;
    assert!(status == 403 && text(&denial["errors"][0]).contains("`kv`"), "{denial}");
    assert_eq!(send(&api.no_role, "GET transit/keys/app", NONE).await.1, denial);

    // This route always fails, and tells only a caller with a role whether a mount exists.
    for (path, status) in [("secret/a", 400), ("transit/a", 404)] {
        let request = format!("GET sys/internal/ui/mounts/{path}");
        assert_eq!(send(&api.admin, &request, NONE).await.0, status);
        assert_eq!(send(&api.no_role, &request, NONE).await.0, 400);
        assert_eq!(send(&api.anonymous, &request, NONE).await.0, 403);
        api.tested.push(request);
    }
}

async fn keys(api: &mut Api) {
    api.check_error("LIST transit/keys", NONE, 404, r#""errors":[]"#).await;
    let described = json!({
        "name": "Orders", "type": "aes256-gcm96", "latest_version": 1, "deletion_allowed": false, "derived": false,
        "auto_rotate_period": 86_400, "supports_encryption": true, "supports_signing": false,
    });
    let created = api.check("PUT transit/keys/Orders", json!({"auto_rotate_period": "24h"}), described).await;
    assert!(created["keys"]["1"].as_u64().is_some_and(|time| time.abs_diff(now().as_unix_seconds()) < 600));
    api.check("GET transit/keys/Orders", NONE, created.clone()).await;
    let existing = api.respond("PUT transit/keys/Orders", json!({"type": "ed25519"})).await;
    assert!(existing["data"] == created && text(&existing["warnings"][0]).contains("another type"), "{existing}");
    // This name has the same native name as the first.
    api.check("PUT transit/keys/ORDERS", json!({"type": "hmac"}), json!({"type": "hmac", "key_size": 32})).await;
    api.check("LIST transit/keys", NONE, json!({"keys": ["ORDERS", "Orders"]})).await;

    api.check("PUT transit/keys/Orders/rotate", NONE, json!({"latest_version": 2})).await;
    api.check_error("DELETE transit/keys/Orders", NONE, 400, "set `deletion_allowed`").await;
    let config = json!({"min_decryption_version": 2, "deletion_allowed": true});
    let configured = api.check("PUT transit/keys/Orders/config", config.clone(), config).await;
    assert!(configured["keys"]["1"].is_null() && configured["keys"]["2"].is_u64(), "{configured}");
    api.check("DELETE transit/keys/Orders", NONE, NONE).await;
    api.check_error("GET transit/keys/Orders", NONE, 404, r#""errors":[]"#).await;

    for is_disabled in [true, false] {
        let config = json!({"disable_upsert": is_disabled});
        api.check("PUT transit/config/keys", config.clone(), config.clone()).await;
        api.check("GET transit/config/keys", NONE, config).await;
        if is_disabled {
            api.check_error("PUT transit/encrypt/new", json!({"plaintext": ""}), 400, "encryption key not found").await;
        }
    }
}

async fn encryption(api: &mut Api) {
    let unknown_type = json!({"plaintext": "", "type": "rot13"});
    api.check_error("PUT transit/encrypt/rows", unknown_type.clone(), 400, "unknown key type").await;
    // The key is created as a derived one, because the request has a context.
    let request = json!({"plaintext": "aGk=", "context": "YQ=="});
    let first = api.check("PUT transit/encrypt/rows", request, json!({"key_version": 1})).await;
    api.check("PUT transit/keys/rows/rotate", NONE, json!({"derived": true, "kdf": "hkdf_sha256"})).await;
    let bound = |data: &Value, context: &str| json!({"ciphertext": data["ciphertext"], "context": context});
    let second = api.check("PUT transit/rewrap/rows", bound(&first, "YQ=="), json!({"key_version": 2})).await;
    assert!(
        text(&first["ciphertext"]).starts_with("vault:v1:") && text(&second["ciphertext"]).starts_with("vault:v2:")
    );
    api.check("PUT transit/decrypt/rows", bound(&second, "YQ=="), json!({"plaintext": "aGk="})).await;
    api.check_error("PUT transit/decrypt/rows", bound(&second, "Yg=="), 400, "errors").await;
    let batch =
        json!({"batch_input": [bound(&first, "Yg=="), bound(&first, "YQ==")], "partial_failure_response_code": 207});
    api.check("PUT transit/decrypt/rows", batch, json!({"batch_results": [{"plaintext": ""}, {"plaintext": "aGk="}]}))
        .await;

    // A key that is not derived ignores the context.
    api.check("PUT transit/keys/plain", NONE, json!({"derived": false})).await;
    api.check("PUT transit/encrypt/plain", unknown_type, json!({"key_version": 1})).await;
    for (kind, bits) in [("plaintext", 128), ("wrapped", 512)] {
        let request = format!("PUT transit/datakey/{kind}/plain");
        let data_key = api.respond(&request, json!({"bits": bits, "context": "YQ=="})).await;
        let decrypted = api.respond("PUT transit/decrypt/plain", bound(&data_key["data"], "Yg==")).await;
        let plaintext = &decrypted["data"]["plaintext"];
        assert_eq!(decode_bytes(plaintext).len() * 8, bits);
        assert_eq!(data_key["data"].get("plaintext"), (kind == "plaintext").then_some(plaintext));
        for response in [&data_key, &decrypted] {
            assert!(text(&response["warnings"][0]).contains("`context` has no effect"), "{response}");
        }
    }
    let batch = json!({"batch_input": [{"plaintext": "", "key_version": 7}, {"plaintext": ""}]});
    api.check_error("PUT transit/encrypt/plain", batch, 400, r#""key_version":1"#).await;

    let random = api.check("PUT transit/random", NONE, json!({})).await;
    assert_eq!(decode_bytes(&random["random_bytes"]).len(), 32);
    let random = api.check("PUT transit/random/platform/5", json!({"format": "hex"}), json!({})).await;
    assert_eq!(hex::decode(text(&random["random_bytes"])).expect("hexadecimal").len(), 5);
}

async fn signatures_and_macs(api: &mut Api) {
    let described = api.check("PUT transit/keys/p256", json!({"type": "ecdsa-p256"}), json!({})).await;
    let public = api.native.must("KeyService.GetPublicKey", &json!({"name": "namespaces/default/keys/p256"})).await;
    assert_contains(&described["keys"]["1"], &json!({"name": "P-256", "public_key": public["pem"]}), "public key");
    api.check("PUT transit/keys/ed", json!({"type": "ed25519", "derived": true}), json!({})).await;
    let derived = api.check("GET transit/keys/ed?context=YQ%3D%3D", NONE, json!({})).await;
    let derived = &derived["keys"]["1"]["public_key"];
    assert_eq!(decode_bytes(derived).len(), 32);

    for (route, key, member, expected) in [
        ("sign", "p256", "signature", json!({"key_version": 1, "public_key": null})),
        ("sign", "p256/sha2-512", "signature", json!({"key_version": 1})),
        ("sign", "ed", "signature", json!({"key_version": 1, "public_key": derived})),
        ("hmac", "plain/sha2-384", "hmac", json!({})),
    ] {
        let input = json!({"input": "aGk=", "context": "YQ=="});
        let signed = api.check(&format!("PUT transit/{route}/{key}"), input, expected).await;
        let item = |input: &str| json!({"input": input, "context": "YQ==", member: signed[member]});
        let verify = format!("PUT transit/verify/{key}");
        api.check(&verify, item("aGk="), json!({"valid": true})).await;
        api.check(&verify, item("aG8="), json!({"valid": false})).await;
        let results = json!({"batch_results": [{"valid": false}, {"valid": true}]});
        api.check(&verify, json!({"batch_input": [item("aG8="), item("aGk=")]}), results).await;
    }
    api.check_error("PUT transit/sign/plain", json!({"input": "aGk="}), 400, "errors").await;
}

/// Gives the mount `pki` a CA, and returns its chain.
async fn ca_certificates(api: &mut Api) -> Chain {
    assert_eq!(send(&api.anonymous, "GET pki/ca/pem", NONE).await.0, 204);
    let (status, response) = send(&api.no_role, "GET pki/cert/ca", NONE).await;
    assert!(status == 400 && text(&response["errors"][0]).contains("no CA yet"), "{response}");
    let root = json!({"issuer": {"name": "certificateIssuers/pki", "subject": "CN=Web CA"}, "selfSigned": true});
    api.native.must("PkiService.CreateCertificateIssuer", &root).await;

    let der = decode_bytes(&api.public("GET pki/ca", NONE).await);
    assert_eq!(inspect(&der).expect("a certificate").subject, "CN=Web CA");
    for (path, member) in [
        ("issuer/default/der", None),
        ("cert/ca/raw", None),
        ("ca/pem", None),
        ("issuer/pki/pem", None),
        ("cert/ca/raw/pem", None),
        ("ca_chain", None),
        ("cert/ca", Some("certificate")),
        ("cert/ca_chain", Some("ca_chain")),
        ("issuer/default/json", Some("certificate")),
    ] {
        let file = file(&api.public(&format!("GET pki/{path}"), NONE).await, member, path);
        assert_eq!(pki_file::certificates(&file).expect("certificates"), [der.as_slice()], "{path}");
    }
    assert_eq!(api.public("LIST pki/issuers", NONE).await["data"]["keys"], json!(["pki"]));
    assert_eq!(send(&api.admin, "GET pki/issuer/other", NONE).await.0, 404);
    let spki = inspect(&der).expect("a certificate").spki;
    Chain::validate(&[der], &spki, now()).expect("a valid root")
}

/// Leaves the role `Web_server`.
async fn roles(api: &mut Api) {
    let role = json!({"allowed_domains": ["example.org"], "allow_subdomains": true, "key_type": "ec", "ttl": 3_600});
    api.check_error("PUT pki/roles/Web_server", role.clone(), 400, "example.org").await;
    let namespace = json!({"name": "namespaces/default", "dnsSuffixes": ["example.org"]});
    let update = json!({"namespace": namespace, "updateMask": "dnsSuffixes"});
    api.native.must("NamespaceService.UpdateNamespace", &update).await;
    for name in ["Web_server", "old"] {
        api.check(&format!("PUT pki/roles/{name}"), role.clone(), role.clone()).await;
        api.check(&format!("GET pki/roles/{name}"), NONE, role.clone()).await;
    }
    api.check("LIST pki/roles", NONE, json!({"keys": ["Web_server", "old"]})).await;
    for _ in 0..2 {
        api.check("DELETE pki/roles/old", NONE, NONE).await;
    }
    api.check_error("GET pki/roles/old", NONE, 404, r#""errors":[]"#).await;
    api.check_error("PUT pki/issue/old", json!({"common_name": "a.example.org"}), 400, "old").await;
}

async fn certificates(api: &mut Api, chain: &Chain) {
    let key = P256Signer::generate();
    let csr = STANDARD.encode(ca::certificate_request(&key).expect("builds"));
    let csr = format!("-----BEGIN CERTIFICATE REQUEST-----\n{csr}\n-----END CERTIFICATE REQUEST-----");
    let mut issued = Vec::new();
    for route in ["issue", "issuer/default/issue", "sign", "issuer/pki/sign"] {
        let is_signed = route.ends_with("sign");
        let request = json!({"common_name": "a.example.org", "csr": is_signed.then_some(&csr), "ttl": "100h"});
        let key_type = json!({"private_key_type": (!is_signed).then_some("ec")});
        let data = api.check(&format!("PUT pki/{route}/Web_server"), request, key_type).await;
        let der = pki_file::certificates(text(&data["certificate"]).as_bytes()).expect("a certificate").remove(0);
        let info = inspect(&der).expect("parses");
        assert!(chain.has_issued(&der) && (info.spki == key.spki_der()) == is_signed, "{route}");
        assert_eq!(info.names.iter().map(ToString::to_string).collect::<Vec<_>>(), ["a.example.org"]);
        // The mount's maximum applies.
        assert_eq!(info.not_after.since(now()).0.div_ceil(3_600_000), 48, "{route}");
        issued.push((text(&data["serial_number"]).to_owned(), der));
    }
    api.check_error("PUT pki/issue/Web_server", json!({"common_name": "example.com"}), 400, "example.com").await;
    api.check_error("PUT pki/issue/Web_server", json!({}), 400, "common_name field is required").await;
    issued.sort();
    let serials: Vec<_> = issued.iter().map(|(serial, _)| serial).collect();
    api.check("LIST pki/certs", NONE, json!({"keys": serials})).await;

    let (serial, der) = &issued[0];
    let revoked = api.check("PUT pki/revoke", json!({"serial_number": serial}), json!({"state": "revoked"})).await;
    api.check("LIST pki/certs/revoked", NONE, json!({"keys": [serial]})).await;
    api.check(&format!("GET pki/cert/{serial}"), NONE, json!({"revocation_time": revoked["revocation_time"]})).await;
    for (form, member) in [("", Some("certificate")), ("/raw", None), ("/raw/pem", None)] {
        let file = file(&api.respond(&format!("GET pki/cert/{serial}{form}"), NONE).await, member, form);
        assert_eq!(pki_file::certificates(&file).expect("a certificate"), [der.as_slice()], "{form}");
    }
    let lease = json!({"lease_id": format!("pki/issue/Web_server/{serial}"), "sync": true});
    api.check("PUT sys/leases/revoke", lease, NONE).await;
    for (path, member) in [
        ("crl", None),
        ("issuer/default/crl/der", None),
        ("crl/pem", None),
        ("issuer/default/crl/pem", None),
        ("cert/crl", Some("certificate")),
        ("issuer/default/crl", Some("crl")),
    ] {
        let file = file(&api.public(&format!("GET pki/{path}"), NONE).await, member, path);
        let listed: Vec<_> = read_crl(&file, chain, now()).expect("a CRL").iter().map(|row| Some(row.serial)).collect();
        assert_eq!(listed, [inspect(der).expect("parses").serial], "{path}");
    }
}

/// The test of an imported CA checks real OCSP requests.
async fn maintenance(api: &mut Api) {
    for request in ["GET pki/ocsp/AAAA", "PUT pki/ocsp"] {
        assert_eq!(decode_bytes(&api.public(request, NONE).await), [0x30, 3, 0x0a, 1, 1], "malformedRequest");
    }
    let token = json!(api.no_role.1);
    for (request, expected) in [
        ("GET pki/crl/rotate", json!({"success": true})),
        ("GET pki/crl/rotate-delta", json!({"success": true})),
        ("PUT pki/tidy", NONE),
        ("PUT pki/tidy-cancel", json!({"state": "Finished"})),
        ("GET pki/tidy-status", json!({"state": "Finished"})),
    ] {
        assert_contains(&api.with_token(&token, request, NONE).await["data"], &expected, request);
    }
}

/// A tenant renews the issuer `pki-mesh` under the root `pki-top`, as Consul does.
async fn subordinate_cas(api: &mut Api) {
    let new_ca = |name: &str| json!({"common_name": name, "key_type": "ec"});
    for path in ["top", "mesh", "spare"] {
        api.check(&format!("PUT sys/mounts/pki-{path}"), json!({"type": "pki"}), NONE).await;
    }
    let root = api.check("PUT pki-top/root/generate/internal", new_ca("Top"), json!({})).await;
    // A mount with a similar path does not share that CA.
    api.check("PUT sys/mounts/pki_top", json!({"type": "pki"}), NONE).await;
    assert_eq!(send(&api.admin, "GET pki_top/cert/ca", NONE).await.0, 400);
    let request = api.check("PUT pki-mesh/intermediate/generate/internal", new_ca("Mesh"), json!({})).await;
    let other_key = api.check("PUT pki-spare/intermediate/generate/internal", new_ca("Spare"), json!({})).await;
    api.check_error("PUT pki-top/root/sign-intermediate", request.clone(), 400, "exactly one CA profile").await;
    let profile = json!({
        "name": "namespaces/default/certificateProfiles/mesh-ca", "issuer": "certificateIssuers/pki-top",
        "dnsSuffixes": ["example.org"], "caller": "operators/consul", "subordinateCa": true,
        "forIssuer": "certificateIssuers/pki-mesh",
    });
    api.native.must("PkiService.SetCertificateProfile", &json!({"profile": profile})).await;
    api.check_error("PUT pki-top/root/sign-intermediate", request.clone(), 400, "cannot use this profile").await;

    let consul = api.native.enroll_operator("consul").await;
    api.native.grant("operators/consul", "certificate-requester", "namespaces/default").await;
    let token = consul.must("TokenService.CreateAccessToken", &json!({})).await["token"].take();
    let repeated = api.with_token(&token, "PUT pki-mesh/intermediate/generate/internal", new_ca("Next")).await;
    assert_eq!(repeated["data"], request);
    let mut signed = NONE;
    for route in ["root", "issuer/default"] {
        let body = json!({"csr": request["csr"], "format": "pem_bundle", "ttl": "99999h"});
        signed = api.with_token(&token, &format!("PUT pki-top/{route}/sign-intermediate"), body).await["data"].take();
        api.with_token(&token, "PUT pki-mesh/intermediate/set-signed", json!({"certificate": signed["certificate"]}))
            .await;
        assert_eq!(api.public("GET pki-mesh/cert/ca_chain", NONE).await["data"]["ca_chain"], signed["certificate"]);
        assert_eq!(signed["issuing_ca"], root["certificate"]);
    }
    let role = json!({"allowed_domains": ["example.org"], "allow_subdomains": true, "key_type": "ec", "ttl": 3_600});
    for (request, body, status) in [
        ("PUT pki-top/root/sign-intermediate", other_key, 400),
        ("PUT pki-spare/root/generate/internal", new_ca("Mine"), 403),
        ("PUT pki-top/intermediate/generate/internal", new_ca("Mine"), 403),
        ("PUT pki-spare/intermediate/set-signed", json!({"certificate": signed["certificate"]}), 403),
        ("PUT pki-mesh/intermediate/generate/exported", new_ca("Mine"), 404),
        ("PUT pki/roles/Web_server", role, 200),
        ("PUT pki/roles/Web_server", json!({"allow_any_name": true}), 403),
    ] {
        assert_eq!(send(&api.client(&token), request, body).await.0, status, "{request}");
    }
}

/// Terraform reads back what it wrote.
async fn stored_options(api: &mut Api) {
    let mount = json!({
        "type": "pki", "seal_wrap": true, "options": {"a": "b"}, "config": {"listing_visibility": "hidden"},
    });
    api.check("PUT sys/mounts/pki-tf", mount.clone(), NONE).await;
    api.check("PUT sys/mounts/pki-tf/tune", json!({"allowed_response_headers": "A,B"}), NONE).await;
    let read = api.check("GET sys/mounts/pki-tf", NONE, mount).await;
    assert_eq!(read["config"]["allowed_response_headers"], json!(["A", "B"]));
    api.check("PUT transit/cache-config", json!({"size": "500"}), json!({"size": 500})).await;
    api.check("PUT sys/plugins/reload/backend", json!({"mounts": ["transit/"]}), NONE).await;
    api.check("GET transit/cache-config", NONE, json!({"size": 500})).await;

    let flags = json!({"exportable": true, "allow_plaintext_backup": true});
    api.check("PUT transit/keys/tf", json!({"type": "hmac", "key_size": 64}), json!({"exportable": false})).await;
    api.check("PUT transit/keys/tf/config", flags.clone(), flags.clone()).await;
    assert_eq!(api.check("GET transit/keys/tf", NONE, flags).await["key_size"], 64);
    let key = api.native.must("KeyService.GetKey", &json!({"name": "namespaces/default/keys/tf"})).await;
    assert!(key["exportable"] != true && key["labels"]["vault-mount"].is_string(), "{key}");
    for request in ["PUT transit/keys/leaves", "PUT transit/keys/leaves/config"] {
        let response = api.respond(request, json!({"exportable": true})).await;
        assert!(response["data"]["exportable"] == true && !response.to_string().contains("no effect"), "{response}");
    }

    api.check("GET pki/config/crl", NONE, json!({"expiry": "259200s"})).await;
    // A write that changes nothing returns the options too.
    api.check("PUT pki/config/auto-tidy", json!({}), json!({"enabled": true})).await;

    // The issuer follows these, whether it is created before or after them.
    let urls = |url: &str| json!({"crl_distribution_points": [url]});
    api.check_error("PUT pki-tf/config/urls", urls("http://cdn.test/a.crl"), 400, "only a CRL that").await;
    api.check("PUT pki-tf/config/cluster", json!({"aia_path": "http://pki.test/v1/pki-tf"}), json!({"path": ""})).await;
    api.check("PUT pki-tf/config/urls", urls("{{cluster_aia_path}}/crl"), urls("{{cluster_aia_path}}/crl")).await;
    let ca = json!({"common_name": "TF", "key_type": "ec"});
    api.check("PUT pki-tf/issuers/generate/root/internal", ca.clone(), json!({"issuer_id": "pki-tf"})).await;
    api.check("PUT pki-tf/config/crl", json!({"expiry": "2h"}), json!({"expiry": "2h", "disable": false})).await;
    let issuer = json!({"name": "certificateIssuers/pki-tf"});
    let issuer = api.native.must("PkiService.GetCertificateIssuer", &issuer).await;
    assert_contains(&issuer, &json!({"url": "http://pki.test", "crlLifetime": "7200s"}), "the issuer");
    api.check("PUT pki-mesh/issuers/generate/intermediate/internal", ca, json!({})).await;

    api.check("PUT pki-tf/issuer/default", json!({"issuer_name": "a"}), json!({"issuer_name": "a"})).await;
    assert_eq!(send(&api.admin, "PATCH pki-tf/issuer/a", json!({"issuer_name": "b"})).await.0, 200);
    api.check("GET pki-tf/issuer/b", NONE, json!({"issuer_id": "pki-tf"})).await;
    for (request, body, message) in [
        ("PUT pki-tf/issuer/b", json!({"usage": "read-only"}), "to stop issuance"),
        ("PUT pki-tf/config/issuers", json!({"default": "other"}), "one issuer"),
        ("PUT pki-tf/config/cluster", json!({"path": "a".repeat(65_536)}), "bytes of Vault's options"),
        ("GET sys/policies/acl/app", NONE, "`provider`"),
        ("GET sys/mounts/auth/approle", NONE, "`provider`"),
        ("GET auth/approle/role/app", NONE, "`provider`"),
        ("PUT auth/jwt/config", json!({"jwt_supported_algs": ["PS256"]}), "serves only the login"),
        ("PUT auth/kubernetes/config", json!({"token_reviewer_jwt": "a"}), "serves only the login"),
        ("GET secret/data/app", NONE, "`provider`"),
    ] {
        let (status, response) = send(&api.admin, request, body).await;
        assert!(status == 400 && text(&response["errors"][0]).contains(message), "{request}: {status} {response}");
    }
}

/// The mount `pki` answers for Vault's issuer, although its own has another key.
async fn options_of_a_migrated_ca(api: &mut Api) {
    let old = json!({"issuer_id": "1234", "issuer_name": "old", "certificate": "Vault's", "key_id": "56"});
    let stored = json!({
        "config/issuers": r#"{"default":"1234"}"#, "issuer/1234": old.to_string(), "key/56": r#"{"key_type":"ec"}"#,
        "issuer/78": r#"{"issuer_id":"78"}"#,
    });
    let update = json!({"mount": {"path": "pki", "vaultOptions": stored}, "updateMask": "vaultOptions"});
    api.native.must("MountService.UpdateMount", &update).await;
    api.check("GET pki/issuer/1234", NONE, old).await;
    let public = json!({"issuer_id": "1234", "issuer_name": "old", "certificate": "Vault's"});
    assert_eq!(api.public("GET pki/issuer/old/json", NONE).await["data"], public);
    let own = api.public("GET pki/issuer/default/json", NONE).await["data"].take();
    assert!(own["issuer_name"] == "old" && text(&own["certificate"]).starts_with("-----BEGIN"), "{own}");
    for path in ["pem", "crl/der"] {
        assert_eq!(send(&api.anonymous, &format!("GET pki/issuer/1234/{path}"), NONE).await.0, 403, "{path}");
    }
    for (reference, status) in [("1234", 200), ("old", 200), ("78", 404)] {
        let request = format!("PUT pki/issuer/{reference}/issue/Web_server");
        assert_eq!(send(&api.admin, &request, json!({"common_name": "a.example.org"})).await.0, status, "{request}");
    }
    api.check("PUT pki/key/56", json!({"key_name": "k"}), json!({"key_name": "k", "key_type": "ec"})).await;
    api.check("GET pki/key/56", NONE, json!({"key_name": "k"})).await;
}

/// A policy on `context.vault` tells apart the routes that share an action, and reaches nothing under another name.
async fn policies_on_paths(api: &Api) {
    let operator = api.native.enroll_operator("moved").await;
    let client = api.client(&operator.must("TokenService.CreateAccessToken", &json!({})).await["token"]);
    let policy = r#"permit (principal == Operator::"moved", action, resource) when { context has vault && (
        context.vault.operation == "create" && context.vault.path like "transit/encrypt/tenant-*" ||
        context.vault.operation == "update" && context.vault.depth == 3 &&
            (context.vault.path like "transit/encrypt/*" || context.vault.path like "pki/issue/*")
    ) };"#;
    let changes = json!({"parent": "namespaces/default", "changes": {"set": {"paths": policy}}});
    api.native.must("PolicyService.ApplyPolicies", &changes).await;
    api.native.must("KeyService.CreateKey", &json!({"parent": "namespaces/default", "keyId": "native"})).await;
    succeed(&api.admin, "PUT transit/config/keys", json!({"disable_upsert": false})).await;
    let profiles = json!({"parent": "namespaces/default"});
    let profiles = api.native.must("PkiService.ListCertificateProfiles", &profiles).await["profiles"].take();
    let profile = profiles.as_array().and_then(|all| all.iter().find(|it| it["vaultName"] == "Web_server"));
    let mut native = profile.expect("the role").clone();
    native["name"] = "namespaces/default/certificateProfiles/native".into();
    for field in ["vaultName", "vaultSettings", "etag"] {
        native[field] = "".into();
    }
    api.native.must("PkiService.SetCertificateProfile", &json!({"profile": native})).await;
    succeed(&api.admin, "PUT pki/issue/native", json!({"common_name": "a.example.org"})).await;
    let profile = text(&profile.expect("the role")["name"]).rsplit('/').next().expect("a name");
    for (path, expected) in [
        ("transit/encrypt/tenant-1", 200),
        ("transit/encrypt/tenant-1", 200),
        ("transit/encrypt/other", 403),
        ("transit/encrypt/native", 403),
        ("transit/datakey/wrapped/tenant-1", 403),
        ("pki/issue/Web_server", 200),
        ("pki/issue/native", 403),
        ("pki/issuer/default/issue/Web_server", 403),
        (&format!("pki/issue/{profile}"), 403),
    ] {
        let body = json!({"plaintext": "", "common_name": "a.example.org"});
        let (status, response) = send(&client, &format!("PUT {path}"), body).await;
        assert_eq!(status, expected, "{path}: {response}");
    }
    let encrypt = json!({"name": "namespaces/default/keys/tenant-1"});
    api.native.must("CryptoService.Encrypt", &encrypt).await;
    assert!(operator.call("CryptoService.Encrypt", &encrypt).await.is_err());
}

async fn tokens(api: &mut Api) {
    let periodic = json!({"name": "loginRoles/seal", "namespace": "namespaces/default", "tokenPeriod": "3600s"});
    api.native.must("LoginRoleService.SetLoginRole", &json!({"loginRole": periodic})).await;
    let fixed = json!({"name": "loginRoles/seal", "fixedToken": true});
    let fixed = api.native.must("LoginRoleService.CreateLoginSecret", &fixed).await["secret"].take();
    let renewed = api.with_token(&fixed, "PUT auth/token/renew-self", json!({"increment": 0})).await;
    assert!(renewed["auth"]["lease_duration"].as_u64().is_some_and(|ttl| ttl.abs_diff(3_600) < 120), "{renewed}");

    let role = json!({"name": "loginRoles/app", "namespace": "namespaces/default", "roleId": "id"});
    let role = api.native.must("LoginRoleService.SetLoginRole", &json!({"loginRole": role})).await;
    let secret_id = "0b6e1c52-5a54-4d0c-9c57-3d1a4a6f2f10";
    let secret = json!({"name": "loginRoles/app", "secretId": secret_id});
    api.native.must("LoginRoleService.CreateLoginSecret", &secret).await;
    let (status, _) = send(&api.admin, "PUT auth/approle/login", json!({"role_id": "id", "secret_id": "wrong"})).await;
    assert_eq!(status, 400);
    let login = api.public("PUT auth/approle/login", json!({"role_id": "id", "secret_id": secret_id})).await;
    let expected = json!({"metadata": {"principal": role["spiffeId"]}, "renewable": true, "orphan": true});
    assert_contains(&login["auth"], &expected, "AppRole");
    // The connection has the admin's certificate.
    let by_certificate = api.public("PUT auth/cert/login", NONE).await;
    let admin = api.native.must("ClusterService.WhoAmI", &json!({})).await;
    assert_eq!(by_certificate["auth"]["metadata"]["principal"], admin["principal"]);

    let parent = &login["auth"]["client_token"];
    let own = json!({"id": parent, "accessor": login["auth"]["accessor"], "display_name": role["spiffeId"]});
    for request in ["GET auth/token/lookup-self", "PUT auth/token/lookup-self", "GET auth/token/lookup"] {
        assert_contains(&api.with_token(parent, request, NONE).await["data"], &own, request);
    }
    let child = api.with_token(parent, "PUT auth/token/create", json!({"ttl": "10m"})).await;
    let child = &child["auth"]["client_token"];
    let looked_up = api.with_token(parent, "PUT auth/token/lookup", json!({"token": child})).await;
    let expected = json!({"id": child, "creation_ttl": 600, "orphan": false, "renewable": true});
    assert_contains(&looked_up["data"], &expected, "child");

    for (request, token, seconds) in [("renew-self", None, 7_200), ("renew", Some(child), 1_200)] {
        let body = json!({"token": token, "increment": seconds});
        let renewed = &api.with_token(parent, &format!("PUT auth/token/{request}"), body).await["auth"];
        assert_eq!(renewed["client_token"], *token.unwrap_or(parent));
        assert!(renewed["lease_duration"].as_u64().is_some_and(|ttl| ttl.abs_diff(seconds) < 120), "{renewed}");
    }
    for (request, token) in [("revoke", Some(child)), ("revoke-self", None)] {
        api.with_token(parent, &format!("PUT auth/token/{request}"), json!({"token": token})).await;
        let (status, _) = send(&api.client(token.unwrap_or(parent)), "GET auth/token/lookup-self", NONE).await;
        assert_eq!(status, 403, "{request}");
    }
    let (status, response) = send(&api.admin, "PUT auth/token/lookup", json!({"token": child})).await;
    assert!(status == 403 && text(&response["errors"][0]).starts_with("bad token"), "{response}");
}

/// An evaluation changes nothing, and predicts whether the request then succeeds.
async fn evaluation(api: &Api) {
    let role = json!({"name": "loginRoles/shop", "namespace": "namespaces/default", "roleId": "shop"});
    let principal =
        api.native.must("LoginRoleService.SetLoginRole", &json!({"loginRole": role})).await["spiffeId"].take();
    let login = json!({"role_id": "shop", "secret_id": "5a541c52-0b6e-4d0c-9c57-3d1a4a6f2f10"});
    let secret = json!({"name": "loginRoles/shop", "secretId": login["secret_id"]});
    api.native.must("LoginRoleService.CreateLoginSecret", &secret).await;
    let token = succeed(&api.anonymous, "PUT auth/approle/login", login.clone()).await["auth"]["client_token"].take();
    let evaluate = async |request: &str, body: &Value, changes: Value| {
        let (method, path) = request.split_once(' ').expect("a method and a path");
        let mut given = json!({"principal": principal, "method": method, "path": path, "body": body.to_string()});
        given.as_object_mut().expect("an object").extend(changes.as_object().cloned().unwrap_or_default());
        let response = api.native.must("MountService.EvaluateVaultRequests", &json!({"requests": [given]})).await;
        text(&response["errors"][0]).to_owned()
    };
    let data = json!({"plaintext": "aGk="});
    let input = |hash: &str| json!({"input": "aGk=", "hash_algorithm": hash});
    assert!(evaluate("PUT transit/encrypt/plain", &data, NONE).await.contains("permission denied"));
    for role in ["key-admin", "key-user", "certificate-requester"] {
        api.native.grant(text(&principal), role, "namespaces/default").await;
    }
    succeed(&api.admin, "PUT transit/keys/disabled", NONE).await;
    api.native.must("KeyService.DisableKey", &json!({"name": "namespaces/default/keys/disabled"})).await;
    let allowed = json!({"common_name": "b.example.org"});
    let refused = json!({"common_name": "example.com"});
    let cases = [
        ("PUT auth/approle/login", login, ""),
        ("PUT auth/token/renew-self", NONE, ""),
        ("PUT auth/token/create", json!({"num_uses": 1}), "`num_uses` is not supported"),
        ("PUT transit/encrypt/plain", data.clone(), ""),
        ("PUT transit/encrypt/plain", json!({"plaintext": "aGk=", "nonce": "aGk="}), "`nonce` is not supported"),
        ("PUT transit/encrypt/disabled", data.clone(), "disabled"),
        ("PUT transit/encrypt/upserted", data.clone(), ""),
        ("PUT transit/sign/p256", input("sha2-512"), ""),
        ("PUT transit/sign/p256", input("sha1"), "SHA-1"),
        ("PUT transit/sign/missing", input("sha2-256"), "not found"),
        ("PUT transit/keys/plain/rotate", NONE, ""),
        ("GET transit/keys/plain", NONE, ""),
        ("GET transit/export/encryption-key/plain", NONE, "unsupported path"),
        ("PUT pki/issue/Web_server", allowed.clone(), ""),
        ("PUT pki/issue/Web_server", refused.clone(), "example.com"),
        ("PUT pki/issue/missing", allowed.clone(), "unknown role"),
        ("PUT sys/mounts/new", json!({"type": "transit"}), "permission denied"),
        ("GET secret/data/shop", NONE, "no mount has this path"),
    ];
    let snapshot = async || {
        let mut replies = Vec::new();
        for request in ["LIST transit/keys", "GET transit/keys/plain", "LIST pki/certs"] {
            replies.push(succeed(&api.admin, request, NONE).await["data"].take());
        }
        replies
    };
    let before = snapshot().await;
    for (request, body, expected) in &cases {
        let error = evaluate(request, body, NONE).await;
        assert!(error.contains(expected) && error.is_empty() == expected.is_empty(), "{request} {body}: {error}");
    }
    // Without validation, a name is not checked, but the role must exist.
    let unvalidated = || json!({"skipValidation": true});
    assert_eq!(evaluate("PUT pki/issue/Web_server", &refused, unvalidated()).await, "");
    assert!(evaluate("PUT pki/issue/missing", &allowed, unvalidated()).await.contains("unknown role"));
    assert!(evaluate("PUT transit/encrypt/plain", &data, json!({"wrapped": true})).await.contains("wrapping"));
    assert!(evaluate("PUT transit/encrypt/plain", &data, json!({"principal": ""})).await.contains("invalid token"));
    assert_eq!(evaluate("GET pki/ca/pem", &NONE, json!({"principal": ""})).await, "");
    assert_eq!(snapshot().await, before);
    for (request, body, expected) in cases {
        let (status, response) = send(&api.client(&token), request, body).await;
        assert_eq!(status < 300, expected.is_empty(), "{request}: {status} {response}");
    }
}

/// Returns whether a request such as `PUT transit/encrypt/a` matches a route such as `Write transit ["encrypt", name]`.
fn matches(route: &str, request: &str) -> bool {
    fn matches_path(pattern: &[&str], path: &[&str]) -> bool {
        match (pattern, path) {
            ([rest, pattern @ ..], _) if rest.ends_with("..") => {
                (0..=path.len()).any(|skipped| matches_path(pattern, &path[skipped..]))
            }
            ([first, pattern @ ..], [segment, path @ ..]) => {
                (!first.starts_with('"') || first.trim_matches('"') == *segment) && matches_path(pattern, path)
            }
            _ => pattern.is_empty() && path.is_empty(),
        }
    }
    let (start, pattern) = route.split_once(" [").expect("has a pattern");
    let start =
        start.replace("Read", "GET").replace("Write", "PUT").replace("List", "LIST").replace("Delete", "DELETE");
    let pattern: Vec<_> = pattern.trim_end_matches(']').split(',').map(str::trim).collect();
    let path: Vec<_> = request.split('?').next().unwrap_or_default().split('/').collect();
    path[0].split('-').next() == Some(start.as_str()) && matches_path(&pattern, &path[1..])
}

/// Returns the file in a member of `data`, or else in the body. It must be PEM unless `path` is that of a DER file.
fn file(response: &Value, member: Option<&str>, path: &str) -> Vec<u8> {
    let file = member.map_or_else(|| decode_bytes(response), |member| text(&response["data"][member]).into());
    let is_der = member.is_none() && !path.ends_with("pem") && path != "ca_chain";
    assert_eq!(file.starts_with(b"-----BEGIN "), !is_der, "{path}");
    file
}

async fn send(client: &Vault, request: &str, body: Value) -> (u16, Value) {
    let (method, path) = request.split_once(' ').expect("a method and a path");
    client.send(method, path, body).await
}

async fn succeed(client: &Vault, request: &str, body: Value) -> Value {
    let (status, response) = send(client, request, body).await;
    assert!(status < 300, "{request}: {status} {response}");
    response
}
