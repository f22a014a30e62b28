//! `chancery key alias`: manages aliases, which are alternative key names that can be moved to another key.

use chancery_client::proto::kms::v1::{
    Alias, CreateAliasRequest, DeleteAliasRequest, GetAliasRequest, ListAliasesRequest, UpdateAliasRequest,
};
use clap::{Args, Subcommand};
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::input::values::{key_display_name, short_name};
use cli_common::output::Columns;
use cli_common::output::fields::{format_fields, table_time};
use cli_common::{Context, Failure};
use types::{AliasName, Reason, ResourceKind};

/// Subcommands of `alias`.
#[derive(Subcommand, Debug)]
pub(crate) enum AliasCommand {
    /// Create an alias, so that alias/NAME can be used in place of the key's name
    Create(CreateArgs),
    /// Point an alias at another key atomically
    ///
    /// When the command returns, no node resolves the alias to the previous key. Existing ciphertexts still decrypt,
    /// because a ciphertext identifies its key. Signatures and MACs do not: verify them with the key and version that
    /// `crypto sign` reported, not with the alias.
    Update(UpdateArgs),
    /// List the aliases in the namespace
    List(FilterArgs),
    /// Show which key an alias points to
    Describe(AliasNameArgs),
    /// Delete an alias; the key is not affected
    Delete(AliasNameArgs),
}

/// Arguments of `key alias create`.
#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// Name of the alias: letters, digits, `-`, `_` and `.`; the AWS KMS API shows `.` as `/`
    name: AliasName,
    /// Target key, in the same namespace
    #[arg(long, value_name = "KEY")]
    key: String,
}

/// Arguments of `key alias update`.
#[derive(Args, Debug)]
pub(crate) struct UpdateArgs {
    /// Short name, or namespaces/NAMESPACE/aliases/NAME
    name: String,
    /// New target key, in the same namespace
    #[arg(long, value_name = "KEY")]
    key: String,
}

/// Arguments of the commands that take only an alias name.
#[derive(Args, Debug)]
pub(crate) struct AliasNameArgs {
    /// Short name, or namespaces/NAMESPACE/aliases/NAME
    name: String,
}

const ALIAS_COLUMNS: Columns<Alias> = &[
    ("ALIAS", |alias| key_display_name(&alias.name)),
    ("KEY", |alias| short_name(&alias.key).to_owned()),
    ("CREATED", |alias| table_time(alias.create_time.as_ref())),
];

fn alias_text(alias: &Alias) -> String {
    format_fields(&[
        ("name", alias.name.clone()),
        ("key", alias.key.clone()),
        ("created", table_time(alias.create_time.as_ref())),
        ("etag", alias.etag.clone()),
    ])
}

/// Runs an `alias` subcommand.
pub(crate) async fn run(command: AliasCommand, context: &Context) -> Result<(), Failure> {
    let result = match command {
        AliasCommand::Create(args) => create(args, context).await,
        AliasCommand::Update(args) => update(args, context).await,
        AliasCommand::List(args) => list(args, context).await,
        AliasCommand::Describe(args) => describe(&args.name, context).await,
        AliasCommand::Delete(args) => delete(&args.name, context).await,
    };
    result.map_err(|failure| {
        failure
            .hint_for(Reason::NotFound, "chancery key alias list")
            .hint_if_missing(ResourceKind::Key, "chancery key list")
            .hint_for(Reason::AlreadyExists, "chancery key alias update")
    })
}

async fn create(args: CreateArgs, context: &Context) -> Result<(), Failure> {
    let request = CreateAliasRequest {
        parent: context.parent(),
        alias_id: args.name.to_string(),
        key: context.key_name(&args.key)?,
        validate_only: context.dry_run(),
        ..Default::default()
    };
    let alias = context.client().await?.keys().create_alias(request).await?;
    print_result(context, "created", alias)
}

async fn update(args: UpdateArgs, context: &Context) -> Result<(), Failure> {
    let request = UpdateAliasRequest {
        name: context.alias_name(&args.name)?,
        key: context.key_name(&args.key)?,
        validate_only: context.dry_run(),
        ..Default::default()
    };
    let moved = context.client().await?.keys().update_alias(request).await?;
    print_result(context, "moved", moved)
}

async fn list(args: FilterArgs, context: &Context) -> Result<(), Failure> {
    let keys = context.client().await?.keys();
    let request = ListAliasesRequest { parent: context.parent(), filter: args.filter, ..Default::default() };
    context.print_messages(fetch_all(request, &keys).await?, ALIAS_COLUMNS)
}

async fn describe(name: &str, context: &Context) -> Result<(), Failure> {
    let request = GetAliasRequest { name: context.alias_name(name)? };
    context.print_message(&context.client().await?.keys().get_alias(request).await?, alias_text)
}

async fn delete(name: &str, context: &Context) -> Result<(), Failure> {
    let name = context.alias_name(name)?;
    let keys = context.client().await?.keys();
    let current = keys.get_alias(GetAliasRequest { name: name.clone() }).await?;
    // The etag makes the delete fail if the alias has changed since it was read.
    let request =
        DeleteAliasRequest { name, etag: current.etag.clone(), validate_only: context.dry_run(), ..Default::default() };
    keys.delete_alias(request).await?;
    print_result(context, "deleted", current)
}

fn print_result(context: &Context, action: &str, alias: Alias) -> Result<(), Failure> {
    context
        .print_message_as(&alias, &format!("{action} {} → {}", key_display_name(&alias.name), short_name(&alias.key)))
}
