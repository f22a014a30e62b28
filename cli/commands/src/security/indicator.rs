//! `chancery security indicator`: manages lists of known-bad addresses and certificates.

use std::path::PathBuf;

use chancery_client::proto::security::v1::{
    DeleteIndicatorListRequest, IndicatorList, ListIndicatorListsRequest, SetIndicatorListRequest,
};
use clap::{Args, Subcommand};
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::input::values::{parse_cluster_scoped_name, short_name};
use cli_common::output::fields::full_time;
use cli_common::output::{Columns, counted};
use cli_common::{Context, Exit, Failure, ResultExt as _};
use types::{IndicatorListName, Reason};

use super::read_text;

const LIST_HINT: &str = "chancery security indicator list";

/// Subcommands of `security indicator`.
#[derive(Subcommand, Debug)]
pub(crate) enum IndicatorCommand {
    /// List the indicator lists
    List(FilterArgs),
    /// Print the indicators of a list, one per line
    Describe(ListNameArgs),
    /// Create or replace a list
    Set(SetArgs),
    /// Delete a list
    Delete(ListNameArgs),
}

/// Arguments of the commands that take only a list's name.
#[derive(Args, Debug)]
pub(crate) struct ListNameArgs {
    /// Name of the list
    #[arg(value_parser = parse_list_name)]
    name: String,
}

/// Arguments of `security indicator set`.
#[derive(Args, Debug)]
pub(crate) struct SetArgs {
    /// Name of the list: lowercase letters, digits and hyphens
    #[arg(value_parser = parse_list_name)]
    name: String,
    /// One IP address, CIDR range or SHA-256 of a certificate per line; `#` and `;` start a comment
    file: PathBuf,
}

/// Runs a `security indicator` subcommand.
pub(super) async fn run(command: IndicatorCommand, context: &Context) -> Result<(), Failure> {
    let result = match command {
        IndicatorCommand::List(args) => {
            list(&args.filter, context).await.and_then(|all| context.print_messages(all, INDICATOR_COLUMNS))
        }
        IndicatorCommand::Describe(args) => describe(&args.name, context).await,
        IndicatorCommand::Set(args) => set(args, context).await,
        IndicatorCommand::Delete(args) => delete(args.name, context).await,
    };
    result.hint_for(Reason::NotFound, LIST_HINT)
}

async fn list(filter: &str, context: &Context) -> Result<Vec<IndicatorList>, Failure> {
    let detection = context.client().await?.detection();
    let request = ListIndicatorListsRequest { filter: filter.to_owned(), ..Default::default() };
    Ok(fetch_all(request, &detection).await?)
}

async fn describe(name: &str, context: &Context) -> Result<(), Failure> {
    let missing =
        || Failure::new(Exit::NotFound, format!("indicator list `{}` not found", short_name(name))).hint(LIST_HINT);
    let found = list(&format!("name = \"{name}\""), context).await?.pop().ok_or_else(missing)?;
    context.print_message_as(&found, &found.indicators.join("\n"))
}

async fn set(args: SetArgs, context: &Context) -> Result<(), Failure> {
    let request = SetIndicatorListRequest {
        name: args.name,
        text: read_text(&args.file)?,
        validate_only: context.dry_run(),
        ..Default::default()
    };
    let list = context.client().await?.detection().set_indicator_list(request).await?;
    let text = format!("applied {} with {}", list.name, counted(list.indicators.len() as u64, "indicator"));
    context.print_message_as(&list, &text)
}

async fn delete(name: String, context: &Context) -> Result<(), Failure> {
    let request =
        DeleteIndicatorListRequest { name: name.clone(), validate_only: context.dry_run(), ..Default::default() };
    context.client().await?.detection().delete_indicator_list(request).await?;
    context.print_removed(&name, &format!("deleted {name}"))
}

fn parse_list_name(text: &str) -> Result<String, String> {
    parse_cluster_scoped_name(text, "indicatorLists", IndicatorListName::parse)
}

const INDICATOR_COLUMNS: Columns<IndicatorList> = &[
    ("LIST", |list| short_name(&list.name).to_owned()),
    ("INDICATORS", |list| list.indicators.len().to_string()),
    ("UPDATED", |list| full_time(list.update_time.as_ref())),
    ("BY", |list| list.updated_by.clone()),
];
