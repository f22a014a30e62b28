//! Fuzz target for the signed requests of ACME clients.

use ::ca::acme::{AccountKey, SignedRequest, Signer};
use ::types::Time;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::Target;

const DIRECTORY: &str = "https://node/acme/shop/web";
const JWK: &str = r#"{"kty":"OKP","crv":"Ed25519","x":"11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}"#;

/// A protected header and a payload, separated by a line break. Without one, the input is the whole body.
pub(super) const REQUEST: Target = Target::new("acme-request", request, seeds).tokens(&[
    b"\"externalAccountBinding\":",
    b"\"onlyReturnExisting\":true",
    b"\"status\":\"deactivated\"",
    b"key-change",
    b"*.",
]);

fn request(input: &[u8]) {
    let mut parts = input.splitn(2, |byte| *byte == b'\n');
    let body = match (parts.next(), parts.next()) {
        (Some(header), Some(payload)) => jws(header, payload).into_bytes(),
        _ => input.to_vec(),
    };
    let Ok(request) = SignedRequest::parse(&body) else { return };
    assert!(request.url.ends_with(&request.path.to_string()), "the path is not the one that was signed");
    let _ = request.operation();
    if let Signer::Key(key) = &request.signer {
        let _ = (request.new_account(key), key.matches_spki(input));
    }
    let key = serde_json::from_str(JWK).ok().and_then(|jwk| AccountKey::from_jwk(&jwk).ok());
    let now = request.request_id().map_or(Time(0), |id| id.time());
    assert!(key.is_some_and(|key| request.verify(&key, now).is_err()), "accepted a forged signature");
}

fn jws(header: &[u8], payload: &[u8]) -> String {
    let protected = URL_SAFE_NO_PAD.encode(header);
    let payload = URL_SAFE_NO_PAD.encode(payload);
    format!(r#"{{"protected":"{protected}","payload":"{payload}","signature":"{}"}}"#, "A".repeat(86))
}

fn seeds() -> Vec<Vec<u8>> {
    let id = "ab".repeat(16);
    let header = |signer: &str, path: &str| {
        format!(r#"{{"alg":"EdDSA",{signer},"nonce":"AZduLywAcACAAAAAAAAAAA","url":"{DIRECTORY}/{path}"}}"#)
    };
    let jwk = format!(r#""jwk":{JWK}"#);
    let kid = format!(r#""kid":"{DIRECTORY}/account/{id}""#);
    let binding = format!(r#"{{"alg":"HS256","kid":"{id}","url":"{DIRECTORY}/new-account"}}"#);
    let binding = jws(binding.as_bytes(), JWK.as_bytes());
    let account = format!(r#"{{"contact":["mailto:a@example.org"],"externalAccountBinding":{binding}}}"#);
    let seeds = [
        format!("{}\n{account}", header(&jwk, "new-account")),
        format!("{}\n{}", header(&kid, "new-order"), r#"{"identifiers":[{"type":"dns","value":"a.example"}]}"#),
        format!("{}\n{}", header(&kid, "revoke-cert"), r#"{"certificate":"AQAB","reason":1}"#),
        format!("{}\n{{}}", header(&kid, &format!("challenge/{id}/0/dns-01"))),
        jws(header(&kid, &format!("order/{id}")).as_bytes(), b""),
    ];
    seeds.map(String::into_bytes).into()
}
