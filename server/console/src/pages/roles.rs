//! The list of role bindings, and the form that grants a role.

use axum::response::Response;
use futures::TryFutureExt as _;
use proto::cluster::v1::{Binding, GrantRoleRequest, ListBindingsRequest};
use types::{Action, Role, Scope};

use super::context::{Context, url};
use super::failure::Failure;
use super::identities::workload;
use super::layout::Page;
use super::navigation::{GRANTS, ROLES, parent, principal_href};
use super::paging::{Listing, PAGE_SIZE, no_matches, search_filter};
use super::resources;
use super::view::{Cell, Field, Form, Link, Part, Section, Tone, budget};

pub(crate) const GRANT_PATH: &str = "/console/roles/grant";

pub(crate) async fn list(context: Context) -> Response {
    let context = &context;
    let namespace = ROLES.namespace(context);
    let search = context.param("q");
    let fetch = Listing::fetch(context, |page_token| {
        let filter = search_filter("principal", "", search);
        let request = ListBindingsRequest { parent: parent(&namespace), page_size: PAGE_SIZE, page_token, filter };
        context.call(request).map_ok(|list| Listing { items: list.bindings, next: list.next_page_token })
    });
    let (switcher, listing) = futures::join!(ROLES.switcher(context, "All namespaces"), fetch);
    let none = || Part::empty("No roles granted here", "Cluster-wide roles also apply in this namespace.", "");
    let empty = if search.is_empty() { none() } else { no_matches() };
    let table = |bindings: &[Binding]| table(context, bindings);
    let parts = listing.map_or_else(|failure| failure.parts(), |listing| listing.parts(context, table, empty));
    let cluster_wide = Link::new("Grant cluster-wide role", url(GRANT_PATH, &[("scope", "cluster")]));
    let grant = Link::new("Grant role", url(GRANT_PATH, &[("ns", namespace.as_str())])).primary();
    let search_field = Field::search("q", "Search", search).placeholder("Principal, or a filter such as role = admin");
    Page::main(ROLES, "What each person, group, workload and agent may do.")
        .actions(
            (context.access.allows(Action::GrantRole, "") && !context.session.who.is_token).then_some(cluster_wide),
        )
        .actions(context.access.allows(Action::GrantRole, &namespace).then_some(grant))
        .filters(Form::filters(ROLES.path, "Apply").field(switcher).field(search_field))
        .section(Section::new("Role bindings", parts))
        .render(context)
}

pub(crate) async fn grant(context: Context) -> Response {
    let is_cluster_wide = context.param("scope") == "cluster";
    let namespace = if is_cluster_wide { String::new() } else { GRANTS.namespace(&context) };
    let list = url(ROLES.path, &[("ns", namespace.as_str())]);
    let mut failure = None;
    if context.is_post {
        match submit(&context, &namespace).await {
            Ok(Binding { principal, role, scope, .. }) => {
                let next = workload::href_if_unregistered(&context, &GRANTS.namespace(&context), &principal).await;
                return context.redirect(&next.unwrap_or(list), &format!("Granted {role} in {scope} to {principal}."));
            }
            Err(error) => failure = Some(error),
        }
    }
    let roles = Role::ALL.into_iter().filter(|role| is_cluster_wide || !matches!(role, Role::Admin | Role::Deployer));
    let roles = roles
        .filter(|role| is_cluster_wide || context.access.session_allows_binding(role.as_str(), &parent(&namespace)));
    let choices: Vec<_> = [("", "Select a role")].into_iter().chain(roles.map(|r| (r.as_str(), r.as_str()))).collect();
    let role = Field::select("role", "Role", context.param("role"), &choices);
    let principals = "operators/NAME, users/PROVIDER/NAME, groups/NAME, agents/NAME, or a workload's SPIFFE ID, such \
                      as spiffe://example.org/ns/default/billing. A user who can register workloads in its namespace \
                      can obtain that ID.";
    let command = if is_cluster_wide { "chancery role grant --cluster-wide" } else { "chancery role grant" };
    let mut form = context
        .change_form("Grant role", command, failure.as_ref())
        .field(context.field("principal", "Principal").argument().hint(principals))
        .field(role.argument().hint("key-user encrypts, decrypts and signs. key-encrypter only encrypts."));
    let mut consequences = Vec::new();
    if is_cluster_wide {
        form = form.hidden("scope", "cluster");
        consequences.push(Part::notice(Tone::Warning, "The role applies everywhere", "It covers every namespace."));
    } else {
        let key = context.field("key_name", "Key").flag("--key").hint("Optional. Limits the role to this key.");
        form = form.field(GRANTS.switcher(&context, "").await.flag("--namespace")).field(key);
    }
    let ttl = context.field("ttl", "Duration").hint("Optional, for example 8h. Without it, the role does not expire.");
    Page::detail(ROLES, if is_cluster_wide { "Grant a cluster-wide role" } else { "Grant a role" }, "")
        .change(consequences, form.field(ttl.flag("--ttl")).cancel(&list), failure.as_ref())
        .render(&context)
}

/// Grants the role in `namespace`, or in the whole cluster if that is empty.
async fn submit(context: &Context, namespace: &str) -> Result<Binding, Failure> {
    let scope = match context.param("key_name") {
        _ if namespace.is_empty() => Scope::Cluster.to_string(),
        "" => parent(namespace),
        key => format!("{}/keys/{key}", parent(namespace)),
    };
    let [principal, role] = ["principal", "role"].map(|name| context.param(name).to_owned());
    let request = GrantRoleRequest {
        binding: Some(Binding { principal, role, scope, ..Default::default() }),
        ttl: context.duration("ttl", Action::GrantRole)?,
        request_id: context.request_id(),
        validate_only: false,
    };
    context.call(request).await
}

fn table(context: &Context, bindings: &[Binding]) -> Part {
    let rows = bindings.iter().map(|binding| {
        let ids = [&binding.principal, &binding.role, &binding.scope].map(String::as_str);
        let href = |page: &str| resources::href(Action::ListBindings, page, &ids);
        let may_revoke = context.access.allows(Action::RevokeRole, binding.scope.split('/').nth(1).unwrap_or_default())
            && context.access.session_allows_binding(&binding.role, &binding.scope);
        [
            Cell::name(&binding.principal).link(principal_href(context, &binding.principal)),
            Cell::text(&binding.role).link(href("view")),
            Cell::name(&binding.scope),
            Cell::time(binding.expire_time),
            Cell::text(budget(binding.budget)),
            Cell::text(if may_revoke { "Revoke" } else { "" }).link(href("revoke")),
        ]
    });
    Part::table("Role bindings", ["Principal", "Role", "Scope", "Expires", "Budget", "Action"], rows)
}
