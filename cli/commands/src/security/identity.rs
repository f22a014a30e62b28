//! `chancery security identity`: quarantines workload identities and revokes their SVIDs.

use chancery_client::proto::ca::v1::{
    GetBundleRequest, GetEntryRequest, ListRevocationsRequest, QuarantineIdentityRequest, ReleaseIdentityRequest,
    Revocation, RevokeSvidsRequest,
};
use clap::{Args, Subcommand};
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::output::fields::table_time;
use cli_common::output::{Columns, note};
use cli_common::{Context, Exit, Failure, ResultExt as _};
use types::Reason;

use crate::shared::unregistered;

/// Subcommands of `identity`.
#[derive(Subcommand, Debug)]
pub(crate) enum IdentityCommand {
    /// Quarantine an identity: reject its SVIDs and issue no new ones until it is released
    ///
    /// Its workloads lose the identity immediately, and nodes refuse their requests.
    Quarantine(IdentityArgs),
    /// Release an identity from quarantine
    ///
    /// The workloads get new certificates. Their previous certificates remain untrusted.
    Release(IdentityArgs),
    /// Revoke and replace all certificates and JWTs issued to an identity so far
    ///
    /// Use this if a workload's key may be compromised. The workloads continue with new SVIDs, and nodes reject the old
    /// ones.
    Revoke(RevokeArgs),
    /// List the quarantines and revocations in the namespace
    List(FilterArgs),
}

/// Arguments of `security identity quarantine` and `security identity release`.
#[derive(Args, Debug)]
pub(crate) struct IdentityArgs {
    /// SPIFFE ID, its path (/ns/NAMESPACE/…), or NAME as short for /ns/NAMESPACE/NAME; may contain {variables}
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
    /// SPIFFE ID, its path (/ns/NAMESPACE/…), or NAME as short for /ns/NAMESPACE/NAME; may contain {variables}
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
    let client = context.client().await?;
    let (parent, validate_only) = (context.parent(), context.dry_run());
    let (action, response) = match command {
        IdentityCommand::List(args) => {
            let identities = client.identities();
            let request = ListRevocationsRequest { parent, filter: args.filter, ..Default::default() };
            return context.print_messages(fetch_all(request, &identities).await?, REVOCATION_COLUMNS);
        }
        IdentityCommand::Quarantine(IdentityArgs { spiffe_id: identity, entry, reason }) => {
            let spiffe_id = spiffe_id(identity, entry, context).await?;
            let request =
                QuarantineIdentityRequest { parent, spiffe_id, reason, validate_only, request_id: String::new() };
            ("quarantined", client.identities().quarantine(request).await)
        }
        IdentityCommand::Release(IdentityArgs { spiffe_id: identity, entry, reason }) => {
            let spiffe_id = spiffe_id(identity, entry, context).await?;
            let request =
                ReleaseIdentityRequest { parent, spiffe_id, reason, validate_only, request_id: String::new() };
            ("released", client.identities().release(request).await)
        }
        IdentityCommand::Revoke(RevokeArgs { spiffe_id: identity, entry, serial, reason }) => {
            let spiffe_id = if serial.is_some() { String::new() } else { spiffe_id(identity, entry, context).await? };
            let serial = serial.unwrap_or_default();
            let request =
                RevokeSvidsRequest { parent, spiffe_id, serial, reason, validate_only, request_id: String::new() };
            ("revoked", client.identities().revoke(request).await)
        }
    };
    let revocation = response.hint_for(Reason::PreconditionFailed, "chancery security identity list")?;
    let spiffe_id = revocation.spiffe_id.clone();
    context.print_message_as(&revocation, &format!("{action} {}", subject(&revocation)))?;
    // If the ID is mistyped, the identity that the user meant is still trusted.
    if action != "released"
        && !spiffe_id.is_empty()
        && let Ok(client) = context.client().await
        && let Some(warning) = unregistered::warning(&client, context.namespace(), &spiffe_id).await
    {
        note(&warning);
    }
    Ok(())
}

/// Returns the full SPIFFE ID for the identity argument, or the SPIFFE ID of `entry` if one is given.
async fn spiffe_id(identity: Option<String>, entry: Option<String>, context: &Context) -> Result<String, Failure> {
    if let Some(entry) = entry {
        let request = GetEntryRequest { name: context.entry_name(&entry)? };
        return Ok(context.client().await?.entries().get(request).await?.spiffe_id);
    }
    let input = identity.ok_or_else(|| Failure::new(Exit::Usage, "specify an identity or --entry"))?;
    if input.starts_with("spiffe://") {
        return Ok(input);
    }
    let path = if input.starts_with('/') { input } else { format!("/ns/{}/{input}", context.namespace()) };
    let bundle = context.client().await?.bundles().get(GetBundleRequest {}).await?;
    Ok(format!("spiffe://{}{path}", bundle.trust_domain))
}
