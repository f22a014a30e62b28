//! Tests each shipped rule with its attack and with harmless activity that resembles it.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use types::detection::{ResponseStep, Severity, Window};

use super::*;
use crate::testing::{WEB, alerts, at, record};
use crate::{Detector, Outcome};

const ADMIN: &str = "operators/eve";
const CANARY: &str = "namespaces/pay/keys/backup";
const DENIED: &str = "PERMISSION_DENIED";

fn key(n: u64) -> String {
    format!("namespaces/pay/keys/k{n}")
}

fn run(events: impl IntoIterator<Item = Event>) -> Vec<Alert> {
    alerts(with_canary(), events)
}

fn with_canary() -> Config {
    Config { canaries: [(CANARY.to_owned(), Time::EPOCH)].into(), ..Config::default() }
}

fn canary_use(second: u64) -> Event {
    record(second, WEB, "CryptoService.Decrypt", CANARY, DENIED, json!({}))
}

fn probe(n: u64) -> Event {
    record(n, WEB, "CryptoService.Encrypt", &key(n), "NOT_FOUND", json!({}))
}

/// Traffic from `WEB` that no policy permits, with `changes` to its details.
fn traffic(second: u64, agent: &str, service: u64, changes: Value) -> Event {
    let mut details = json!({"peer": WEB, "peer_address": "10.0.0.7", "reason": "no_permit", "count": 1});
    details.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    let reason = if changes.get("would_deny").is_some() { "" } else { DENIED };
    record(second, agent, "MeshService.HttpRequest", &format!("namespaces/pay/services/s{service}"), reason, details)
}

fn maintenance(subject: &str, end: u64) -> Window {
    let subject = subject.to_owned();
    let rules = BTreeSet::new();
    Window { kind: WindowKind::Maintenance, subject, rules, start: at(0), end: at(end), reason: String::new() }
}

#[test]
fn shipped_rules_compile_and_are_documented() {
    for (name, text) in SHIPPED_FILES {
        SigmaFile::compile(&name.parse().unwrap(), text).unwrap_or_else(|error| panic!("{name}: {error}"));
    }
    let reference = include_str!("../../../../docs/reference/detection-rules.md");
    let names = SHIPPED_FILES.iter().map(|(name, _)| *name).chain(["canary-key", "indicator-match"]);
    for name in names {
        let rule = catalog().into_iter().find(|rule| rule.name.as_str() == name).unwrap();
        assert!(reference.contains(&format!("| `{name}` | {} |", rule.technique)), "{name}");
    }
}

#[test]
fn probing_reports_distinct_denials_and_escalates() {
    let found = run((0..50).map(probe));
    assert_eq!(
        found[0].summary,
        format!(
            "{WEB} was denied 10 different calls in 9s, most recently Encrypt {}, whereas a misconfigured client \
             repeats the same few.",
            key(9)
        )
    );
    assert_eq!((found[0].first_event, found[0].last_event, found[0].evidence.len()), (at(0), at(9), 10));
    assert_eq!((found[0].technique.as_str(), found[0].steps.len()), ("T1526", 2));

    let slow = run((0..25).map(|n| probe(n * 1_800)));
    assert_eq!((slow.len(), slow[0].severity, slow[0].steps.len()), (1, Severity::Medium, 0));
    let reads = run((0..15).map(|n| record(n, ADMIN, "KeyService.GetKey", &key(n), "NOT_FOUND", json!({}))));
    assert_eq!(reads.len(), 1);
    let explained =
        run((0..60).map(|n| record(n, ADMIN, "EvaluationService.EvaluatePolicies", &key(n), DENIED, json!({}))));
    assert!(!explained.is_empty() && explained.iter().all(|alert| alert.steps.is_empty()));
}

#[test]
fn denials_of_a_thief_do_not_count_against_the_service() {
    let export = |n| record(n, WEB, "KeyService.ExportKeyVersion", &key(n), "", json!({}));
    for act in [&probe as &dyn Fn(u64) -> Event, &export] {
        let own = Event { credential: "token:own".to_owned(), ..act(12) };
        let mut found = run((0..12).map(act).chain([own]));
        found.retain(|alert| !alert.steps.is_empty());
        assert!(!found.is_empty() && found.iter().all(|alert| alert.credential == "token:1"), "{found:?}");
    }
}

#[test]
fn many_credentials_share_an_alert_unless_it_has_steps() {
    let flood = |action: &'static str| {
        let call = |n| Event { credential: format!("aws:{n}"), ..record(0, WEB, action, CANARY, DENIED, json!({})) };
        run((0..600).map(call)).into_iter().filter(|alert| !alert.credential.is_empty()).count()
    };
    assert_eq!([flood("CryptoService.Decrypt"), flood("CryptoService.Encrypt")], [8, 600]);
}

#[test]
fn denial_on_a_sensitive_key_has_its_own_rule() {
    let details = json!({"sensitive": 1, "denied_resource": "namespaces/other/keys/guess"});
    let found = run([record(0, WEB, "CryptoService.ReEncrypt", &key(0), DENIED, details)]);
    assert!(matches!(found.as_slice(), [alert] if alert.rule.as_str() == "sensitive-key-denied"), "{found:?}");
}

#[test]
fn only_the_clusters_protection_policy_has_its_denials_reported() {
    let count = |policy: &str| {
        run([record(0, ADMIN, "KeyService.DisableKey", &key(0), DENIED, json!({"policy": policy}))]).len()
    };
    let policies = ["policies/protect-keys#1", "policies/other#1", "namespaces/pay/policies/protect-keys#1"];
    assert_eq!(policies.map(count), [1, 0, 0]);
}

#[test]
fn probing_counts_refused_routes_but_not_habits() {
    let found = |reason: &str, route: &str| {
        let refused = |n: u64| {
            let details = json!({"route": route.replace('#', &n.to_string())});
            Event {
                outcome: crate::Outcome::Deny,
                ..record(n, WEB, "ClusterService.RefusedRequest", "", reason, details)
            }
        };
        !run((0..30).map(refused)).is_empty()
    };
    assert!(found("UNIMPLEMENTED", "GET /v1/mount#/keys") && found("UNIMPLEMENTED", "TrentService.Guess#"));
    assert!(!found("UNIMPLEMENTED", "GET /v1/sys/internal/ui/mounts/secret/#"));
    assert!(!found("UNIMPLEMENTED", "TrentService.GetKeyPolicy?KeyId=#"));
    assert!(!found("INVALID_ARGUMENT", "PUT /v1/mount#/decrypt/orders"));
}

#[test]
fn probing_ignores_harmless_denials() {
    let none = || json!({});
    let cases: [&dyn Fn(u64) -> Event; 6] = [
        &|n| record(n, WEB, "CryptoService.Decrypt", &key(n % 3), DENIED, none()),
        &|n| record(n, ADMIN, &format!("Service.List{n}"), "cluster", DENIED, none()),
        &|n| record(n, ADMIN, "KeyService.GetKey", &key(n), "NOT_FOUND", json!({"policy": "roles/admin"})),
        &|n| record(n, "agents/a", "SvidService.IssueX509Svid", &key(n), DENIED, none()),
        &|n| record(n, WEB, &format!("Service.Call{n}"), "", "CREDENTIAL_REJECTED", json!({"cause": "expired"})),
        &|n| record(n, WEB, "CryptoService.Sign", &key(n), DENIED, json!({"cause": "revoked"})),
    ];
    for case in cases {
        assert_eq!(run((0..60).map(case)), []);
    }
}

#[test]
fn ransomware_reports_many_unused_keys_of_others() {
    let actions = ["KeyService.DisableKey", "KeyService.DestroyKey"];
    let found = run((0..10).map(|n| record(n, ADMIN, actions[n as usize % 2], &key(n), "", json!({}))));
    assert_eq!((found.len(), found[0].rule.as_str(), found[0].severity), (1, "ransomware", Severity::Medium));
}

#[test]
fn ransomware_ignores_routine_key_management() {
    let version = |key_number, n| format!("{}/versions/{n}", key(key_number));
    let cases: [&dyn Fn(u64) -> Event; 5] = [
        &|n| record(n, "nodes/1", "KeyService.DestroyKey", &key(n), "", json!({"cause": "SCHEDULE"})),
        &|n| record(n, ADMIN, "KeyService.RotateKey", &key(n), "", json!({})),
        &|n| record(n, ADMIN, "KeyService.DisableKey", &key(n), "", json!({"validate_only": 1})),
        &|n| record(n, ADMIN, "KeyService.DestroyKey", &key(n), "APPROVAL_REQUIRED", json!({})),
        &|n| record(n, ADMIN, "KeyService.DisableKey", &version(n % 12, n), "", json!({})),
    ];
    for case in cases {
        assert_eq!(run((0..60).map(case)), []);
    }
}

#[test]
fn lateral_movement_reports_a_scan() {
    let scan = |changes: Value| run((0..3).map(|n| traffic(n, "agents/a", n, changes.clone()))).remove(0);
    let alert = scan(json!({}));
    assert_eq!(
        [alert.rule.as_str(), &alert.subject, &alert.source.to_string()],
        ["lateral-movement", WEB, "agents/a/namespaces/pay"]
    );
    assert_eq!(alert.steps, [ResponseStep::Isolate].into());
    assert!(scan(json!({"would_deny": 1})).steps.is_empty());
    let anonymous = scan(json!({"peer": "", "reason": "no_certificate"}));
    assert_eq!((anonymous.subject.as_str(), anonymous.steps.len()), ("10.0.0.7", 0));
    assert_eq!(run((0..10).map(|n| traffic(n, "agents/a", 0, json!({"path": format!("/p{n}")})))).len(), 1);
}

#[test]
fn lateral_movement_ignores_outages_and_never_adds_up_agents() {
    let cases: [&dyn Fn(u64) -> Event; 4] = [
        &|n| traffic(n, "agents/a", 0, json!({"path": format!("/orders/{n}")})),
        &|n| traffic(n, "agents/a", n, json!({"reason": "stale_policy"})),
        &|n| traffic(n, "agents/a", n, json!({"reason": "certificate_expired"})),
        &|n| traffic(n, &format!("agents/a{n}"), n, json!({})),
    ];
    for case in cases {
        assert_eq!(run((0..30).map(case)), []);
    }
}

#[test]
fn denials_that_others_can_induce_are_reported_without_steps() {
    let encrypt = |second, n, reason, details| record(second, WEB, "CryptoService.Encrypt", &key(n), reason, details);
    let request = |second, service: u64, path: u64, outcome| {
        let destination = format!("spiffe://example.org/ns/pay/s{service}");
        let details = json!({"destination": destination, "path": format!("/p{path}")});
        Event { outcome, ..traffic(second, "agents/a", service, details) }
    };
    let allowed = |service| request(0, service, 0, Outcome::Allow);
    let forged = (0..60).map(|n| record(n, WEB, "CryptoService.Decrypt", &key(n), DENIED, json!({})));
    let repointed = (0..60).map(|n| encrypt(n, n, DENIED, json!({"alias": "current"})));
    let revoked = (0..120).map(|n| encrypt(n, n % 60, if n < 60 { "" } else { DENIED }, json!({})));
    let forwarded = [allowed(0)].into_iter().chain((1..60).map(|n| request(n, 0, n, Outcome::Deny)));
    // The policy stays in place for longer than the graph counts the allowed requests.
    let forbidden = (0..5).map(allowed).chain((0..1_000).map(|n| request(n * 100, n % 5, 0, Outcome::Deny)));
    let cases: [Vec<Event>; 5] =
        [forged.collect(), repointed.collect(), revoked.collect(), forwarded.collect(), forbidden.collect()];
    for mut events in cases {
        // One denial of its own does not make the others count.
        let last = events.last().unwrap().at;
        events.extend([probe(999), request(0, 9, 0, Outcome::Deny)].map(|event| Event { at: last, ..event }));
        let found = run(events);
        assert!(!found.is_empty() && found.iter().all(|alert| alert.steps.is_empty()), "{found:?}");
    }
    let scan = run([allowed(0)].into_iter().chain((0..3).map(|n| request(n, n, 1, Outcome::Deny))));
    assert_eq!(scan[0].steps, [ResponseStep::Isolate].into());
}

#[test]
fn tampering_reports_only_successful_weakening() {
    let approvals = |old: u64, new: u64| json!({"old_required_approvals": old, "new_required_approvals": new});
    let window = |kind: &str| json!({"new_kind": kind, "new_subject": "*"});
    for (action, reason, details, expected) in [
        ("SealService.DeleteSeal", "", json!({}), Some(Severity::High)),
        ("SealService.DeleteSeal", "", json!({"validate_only": 1}), None),
        ("SealService.AddSeal", DENIED, json!({}), None),
        ("SealService.SetPeerUnseal", "", json!({"new_peer_unseal": "on"}), Some(Severity::High)),
        ("SealService.SetPeerUnseal", "", json!({"new_peer_unseal": "off"}), None),
        ("ApprovalService.SetApprovalRules", "", json!({"old_required_approvals": 1}), Some(Severity::High)),
        ("ApprovalService.SetApprovalRules", "", approvals(2, 1), Some(Severity::High)),
        ("ApprovalService.SetApprovalRules", "", approvals(1, 0), Some(Severity::High)),
        ("ApprovalService.SetApprovalRules", "", approvals(1, 2), None),
        ("ApprovalService.SetApprovalRules", "", json!({"new_required_approvals": 1}), None),
        ("SecurityService.UpdateSecuritySettings", "", json!({"weakened": "mode"}), Some(Severity::High)),
        ("SecurityService.UpdateSecuritySettings", "", json!({"new_mode": "enforce"}), None),
        ("DetectionService.DeleteCanary", "", json!({"weakened": "canary"}), Some(Severity::High)),
        ("DetectionService.SetRule", "", json!({"weakened": "rule"}), Some(Severity::Low)),
        ("DetectionService.SetRule", "", json!({}), None),
        ("DetectionService.CreateWindow", "", window("maintenance"), Some(Severity::Low)),
        ("DetectionService.CreateWindow", "", window("drill"), None),
        ("ComplianceService.CreateException", "", json!({}), Some(Severity::Low)),
        ("ComplianceService.CreateException", "", json!({"validate_only": 1}), None),
        ("ComplianceService.DeleteException", "", json!({}), None),
        ("SubjectService.DeleteHold", "", json!({}), Some(Severity::Low)),
        ("DetectionService.CreateWindow", "", json!({"weakened": "own_alerts"}), Some(Severity::High)),
        ("SealService.RotateRootKey", "", json!({"new_shares": 0}), None),
        ("ClusterService.RemoveNode", "", json!({"forced": 0}), None),
    ] {
        let config = Config {
            disabled_rules: ["tampering".parse().unwrap()].into(),
            windows: vec![maintenance("*", 60)],
            ..Config::default()
        };
        let found = alerts(config, [record(0, ADMIN, action, "cluster", reason, details.clone())]);
        assert_eq!(found.first().map(|alert| alert.severity), expected, "{action} {details}");
    }
}

#[test]
fn key_exfiltration_escalates_with_the_number_of_keys() {
    let export = |n, key_number, reason| {
        record(n, ADMIN, "KeyService.ExportKeyVersion", &format!("{}/versions/{n}", key(key_number)), reason, json!({}))
    };
    let severity = |found: Vec<Alert>| found.iter().map(|alert| alert.severity).max();
    assert_eq!(severity(run((0..5).map(|n| export(n, 0, "")))), Some(Severity::Medium));
    assert_eq!(severity(run((0..5).map(|n| export(n, n, "")))), Some(Severity::High));
    assert_eq!(run((0..5).map(|n| export(n, n, "APPROVAL_REQUIRED"))), []);
}

#[test]
fn persistence_ignores_routine_changes_and_dry_runs() {
    for (action, details) in [
        ("OperatorService.GrantRole", json!({"grantee": WEB, "role": "key-admin"})),
        ("OperatorService.GrantRole", json!({"grantee": "operators/bob", "role": "admin", "validate_only": 1})),
        ("OperatorService.EnrollOperator", json!({"new_expires": "2030-01-01T00:00:00Z"})),
        ("GroupService.UpdateGroup", json!({"added": "operators/bob"})),
        ("ClusterService.CreateJoinToken", json!({"token_for": "agents/node-1"})),
        ("ClusterService.CreateJoinToken", json!({"token_for": "node", "keys": 0})),
        ("LoginRoleService.CreateLoginSecret", json!({"ttl_ms": 86_400_000})),
        ("IdentityProviderService.SetIdentityProvider", json!({"repeats_entry": 7})),
    ] {
        assert_eq!(run([record(0, ADMIN, action, "cluster", "", details.clone())]), [], "{action} {details}");
    }
}

#[test]
fn privilege_escalation_needs_an_own_grant_before_the_use() {
    let grant = |second, grantee: &str| {
        record(second, ADMIN, "OperatorService.GrantRole", "", "", json!({"grantee": grantee, "role": "key-user"}))
    };
    let step = json!({"grantee": ADMIN, "role": "key-user", "approval": "approvals/4", "requested_by": ADMIN});
    let step = record(0, "operators/ci", "OperatorService.GrantRole", "", "", step);
    let [approved, promotion] = [
        json!({"grantee": ADMIN, "role": "key-user", "approved_by": "bob"}),
        json!({"grantee": ADMIN, "role": "admin"}),
    ]
    .map(|details| record(0, ADMIN, "OperatorService.GrantRole", "", "", details));
    let apply = record(0, ADMIN, "PolicyService.ApplyPolicies", "", "", json!({}));
    let decrypt =
        |second, policy: &str| record(second, ADMIN, "CryptoService.Decrypt", &key(0), "", json!({"policy": policy}));
    for (events, expected) in [
        ([grant(0, ADMIN), decrypt(1, "roles/key-user")], Some(Severity::High)),
        ([approved, decrypt(1, "roles/key-user")], Some(Severity::Low)),
        ([grant(0, ADMIN), decrypt(1, "roles/admin")], Some(Severity::Low)),
        ([promotion, decrypt(1, "roles/admin")], Some(Severity::High)),
        // A deployer has executed the admin's plan.
        ([step, decrypt(1, "roles/key-user")], Some(Severity::High)),
        // The node's log can be read before the cluster's.
        ([decrypt(1, "roles/key-user"), grant(0, ADMIN)], Some(Severity::High)),
        ([decrypt(0, "roles/key-user"), grant(1, ADMIN)], Some(Severity::Low)),
        ([grant(0, "operators/eve2"), decrypt(1, "roles/key-user")], None),
        ([apply.clone(), decrypt(1, "namespaces/pay/policies/own#1")], Some(Severity::Medium)),
        ([apply, decrypt(1, "roles/admin")], None),
    ] {
        assert_eq!(run(events.clone()).iter().map(|alert| alert.severity).max(), expected, "{events:?}");
    }
    let other = Event { resource: key(1), ..decrypt(21, "roles/key-user") };
    let found = run([decrypt(0, "roles/key-user"), grant(20, ADMIN), other]);
    let alert = found.iter().find(|alert| alert.severity == Severity::High).unwrap();
    assert_eq!((alert.first_event, alert.evidence.len()), (at(20), 2), "earlier uses are no evidence");
}

#[test]
fn brute_force_reports_guesses_but_not_expired_credentials() {
    let logins = |second, address: u64, calls: u64| {
        let details = json!({"calls": calls, "from": format!("192.0.2.{address}")});
        record(second, "unauthenticated", "LoginRoleService.LoginWithRole", "", "CREDENTIAL_REJECTED", details)
    };
    assert!(matches!(run([logins(0, 1, 300)]).as_slice(), [alert] if alert.subject == "192.0.2.1"));
    assert!(
        matches!(run((0..20).map(|n| logins(n, n, 1))).as_slice(), [alert] if alert.subject == "method=LoginWithRole")
    );
    assert_eq!(run((0..30).map(|n| logins(n * 600, 1, 1))), []);
    let guess = |n| record(n, "local-admin", "SealService.RecoverOperator", "", "UNSEAL_FAILED", json!({}));
    assert_eq!(run((0..10).map(guess)).len(), 1);
    let unseal = |n| [record(0, "local-admin", "SealService.Unseal", "nodes/2", "", json!({"failed_attempts": n}))];
    assert!(matches!(run(unseal(10)).as_slice(), [alert] if alert.subject == "target=nodes/2"));
    assert_eq!(run(unseal(9)), []);
    assert_eq!(run([record(0, WEB, "KeyService.GetKey", "", "CREDENTIAL_REJECTED", json!({"calls": 900}))]), []);
}

#[test]
fn canary_reports_any_use_but_no_description() {
    let other = key(1);
    let version = format!("{CANARY}/versions/1");
    for (action, resource, reason, details, steps) in [
        ("CryptoService.Encrypt", CANARY, "", json!({}), Some(3)),
        ("MaskingService.Mask", CANARY, "", json!({}), Some(3)),
        ("MaskingService.Unmask", CANARY, DENIED, json!({}), Some(3)),
        ("KeyService.ExportKeyVersion", &version, DENIED, json!({}), Some(3)),
        ("CryptoService.ReEncrypt", &other, "", json!({"to": CANARY}), Some(3)),
        ("CryptoService.Decrypt", CANARY, "", json!({}), Some(3)),
        ("CryptoService.BatchDecrypt", CANARY, "", json!({}), Some(3)),
        // Anyone who has a genuine ciphertext can send it to an innocent service.
        ("CryptoService.Decrypt", CANARY, "", json!({"indirect": 1}), Some(0)),
        // A gateway without a role on the canary is safe, whichever decryption its clients ask for.
        ("CryptoService.BatchDecrypt", CANARY, "NOT_FOUND", json!({}), Some(0)),
        ("CryptoService.BatchReEncrypt", CANARY, DENIED, json!({}), Some(0)),
        ("CryptoService.AsymmetricDecrypt", CANARY, DENIED, json!({}), Some(0)),
        ("CryptoService.Encrypt", CANARY, DENIED, json!({}), Some(3)),
        ("CryptoService.Encrypt", CANARY, "", json!({"alias": "current"}), Some(0)),
        ("CryptoService.ReEncrypt", &other, DENIED, json!({"denied_resource": CANARY}), Some(0)),
        ("CryptoService.BatchReEncrypt", &other, DENIED, json!({"denied_resource": CANARY}), Some(0)),
        ("CryptoService.Encrypt", CANARY, "", json!({"indirect": 1}), Some(0)),
        ("ClusterService.RefusedRequest", CANARY, DENIED, json!({"route": "GET /v1/t/backup/backup"}), Some(3)),
        ("CryptoService.Decrypt", CANARY, DENIED, json!({}), Some(0)),
        ("CryptoService.DecryptStream", CANARY, "KEY_DISABLED", json!({}), Some(0)),
        ("CryptoService.Decrypt", CANARY, "INVALID_CIPHERTEXT", json!({}), Some(0)),
        ("KeyService.GetKey", CANARY, "", json!({}), None),
        ("KeyService.RotateKey", CANARY, "", json!({}), None),
        ("CryptoService.Encrypt", "namespaces/pay/keys/backup-2", "", json!({}), None),
    ] {
        let found = run([record(0, WEB, action, resource, reason, details)]);
        assert_eq!(found.first().map(|alert| alert.steps.len()), steps, "{action} {resource}");
    }
}

#[test]
fn budget_is_reported_when_it_is_low_and_when_it_refuses() {
    let details = json!({"budget": "100/1h", "budget_source": "key", "budget_left": 7, "budget_needed": 20});
    let call = |second, reason, details| record(second, WEB, "CryptoService.BatchDecrypt", &key(1), reason, details);
    let found = run([call(0, "", json!({})), call(1, "", details.clone()), call(2, "BUDGET_EXHAUSTED", details)]);
    let kinds: Vec<_> = found.iter().map(|alert| (alert.rule.as_str(), alert.severity, alert.steps.len())).collect();
    assert_eq!(kinds, [("budget", Severity::Low, 0), ("budget", Severity::High, 0)]);
    assert!(found[1].summary.contains("by the key budget of 100/1h (items needed: 20, left: 7)"));
}

#[test]
fn indicators_match_addresses_and_presented_certificates() {
    let hash = "ab".repeat(32);
    let lists = [("feed".parse().unwrap(), vec!["203.0.113.0/24".to_owned(), hash.clone()])].into();
    let config = Config { indicators: lists, ..Config::default() };
    let check = |events: &[Event]| {
        let found = alerts(config.clone(), events.to_vec());
        found.into_iter().map(|alert| (alert.subject, alert.severity, alert.steps.len())).next()
    };
    let call = |address: &str, credential: &str| Event {
        address: address.parse().ok(),
        credential: credential.to_owned(),
        ..Event::call(at(1), WEB, "CryptoService.Decrypt", &key(1))
    };
    assert_eq!(check(&[call("203.0.113.9", "")]), Some((WEB.to_owned(), Severity::High, 3)));
    let failed = |principal, details| record(0, principal, "KeyService.GetKey", "", "CREDENTIAL_REJECTED", details);
    let scan = failed("unauthenticated", json!({"from": "203.0.113.9"}));
    assert_eq!(check(&[scan]), Some(("203.0.113.9".to_owned(), Severity::Medium, 0)));
    assert_eq!(check(&[failed(WEB, json!({"from": "203.0.113.9", "cause": "revoked"}))]), None);

    let presented = Some((WEB.to_owned(), Severity::Critical, 3));
    assert_eq!(check(&[traffic(0, "agents/a", 0, json!({"certificate": hash}))]), presented);
    assert_eq!(check(&[traffic(0, "agents/a", 0, json!({"certificate": hash, "reason": "quarantined"}))]), None);
    let details = json!({"spiffe_id": WEB, "serial": "01", "certificate": hash, "not_after_ms": at(3_600).0});
    let issued = record(0, "agents/a", "SvidService.IssueX509Svid", "", "", details);
    assert_eq!(check(&[issued.clone(), call("203.0.114.9", "svid:01")]), presented);
    assert_eq!(check(&[issued, call("203.0.114.9", "svid:02")]), None);
    assert_eq!(check(&[call("203.0.114.9", "svid:02").annotated("caller_certificate", &hash)]), presented);
}

#[test]
fn repeated_matches_are_merged_into_one_alert_a_minute() {
    let found = run((0..150).map(canary_use));
    let spans: Vec<_> = found.iter().map(|alert| (alert.first_event, alert.last_event)).collect();
    assert_eq!(spans, [(at(0), at(0)), (at(1), at(60)), (at(61), at(120)), (at(121), at(149))]);
    assert_eq!(found[1].evidence.len(), 10);
}

#[test]
fn maintenance_windows_and_disabled_rules_drop_alerts() {
    let during = |window| Config { windows: vec![window], ..with_canary() };
    let found = alerts(during(maintenance("spiffe://*", 20)), [canary_use(19), canary_use(20)]);
    assert!(matches!(found.as_slice(), [alert] if alert.first_event == at(20)));
    assert_eq!(alerts(during(maintenance(WEB, 20)), (0..29).map(probe)), []);
    assert_eq!(alerts(during(Window { kind: WindowKind::Drill, ..maintenance(WEB, 20) }), [canary_use(0)]).len(), 1);
    let disabled_rules = ["canary-key", "probing"].map(|name| name.parse().unwrap()).into();
    assert_eq!(alerts(Config { disabled_rules, ..with_canary() }, (0..20).map(probe).chain([canary_use(20)])), []);
}

#[test]
fn correlation_survives_a_checkpoint_and_a_bad_rule() {
    let mut detector = Detector::default();
    let mut found = Vec::new();
    detector.configure(Config::default());
    (0..9).for_each(|n| detector.observe(&probe(n), &mut found));
    let mut detector = Detector::load(&detector.save().unwrap()).unwrap();
    let rules = [("bad".parse().unwrap(), "title: a\n  b: c".to_owned())].into();
    let errors = detector.configure(Config { rules, ..Config::default() });
    assert_eq!((errors.len(), errors[0].0.as_str(), errors[0].1.line), (1, "bad", 2));
    detector.observe(&probe(9), &mut found);
    assert_eq!((found.len(), found[0].first_event), (1, at(0)));
}

#[test]
fn invented_peers_do_not_displace_other_evidence() {
    let mut rules = Rules::default();
    let config = Config::default();
    let mut found = Vec::new();
    rules.configure(&config, &config);
    // Each peer adds three groups of more than 600 bytes, so together they exceed the memory limit.
    let padding = "x".repeat(200);
    let invented = |n| traffic(2, "agents/liar", 0, json!({"peer": format!("spiffe://example.org/{n}{padding}")}));
    let honest = |n| traffic(n, "agents/a", n, json!({}));
    let events = (0..2).map(honest).chain((0..12_000).map(invented)).chain([honest(2)]);
    events.for_each(|event| rules.observe(&event, &config, &mut found));
    assert!(!found.is_empty() && found.iter().all(|alert| alert.subject == WEB));
}
