//! Fuzz targets for agent attestation evidence from unauthenticated clients, and for JWT issuer metadata.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use ::ca::attest::{AwsSigners, MachineRoots, TokenIssuer, proof_bytes};
use ::ca::{AgentCandidate, Attestor, Evidence, Template, TrustSource};
use ::types::limits::JWT_LEEWAY;
use ::types::{ClusterId, SpkiHash, Time};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde_json::Value;

use super::ca::{DER_TOKENS, NOW, ca_fixture, jwt_bundle};
use super::{join_chunks, json_elements, json_field, split_chunk, test_signer, text, text_seeds};
use crate::Target;

/// A JWT sent by an unauthenticated client.
pub(super) const TOKEN: Target = Target::new("ca-attest-token", token, || {
    let valid = issuer_fixture().token.as_str();
    jwt_attestor(&issuer_fixture().keys)
        .attest(&Evidence::Token(valid), &APPLICANT, NOW)
        .expect("seed should pass attestation");
    text_seeds(&[valid, "e30.e30."])
})
.tokens(&[b".", b"eyJ", b"e30", b"ImFsZyI6", b"==", b"bm9uZQ"]);

/// JWT claims. The target signs them, so that fuzzing reaches the checks after signature verification. Validly signed
/// claims can still be hostile, because a real issuer also signs JWTs for other parties.
pub(super) const CLAIMS: Target = Target::new("ca-attest-claims", claims, || {
    let array_claim = VALID_CLAIMS.replace(r#""3f-9a""#, r#"["a/b",7,true]"#);
    let flattened_claim = VALID_CLAIMS.replace(r#"":{"node":{"uid":"3f-9a"}}"#, r#"/node/uid":"3f-9a""#);
    text_seeds(&[VALID_CLAIMS, array_claim.as_str(), flattened_claim.as_str()])
})
.tokens(&[b"\"nbf\":", b"\"node/uid\":", b"~1", b"1e308", b"null", b"[[[[", b"{\"a\":"]);

/// The claims of an identity provider's JWT, signed by the target like [`CLAIMS`].
pub(super) const USER_CLAIMS: Target = Target::new("ca-issuer-claims", user_claims, || {
    let with_groups = VALID_CLAIMS.replace(r#""sub""#, r#""groups":["a"],"amr":["pwd","otp"],"scope":"a b","sub""#);
    text_seeds(&[VALID_CLAIMS, with_groups.as_str()])
})
.tokens(&[b"\"nbf\":", b"\"iat\":", b"\"events\":", b"\"email\":", b"1e308", b"null", b"[[[[", b"{\"a\":"]);

/// A proof-of-possession signature followed by the machine's certificate chain.
pub(super) const MACHINE: Target = Target::new("ca-attest-machine", machine, || {
    let signature = test_signer().sign(&proof_bytes(APPLICANT.cluster, APPLICANT.spki));
    let valid = Evidence::Machine { chain: std::slice::from_ref(&ca_fixture().svid), signature: &signature };
    x509_attestor().attest(&valid, &APPLICANT, NOW).expect("seed should pass attestation");
    let proof = signature.as_slice();
    let leaf = ca_fixture().svid.as_slice();
    let root = ca_fixture().authority.certificate.as_slice();
    vec![join_chunks(&[proof, leaf]), join_chunks(&[proof, leaf, root]), join_chunks(&[proof, root])]
})
.tokens(DER_TOKENS);

/// An AWS instance identity document followed by its PKCS#7 signature.
pub(super) const AWS: Target = Target::new("ca-attest-aws", aws, || {
    let document = AWS_DOCUMENT.as_bytes();
    let signature = &aws_block("CMS");
    let valid = Evidence::AwsInstance { document, signature };
    aws_attestor().attest(&valid, &APPLICANT, NOW).expect("seed should pass attestation");
    vec![join_chunks(&[document, signature])]
})
.tokens(DER_TOKENS);

/// An issuer's OIDC discovery document.
pub(super) const DISCOVERY: Target = Target::new("ca-issuer-discovery", discovery, || {
    text_seeds(&[
        r#"{"issuer":"https://k8s","jwks_uri":"https://k8s/openid/v1/jwks","response_types_supported":["id_token"]}"#,
        r#"{"issuer":"https://k8s/","jwks_uri":"https://other/keys"}"#,
    ])
})
.tokens(&[b"\"issuer\":\"https://k8s\",", b"\"jwks_uri\":", b"\\/", b"\\u0000", b"[[[[", b"{\"a\":"]);

/// An issuer's JWK set.
pub(super) const KEYS: Target = Target::new("ca-issuer-keys", keys, || {
    let issuer_jwks = issuer_fixture().keys.as_str();
    let encryption_keys = issuer_jwks.replace(r#""sig""#, r#""enc""#);
    let other_keys = r#"{"keys":[{"kty":"RSA","kid":"k1","n":"wQEB","e":"AQAB"},{"kty":"oct"}]}"#;
    text_seeds(&[issuer_jwks, encryption_keys.as_str(), other_keys, r#"{"keys":[]}"#])
})
.tokens(&[b"\"use\":\"sig\",", b"\"kid\":", b"\"kty\":\"RSA\"", b"P-384", b"P-521", b"[[[[", b"{\"a\":"]);

const APPLICANT: AgentCandidate = AgentCandidate { cluster: ClusterId([7; 16]), spki: SpkiHash([9; 32]) };
const ISSUER: &str = "https://k8s";
const AUDIENCE: &str = "chancery";
const VALID_CLAIMS: &str = r#"{"iss":"https://k8s","aud":["chancery"],"iat":1795358000,"exp":1795358300,"sub":"agent","kubernetes.io":{"node":{"uid":"3f-9a"}}}"#;
const AWS_DOCUMENT: &str = "{\n  \"accountId\" : \"123456789012\",\n  \"billingProducts\" : null,\n  \"instanceId\" : \
                            \"i-0123456789abcdef0\",\n  \"pendingTime\" : \"2026-11-22T14:00:00Z\",\n  \
                            \"region\" : \"eu-west-1\"\n}";

/// An issuer's JWK set and one JWT that it signed.
struct IssuerFixture {
    keys: String,
    token: String,
}

fn issuer_fixture() -> &'static IssuerFixture {
    static FIXTURE: OnceLock<IssuerFixture> = OnceLock::new();
    FIXTURE.get_or_init(|| {
        let mut bundle = jwt_bundle();
        bundle.jwt_keys[0].key_id = "k1".to_owned();
        IssuerFixture { keys: bundle.oidc_jwks_json(), token: sign(VALID_CLAIMS.as_bytes()) }
    })
}

fn sign(claims: &[u8]) -> String {
    let header = URL_SAFE_NO_PAD.encode(r#"{"alg":"ES256","kid":"k1"}"#);
    let signed = format!("{header}.{}", URL_SAFE_NO_PAD.encode(claims));
    let signature = URL_SAFE_NO_PAD.encode(::crypto::jws::sign_es256(&test_signer(), signed.as_bytes()));
    format!("{signed}.{signature}")
}

fn issuer(keys: &str) -> TokenIssuer {
    TokenIssuer {
        issuer: ISSUER.to_owned(),
        audience: AUDIENCE.to_owned(),
        keys: keys.to_owned(),
        uses_discovery: false,
    }
}

fn attestor(trusted: TrustSource, conditions: &[&str]) -> Attestor {
    let conditions = conditions.iter().map(|condition| (*condition).to_owned()).collect();
    Attestor {
        trust_source: trusted,
        conditions,
        agent: Template::parse("host-{node}").unwrap(),
        allowed_namespaces: BTreeSet::new(),
    }
}

fn jwt_attestor(keys: &str) -> Attestor {
    attestor(TrustSource::Issuer(issuer(keys)), &["sub=agent", "kubernetes.io/node/uid={node}"])
}

fn x509_attestor() -> Attestor {
    let roots = vec![ca_fixture().authority.certificate.clone()];
    attestor(TrustSource::Roots(MachineRoots { roots }), &["uri=spiffe://example.org/ns/pay/{node}"])
}

fn token(input: &[u8]) {
    let Some(text) = text(input) else { return };
    let reviewer = ::ca::attest::KubernetesTokens { audience: AUDIENCE.to_owned() };
    assert!(reviewer.check_review(&issuer_fixture().token, input).is_err(), "the subject is not a service account");
    let attestor = jwt_attestor(&issuer_fixture().keys);
    let evidence = Evidence::Token(text);
    let Ok(attested) = attestor.attest(&evidence, &APPLICANT, NOW) else { return };
    let [presented, signed] = [text, issuer_fixture().token.as_str()].map(|token| token.rsplit_once('.').unwrap().0);
    assert_eq!(presented, signed, "accepted a forged JWT");
    assert_eq!(attested.agent.as_str(), "host-3f-9a");
    assert!(attestor.attest(&evidence, &APPLICANT, Time::NEVER).is_err(), "accepted an expired JWT");
    assert!(
        jwt_attestor(r#"{"keys":[]}"#).attest(&evidence, &APPLICANT, NOW).is_err(),
        "accepted a JWT whose key was removed"
    );
}

fn claims(input: &[u8]) {
    let token = sign(input);
    let Ok(attested) = jwt_attestor(&issuer_fixture().keys).attest(&Evidence::Token(&token), &APPLICANT, NOW) else {
        return;
    };
    let json: Value = serde_json::from_slice(input).unwrap();
    assert!(
        json["iss"] == ISSUER && claim_contains(&json["aud"], AUDIENCE) && claim_contains(&json["sub"], "agent"),
        "accepted a JWT with the wrong issuer, audience or subject"
    );
    assert!(json["exp"].as_f64().unwrap() * 1_000.0 > (NOW.0 - JWT_LEEWAY.0) as f64, "accepted an expired JWT");
    let node = attested.values.as_map()["node"].as_str();
    assert!(claim_contains(&json["kubernetes.io"]["node"]["uid"], node), "node value came from the wrong claim");
    assert_eq!(attested.agent.as_str().strip_prefix("host-"), Some(node));
}

fn user_claims(input: &[u8]) {
    let token = sign(input);
    let name = ::types::IdentityProviderName::parse("k8s").unwrap();
    let mut provider = access::provider::ProviderConfig::new(ISSUER, &issuer_fixture().keys);
    provider.required_claims = vec!["sub=agent".to_owned()];
    provider.ignores_username_case = Some(false);
    provider.requires_verified_email = Some(true);
    assert!(provider.verify_event(&token, AUDIENCE).is_err(), "accepted a user's JWT as a security event");
    let Ok(verified) = provider.verify_user(&name, &token, &[AUDIENCE], NOW) else { return };
    let json: Value = serde_json::from_slice(input).unwrap();
    assert!(json["iss"] == ISSUER && claim_contains(&json["aud"], AUDIENCE), "accepted another party's JWT");
    assert_eq!(access::provider::unverified_issuer(&token).as_deref(), Some(ISSUER));
    assert_eq!(verified.user.name(), "agent");
    assert!(verified.expires.after(JWT_LEEWAY) > NOW, "accepted an expired JWT");
}

/// Returns whether the claim equals `expected` or is an array that contains it.
fn claim_contains(claim: &Value, expected: &str) -> bool {
    let to_text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    json_elements(claim).iter().chain([claim]).map(to_text).any(|value| value == expected)
}

fn machine(input: &[u8]) {
    let (signature, mut rest) = split_chunk(input);
    let mut chain = Vec::new();
    while !rest.is_empty() {
        let (certificate, remaining) = split_chunk(rest);
        chain.push(certificate.to_vec());
        rest = remaining;
    }
    let attestor = x509_attestor();
    let evidence = Evidence::Machine { chain: &chain, signature };
    let Ok(attested) = attestor.attest(&evidence, &APPLICANT, NOW) else { return };
    assert_eq!(attested.agent.as_str(), "host-api", "accepted a forged machine certificate");
    for (applicant, now) in [
        (AgentCandidate { cluster: ClusterId([8; 16]), ..APPLICANT }, NOW),
        (AgentCandidate { spki: SpkiHash([8; 32]), ..APPLICANT }, NOW),
        (APPLICANT, Time(0)),
        (APPLICANT, Time::NEVER),
    ] {
        assert!(
            attestor.attest(&evidence, &applicant, now).is_err(),
            "accepted evidence for another applicant or outside its validity period"
        );
    }
}

/// Returns the content of a PEM block: the signer's certificate, or its signature over [`AWS_DOCUMENT`].
fn aws_block(label: &str) -> Vec<u8> {
    let lines = include_str!("../../../../ca/core/src/attest/testdata/aws.pem").lines();
    let rest = lines.skip_while(|line| *line != format!("-----BEGIN {label}-----")).skip(1);
    STANDARD.decode(rest.take_while(|line| !line.starts_with('-')).collect::<String>()).unwrap()
}

fn aws_attestor() -> Attestor {
    attestor(
        TrustSource::Aws(AwsSigners { certificates: vec![aws_block("CERTIFICATE")], max_instance_age: None }),
        &["instanceId={node}"],
    )
}

fn aws(input: &[u8]) {
    let (document, rest) = split_chunk(input);
    let evidence = Evidence::AwsInstance { document, signature: split_chunk(rest).0 };
    if aws_attestor().attest(&evidence, &APPLICANT, NOW).is_ok() {
        assert_eq!(document, AWS_DOCUMENT.as_bytes(), "accepted a forged document");
    }
}

fn discovery(input: &[u8]) {
    let Some(text) = text(input) else { return };
    let Ok(url) = issuer("").keys_url(text) else { return };
    let other = TokenIssuer { issuer: format!("{ISSUER}/"), ..issuer("") };
    assert!(other.keys_url(text).is_err(), "discovery document accepted for two issuers");
    // Fields that the decoder ignores may contain JSON that `Value` rejects.
    let Ok(json) = serde_json::from_str::<Value>(text) else { return };
    assert_eq!(json_field(&json, "issuer", 0).as_str(), Some(ISSUER));
    assert_eq!(json_field(&json, "jwks_uri", 1).as_str(), Some(url.as_str()));
}

fn keys(input: &[u8]) {
    let Some(text) = text(input) else { return };
    let count = TokenIssuer::count_usable_keys(text).unwrap_or(0);
    let attestor = jwt_attestor(text);
    assert_eq!(attestor.check().is_ok(), count > 0);
    let is_accepted = attestor.attest(&Evidence::Token(&issuer_fixture().token), &APPLICANT, NOW).is_ok();
    let Ok(json) = serde_json::from_str::<Value>(text) else { return };
    let is_signing_key = |key: &&Value| key["use"].is_null() || key["use"] == "sig";
    let signers: Vec<&Value> = json_elements(json_field(&json, "keys", 0)).iter().filter(is_signing_key).collect();
    assert!(count <= signers.len(), "counted a key that is not a signing key");
    if is_accepted {
        let signer_jwk: Value = serde_json::from_str(&issuer_fixture().keys).unwrap();
        // A coordinate has several accepted encodings.
        let coordinate = |key: &Value, part: &str| {
            let text = key[part].as_str()?.trim_end_matches('=').replace('+', "-").replace('/', "_");
            Some(URL_SAFE_NO_PAD.decode(text).ok()?.into_iter().skip_while(|byte| *byte == 0).collect::<Vec<_>>())
        };
        let signer_jwk = &signer_jwk["keys"][0];
        let is_signer_jwk = |key: &Value| {
            ["kty", "crv"].into_iter().all(|part| key[part] == signer_jwk[part])
                && ["x", "y"].into_iter().all(|part| coordinate(key, part) == coordinate(signer_jwk, part))
        };
        assert!(signers.into_iter().any(is_signer_jwk), "accepted a JWT without its signing key");
    }
}
