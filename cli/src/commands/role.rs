//! `chancery role`: grants, revokes and lists roles.

use chancery_client::proto::cluster::v1::{Binding, GrantRoleRequest, ListBindingsRequest, RevokeRoleRequest};
use clap::{Args, Subcommand};
use serde::Serialize;
use types::{NamespaceName, Principal, Reason, Role};

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::input::pagination::{FilterArgs, PAGE_SIZE, fetch_all_pages};
use crate::output::{List, Row, Table, note};

/// Subcommands of `role`.
#[derive(Subcommand, Debug)]
pub(crate) enum RoleCommand {
    /// Grant a role, in the namespace of --namespace or in the whole cluster
    Grant(RoleArgs),
    /// Revoke a role, in the namespace of --namespace or in the whole cluster
    Revoke(RoleArgs),
    /// List the role bindings
    List(FilterArgs),
}

/// Arguments of `role grant` and `role revoke`.
#[derive(Args, Debug)]
pub(crate) struct RoleArgs {
    /// operators/NAME, agents/NAME, or the SPIFFE ID of a workload
    #[arg(value_parser = parse_principal)]
    principal: Principal,
    /// admin, key-admin, key-user, key-encrypter, key-signer, key-verifier, entry-admin or auditor; deliverer for an
    /// agent
    #[arg(value_parser = parse_role)]
    role: Role,
    /// The role applies in the whole cluster; required for admin
    #[arg(long)]
    cluster_wide: bool,
}

/// Output view of a role binding.
#[derive(Serialize, Debug)]
pub(crate) struct BindingView {
    pub(crate) principal: String,
    pub(crate) role: String,
    pub(crate) scope: String,
}

impl From<Binding> for BindingView {
    fn from(wire: Binding) -> Self {
        let Binding { principal, role, scope } = wire;
        Self { principal, role, scope }
    }
}

impl Row for BindingView {
    fn table() -> Table {
        Table::new(["PRINCIPAL", "ROLE", "SCOPE"])
    }

    fn add_to(&self, table: &mut Table) {
        table.row([self.principal.clone(), self.role.clone(), self.scope.clone()]);
    }
}

/// Runs a `role` subcommand.
pub(crate) async fn run(command: RoleCommand, context: &Context) -> Result<(), Failure> {
    let result = match command {
        RoleCommand::Grant(args) => grant(args, context).await,
        RoleCommand::Revoke(args) => revoke(args, context).await,
        RoleCommand::List(args) => list(args, context).await,
    };
    result.map_err(|failure| failure.or_hint_for(Reason::NotFound, "chancery operator list"))
}

/// Returns the namespace in which a role applies, or `None` for the whole cluster, which is never the default.
pub(super) fn role_scope(role: Role, cluster_wide: bool, context: &Context) -> Result<Option<NamespaceName>, Failure> {
    if cluster_wide {
        return Ok(None);
    }
    if role == Role::Admin {
        let message = "the role `admin` applies to the whole cluster, not to a namespace";
        return Err(Failure::new(Exit::Usage, message).hint("--cluster-wide"));
    }
    Ok(Some(context.namespace().clone()))
}

async fn grant(args: RoleArgs, context: &Context) -> Result<(), Failure> {
    let scope = role_scope(args.role, args.cluster_wide, context)?;
    let binding = binding(args.principal.to_string(), args.role, scope.clone());
    let request =
        GrantRoleRequest { binding: Some(binding), validate_only: context.dry_run(), ..GrantRoleRequest::default() };
    let granted = context.client().await?.operators().grant_role(request).await?;
    if let Principal::Workload(id) = &args.principal
        && let Some(workload_namespace) =
            id.namespace().filter(|workload_namespace| Some(workload_namespace) != scope.as_ref())
    {
        note(&format!(
            "warning: any principal that can write entries in `{workload_namespace}` can impersonate this workload and gain access outside `{workload_namespace}`"
        ));
    }
    print_binding(context, "granted", "to", granted)
}

async fn revoke(args: RoleArgs, context: &Context) -> Result<(), Failure> {
    let scope = role_scope(args.role, args.cluster_wide, context)?;
    let binding = binding(args.principal.to_string(), args.role, scope);
    let request = RevokeRoleRequest {
        binding: Some(binding.clone()),
        validate_only: context.dry_run(),
        ..RevokeRoleRequest::default()
    };
    let result = context.client().await?.operators().revoke_role(request).await;
    let hint = format!(
        "chancery role list; no role was revoked in {}; for another scope, pass --namespace NAME or --cluster-wide",
        binding.scope
    );
    result.map_err(|error| Failure::from(error).hint_for(Reason::NotFound, hint))?;
    print_binding(context, "revoked", "from", binding)
}

async fn list(args: FilterArgs, context: &Context) -> Result<(), Failure> {
    let operators = context.client().await?.operators();
    let fetch = async |page_token| {
        let request = ListBindingsRequest { page_size: PAGE_SIZE, page_token, filter: args.filter.clone() };
        operators.list_bindings(request).await.map(|page| (page.bindings, page.next_page_token))
    };
    context.print(&List(fetch_all_pages(fetch).await?.into_iter().map(BindingView::from).collect()))
}

fn print_binding(context: &Context, action: &str, preposition: &str, binding: Binding) -> Result<(), Failure> {
    let text = format!("{action} {} in {} {preposition} {}", binding.role, binding.scope, binding.principal);
    context.print_as(&BindingView::from(binding), &text)
}

pub(super) fn binding(principal: String, role: Role, scope: Option<NamespaceName>) -> Binding {
    let scope = scope.map_or_else(|| "cluster".to_owned(), |ns| format!("namespaces/{ns}"));
    Binding { principal, role: role.to_string(), scope }
}

fn parse_principal(text: &str) -> Result<Principal, String> {
    let can_hold_role =
        |parsed: &Principal| matches!(parsed, Principal::Operator(_) | Principal::Workload(_) | Principal::Agent(_));
    Principal::parse(text).filter(can_hold_role).ok_or_else(|| {
        format!(
            "`{text}` cannot hold a role: use operators/NAME, agents/NAME or a SPIFFE ID from `chancery entry list`"
        )
    })
}

pub(super) fn parse_role(text: &str) -> Result<Role, String> {
    let names: Vec<&str> = Role::ALL.into_iter().map(Role::as_str).collect();
    Role::parse(text).ok_or_else(|| format!("unknown role `{text}`: use one of {}", names.join(", ")))
}
