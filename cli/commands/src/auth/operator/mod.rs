//! `chancery auth operator`: manages operators and their keys.

pub(crate) mod recover;
pub(crate) mod views;

use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_client::proto::cluster::v1::{
    Binding, EnrollOperatorRequest, GrantRoleRequest, ListOperatorsRequest, Operator, RenewOperatorRequest,
    ResumeOperatorRequest, RevokeOperatorRequest, SuspendOperatorRequest, WhoAmIRequest,
};
use chancery_client::{Client, Config};
use clap::{Args, Subcommand};
use cli_common::enrollment::{KeyProtectionArgs, public_key};
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::input::passphrase;
use cli_common::input::values::{
    from_wire_time, now, parse_cluster_id, parse_cluster_scoped_name, parse_duration, to_wire_duration,
};
use cli_common::output::fields::{cluster_key_hash, full_time, table_date};
use cli_common::output::{Format, note};
use cli_common::{Context, Exit, Failure, ResultExt as _, cluster_time};
use crypto::password::Params;
use crypto::sign::P256Signer;
use serde_json::json;
use transport::credentials::{CredentialsDir, Profile, Protection};
use transport::ssh_agent::{SshAgentError, SshAgentKey};
use transport::tls::Identity;
use types::limits::ACCESS_TOKEN_TTL_MAX;
use types::{ClusterId, Millis, OperatorName, Reason, Role, Scope, SpkiHash};

use super::operator::recover::RecoverArgs;
use crate::shared::roles::{parse_role, role_scope};

/// Subcommands of `operator`.
#[derive(Subcommand, Debug)]
pub(crate) enum OperatorCommand {
    /// Generate an operator key, associate it with a cluster, unlock it, or change its passphrase
    #[command(subcommand)]
    Key(KeyCommand),
    /// Enroll an operator's public key
    Enroll(EnrollArgs),
    /// Enroll a new admin using a node's seal, when no admin is left
    ///
    /// Run this on the machine of an unsealed node. It needs a threshold of shares or the passphrase; for the `file`
    /// and `pkcs11` seals, local access is enough. Existing operators are not changed. The recovery is recorded in
    /// every node's log and in the audit log.
    Recover(RecoverArgs),
    /// List the operators
    List(FilterArgs),
    /// Revoke an operator, and list the access that it leaves behind
    ///
    /// The list has what the operator created or changed, itself or through others, and still gives access: other
    /// operators, identity providers, roles, agents, entries and more. Run the command again to see what is left.
    Revoke {
        /// Short name, or operators/NAME
        operator: String,
        /// Also revoke the SCIM tokens, ACME keys, secret IDs and fixed tokens that the operator created; their clients
        /// then need new ones
        #[arg(long)]
        revoke_secrets: bool,
    },
    /// Block an operator for 72 hours; the operator keeps its key and roles
    ///
    /// An admin's first suspension needs no approval from other admins. If an admin's key may be stolen, suspend the
    /// admin first and then revoke it.
    Suspend {
        /// Short name, or operators/NAME
        operator: String,
    },
    /// End a suspension early
    Resume {
        /// Short name, or operators/NAME
        operator: String,
    },
    /// Extend an operator's credential before it expires; the key stays the same
    Renew {
        /// Short name, or operators/NAME [default: the caller]
        operator: Option<String>,
        /// New lifetime, counted from now, at most 365d [default: 365d]
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        ttl: Option<Millis>,
    },
}

/// Subcommands of `auth operator key`.
#[derive(Subcommand, Debug)]
pub(crate) enum KeyCommand {
    /// Generate a key in the credentials directory, or choose one in ssh-agent, and print its public key for enrollment
    Create(KeyProtectionArgs),
    /// Associate the key in the credentials directory with the cluster that enrolled it
    Join(JoinArgs),
    /// Encrypt the key in the credentials directory with a new passphrase
    ///
    /// Copies of the directory keep the old passphrase. If one may be stolen, enroll a new key and revoke this one.
    ChangePassphrase {
        /// File (mode 0600) whose first line is the new passphrase [default: ask in the terminal]
        #[arg(long, value_name = "FILE")]
        new_passphrase_file: Option<PathBuf>,
    },
    /// Give the key to ssh-agent for a while, so that commands do not ask for its passphrase
    ///
    /// Every process that can reach the agent can then act as the operator, also on a host to which it is forwarded.
    Unlock {
        /// How long the agent keeps the key, at most 12h
        #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "1h")]
        ttl: Millis,
    },
    /// Remove an unlocked key from ssh-agent
    Lock,
}

/// Arguments of `auth operator key join`; `auth operator enroll` prints them.
#[derive(Args, Debug)]
pub(crate) struct JoinArgs {
    /// The name under which the key was enrolled
    operator: String,
    /// Cluster ID, in hexadecimal
    #[arg(long, value_name = "HEX", value_parser = parse_cluster_id)]
    cluster: ClusterId,
}

/// Arguments of `auth operator enroll`.
#[derive(Args, Debug)]
pub(crate) struct EnrollArgs {
    /// Name of the operator: lowercase letters, digits and hyphens
    name: OperatorName,
    /// File with the public key printed by `auth operator key create`, or with an OpenSSH public key [default: stdin]
    #[arg(long, value_name = "FILE")]
    public_key_file: Option<PathBuf>,
    /// Lifetime of the enrollment, at most 365d
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    ttl: Option<Millis>,
    /// Also grant this role, in the namespace of --namespace
    #[arg(long, value_name = "ROLE", value_parser = parse_role)]
    role: Option<Role>,
    /// Grant the role in the whole cluster; required for admin
    #[arg(long, requires = "role")]
    cluster_wide: bool,
}

/// Runs an `operator` subcommand.
pub(crate) async fn run(command: OperatorCommand, context: &Context) -> Result<(), Failure> {
    let result = match command {
        OperatorCommand::Key(KeyCommand::Create(protection)) => key_create(&protection, context),
        OperatorCommand::Key(KeyCommand::Join(args)) => key_join(args, context).await,
        OperatorCommand::Key(KeyCommand::ChangePassphrase { new_passphrase_file }) => {
            change_passphrase(new_passphrase_file.as_deref(), context)
        }
        OperatorCommand::Key(KeyCommand::Unlock { ttl }) => unlock(ttl, context),
        OperatorCommand::Key(KeyCommand::Lock) => lock(context),
        OperatorCommand::Enroll(args) => enroll(args, context).await,
        OperatorCommand::Recover(args) => return recover::run(args, context).await,
        OperatorCommand::List(args) => list(args, context).await,
        OperatorCommand::Revoke { operator, revoke_secrets } => revoke(&operator, revoke_secrets, context).await,
        OperatorCommand::Suspend { operator } => suspend(&operator, context).await,
        OperatorCommand::Resume { operator } => resume(&operator, context).await,
        OperatorCommand::Renew { operator, ttl } => renew(operator.as_deref(), ttl, context).await,
    };
    result.map_err(|failure| failure.or_hint_for(Reason::NotFound, "chancery auth operator list"))
}

fn key_create(protection: &KeyProtectionArgs, context: &Context) -> Result<(), Failure> {
    let credentials_dir = CredentialsDir::create(context.credentials_dir()?)?;
    let had_key = credentials_dir.has_key();
    let signer = protection.load_or_generate_key(&credentials_dir, context)?;
    let spki = signer.spki_der();
    let public_key = STANDARD.encode(&spki);
    let dir = credentials_dir.path().display().to_string();
    if context.format() == Format::Table {
        let place = if credentials_dir.has_key_file() { "key stored in" } else { "key in ssh-agent chosen for" };
        let place = if had_key { "kept the existing key of" } else { place };
        note(&format!("{place} {dir}; public key for `chancery auth operator enroll`:"));
    }
    let spki_sha256 = SpkiHash(crypto::hash::sha256(&spki)).to_hex();
    let view = json!({ "public_key": public_key, "spki_sha256": spki_sha256, "credentials_dir": dir });
    context.print_as(&view, &public_key)
}

/// Opens the credentials directory, which must have a key.
fn open_with_key(context: &Context) -> Result<CredentialsDir, Failure> {
    let credentials_dir = CredentialsDir::open(context.credentials_dir()?)?;
    if !credentials_dir.has_key() {
        let message = format!("there is no key in `{}`", credentials_dir.path().display());
        return Err(Failure::new(Exit::Usage, message).hint("chancery auth operator key create"));
    }
    Ok(credentials_dir)
}

/// Opens the credentials directory, whose key must be in a file.
fn open_with_key_file(context: &Context) -> Result<CredentialsDir, Failure> {
    let credentials_dir = open_with_key(context)?;
    if !credentials_dir.has_key_file() {
        let message = format!("the key of `{}` is not in a file", credentials_dir.path().display());
        return Err(Failure::new(Exit::Usage, message).hint("manage it with `ssh-add`"));
    }
    Ok(credentials_dir)
}

fn unlock(ttl: Millis, context: &Context) -> Result<(), Failure> {
    if !(Millis::from_secs(1)..=ACCESS_TOKEN_TTL_MAX).contains(&ttl) {
        return Err(Failure::new(Exit::Invalid, format!("`--ttl` must be between 1s and {ACCESS_TOKEN_TTL_MAX}")));
    }
    let credentials_dir = open_with_key_file(context)?;
    let dir = credentials_dir.path().display().to_string();
    if std::env::var_os("SSH_AUTH_SOCK").is_none() {
        // Say so before asking for the passphrase.
        return Err(SshAgentError::NotRunning.into());
    }
    let key = SshAgentKey::add(&credentials_dir.read_key(&|| context.key_passphrase())?, &dir, ttl)?;
    credentials_dir.write_ssh_public_key(&key)?;
    context.print_as(&json!({ "credentials_dir": dir }), &format!("unlocked the key in {dir} for {ttl}"))
}

fn lock(context: &Context) -> Result<(), Failure> {
    let credentials_dir = open_with_key_file(context)?;
    match credentials_dir.ssh_public_key()?.map(SshAgentKey::find) {
        None | Some(Err(SshAgentError::MissingKey)) => {}
        Some(key) => key?.remove()?,
    }
    let dir = credentials_dir.path().display().to_string();
    context.print_as(&json!({ "credentials_dir": dir }), &format!("ssh-agent no longer has the key in {dir}"))
}

fn change_passphrase(file: Option<&Path>, context: &Context) -> Result<(), Failure> {
    let credentials_dir = open_with_key_file(context)?;
    let signer = credentials_dir.read_key(&|| context.key_passphrase())?;
    let passphrase = passphrase::read_new(file, "new passphrase: ", "--new-passphrase-file")
        .map_err(|reason| Failure::new(Exit::Invalid, reason))?;
    credentials_dir.write_key(&signer, &Protection::Encrypted(&passphrase, Params::RECOMMENDED))?;
    let dir = credentials_dir.path().display().to_string();
    context.print_as(&json!({ "credentials_dir": dir }), &format!("changed the passphrase of the key in {dir}"))
}

async fn key_join(args: JoinArgs, context: &Context) -> Result<(), Failure> {
    let credentials_dir = open_with_key(context)?;
    if context.addresses().is_empty() {
        return Err(Failure::new(Exit::Usage, "no cluster address was given").hint("--addr HOST:PORT"));
    }
    let name = operator_name(&args.operator)?;
    if let Some(other) = credentials_dir.profile().ok().flatten().filter(|profile| profile.name != name) {
        let message = format!(
            "`{}` has the credentials of {}: pass the directory of {name}'s key with `--credentials`, or if this is \
             that key, delete `identity.json` there and try again",
            credentials_dir.path().display(),
            other.name
        );
        return Err(Failure::new(Exit::Usage, message));
    }
    // A cached trust document shows that the saved cluster is not a typing error.
    let has_reached =
        |profile: &Profile| credentials_dir.trust_cache().load(profile.cluster_key_hash).is_ok_and(|it| it.is_some());
    let saved = credentials_dir.profile().ok().flatten();
    if let Some(other) = saved.filter(|profile| profile.cluster_id != args.cluster && has_reached(profile)) {
        let message = format!("`{}` is in use for cluster {}", credentials_dir.path().display(), other.cluster_id);
        return Err(Failure::new(Exit::Conflict, message).hint(
            "to use the key with both clusters, run `chancery context copy NAME` with `--addr` and `--cluster-key`",
        ));
    }
    let endpoints = context.addresses().to_vec();
    let cluster_id = args.cluster;
    let cluster_key_hash = context
        .cluster_key()
        .ok_or_else(|| Failure::new(Exit::Usage, "no cluster key was given").hint("--cluster-key HEX"))?;
    credentials_dir.write_profile(&Profile {
        name: name.clone(),
        cluster_id,
        cluster_key_hash,
        endpoints: endpoints.clone(),
    })?;
    let dir = credentials_dir.path().display().to_string();
    let view = json!({ "operator": name, "cluster_id": cluster_id.to_string(), "credentials_dir": dir });
    context.print_as(&view, &format!("configured {dir} as {name} of cluster {cluster_id}"))?;
    // Cache the trust document now: a sealed cluster cannot serve it, and unsealing needs it. Any client key may fetch
    // it.
    let identity = Identity::self_signed(&P256Signer::generate(), &name, now())?;
    let trust_cache = Some(credentials_dir.trust_cache());
    let timeout = context.timeout();
    let config = Config { trust_cache, timeout, ..Config::new(endpoints, identity, cluster_key_hash) };
    match Client::connect(config).await {
        // Ignore errors: a cached document also works, although it may lack the newest nodes.
        Ok(client) => drop(client.refresh_trust().await),
        Err(error) => note(&format!(
            "cannot fetch the cluster's node list ({error}): these credentials cannot unseal a node until you have run a \
             command with them while the cluster is unsealed"
        )),
    }
    Ok(())
}

async fn enroll(args: EnrollArgs, context: &Context) -> Result<(), Failure> {
    let scope = args.role.map(|role| role_scope(role, args.cluster_wide, context)).transpose()?.flatten();
    let spki = public_key(args.public_key_file.as_ref())?;
    let client = context.client().await?;
    let request = EnrollOperatorRequest {
        operator_id: args.name.to_string(),
        spki,
        ttl: args.ttl.map(to_wire_duration),
        validate_only: context.dry_run(),
        ..Default::default()
    };
    let existing = find_existing_enrollment(&client, &request, args.role.is_some()).await?;
    // A dry run does not enroll the operator, so it can validate the grant only for an existing one.
    let can_grant = existing.is_some() || !context.dry_run();
    let operator = match existing {
        Some(operator) => operator,
        None => client.operators().enroll(request).await?,
    };
    if let Some(role) = args.role.filter(|_| can_grant) {
        let scope = scope.map_or(Scope::Cluster, Scope::Namespace).to_string();
        let binding = Binding { principal: operator.name.clone(), role: role.to_string(), scope, ..Default::default() };
        let request =
            GrantRoleRequest { binding: Some(binding.clone()), validate_only: context.dry_run(), ..Default::default() };
        match client.operators().grant_role(request).await {
            // A re-enrolled operator keeps its roles.
            Err(error) if error.reason() == Some(Reason::AlreadyExists) => {}
            // Enrolling again would void the approval of the grant.
            granted if args.ttl.is_some() => {
                granted.hint_for(Reason::ApprovalRequired, "the operator is enrolled: repeat this without --ttl")?;
            }
            granted => drop(granted?),
        }
        if context.format() == Format::Table {
            note(&format!("granted {role} in {} to {}", binding.scope, binding.principal));
        }
    }

    let trust = client.trust_document();
    let addresses: Vec<String> = client.addresses().map(ToString::to_string).collect();
    let statement = trust.statement();
    context.print_message_as(
        &operator,
        &format!("enrolled {} until {}", operator.name, table_date(operator.expire_time.as_ref())),
    )?;
    note(&format!(
        "on the operator's machine, run: chancery auth operator key join {} --cluster {} --cluster-key {} --addr {}",
        operator.name,
        statement.cluster_id,
        cluster_key_hash(&trust),
        addresses.join(",")
    ));
    Ok(())
}

/// Returns the operator if it is already enrolled with this key and only the role grant remains.
///
/// The caller must then skip enrollment: an approval of the role grant is valid only for the enrollment that existed
/// when it was given.
async fn find_existing_enrollment(
    client: &Client,
    request: &EnrollOperatorRequest,
    grants_role: bool,
) -> Result<Option<Operator>, Failure> {
    if !grants_role || request.ttl.is_some() {
        return Ok(None);
    }
    let filter = format!("name = \"operators/{}\"", request.operator_id);
    let page = client.operators().list(ListOperatorsRequest { filter, ..Default::default() }).await?;
    let key = SpkiHash(crypto::hash::sha256(&request.spki)).to_hex();
    let now = cluster_time::fetch(client).await?;
    let is_current = |operator: &Operator| {
        let expires = operator.expire_time.as_ref().map(from_wire_time);
        !operator.revoked && operator.spki_sha256 == key && expires.is_some_and(|expires| now < expires)
    };
    Ok(page.operators.into_iter().find(is_current))
}

async fn list(args: FilterArgs, context: &Context) -> Result<(), Failure> {
    let operators = context.client().await?.operators();
    let request = ListOperatorsRequest { filter: args.filter, ..Default::default() };
    context.print_messages(fetch_all(request, &operators).await?, views::OPERATOR_COLUMNS)
}

async fn revoke(operator: &str, revoke_secrets: bool, context: &Context) -> Result<(), Failure> {
    let request = RevokeOperatorRequest {
        revoke_secrets,
        name: operator_name(operator)?,
        validate_only: context.dry_run(),
        ..Default::default()
    };
    let hint = format!("chancery auth operator suspend {operator}, to block the operator in the meantime");
    let operator: Operator =
        context.client().await?.operators().revoke(request).await.hint_for(Reason::ApprovalRequired, hint)?;
    context.print_message_as(&operator, &views::revocation_text(&operator))?;
    views::revocation_notes(&operator).iter().for_each(|text| note(text));
    Ok(())
}

async fn suspend(operator: &str, context: &Context) -> Result<(), Failure> {
    let request = SuspendOperatorRequest {
        name: operator_name(operator)?,
        validate_only: context.dry_run(),
        ..Default::default()
    };
    let operator = context.client().await?.operators().suspend(request).await?;
    let end = full_time(operator.suspension_end_time.as_ref());
    let text =
        format!("suspended {} until {end}; `chancery auth operator revoke` removes it permanently", operator.name);
    context.print_message_as(&operator, &text)
}

async fn resume(operator: &str, context: &Context) -> Result<(), Failure> {
    let request = ResumeOperatorRequest {
        name: operator_name(operator)?,
        validate_only: context.dry_run(),
        ..Default::default()
    };
    let operator = context.client().await?.operators().resume(request).await?;
    context.print_message_as(&operator, &format!("resumed {}", operator.name))
}

async fn renew(operator: Option<&str>, ttl: Option<Millis>, context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let name = match operator {
        Some(operator) => operator_name(operator)?,
        None => client.cluster().who_am_i(WhoAmIRequest {}).await?.principal,
    };
    let hint = format!(
        "only an admin can renew: check the name, or ask an admin to run `chancery auth operator renew {name}`"
    );
    let request = RenewOperatorRequest {
        name,
        ttl: ttl.map(to_wire_duration),
        validate_only: context.dry_run(),
        ..Default::default()
    };
    let operator = client.operators().renew(request).await.hint_for(Reason::NotFound, hint)?;
    context.print_message_as(
        &operator,
        &format!("renewed {} until {}", operator.name, table_date(operator.expire_time.as_ref())),
    )
}

fn operator_name(text: &str) -> Result<String, Failure> {
    parse_cluster_scoped_name(text, "operators", OperatorName::parse)
        .map_err(|reason| Failure::new(Exit::Invalid, reason))
}
