//! Checks the decision for every kind of caller and every action against a reviewed text file. Regenerate the file with
//! `UPDATE_EXPECT=1 make test CRATE=access/policy`, and review the diff before committing.

#![expect(clippy::expect_used, reason = "test helpers may panic")]

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::sync::Arc;

use policy::{Authorizer, Context, PolicySet, Request, Resource, Settings, roles, roles_on};
use types::{Action, Binding, Labels, NamespaceName, Principal, Role, Scope, SpiffeId};

const PREFACE: &str = "\
What each caller may do without custom policies. A letter is a resource on which the action is allowed: C the cluster,
N the namespace `pay`, and in it K the key `cards`, A an alias, E an entry, S a service. The key and entry are labeled
env=prod. After the columns come the fixed tables that list the action. BatchWriteEntries is authorized item by item.

";

const TABLES: [(&str, &[Action]); 11] = [
    ("any-authenticated", roles::ANY_AUTHENTICATED),
    ("node", roles::NODE),
    ("agent", roles::AGENT),
    ("provider", roles::IDENTITY_PROVIDER),
    ("acme-account", roles::ACME_ACCOUNT),
    ("certificate-holder", roles::CERTIFICATE_HOLDER),
    ("join-token", roles::JOIN_TOKEN),
    ("local-admin", roles::LOCAL_ADMIN),
    ("seal", roles::SEAL),
    ("break-glass", roles::BREAK_GLASS),
    ("suspended-approver", roles::SUSPENDED_APPROVER),
];

/// Returns each caller with its role binding, if it has one.
fn columns() -> Vec<(Principal, Option<Binding>)> {
    let mut columns = Vec::new();
    let mut add = |principal: &str, roles: &[Role], scope: &str| {
        let principal = Principal::parse(principal).expect("valid principal");
        let scope = Scope::parse(scope).expect("valid scope");
        if roles.is_empty() {
            columns.push((principal.clone(), None));
        }
        for &role in roles {
            columns
                .push((principal.clone(), Some(Binding { principal: principal.clone(), role, scope: scope.clone() })));
        }
    };
    add("operators/alice", &[], "cluster");
    add("operators/alice", &Role::ALL, "cluster");
    add("operators/alice", &Role::ALL, "namespaces/pay");
    add("operators/alice", &[Role::KeyUser, Role::PolicyAdmin], "namespaces/other");
    for scope in ["keys/cards", "keys/other", "labels/env=prod", "labels/env=dev"] {
        add("operators/alice", &[Role::Auditor], &format!("namespaces/pay/{scope}"));
    }
    for principal in ["users/corp/alice", "spiffe://td/ns/pay/api", "agents/edge"] {
        add(principal, &[], "cluster");
        add(principal, &[Role::Admin], "cluster");
        add(principal, &[Role::KeyUser, Role::Deliverer], "namespaces/pay");
    }
    add("agents/edge", &[Role::Deliverer], "namespaces/other");
    for principal in
        ["nodes/1", "identityProviders/corp", "groups/sre", "local-admin", "join-token", "unauthenticated", "seal"]
    {
        add(principal, &[Role::Auditor], "cluster");
    }
    columns
}

fn resources() -> [(char, Resource); 6] {
    let pay = || NamespaceName::parse("pay").expect("valid name");
    let labels = || Labels::new([("env", "prod")]).expect("valid labels");
    let name = "cards".parse().expect("valid name");
    [
        ('C', Resource::Cluster),
        ('N', Resource::Namespace(pay())),
        ('K', Resource::Key { namespace: pay(), name, labels: labels(), algorithm: "aes-256-gcm".to_owned() }),
        ('A', Resource::Alias(pay(), "current".parse().expect("valid name"))),
        ('E', Resource::Entry { namespace: pay(), name: "api".parse().expect("valid name"), labels: labels() }),
        (
            'S',
            Resource::Service(SpiffeId::parse("spiffe://td/ns/pay/api").expect("valid SPIFFE ID"), "pay".parse().ok()),
        ),
    ]
}

#[test]
fn authorization_matrix_matches_reviewed_file() {
    let authorizer = Authorizer::new(Arc::new(PolicySet::compile(None, &[])), None);
    let columns = columns();
    let resources = resources();
    let mut table = PREFACE.to_owned();
    for (number, (principal, binding)) in columns.iter().enumerate() {
        let role = binding.as_ref().map(|binding| format!("{} in {}", binding.role, binding.scope));
        writeln!(table, "{:>2} {principal}, {}", number + 1, role.as_deref().unwrap_or("no role")).expect("writes");
    }
    write!(table, "\n{:50}", "").expect("writes");
    for number in 1..=columns.len() {
        write!(table, "{number:>3}").expect("writes");
    }
    table.push('\n');
    for &action in Action::ALL {
        write!(table, "{:50}", action.as_str()).expect("writes");
        for (principal, binding) in &columns {
            let mut cell = String::new();
            for (letter, resource) in &resources {
                let request = Request {
                    principal: principal.clone(),
                    groups: BTreeSet::new(),
                    roles: roles_on(principal, binding.as_ref(), resource, &Settings::default()),
                    action,
                    resource: resource.clone(),
                    context: Context::default(),
                };
                cell.extend(authorizer.decide(&request).is_allowed().then_some(*letter));
            }
            write!(table, "{:>3}", if cell.is_empty() { "." } else { cell.as_str() }).expect("writes");
        }
        for (name, _) in TABLES.iter().filter(|(_, actions)| actions.contains(&action)) {
            write!(table, " {name}").expect("writes");
        }
        table.push('\n');
    }
    expect_test::expect_file!["../authz-matrix.txt"].assert_eq(&table);
}
