//! `chancery ca acme-account`: lists and deactivates the accounts of ACME clients.

use chancery_client::proto::ca::v1::{AcmeAccount, DeactivateAcmeAccountRequest, ListAcmeAccountsRequest};
use clap::Subcommand;
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::input::values::short_name;
use cli_common::output::Columns;
use cli_common::output::fields::{full_time, or_dash};
use cli_common::{Context, Failure, ResultExt as _};
use types::Reason;

use super::acme_key::full_name;

/// Subcommands of `ca acme-account`.
#[derive(Subcommand, Debug)]
pub(crate) enum AcmeAccountCommand {
    /// List the ACME accounts in the namespace
    List(FilterArgs),
    /// Deactivate an ACME account permanently; its certificates stay valid
    Deactivate {
        /// ID of the account
        id: String,
    },
}

/// Runs a `ca acme-account` subcommand.
pub(crate) async fn run(command: AcmeAccountCommand, context: &Context) -> Result<(), Failure> {
    match command {
        AcmeAccountCommand::List(args) => list(args, context).await,
        AcmeAccountCommand::Deactivate { id } => deactivate(&id, context).await,
    }
}

async fn list(args: FilterArgs, context: &Context) -> Result<(), Failure> {
    let acme = context.client().await?.acme();
    let request = ListAcmeAccountsRequest { parent: context.parent(), filter: args.filter, ..Default::default() };
    context.print_messages(fetch_all(request, &acme).await?, ACCOUNT_COLUMNS)
}

async fn deactivate(id: &str, context: &Context) -> Result<(), Failure> {
    let name = full_name(id, "acmeAccounts", context)?;
    let request = DeactivateAcmeAccountRequest { name, validate_only: context.dry_run(), ..Default::default() };
    let account = context.client().await?.acme().deactivate_account(request).await;
    let hint = "chancery ca acme-account list --namespace NAMESPACE";
    let account = account.hint_for(Reason::NotFound, hint)?;
    let text =
        format!("deactivated ACME account {}; its certificates stay valid until revoked", short_name(&account.name));
    context.print_message_as(&account, &text)
}

const ACCOUNT_COLUMNS: Columns<AcmeAccount> = &[
    ("ID", |account| short_name(&account.name).to_owned()),
    ("PROFILE", |account| short_name(&account.profile).to_owned()),
    ("STATUS", |account| account.status.clone()),
    ("DNS SUFFIXES", |account| or_dash(&account.dns_suffixes.join(","))),
    ("CONTACTS", |account| or_dash(&account.contacts.join(","))),
    ("LAST USED", |account| full_time(account.last_use_time.as_ref())),
];
