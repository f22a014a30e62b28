//! Fuzz target for the Cedar policies that tenants write.

use std::collections::BTreeSet;
use std::sync::Arc;

use ::policy::{Authorizer, Context, Decision, Document, PolicySet, Request, Resource, validate};
use ::types::{Action, Labels, NamespaceName, Principal};

use super::{text, text_seeds};
use crate::Target;

/// A namespace's policy. Sliced decisions must equal plain Cedar's, and must not reach another namespace.
pub(super) const DOCUMENT: Target = Target::new("policy-document", check_document, || {
    text_seeds(&[
        r#"@id("a") forbid (principal is User, action in [Action::"Decrypt"], resource) unless { context["mfa"] };"#,
        "permit (principal, action, resource == Key::\"pay/k\") // ;\nwhen { resource.hasTag(\"env\") };",
    ])
})
.tokens(&[
    b"permit (principal, action, resource)",
    b"when {",
    b"};",
    b"context",
    b".encryption_context",
    b".now",
    b".getTag(\"env\")",
    b" has ",
    b" like ",
    b" is User in ",
    b"Namespace::\"web\"",
    b"if true then ",
    b" else ",
    b"&&",
    b"\\u{2a}",
    b"//",
])
.spare_bytes(64 << 20);

fn check_document(input: &[u8]) {
    let Some(text) = text(input) else { return };
    let pay = NamespaceName::parse("pay").unwrap();
    let documents = [Document { name: "p".parse().unwrap(), text: text.to_owned() }];
    let validation = validate(Some(&pay), &documents);
    assert_ne!(validation, Err(Vec::new()));
    let policies = Arc::new(PolicySet::compile(Some(&pay), &documents));
    let authorizer = Authorizer::new(Arc::new(PolicySet::compile(None, &[])), Some(policies));
    for (namespace, mfa) in [("pay", false), ("pay", true), ("web", true)] {
        let request = Request {
            principal: Principal::parse("users/corp/alice").unwrap(),
            groups: BTreeSet::new(),
            roles: BTreeSet::new(),
            action: Action::Decrypt,
            resource: Resource::Key {
                namespace: namespace.parse().unwrap(),
                name: "k".parse().unwrap(),
                labels: Labels::new([("env", "prod")]).unwrap(),
                algorithm: "aes-256-gcm".to_owned(),
            },
            context: Context { mfa, ..Context::default() },
        };
        let decision = authorizer.decide(&request);
        assert_eq!(decision, authorizer.decide_uncached(&request));
        let has_failed = decision.to_string().contains("the policy is invalid");
        assert!(validation.is_err() || !has_failed, "accepted a policy that denies every request");
        assert!(namespace == "pay" || decision == Decision::NoPermit);
    }
}
