//! `chancery policy who-can` and `what-can`: ask the cluster who can use a key, and what an identity can do.

use chancery_client::proto::access::v1::{Access, ListAccessRequest};
use clap::Args;
use cli_common::input::pagination::PAGE_SIZE;
use cli_common::output::fields::or_dash;
use cli_common::output::{Columns, note};
use cli_common::{Context, Failure};
use types::Scope;

use crate::shared::identities;

/// The number of actions that a row of the table names.
const ACTIONS_SHOWN: usize = 4;

/// Arguments of `policy who-can`.
#[derive(Args, Debug)]
pub(crate) struct WhoCanArgs {
    /// Name of the key, or aliases/NAME
    key: String,
    /// Only this action, for example Decrypt [default: all that use or change the key]
    #[arg(long)]
    action: Option<String>,
}

/// Arguments of `policy what-can`.
#[derive(Args, Debug)]
pub(crate) struct WhatCanArgs {
    /// users/PROVIDER/NAME, operators/NAME, agents/NAME, loginRoles/NAME, identityProviders/PROVIDER/groups/GROUP, or a
    /// SPIFFE ID, its path, or NAME as short for /ns/NAMESPACE/NAME
    identity: String,
    /// Only this action, for example Decrypt
    #[arg(long)]
    action: Option<String>,
}

const WHO_COLUMNS: Columns<Access> = &[
    ("PRINCIPAL", |access| access.principal.clone()),
    ("ACCESS", |access| access.effect.clone()),
    ("ACTIONS", actions),
    ("THROUGH", |access| or_dash(&access.through.join("; "))),
    ("CONDITIONS", |access| or_dash(&access.conditions.join("; "))),
];

const WHAT_COLUMNS: Columns<Access> = &[
    ("RESOURCE", |access| access.resource.clone()),
    ("ACCESS", |access| access.effect.clone()),
    ("ACTIONS", actions),
    ("THROUGH", |access| or_dash(&access.through.join("; "))),
    ("CONDITIONS", |access| or_dash(&access.conditions.join("; "))),
];

pub(super) async fn who_can(args: WhoCanArgs, context: &Context) -> Result<(), Failure> {
    let key = context.key_or_alias_name(&args.key)?;
    let action = args.action.unwrap_or_default();
    list(ListAccessRequest { key, action, ..Default::default() }, WHO_COLUMNS, context).await
}

pub(super) async fn what_can(args: WhatCanArgs, context: &Context) -> Result<(), Failure> {
    let parent = context.explicit_namespace().cloned().map_or(Scope::Cluster, Scope::Namespace).to_string();
    let principal = identities::resolve(args.identity.clone(), context).await?;
    if principal != args.identity {
        note(&format!("note: showing the workload {principal}; name an operator as operators/NAME"));
    }
    let action = args.action.unwrap_or_default();
    list(ListAccessRequest { parent, principal, action, ..Default::default() }, WHAT_COLUMNS, context).await
}

async fn list(mut request: ListAccessRequest, columns: Columns<Access>, context: &Context) -> Result<(), Failure> {
    let evaluations = context.client().await?.evaluations();
    let mut accesses = Vec::new();
    let mut notes = Vec::new();
    loop {
        let page = evaluations.list_access(ListAccessRequest { page_size: PAGE_SIZE, ..request.clone() }).await?;
        accesses.extend(page.accesses);
        notes.extend(page.notes);
        if page.next_page_token.is_empty() {
            break;
        }
        request.page_token = page.next_page_token;
    }
    context.print_messages(accesses, columns)?;
    notes.iter().for_each(|text| note(&format!("note: {text}")));
    Ok(())
}

fn actions(access: &Access) -> String {
    match access.actions.split_at_checked(ACTIONS_SHOWN) {
        Some((shown, rest)) if rest.len() > 1 => format!("{} and {} more", shown.join(", "), rest.len()),
        _ => access.actions.join(", "),
    }
}
