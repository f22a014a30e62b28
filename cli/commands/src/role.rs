//! `chancery role`: grants, revokes and lists roles.

use chancery_client::proto::cluster::v1::{Binding, GrantRoleRequest, ListBindingsRequest, RevokeRoleRequest};
use clap::{Args, Subcommand};
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::input::values::{parse_duration, to_wire_duration};
use cli_common::output::fields::table_time;
use cli_common::output::{Columns, note};
use cli_common::{Context, Exit, Failure, ResultExt as _};
use types::{Labels, Millis, Principal, Reason, ResourceKind, Role, Scope};

use crate::shared::budget::BudgetArg;
use crate::shared::encryption_context::parse_key_value;
use crate::shared::roles::{parse_role, restrictions, role_scope};
use crate::shared::unregistered;

/// Subcommands of `role`.
#[derive(Subcommand, Debug)]
pub(crate) enum RoleCommand {
    /// Grant a role on a key, by label, in the namespace of --namespace, or in the whole cluster
    Grant(GrantArgs),
    /// Revoke a role; give the same scope as when it was granted
    Revoke(RoleArgs),
    /// List the role bindings; with --namespace, only those in that namespace
    List(FilterArgs),
}

/// Arguments of `role grant`.
#[derive(Args, Debug)]
pub(crate) struct GrantArgs {
    #[command(flatten)]
    binding: RoleArgs,
    /// The role expires after this long, such as 8h; granting it again replaces the expiry
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    ttl: Option<Millis>,
    /// Limit the plaintext items that each holder can decrypt or unmask in a period, for example 1000/1h, or `none`;
    /// granting the role again without this option keeps its budget
    #[arg(long, value_name = "ITEMS/PERIOD")]
    budget: Option<BudgetArg>,
}

/// The arguments that identify a role binding.
#[derive(Args, Debug)]
pub(crate) struct RoleArgs {
    /// operators/NAME, users/PROVIDER/NAME, groups/NAME, agents/NAME, or the SPIFFE ID of a workload
    #[arg(value_parser = parse_principal)]
    principal: Principal,
    /// admin, key-admin, key-user, key-encrypter, key-decrypter, key-signer, key-verifier, entry-admin or policy-admin;
    /// viewer or auditor; masker, unmasker or partial-unmasker; subject-user or subject-admin; certificate-requester or
    /// certificate-admin; kmip-client; deployer for CI jobs; deliverer for agents
    #[arg(value_parser = parse_role)]
    role: Role,
    /// The role applies in the whole cluster; required for admin and deployer
    #[arg(long)]
    cluster_wide: bool,
    /// The role applies only to this key
    #[arg(long, value_name = "KEY", conflicts_with_all = ["cluster_wide", "labels"])]
    key: Option<String>,
    /// The role applies only to the keys or entries that have this label; if repeated, they must have all of them
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_key_value, conflicts_with = "cluster_wide")]
    labels: Vec<(String, String)>,
}

impl RoleArgs {
    fn scope(&self, context: &Context) -> Result<Scope, Failure> {
        let Some(namespace) = role_scope(self.role, self.cluster_wide, context)? else { return Ok(Scope::Cluster) };
        let invalid = |message: String| Failure::new(Exit::Invalid, message);
        if let Some(key) = &self.key {
            let name = context.key_name(key)?;
            return Scope::parse(&name).ok_or_else(|| invalid(format!("`{name}` is not the name of a key")));
        }
        let labels = Labels::new(self.labels.iter().cloned()).map_err(|refusal| invalid(refusal.message))?;
        if labels.len() != self.labels.len() {
            return Err(invalid("`--label` names a label twice: grant the role once for each value".to_owned()));
        }
        Ok(if labels.is_empty() { Scope::Namespace(namespace) } else { Scope::Labels(namespace, labels) })
    }

    fn to_binding(&self, scope: &Scope) -> Binding {
        let principal = self.principal.to_string();
        let role = self.role.to_string();
        Binding { principal, role, scope: scope.to_string(), ..Default::default() }
    }
}

const BINDING_COLUMNS: Columns<Binding> = &[
    ("PRINCIPAL", |binding| binding.principal.clone()),
    ("ROLE", |binding| binding.role.clone()),
    ("SCOPE", |binding| binding.scope.clone()),
    ("EXPIRES", |binding| table_time(binding.expire_time.as_ref())),
    ("BUDGET", |binding| {
        binding.budget.map_or_else(|| "-".to_owned(), |budget| BudgetArg::from_wire(Some(budget)).to_string())
    }),
];

/// Runs a `role` subcommand.
pub(crate) async fn run(command: RoleCommand, context: &Context) -> Result<(), Failure> {
    let result = match command {
        RoleCommand::Grant(args) => grant(args, context).await,
        RoleCommand::Revoke(args) => revoke(args, context).await,
        RoleCommand::List(args) => list(args, context).await,
    };
    result.map_err(|failure| {
        failure
            .or_hint_for(Reason::NotFound, "chancery auth operator list")
            .hint_if_missing(ResourceKind::Key, "chancery key list")
            .hint_if_missing(ResourceKind::Group, "chancery auth group list")
            .hint_if_missing(ResourceKind::IdentityProvider, "chancery auth identity-provider list")
    })
}

async fn grant(GrantArgs { binding: args, ttl, budget }: GrantArgs, context: &Context) -> Result<(), Failure> {
    let scope = args.scope(context)?;
    let budget = budget.map(BudgetArg::to_wire);
    let request = GrantRoleRequest {
        binding: Some(Binding { budget, ..args.to_binding(&scope) }),
        ttl: ttl.map(to_wire_duration),
        validate_only: context.dry_run(),
        ..Default::default()
    };
    let client = context.client().await?;
    let mut warnings = unregistered::warnings(&client, &[args.principal.to_string()]).await;
    if let Principal::Workload(id) = &args.principal
        && let Ok(Some(owner)) = unregistered::owner(&client, id).await
        && Some(&owner) != scope.namespace()
    {
        warnings.push(format!(
            "warning: any principal that can write entries in `{owner}` can impersonate this workload and gain access outside `{owner}`"
        ));
    }
    let granted = client.operators().grant_role(request).await?;
    warnings.iter().for_each(|warning| note(warning));
    print_binding(context, "granted", "to", granted)
}

async fn revoke(args: RoleArgs, context: &Context) -> Result<(), Failure> {
    let binding = args.to_binding(&args.scope(context)?);
    let request =
        RevokeRoleRequest { binding: Some(binding.clone()), validate_only: context.dry_run(), ..Default::default() };
    let result = context.client().await?.operators().revoke_role(request).await;
    let hint = format!(
        "find the role's scope with `chancery role list`, and pass it as --namespace NAME, --key, --label or \
         --cluster-wide; no role was revoked in {}",
        binding.scope
    );
    result.hint_for(Reason::NotFound, hint)?;
    print_binding(context, "revoked", "from", binding)
}

async fn list(args: FilterArgs, context: &Context) -> Result<(), Failure> {
    let operators = context.client().await?.operators();
    let parent = context.explicit_parent();
    let request = ListBindingsRequest { filter: args.filter, parent, ..Default::default() };
    let bindings = fetch_all(request, &operators).await.map_err(|error| match context.explicit_namespace() {
        None => Failure::from(error).or_hint_for(Reason::PermissionDenied, "chancery role list --namespace NAME"),
        Some(_) => Failure::from(error),
    })?;
    context.print_messages(bindings, BINDING_COLUMNS)
}

fn print_binding(context: &Context, action: &str, preposition: &str, binding: Binding) -> Result<(), Failure> {
    let text = format!(
        "{action} {} in {} {preposition} {}{}",
        binding.role,
        binding.scope,
        binding.principal,
        restrictions(&binding)
    );
    context.print_message_as(&binding, &text)
}

fn parse_principal(text: &str) -> Result<Principal, String> {
    let can_hold_role = |parsed: &Principal| {
        matches!(
            parsed,
            Principal::Operator(_)
                | Principal::User(_)
                | Principal::Group(_)
                | Principal::Workload(_)
                | Principal::Agent(_)
        )
    };
    Principal::parse(text).filter(can_hold_role).ok_or_else(|| {
        format!(
            "`{text}` cannot hold a role: use operators/NAME, users/PROVIDER/NAME, groups/NAME, agents/NAME or a \
             SPIFFE ID from `chancery entry list`"
        )
    })
}
