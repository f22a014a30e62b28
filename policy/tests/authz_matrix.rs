//! Checks the decision for every kind of caller and every action against a reviewed text file. Regenerate the file with
//! `UPDATE_EXPECT=1 cargo test -p policy`, and review the diff before committing.

#![expect(clippy::expect_used, reason = "test helpers may panic")]

use std::fmt::Write as _;

use policy::{AccessRequest, PrincipalAttributes, Resource, authorize};
use types::{Action, AgentName, Binding, NamespaceName, NodeId, OperatorName, Principal, Role, Scope, SpiffeId};

struct Column {
    title: String,
    principal: Principal,
    bindings: Vec<Binding>,
    /// Whether the resource's agent or node is the caller.
    is_owner: bool,
}

fn ns(name: &str) -> NamespaceName {
    NamespaceName::parse(name).expect("valid name")
}

fn agent(name: &str) -> AgentName {
    AgentName::parse(name).expect("valid name")
}

fn columns() -> Vec<Column> {
    let operator = Principal::Operator(OperatorName::parse("alice").expect("valid name"));
    let workload = Principal::Workload(SpiffeId::parse("spiffe://td/ns/pay/api").expect("valid SPIFFE ID"));
    let with_role = |title: String, principal: &Principal, role, scope| Column {
        title,
        principal: principal.clone(),
        bindings: vec![Binding { principal: principal.clone(), role, scope }],
        is_owner: true,
    };
    let without_role = |title: &str, principal: &Principal, is_owner| Column {
        title: title.to_owned(),
        principal: principal.clone(),
        bindings: Vec::new(),
        is_owner,
    };
    let mut columns = vec![without_role("operator without a role", &operator, true)];
    for role in Role::ALL {
        columns.push(with_role(format!("operator, {role}, cluster"), &operator, role, Scope::Cluster));
    }
    for role in Role::ALL {
        columns.push(with_role(
            format!("operator, {role}, this namespace"),
            &operator,
            role,
            Scope::Namespace(ns("pay")),
        ));
    }
    for role in Role::ALL {
        columns.push(with_role(
            format!("operator, {role}, another namespace"),
            &operator,
            role,
            Scope::Namespace(ns("other")),
        ));
    }
    columns.push(without_role("workload without a role", &workload, true));
    for role in [Role::Admin, Role::KeyUser, Role::KeyEncrypter] {
        let scope = if role == Role::Admin { Scope::Cluster } else { Scope::Namespace(ns("pay")) };
        columns.push(with_role(format!("workload, {role}, {scope}"), &workload, role, scope));
    }
    for (ownership, is_owner) in [("its own", true), ("another's", false)] {
        columns.push(without_role(&format!("agent, {ownership}"), &Principal::Agent(agent("edge")), is_owner));
        columns.push(without_role(&format!("node, {ownership}"), &Principal::Node(NodeId(1)), is_owner));
    }
    let edge = Principal::Agent(agent("edge"));
    for (is_owner, ownership, namespace) in
        [(true, "its own", "pay"), (true, "its own", "other"), (false, "another's", "pay")]
    {
        let title = format!("agent, deliverer, namespaces/{namespace}, {ownership}");
        let scope = Scope::Namespace(ns(namespace));
        columns.push(Column { is_owner, ..with_role(title, &edge, Role::Deliverer, scope) });
    }
    columns.push(without_role("local admin", &Principal::LocalAdmin, true));
    columns.push(without_role("join token", &Principal::JoinToken, true));
    columns.push(without_role("nobody", &Principal::Unauthenticated, true));
    columns.push(without_role("seal", &Principal::Seal, true));
    columns
}

/// Returns whether the action is tested in the namespace `pay`. Other actions are tested at cluster level.
fn is_namespaced(action: Action) -> bool {
    let service = action.as_str().split('.').next().unwrap_or_default();
    matches!(service, "KeyService" | "CryptoService" | "EntryService" | "SvidService")
        || matches!(action, Action::GetNamespace | Action::UpdateNamespace)
}

#[test]
fn authorization_matrix_matches_reviewed_file() {
    let columns = columns();
    let mut table = String::from(
        "What each caller may do. A allowed · d denied, and told so · . denied in the words of \"not found\"\n\
         Key, crypto, entry and SVID calls are made in namespace `pay`; \"its own\" and \"another's\" are the entry's parent\n\
         agent and the node concerned.\n\n",
    );
    for (number, column) in columns.iter().enumerate() {
        writeln!(table, "{:>2} {}", number + 1, column.title).expect("writes");
    }
    write!(table, "\n{:40}", "").expect("writes");
    for number in 1..=columns.len() {
        write!(table, "{number:>3}").expect("writes");
    }
    table.push('\n');
    let (pay, edge, elsewhere) = (ns("pay"), agent("edge"), agent("elsewhere"));
    for action in Action::ALL {
        write!(table, "{:40}", action.as_str()).expect("writes");
        for Column { principal, bindings, is_owner, .. } in &columns {
            let resource = Resource {
                namespace: is_namespaced(*action).then_some(&pay),
                agent: Some(if *is_owner { &edge } else { &elsewhere }),
                node: Some(NodeId(if *is_owner { 1 } else { 2 })),
            };
            let bindings: Vec<&Binding> = bindings.iter().collect();
            let attributes = PrincipalAttributes { bindings: &bindings };
            let decision = authorize(&AccessRequest { principal, action: *action, resource, attributes });
            let symbol = match (decision.is_allowed(), decision.visible) {
                (true, _) => 'A',
                (false, true) => 'd',
                (false, false) => '.',
            };
            write!(table, "{symbol:>3}").expect("writes");
        }
        table.push('\n');
    }
    expect_test::expect_file!["authz-matrix.txt"].assert_eq(&table);
}
