//! Tests of the translation of roles.

use serde_json::json;

use super::*;

fn translate(role: Value, owned: &[&str]) -> Result<(PkiProfile, Vec<String>), String> {
    let owned_suffixes = &texts(owned);
    let max_ttl = Some(Millis::from_days(10));
    let namespace = "pay";
    let profile = "web";
    let issuer = "corp";
    let destination =
        Destination { namespace, profile, role: "web", issuer, owned_suffixes, default_ttl: None, max_ttl };
    Role::from_json(role)?.to_profile(&destination)
}

#[test]
fn domains_become_suffixes_and_patterns() {
    for (domains, flags, suffixes, patterns) in [
        ("A.org", "subdomains", "a.org", "*.a.org"),
        ("a.org", "bare_domains", "a.org", "a.org"),
        ("a.org b.org", "bare_domains subdomains", "a.org b.org", ""),
        ("a.org", "glob_domains", "", ""),
        ("db-*.a.org *.svc", "glob_domains", "a.org svc", "*.svc db-*.a.org"),
        ("*.a.org", "bare_domains subdomains", "", ""),
        ("*a.org", "glob_domains", "owned.org", "*a.org"),
        ("a.org", "any_name subdomains", "owned.org", ""),
    ] {
        let mut role = json!({"allowed_domains": domains.split(' ').collect::<Vec<_>>()});
        flags.split(' ').for_each(|flag| role[format!("allow_{flag}")] = json!(true));
        let (profile, _) = translate(role, &["owned.org"]).expect(domains);
        let actual = (profile.dns_suffixes.join(" "), profile.dns_patterns.join(" "));
        assert_eq!(actual, (suffixes.to_owned(), patterns.to_owned()), "{domains} with {flags}");
    }
}

#[test]
fn other_names_and_usages_are_translated() {
    let role = json!({
        "allowed_domains": ["billing_rw", "system:node:*", "etcd-1", "a.org", "alice@b.org"],
        "allow_bare_domains": true, "allow_glob_domains": true, "enforce_hostnames": false,
        "allowed_uri_sans": ["spiffe://*"], "key_usage": ["digitalsignature"], "ext_key_usage": ["IPSECUser"],
        "not_before_duration": 600, "generate_lease": true, "max_ttl": 100_000_000,
    });
    let (profile, _) = translate(role.clone(), &[]).expect("valid");
    let lists = [&profile.common_names, &profile.short_names, &profile.email_addresses, &profile.dns_patterns];
    let expected = ["alice@b.org billing_rw etcd-1 system:node:*", "etcd-1 localhost", "*@a.org alice@b.org", "a.org"];
    assert_eq!(lists.map(|list| list.join(" ")), expected);
    let lists = [&profile.uris, &profile.key_usages, &profile.usage_oids];
    assert_eq!(lists.map(|list| list.join(" ")), ["spiffe://*", "digital-signature", "1.3.6.1.5.5.7.3.7"]);
    assert_eq!(
        [profile.backdate, profile.max_ttl].map(|ttl| ttl.map(|ttl| ttl.seconds)),
        [Some(600), Some(100_000_000)]
    );

    let mut strict = role;
    strict["enforce_hostnames"] = json!(true);
    assert_eq!(translate(strict, &[]).expect("valid").0.common_names, texts(&[]));
}

#[test]
fn addresses_among_the_domains_are_not_dns_names() {
    let domains = ["a.org", "10.0.0.5", "ops@b.org"];
    let role = json!({"allowed_domains": domains, "allow_bare_domains": true, "allow_subdomains": true});
    let (profile, _) = translate(role, &[]).expect("valid");
    let lists = [&profile.dns_suffixes, &profile.dns_patterns, &profile.common_names, &profile.email_addresses];
    assert_eq!(lists.map(|list| list.join(" ")), ["a.org", "", "10.0.0.5", "*@*.a.org *@a.org ops@b.org"]);
}

#[test]
fn unenforceable_options_are_refused() {
    for role in [
        json!({"not_after": "2030-01-01T00:00:00Z"}),
        json!({"allowed_domains": ["{{identity.entity.name}}.a.org"]}),
        json!({"ext_key_usage": ["OCSPSigning"]}),
        json!({"key_type": "ec", "key_bits": 2_048}),
        json!({"ttl": 7_200, "max_ttl": 3_600}),
    ] {
        assert!(translate(role.clone(), &[]).is_err(), "{role}");
    }
    let defaults = Role::default().to_json();
    assert!(IGNORED.iter().all(|(name, _)| defaults.contains_key(*name)));
}

#[test]
fn profile_returns_its_role() {
    let role = json!({"organization": ["A, B"], "key_type": "ec", "allowed_user_ids": ["*"], "ou": null});
    let (profile, warnings) = translate(role.clone(), &[]).expect("valid");
    assert!(warnings.iter().any(|warning| warning.contains("allowed_user_ids")), "{warnings:?}");
    assert_eq!(Ok(Role::from_profile(&profile)), Role::from_json(role));

    let derived = Role::from_profile(&PkiProfile { vault_settings: String::new(), ..profile });
    assert_eq!((derived.organization, derived.key_bits, derived.max_ttl), (texts(&["A, B"]), 256, 864_000));
}

#[test]
fn roles_of_different_issuers_get_different_profiles() {
    let taken = |name: &'static str| move |profile: &str| (profile == name).then(|| "a".to_owned());
    assert_eq!([profile_name("a", "web", taken("")), profile_name("a", "web", taken("web"))], ["web", "web"]);
    let derived = profile_name("b", "web", taken("web"));
    assert!(derived.starts_with("web-"), "{derived}");
    assert_eq!(profile_name("b", "web", |profile| (profile == derived).then(|| "b".to_owned())), derived);
    assert_ne!(profile_name("a", "web_server", taken("")), profile_name("a", "web.server", taken("")));
}
