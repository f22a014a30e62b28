//! Tests issued and forged tokens. A `pNN` prefix is the number of the SPIFFE requirement that a test covers.

use types::Millis;

use super::*;
use crate::testkit::{NOW, TestCa, sole_identity};

const DB: &str = "spiffe://example.org/ns/pay/db";

fn issue_token(test_ca: &TestCa, audience: &[&str], now: Time) -> Result<IssuedJwt, IssueError> {
    let identity = &sole_identity(&test_ca.entry(&[], crate::limits::SVID_TTL_DEFAULT));
    let audience: Vec<String> = audience.iter().map(|value| (*value).to_owned()).collect();
    let serial = Serial::for_svid([1; 32], 7, &types::SpkiHash([2; 32]));
    let issuer = Some("https://id.example.org");
    let request =
        JwtSigningRequest { identity, agent: None, grant: test_ca.grant(), audience: &audience, issuer, serial, now };
    issue(&test_ca.authority, &test_ca.jwt_signer, &request)
}

/// Builds a token from these parts and signs it with ES256, regardless of the `alg` header.
fn sign_token(signer: &P256Signer, header: &Value, claims: &Value) -> String {
    let signed = format!("{}.{}", encode(header), encode(claims));
    format!("{signed}.{}", URL_SAFE_NO_PAD.encode(jws::sign_es256(signer, signed.as_bytes())))
}

#[test]
fn token_lasts_as_long_as_its_entry_says() {
    let test_ca = TestCa::new("example.org");
    let jwt_svid_ttl = Millis::from_hours(2);
    let identity = &Identity { jwt_svid_ttl, ..sole_identity(&test_ca.entry(&[], crate::limits::SVID_TTL_DEFAULT)) };
    let grant = test_ca.grant();
    let audience = &[DB.to_owned()];
    let serial = Serial::from_random([1; 32]);
    let request = JwtSigningRequest { identity, agent: None, grant, audience, issuer: None, serial, now: NOW };
    let issued = issue(&test_ca.authority, &test_ca.jwt_signer, &request).expect("issues");
    assert_eq!(issued.expires, NOW.after(jwt_svid_ttl));
}

#[test]
fn token_names_its_agent() {
    let test_ca = TestCa::new("example.org");
    let host = AgentName::parse("host-1").expect("valid name");
    let identity = &sole_identity(&test_ca.entry(&[], crate::limits::SVID_TTL_DEFAULT));
    let bundle = Bundle::from_authorities(test_ca.grant().trust_domain.clone(), 0, [&test_ca.authority]);
    let audience = [DB.to_owned()];
    let serial = Serial::from_random([1; 32]);
    for agent in [Some(&host), None] {
        let grant = test_ca.grant();
        let request = JwtSigningRequest { identity, agent, grant, audience: &audience, issuer: None, serial, now: NOW };
        let token = issue(&test_ca.authority, &test_ca.jwt_signer, &request).expect("issues").token;
        assert_eq!(verify(&token, DB, &[&bundle], NOW).expect("verifies").agent().as_ref(), agent);
    }
}

struct TokenForger {
    test_ca: TestCa,
    header: Value,
    claims: Value,
}

impl TokenForger {
    fn new() -> Self {
        let test_ca = TestCa::new("example.org");
        let header = json!({"alg": "ES256", "kid": key_id(&test_ca.authority.jwt_key), "typ": "JWT"});
        let exp = NOW.as_unix_seconds() + 60;
        let claims = json!({"sub": "spiffe://example.org/ns/pay/api", "aud": [DB], "exp": exp});
        Self { test_ca, header, claims }
    }

    fn verify_with(&self, part: &str, name: &str, value: Value) -> Result<(), JwtRefusal> {
        let mut header = self.header.clone();
        let mut claims = self.claims.clone();
        let object = if part == "header" { &mut header } else { &mut claims }.as_object_mut().expect("JSON object");
        if value == Value::Null {
            drop(object.remove(name))
        } else {
            drop(object.insert(name.to_owned(), value))
        }
        let token = sign_token(&self.test_ca.jwt_signer, &header, &claims);
        verify(&token, DB, &[&self.test_ca.bundle()], NOW).map(drop)
    }
}

#[test]
fn p30_to_p36_token_header_and_claims() {
    let test_ca = TestCa::new("example.org");
    let token = issue_token(&test_ca, &[DB, "vault"], NOW).expect("issues");
    let parts: Vec<&str> = token.token.split('.').collect();
    assert_eq!(parts.len(), 3, "compact serialization");
    let header: Value = decode(parts[0]).expect("valid header");
    assert_eq!(header, json!({"alg": "ES256", "kid": token.key_id, "typ": "JWT"}), "the header has no other fields");
    let claims: Value = decode(parts[1]).expect("claims");
    let now = NOW.as_unix_seconds();
    let serial = Serial::for_svid([1; 32], 7, &types::SpkiHash([2; 32]));
    let expected = json!({
        "sub": "spiffe://example.org/ns/pay/api", "aud": [DB, "vault"], "iat": now, "exp": now + 300,
        "iss": "https://id.example.org", "jti": serial.to_hex(),
    });
    assert_eq!(claims, expected);
    let verified = verify(&token.token, "vault", &[&test_ca.bundle()], NOW).expect("verifies");
    assert_eq!(verified.serial(), Some(serial));
    assert_eq!((verified.spiffe_id, verified.expires), (test_ca.id(), token.expires));
    assert!(!format!("{token:?}").contains(parts[2]), "Debug output must not reveal the token");
}

#[test]
fn p35_token_requires_audience() {
    let test_ca = TestCa::new("example.org");
    let reason = |audience: &[&str]| match issue_token(&test_ca, audience, NOW) {
        Err(IssueError::Refused(refusal)) => Some(refusal.reason),
        _ => None,
    };
    assert_eq!((reason(&[]), reason(&["a", ""])), (Some(Reason::InvalidArgument), Some(Reason::InvalidArgument)));
    assert_eq!(reason(&["a"; AUDIENCES_MAX + 1]), Some(Reason::LimitExceeded));
    let longest = "\"".repeat(AUDIENCE_BYTES_MAX);
    assert_eq!(reason(&[longest.as_str(); AUDIENCES_MAX]), None, "the largest allowed token verifies");
    assert_eq!(reason(&[&format!("{longest}a")]), Some(Reason::LimitExceeded));
}

#[test]
fn p36_token_never_outlives_key_or_entry() {
    let mut test_ca = TestCa::new("example.org");
    let last = test_ca.authority.signing_deadline();
    assert!(
        issue_token(&test_ca, &["a"], last.before(Millis(1))).expect("issues").expires < test_ca.authority.not_after
    );
    assert!(
        matches!(issue_token(&test_ca, &["a"], last), Err(IssueError::Refused(r)) if r.reason == Reason::NoAuthority)
    );
    test_ca.jwt_signer = P256Signer::generate();
    assert!(matches!(issue_token(&test_ca, &["a"], NOW), Err(IssueError::Internal(CaError::KeyMismatch))));
}

#[test]
fn p31_p32_p33_invalid_headers_are_rejected() {
    let forger = TokenForger::new();
    assert_eq!(forger.verify_with("header", "typ", json!("JOSE")), Ok(()));
    assert_eq!(forger.verify_with("header", "typ", Value::Null), Ok(()));
    for (name, value) in [
        ("alg", json!("none")),
        ("alg", json!("HS256")),
        ("alg", json!("EdDSA")),
        ("alg", Value::Null),
        ("typ", json!("wit+jwt")),
        ("kid", Value::Null),
        ("crit", json!(["exp"])),
    ] {
        let result = forger.verify_with("header", name, value.clone());
        assert!(matches!(result, Err(JwtRefusal::Malformed(_))), "{name} {value}: {result:?}");
    }
    for (name, value) in [("alg", json!("ES384")), ("alg", json!("RS256")), ("kid", json!("another"))] {
        assert_eq!(forger.verify_with("header", name, value.clone()), Err(JwtRefusal::Signature), "{name} {value}");
    }
}

#[test]
fn p34_p35_p36_invalid_claims_are_rejected() {
    let forger = TokenForger::new();
    let now = NOW.as_unix_seconds();
    for (name, value) in
        [("aud", json!(DB)), ("exp", json!(f64::from(u32::MAX))), ("nbf", json!(now + 9)), ("iat", json!(now + 59))]
    {
        assert_eq!(forger.verify_with("claims", name, value), Ok(()), "{name}");
    }
    let malformed = |name, value| matches!(forger.verify_with("claims", name, value), Err(JwtRefusal::Malformed(_)));
    assert!(malformed("sub", Value::Null) && malformed("sub", json!("api")) && malformed("sub", json!(7)));
    assert!(malformed("exp", Value::Null) && malformed("exp", json!("soon")) && malformed("nbf", json!("now")));
    for value in [Value::Null, json!([]), json!(["db"]), json!(""), json!({"a": DB})] {
        assert_eq!(forger.verify_with("claims", "aud", value.clone()), Err(JwtRefusal::Audience), "{value}");
    }
    for (name, value) in
        [("exp", json!(now - 10)), ("exp", json!(-1)), ("nbf", json!(now + 11)), ("iat", json!(now + 61))]
    {
        assert_eq!(forger.verify_with("claims", name, value.clone()), Err(JwtRefusal::Time), "{name} {value}");
    }
}

#[test]
fn p37_only_own_trust_domain_verifies_token() {
    let ours = TestCa::new("example.org");
    let theirs = TestCa::new("other.org");
    let token = issue_token(&theirs, &[DB], NOW).expect("issues").token;
    assert!(matches!(verify(&token, DB, &[&ours.bundle()], NOW), Err(JwtRefusal::UnknownTrustDomain(_))));
    assert!(verify(&token, DB, &[&ours.bundle(), &theirs.bundle()], NOW).is_ok());
    // The foreign authority signs a token for a local SPIFFE ID.
    let header = json!({"alg": "ES256", "kid": key_id(&theirs.authority.jwt_key)});
    let claims = json!({"sub": "spiffe://example.org/ns/pay/api", "aud": DB, "exp": NOW.as_unix_seconds() + 60});
    let forged_token = sign_token(&theirs.jwt_signer, &header, &claims);
    assert_eq!(verify(&forged_token, DB, &[&ours.bundle(), &theirs.bundle()], NOW), Err(JwtRefusal::Signature));
}

#[test]
fn p30_other_serializations_are_refused() {
    let test_ca = TestCa::new("example.org");
    let token = issue_token(&test_ca, &[DB], NOW).expect("issues").token;
    let (signed, signature) = token.rsplit_once('.').expect("three parts");
    let (header, claims) = signed.split_once('.').expect("three parts");
    let json = json!({"protected": header, "payload": claims, "signature": signature}).to_string();
    for invalid in
        [json, signed.to_owned(), format!("{token}.a.b"), format!("{token}="), format!(" {token}"), String::new()]
    {
        let result = verify(&invalid, DB, &[&test_ca.bundle()], NOW);
        assert!(matches!(result, Err(JwtRefusal::Malformed(_) | JwtRefusal::Signature)), "{invalid}: {result:?}");
    }
    for index in 0..token.len() {
        let mut bytes = token.clone().into_bytes();
        bytes[index] = if bytes[index] == b'A' { b'B' } else { b'A' };
        let changed = String::from_utf8(bytes).expect("text");
        assert!(verify(&changed, DB, &[&test_ca.bundle()], NOW).is_err(), "character {index}");
    }
}
