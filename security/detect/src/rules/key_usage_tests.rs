//! Tests the rules that depend on who uses a key or a name, and the totals in their alerts, through a whole detector.

use serde_json::{Value, json};
use types::Millis;
use types::detection::Alert;

use crate::testing::{WEB, at, record};
use crate::{Config, Detector, Event};

const ADMIN: &str = "operators/ann";
const THIEF: &str = "spiffe://example.org/ns/pay/thief";
const KEY: &str = "namespaces/pay/keys/cards";
const NONE: [&str; 0] = [];
const DAY: u64 = 86_400;

/// A detector with a learning period of a minute, which has seen [`ADMIN`] create [`KEY`], and [`WEB`] encrypt with it.
struct Harness {
    detector: Detector,
    second: u64,
    alerts: Vec<Alert>,
}

impl Harness {
    fn new() -> Self {
        let mut harness = Self { detector: Detector::default(), second: 0, alerts: Vec::new() };
        harness.detector.configure(Config { learning_period: Millis::from_secs(60), ..Config::default() });
        harness.call(ADMIN, "KeyService.CreateKey", KEY, json!({}));
        assert_eq!(harness.call(WEB, "CryptoService.Encrypt", KEY, json!({})), NONE);
        harness
    }

    /// Makes a call two minutes after the last one, and returns its alerts as their rules, severities and steps.
    fn call(&mut self, caller: &str, action: &str, resource: &str, details: Value) -> Vec<String> {
        self.second += 120;
        let mut found = Vec::new();
        self.detector.observe(&record(self.second, caller, action, resource, "", details), &mut found);
        let steps = |alert: &Alert| if alert.steps.is_empty() { "" } else { " with steps" };
        let names = found.iter().map(|alert| format!("{} {}{}", alert.rule, alert.severity, steps(alert))).collect();
        self.alerts.extend(found);
        names
    }

    /// Decrypts new items as [`WEB`], one each 20 milliseconds, from the given second.
    fn decrypt(&mut self, second: u64, credential: &str, key: impl Fn(u64) -> String, items: u64) {
        for n in 0..items {
            let event = Event::call(at(second).after(Millis(20 * n)), WEB, "CryptoService.Decrypt", &key(n));
            self.detector.observe(&Event { credential: credential.to_owned(), ..event }, &mut self.alerts);
        }
    }
}

#[test]
fn first_act_against_a_key_that_another_identity_uses_is_reported() {
    let version = format!("{KEY}/versions/1");
    let alias = "namespaces/pay/aliases/current";
    let locked = Some("ransomware high with steps");
    let restricted = Some("ransomware medium");
    for (action, resource, details, expected) in [
        ("KeyService.DisableKey", KEY, json!({}), locked),
        ("KeyService.DestroyKey", KEY, json!({}), locked),
        ("KeyService.ImportKeyVersion", KEY, json!({}), locked),
        ("KeyService.UpdateAlias", alias, json!({"old_key": "cards", "new_key": "mine"}), locked),
        ("KeyService.UpdateKey", KEY, json!({"old_vault_name": "transit/cards"}), locked),
        ("KeyService.UpdateKey", KEY, json!({"new_min_version": 2, "forced": "in use"}), locked),
        ("KeyService.DestroyKey", &version, json!({"forced": "in use"}), locked),
        ("MountService.DeleteMount", "mounts/transit", json!({"old_namespace": "pay"}), locked),
        ("NamespaceService.DestroyNamespace", "namespaces/pay", json!({}), locked),
        ("KeyService.DisableKey", &version, json!({}), restricted),
        ("KeyService.UpdateKey", KEY, json!({"new_usage_limit_uses": 1}), restricted),
        ("KeyService.UpdateKey", KEY, json!({"new_description": "Cards"}), None),
        ("KeyService.RotateKey", KEY, json!({}), None),
        ("KeyService.DisableKey", KEY, json!({"validate_only": 1}), None),
        ("KeyService.UpdateAlias", alias, json!({"old_key": "other", "new_key": "cards"}), None),
        ("NamespaceService.DestroyNamespace", "namespaces/other", json!({}), None),
    ] {
        assert_eq!(
            Harness::new().call(ADMIN, action, resource, details),
            Vec::from_iter(expected),
            "{action} {resource}"
        );
    }
}

#[test]
fn caller_may_clean_up_its_own_keys_unless_they_have_served_for_long() {
    let mut harness = Harness::new();
    for key in (0..12).map(|n| format!("{KEY}-{n}")) {
        for action in
            ["KeyService.CreateKey", "CryptoService.Encrypt", "KeyService.DisableKey", "KeyService.DestroyKey"]
        {
            assert_eq!(harness.call(ADMIN, action, &key, json!({})), NONE, "{action}");
        }
    }
    harness.second += 2 * DAY;
    harness.call(WEB, "CryptoService.Encrypt", KEY, json!({}));
    assert_eq!(harness.call(WEB, "KeyService.DisableKey", KEY, json!({})), ["ransomware high with steps"]);
}

#[test]
fn acts_against_a_kmip_object_in_use_are_reported() {
    let locked = Some("ransomware high with steps");
    let unmarked = Some("sensitive-key critical with steps");
    for (action, details, expected) in [
        ("DestroyKmipObject", json!({}), locked),
        ("UpdateKmipObject", json!({"old_names": "disk", "new_names": "other"}), locked),
        ("UpdateKmipObject", json!({"new_state": "compromised"}), Some("ransomware medium")),
        ("UpdateKmipObject", json!({"new_state": "active"}), None),
        ("UpdateKmipObject", json!({"new_state": "active", "sensitive": 1}), None),
        ("UpdateKmipObject", json!({"old_names": "disk", "sensitive": 1}), unmarked),
        ("DestroyKmipObject", json!({"sensitive": 1}), unmarked),
        ("UpdateKmipObject", json!({"old_groups": "mysql"}), Some("ransomware medium")),
        ("CreateKmipObject", json!({"replaces": "k", "new_names": "n", "sensitive": 1}), Some("sensitive-key high")),
        ("ExportKmipObject", json!({}), Some("first-use medium")),
        ("EncryptWithKmipObject", json!({"sensitive": 1}), Some("sensitive-key high with steps")),
        ("ExportKmipObject", json!({"sensitive": 1}), Some("sensitive-key high with steps")),
    ] {
        let found = Harness::new().call(THIEF, &format!("KmipService.{action}"), KEY, details.clone());
        assert_eq!(found, Vec::from_iter(expected), "{action} {details}");
    }
}

#[test]
fn kmip_client_may_read_and_clean_up_its_own_objects() {
    let mut harness = Harness::new();
    for key in (0..12).map(|n| format!("{KEY}-{n}")) {
        for (action, details) in [
            ("CreateKmipObject", json!({"new_names": "disk"})),
            ("ExportKmipObject", json!({})),
            ("UpdateKmipObject", json!({"new_state": "deactivated"})),
            ("DestroyKmipObject", json!({})),
        ] {
            assert_eq!(harness.call(WEB, &format!("KmipService.{action}"), &key, details), NONE, "{action}");
        }
    }
    let replacement = format!("{KEY}-new");
    harness.call(WEB, "KmipService.CreateKmipObject", &replacement, json!({"replaces": "cards"}));
    assert_eq!(harness.call(WEB, "KmipService.ExportKmipObject", &replacement, json!({"sensitive": 1})), NONE);
}

#[test]
fn kmip_volume_counts_objects_and_not_calls() {
    for (objects, is_reported) in [(3, false), (2_500, true)] {
        let mut harness = Harness::new();
        for n in 0..2_500 {
            let time = at(600).after(Millis(20 * n));
            let key = format!("{KEY}-{}", n % objects);
            harness
                .detector
                .observe(&Event::call(time, WEB, "KmipService.ExportKmipObject", &key), &mut harness.alerts);
        }
        assert_eq!(harness.alerts.iter().any(|alert| alert.rule.as_str() == "bulk-decryption"), is_reported);
    }
}

#[test]
fn only_the_kmip_objects_of_others_count_as_probing() {
    let missing = json!({"policy": "kmip-client"});
    let foreign = json!({"denied_action": "UseSharedKmipObject"});
    for (details, is_reported) in [(missing, false), (foreign, true)] {
        let get =
            |n| record(n, WEB, "KmipService.ExportKmipObject", &format!("{KEY}-{n}"), "NOT_FOUND", details.clone());
        assert_eq!(!crate::testing::alerts(Config::default(), (0..30).map(get)).is_empty(), is_reported, "{details}");
    }
}

#[test]
fn reading_a_canary_through_kmip_has_a_response() {
    let config = Config { canaries: [(KEY.to_owned(), at(0))].into(), ..Config::default() };
    let found = crate::testing::alerts(config, [record(1, WEB, "KmipService.ExportKmipObject", KEY, "", json!({}))]);
    assert!(matches!(&found[..], [alert] if alert.rule.as_str() == "canary-key" && !alert.steps.is_empty()));
}

#[test]
fn first_use_and_a_new_kind_of_use_are_reported_once() {
    let mut harness = Harness::new();
    for (caller, action, expected) in [
        (WEB, "CryptoService.BatchEncrypt", None),
        (WEB, "CryptoService.Decrypt", Some("first-use medium")),
        (WEB, "CryptoService.BatchDecrypt", None),
        (THIEF, "CryptoService.Encrypt", Some("first-use low")),
        (THIEF, "CryptoService.Decrypt", Some("first-use medium")),
        (THIEF, "CryptoService.Decrypt", None),
    ] {
        assert_eq!(harness.call(caller, action, KEY, json!({})), Vec::from_iter(expected), "{caller} {action}");
    }
}

#[test]
fn new_keys_become_routine_after_a_week() {
    let mut harness = Harness::new();
    let is_reported = |day: u64| {
        harness.second = day * DAY;
        let key = format!("{KEY}-{day}");
        harness.call(ADMIN, "KeyService.CreateKey", &key, json!({}));
        harness.call(WEB, "CryptoService.Encrypt", &key, json!({}));
        !harness.call(WEB, "CryptoService.Decrypt", &key, json!({})).is_empty()
    };
    assert_eq!((1..=8).map(is_reported).collect::<Vec<_>>(), [true, true, true, true, true, true, false, false]);
}

#[test]
fn user_of_a_sensitive_key_is_reported_until_another_identity_accepts_it() {
    let mut harness = Harness::new();
    let decrypt = |harness: &mut Harness| harness.call(THIEF, "CryptoService.Decrypt", KEY, json!({"sensitive": 1}));
    for (resolver, verdict, is_accepted) in
        [(THIEF, "benign", false), (ADMIN, "malicious", false), (ADMIN, "benign", true)]
    {
        assert_eq!(decrypt(&mut harness), ["sensitive-key high with steps"]);
        let time = at(harness.second).0;
        let details = json!({"rule": "sensitive-key", "subject": THIEF, "verdict": verdict,
            "first_event_ms": time, "last_event_ms": time});
        harness.call(resolver, "FindingService.ResolveFinding", "findings/1", details);
        assert_eq!(decrypt(&mut harness).is_empty(), is_accepted, "{resolver} {verdict}");
    }
}

#[test]
fn benign_verdict_does_not_accept_the_key_of_another_credential() {
    for (credential, keys, is_accepted) in [("token:1", "", true), ("token:2", KEY, true), ("token:2", "other", false)]
    {
        let mut harness = Harness::new();
        harness.call(THIEF, "CryptoService.Decrypt", KEY, json!({"sensitive": 1}));
        let time = at(harness.second).0;
        let details = json!({"rule": "sensitive-key", "subject": THIEF, "subject_credential": credential, "keys": keys,
            "verdict": "benign", "first_event_ms": time, "last_event_ms": time});
        harness.call(ADMIN, "FindingService.ResolveFinding", "findings/1", details);
        let found = harness.call(THIEF, "CryptoService.Decrypt", KEY, json!({"sensitive": 1}));
        assert_eq!(found.is_empty(), is_accepted, "{credential} {keys}");
    }
}

#[test]
fn batch_in_which_every_item_fails_is_not_a_use() {
    let action = "CryptoService.BatchDecrypt";
    let details = json!({"sensitive": 1, "items": 2, "reasons": "a:INVALID_CIPHERTEXT"});
    assert_eq!(Harness::new().call(WEB, action, KEY, details.clone()), NONE);
    assert_eq!(Harness::new().call(WEB, action, KEY, json!({"sensitive": 1, "items": 0})), NONE);
    let config = Config { canaries: [(KEY.to_owned(), at(0))].into(), ..Config::default() };
    let found = crate::testing::alerts(config, [record(1, WEB, action, KEY, "", details)]);
    assert!(matches!(&found[..], [alert] if alert.steps.is_empty()), "{found:?}");
}

#[test]
fn budget_below_the_usual_use_is_reported() {
    for (budget, expected) in [("1/1d", Some("ransomware medium")), ("60/1m", None)] {
        let mut harness = Harness::new();
        (3..10).for_each(|minute| harness.decrypt(minute * 60, "token:own", |_| KEY.to_owned(), 20));
        harness.second = 600;
        let found = harness.call(ADMIN, "KeyService.UpdateKey", KEY, json!({"new_shared_budget": budget}));
        assert_eq!(found, Vec::from_iter(expected), "{budget}");
    }
}

#[test]
fn used_up_budget_names_only_a_credential_that_used_it() {
    for (spender, expected) in [("token:1", "token:1"), ("token:stolen", "")] {
        let mut harness = Harness::new();
        harness.decrypt(600, spender, |_| KEY.to_owned(), 100);
        let refused = record(610, WEB, "CryptoService.Decrypt", KEY, "BUDGET_EXHAUSTED", json!({}));
        harness.detector.observe(&refused, &mut harness.alerts);
        let alert = harness.alerts.iter().find(|alert| alert.rule.as_str() == "budget").unwrap();
        assert_eq!((alert.credential.as_str(), alert.taken.as_ref().unwrap().items), (expected, 100));
    }
}

#[test]
fn confirmed_theft_does_not_raise_the_suggested_budget() {
    let mut harness = Harness::new();
    (5..10).for_each(|minute| harness.decrypt(minute * 60, "token:own", |_| KEY.to_owned(), 20));
    harness.decrypt(600, "token:stolen", |_| KEY.to_owned(), 60);
    harness.second = 600;
    harness.call(ADMIN, "FindingService.ResolveFinding", "findings/1", json!({"verdict": "malicious", "keys": KEY}));
    assert_eq!(harness.detector.usual_decryptions(KEY).map(|usual| usual.per_minute), Some(20));
}

#[test]
fn redirected_alias_does_not_get_a_service_revoked() {
    for (action, expected) in
        [("CryptoService.Sign", "sensitive-key high"), ("CryptoService.Decrypt", "sensitive-key high with steps")]
    {
        assert_eq!(Harness::new().call(WEB, action, KEY, json!({"sensitive": 1, "alias": "current"})), [expected]);
    }
}

#[test]
fn tenant_cannot_get_a_service_of_another_namespace_revoked() {
    let gateway = "spiffe://example.org/ns/platform/gateway";
    for (caller, expected) in [(gateway, "sensitive-key high"), ("operators/eve", "sensitive-key high with steps")] {
        assert_eq!(Harness::new().call(caller, "CryptoService.Decrypt", KEY, json!({"sensitive": 1})), [expected]);
    }
}

#[test]
fn unmarking_a_sensitive_key_has_the_same_steps_as_an_attack() {
    let other = "namespaces/pay/keys/never-used";
    for (action, mut details, is_reported) in [
        ("KeyService.DisableKey", json!({}), true),
        ("KeyService.ExportKeyVersion", json!({}), true),
        ("KeyService.UpdateKey", json!({"label_removed": "sensitive"}), true),
        ("KeyService.UpdateKey", json!({"new_description": "Backups"}), false),
        ("KeyService.CreateKey", json!({}), false),
    ] {
        details["sensitive"] = json!(1);
        let found = Harness::new().call(ADMIN, action, other, details);
        assert_eq!(found.contains(&"sensitive-key critical with steps".to_owned()), is_reported, "{action} {found:?}");
    }
}

#[test]
fn deployer_gets_no_steps_for_a_key_that_another_identity_has_changed() {
    let alias = "namespaces/pay/aliases/current";
    let unmark = json!({"sensitive": 1, "label_removed": "sensitive"});
    for (action, resource, drift, revert, finding) in [
        ("KeyService.UpdateKey", KEY, json!({"new_labels": "sensitive=true"}), unmark, "sensitive-key critical"),
        ("KeyService.UpdateAlias", alias, json!({"new_key": "cards"}), json!({"old_key": "cards"}), "ransomware high"),
    ] {
        for (editor, is_deployer, steps) in
            [(THIEF, true, ""), (THIEF, false, " with steps"), (ADMIN, true, " with steps")]
        {
            let mut harness = Harness::new();
            let mut details = revert.clone();
            harness.call(editor, action, resource, drift.clone());
            if is_deployer {
                details["deployer"] = json!(1);
            }
            assert_eq!(harness.call(ADMIN, action, resource, details), [format!("{finding}{steps}")], "{editor}");
        }
    }
}

#[test]
fn names_are_compared_with_their_profile() {
    let issue = |harness: &mut Harness, caller: &str, names: &str| {
        let details = json!({"serial": "01", "certificate_profile": "web", "names": names});
        harness.call(caller, "PkiService.CreateCertificate", "namespaces/pay/certificates/01", details)
    };
    let flood = Vec::from_iter((0..222).map(|n| format!("host-{n}.corp.example"))).join(" ");
    for (caller, names, expected) in [
        (WEB, "www.corp.example", None),
        (WEB, "shop.corp.example", Some("unusual-names low")),
        (WEB, "*.corp.example", Some("unusual-names medium")),
        (WEB, "www.other.example", Some("unusual-names medium")),
        (THIEF, "www.corp.example", Some("unusual-names medium")),
        (WEB, &flood, Some("unusual-names high with steps")),
    ] {
        let mut harness = Harness::new();
        assert_eq!(issue(&mut harness, WEB, "www.corp.example api.corp.example"), NONE);
        assert_eq!(issue(&mut harness, caller, names), Vec::from_iter(expected), "{names:.40}");
    }

    let mut harness = Harness::new();
    issue(&mut harness, WEB, "www.corp.example");
    assert_eq!(issue(&mut harness, THIEF, &flood), ["unusual-names high with steps"]);
    assert_eq!(issue(&mut harness, WEB, "shop.corp.example"), ["unusual-names low"], "a thief's names do not count");
}

#[test]
fn routine_calls_update_a_first_use_only_a_few_times() {
    let updates = |action: &str| {
        let mut harness = Harness::new();
        harness.call(THIEF, action, KEY, json!({}));
        for second in (harness.second..3 * 3_600).step_by(5) {
            harness.detector.observe(&record(second, THIEF, action, KEY, "", json!({})), &mut harness.alerts);
            harness.detector.advance(at(second), &mut harness.alerts);
        }
        harness.alerts.len() - 1
    };
    assert_eq!(updates("CryptoService.Encrypt"), 0);
    assert!((1..=12).contains(&updates("CryptoService.Decrypt")));
}

#[test]
fn total_after_a_benign_verdict_does_not_overlap_the_earlier_one() {
    let mut harness = Harness::new();
    harness.decrypt(600, "token:1", |_| KEY.to_owned(), 100);
    let details = json!({"rule": "first-use", "subject": WEB, "subject_credential": "token:1", "verdict": "benign",
        "first_event_ms": at(600).0, "last_event_ms": at(600).0});
    let verdict = record(610, ADMIN, "FindingService.ResolveFinding", "findings/1", "", details);
    harness.detector.observe(&verdict, &mut harness.alerts);
    harness.decrypt(660, "token:1", |_| KEY.to_owned(), 1_500);
    harness.detector.finish(&mut harness.alerts);
    assert_eq!(harness.alerts.last().unwrap().taken.as_ref().map(|total| total.items), Some(1_500));
}

#[test]
fn total_is_exact_and_belongs_to_the_thiefs_credential() {
    let mut harness = Harness::new();
    let key = |_| KEY.to_owned();
    (4..10).for_each(|minute| harness.decrypt(minute * 60, "token:own", key, 20));
    harness.alerts.clear();
    // The theft starts just before a minute ends, and the service continues during it.
    harness.decrypt(599, "token:stolen", key, 900);
    harness.decrypt(618, "token:own", key, 20);
    harness.detector.advance(at(630), &mut harness.alerts);
    assert!(harness.alerts.iter().all(|alert| alert.credential == "token:stolen"), "{:?}", harness.alerts);
    let taken = harness.alerts.last().unwrap().taken.clone().unwrap();
    assert_eq!((taken.items, taken.keys), (900, [(KEY.to_owned(), 900)].into()));

    // Another credential is reported by itself, and its total includes the keys that it cannot name.
    harness.decrypt(660, "token:second", |n| format!("{KEY}-{}", n % 300), 1_200);
    harness.detector.advance(at(700), &mut harness.alerts);
    let second = harness.alerts.iter().rfind(|alert| alert.credential == "token:second").unwrap();
    assert_eq!(second.taken.as_ref().map(|taken| (taken.items, taken.keys.len())), Some((1_200, 32)));
}

#[test]
fn correlation_names_a_credential_only_if_it_made_all_calls() {
    let credential = |name: fn(u64) -> String| {
        let denied = |n| record(n, WEB, "CryptoService.Encrypt", &format!("{KEY}-{n}"), "NOT_FOUND", json!({}));
        let events = (0..10).map(|n| Event { credential: name(n), ..denied(n) });
        crate::testing::alerts(Config::default(), events).remove(0).credential
    };
    assert_eq!([credential(|_| "token:1".to_owned()), credential(|n| format!("token:{}", n / 5))], ["token:1", ""]);
}
