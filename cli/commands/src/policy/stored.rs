//! `chancery policy list` and `describe`, and access to the policies that the cluster stores.

use chancery_client::Client;
use chancery_client::proto::access::v1::{ListPoliciesRequest, ListPoliciesResponse, Policy};
use clap::Args;
use cli_common::input::values::{namespace_of, short_name};
use cli_common::output::fields::table_time;
use cli_common::output::{Columns, Format, api_json, note, printable};
use cli_common::{Context, Exit, Failure};
use policy::{Document, Statement};
use serde::Serialize;
use types::{PolicyName, Reason, Role, Scope};

/// Selects whose policies a command works on.
#[derive(Args, Debug)]
pub(crate) struct ParentArgs {
    /// Use the policies of the cluster instead of those of --namespace
    #[arg(long)]
    cluster_wide: bool,
}

/// Arguments of `policy describe`.
#[derive(Args, Debug)]
pub(crate) struct DescribeArgs {
    /// The name of a policy, the ID of one of its statements, or roles/ROLE
    name: String,
    #[command(flatten)]
    parent: ParentArgs,
}

/// A policy with the number of its statements.
#[derive(Serialize, Debug)]
struct PolicyView {
    #[serde(flatten, serialize_with = "api_json::serialize")]
    policy: Policy,
    statements: usize,
}

impl ParentArgs {
    /// Returns the cluster or the current namespace.
    pub(super) fn scope(&self, context: &Context) -> Scope {
        if self.cluster_wide { Scope::Cluster } else { Scope::Namespace(context.namespace().clone()) }
    }
}

impl From<Policy> for PolicyView {
    fn from(policy: Policy) -> Self {
        Self { statements: statements(&policy).len(), policy }
    }
}

const POLICY_COLUMNS: Columns<PolicyView> = &[
    ("NAME", |view| short_name(&view.policy.name).to_owned()),
    ("STATEMENTS", |view| view.statements.to_string()),
    ("APPLIED", |view| table_time(view.policy.update_time.as_ref())),
    ("BY", |view| view.policy.updated_by.clone()),
];

pub(super) async fn list(args: ParentArgs, context: &Context) -> Result<(), Failure> {
    let stored = fetch(&context.client().await?, &args.scope(context)).await?;
    if context.format() == Format::Table && !args.cluster_wide && context.explicit_namespace().is_none() {
        note(&format!(
            "note: listing namespace `{}`; for the cluster's policies, pass --cluster-wide",
            context.namespace()
        ));
    }
    warn_if_invalid(&stored.policies, &args.scope(context));
    context.print_list(stored.policies.into_iter().map(PolicyView::from).collect(), POLICY_COLUMNS)
}

pub(super) async fn describe(args: DescribeArgs, context: &Context) -> Result<(), Failure> {
    let name = args.name.split('#').next().unwrap_or_default();
    if let Some(role) = name.strip_prefix("roles/") {
        let text = built_in_policy(role).ok_or_else(|| {
            let roles: Vec<&str> = Role::ALL.into_iter().map(Role::as_str).collect();
            Failure::new(
                Exit::NotFound,
                format!("unknown role `{role}`: use one of {}, authenticated", roles.join(", ")),
            )
        })?;
        return context.print_as(&serde_json::json!({ "name": name, "text": text }), text);
    }
    let selected = args.parent.scope(context);
    let (parent, full_name) = match parent_of(name) {
        Some(parent) if parent != selected && (args.parent.cluster_wide || context.explicit_namespace().is_some()) => {
            return Err(Failure::new(Exit::Usage, format!("`{name}` is not a policy of {selected}"))
                .hint("remove `--namespace` or `--cluster-wide`, or use a short name"));
        }
        Some(parent) => (parent, name.to_owned()),
        None if selected == Scope::Cluster => (selected, format!("policies/{name}")),
        None => (selected, format!("{}/policies/{name}", context.parent())),
    };
    let stored = fetch(&context.client().await?, &parent).await?;
    let found = stored.policies.into_iter().find(|stored| stored.name == full_name);
    let view = PolicyView::from(found.ok_or_else(|| not_found(name, &parent))?);
    let Policy { name, text, update_time, updated_by } = &view.policy;
    if context.format() == Format::Table {
        let command = format!("chancery policy mark-reviewed {} {}", short_name(name), parent_flag(&parent));
        note(&printable(&format!("{name}, applied at {} by {updated_by}", table_time(update_time.as_ref()))));
        note(&format!("to mark it as reviewed, run: {command}"));
    }
    let printable_line = |line: &str| line.split('\t').map(printable).collect::<Vec<_>>().join("\t");
    context.print_as(&view, &text.lines().map(printable_line).collect::<Vec<_>>().join("\n"))
}

/// Warns about stored statements that an earlier build accepted, such as a `forbid` that can never match.
fn warn_if_invalid(policies: &[Policy], parent: &Scope) {
    for stored in policies {
        let Ok(name) = PolicyName::parse(short_name(&stored.name)) else { continue };
        let document = Document { name, text: stored.text.clone() };
        for error in policy::validate(parent.namespace(), &[document]).err().into_iter().flatten() {
            note(&printable(&format!("warning: {error}")));
        }
    }
}

/// Fetches the policies of `parent`.
pub(super) async fn fetch(client: &Client, parent: &Scope) -> Result<ListPoliciesResponse, chancery_client::Error> {
    client.policies().list(ListPoliciesRequest { parent: parent.to_string() }).await
}

/// Like [`fetch`], but returns `None` if the caller may not read the policies or the namespace does not exist.
pub(super) async fn fetch_if_visible(client: &Client, parent: &Scope) -> Result<Option<Vec<Policy>>, Failure> {
    match fetch(client, parent).await {
        Err(error) if matches!(error.reason(), Some(Reason::PermissionDenied | Reason::NotFound)) => Ok(None),
        result => Ok(Some(result?.policies)),
    }
}

/// Returns the statements of a stored policy.
pub(super) fn statements(stored: &Policy) -> Vec<Statement> {
    let Ok(name) = PolicyName::parse(short_name(&stored.name)) else { return Vec::new() };
    let document = Document { name, text: stored.text.clone() };
    policy::statements(namespace_of(&stored.name).as_ref(), &document)
}

/// Returns the parent in the full name of a policy or in a statement's ID. A short name or a role has none.
pub(super) fn parent_of(name: &str) -> Option<Scope> {
    if name.starts_with("policies/") { Some(Scope::Cluster) } else { namespace_of(name).map(Scope::Namespace) }
}

/// Returns the flag that selects the cluster, or the namespace that contains `scope`.
pub(super) fn parent_flag(scope: &Scope) -> String {
    scope.namespace().map_or_else(|| "--cluster-wide".to_owned(), |namespace| format!("--namespace {namespace}"))
}

pub(super) fn not_found(name: &str, parent: &Scope) -> Failure {
    let other = if parent.namespace().is_some() { "; for a policy of the cluster, pass --cluster-wide" } else { "" };
    Failure::new(Exit::NotFound, format!("policy `{name}` not found in {parent}"))
        .hint(format!("chancery policy list {}{other}", parent_flag(parent)))
}

fn built_in_policy(name: &str) -> Option<&'static str> {
    if matches!(name, "authenticated" | "acme-account") {
        Some(policy::roles::AUTHENTICATED_POLICY)
    } else {
        Role::parse(name).map(policy::role_policy)
    }
}
