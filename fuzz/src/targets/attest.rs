//! What a stranger shows to become an agent, and what the issuer of its token says of itself.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use ::ca::attest::{MachineRoots, TokenIssuer, proof_bytes};
use ::ca::{Applicant, Attestor, Evidence, Template, Trusted};
use ::types::limits::JWT_LEEWAY;
use ::types::{ClusterId, SpkiHash, Time};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;

use super::ca::{DER, NOW, office, token_keys};
use super::{elements, field, piece, pieces, signer, text, texts};
use crate::engine::Target;

/// A token by whoever reaches the port.
pub(super) const TOKEN: Target = Target::new("ca-attest-token", token, || {
    let good = platform().token.as_str();
    by_token(&platform().keys).attest(&Evidence::Token(good), &APPLICANT, NOW).expect("the seed is believed");
    texts(&[good, "e30.e30."])
})
.tokens(&[b".", b"eyJ", b"e30", b"ImFsZyI6", b"==", b"bm9uZQ"]);

/// The claims of a token, signed here so that what lies behind the signature is reached: an issuer signs for others too.
pub(super) const CLAIMS: Target = Target::new("ca-attest-claims", claims, || {
    let several = GOOD_CLAIMS.replace(r#""3f-9a""#, r#"["a/b",7,true]"#);
    let flat = GOOD_CLAIMS.replace(r#"":{"node":{"uid":"3f-9a"}}"#, r#"/node/uid":"3f-9a""#);
    texts(&[GOOD_CLAIMS, several.as_str(), flat.as_str()])
})
.tokens(&[b"\"nbf\":", b"\"node/uid\":", b"~1", b"1e308", b"null", b"[[[[", b"{\"a\":"]);

/// A machine's proof, then the certificates of its chain.
pub(super) const MACHINE: Target = Target::new("ca-attest-machine", machine, || {
    let signature = signer().sign(&proof_bytes(APPLICANT.cluster, APPLICANT.spki));
    let good = Evidence::Machine { chain: std::slice::from_ref(&office().svid), signature: &signature };
    by_certificate().attest(&good, &APPLICANT, NOW).expect("the seed is believed");
    let (proof, leaf, root) =
        (signature.as_slice(), office().svid.as_slice(), office().authority.certificate.as_slice());
    vec![pieces(&[proof, leaf]), pieces(&[proof, leaf, root]), pieces(&[proof, root])]
})
.tokens(DER);

/// The document in which an issuer says where its keys are.
pub(super) const DISCOVERY: Target = Target::new("ca-issuer-discovery", discovery, || {
    texts(&[
        r#"{"issuer":"https://k8s","jwks_uri":"https://k8s/openid/v1/jwks","response_types_supported":["id_token"]}"#,
        r#"{"issuer":"https://k8s/","jwks_uri":"https://other/keys"}"#,
    ])
})
.tokens(&[b"\"issuer\":\"https://k8s\",", b"\"jwks_uri\":", b"\\/", b"\\u0000", b"[[[[", b"{\"a\":"]);

/// The JWK set of an issuer.
pub(super) const KEYS: Target = Target::new("ca-issuer-keys", keys, || {
    let own = platform().keys.as_str();
    let encrypts = own.replace(r#""sig""#, r#""enc""#);
    let others = r#"{"keys":[{"kty":"RSA","kid":"k1","n":"wQEB","e":"AQAB"},{"kty":"oct"}]}"#;
    texts(&[own, encrypts.as_str(), others, r#"{"keys":[]}"#])
})
.tokens(&[b"\"use\":\"sig\",", b"\"kid\":", b"\"kty\":\"RSA\"", b"P-384", b"P-521", b"[[[[", b"{\"a\":"]);

const APPLICANT: Applicant = Applicant { cluster: ClusterId([7; 16]), spki: SpkiHash([9; 32]) };
const ISSUER: &str = "https://k8s";
const AUDIENCE: &str = "chancery";
const GOOD_CLAIMS: &str = r#"{"iss":"https://k8s","aud":["chancery"],"exp":1795358300,"sub":"agent","kubernetes.io":{"node":{"uid":"3f-9a"}}}"#;

/// An issuer's JWK set, and one token by it.
struct Platform {
    keys: String,
    token: String,
}

fn platform() -> &'static Platform {
    static PLATFORM: OnceLock<Platform> = OnceLock::new();
    PLATFORM.get_or_init(|| {
        let mut bundle = token_keys();
        bundle.jwt_keys[0].key_id = "k1".to_owned();
        Platform { keys: bundle.signers_json(), token: sign(GOOD_CLAIMS.as_bytes()) }
    })
}

fn sign(claims: &[u8]) -> String {
    let header = URL_SAFE_NO_PAD.encode(r#"{"alg":"ES256","kid":"k1"}"#);
    let signed = format!("{header}.{}", URL_SAFE_NO_PAD.encode(claims));
    let signature = URL_SAFE_NO_PAD.encode(::crypto::jws::sign_es256(&signer(), signed.as_bytes()));
    format!("{signed}.{signature}")
}

fn issuer(keys: &str) -> TokenIssuer {
    TokenIssuer { issuer: ISSUER.to_owned(), audience: AUDIENCE.to_owned(), keys: keys.to_owned(), discovered: false }
}

fn attestor(trusted: Trusted, conditions: &[&str]) -> Attestor {
    let conditions = conditions.iter().map(|one| (*one).to_owned()).collect();
    Attestor { trusted, conditions, agent: Template::parse("host-{node}").unwrap(), delivers: BTreeSet::new() }
}

fn by_token(keys: &str) -> Attestor {
    attestor(Trusted::Issuer(issuer(keys)), &["sub=agent", "kubernetes.io/node/uid={node}"])
}

fn by_certificate() -> Attestor {
    let roots = vec![office().authority.certificate.clone()];
    attestor(Trusted::Roots(MachineRoots { roots }), &["uri=spiffe://example.org/ns/pay/{node}"])
}

fn token(input: &[u8]) {
    let Some(text) = text(input) else { return };
    let (attestor, evidence) = (by_token(&platform().keys), Evidence::Token(text));
    let Ok(attested) = attestor.attest(&evidence, &APPLICANT, NOW) else { return };
    let [shown, signed] = [text, platform().token.as_str()].map(|token| token.rsplit_once('.').unwrap().0);
    assert_eq!(shown, signed, "a token that nobody signed");
    assert_eq!(attested.agent.as_str(), "host-3f-9a");
    assert!(attestor.attest(&evidence, &APPLICANT, Time::NEVER).is_err(), "it never ends");
    assert!(by_token(r#"{"keys":[]}"#).attest(&evidence, &APPLICANT, NOW).is_err(), "its key was withdrawn");
}

fn claims(input: &[u8]) {
    let token = sign(input);
    let Ok(attested) = by_token(&platform().keys).attest(&Evidence::Token(&token), &APPLICANT, NOW) else { return };
    let said: Value = serde_json::from_slice(input).unwrap();
    assert!(said["iss"] == ISSUER && says(&said["aud"], AUDIENCE) && says(&said["sub"], "agent"), "another's token");
    assert!(said["exp"].as_f64().unwrap() * 1_000.0 > (NOW.0 - JWT_LEEWAY.0) as f64, "it has ended");
    let node = attested.values.as_map()["node"].as_str();
    assert!(says(&said["kubernetes.io"]["node"]["uid"], node), "one claim passes for another");
    assert_eq!(attested.agent.as_str().strip_prefix("host-"), Some(node));
}

/// Whether a claim is that, or lists it.
fn says(claim: &Value, wanted: &str) -> bool {
    let written = |one: &Value| one.as_str().map_or_else(|| one.to_string(), str::to_owned);
    elements(claim).iter().chain([claim]).map(written).any(|one| one == wanted)
}

fn machine(input: &[u8]) {
    let (signature, mut rest) = piece(input);
    let mut chain = Vec::new();
    while !rest.is_empty() {
        let (certificate, after) = piece(rest);
        chain.push(certificate.to_vec());
        rest = after;
    }
    let (attestor, evidence) = (by_certificate(), Evidence::Machine { chain: &chain, signature });
    let Ok(attested) = attestor.attest(&evidence, &APPLICANT, NOW) else { return };
    assert_eq!(attested.agent.as_str(), "host-api", "a machine that nobody certified");
    for (applicant, now) in [
        (Applicant { cluster: ClusterId([8; 16]), ..APPLICANT }, NOW),
        (Applicant { spki: SpkiHash([8; 32]), ..APPLICANT }, NOW),
        (APPLICANT, Time(0)),
        (APPLICANT, Time::NEVER),
    ] {
        assert!(attestor.attest(&evidence, &applicant, now).is_err(), "it holds for another, or at any time");
    }
}

fn discovery(input: &[u8]) {
    let Some(text) = text(input) else { return };
    let Ok(url) = issuer("").keys_url(text) else { return };
    let other = TokenIssuer { issuer: format!("{ISSUER}/"), ..issuer("") };
    assert!(other.keys_url(text).is_err(), "one document for two issuers");
    // A field that is passed over may hold what no `Value` can.
    let Ok(said) = serde_json::from_str::<Value>(text) else { return };
    assert_eq!(field(&said, "issuer", 0).as_str(), Some(ISSUER));
    assert_eq!(field(&said, "jwks_uri", 1).as_str(), Some(url.as_str()));
}

fn keys(input: &[u8]) {
    let Some(text) = text(input) else { return };
    let (count, attestor) = (TokenIssuer::read_keys(text).unwrap_or(0), by_token(text));
    assert_eq!(attestor.check().is_ok(), count > 0);
    let believed = attestor.attest(&Evidence::Token(&platform().token), &APPLICANT, NOW).is_ok();
    let Ok(said) = serde_json::from_str::<Value>(text) else { return };
    let signs = |key: &&Value| key["use"].is_null() || key["use"] == "sig";
    let signers: Vec<&Value> = elements(field(&said, "keys", 0)).iter().filter(signs).collect();
    assert!(count <= signers.len(), "a key for another use");
    if believed {
        let own: Value = serde_json::from_str(&platform().keys).unwrap();
        // A coordinate has several accepted encodings.
        let number = |key: &Value, part: &str| {
            let text = key[part].as_str()?.trim_end_matches('=').replace('+', "-").replace('/', "_");
            Some(URL_SAFE_NO_PAD.decode(text).ok()?.into_iter().skip_while(|byte| *byte == 0).collect::<Vec<_>>())
        };
        let own = &own["keys"][0];
        let is_own = |key: &Value| {
            ["kty", "crv"].into_iter().all(|part| key[part] == own[part])
                && ["x", "y"].into_iter().all(|part| number(key, part) == number(own, part))
        };
        assert!(signers.into_iter().any(is_own), "believed without the key that signed");
    }
}
