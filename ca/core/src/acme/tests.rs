//! Tests of signed requests, from the body to the operation.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use crypto::sign::P256Signer;
use serde_json::{Value, json};
use types::{Millis, Refusal, Time};

use super::*;
use crate::limits::ACME_NONCE_TTL;

const NOW: Time = Time(0x0197_6e2f_2c00);
const NONCE: [u8; 20] = [0x01, 0x97, 0x6e, 0x2f, 0x2c, 0x00, 0x70, 0, 0x80, 0, 0, 0, 0, 0, 0, 0, 1, 2, 3, 4];

fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// Returns a URL in the test directory. `ME` and `ID` stand for two IDs.
fn url(rest: &str) -> String {
    format!("https://node/acme/shop/web/{}", rest.replace("ME", &"aa".repeat(16)).replace("ID", &"bb".repeat(16)))
}

fn jwk(signer: &P256Signer) -> Value {
    let point = signer.public_point();
    json!({"kty": "EC", "crv": "P-256", "x": encode(&point[1..33]), "y": encode(&point[33..])})
}

fn key(signer: &P256Signer) -> AccountKey {
    AccountKey::from_jwk(&jwk(signer)).expect("valid JWK")
}

fn jws(header: &Value, payload: &str, sign: impl Fn(&[u8]) -> Vec<u8>) -> Value {
    let protected = encode(header.to_string());
    let payload = encode(payload);
    let signature = encode(sign(format!("{protected}.{payload}").as_bytes()));
    json!({"protected": protected, "payload": payload, "signature": signature})
}

fn signed(signer: &P256Signer, header: &Value, payload: &str) -> Value {
    jws(header, payload, |input| crypto::jws::sign_es256(signer, input).to_vec())
}

/// Returns a request by the account `ME`, or by the bare key for `new-account`.
fn request(signer: &P256Signer, rest: &str, payload: &str) -> SignedRequest {
    let mut header = json!({"alg": "ES256", "url": url(rest), "nonce": encode(NONCE)});
    if rest == "new-account" {
        header["jwk"] = jwk(signer);
    } else {
        header["kid"] = url("account/ME").into();
    }
    SignedRequest::parse(signed(signer, &header, payload).to_string().as_bytes()).expect("valid request")
}

fn problem<T>(result: Result<T, Refusal>) -> &'static str {
    result.map_or_else(|refusal| Problem::from_refusal(&refusal).kind.as_str(), |_| "none")
}

#[test]
fn thumbprint_matches_rfc_8037() {
    let jwk = json!({"kty": "OKP", "use": "sig", "crv": "Ed25519", "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"});
    let thumbprint = AccountKey::from_jwk(&jwk).expect("valid JWK").thumbprint();
    assert_eq!(thumbprint.to_string(), "kPrK_qmxVWaYVA9wwBF6Iuo3vVzz7TxHCTwXBygrS4k");
}

#[test]
fn weak_and_noncanonical_keys_are_refused() {
    let rsa = |modulus: &[u8]| AccountKey::from_jwk(&json!({"kty": "RSA", "e": "AQAB", "n": encode(modulus)}));
    assert_eq!(problem(rsa(&[0xc1; 256])), "none");
    assert_eq!(problem(rsa(&[0xc1; 128])), "badPublicKey");
    assert_eq!(problem(rsa(&[&[0][..], &[0xc1; 256][..]].concat())), "badPublicKey");
    assert_eq!(problem(AccountKey::from_jwk(&json!({"kty": "oct", "k": "AQAB"}))), "badPublicKey");
}

#[test]
fn request_needs_its_key_and_a_recent_nonce() {
    let signer = P256Signer::generate();
    let other = P256Signer::generate();
    let request = request(&signer, "order/ID", "");
    assert_eq!(request.verify(&key(&signer), NOW.after(ACME_NONCE_TTL)), Ok(()));
    assert_eq!(problem(request.verify(&key(&other), NOW)), "malformed");
    assert_eq!(problem(request.verify(&key(&signer), NOW.after(ACME_NONCE_TTL).after(Millis(1)))), "badNonce");
    assert!(key(&signer).matches_spki(&signer.spki_der()) && !key(&signer).matches_spki(&other.spki_der()));
}

#[test]
fn forbidden_headers_are_refused() {
    let signer = P256Signer::generate();
    for (name, value, expected) in [
        ("typ", json!("JOSE"), "none"),
        ("alg", json!("none"), "badSignatureAlgorithm"),
        ("alg", json!("HS256"), "badSignatureAlgorithm"),
        ("jwk", jwk(&signer), "malformed"),
        ("crit", json!(["b64"]), "malformed"),
        ("url", json!("https://node/v1/keys"), "malformed"),
        ("kid", json!(url("account/ME").replace("/web/", "/other/")), "accountDoesNotExist"),
    ] {
        let mut header = json!({"alg": "ES256", "url": url("order/ID"), "kid": url("account/ME")});
        header[name] = value;
        let body = signed(&signer, &header, "").to_string();
        assert_eq!(problem(SignedRequest::parse(body.as_bytes())), expected, "{header}");
    }
}

#[test]
fn url_and_payload_select_the_operation() {
    let signer = P256Signer::generate();
    for (rest, payload, expected) in [
        ("new-account", r#"{"contact":["tel:1"]}"#, "NewAccount"),
        ("new-account", r#"{"onlyReturnExisting":true}"#, "FindAccount"),
        ("account/ME", "", "Read"),
        ("account/ME", r#"{"status":"","orders":""}"#, "Read"),
        ("account/ME", r#"{"status":"valid","contact":["mailto:a@example.org"]}"#, "SetContacts"),
        ("account/ME", r#"{"contact":["mailto:a@example.org,b@example.org"]}"#, "invalidContact"),
        ("account/ME", r#"{"contact":["tel:1"]}"#, "unsupportedContact"),
        ("account/ME", r#"{"status":"deactivated"}"#, "DeactivateAccount"),
        ("account/ID", r#"{"status":"deactivated"}"#, "unauthorized"),
        ("authz/ID/0", r#"{"status":"deactivated"}"#, "DeactivateAuthorization"),
        ("authz/ID/0", r#"{"status":"valid"}"#, "malformed"),
        ("order/ID", r#"{"status":"deactivated"}"#, "malformed"),
        ("challenge/ID/0/dns-01", "", "Read"),
        ("challenge/ID/0/dns-01", "{}", "Respond"),
        ("order/ID/finalize", r#"{"csr":"AQAB"}"#, "Finalize"),
        ("new-order", r#"{"identifiers":[{"type":"dns","value":"*.Example.org"}]}"#, "NewOrder"),
        ("new-order", r#"{"identifiers":[{"type":"dns","value":"10.0.0.1"}]}"#, "rejectedIdentifier"),
        ("new-order", r#"{"identifiers":[{"type":"ip","value":"10.0.0.1"}]}"#, "NewOrder"),
        ("new-order", r#"{"identifiers":[{"type":"ip","value":"a.org"}]}"#, "rejectedIdentifier"),
        ("new-order", r#"{"identifiers":[{"type":"email","value":"a@a.org"}]}"#, "unsupportedIdentifier"),
        ("new-order", r#"{"identifiers":[{"type":"dns","value":"a.org"}],"notAfter":"2030"}"#, "malformed"),
        ("new-order", r#"{"identifiers":[]}"#, "malformed"),
        ("revoke-cert", r#"{"certificate":"AQAB"}"#, "Revoke"),
        ("revoke-cert", r#"{"certificate":"AQAB","reason":6}"#, "badRevocationReason"),
    ] {
        let result = request(&signer, rest, payload).operation();
        let actual = result.as_ref().map_or_else(|_| problem(result.clone()).to_owned(), |found| format!("{found:?}"));
        assert_eq!(actual.split('(').next(), Some(expected), "{rest} {payload}");
    }
}

#[test]
fn binding_covers_the_url_and_the_account_key() {
    let signer = P256Signer::generate();
    let other = P256Signer::generate();
    let bind = |url: String, bound: &P256Signer| {
        let header = json!({"alg": "HS256", "kid": "cc".repeat(16), "url": url});
        let inner = jws(&header, &jwk(bound).to_string(), |input| crypto::mac::hmac_sha256(b"key", &[input]).to_vec());
        let payload = json!({"externalAccountBinding": inner}).to_string();
        request(&signer, "new-account", &payload).new_account(&key(&signer))
    };
    let (binding, _) = bind(url("new-account"), &signer).expect("valid binding");
    assert!(binding.is_signed_with(b"key") && !binding.is_signed_with(b"other"));
    assert_eq!(problem(bind(url("new-account"), &other)), "malformed");
    assert_eq!(problem(bind(url("new-account").replace("/web/", "/other/"), &signer)), "malformed");
    assert_eq!(problem(request(&signer, "new-account", "{}").new_account(&key(&signer))), "externalAccountRequired");
}

#[test]
fn new_key_must_sign_the_change_for_this_account() {
    let old = P256Signer::generate();
    let new = P256Signer::generate();
    let change = |inner_signer: &P256Signer, account: &str| {
        let header = json!({"alg": "ES256", "jwk": jwk(&new), "url": url("key-change")});
        let payload = json!({"account": url(account), "oldKey": jwk(&old)}).to_string();
        request(&old, "key-change", &signed(inner_signer, &header, &payload).to_string()).operation()
    };
    let Ok(Operation::ChangeKey { old: from, new: to }) = change(&new, "account/ME") else { panic!("refused") };
    assert_eq!((from, to), (key(&old), key(&new)));
    assert_eq!(problem(change(&old, "account/ME")), "malformed");
    assert_eq!(problem(change(&new, "account/ID")), "malformed");
}
