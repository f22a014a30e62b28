//! Checks the edges of what a statement matches, of what a scope covers, and of the limits on a set of policies.

#![expect(clippy::expect_used, reason = "test helpers may panic")]

use std::collections::BTreeSet;
use std::sync::Arc;

use policy::limits::{POLICY_BYTES_MAX, POLICY_SET_BYTES_MAX, POLICY_STATEMENTS_MAX};
use policy::{Authorizer, Context, Decision, Document, PolicySet, Request, Resource, Settings, roles_on, validate};
use types::{Action, Binding, Labels, NamespaceName, Principal, Role, Scope};

const FORBID_ENCRYPT: &str = r#"forbid (principal, action == Action::"Encrypt", resource)"#;

fn pay() -> NamespaceName {
    "pay".parse().expect("valid name")
}

fn document(name: &str, text: &str) -> Document {
    Document { name: name.parse().expect("valid name"), text: text.to_owned() }
}

/// Returns an authorizer with one cluster policy and one policy of the namespace `pay`.
fn authorizer(of_cluster: &str, of_pay: &str) -> Authorizer {
    let compile =
        |namespace: Option<&NamespaceName>, text: &str| Arc::new(PolicySet::compile(namespace, &[document("p", text)]));
    Authorizer::new(compile(None, of_cluster), Some(compile(Some(&pay()), of_pay)))
}

fn key(namespace: &str, name: &str) -> Resource {
    Resource::Key {
        namespace: namespace.parse().expect("valid name"),
        name: name.parse().expect("valid name"),
        labels: Labels::new([("env", "prod")]).expect("valid labels"),
        algorithm: "aes-256-gcm".to_owned(),
    }
}

/// Returns a request of an operator without roles.
fn request(action: Action, resource: Resource) -> Request {
    let principal = Principal::parse("operators/alice").expect("valid principal");
    Request {
        principal,
        groups: BTreeSet::new(),
        roles: BTreeSet::new(),
        action,
        resource,
        context: Context::default(),
    }
}

/// Returns the first error in these policies.
fn first_error(documents: &[Document]) -> Option<String> {
    validate(None, documents).err()?.first().map(ToString::to_string)
}

#[test]
fn wildcard_or_template_cannot_avoid_a_statement_about_a_name() {
    let names_db = r#"{ context.settings.names.contains("db.example.org") }"#;
    let scope = r#"(principal, action == Action::"CreateEntry", resource)"#;
    for text in
        [format!("permit {scope}; forbid {scope} when {names_db};"), format!("permit {scope} unless {names_db};")]
    {
        let authorizer = authorizer(&text, "");
        for (name, expected) in [
            ("db.example.org", false),
            ("*.example.org", false),
            ("{host}.example.org", false),
            ("d{rest}.org", false),
            ("web.example.org", true),
            ("*.org", true),
            ("*.db.example.org", true),
            ("{host}.example.com", true),
            ("db{suffix}.example.org", true),
        ] {
            let entry = Resource::Entry {
                namespace: pay(),
                name: "api".parse().expect("valid name"),
                labels: Labels::default(),
            };
            let mut request = request(Action::CreateEntry, entry);
            request.context.settings.names.insert(name.to_owned());
            assert_eq!(authorizer.decide(&request).is_allowed(), expected, "{name} with {text}");
        }
    }
}

#[test]
fn wildcard_does_not_gain_the_permit_of_a_name_that_it_covers() {
    let text = r#"permit (principal, action == Action::"CreateEntry", resource)
        when { context.settings.names.contains("db.example.org") };"#;
    let entry =
        Resource::Entry { namespace: pay(), name: "api".parse().expect("valid name"), labels: Labels::default() };
    for (name, expected) in [("db.example.org", true), ("*.example.org", false)] {
        let mut request = request(Action::CreateEntry, entry.clone());
        request.context.settings.names.insert(name.to_owned());
        assert_eq!(authorizer(text, "").decide(&request).is_allowed(), expected, "{name}");
    }
}

#[test]
fn scope_covers_only_its_own_namespace_and_key() {
    let principal = Principal::parse("operators/alice").expect("valid principal");
    let resources = [key("pay", "cards"), key("pay", "other"), key("ops", "cards"), Resource::Namespace(pay())];
    for (scope, expected) in [
        ("cluster", [true, true, true, true]),
        ("namespaces/pay", [true, true, false, true]),
        ("namespaces/pay/keys/cards", [true, false, false, false]),
        ("namespaces/pay/labels/env=prod", [true, true, false, false]),
        ("namespaces/pay/labels/env=dev", [false, false, false, false]),
    ] {
        let binding = Binding {
            principal: principal.clone(),
            role: Role::KeyUser,
            scope: Scope::parse(scope).expect("valid scope"),
        };
        let is_covered =
            |resource: &Resource| !roles_on(&principal, [&binding], resource, &Settings::default()).is_empty();
        assert_eq!(resources.each_ref().map(is_covered), expected, "{scope}");
    }
}

#[test]
fn decision_names_the_statement_that_decided() {
    let encrypt = request(Action::Encrypt, key("pay", "cards"));
    let decide = |text: &str| authorizer(text, "").decide(&encrypt);
    assert_eq!(decide(r#"@id("yes") permit (principal, action, resource);"#).policy(), Some("policies/p#yes"));
    assert_eq!(decide(r#"@id("no") forbid (principal, action, resource);"#).policy(), Some("policies/p#no"));
    assert_eq!(Decision::NoPermit.policy(), None);
}

#[test]
fn only_conditions_in_the_namespaces_policies_count_as_its_work() {
    let conditional = format!("{FORBID_ENCRYPT} when {{ context.mfa }};");
    let work = |of_cluster: &str, of_pay: &str| {
        authorizer(of_cluster, of_pay).namespace_work(&request(Action::Encrypt, key("pay", "cards")))
    };
    assert_eq!((work(&conditional, ""), work("", &format!("{FORBID_ENCRYPT};"))), (0, 0));
    let one = work("", &conditional);
    assert!(one > 0);
    assert_eq!(work(&conditional, &conditional.repeat(2)), 2 * one);
}

#[test]
fn limits_apply_to_all_policies_together() {
    let largest = |number: usize| document(&format!("p{number}"), &" ".repeat(POLICY_BYTES_MAX));
    let mut documents: Vec<Document> = (0..POLICY_SET_BYTES_MAX / POLICY_BYTES_MAX).map(largest).collect();
    assert_eq!(first_error(&documents), None);
    documents.push(document("last", "  "));
    assert!(first_error(&documents).is_some_and(|error| error.contains("together") && error.contains("bytes")));

    // The statements are counted before they are parsed.
    let documents = [document("a", &";".repeat(POLICY_STATEMENTS_MAX)), document("b", ";")];
    let error = first_error(&documents).expect("is rejected");
    assert!(error.starts_with("b:1:1:") && error.contains("statements"), "{error}");
}

#[test]
fn statement_id_has_only_name_characters() {
    for (id, expected) in [("a-B_1.c", true), ("", false), ("a#b", false), ("a".repeat(200).as_str(), false)] {
        let error = first_error(&[document("p", &format!("@id(\"{id}\") {FORBID_ENCRYPT};"))]);
        assert_eq!(error.is_none(), expected, "`{id}`: {error:?}");
    }
}

#[test]
fn escaped_quote_does_not_end_a_string() {
    // If it did, the semicolon would end the statement.
    let text = format!(r#"@note("a\"; b\\") {FORBID_ENCRYPT}; @id("second") permit (principal, action, resource);"#);
    let authorizer = authorizer(&text, "");
    let decide = |action| authorizer.decide(&request(action, key("pay", "cards")));
    assert_eq!(decide(Action::Encrypt), Decision::Forbid { policy: "policies/p#1".into(), would_permit: true });
    assert_eq!(decide(Action::Decrypt), Decision::Permit("policies/p#second".into()));
}
