//! `chancery security window`: manages maintenance windows and drills.

use chancery_client::proto::security::v1::{CreateWindowRequest, DeleteWindowRequest, ListWindowsRequest, Window};
use clap::{Args, Subcommand};
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::input::times::{TimeArg, parse_future_time};
use cli_common::input::values::{parse_cluster_scoped_name, parse_duration, short_name, to_wire_duration};
use cli_common::output::Columns;
use cli_common::output::fields::{full_time, or_dash};
use cli_common::{Context, Failure, cluster_time};
use types::detection::WindowKind;
use types::{Millis, Reason, ResourceKind, WindowName};

use super::{parse_rule_name, short_names};

/// Subcommands of `security window`.
#[derive(Subcommand, Debug)]
pub(crate) enum WindowCommand {
    /// List the maintenance windows and drills, including those that ended recently
    List(FilterArgs),
    /// Announce planned work, whose alerts are dropped, or a drill, whose findings are counted separately
    Create(CreateArgs),
    /// Delete a window, which ends it at once
    Delete {
        /// Name of the window
        #[arg(value_parser = parse_window_name)]
        name: String,
    },
}

/// Arguments of `security window create`.
#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// Name of the window: lowercase letters, digits and hyphens
    #[arg(value_parser = parse_window_name)]
    name: String,
    /// The principal that it covers, or a prefix followed by `*`
    #[arg(long, value_name = "PRINCIPAL")]
    subject: String,
    /// How long it lasts, at most 7d
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    duration: Millis,
    /// Only cover this rule; can be repeated
    #[arg(long = "rule", value_name = "RULE", value_parser = parse_rule_name)]
    rules: Vec<String>,
    /// When it starts, in UTC: "tomorrow 02:00", "2027-03-01 14:00", or a duration from now [default: now]
    #[arg(long, value_name = "TIME", value_parser = parse_future_time)]
    start: Option<TimeArg>,
    /// Label the findings as a drill and respond as usual, instead of dropping the alerts
    #[arg(long)]
    drill: bool,
    /// An explanation for the audit log
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

/// Runs a `security window` subcommand.
pub(super) async fn run(command: WindowCommand, context: &Context) -> Result<(), Failure> {
    let result = match command {
        WindowCommand::List(args) => list(&args.filter, context).await,
        WindowCommand::Create(args) => create(args, context).await,
        WindowCommand::Delete { name } => delete(name, context).await,
    };
    result.map_err(|failure| {
        failure
            .hint_for(Reason::NotFound, "chancery security window list")
            .hint_if_missing(ResourceKind::Rule, "chancery security rule list")
    })
}

async fn list(filter: &str, context: &Context) -> Result<(), Failure> {
    let detection = context.client().await?.detection();
    let request = ListWindowsRequest { filter: filter.to_owned(), ..Default::default() };
    context.print_messages(fetch_all(request, &detection).await?, WINDOW_COLUMNS)
}

async fn create(args: CreateArgs, context: &Context) -> Result<(), Failure> {
    let kind = if args.drill { WindowKind::Drill } else { WindowKind::Maintenance };
    let client = context.client().await?;
    let request = CreateWindowRequest {
        name: args.name,
        kind: kind.to_string(),
        subject: args.subject,
        rules: args.rules,
        start_time: cluster_time::resolve_field(&client, args.start).await?,
        duration: Some(to_wire_duration(args.duration)),
        reason: args.reason.unwrap_or_default(),
        validate_only: context.dry_run(),
        ..Default::default()
    };
    let window = client.detection().create_window(request).await;
    let window = window.map_err(|error| cluster_time::failure_with_hint(error, args.start))?;
    let text = format!("created {} ({kind}), which ends at {}", window.name, full_time(window.end_time.as_ref()));
    context.print_message_as(&window, &text)
}

async fn delete(name: String, context: &Context) -> Result<(), Failure> {
    let request = DeleteWindowRequest { name: name.clone(), validate_only: context.dry_run(), ..Default::default() };
    context.client().await?.detection().delete_window(request).await?;
    context.print_removed(&name, &format!("deleted {name}"))
}

fn parse_window_name(text: &str) -> Result<String, String> {
    parse_cluster_scoped_name(text, "windows", WindowName::parse)
}

const WINDOW_COLUMNS: Columns<Window> = &[
    ("WINDOW", |window| short_name(&window.name).to_owned()),
    ("KIND", |window| window.kind.clone()),
    ("SUBJECT", |window| window.subject.clone()),
    ("RULES", |window| if window.rules.is_empty() { "all".to_owned() } else { short_names(&window.rules) }),
    ("START", |window| full_time(window.start_time.as_ref())),
    ("END", |window| full_time(window.end_time.as_ref())),
    ("REASON", |window| or_dash(&window.reason)),
];
