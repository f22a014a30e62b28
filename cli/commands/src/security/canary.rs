//! `chancery security canary`: manages canary keys, which no legitimate caller uses.

use chancery_client::proto::kms::v1::CreateKeyRequest;
use chancery_client::proto::security::v1::{Canary, CreateCanaryRequest, DeleteCanaryRequest, ListCanariesRequest};
use clap::{Args, Subcommand};
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::input::values::short_name;
use cli_common::output::Columns;
use cli_common::output::fields::full_time;
use cli_common::{Context, Failure, ResultExt as _};
use serde_json::json;
use types::Reason;

/// Subcommands of `security canary`.
#[derive(Subcommand, Debug)]
pub(crate) enum CanaryCommand {
    /// List the canary keys; with --namespace, only those in it
    List(FilterArgs),
    /// Make a key a canary, and create it first if it does not exist
    ///
    /// The key looks like any other to the readers of its namespace. Choose a name that an attacker would try.
    Create(KeyArgs),
    /// Stop treating a key as a canary; the key is not affected
    Delete(KeyArgs),
}

/// Arguments of the commands that take a key.
#[derive(Args, Debug)]
pub(crate) struct KeyArgs {
    /// Short name, or namespaces/NAMESPACE/keys/NAME
    key: String,
}

/// Runs a `security canary` subcommand.
pub(super) async fn run(command: CanaryCommand, context: &Context) -> Result<(), Failure> {
    match command {
        CanaryCommand::List(args) => list(&args.filter, context).await,
        CanaryCommand::Create(args) => create(context.key_name(&args.key)?, context).await,
        CanaryCommand::Delete(args) => delete(context.key_name(&args.key)?, context)
            .await
            .hint_for(Reason::NotFound, "chancery security canary list"),
    }
}

async fn list(filter: &str, context: &Context) -> Result<(), Failure> {
    let detection = context.client().await?.detection();
    let request = ListCanariesRequest { filter: filter.to_owned(), ..Default::default() };
    let prefix = context.explicit_namespace().map(|name| format!("namespaces/{name}/")).unwrap_or_default();
    let canaries = fetch_all(request, &detection).await?.into_iter().filter(|canary| canary.key.starts_with(&prefix));
    context.print_messages(canaries.collect(), CANARY_COLUMNS)
}

async fn create(key: String, context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let validate_only = context.dry_run();
    let request = CreateCanaryRequest { key: key.clone(), validate_only, ..Default::default() };
    // Marking first proves that the caller may manage canaries, so that a refusal leaves no key behind.
    let (canary, text) = match client.detection().create_canary(request.clone()).await {
        Err(error) if error.reason() == Some(Reason::NotFound) => {
            let parent = key.rsplit_once("/keys/").map_or("", |(parent, _)| parent).to_owned();
            let key_id = short_name(&key).to_owned();
            client.keys().create(CreateKeyRequest { parent, key_id, validate_only, ..Default::default() }).await?;
            let canary = match validate_only {
                true => Canary { key: key.clone(), ..Canary::default() },
                false => client.detection().create_canary(request).await?,
            };
            (canary, format!("created {key} as a canary"))
        }
        result => (result?, format!("marked {key} as a canary: any use of it is now a finding")),
    };
    context.print_message_as(&canary, &text)
}

async fn delete(key: String, context: &Context) -> Result<(), Failure> {
    let request = DeleteCanaryRequest { key: key.clone(), validate_only: context.dry_run(), ..Default::default() };
    context.client().await?.detection().delete_canary(request).await?;
    context.print_as(&json!({"key": key}), &format!("{key} is no longer a canary"))
}

const CANARY_COLUMNS: Columns<Canary> = &[
    ("KEY", |canary| canary.key.clone()),
    ("SINCE", |canary| full_time(canary.update_time.as_ref())),
    ("BY", |canary| canary.updated_by.clone()),
];
