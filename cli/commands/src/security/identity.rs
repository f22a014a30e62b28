//! `chancery security identity`: quarantines identities and revokes their credentials.

use chancery_client::proto::access::v1::RevokeAccessTokensRequest;
use chancery_client::proto::ca::v1::{
    GetEntryRequest, ListRevocationsRequest, QuarantineIdentityRequest, ReleaseIdentityRequest, Revocation,
    RevokeSvidsRequest,
};
use clap::{Args, Subcommand};
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::input::values::short_name;
use cli_common::output::fields::table_time;
use cli_common::output::{Columns, counted, note};
use cli_common::{Context, Exit, Failure, ResultExt as _};
use types::{NamespaceName, Principal, Reason, SpiffeId};

use crate::shared::{identities, unregistered};

/// What a revocation ends for one kind of identity, and how that identity can still authenticate.
type Outcome = [&'static str; 2];

const WORKLOAD: Outcome = [
    "its SVIDs, own certificates, tokens and AWS credentials",
    "agents deliver new SVIDs for its entries; a quarantine stops that",
];
const LOGIN_ROLE: Outcome = [
    "its secret IDs, fixed tokens, logins and AWS credentials",
    "a login with a new secret ID, or with any JWT that the role accepts; a quarantine stops that",
];
const USER: Outcome = [
    "the user's logins, console sessions, tokens, JWTs and AWS credentials",
    "a login after a new authentication at the identity provider; deactivate the user there to stop that",
];
const OPERATOR: Outcome = [
    "the operator's tokens, console sessions, login links and AWS credentials",
    "calls with the enrolled key; `chancery auth operator suspend` or `revoke` stops that",
];
const IDENTITY_PROVIDER: Outcome = ["its SCIM tokens", "logins of its users, and its security events"];

/// Subcommands of `identity`.
#[derive(Subcommand, Debug)]
pub(crate) enum IdentityCommand {
    /// Reject all credentials of a workload or login role, and issue none, until it is released
    ///
    /// Its workloads lose the identity immediately, and nodes refuse their requests.
    Quarantine(IdentityArgs),
    /// Release an identity from quarantine
    ///
    /// Workloads get new SVIDs, and their previous ones remain untrusted. The credentials of a login role work again,
    /// so revoke them first if they were stolen.
    Release(IdentityArgs),
    /// Revoke every credential that a workload, login role, user or operator has been issued so far
    ///
    /// This ends SVIDs, logins, tokens, secret IDs, AWS credentials and console sessions, and cannot be undone.
    /// Workloads continue with new SVIDs, and an operator keeps its enrolled key.
    Revoke(RevokeArgs),
    /// List the quarantines and revocations in the namespace
    List(FilterArgs),
}

/// Arguments of `security identity quarantine` and `security identity release`.
#[derive(Args, Debug)]
pub(crate) struct IdentityArgs {
    /// loginRoles/NAME, or a SPIFFE ID, its path, or NAME as short for /ns/NAMESPACE/NAME; may contain {variables}
    #[arg(value_name = "IDENTITY", required_unless_present = "entry")]
    spiffe_id: Option<String>,
    /// Select all identities of this entry
    #[arg(long, value_name = "ENTRY", conflicts_with = "spiffe_id")]
    entry: Option<String>,
    /// Reason to record with the change
    #[arg(long, value_name = "TEXT", default_value = "")]
    reason: String,
}

/// Arguments of `security identity revoke`.
#[derive(Args, Debug)]
pub(crate) struct RevokeArgs {
    /// users/PROVIDER/NAME, operators/NAME, loginRoles/NAME, identityProviders/NAME, or a SPIFFE ID, its path, or NAME
    /// as short for /ns/NAMESPACE/NAME; an ID may contain {variables}
    #[arg(value_name = "IDENTITY", required_unless_present_any = ["entry", "serial"])]
    spiffe_id: Option<String>,
    /// Select all identities of this entry
    #[arg(long, value_name = "ENTRY", conflicts_with_all = ["spiffe_id", "serial"])]
    entry: Option<String>,
    /// Revoke only the certificate with this serial number (40 hexadecimal digits, as in the audit log)
    #[arg(long, value_name = "HEX", conflicts_with = "spiffe_id")]
    serial: Option<String>,
    /// Reason to record with the change
    #[arg(long, value_name = "TEXT", default_value = "")]
    reason: String,
}

fn subject(revocation: &Revocation) -> String {
    if revocation.serial.is_empty() { revocation.spiffe_id.clone() } else { format!("serial {}", revocation.serial) }
}

const REVOCATION_COLUMNS: Columns<Revocation> = &[
    ("IDENTITY", subject),
    ("STATE", |revocation| if revocation.quarantined { "quarantined" } else { "earlier SVIDs revoked" }.to_owned()),
    ("CREATED", |revocation| table_time(revocation.create_time.as_ref())),
    ("CREATED BY", |revocation| revocation.principal.clone()),
    ("REASON", |revocation| revocation.reason.clone()),
];

/// Runs an `identity` subcommand.
pub(crate) async fn run(command: IdentityCommand, context: &Context) -> Result<(), Failure> {
    let service = context.client().await?.identities();
    let validate_only = context.dry_run();
    let (action, response) = match command {
        IdentityCommand::List(args) => {
            let request =
                ListRevocationsRequest { parent: context.parent(), filter: args.filter, ..Default::default() };
            return context.print_messages(fetch_all(request, &service).await?, REVOCATION_COLUMNS);
        }
        IdentityCommand::Quarantine(IdentityArgs { spiffe_id: identity, entry, reason }) => {
            let (parent, spiffe_id) = workload(resolve(identity, entry, context).await?, context)?;
            let request =
                QuarantineIdentityRequest { parent, spiffe_id, reason, validate_only, request_id: String::new() };
            ("quarantined", service.quarantine(request).await)
        }
        IdentityCommand::Release(IdentityArgs { spiffe_id: identity, entry, reason }) => {
            let (parent, spiffe_id) = workload(resolve(identity, entry, context).await?, context)?;
            let request =
                ReleaseIdentityRequest { parent, spiffe_id, reason, validate_only, request_id: String::new() };
            ("released", service.release(request).await)
        }
        IdentityCommand::Revoke(RevokeArgs { spiffe_id: identity, entry, serial, reason }) => {
            let (parent, spiffe_id) = if serial.is_some() {
                (context.parent(), String::new())
            } else {
                let name = resolve(identity, entry, context).await?;
                if let Some(outcome) = Principal::parse(&name).as_ref().and_then(outcome_for) {
                    return revoke_tokens(name, outcome, &reason, context).await;
                }
                workload(name, context)?
            };
            let serial = serial.unwrap_or_default();
            let request =
                RevokeSvidsRequest { parent, spiffe_id, serial, reason, validate_only, request_id: String::new() };
            ("revoked", service.revoke(request).await)
        }
    };
    let revocation = response.hint_for(Reason::PreconditionFailed, "chancery security identity list")?;
    let spiffe_id = &revocation.spiffe_id;
    let mut text = format!("{action} {}", subject(&revocation));
    if action == "revoked" && !spiffe_id.is_empty() {
        let is_login_role = SpiffeId::parse(spiffe_id).is_ok_and(|id| id.login_role().is_some());
        text = report(spiffe_id, revocation.revoked_token_count, if is_login_role { LOGIN_ROLE } else { WORKLOAD });
    }
    context.print_message_as(&revocation, &text)?;
    // If the ID is mistyped, the identity that the user meant is still trusted.
    if action != "released"
        && !spiffe_id.is_empty()
        && let Ok(namespace) = NamespaceName::parse(short_name(&revocation.parent))
        && let Ok(client) = context.client().await
        && let Some(warning) = unregistered::warning(&client, &namespace, spiffe_id).await
    {
        note(&warning);
    }
    Ok(())
}

/// Revokes the credentials of an identity that has no SVIDs.
async fn revoke_tokens(principal: String, outcome: Outcome, reason: &str, context: &Context) -> Result<(), Failure> {
    if !reason.is_empty() || context.explicit_namespace().is_some() {
        return Err(Failure::new(Exit::Usage, "`--reason` and `--namespace` apply only to workloads and login roles"));
    }
    let validate_only = context.dry_run();
    let request = RevokeAccessTokensRequest { principal: principal.clone(), validate_only, ..Default::default() };
    let count = context.client().await?.tokens().revoke(request).await?.revoked_count;
    let value = serde_json::json!({ "principal": principal, "revoked_token_count": count });
    context.print_as(&value, &report(&principal, count, outcome))
}

const fn outcome_for(principal: &Principal) -> Option<Outcome> {
    match principal {
        Principal::User(_) => Some(USER),
        Principal::Operator(_) => Some(OPERATOR),
        Principal::IdentityProvider(_) => Some(IDENTITY_PROVIDER),
        _ => None,
    }
}

fn report(identity: &str, count: u64, [ended, remains]: Outcome) -> String {
    format!("revoked {identity}\nended: {ended} ({})\nstill possible: {remains}", counted(count, "stored token"))
}

/// Returns the principal for the identity argument, or the SPIFFE ID of `entry` if one is given.
async fn resolve(identity: Option<String>, entry: Option<String>, context: &Context) -> Result<String, Failure> {
    if let Some(entry) = entry {
        let request = GetEntryRequest { name: context.entry_name(&entry)? };
        return Ok(context.client().await?.entries().get(request).await?.spiffe_id);
    }
    let input = identity.ok_or_else(|| Failure::new(Exit::Usage, "specify an identity or --entry"))?;
    identities::resolve(input, context).await
}

/// Returns the namespace of a workload or login role, and its SPIFFE ID.
fn workload(name: String, context: &Context) -> Result<(String, String), Failure> {
    if !name.starts_with("spiffe://") {
        return Err(Failure::new(Exit::Usage, format!("`{name}` is not a workload or login role")).hint(
            "`security identity revoke` ends a user's credentials, `auth operator suspend` stops an operator, and \
             `agent ban` an agent",
        ));
    }
    let id =
        SpiffeId::parse(&name).ok().filter(|id| id.login_role().is_some() && context.explicit_namespace().is_none());
    let owner = id.and_then(|id| id.namespace_in_path()).map(|owner| format!("namespaces/{owner}"));
    Ok((owner.unwrap_or_else(|| context.parent()), name))
}
