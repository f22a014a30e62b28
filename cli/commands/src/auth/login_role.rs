//! `chancery auth login-role`: manages login roles, with which programs log in through the Vault-compatible API.

use std::path::PathBuf;

use chancery_client::proto::access::v1::{
    CreateLoginSecretRequest, DeleteLoginRoleRequest, ListLoginRolesRequest, LoginRole, SetLoginRoleRequest,
};
use clap::{Args, Subcommand};
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::input::passphrase;
use cli_common::input::values::{parse_cluster_scoped_name, parse_duration, short_name, to_wire_duration};
use cli_common::output::fields::{format_fields, or_dash, rfc3339, table_duration, table_time};
use cli_common::output::{Columns, note};
use cli_common::{Context, Exit, Failure, ResultExt as _};
use types::{IdentityProviderName, LoginRoleName, Millis, Reason, Refusal, ResourceKind};

use super::token::print_created;

/// Subcommands of `login-role`.
#[derive(Subcommand, Debug)]
pub(crate) enum LoginRoleCommand {
    /// Create a login role in a namespace
    ///
    /// Programs log in with --role-id and a secret ID, or with a JWT of --identity-provider. With neither, the role has
    /// only fixed tokens. It has no access until you grant roles to the SPIFFE ID that this command prints.
    Create(SettingsArgs),
    /// Change a login role; a change that could refuse an earlier login ends the role's logins
    ///
    /// A repeatable flag replaces the whole list, and an empty value clears it.
    Update(SettingsArgs),
    /// List the login roles
    List(FilterArgs),
    /// Show a login role
    Describe(NameArgs),
    /// Delete a login role with its secret IDs, fixed tokens and logins
    Delete(NameArgs),
    /// Print a new AppRole secret ID, or import an existing one
    CreateSecretId {
        #[command(flatten)]
        secret: SecretArgs,
        /// Import the secret ID in this file, which must be a pipe or have mode 0600
        #[arg(long, value_name = "FILE")]
        import: Option<PathBuf>,
    },
    /// Print a long-lived bearer token, for a program that cannot log in
    CreateToken(SecretArgs),
}

/// The name of a login role.
#[derive(Args, Debug)]
pub(crate) struct NameArgs {
    /// NAME, or loginRoles/NAME
    #[arg(value_parser = |text: &str| parse_cluster_scoped_name(text, "loginRoles", LoginRoleName::parse))]
    name: String,
}

/// Arguments of the commands that create a secret.
#[derive(Args, Debug)]
pub(crate) struct SecretArgs {
    #[command(flatten)]
    role: NameArgs,
    /// Lifetime, at most 730d [default: 365d, but a token of a role with `--token-period` has that period]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    ttl: Option<Millis>,
    /// Expire only after this long without a renewal, at most 730d; each login renews a secret ID
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, conflicts_with = "ttl")]
    period: Option<Millis>,
}

/// Arguments of `auth login-role create` and `update`.
#[derive(Args, Debug)]
pub(crate) struct SettingsArgs {
    #[command(flatten)]
    role: NameArgs,
    /// Path of the auth method, as in auth/PATH/login [default: approle, kubernetes or jwt]
    #[arg(long, value_name = "PATH")]
    auth_path: Option<String>,
    /// Log in with AppRole and this role ID, which is not a secret
    #[arg(long, value_name = "ID", conflicts_with = "identity_provider")]
    role_id: Option<String>,
    /// Log in with a JWT of this identity provider, from `auth identity-provider list`
    #[arg(long, value_name = "PROVIDER")]
    #[arg(value_parser = |text: &str| {
        parse_cluster_scoped_name(text, "identityProviders", IdentityProviderName::parse)
    })]
    identity_provider: Option<String>,
    /// The role that a login with a JWT names [default: NAME]
    #[arg(long, value_name = "NAME")]
    vault_name: Option<String>,
    /// Use this role for a login with a JWT that names none
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    default: Option<bool>,
    /// Accept JWTs with this audience, or `*` for any; may be repeated [default: none, or the Kubernetes API server's]
    #[arg(long = "audience", value_name = "AUDIENCE")]
    audiences: Option<Vec<String>>,
    /// Require a claim, where `*` matches any text and ` || ` separates alternatives; may be repeated
    #[arg(long = "require-claim", value_name = "NAME=PATTERN")]
    required_claims: Option<Vec<String>>,
    /// Accept this Kubernetes service account, where `*` matches any text; a deleted pod's token works until it
    /// expires; may be repeated
    #[arg(long = "service-account", value_name = "NAMESPACE/NAME")]
    service_accounts: Option<Vec<String>>,
    /// Also accept service account tokens from Secrets, and those that the kubelet has replaced; deleting one in
    /// Kubernetes does not revoke it here
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    allow_long_lived_tokens: Option<bool>,
    /// Lifetime of a login, and of each renewal [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    token_ttl: Option<Millis>,
    /// Lifetime beyond which a login cannot be renewed, at most 730d [default: 24h]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    token_max_ttl: Option<Millis>,
    /// Let a login be renewed without limit, each time for this long
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    #[arg(conflicts_with_all = ["token_ttl", "token_max_ttl"])]
    token_period: Option<Millis>,
    /// Accept the role's logins and tokens only from this range, such as 10.1.0.0/16; may be repeated
    #[arg(long = "allow-ip", value_name = "CIDR")]
    allowed_ip_ranges: Option<Vec<String>>,
}

impl SettingsArgs {
    /// Returns `old` with the settings that the flags give.
    fn apply_to(self, old: LoginRole) -> LoginRole {
        let list = |new: Option<Vec<String>>, old: Vec<String>| {
            new.map_or(old, |items| items.into_iter().filter(|item| !item.is_empty()).collect())
        };
        // A period replaces the two lifetimes, and the reverse.
        let keeps_ttls = self.token_period.is_none();
        let keeps_period = self.token_ttl.or(self.token_max_ttl).is_none();
        LoginRole {
            name: self.role.name,
            auth_path: self.auth_path.map_or(old.auth_path, |path| path.trim_matches('/').to_owned()),
            role_id: self.role_id.unwrap_or(old.role_id),
            identity_provider: self.identity_provider.unwrap_or(old.identity_provider),
            vault_name: self.vault_name.unwrap_or(old.vault_name),
            is_default: self.default.unwrap_or(old.is_default),
            audiences: list(self.audiences, old.audiences),
            required_claims: list(self.required_claims, old.required_claims),
            service_accounts: list(self.service_accounts, old.service_accounts),
            allow_long_lived_tokens: self.allow_long_lived_tokens.unwrap_or(old.allow_long_lived_tokens),
            token_ttl: self.token_ttl.map(to_wire_duration).or(old.token_ttl.filter(|_| keeps_ttls)),
            token_max_ttl: self.token_max_ttl.map(to_wire_duration).or(old.token_max_ttl.filter(|_| keeps_ttls)),
            token_period: self.token_period.map(to_wire_duration).or(old.token_period.filter(|_| keeps_period)),
            allowed_ip_ranges: list(self.allowed_ip_ranges, old.allowed_ip_ranges),
            ..old
        }
    }
}

const LOGIN_ROLE_COLUMNS: Columns<LoginRole> = &[
    ("NAME", |role| short_name(&role.name).to_owned()),
    ("AUTH PATH", |role| or_dash(&role.auth_path)),
    ("ROLE ID OR VAULT NAME", |role| {
        or_dash(if role.identity_provider.is_empty() { &role.role_id } else { &role.vault_name })
    }),
    ("SPIFFE ID", |role| role.spiffe_id.clone()),
];

fn login_role_text(role: &LoginRole) -> String {
    let flag = |is_on: bool| if is_on { "yes".to_owned() } else { String::new() };
    let duration = |value: Option<_>| value.map(|value| table_duration(Some(value))).unwrap_or_default();
    let mut fields = vec![
        ("name", role.name.clone()),
        ("spiffe id", role.spiffe_id.clone()),
        ("auth path", role.auth_path.clone()),
        ("role id", role.role_id.clone()),
        ("identity provider", role.identity_provider.clone()),
        ("vault name", role.vault_name.clone()),
        ("default", flag(role.is_default)),
        ("audiences", role.audiences.join(", ")),
        ("required claims", role.required_claims.join(", ")),
        ("service accounts", role.service_accounts.join(", ")),
        ("long-lived tokens", flag(role.allow_long_lived_tokens)),
        ("token ttl", duration(role.token_ttl.as_ref())),
        ("token max ttl", duration(role.token_max_ttl.as_ref())),
        ("token period", duration(role.token_period.as_ref())),
        ("allowed ips", role.allowed_ip_ranges.join(", ")),
        ("updated", table_time(role.update_time.as_ref())),
    ];
    fields.retain(|(_, value)| !value.is_empty());
    format_fields(&fields)
}

/// Runs a `login-role` subcommand.
pub(crate) async fn run(command: LoginRoleCommand, context: &Context) -> Result<(), Failure> {
    let roles = context.client().await?.login_roles();
    let validate_only = context.dry_run();
    let list = async |filter: String| {
        let request = ListLoginRolesRequest { filter, ..Default::default() };
        fetch_all(request, &roles).await
    };
    let find = async |name: &str| list(format!("name=\"{name}\"")).await.map(|found| found.into_iter().next());
    let get = async |name: &str| {
        let missing = || Failure::from_item_refusal(Refusal::not_found(ResourceKind::LoginRole, &short_name(name)));
        find(name).await?.ok_or_else(|| missing().hint("chancery auth login-role list"))
    };
    let set = async |role: LoginRole, verb: &str| {
        let request = SetLoginRoleRequest { login_role: Some(role), validate_only, request_id: String::new() };
        let role = roles.set(request).await?;
        if !role.service_accounts.is_empty() {
            note(
                "note: Chancery does not call Kubernetes' TokenReview at a login, so the token of a deleted pod or \
                 service account logs in until it expires. Give the pods tokens with a short `expirationSeconds`.",
            );
        }
        context.print_message_as(&role, &format!("{verb} {}, whose callers are {}", role.name, role.spiffe_id))
    };
    match command {
        LoginRoleCommand::Create(args) => {
            if find(&args.role.name).await?.is_some() {
                let text = format!("login role `{}` already exists", short_name(&args.role.name));
                let failure = Failure::from_item_refusal(Refusal::new(Reason::AlreadyExists, text));
                return Err(failure.hint("chancery auth login-role update"));
            }
            set(args.apply_to(LoginRole { namespace: context.parent(), ..LoginRole::default() }), "created").await
        }
        LoginRoleCommand::Update(args) => {
            let old = get(&args.role.name).await?;
            let new = args.apply_to(old.clone());
            if new == old {
                return context.print_message_as(&old, &format!("{} is unchanged", old.name));
            }
            set(new, "updated").await
        }
        LoginRoleCommand::List(args) => context.print_messages(list(args.filter).await?, LOGIN_ROLE_COLUMNS),
        LoginRoleCommand::Describe(NameArgs { name }) => context.print_message(&get(&name).await?, login_role_text),
        LoginRoleCommand::Delete(NameArgs { name }) => {
            let role = get(&name).await?;
            let etag = role.etag.clone();
            roles.delete(DeleteLoginRoleRequest { name, etag, validate_only, request_id: String::new() }).await?;
            let text = format!("deleted {}; {} keeps the roles that it was granted", role.name, role.spiffe_id);
            context.print_message_as(&role, &text)
        }
        LoginRoleCommand::CreateSecretId { secret, import } => create_secret(secret, false, import, context).await,
        LoginRoleCommand::CreateToken(secret) => create_secret(secret, true, None, context).await,
    }
}

async fn create_secret(
    args: SecretArgs,
    fixed_token: bool,
    import: Option<PathBuf>,
    context: &Context,
) -> Result<(), Failure> {
    let mut request = CreateLoginSecretRequest {
        name: args.role.name,
        fixed_token,
        ttl: args.ttl.map(to_wire_duration),
        period: args.period.map(to_wire_duration),
        validate_only: context.dry_run(),
        ..Default::default()
    };
    if let Some(path) = &import {
        let line = passphrase::from_file(path).map_err(|message| Failure::new(Exit::Usage, message))?;
        let text = str::from_utf8(line.expose()).ok().filter(|text| !text.is_empty());
        let unusable =
            || Failure::new(Exit::Usage, format!("the first line of `{}` must be a secret ID", path.display()));
        text.ok_or_else(unusable)?.clone_into(&mut request.secret_id);
    }
    let created = context.client().await?.login_roles().create_secret(request).await;
    let created = created.hint_for(Reason::NotFound, "chancery auth login-role list")?;
    let expire_time = created.expire_time.as_ref();
    if import.is_none() {
        return print_created(&created.name, created.secret, expire_time, context);
    }
    let text = format!("imported {}, which expires {}", created.name, table_time(expire_time));
    context.print_as(&serde_json::json!({ "name": created.name, "expire_time": rfc3339(expire_time) }), &text)
}
