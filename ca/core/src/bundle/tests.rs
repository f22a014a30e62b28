//! Tests encoding and parsing of bundle documents. A `pNN` prefix is the number of the SPIFFE requirement that a test
//! covers.

use crypto::sign::P256Signer;
use expect_test::expect;
use serde_json::{Value, json};

use super::*;
use crate::testkit::{NOW, START, TestCa};
use crate::{AuthorityState, CaError, Step};

fn to_json_value(bundle: &Bundle) -> Value {
    serde_json::from_str(&bundle.to_json().expect("writes")).expect("JSON")
}

fn read(json: &Value) -> Result<Bundle, CaError> {
    Bundle::from_json(TrustDomain::parse("example.org").expect("valid trust domain"), &json.to_string())
}

#[test]
fn p28_p41_p42_each_root_has_one_jwk() {
    let test_ca = TestCa::new("example.org");
    let mut json = to_json_value(&test_ca.bundle());
    let keys = json["keys"].take();
    expect![[r#"{"keys":null,"spiffe_sequence":7,"spiffe_refresh_hint":300}"#]].assert_eq(&json.to_string());
    let key = &keys[0];
    let names: Vec<_> = key.as_object().expect("JSON object").keys().map(String::as_str).collect();
    assert_eq!(names, ["kty", "use", "crv", "x", "y", "x5c"], "no kid and no undefined parameters (p45)");
    assert_eq!((&key["kty"], &key["crv"], &key["use"]), (&json!("EC"), &json!("P-256"), &json!("x509-svid")));
    let decode = |text: &Value, engine: &base64::engine::GeneralPurpose| {
        base64::Engine::decode(engine, text.as_str().expect("text")).expect("base64")
    };
    let url = &base64::engine::general_purpose::URL_SAFE_NO_PAD;
    let point = [vec![4], decode(&key["x"], url), decode(&key["y"], url)].concat();
    assert_eq!(point, test_ca.signer.public_point());
    assert_eq!(key["x5c"].as_array().map(Vec::len), Some(1));
    assert_eq!(decode(&key["x5c"][0], &base64::engine::general_purpose::STANDARD), test_ca.authority.certificate);
}

#[test]
fn p38_jwt_keys_have_ids_and_separate_set() {
    let bundle = TestCa::new("example.org").bundle();
    let key = to_json_value(&bundle)["keys"][1].clone();
    let names: Vec<_> = key.as_object().expect("JSON object").keys().map(String::as_str).collect();
    assert_eq!(names, ["kty", "use", "kid", "crv", "x", "y"]);
    assert_eq!((&key["use"], key["kid"].as_str()), (&json!("jwt-svid"), Some(bundle.jwt_keys[0].key_id.as_str())));
    let jwt_set: Value = serde_json::from_str(&bundle.jwt_jwks_json()).expect("JSON");
    let plain = json!({"kty": "EC", "kid": key["kid"], "crv": "P-256", "x": key["x"], "y": key["y"]});
    assert_eq!(jwt_set, json!({"keys": [plain]}), "a plain JWK set with only the JWT keys, without `use`");
}

#[test]
fn p31_p44_unusable_foreign_jwt_keys_are_skipped() {
    let number =
        |bytes: usize| base64::Engine::encode(&base64::engine::general_purpose::URL_SAFE_NO_PAD, vec![7; bytes]);
    let curve = |crv: &str, bytes| json!({"kty": "EC", "use": "jwt-svid", "kid": crv, "crv": crv, "x": number(bytes), "y": number(bytes)});
    let rsa = json!({"kty": "RSA", "use": "jwt-svid", "kid": "rsa", "n": number(256), "e": "AQAB"});
    let mut without_kid = rsa.clone();
    without_kid["kid"] = json!("");
    let unusable = [curve("P-256", 48), curve("secp256k1", 32), without_kid, json!({"use": "jwt-svid", "kid": "a"})];
    let usable = [curve("P-256", 32), curve("P-384", 48), curve("P-521", 66), rsa];
    let all: Vec<Value> = unusable.into_iter().chain(usable).collect();
    let read = read(&json!({"keys": all})).expect("reads").jwt_keys;
    assert_eq!(read.iter().map(|key| key.key_id.as_str()).collect::<Vec<_>>(), ["P-256", "P-384", "P-521", "rsa"]);
}

#[test]
fn bundle_round_trips_through_json() {
    let bundle = TestCa::new("example.org").bundle();
    let decoded = Bundle::from_json(bundle.trust_domain.clone(), &bundle.to_json().expect("writes"));
    assert_eq!(decoded.expect("reads"), bundle);
}

#[test]
fn p29_only_first_x5c_certificate_is_used() {
    let test_ca = TestCa::new("example.org");
    let other = TestCa::new("example.org");
    let mut json = to_json_value(&test_ca.bundle());
    let second = to_json_value(&other.bundle())["keys"][0]["x5c"][0].clone();
    json["keys"][0]["x5c"].as_array_mut().expect("JSON array").push(second);
    assert_eq!(read(&json).expect("reads").roots, [test_ca.authority.certificate]);
    json["keys"][0]["x5c"] = json!([]);
    assert!(read(&json).expect("reads").roots.is_empty());
    json["keys"][0].as_object_mut().expect("JSON object").remove("x5c");
    assert!(read(&json).expect("reads").roots.is_empty());
}

#[test]
fn p41_p42_sequence_and_hint_are_integers() {
    let document =
        |sequence: Value, hint: Value| json!({"keys": [], "spiffe_sequence": sequence, "spiffe_refresh_hint": hint});
    let largest = read(&document(json!(u64::MAX), json!(60))).expect("64 bits");
    assert_eq!((largest.sequence, largest.refresh_hint), (u64::MAX, Millis::from_secs(60)));
    for invalid in [json!(-1), json!(1.5), json!("7")] {
        assert!(read(&document(invalid.clone(), json!(60))).is_err(), "{invalid}");
        assert!(read(&document(json!(1), invalid.clone())).is_err(), "{invalid}");
    }
    let absent = read(&json!({"keys": []})).expect("sequence and refresh hint are optional");
    assert_eq!((absent.sequence, absent.refresh_hint), (0, Millis::from_secs(300)));
}

#[test]
fn p43_keys_is_required_but_may_be_empty() {
    assert!(read(&json!({"keys": []})).expect("an empty bundle is valid").roots.is_empty());
    for invalid in [json!({}), json!({"keys": null}), json!({"keys": {}}), json!([]), json!("keys")] {
        assert!(read(&invalid).is_err(), "{invalid}");
    }
    assert!(Bundle::from_json(TestCa::new("example.org").trust_domain, r#"{"keys":[],"keys":[]}"#).is_err());
}

#[test]
fn p44_unknown_keys_are_skipped() {
    let test_ca = TestCa::new("example.org");
    let good = to_json_value(&test_ca.bundle())["keys"][0].clone();
    let with = |name: &str, value: Value| {
        let mut key = good.clone();
        key[name] = value;
        key
    };
    let leaf = test_ca.issue(&P256Signer::generate());
    let leaf = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, leaf.certificate.der());
    let mixed_keys = json!([
        with("use", json!("jwt-svid")),
        with("use", json!("X509-SVID")),
        with("use", Value::Null),
        with("kty", json!("ec")),
        with("kty", json!("oct")),
        with("kty", json!(1)),
        with("x5c", json!(["not base64!"])),
        with("x5c", json!(["AAAA"])),
        with("x5c", json!([leaf])),
        json!({}),
        json!(7),
        good,
    ]);
    assert_eq!(read(&json!({"keys": mixed_keys})).expect("reads").roots, [test_ca.authority.certificate]);
}

#[test]
fn p45_unknown_top_level_parameters_are_allowed() {
    assert!(read(&json!({"keys": [], "something": {"else": 1}})).is_ok());
}

#[test]
fn bundle_contains_published_unretired_authorities() {
    use AuthorityState as S;
    let is_included = |state| {
        let mut test_ca = TestCa::new("example.org");
        test_ca.authority.state = state;
        test_ca.bundle().roots.len() == 1
    };
    let included: Vec<_> =
        [S::Generated, S::Published, S::Active, S::Draining, S::Retired, S::Tainted].map(is_included).into();
    assert_eq!(included, [false, true, true, true, false, true]);
}

#[test]
fn roots_are_listed_oldest_first() {
    let mut first = TestCa::new("example.org").authority;
    let second = TestCa::new("example.org").authority;
    first.generated = NOW.before(Millis(1));
    first.advance(Step::Drain, START, 2).expect("drains");
    let domain = TrustDomain::parse("example.org").expect("valid trust domain");
    let bundle = Bundle::from_authorities(domain, 1, [&second, &first]);
    assert_eq!(bundle.roots, [first.certificate.clone(), second.certificate.clone()]);
    assert_eq!(bundle.roots_der(), [first.certificate, second.certificate].concat());
    assert_eq!(pem::parse_many(bundle.roots_pem()).expect("PEM").len(), 2);
}

#[test]
fn p47_bundle_map_is_keyed_by_trust_domain() {
    let own = TestCa::new("example.org").bundle();
    let other =
        Bundle { trust_domain: TrustDomain::parse("other.example").expect("valid trust domain"), ..own.clone() };
    let map: Value = serde_json::from_str(&Bundle::map_json([&own, &other])).expect("JSON");
    let domains = map["trust_domains"].as_object().expect("JSON object");
    assert_eq!(domains.keys().collect::<Vec<_>>(), ["example.org", "other.example"]);
    for document in domains.values() {
        assert!(document.get("spiffe_refresh_hint").is_none());
        assert_eq!(read(document).expect("valid bundle").roots, own.roots);
    }
}
