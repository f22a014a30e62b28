//! Tests of the verification of identity providers' tokens.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use crypto::sign::P256Signer;
use serde_json::json;

use super::*;
use crate::limits::USER_GROUPS_BYTES_MAX;

const SECONDS: u64 = 1_800_000_000;
const NOW: Time = Time(SECONDS * 1_000);
const URL: &str = "https://corp.example";

struct Fixture {
    signer: P256Signer,
    provider: ProviderConfig,
}

impl Fixture {
    /// The JWK set has an encryption key and an `x5c` member, like that of Keycloak.
    fn new() -> Self {
        let signer = P256Signer::generate();
        let point = signer.public_point();
        let [x, y] = [&point[1..33], &point[33..]].map(|coordinate| URL_SAFE_NO_PAD.encode(coordinate));
        let key =
            |id, usage| json!({"kty": "EC", "crv": "P-256", "kid": id, "use": usage, "x": x, "y": y, "x5c": ["AA"]});
        let keys = json!({"keys": [key("enc", "enc"), key("k1", "sig")]}).to_string();
        let provider = ProviderConfig {
            login: Some(LoginSettings::new("cli")),
            ignores_username_case: Some(false),
            requires_verified_email: Some(false),
            ..ProviderConfig::new(URL, &keys)
        };
        Self { signer, provider }
    }

    /// Signs a valid token whose header and claims have the given changes.
    fn sign(&self, header: &Value, claims: &Value) -> String {
        let encode = |mut part: Value, changes: &Value| {
            part.as_object_mut().expect("an object").extend(changes.as_object().expect("an object").clone());
            URL_SAFE_NO_PAD.encode(part.to_string())
        };
        let valid = json!({"iss": URL, "sub": "alice", "aud": ["other", "cli"], "iat": SECONDS, "exp": SECONDS + 60});
        let signed = format!("{}.{}", encode(json!({"alg": "ES256", "kid": "k1"}), header), encode(valid, claims));
        format!("{signed}.{}", URL_SAFE_NO_PAD.encode(crypto::jws::sign_es256(&self.signer, signed.as_bytes())))
    }

    fn user(&self, claims: &Value) -> Result<VerifiedUser, JwtRejection> {
        self.provider.verify_user(&name(), &self.sign(&json!({}), claims), &["cli"], NOW)
    }
}

fn name() -> IdentityProviderName {
    IdentityProviderName::parse("corp").expect("valid name")
}

#[test]
fn each_kind_of_token_is_accepted_only_for_its_purpose() {
    let fixture = Fixture::new();
    // As a user's token, as an ID token, and as a security event.
    for (header, claims, expected) in [
        (json!({}), json!({"azp": "cli"}), [true, true, false]),
        (json!({"typ": "at+jwt"}), json!({}), [true, false, false]),
        (json!({"typ": "JWT"}), json!({"typ": "Bearer"}), [true, false, false]),
        (json!({}), json!({"azp": "other"}), [true, false, false]),
        (json!({}), json!({"iat": SECONDS - 600}), [true, false, false]),
        (json!({}), json!({"iat": SECONDS + 30}), [true, false, false]),
        (json!({}), json!({"auth_time": SECONDS + 31}), [false; 3]),
        (json!({"typ": "secevent+jwt"}), json!({"exp": null}), [false, false, true]),
        (json!({"typ": "secevent+jwt"}), json!({"aud": "other"}), [false; 3]),
        (json!({}), json!({"events": {}}), [false; 3]),
        (json!({"alg": "none"}), json!({}), [false; 3]),
        (json!({"alg": "HS256"}), json!({}), [false; 3]),
        (json!({"kid": "enc"}), json!({}), [false; 3]),
        (json!({}), json!({"iss": "https://corp.example/"}), [false; 3]),
        (json!({}), json!({"aud": "other"}), [false; 3]),
        (json!({}), json!({"exp": SECONDS - 10}), [false; 3]),
        (json!({}), json!({"exp": null}), [false; 3]),
        (json!({}), json!({"sub": ["a", "b"]}), [false; 3]),
        (json!({}), json!({"_claim_names": {"groups": "src1"}}), [false; 3]),
        (json!({}), json!({"groups": "g".repeat(USER_GROUPS_BYTES_MAX + 1)}), [false; 3]),
    ] {
        let provider = &fixture.provider;
        let token = fixture.sign(&header, &claims);
        let accepted = [
            provider.verify_user(&name(), &token, &["cli"], NOW).is_ok(),
            provider.verify_id_token(&name(), &token, None, NOW).is_ok(),
            provider.verify_event(&token, "cli").is_ok(),
        ];
        assert_eq!(accepted, expected, "{header} {claims}");
    }
    let forged = Fixture::new().sign(&json!({}), &json!({}));
    assert!(fixture.provider.verify_user(&name(), &forged, &["cli"], NOW).is_err());
}

#[test]
fn claims_map_to_a_user() {
    let mut fixture = Fixture::new();
    fixture.provider.username_claim = "email".to_owned();
    fixture.provider.groups_claim = "realm/roles".to_owned();
    fixture.provider.required_claims = vec!["scope=read".to_owned(), "ref=refs/tags/*".to_owned()];
    let claims = |git_ref: &str, verified: Value| {
        json!({
            "email": "a@corp", "email_verified": verified, "realm": {"roles": "sre"}, "scope": "openid read",
            "ref": git_ref, "auth_time": SECONDS - 5, "sid": "s1",
        })
    };
    let verified = fixture.user(&claims("refs/tags/v1", json!(true))).expect("verifies");
    assert_eq!(verified.user.to_string(), "corp/a@corp");
    let expected = Authentication {
        kind: CredentialKind::Jwt,
        authenticated_at: Some(NOW.before(Millis::from_secs(5))),
        external_groups: ["sre".to_owned()].into(),
        subject_ids: vec!["alice".to_owned(), "a@corp".to_owned()],
        session_id: Some("s1".to_owned()),
        ..Authentication::default()
    };
    assert_eq!(verified.authentication, expected);
    assert!(fixture.user(&claims("refs/heads/main", json!(true))).is_err());
    assert!(fixture.user(&claims("refs/tags/v1", json!(false))).is_err());
    assert!(fixture.user(&claims("refs/tags/v1", json!("false"))).is_err());
}

#[test]
fn mfa_needs_two_factors_or_a_configured_acr() {
    let mut fixture = Fixture::new();
    fixture.provider.mfa_acr_values = vec!["gold".to_owned()];
    for (claims, expected) in [
        (json!({"amr": ["mfa"]}), true),
        (json!({"amr": ["pwd", "otp"]}), true),
        (json!({"acr": "gold"}), true),
        (json!({"amr": ["pwd", "pin"], "acr": "1"}), false),
        (json!({}), false),
    ] {
        assert_eq!(fixture.user(&claims).expect("verifies").authentication.mfa, expected, "{claims}");
    }
}

#[test]
fn bearer_jwts_need_a_claim_that_restricts_users() {
    let provider = ProviderConfig { accepts_bearer_jwts: true, ..Fixture::new().provider };
    let check = |claim: Option<&str>| {
        ProviderConfig { required_claims: claim.map(str::to_owned).into_iter().collect(), ..provider.clone() }.check()
    };
    assert_eq!(check(Some("sub=repo:acme/*")), Ok(()));
    for claim in
        [None, Some("sub=*"), Some("sub=a*b"), Some("sub"), Some("iss=https://corp.example"), Some("org=a || aud=b")]
    {
        assert!(check(claim).is_err(), "{claim:?}");
    }
}

#[test]
fn groups_are_understood_or_rejected() {
    const NAMESPACED: &str = "https://example.org/groups";
    let mut fixture = Fixture::new();
    for (claim, claims, expected) in [
        ("groups", json!({}), Some("")),
        ("groups", json!({"groups": null, "hasgroups": false}), Some("")),
        ("groups", json!({"groups": ["a, b", 7], "hasgroups": true}), Some("7|a, b")),
        ("groups", json!({"groups": "CN=a,OU=b"}), Some("CN=a,OU=b")),
        ("scope", json!({"scope": "a b"}), Some("a|b")),
        (NAMESPACED, json!({NAMESPACED: ["a"]}), Some("a")),
        ("https:~1~1example.org~1groups", json!({NAMESPACED: ["a"]}), Some("a")),
        ("realm/roles", json!({"realm/roles": ["a"], "realm": {"roles": ["b"]}}), Some("a")),
        ("realm/roles", json!({"realm": {}}), Some("")),
        ("groups", json!({"groups": {"Contractors": {}}}), None),
        ("groups", json!({"groups": ["a", {"name": "Contractors"}]}), None),
        ("groups", json!({"groups": [["Contractors"]]}), None),
        ("groups", json!({"groups": true}), None),
        ("groups", json!({"groups": "a,Contractors"}), None),
        ("groups", json!({"groups": "[\"Contractors\"]"}), None),
        ("groups", json!({"hasgroups": true}), None),
        ("groups", json!({"hasgroups": "true", "groups": []}), None),
        ("groups", json!({"Groups": ["Contractors"]}), None),
        ("roles", json!({"_claim_names": {"groups": "src1"}}), None),
        (NAMESPACED, json!({"_claim_names": {NAMESPACED: "src1"}}), None),
        ("realm/roles", json!({"_claim_names": {"realm": "src1"}}), None),
        ("realm/roles", json!({"realm": [{"roles": ["Contractors"]}]}), None),
        ("realm.roles", json!({"realm": {"roles": ["Contractors"]}}), None),
    ] {
        fixture.provider.groups_claim = claim.to_owned();
        let groups = fixture.user(&claims).map(|user| Vec::from_iter(user.authentication.external_groups).join("|"));
        assert_eq!(groups.ok().as_deref(), expected, "{claim} in {claims}");
    }
}

#[test]
fn names_follow_the_case_rule_of_their_provider() {
    let mut fixture = Fixture::new();
    for (ignores_case, name, expected) in [
        (Some(true), "Eve@Corp.example", Some("eve@corp.example")),
        (Some(true), "Zoë", Some("zoë")),
        (Some(true), "ZOË", None),
        (Some(true), "\u{212a}evin", None),
        (Some(false), "Eve", Some("Eve")),
        (None, "eve", None),
    ] {
        fixture.provider.ignores_username_case = ignores_case;
        let verified = fixture.user(&json!({"sub": name})).ok();
        assert_eq!(verified.as_ref().map(|verified| verified.user.name()), expected, "{name}");
        assert_eq!(verified.as_ref().and_then(|verified| single(&verified.claims, "sub")), expected, "{name}");
    }
}

#[test]
fn an_email_address_must_be_verified() {
    let mut fixture = Fixture::new();
    let base = fixture.provider.clone();
    for provider in [
        ProviderConfig { username_claim: "email".to_owned(), ..base.clone() },
        ProviderConfig { username_claim: "https://example.org/email".to_owned(), ..base.clone() },
        ProviderConfig { required_claims: vec!["email=a@corp".to_owned()], ..base },
    ] {
        // If verification is required, and if the provider has opted out.
        for (mut claims, expected) in [
            (json!({"email_verified": true}), [true; 2]),
            (json!({"email_verified": "true"}), [true; 2]),
            (json!({}), [false, true]),
            (json!({"email_verified": null}), [false, true]),
            (json!({"email_verified": false}), [false; 2]),
            (json!({"email_verified": "False"}), [false; 2]),
            (json!({"email_verified": 0}), [false; 2]),
        ] {
            claims["email"] = json!("a@corp");
            claims["https://example.org/email"] = json!("a@corp");
            let accepted = [true, false].map(|is_required| {
                fixture.provider = ProviderConfig { requires_verified_email: Some(is_required), ..provider.clone() };
                fixture.user(&claims).is_ok()
            });
            assert_eq!(accepted, expected, "{claims}");
            fixture.provider.requires_verified_email = None;
            assert!(fixture.user(&claims).is_err(), "{claims}");
        }
    }
}

#[test]
fn login_role_accepts_an_unconfirmed_email_address_only_if_its_provider_opts_out() {
    let mut fixture = Fixture::new();
    let audiences = vec!["cli".to_owned()];
    let required_claims = vec!["email=a@corp".to_owned()];
    let conditions = JwtConditions { audiences, required_claims, ..JwtConditions::default() };
    let token = fixture.sign(&json!({}), &json!({"email": "a@corp"}));
    for (is_required, expected) in [(Some(false), true), (Some(true), false), (None, false)] {
        fixture.provider.requires_verified_email = is_required;
        assert_eq!(conditions.verify(&name(), &fixture.provider, &token, NOW).is_ok(), expected, "{is_required:?}");
    }
}

#[test]
fn star_accepts_any_issuer_or_audience_for_a_login_role() {
    let mut fixture = Fixture::new();
    let own = fixture.provider.url.clone();
    let token = fixture.sign(&json!({}), &json!({"iss": "other"}));
    for (url, audience, expected) in [("*", "*", true), ("*", "absent", false), (own.as_str(), "*", false)] {
        fixture.provider.url = url.to_owned();
        let conditions = JwtConditions { audiences: vec![audience.to_owned()], ..JwtConditions::default() };
        assert_eq!(conditions.verify(&name(), &fixture.provider, &token, NOW).is_ok(), expected, "{url} {audience}");
    }
}

#[test]
fn a_required_claim_can_have_alternatives_or_any_value() {
    let mut fixture = Fixture::new();
    fixture.provider.required_claims = vec!["hd=a.example || hd=b.*".to_owned(), "groups=*".to_owned()];
    assert_eq!(fixture.provider.check(), Ok(()));
    for (claims, expected) in [
        (json!({"hd": "a.example", "groups": []}), true),
        (json!({"hd": "b.example", "groups": ["x"]}), true),
        (json!({"hd": "c.example", "groups": []}), false),
        (json!({"hd": "a.example"}), false),
    ] {
        assert_eq!(fixture.user(&claims).is_ok(), expected, "{claims}");
    }
}

#[test]
fn user_info_supplies_only_missing_claims_of_the_same_user() {
    let mut fixture = Fixture::new();
    fixture.provider = ProviderConfig {
        uses_discovery: true,
        username_claim: "email".to_owned(),
        ignores_username_case: Some(true),
        requires_verified_email: Some(true),
        login: Some(LoginSettings { scopes: vec!["groups".to_owned()], ..LoginSettings::new("cli") }),
        ..fixture.provider
    };
    let info = json!({"sub": "alice", "email": "a@corp", "email_verified": true, "groups": ["g"], "amr": ["mfa"]});
    let verified = json!({"email": "b@corp", "email_verified": true});
    let none = Value::Null;
    for (claims, user_info, expected) in [
        (json!({}), &info, Ok("a@corp 1")),
        (verified.clone(), &info, Ok("b@corp 1")),
        (verified.clone(), &json!({}), Ok("b@corp 0")),
        (verified, &none, Err("the `groups` claim is missing")),
        (json!({}), &none, Err("the `email` claim is missing")),
        (json!({"email": "admin@corp"}), &info, Err("the `email_verified` claim is missing")),
        (json!({"sub": "bob"}), &info, Err("the UserInfo response is about another user")),
    ] {
        let token = fixture.sign(&json!({}), &claims);
        let result = fixture.provider.verify_id_token(&name(), &token, user_info.as_object(), NOW);
        assert!(!result.as_ref().is_ok_and(|verified| verified.authentication.mfa));
        let summary = result.map(|it| format!("{} {}", it.user.name(), it.authentication.external_groups.len()));
        assert_eq!(summary.as_deref().map_err(|rejection| rejection.reason.as_str()), expected, "{claims}");
    }
}
