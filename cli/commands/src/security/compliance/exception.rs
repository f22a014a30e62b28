//! `chancery security compliance exception`: manages accepted failures of compliance checks.

use chancery_client::proto::compliance::v1::{
    CreateExceptionRequest, DeleteExceptionRequest, Exception, ListExceptionsRequest,
};
use clap::{Args, Subcommand};
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::input::values::{parse_cluster_scoped_name, parse_duration, short_name, to_wire_duration};
use cli_common::output::Columns;
use cli_common::output::fields::full_time;
use cli_common::{Context, Failure, ResultExt as _};
use types::{ExceptionName, Millis, Reason};

/// Subcommands of `security compliance exception`.
#[derive(Subcommand, Debug)]
pub(crate) enum ExceptionCommand {
    /// List the exceptions, including those that expired in the last 30 days
    List(FilterArgs),
    /// Accept the failure of a check for a limited time, so that it does not fail `security compliance check`
    Create(CreateArgs),
    /// Delete an exception, which ends it at once
    Delete {
        /// Name of the exception
        #[arg(value_parser = parse_exception_name)]
        name: String,
    },
}

/// Arguments of `security compliance exception create`.
#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// Name of the exception: lowercase letters, digits and hyphens
    #[arg(value_parser = parse_exception_name)]
    name: String,
    /// The check whose failure is accepted
    #[arg(long, value_name = "ID")]
    check: String,
    /// Only cover this resource, exactly as `security compliance check` prints it [default: all resources]
    #[arg(long, value_name = "RESOURCE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    resource: Option<String>,
    /// The person or team that is accountable for it
    #[arg(long, value_name = "TEXT")]
    owner: String,
    /// Why the failure is accepted
    #[arg(long, value_name = "TEXT")]
    reason: String,
    /// How long it applies, at most 365d
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    duration: Millis,
}

/// Runs a `security compliance exception` subcommand.
pub(super) async fn run(command: ExceptionCommand, context: &Context) -> Result<(), Failure> {
    let result = match command {
        ExceptionCommand::List(args) => list(&args.filter, context).await,
        ExceptionCommand::Create(args) => create(args, context).await,
        ExceptionCommand::Delete { name } => delete(name, context).await,
    };
    result.hint_for(Reason::NotFound, "chancery security compliance exception list")
}

async fn list(filter: &str, context: &Context) -> Result<(), Failure> {
    let service = context.client().await?.compliance();
    let request = ListExceptionsRequest { filter: filter.to_owned(), ..Default::default() };
    context.print_messages(fetch_all(request, &service).await?, EXCEPTION_COLUMNS)
}

async fn create(args: CreateArgs, context: &Context) -> Result<(), Failure> {
    let request = CreateExceptionRequest {
        name: args.name,
        check: args.check,
        resource: args.resource.unwrap_or_default(),
        owner: args.owner,
        reason: args.reason,
        duration: Some(to_wire_duration(args.duration)),
        validate_only: context.dry_run(),
        ..Default::default()
    };
    let exception = context.client().await?.compliance().create_exception(request).await?;
    let text = format!("created {}, which expires at {}", exception.name, full_time(exception.expire_time.as_ref()));
    context.print_message_as(&exception, &text)
}

async fn delete(name: String, context: &Context) -> Result<(), Failure> {
    let request = DeleteExceptionRequest { name: name.clone(), validate_only: context.dry_run(), ..Default::default() };
    context.client().await?.compliance().delete_exception(request).await?;
    context.print_removed(&name, &format!("deleted {name}"))
}

fn parse_exception_name(text: &str) -> Result<String, String> {
    parse_cluster_scoped_name(text, "exceptions", ExceptionName::parse)
}

const EXCEPTION_COLUMNS: Columns<Exception> = &[
    ("EXCEPTION", |exception| short_name(&exception.name).to_owned()),
    ("CHECK", |exception| exception.check.clone()),
    ("RESOURCE", |exception| if exception.resource.is_empty() { "all".to_owned() } else { exception.resource.clone() }),
    ("OWNER", |exception| exception.owner.clone()),
    ("STATE", |exception| if exception.expired { "expired" } else { "active" }.to_owned()),
    ("EXPIRES", |exception| full_time(exception.expire_time.as_ref())),
    ("REASON", |exception| exception.reason.clone()),
];
