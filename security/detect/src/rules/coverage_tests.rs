//! Compares `rules/coverage.txt` with the actions and the rules, so that no new action skips the decision.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};
use types::Action;
use types::action::ActionKind;

use crate::Config;
use crate::testing::{WEB, alerts, record};

const SCHEMA: &str = concat!(
    include_str!("../../../../access/service/actions.toml"),
    include_str!("../../../../audit/service/actions.toml"),
    include_str!("../../../../ca/service/actions.toml"),
    include_str!("../../../../kms/service/actions.toml"),
    include_str!("../../../../security/service/actions.toml"),
    include_str!("../../../../server/cluster/actions.toml"),
);

struct Row {
    action: String,
    /// `None` if the row has a reason instead.
    rule: Option<&'static str>,
    details: Map<String, Value>,
}

fn rows() -> Vec<Row> {
    let mut rows = Vec::new();
    let mut rule = None;
    for line in include_str!("../../rules/coverage.txt").lines().filter(|line| !line.starts_with('#')) {
        let mut words = line.split_whitespace();
        let Some(first) = words.next() else { continue };
        if !line.starts_with(' ') {
            rule = (first != "none:").then_some(first);
            assert_eq!(rule.is_none(), words.next().is_some(), "`{line}` must be a rule, or `none:` and a reason");
            continue;
        }
        let value = |text: &str| text.parse::<u64>().map_or_else(|_| Value::from(text), Value::from);
        let pairs = words.map(|word| word.split_once('=').unwrap());
        let details: Map<_, _> = pairs.map(|(name, text)| (name.to_owned(), value(text))).collect();
        let (service, methods) = first.split_once('.').unwrap();
        for method in methods.trim_matches(['{', '}']).split(',') {
            rows.push(Row { action: format!("{service}.{method}"), rule, details: details.clone() });
        }
    }
    rows
}

/// Returns the actions that have no RPC.
fn internal_actions() -> BTreeSet<String> {
    let mut actions = BTreeSet::new();
    let mut service = "";
    for line in SCHEMA.lines() {
        match line.split_once(" = ") {
            Some((method, fields)) if fields.contains("rpc = false") => actions.extend([format!("{service}.{method}")]),
            None if line.starts_with('[') => service = line.trim_matches(['[', ']']),
            _ => {}
        }
    }
    actions
}

#[test]
fn every_change_has_a_rule_or_a_reason() {
    let mut listed = BTreeSet::new();
    for row in rows() {
        assert!(listed.insert(row.action.clone()), "{} has two rows", row.action);
    }
    let internal = internal_actions();
    let uses_key = |action: Action| {
        let services = ["CryptoService.", "KmipService.", "MaskingService.", "SubjectService."];
        action.kind() == ActionKind::Use && services.iter().any(|service| action.as_str().starts_with(service))
    };
    let mut missing = Vec::new();
    for action in Action::ALL.iter().filter(|action| action.kind() != ActionKind::Read && !uses_key(**action)) {
        if !internal.contains(action.as_str()) && !listed.remove(action.as_str()) {
            missing.push(action.as_str());
        }
    }
    assert!(missing.is_empty(), "add {missing:?} to security/detect/rules/coverage.txt, with a rule or a reason");
    assert!(listed.is_empty(), "rows that are not needed: {listed:?}");
}

#[test]
fn each_action_is_reported_by_its_rule_and_no_other() {
    for row in rows() {
        let actions = [Some(row.action.as_str()), row.details.get("then").and_then(Value::as_str)];
        // Some rules count resources.
        let calls = (0..30).flat_map(|n| actions.into_iter().flatten().map(move |action| (n, action)));
        let events = calls.map(|(n, action)| {
            record(n, "operators/eve", action, &format!("namespaces/pay/keys/k{n}"), "", row.details.clone().into())
        });
        let uses = (0..30)
            .map(|n| record(0, WEB, "CryptoService.Encrypt", &format!("namespaces/pay/keys/k{n}"), "", json!({})));
        let found = alerts(Config::default(), uses.chain(events));
        let rules: BTreeSet<&str> = found.iter().map(|alert| alert.rule.as_str()).collect();
        assert_eq!(rules, row.rule.into_iter().collect(), "{}", row.action);
    }
}
