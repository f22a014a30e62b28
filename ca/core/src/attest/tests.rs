//! Tests attestation with valid and invalid evidence.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use crypto::jws::sign_es256;
use crypto::sign::P256Signer;
use serde_json::{Value, json};

use super::*;
use crate::keys::RcgenKey;
use crate::testkit::NOW;

const CANDIDATE: AgentCandidate = AgentCandidate { cluster: ClusterId([7; 16]), spki: SpkiHash([9; 32]) };
const KUBERNETES: &[&str] = &["sub=system:serviceaccount:chancery:agent", "kubernetes.io/node/uid={node}"];

fn attestor(trust_source: TrustSource, conditions: &[&str], agent: &str) -> Attestor {
    Attestor {
        trust_source,
        conditions: conditions.iter().map(|condition| (*condition).to_owned()).collect(),
        agent: Template::parse(agent).expect("valid template"),
        allowed_namespaces: BTreeSet::new(),
    }
}

fn issuer(signer: &P256Signer) -> TrustSource {
    let (x, y) = crate::jwt::coordinates(&signer.public_point());
    let keys =
        json!({"keys": [{"kty": "EC", "use": "sig", "crv": "P-256", "kid": "k1", "x": x, "y": y}, {"kty": "oct"}]});
    TrustSource::Issuer(TokenIssuer {
        issuer: "https://k8s".to_owned(),
        audience: "chancery".to_owned(),
        keys: keys.to_string(),
        uses_discovery: false,
    })
}

fn claims() -> Value {
    json!({
        "iss": "https://k8s", "aud": ["chancery"], "sub": "system:serviceaccount:chancery:agent",
        "iat": NOW.as_unix_seconds(), "exp": NOW.as_unix_seconds() + 600,
        "kubernetes.io": {"namespace": "chancery", "node": {"name": "ip-1.internal", "uid": "3f-9a"}},
    })
}

fn token(signer: &P256Signer, claims: &Value) -> String {
    let encode = |part: &Value| URL_SAFE_NO_PAD.encode(part.to_string());
    let signed = format!("{}.{}", encode(&json!({"alg": "ES256", "kid": "k1"})), encode(claims));
    let signature = URL_SAFE_NO_PAD.encode(sign_es256(signer, signed.as_bytes()));
    format!("{signed}.{signature}")
}

#[test]
fn unverified_email_address_meets_no_condition() {
    let signer = P256Signer::generate();
    let attestor = attestor(issuer(&signer), &["email=vm@corp.example"], "vm");
    for is_verified in [true, false] {
        let mut claims = claims();
        claims["email"] = json!("vm@corp.example");
        claims["email_verified"] = json!(is_verified);
        assert_eq!(attestor.attest(&Evidence::Token(&token(&signer, &claims)), &CANDIDATE, NOW).is_ok(), is_verified);
    }
}

#[test]
fn platform_token_enrolls_agent_named_after_node() {
    let signer = P256Signer::generate();
    let attestor = attestor(issuer(&signer), KUBERNETES, "k8s-{node}");
    attestor.check().expect("valid");
    let attest = |token: &str| attestor.attest(&Evidence::Token(token), &CANDIDATE, NOW);
    let attested = attest(&token(&signer, &claims())).expect("attestation succeeds");
    assert_eq!((attested.agent.as_str(), attested.issued), ("k8s-3f-9a", Some(NOW)));
    assert_eq!(attested.values.as_map().get("node").map(String::as_str), Some("3f-9a"));

    for (path, value) in [
        ("iss", json!("https://other")),
        ("aud", json!("api")),
        ("exp", json!(1)),
        ("iat", Value::Null),
        ("iat", json!(NOW.before(EVIDENCE_AGE_MAX).as_unix_seconds() - 1)),
        ("iat", json!(NOW.as_unix_seconds() + 60)),
        ("sub", json!("system:serviceaccount:default:agent")),
        ("kubernetes.io", json!({"node": {"uid": "a/b"}})),
        ("kubernetes.io", json!({"node": {}})),
        ("kubernetes.io", json!({"node": {"uid": ""}})),
    ] {
        let mut changed = claims();
        changed[path] = value;
        assert!(attest(&token(&signer, &changed)).is_err(), "{changed}");
    }
    assert!(attest(&token(&P256Signer::generate(), &claims())).is_err(), "signed by an unknown key");
    assert!(attest("a.b.c").is_err());
    let machine = Evidence::Machine { chain: &[], signature: &[] };
    assert!(attestor.attest(&machine, &CANDIDATE, NOW).is_err(), "wrong kind of evidence");
}

#[test]
fn kubernetes_token_needs_a_matching_review() {
    let signer = P256Signer::generate();
    let source = KubernetesTokens { audience: "chancery".to_owned() };
    let valid = token(&signer, &claims());
    let reviewing = attestor(TrustSource::Kubernetes(source.clone()), &["kubernetes.io/node/uid={node}"], "k8s-{node}");
    let attest = |evidence: Evidence<'_>| reviewing.attest(&evidence, &CANDIDATE, NOW);
    assert_eq!(attest(Evidence::ReviewedToken(&valid)).expect("attests").agent.as_str(), "k8s-3f-9a");
    assert!(attest(Evidence::Token(&valid)).is_err(), "the token was not marked as reviewed");
    let oidc = attestor(issuer(&signer), KUBERNETES, "k8s-{node}");
    assert!(oidc.attest(&Evidence::ReviewedToken(&valid), &CANDIDATE, NOW).is_err(), "wrong kind of evidence");
    for (name, value) in [("aud", json!("api")), ("exp", json!(1)), ("sub", json!("alice"))] {
        let mut changed = claims();
        changed[name] = value;
        assert!(attest(Evidence::ReviewedToken(&token(&signer, &changed))).is_err(), "{changed}");
    }

    let check = |status: &Value| source.check_review(&valid, json!({"status": status}).to_string().as_bytes());
    let confirmed = json!({"authenticated": true, "audiences": ["chancery"], "user": {"username": claims()["sub"]}});
    assert_eq!(check(&confirmed), Ok(()));
    for (name, value) in [
        ("authenticated", json!(false)),
        ("audiences", json!([])),
        ("audiences", json!(["https://k8s"])),
        ("user", json!({"username": "oidc:system:serviceaccount:chancery:agent"})),
    ] {
        let mut changed = confirmed.clone();
        changed[name] = value;
        assert!(check(&changed).is_err(), "{changed}");
    }
    assert!(check(&json!({})).is_err() && source.check_review(&valid, b"{}").is_err());
    assert!(
        attestor(TrustSource::Kubernetes(KubernetesTokens { audience: String::new() }), KUBERNETES, "a")
            .check()
            .is_err()
    );
}

/// Returns true if an issuer with these JWKs accepts a token with this header.
fn accepts(keys: &[Value], header: &Value, sign: &dyn Fn(&[u8]) -> Vec<u8>) -> bool {
    let issuer = "https://k8s".to_owned();
    let audience = "chancery".to_owned();
    let keys = json!({"keys": keys}).to_string();
    let trusted = TrustSource::Issuer(TokenIssuer { issuer, audience, keys, uses_discovery: false });
    let signed = [header, &claims()].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    let token = format!("{signed}.{}", URL_SAFE_NO_PAD.encode(sign(signed.as_bytes())));
    attestor(trusted, KUBERNETES, "k8s-{node}").attest(&Evidence::Token(&token), &CANDIDATE, NOW).is_ok()
}

#[test]
fn oidc_tokens_are_exempt_from_jwt_svid_rules() {
    use base64::engine::general_purpose::STANDARD;
    use crypto::asymmetric::{KeyType, SignatureInput, SignatureScheme, rsa_components};

    let [rsa, other, ed25519] =
        [KeyType::Rsa2048, KeyType::Rsa2048, KeyType::Ed25519].map(|kind| kind.generate().expect("generates"));
    let rs256 = |message: &[u8]| {
        let scheme = SignatureScheme::RsaPkcs1(crypto::hash::HashFunction::Sha256);
        scheme.sign(rsa.private.expose(), SignatureInput::Message(message)).expect("signs")
    };
    let [modulus, other] = [&rsa, &other].map(|pair| rsa_components(&pair.public).expect("RSA").0);
    let jwk = |kid: Option<&str>, n: String| json!({"kty": "RSA", "kid": kid, "n": n, "e": "AQAB"});
    let [own, other] = [&modulus, &other].map(|n| jwk(Some("k1"), URL_SAFE_NO_PAD.encode(n)));
    let header = json!({"alg": "RS256", "kid": "k1"});

    for keys in [
        vec![jwk(Some("k1"), URL_SAFE_NO_PAD.encode([&[0], &modulus[..]].concat()))],
        vec![jwk(Some("k1"), STANDARD.encode(&modulus))],
        vec![jwk(None, URL_SAFE_NO_PAD.encode(&modulus))],
        vec![other.clone(), own.clone()],
    ] {
        assert!(accepts(&keys, &header, &rs256), "{keys:?}");
    }
    assert!(!accepts(std::slice::from_ref(&other), &json!({"alg": "RS256"}), &rs256));
    let keys = [other, own];
    for (name, value, accepted) in [
        ("typ", json!("at+jwt"), true),
        ("typ", json!("application/at+JWT"), true),
        ("typ", json!("jwt"), true),
        ("kid", Value::Null, true),
        ("typ", json!("logout+jwt"), false),
        ("kid", json!("k2"), false),
        ("crit", json!(["exp"]), false),
        ("alg", json!("none"), false),
        ("alg", json!("HS256"), false),
        ("alg", json!("PS256"), false),
        ("alg", json!("EdDSA"), false),
    ] {
        let mut header = header.clone();
        header[name] = value;
        assert_eq!(accepts(&keys, &header, &rs256), accepted, "{header}");
    }

    let keys = [json!({"kty": "OKP", "crv": "Ed25519", "x": URL_SAFE_NO_PAD.encode(&ed25519.public[12..])})];
    let eddsa = |message: &[u8]| {
        SignatureScheme::Ed25519.sign(ed25519.private.expose(), SignatureInput::Message(message)).expect("signs")
    };
    assert!(accepts(&keys, &json!({"alg": "EdDSA"}), &eddsa));
    assert!(!accepts(&keys, &json!({"alg": "EdDSA"}), &|_| eddsa(b"another message")));
}

#[test]
fn short_rsa_key_is_not_usable() {
    let keys = json!({"keys": [{"kty": "RSA", "kid": "k1", "n": URL_SAFE_NO_PAD.encode([0xff; 128]), "e": "AQAB"}]});
    assert_eq!(TokenIssuer::count_usable_keys(&keys.to_string()), Ok(0));
}

#[test]
fn machine_needs_certificate_and_proof_of_possession() {
    let root = P256Signer::generate();
    let signer = P256Signer::generate();
    let [root, key] = [&root, &signer].map(RcgenKey::new);
    let parameters = |names: &[&str]| {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut parameters = rcgen::CertificateParams::new(names).expect("parameters");
        parameters.key_identifier_method = rcgen::KeyIdMethod::PreSpecified(vec![1]);
        parameters.serial_number = Some(7.into());
        parameters.not_before = days_from_now(-1);
        parameters.not_after = days_from_now(1);
        parameters
    };
    let mut authority = parameters(&[]);
    authority.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let root_der = authority.self_signed(&root).expect("certificate is signed").der().to_vec();
    let issuer = rcgen::Issuer::from_params(&authority, &root);
    let leaf =
        parameters(&["WEB-1.dc.example"]).signed_by(&key, &issuer).expect("certificate is signed").der().to_vec();

    let trusted = |roots| TrustSource::Roots(MachineRoots { roots });
    let attestor = |roots| attestor(trusted(roots), &["dns={host}.DC.example"], "{host}");
    let own = attestor(vec![root_der]);
    own.check().expect("valid");
    let sign = |cluster, spki| signer.sign(&proof_bytes(cluster, spki));
    let attest = |attestor: &Attestor, signature: Vec<u8>| {
        let evidence = Evidence::Machine { chain: std::slice::from_ref(&leaf), signature: &signature };
        attestor.attest(&evidence, &CANDIDATE, NOW).map(|attested| attested.agent.to_string())
    };
    assert_eq!(attest(&own, sign(CANDIDATE.cluster, CANDIDATE.spki)), Ok("web-1".to_owned()));
    assert!(attest(&own, sign(CANDIDATE.cluster, SpkiHash([8; 32]))).is_err(), "proof for another agent's key");
    assert!(attest(&own, sign(ClusterId([8; 16]), CANDIDATE.spki)).is_err(), "proof for another cluster");
    assert!(attest(&own, Vec::new()).is_err());
    assert!(attest(&attestor(vec![leaf.clone()]), sign(CANDIDATE.cluster, CANDIDATE.spki)).is_err());
    assert!(attestor(Vec::new()).check().is_err());
}

fn days_from_now(days: i64) -> time::OffsetDateTime {
    let now = i64::try_from(NOW.as_unix_seconds()).expect("timestamp fits in i64");
    time::OffsetDateTime::from_unix_timestamp(now).expect("valid timestamp") + time::Duration::days(days)
}

#[test]
fn invalid_attestors_are_rejected() {
    let signer = P256Signer::generate();
    let check = |conditions: &[&str], agent: &str| attestor(issuer(&signer), conditions, agent).check().is_ok();
    assert!(check(&["sub=a"], "one"));
    for (conditions, agent) in [
        (&[][..], "one"),
        (&["sub"], "one"),
        (&["=a"], "one"),
        (&["sub="], "one"),
        (&["sub={a}-{b}"], "one"),
        (&["sub=a"], "one-{node}"),
        (&["sub={a}", "iss={b}"], "one-{a}-{b}"),
        (&["sub={a}"], "One-{a}"),
        (&["sub={a}"], "one/{a}"),
    ] {
        assert!(!check(conditions, agent), "{conditions:?} {agent}");
    }
    let keys = |keys: &str| {
        let issuer = "i".to_owned();
        let audience = "a".to_owned();
        let issuer = TokenIssuer { issuer, audience, keys: keys.to_owned(), uses_discovery: false };
        attestor(TrustSource::Issuer(issuer), &["sub=a"], "one").check()
    };
    assert!(keys("").is_err() && keys("{}").is_err() && keys(r#"{"keys":[]}"#).is_err());
}

#[test]
fn discovery_requires_https_and_matching_issuer() {
    let issuer = |url: &str| TokenIssuer {
        issuer: url.to_owned(),
        audience: "a".to_owned(),
        keys: String::new(),
        uses_discovery: true,
    };
    let check = |url: &str| attestor(TrustSource::Issuer(issuer(url)), &["sub=a"], "one").check().is_ok();
    assert!(check("https://ci.example/tenant/") && !check("http://ci.example") && !check("ci"));
    let ours = issuer("https://ci.example/tenant/");
    assert_eq!(ours.configuration_url(), "https://ci.example/tenant/.well-known/openid-configuration");
    let discovery_document =
        |issuer_url: &str| json!({"issuer": issuer_url, "jwks_uri": "https://keys.example/1"}).to_string();
    assert_eq!(
        ours.keys_url(&discovery_document("https://ci.example/tenant/")).as_deref(),
        Ok("https://keys.example/1")
    );
    assert!(ours.keys_url(&discovery_document("https://ci.example/other/")).is_err() && ours.keys_url("{}").is_err());
}

#[test]
fn instance_document_needs_its_signature_and_an_account() {
    let blocks = pem::parse_many(include_str!("testdata/aws.pem")).expect("PEM");
    let certificate = blocks[0].contents();
    let signature = blocks[1].contents();
    let document = "{\n  \"accountId\" : \"123456789012\",\n  \"billingProducts\" : null,\n  \"instanceId\" : \
                    \"i-0123456789abcdef0\",\n  \"pendingTime\" : \"2026-11-22T14:00:00Z\",\n  \
                    \"region\" : \"eu-west-1\"\n}";
    let source =
        |max_instance_age| TrustSource::Aws(AwsSigners { certificates: vec![certificate.to_vec()], max_instance_age });
    let attest = |account: &str, document: &str, signature: &[u8]| {
        let attestor = attestor(source(None), &[account, "instanceId={id}"], "{id}");
        assert_eq!(attestor.check(), Ok(()));
        let evidence = Evidence::AwsInstance { document: document.as_bytes(), signature };
        attestor.attest(&evidence, &CANDIDATE, NOW).map(|attested| attested.agent.to_string())
    };
    let account = "accountId=123456789012";
    assert_eq!(attest(account, document, signature).as_deref(), Ok("i-0123456789abcdef0"));
    assert!(attest("accountId=1", document, signature).is_err());
    assert!(attest(account, &document.replace("i-0", "i-1"), signature).is_err());
    // The last six bytes end the indefinite lengths, and the RSA signature precedes them.
    let mut forged = signature.to_vec();
    forged[signature.len() - 7] ^= 1;
    assert!(attest(account, document, &forged).is_err_and(|reason| reason.contains("signed")));
    assert!((0..signature.len()).all(|length| attest(account, document, &signature[..length]).is_err()));
    assert!(attestor(source(None), &["accountId={account}"], "a{account}").check().is_err());

    let evidence = Evidence::AwsInstance { document: document.as_bytes(), signature };
    let later = NOW.after(EVIDENCE_AGE_MAX);
    for (max_age, is_accepted) in [(None, false), (Some(Millis::from_days(2)), true)] {
        let attested = attestor(source(max_age), &[account], "vm").attest(&evidence, &CANDIDATE, later);
        assert_eq!(attested.is_ok(), is_accepted, "an old instance, with the limit {max_age:?}");
    }
}
