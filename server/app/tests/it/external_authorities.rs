//! Tests for the SVIDs of another issuer in the cluster's trust domain, and for where its authorities are published.
#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "a test should panic if its setup fails")]

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use ca::{Bundle, JwtKey};
use crypto::sign::P256Signer;
use serde_json::json;
use server::config::WebSettings;
use transport::tls::Identity;
use types::limits::SVID_TTL_MAX;
use types::{Millis, Reason, Time, TrustDomain};

use crate::federation::{fetch_json, own_bundle, start_cluster, tls_trusting};
use crate::support::json_client::{JsonClient, text};
use crate::support::{now, wait_until};

const DOMAIN: &str = "test.chancery";
const KEY: &[u8] = include_bytes!("../../../../tests/fuzz/src/targets/test_key.pk8");
const SET: &str = "BundleService.SetExternalAuthorities";

/// Returns the certificate of another issuer that has this name in the test data.
fn certificate(name: &str) -> Vec<u8> {
    let all = include_str!("../../../../ca/core/src/bundle/testdata/external.pem");
    let rest = all.split_once(&format!("# {name}\n")).expect("exists").1;
    crypto::pki_file::certificates(rest.as_bytes()).expect("PEM").remove(0)
}

/// Returns a client with the SVID of this name, changed to be valid from `issued` and signed by `signer`.
fn x509_client(admin: &JsonClient, name: &str, issued: Time, signer: &P256Signer) -> JsonClient {
    let mut der = certificate(name);
    let not_before = der.windows(12).position(|bytes| bytes == b"270115070000").expect("has the time");
    der[not_before..][..12].copy_from_slice(&issued.to_rfc3339().replace(['-', ':', 'T'], "").as_bytes()[2..14]);
    // The algorithm and the header of the bit string are between the signed part and the signature.
    let signed_end = 8 + usize::from(u16::from_be_bytes([der[6], der[7]]));
    let (head, signature) = der.split_at_mut(signed_end + 15);
    let mut signatures = std::iter::repeat_with(|| signer.sign(&head[4..signed_end]));
    let fitting = signatures.find(|new| new.len() == signature.len()).expect("is endless");
    signature.copy_from_slice(&fitting);
    admin.with_identity(&Identity::from_chain(KEY, vec![der]).expect("the key should match"))
}

/// Checks that each client is authenticated with the path `expected`, or is rejected.
async fn check(clients: &[JsonClient; 2], expected: Option<&str>, case: &str) {
    for (client, kind) in clients.iter().zip(["X.509", "JWT"]) {
        let response = client.call("ClusterService.WhoAmI", &json!({})).await;
        let principal = response.map(|response| text(&response["principal"]).to_owned()).map_err(|why| why.reason);
        let expected = expected.map(|path| format!("spiffe://{DOMAIN}{path}")).ok_or(Reason::CredentialRejected);
        assert_eq!(principal, expected, "{kind}: {case}");
    }
}

/// The clients keep their connections, so each step also checks that a node drops what it has cached.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn external_svids_are_published_but_call_the_api_only_as_allowed_workloads() {
    const API: &str = "/ns/default/api";
    const WEB: &str = "/ns/default/web";
    let (nodes, client) = start_cluster(DOMAIN, WebSettings::default()).await;
    let admin = JsonClient::admin(&nodes);
    let jwt_key = P256Signer::from_pkcs8(KEY).expect("valid key");
    let options = admin.must("TokenService.GetLoginOptions", &json!({})).await;
    let id = |path: &str| format!("spiffe://{DOMAIN}{path}");
    let jwt_client = |key: &P256Signer, path: &str, issued: Time| {
        let issued = issued.as_unix_seconds();
        let expires = now().as_unix_seconds() + 300;
        let claims = json!({"sub": id(path), "aud": options["audience"], "iat": issued, "exp": expires});
        let parts = [json!({"alg": "ES256", "kid": "other", "typ": "JWT"}), claims];
        let signed = parts.map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let signature = URL_SAFE_NO_PAD.encode(crypto::jws::sign_es256(key, signed.as_bytes()));
        admin.with_bearer(&format!("{signed}.{signature}"))
    };
    let signed_by = |key: &P256Signer, path: &str, age: Millis| {
        [x509_client(&admin, &id(path), now().before(age), key), jwt_client(key, path, now().before(age))]
    };
    let clients = |path: &str| signed_by(&jwt_key, path, Millis::from_hours(1));
    let api = clients(API);
    let web = clients(WEB);
    let external = Bundle {
        roots: vec![certificate("root")],
        jwt_keys: vec![JwtKey::from_spki("other", &jwt_key.spki_der()).expect("valid key")],
        ..Bundle::empty(TrustDomain::parse(DOMAIN).expect("valid name"))
    };
    admin.must(SET, &json!({"document": external.to_json().expect("encodes")})).await;
    check(&api, None, "before the opt-in").await;

    let has_external = |document: &str| {
        let bundle = Bundle::from_json(external.trust_domain.clone(), document).expect("valid bundle");
        bundle.authority_names().is_superset(&external.authority_names())
    };
    let url = nodes.web_url(0, "/bundle");
    wait_until("the bundle endpoint", || async {
        fetch_json(&url, &tls_trusting(&client).await).await.is_some_and(|bundle| has_external(&bundle.to_string()))
    })
    .await;
    let bundle = own_bundle(&client).await;
    assert!(has_external(&bundle.document) && has_external(&bundle.external_document));
    assert!(!bundle.x509_authorities.contains(&external.roots[0]));
    let trust = admin.must("ClusterService.GetTrustDocument", &json!({})).await;
    let statement = STANDARD.decode(text(&trust["statement"])).expect("valid base64");
    let is_stated = |root: &[u8]| statement.windows(root.len()).any(|window| window == root);
    assert!(is_stated(&bundle.x509_authorities[0]) && !is_stated(&external.roots[0]));

    admin.must(SET, &json!({"apiAccess": true})).await;
    check(&api, Some(API), "after the opt-in").await;
    check(&signed_by(&P256Signer::generate(), API, Millis::from_hours(1)), None, "forged").await;
    check(&signed_by(&jwt_key, API, SVID_TTL_MAX), None, "unexpired, but older than any revocation").await;
    for path in ["/chancery/server", "/spire/agent/x"] {
        check(&clients(path), None, path).await;
    }
    for client in &api {
        let created = client.call("TokenService.CreateAccessToken", &json!({})).await;
        assert_eq!(created.map_err(|refusal| refusal.reason), Err(Reason::PermissionDenied));
    }
    let quarantine = json!({"parent": "namespaces/default", "spiffeId": id(API)});
    admin.must("IdentityService.QuarantineIdentity", &quarantine).await;
    check(&api, None, "quarantined").await;

    for is_allowed in [false, true] {
        admin.must(SET, &json!({"apiAccess": is_allowed})).await;
        check(&web, is_allowed.then_some(WEB), "after a change of the opt-in").await;
    }
    admin.must("BundleService.DeleteExternalAuthorities", &json!({})).await;
    check(&web, None, "deleted").await;
    assert!(!has_external(&own_bundle(&client).await.document));
    nodes.stop_all().await;
}
