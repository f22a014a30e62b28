//! Checks how roles, cluster policies and namespace policies combine.

#![expect(clippy::expect_used, reason = "test helpers may panic")]

use std::collections::BTreeSet;
use std::sync::Arc;

use policy::{Authorizer, Context, Decision, Document, PolicySet, Request, Resource, Settings, roles, roles_on};
use types::{
    Action, Binding, Labels, Millis, NamespaceName, Posture, PostureReport, Principal, Role, Scope, SpiffeId, Time,
    TrustDomain,
};

const PERMIT_ALL: &str = "permit (principal, action, resource);";
const FORBID_ALL: &str = "forbid (principal, action, resource);";

fn namespace(name: &str) -> NamespaceName {
    name.parse().expect("valid name")
}

fn compile(parent: Option<&str>, text: &str) -> Arc<PolicySet> {
    let document = Document { name: "p".parse().expect("valid name"), text: text.to_owned() };
    Arc::new(PolicySet::compile(parent.map(namespace).as_ref(), &[document]))
}

/// Returns an authorizer with one cluster policy and one policy of the namespace `pay`.
fn authorizer(cluster: &str, pay: &str) -> Authorizer {
    Authorizer::new(compile(None, cluster), Some(compile(Some("pay"), pay)))
}

fn key(parent: &str) -> Resource {
    let name = "cards".parse().expect("valid name");
    let labels = Labels::new([("env", "prod")]).expect("valid labels");
    Resource::Key { namespace: namespace(parent), name, labels, algorithm: "aes-256-gcm".to_owned() }
}

fn request(principal: &str, roles: &[Role], action: Action, resource: Resource) -> Request {
    let principal = Principal::parse(principal).expect("valid principal");
    let roles = roles.iter().copied().collect();
    Request { principal, groups: BTreeSet::new(), roles, action, resource, context: Context::default() }
}

#[track_caller]
fn check(authorizer: &Authorizer, request: &Request, expected: &str) {
    let decision = authorizer.decide(request);
    assert_eq!(decision, authorizer.decide_uncached(request));
    assert!(decision.to_string().starts_with(expected), "{decision}");
}

#[test]
fn first_statement_decides_and_forbid_wins() {
    let user = request("operators/alice", &[Role::KeyUser], Action::BatchDecrypt, key("pay"));
    let other = Request { roles: BTreeSet::new(), ..user.clone() };
    check(&authorizer(PERMIT_ALL, PERMIT_ALL), &user, "permitted by roles/key-user");
    check(&authorizer(PERMIT_ALL, PERMIT_ALL), &other, "permitted by namespaces/pay/policies/p#1");
    check(&authorizer("", ""), &other, "no role or policy permits it");
    let forbidding = authorizer(r#"@id("no") forbid (principal, action == Action::"Decrypt", resource);"#, "");
    assert_eq!(forbidding.decide(&user), Decision::Forbid { policy: "policies/p#no".into(), would_permit: true });
    assert_eq!(forbidding.decide(&other), Decision::Forbid { policy: "policies/p#no".into(), would_permit: false });
}

#[test]
fn evaluation_error_denies() {
    let admin = request("operators/root", &[Role::Admin], Action::Encrypt, key("pay"));
    for effect in ["permit", "forbid"] {
        let text = format!("{effect} (principal, action, resource) when {{ 9223372036854775807 + 1 > 0 }};");
        check(&authorizer(&text, ""), &admin, "policies/p#1 could not be evaluated: an integer overflowed");
    }
}

#[test]
fn namespace_policy_stays_in_its_namespace() {
    let outside = [
        (Action::Decrypt, key("web")),
        (Action::GrantRole, Resource::Cluster),
        (Action::UpdateNamespace, Resource::Namespace(namespace("pay"))),
        (Action::DestroyNamespace, Resource::Namespace(namespace("pay"))),
    ];
    for (action, resource) in outside {
        check(&authorizer("", PERMIT_ALL), &request("operators/eve", &[], action, resource.clone()), "no role");
        let admin = request("operators/root", &[Role::Admin], action, resource);
        check(&authorizer("", FORBID_ALL), &admin, "permitted by roles/admin");
        check(&authorizer("", "not Cedar"), &admin, "permitted by roles/admin");
    }
    let inside = request("operators/root", &[Role::Admin], Action::Decrypt, key("pay"));
    check(&authorizer("", FORBID_ALL), &inside, "forbidden by namespaces/pay/policies/p#1");
    check(&authorizer("", "not Cedar"), &inside, "namespaces/pay/policies/p could not be evaluated");
    check(&authorizer("not Cedar", ""), &inside, "policies/p could not be evaluated");
}

#[test]
fn namespace_policy_cannot_stop_an_admin_from_removing_access() {
    let pay = || Resource::Namespace(namespace("pay"));
    for (action, resource, role) in [
        (Action::RevokeRole, pay(), Role::PolicyAdmin),
        (Action::QuarantineIdentity, pay(), Role::EntryAdmin),
        (Action::DisableKey, key("pay"), Role::KeyAdmin),
        (Action::SearchRecords, pay(), Role::Auditor),
        (Action::ListKeys, pay(), Role::KeyAdmin),
    ] {
        let admin = request("users/corp/ann", &[Role::Admin], action, resource.clone());
        check(&authorizer("", FORBID_ALL), &admin, "permitted by roles/admin");
        check(&authorizer(FORBID_ALL, ""), &admin, "forbidden by policies/p#1");
        check(&authorizer("", FORBID_ALL), &request("operators/eve", &[role], action, resource), "forbidden");
    }
}

#[test]
fn policies_can_only_forbid_agents() {
    let name = "api".parse().expect("valid name");
    let entry = Resource::Entry { namespace: namespace("pay"), name, labels: Labels::default() };
    let deliverer = request("agents/edge", &[Role::Deliverer], Action::IssueSvid, entry.clone());
    check(&authorizer("", ""), &deliverer, "permitted by roles/deliverer");
    check(&authorizer("", FORBID_ALL), &deliverer, "forbidden");
    let permissive = authorizer(PERMIT_ALL, PERMIT_ALL);
    check(&permissive, &request("agents/edge", &[], Action::IssueSvid, entry.clone()), "no role");
    check(&permissive, &request("agents/edge", &[Role::KeyUser], Action::Decrypt, key("pay")), "no role");
    check(&permissive, &request("operators/eve", &[], Action::IssueSvid, entry), "no role");
}

#[test]
fn foreign_workload_is_in_no_namespace() {
    let authorizer = authorizer("", r#"permit (principal in Namespace::"pay", action, resource);"#)
        .with_trust_domain(TrustDomain::parse("td").expect("valid trust domain"));
    let service =
        Resource::Service(SpiffeId::parse("spiffe://td/ns/pay/db").expect("valid SPIFFE ID"), Some(namespace("pay")));
    check(&authorizer, &request("spiffe://td/ns/pay/api", &[], Action::TcpConnect, service.clone()), "permitted");
    check(&authorizer, &request("spiffe://other/ns/pay/api", &[], Action::TcpConnect, service), "no role");
}

#[test]
fn stored_statement_with_an_unknown_name_fails_closed() {
    let admin = request("users/corp/ann", &[Role::Admin], Action::Decrypt, key("pay"));
    let other = Request { roles: BTreeSet::new(), ..admin.clone() };
    for condition in [
        r#"action == Action::"SetIssuer""#,
        r#"action in [Action::"Set\u{49}ssuer"]"#,
        r#"action == Action::"BatchDecrypt""#,
        r#"principal in Role::"renamed""#,
        r#"principal == Renamed::"ann""#,
        "principal is Renamed",
        r#"principal has issuer && principal.issuer == "corp""#,
        r#"principal has "\u{69}ssuer""#,
        "context has user.issuer",
    ] {
        let forbid = format!("forbid (principal, action, resource) when {{ {condition} }};");
        check(&authorizer(&forbid, ""), &admin, "policies/p#1 could not be evaluated: the policy is invalid");
        let permit = authorizer(&format!("permit (principal, action, resource) unless {{ {condition} }};"), "");
        check(&permit, &other, "no role");
        check(&permit, &admin, "permitted by roles/admin");
    }
    for scope in [r#"principal, action == Action::"SetIssuer", resource"#, "principal is Renamed, action, resource"] {
        let tenant = authorizer("", &format!("forbid ({scope});"));
        check(&tenant, &admin, "namespaces/pay/policies/p#1 could not be evaluated");
        check(&tenant, &Request { resource: key("web"), ..admin.clone() }, "permitted by roles/admin");
    }
    let known = r#"@has("a") permit (principal is User, action in Action::"use-keys", resource)
        when { principal has "identity_provider" && principal.name != "issuer" && !(context has posture.os) };"#;
    check(&authorizer(known, ""), &other, "permitted by policies/p#1");
}

#[test]
fn missing_or_stale_posture_fails_a_requirement() {
    let text = "permit (principal, action, resource)
        when { context has posture && context.posture.kernel_major == 6 && context.posture.kernel_minor == 12 };";
    let authorizer = authorizer(text, "");
    let mut request = request("spiffe://td/ns/pay/api", &[], Action::Decrypt, key("pay"));
    check(&authorizer, &request, "no role");
    let posture = Posture { kernel_version: "6.12-rc1".to_owned(), ..Posture::default() };
    request.context.posture = Some(PostureReport { posture, reported_at: Time::EPOCH });
    request.context.now = Time::EPOCH.after(types::limits::POSTURE_AGE_MAX);
    check(&authorizer, &request, "permitted");
    request.context.now = request.context.now.after(Millis::from_secs(1));
    check(&authorizer, &request, "no role");
}

#[test]
fn label_scope_must_match_before_and_after_a_change() {
    let alice = Principal::parse("operators/alice").expect("valid principal");
    let holds = |grantee: &str, selector: &str, new_value: &str| {
        let principal = Principal::parse(grantee).expect("valid principal");
        let scope = Scope::parse(&format!("namespaces/pay/labels/{selector}")).expect("valid scope");
        let labels = Some(Labels::new([("env", new_value)]).expect("valid labels"));
        let binding = Binding { principal, role: Role::KeyAdmin, scope };
        !roles_on(&alice, [&binding], &key("pay"), &Settings { labels, ..Settings::default() }).is_empty()
    };
    assert!(holds("operators/alice", "env=prod", "prod"));
    assert!(holds("groups/sre", "env=prod", "prod"));
    assert!(!holds("operators/bob", "env=prod", "prod"));
    assert!(!holds("operators/alice", "env=prod", "dev"));
    assert!(!holds("operators/alice", "env=dev", "dev"));
}

#[test]
fn viewer_reads_everything_except_what_callers_did() {
    let auditor = roles::actions(Role::Auditor);
    let viewer = roles::actions(Role::Viewer);
    assert!(viewer.is_subset(&auditor));
    let withheld = "ListRecords TailRecords SearchRecords GetHead GetInclusionProof GetConsistencyProof ReadLeaves \
                    ListFindings GetFinding ListResponses ListSignals GetServiceGraph GetBudgetSuggestion \
                    GetBudgetUsage GenerateComplianceReport";
    let difference: BTreeSet<_> = auditor.difference(&viewer).map(|action| action.name()).collect();
    assert_eq!(difference, withheld.split(' ').collect(), "add a new read action to `viewer`, or to this list");
}

#[test]
fn role_actions_come_from_the_shipped_policies() {
    let expected = [Action::Decrypt, Action::AsymmetricDecrypt, Action::GetKey, Action::GetAlias];
    assert_eq!(roles::actions(Role::KeyDecrypter), BTreeSet::from(expected));
    let admin = roles::actions(Role::Admin);
    for role in Role::ALL.into_iter().filter(|role| *role != Role::Deliverer) {
        let actions = roles::actions(role);
        assert!(!actions.is_empty() && actions.is_subset(&admin), "{role}");
    }
}
