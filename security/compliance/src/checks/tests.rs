//! Breaks each control in turn, and checks the exceptions, the framework files and the reference page.

use std::collections::BTreeSet;

use types::detection::Severity;
use types::{MeshMode, Millis, Time};

use super::{Check, DAY};
use crate::facts::{
    Certificate, CertificateIssuer, Entry, Finding, Integrity, Key, KeyBinding, KeyKind, LocalNode, Log, LoginProvider,
    Node, Operator, Search, Sink,
};
use crate::{Exception, Facts, Framework, Status, VIOLATIONS_LISTED_MAX, assess};

const NOW: Time = Time(1_800_000_000_000);

type Change = fn(&mut Facts);

/// Each row changes compliant facts so that exactly the named check fails.
const BREAKS: &[(&str, Change)] = &[
    ("key-rotation", |f| f.keys[0].rotation_period = None),
    ("key-rotation", |f| f.keys[0].is_rotation_paused = true),
    ("key-rotation", |f| f.keys[0].rotation_period = Some(Millis::from_days(366))),
    ("key-rotation-on-time", |f| f.keys[0].rotation_due = Some(days_ago(2))),
    ("key-age", |f| f.keys[0].primary_since = days_ago(731)),
    ("key-algorithm", |f| f.keys[0].is_nist_algorithm = false),
    ("key-strength", |f| f.keys[0].is_short = true),
    ("key-export", |f| f.keys[0].is_exportable = true),
    ("key-destruction-delay", |f| f.keys[0].waiting_period = Some(Millis::from_days(6))),
    ("root-key-age", |f| f.root_key_since = days_ago(731)),
    // A file seal cannot be split either.
    ("seal-storage seal-split-knowledge", |f| f.nodes[2].has_file_seal = true),
    ("seal-split-knowledge", |f| f.nodes[2].has_passphrase_seal = true),
    ("cluster-redundancy", |f| f.nodes[2].is_voter = false),
    ("cluster-redundancy", |f| f.nodes[2].last_seen = days_ago(2)),
    ("state-integrity", |f| f.nodes[1].has_same_state = Some(false)),
    ("backup-recent", |f| f.recent_backup = Search::NotFound),
    ("dual-control", |f| f.requires_approvals = false),
    ("login-mfa", |f| f.login_providers[0].requires_mfa = false),
    ("user-deprovisioning", |f| f.login_providers[0].reports_departures = false),
    ("inactive-operators", |f| f.operators[0].recent_activity = Search::NotFound),
    ("expired-operators", |f| f.operators[0].expires = days_ago(8)),
    ("break-glass-review", |f| f.operators[0].recovered = Some(days_ago(2))),
    ("admin-count", |f| f.admins.push("operators/eleventh".into())),
    ("plaintext-role-scope", |f| f.key_bindings.push(binding("operators/carol", None, true))),
    ("separation-of-duties", |f| f.key_bindings.push(binding("operators/bob", Some("pay"), false))),
    ("separation-of-duties", |f| f.key_bindings.push(binding("operators/bob", None, false))),
    ("audit-integrity", |f| f.logs[0].integrity = Integrity::Altered(7)),
    ("audit-integrity", |f| f.logs[0].integrity = Integrity::UnavailableSince(days_ago(1))),
    ("audit-completeness", |f| f.logs[0].lost = Some((3, days_ago(364)))),
    ("audit-completeness", |f| f.logs[0].lost = Some((0, days_ago(1)))),
    ("audit-durability", |f| f.defers_audit_sync = true),
    // An archive satisfies the retention check, so that check fails only without one.
    ("audit-retention audit-archive", |f| {
        f.local.archive_interval = None;
        f.local.audit_max_age = DAY;
    }),
    ("audit-archive", |f| f.local.archive_interval = None),
    ("audit-archive", |f| f.logs[0].oldest_unarchived = Some(days_ago(2))),
    ("audit-forwarding", |f| f.local.remote_sinks.clear()),
    ("audit-forwarding", |f| f.local.remote_sinks[0].oldest_undelivered = Some(NOW.before(Millis::from_hours(2)))),
    ("mesh-coverage", |f| f.entries[1].spiffe_id = "spiffe://example.org/ns/pay/other".into()),
    ("mesh-enforcement", |f| f.entries[0].mesh = Some(MeshMode::Monitor)),
    ("svid-lifetime", |f| f.entries[0].svid_ttl = Millis::from_hours(13)),
    ("detection-rules", |f| f.disabled_rules.push("probing".into())),
    ("automated-response", |f| f.enforces_responses = false),
    ("open-findings", |f| f.open_findings[0].severity = Severity::High),
    ("open-findings", |f| f.open_findings[0].created = days_ago(31)),
    ("certificate-issuer-renewal", |f| f.certificate_issuers[0].renewal_due = NOW),
    ("certificate-renewal", |f| f.unrenewed_certificates[0].expires = NOW.after(Millis::from_days(13))),
    ("certificate-renewal", |f| f.unrenewed_certificates[1].expires = NOW.after(Millis::from_hours(12))),
    ("certificate-crl-url", |f| f.certificate_issuers[0].has_url = false),
    ("erasure-on-time", |f| f.nodes[0].unerased_since = Some(days_ago(2))),
    ("continuous-backup", |f| f.local.has_destination = false),
    ("continuous-backup", |f| f.local.destination_failing_since = Some(days_ago(1))),
    ("card-number-display", |f| f.keys[1].card_reveal = Some((9, 4))),
    ("card-number-display", |f| f.keys[1].card_reveal = Some((0, 5))),
];

fn days_ago(days: u64) -> Time {
    NOW.before(Millis::from_days(days))
}

fn binding(principal: &str, namespace: Option<&str>, reads_plaintext: bool) -> KeyBinding {
    let role = if reads_plaintext { "key-user" } else { "key-admin" };
    KeyBinding { principal: principal.into(), role, namespace: namespace.map(str::to_owned), reads_plaintext }
}

/// Returns facts that pass every check. They include the short delays of normal operation.
fn compliant() -> Facts {
    let recently = NOW.before(Millis::from_secs(600));
    let key = Key {
        resource: "namespaces/pay/keys/invoices".into(),
        kind: KeyKind::Encryption,
        algorithm: "AES_256_GCM",
        is_nist_algorithm: true,
        is_short: false,
        is_enabled: true,
        primary_since: days_ago(365),
        rotation_period: Some(Millis::from_days(365)),
        rotation_due: Some(recently),
        is_rotation_paused: false,
        is_exportable: false,
        waiting_period: Some(Millis::from_days(7)),
        card_reveal: None,
    };
    let unrotated = Key { primary_since: days_ago(2_000), rotation_period: None, rotation_due: None, ..key.clone() };
    let masking_key = Key { kind: KeyKind::Masking, card_reveal: Some((8, 4)), ..unrotated.clone() };
    let kmip_object = Key { kind: KeyKind::Kmip, ..unrotated.clone() };
    let disabled_key = Key { is_enabled: false, is_short: true, waiting_period: None, ..unrotated };
    let node = |id: u32| Node {
        resource: format!("nodes/{id}"),
        is_voter: true,
        last_seen: recently,
        has_file_seal: false,
        has_passphrase_seal: false,
        has_same_state: (id != 1).then_some(true),
        unerased_since: Some(recently),
    };
    let entry = |name: &str, mesh| Entry {
        resource: format!("namespaces/pay/entries/{name}"),
        spiffe_id: "spiffe://example.org/ns/pay/billing".into(),
        svid_ttl: Millis::from_hours(12),
        mesh,
    };
    let certificate = |age: u64, days_left: u64| Certificate {
        resource: format!("namespaces/pay/certificates/{age}"),
        name: "www.pay.example.org".into(),
        issued: days_ago(age),
        expires: NOW.after(Millis::from_days(days_left)),
    };
    Facts {
        time: NOW,
        local: LocalNode {
            name: "node-1".into(),
            audit_max_age: Millis::from_days(365),
            archive_interval: Some(Millis::from_secs(600)),
            remote_sinks: vec![Sink { name: "siem".into(), has_received: true, oldest_undelivered: Some(recently) }],
            has_destination: true,
            destination_failing_since: Some(recently),
        },
        keys: vec![key, masking_key, kmip_object, disabled_key],
        root_key_since: days_ago(730),
        nodes: (1..=3).map(node).collect(),
        requires_approvals: true,
        operators: vec![Operator {
            resource: "operators/alice".into(),
            expires: NOW.after(DAY),
            has_roles: true,
            recovered: Some(recently),
            recent_activity: Search::Found(days_ago(89)),
        }],
        admins: (0..10).map(|number| format!("operators/admin-{number}")).collect(),
        key_bindings: vec![binding("operators/bob", Some("pay"), true), binding("operators/bob", Some("web"), false)],
        login_providers: vec![LoginProvider {
            resource: "identityProviders/corp".into(),
            requires_mfa: true,
            reports_departures: true,
        }],
        logs: vec![Log {
            resource: "logs/cluster".into(),
            integrity: Integrity::Verified(64),
            oldest_unarchived: Some(recently),
            lost: Some((3, days_ago(366))),
        }],
        recent_backup: Search::Found(days_ago(1)),
        entries: vec![entry("proxy", Some(MeshMode::Enforce)), entry("billing", None)],
        disabled_rules: Vec::new(),
        enforces_responses: true,
        defers_audit_sync: false,
        open_findings: vec![Finding {
            resource: "findings/9".into(),
            severity: Severity::Medium,
            created: days_ago(4),
        }],
        has_destructions: true,
        certificate_issuers: vec![CertificateIssuer {
            resource: "certificateIssuers/corp".into(),
            renewal_due: NOW.after(DAY),
            expires: NOW.after(Millis::from_days(91)),
            has_url: true,
        }],
        valid_certificate_count: 2,
        unrenewed_certificates: vec![certificate(76, 14), certificate(4, 2)],
    }
}

fn changed(change: Change) -> Facts {
    let mut facts = compliant();
    change(&mut facts);
    facts
}

fn with_status(facts: &Facts, status: Status) -> Vec<&'static str> {
    assess(facts, &[]).results.iter().filter(|result| result.status == status).map(|result| result.check.id).collect()
}

fn exception(name: &str, resource: Option<&str>) -> Exception {
    Exception {
        name: name.into(),
        check: "key-export".into(),
        resource: resource.map(str::to_owned),
        owner: "payments".into(),
        reason: "migration".into(),
        expire_time: NOW.after(DAY),
    }
}

#[test]
fn compliant_facts_pass_every_check() {
    assert_eq!(with_status(&compliant(), Status::Pass), Check::all().map(|check| check.id).collect::<Vec<_>>());
}

#[test]
fn breaking_a_control_fails_exactly_its_check() {
    for (row, (expected, change)) in BREAKS.iter().enumerate() {
        assert_eq!(with_status(&changed(*change), Status::Fail).join(" "), *expected, "row {row}");
    }
}

#[test]
fn every_check_has_a_unique_id_and_a_row_that_breaks_it() {
    let broken: BTreeSet<_> = BREAKS.iter().filter_map(|(ids, _)| ids.split(' ').next()).collect();
    assert_eq!(broken, Check::all().map(|check| check.id).collect::<BTreeSet<_>>());
    assert_eq!(broken.len(), Check::all().count());
}

#[test]
fn missing_data_is_not_a_pass() {
    let table: [(&str, Change); 11] = [
        ("audit-forwarding", |f| f.local.remote_sinks[0].has_received = false),
        ("audit-forwarding", |f| f.local.remote_sinks[0].oldest_undelivered = Some(NOW.before(Millis::from_secs(601)))),
        ("backup-recent", |f| f.recent_backup = Search::Unknown),
        ("inactive-operators", |f| f.operators[0].recent_activity = Search::Unknown),
        ("audit-integrity", |f| f.logs[0].integrity = Integrity::UnavailableSince(NOW)),
        ("state-integrity", |f| f.nodes.iter_mut().for_each(|node| node.has_same_state = None)),
        ("erasure-on-time", |f| f.has_destructions = false),
        ("certificate-issuer-renewal certificate-crl-url", |f| f.certificate_issuers.clear()),
        ("certificate-renewal", |f| f.valid_certificate_count = 0),
        ("login-mfa user-deprovisioning", |f| f.login_providers.clear()),
        ("mesh-coverage mesh-enforcement svid-lifetime", |f| f.entries.clear()),
    ];
    for (expected, change) in table {
        assert_eq!(with_status(&changed(change), Status::NotAssessed).join(" "), expected);
    }
}

#[test]
fn exceptions_must_cover_every_violation() {
    let mut facts = compliant();
    let key = |number| Key { resource: format!("keys/{number}"), is_exportable: true, ..compliant().keys[0].clone() };
    facts.keys = (0..30).map(key).collect();
    let result = |exceptions: &[Exception]| assess(&facts, exceptions).result("key-export").expect("exists").clone();

    let mut exceptions: Vec<_> = (0..29).map(|n| exception(&format!("e{n}"), Some(&format!("keys/{n}")))).collect();
    let partial = result(&exceptions);
    assert!(partial.is_unexcepted_failure());
    assert_eq!((partial.violations.len(), partial.violation_count), (VIOLATIONS_LISTED_MAX, 30));
    assert_eq!(partial.violations[0].resource, "keys/29", "the violation without an exception is listed first");

    exceptions.push(exception("last", Some("keys/29")));
    let covered = result(&exceptions);
    assert_eq!((covered.status, covered.excepted, covered.exceptions.len()), (Status::Fail, true, 30));

    assert!(result(&[exception("all", None)]).excepted);
    assert!(!result(&[Exception { expire_time: NOW, ..exception("expired", None) }]).excepted);
    assert!(!result(&[Exception { check: "key-age".into(), ..exception("other", None) }]).excepted);
}

#[test]
fn control_fails_if_any_of_its_checks_fails() {
    let framework = Framework::find("pci-dss").expect("exists");
    let control = framework.controls_for("mesh-coverage").next().expect("is mapped");
    let status = |change: Change| assess(&changed(change), &[]).control_status(control);
    assert_eq!(status(|_| {}), Status::Pass);
    assert_eq!(status(|f| f.entries[0].mesh = Some(MeshMode::Monitor)), Status::Fail);
    assert_eq!(status(|f| f.entries.clear()), Status::NotAssessed);
    let control = framework.controls_for("erasure-on-time").next().expect("is mapped");
    let partly_assessed = assess(&changed(|f| f.has_destructions = false), &[]);
    assert_eq!(partly_assessed.control_status(control), Status::NotAssessed, "its other check passes");
}

#[test]
fn frameworks_map_every_check_and_no_others() {
    let ids: Vec<_> = Framework::all().iter().map(|framework| framework.id.as_str()).collect();
    assert_eq!(ids, ["pci-dss", "hipaa", "gdpr", "nist-800-53"], "a file does not parse");
    let mut mapped = BTreeSet::new();
    for framework in Framework::all() {
        let mut clauses = BTreeSet::new();
        for control in &framework.controls {
            assert!(clauses.insert(&control.id) && !control.checks.is_empty(), "{} {}", framework.id, control.id);
            mapped.extend(control.checks.iter().map(String::as_str));
        }
    }
    assert_eq!(mapped, Check::all().map(|check| check.id).collect::<BTreeSet<_>>());
}

#[test]
fn reference_page_describes_every_check() {
    let page = include_str!("../../../../docs/reference/compliance-checks.md").replace(" \\\n", " ");
    let page = page.split_whitespace().collect::<Vec<_>>().join(" ");
    assert_eq!(page.matches("### ").count(), Check::all().count());
    for check in Check::all() {
        let clauses = Framework::all().iter().filter(|framework| framework.covers(check.id)).map(|framework| {
            let ids: Vec<_> = framework.controls_for(check.id).map(|control| control.id.as_str()).collect();
            format!("- {}: {}", framework.title, ids.join(", "))
        });
        let Check { id, title, description, remediation, .. } = check;
        let clauses = clauses.collect::<Vec<_>>().join(" ");
        let section = format!("### `{id}` **{title}.** {description} ```text {remediation} ``` {clauses}");
        assert!(page.contains(&section), "the page lacks: {section}");
    }
}
