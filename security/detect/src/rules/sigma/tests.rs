//! Tests user-written Sigma files: what is rejected, what matches, and how correlations count.

use expect_test::expect;
use serde_json::{Value, json};
use types::detection::{Alert, Severity};

use crate::rules::validate;
use crate::testing::{WEB, alerts, at, record};
use crate::{Config, Detector, Event};

/// Two documents, which end at line 13.
const INPUTS: &str = "\
title: Signature
name: sign
logsource: {product: chancery}
detection:
  call: {method: Sign}
  condition: call
---
title: Verification
name: verify
detection:
  call: {method: Verify}
  condition: call
---
";

fn correlation(kind: &str, rules: &str, group_by: &str, rest: &str) -> String {
    format!(
        "{INPUTS}title: Test\ncorrelation:\n  type: {kind}\n  rules: [{rules}]\n  group-by: [{group_by}]\n  \
         timespan: 1m\n{rest}\n"
    )
}

fn config(text: &str) -> Config {
    Config { rules: [("test".parse().unwrap(), text.to_owned())].into(), ..Config::default() }
}

fn call(second: u64, subject: &str, method: &str) -> Event {
    record(second, subject, &format!("CryptoService.{method}"), "namespaces/pay/keys/a", "", json!({"items": 4}))
}

/// Returns the alerts of the documents titled `Test`.
fn run(text: &str, calls: &[(u64, &str)]) -> Vec<Alert> {
    let found = alerts(config(text), calls.iter().map(|(second, method)| call(*second, WEB, method)));
    found.into_iter().filter(|alert| alert.title == "Test").collect()
}

#[test]
fn rule_runs_as_written() {
    let rule = "title: Test\nlogsource: {product: chancery}\ndetection:\n  \
                call: {resources.uid|contains: issuers/corp}\n  condition: call\n";
    let action = "PkiService.DeleteCertificateIssuer";
    let found = alerts(config(rule), [record(0, WEB, action, "certificateIssuers/corp", "", json!({}))]);
    assert!(found.iter().any(|alert| alert.title == "Test"), "{found:?}");
}

#[test]
fn bad_rules_are_rejected_with_their_line() {
    let rule = |fields: &str, condition: &str| {
        format!(
            "title: T\nlogsource: {{product: chancery}}\ndetection:\n  a:\n    kind: api\n    {fields}\n  \
             condition: {condition}\n"
        )
    };
    let count = |rest: &str| correlation("event_count", "sign", "subject", rest);
    let cases = [
        String::new(),
        "- a".to_owned(),
        "title: T\nlevel: [".to_owned(),
        "title: T\na: &x [1]\nb: *x".to_owned(),
        "title: T\n# \u{2028}b: 1".to_owned(),
        format!("title: T\nb: {}{}", "[".repeat(100), "]".repeat(100)),
        "#".repeat(40_000),
        "title: T\nlevel: high".to_owned(),
        rule("kind: traffic", "a"),
        rule("method|begins: a", "a"),
        rule("methd: a", "a"),
        rule("api: {operation: a}", "a"),
        rule("method|re: '('", "a"),
        rule("address|cidr: 10.0.0.0/40", "a"),
        rule(r"method|re: '(\w{30}){30}'", "a"),
        rule("method|re: '[a&&b]'", "a"),
        rule("method|wide: a", "a"),
        rule("method|re|contains: a", "a"),
        rule("method|exists: maybe", "a"),
        rule("unmapped.detail.forced: yes", "a"),
        rule("target|fieldref|cased: subject", "a"),
        rule("method|contains: []", "a"),
        rule("method: [[a]]", "a"),
        rule("method: {}", "a"),
        rule("method: !a", "a"),
        rule("'|gt': 1", "a"),
        rule("method: Sign", "a").replace("chancery", "aws"),
        rule("method: Sign\n  b: [sudo]", "a"),
        rule("method: Sign", "2 of them"),
        rule(&format!("target|all: [{}]", "a,".repeat(200)), &["a"; 60].join(" or ")),
        rule("method: Sign", "a and"),
        rule("method: Sign", "a or b"),
        rule("method: Sign", "all of b*"),
        rule("method: Sign", "a | count() > 5"),
        rule("method: Sign", &format!("{}a{}", "(".repeat(900), ")".repeat(900))),
        rule("method: Sign", "a\nlevel: severe"),
        rule("method: Sign", "a\nchancery.response: [destroy]"),
        rule("method: Sign", "a\nchancery.respond: [isolate]"),
        rule("method: Sign", "a\nchancery.summary: a {total}"),
        count("  condition: {lt: 5}"),
        count("  condition: {gte: many}"),
        count("  condition: {gte: 5}").replace("1m", "30d"),
        count("  condition: {gte: 5}").replace("1m", "soon"),
        count("  condition: {gte: 5}").replace("[sign]", "[sing]"),
        count("  condition: {gte: 5}\nname: me").replace("[sign]", "[me]"),
        correlation("value_count", "sign", "subject", "  condition: {gte: 5}"),
        correlation("value_count", "sign", "subject", "  condition: {gte: 5000, field: target}"),
        correlation("event_count", "sign", "target", "  condition: {gte: 5}\nchancery.response: isolate"),
    ];
    let mut errors: Vec<String> =
        cases.iter().map(|text| validate(&"test".parse().unwrap(), text).unwrap_err().to_string()).collect();
    errors.push(validate(&"probing".parse().unwrap(), INPUTS).unwrap_err().to_string());
    expect![[r#"
        line 1: the file has no Sigma rule
        line 1: a Sigma document must be a mapping, with keys such as `title`
        line 2: invalid YAML: unclosed bracket '['
        line 3: YAML aliases are not supported: repeat the value, or quote a leading `*`
        line 2: the line has a control character: remove it
        line 2: the YAML is nested more than 8 levels deep
        line 1: the file is larger than 32768 bytes: split it
        line 1: missing required field 'detection'
        line 6: the key `kind` appears twice: remove one
        line 6: unknown modifier 'begins'
        line 6: a rule cannot use the field `methd`: see docs/reference/detection-rules.md
        line 6: a field cannot hold a mapping: join the names with dots
        line 6: invalid regex pattern: regex parse error: ( ^ error: unclosed group
        line 6: the value must be a network, such as 10.0.0.0/8
        line 6: the patterns in this file are too large: use fewer or smaller ones, and `[a-z0-9]` for `\w`
        line 6: the `x` flag, and `[`, `&&`, `--` or `~~` inside a class, are not supported: remove the flag, or escape the character with `\`
        line 6: these modifiers are not supported: see docs/reference/detection-rules.md
        line 6: use only one of `contains`, `startswith` and `endswith`, and only with text
        line 6: `exists` must be true or false
        line 6: `yes` and `no` are not supported: use `true` or `false`
        line 6: `fieldref` ignores case: remove `cased`
        line 6: the list is empty: add a value
        line 6: a field cannot hold a list of lists: put its values in one list
        line 6: a field cannot hold a mapping: join the names with dots
        line 6: YAML tags are not supported: put a value that starts with `!` in quotes
        line 6: keywords are not supported: name the field to search, such as `resources.uid|contains`
        line 2: a cluster has only its own audit records: rewrite the rule for `product: chancery`
        line 7: keywords are not supported: name the field to search, such as `resources.uid|contains`
        line 7: the number in `2 of them` must be between 1 and 1
        line 7: the condition makes more than 10000 comparisons: use fewer values, and name each selection once
        line 7: the condition is invalid at character 6: join selections with and, or, not, `1 of` or `all of`
        line 7: no selection matches `b`: check the condition
        line 7: no selection matches `b*`: check the condition
        line 7: aggregations in a condition are not supported: use a correlation
        line 7: the condition is too long or too deeply nested: use `1 of` or `all of` with a pattern
        line 8: invalid level: 'severe'
        line 8: unknown response step "destroy": use revoke, quarantine, isolate
        line 8: unknown attribute `chancery.respond`: use chancery.response or chancery.summary
        line 8: unknown placeholder `{total}`: use a field name, or total or elapsed in a correlation
        line 20: `lt` is not supported in a correlation's condition: use gt or gte
        line 20: `gte` must be a whole number
        line 19: the timespan must be between 1s and 7d
        line 19: invalid timespan 'soon'
        line 17: no document in this file has the name or ID `sing`
        line 17: `me` is a correlation, and these cannot be nested: list detections
        line 20: value_count and value_sum need one `field` here, and other types take none
        line 20: the threshold must be between 1 and 1000
        line 21: a response needs `subject` in `group-by`
        line 1: `probing` is the name of a shipped rule: choose another name
    "#]]
    .assert_eq(&(errors.join("\n") + "\n"));
}

#[test]
fn rule_with_all_usual_parts_is_accepted() {
    let text = "\u{feff}# A comment\r\n---\r\n".to_owned()
        + r"title: Trail stopped
id: 11111111-2222-4333-8444-555555555555
related:
    - id: 11111111-2222-4333-8444-555555555556
      type: similar
status: test
description: |
    Detects that logging
    is turned off.
references:
    - https://example.org/a#b
author: A. Author (@author), B
date: 2020-01-21
modified: 2022/10/09
tags:
    - attack.defense-evasion
    - attack.t1562.001
logsource:
    product: chancery
detection:
    selection_call:
        api.operation: ['*.Sig*', CryptoService.Verify]
        resources.uid|re|i: '^NAMESPACES/\w{3,9}/'
    selection_client:
        - subject|contains: /ops/
        - src_endpoint.ip|cidr: 192.0.2.0/24
    filter_main_empty:
        actor.user.uid: null
    condition: all of selection_* and not 1 of filter_main_*
falsepositives:
    - Unknown
level: informational
";
    let info = validate(&"test".parse().unwrap(), &text).unwrap();
    assert_eq!((info.technique.as_str(), info.severity), ("T1562.001", Severity::Low));
    assert_eq!(info.description, "Detects that logging is turned off.");
    let from = |address: &str| Event { address: address.parse().ok(), ..call(0, WEB, "Sign") };
    assert_eq!(["192.0.2.4", "192.0.3.4"].map(|address| alerts(config(&text), [from(address)]).len()), [1, 0]);
}

/// The `sigma` acceptance suite compares these constructs with pySigma.
#[test]
fn selections_match_as_in_pysigma() {
    let matches = |selection: &str, details: Value| {
        let selection = selection.replace("{v", "{unmapped.detail.v").replace(": w}", ": unmapped.detail.w}");
        let text = format!("title: T\ndetection:\n  a: {selection}\n  condition: a");
        !alerts(config(&text), [record(0, WEB, "KeyService.GetKey", "", "", details)]).is_empty()
    };
    let v = |value: &str| json!({"v": value});
    for (selection, matching, other) in [
        ("{v|startswith: a*c}", v("abcd"), v("xabc")),
        ("{v|endswith: 'a?c'}", v("xabc"), v("abcd")),
        ("{v: a*c}", v("A\nC"), v("xac")),
        ("{v|cased: a*c}", v("abc"), v("Abc")),
        (r"{v|contains: 'a\*'}", v("xa*"), v("xab")),
        ("{v: [äpfel, k]}", v("ÄPFEL"), v("apfel")),
        ("{v: [a, null]}", json!({}), v("b")),
        ("{v: []}", json!({}), v("")),
        ("{v|neq: [a, b]}", json!({}), v("b")),
        ("{v|exists: true}", v("a"), json!({})),
        ("{v|exists|neq: true}", json!({}), v("a")),
        ("{v: true}", json!({"v": 1}), json!({"v": 0})),
        ("{v: off}", v("off"), json!({"v": 0})),
        ("{v: 9007199254740993}", json!({"v": 9_007_199_254_740_993_u64}), json!({"v": 9_007_199_254_740_992_u64})),
        ("{v|contains|all: [a]}", v("bab"), v("b")),
        (r"{v|re: 'a\<b\\\>'}", v(r"a<b\>"), v("a b")),
        ("{v|re: ['(?i)a(?-i:B)', '(?i)x']}", v("AB"), v("Ab")),
        ("{v|cidr: 192.0.2.1}", v("192.0.2.1"), v("192.0.2.2")),
        ("{v|hour|gte: 18}", v("2026-03-01T18:00:00Z"), v("2026-03-01T17:59:00Z")),
        ("{v|fieldref: w}", json!({"v": "b", "w": "B"}), v("b")),
    ] {
        assert!(matches(selection, matching.clone()), "{selection} misses {matching}");
        assert!(!matches(selection, other.clone()), "{selection} matches {other}");
    }
}

#[test]
fn selectors_have_any_number_of_wildcards_and_skip_hidden_names() {
    let selections = "a_x_1: {method: Sign}\n  b_x_1: {outcome: allow}\n  _x_1: {method: Verify}";
    for (condition, expected) in [
        ("all of *_x_*", 1),
        ("all of *1", 1),
        ("all of them", 1),
        ("2 of *", 1),
        ("1 of _*", 0),
        ("not 1 of a*x*1", 0),
    ] {
        let text = format!("title: Test\ndetection:\n  {selections}\n  condition: {condition}");
        assert_eq!(run(&text, &[(0, "Sign")]).len(), expected, "{condition}");
    }
}

#[test]
fn values_that_no_event_has_are_refused() {
    let check = |selection: &str| {
        validate(&"test".parse().unwrap(), &format!("title: T\ndetection:\n  a: {selection}\n  condition: a\n"))
    };
    for selection in [
        "{eventName: StopLogging}",
        "{api.operation: Decrypt}",
        "{api.operation: IssuerService.DeleteIssuer}",
        "{api.operation|startswith: Kms}",
        "{method: [Decrypt, Encrpyt]}",
        "{method|neq: Encrpyt}",
        "{outcome: denied}",
        "{status_code: ''}",
        "{kind: authentication}",
        "{address: 10.0.0.0/8}",
        "{subject: alice}",
        "{subject: unauthenticated}",
        "{unmapped.detail.context.tenant: a}",
    ] {
        assert_eq!(check(selection).map(drop).map_err(|error| error.line), Err(3), "{selection}");
    }
    for selection in [
        "{api.operation: cryptoservice.decrypt, outcome: deny, status_code: PERMISSION_DENIED}",
        "{kind: traffic, status: Success, address|cidr: 10.0.0.0/8, src_endpoint.ip: null}",
        "{subject: [operators/a, local-admin, unknown, 192.0.2.1], actor.user.uid: unauthenticated}",
        "{method|re: '^Batch', count|gt: 9, induced: alias, unmapped.detail.new_peer_unseal: on, time|hour|lt: 6}",
        "{method|fieldref: unmapped.detail.denied_action, status_code|neq: NOT_FOUND}",
    ] {
        assert_eq!(check(selection).map(drop), Ok(()), "{selection}");
    }
}

#[test]
fn counts_use_a_sliding_window_in_any_arrival_order() {
    let text = correlation("event_count", "sign", "subject", "  condition: {gt: 2}");
    let signs = |seconds: &[u64]| run(&text, &seconds.iter().map(|second| (*second, "Sign")).collect::<Vec<_>>());
    assert_eq!(signs(&[0, 40, 80, 120]), []);
    assert_eq!(signs(&[100, 0, 50]), []);
    assert_eq!(signs(&[9_000_000, 1, 2, 3]).len(), 1);
    let summary = format!("{WEB} had 3 matching events in 50s, and \"Test\" reports 3 or more in 1m.");
    assert_eq!(signs(&[70, 50, 20])[0].summary, summary);

    let sum = correlation("value_sum", "sign", "subject", "  condition: {gte: 8, field: count}");
    assert_eq!([run(&sum, &[(0, "Sign")]).len(), run(&sum, &[(0, "Sign"), (0, "Sign")]).len()], [0, 1]);
}

#[test]
fn summary_of_traffic_counts_with_its_share_of_the_window() {
    let text = correlation("value_sum", "sign", "subject", "  condition: {gte: 100, field: count}");
    let text = text.replace("method: Sign", "method: HttpRequest");
    let matches = |count: u64| {
        let details = json!({"peer": WEB, "count": count, "start_ms": at(0).0});
        let summary = record(600, "agents/a", "MeshService.HttpRequest", "namespaces/pay/services/api", "", details);
        alerts(config(&text), [summary]).iter().any(|alert| alert.title == "Test")
    };
    assert_eq!([matches(900), matches(1_100)], [false, true]);
}

#[test]
fn temporal_correlations_need_all_rules() {
    let any_order = correlation("temporal", "sign, verify", "subject", "");
    let ordered = correlation("temporal_ordered", "sign, verify", "subject", "");
    for (calls, expected) in [
        ([(0, "Sign"), (5, "Verify")], [1, 1]),
        ([(5, "Verify"), (0, "Sign")], [1, 1]),
        ([(0, "Verify"), (5, "Sign")], [1, 0]),
        ([(0, "Sign"), (5, "Sign")], [0, 0]),
        ([(0, "Sign"), (65, "Verify")], [0, 0]),
    ] {
        assert_eq!([run(&any_order, &calls).len(), run(&ordered, &calls).len()], expected, "{calls:?}");
    }
}

#[test]
fn dry_runs_and_retries_match_no_rule() {
    let text = "title: Test\ndetection:\n  a: {method: RotateKey}\n  condition: a";
    let matches = |details| alerts(config(text), [record(0, WEB, "KeyService.RotateKey", "", "", details)]).len();
    assert_eq!([json!({}), json!({"validate_only": 1}), json!({"repeats_entry": 7})].map(matches), [1, 0, 0]);
}

#[test]
fn correlation_across_subjects_blames_none_of_them() {
    let text = correlation("value_count", "sign", "target", "  condition: {gte: 2, field: subject}");
    let found = alerts(config(&text), [call(0, WEB, "Sign"), call(1, "operators/eve", "Sign")]);
    assert!(matches!(found.as_slice(), [alert] if alert.subject == "target=namespaces/pay/keys/a"));
}

#[test]
fn call_that_does_not_match_does_not_hide_a_later_one() {
    let sign = |second, reason, method: &str| {
        record(second, WEB, "CryptoService.Sign", "namespaces/pay/keys/a", reason, json!({"label": method}))
    };
    for (selection, first, second) in [
        ("{method: Sign, unmapped.detail.label: Sign}", sign(0, "", "other"), sign(1, "", "Sign")),
        ("{method|fieldref: unmapped.detail.label}", sign(0, "", "other"), sign(1, "", "Sign")),
        ("{method: Sign, outcome: deny}", sign(0, "", ""), sign(1, "PERMISSION_DENIED", "")),
        ("{method: Sign, outcome: allow}", sign(0, "PERMISSION_DENIED", ""), sign(1, "", "")),
        ("{method|neq: Verify}", call(0, WEB, "Verify"), sign(1, "", "")),
    ] {
        let text =
            format!("title: Test\nlogsource: {{product: chancery}}\ndetection:\n  a: {selection}\n  condition: a");
        let found = alerts(config(&text), [first, second]);
        assert!(matches!(found.as_slice(), [alert] if alert.last_event == at(1)), "{selection}: {found:?}");
    }
}

#[test]
fn changing_a_rule_resets_its_counts() {
    let text = correlation("event_count", "sign", "subject", "  condition: {gte: 2}");
    for (second_text, expected) in [(text.clone(), 1), (text.replace("Test", "Changed"), 0)] {
        let mut detector = Detector::default();
        let mut found = Vec::new();
        for text in [&text, &second_text] {
            detector.configure(config(text));
            detector.observe(&call(0, WEB, "Sign"), &mut found);
        }
        assert_eq!(found.len(), expected);
    }
}

#[test]
fn every_value_counts_as_a_comparison() {
    let values = Vec::from_iter((0..2_000).map(|n| format!("k{n}"))).join(",");
    let is_valid = |uses| {
        let condition = vec!["a"; uses].join(" or ");
        let detection = format!("detection:\n  a:\n    target: [{values}]\n  condition: {condition}");
        let text = format!("title: T\nlogsource:\n  product: chancery\n{detection}");
        validate(&"test".parse().unwrap(), &text).is_ok()
    };
    assert_eq!([is_valid(5), is_valid(6)], [true, false]);
}
