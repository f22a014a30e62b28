//! `chancery security response`: shows and undoes automated responses.

use chancery_client::proto::security::v1::{ListResponsesRequest, Response, UndoResponseRequest};
use clap::{Args, Subcommand};
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::input::values::{from_wire_time, short_name};
use cli_common::output::fields::{or_dash, table_time};
use cli_common::output::{Columns, printable};
use cli_common::{Context, Failure, cluster_time};
use types::{Millis, Time};

/// Without `--all`, `security response list` shows skipped responses for this long.
const RECENT: Millis = Millis::from_hours(24);

/// Subcommands of `response`.
#[derive(Subcommand, Debug)]
pub(crate) enum ResponseCommand {
    /// List the active responses, and those that were skipped in the last 24 hours
    ///
    /// Without --namespace, the list covers the whole cluster.
    List(ListArgs),
    /// End a response now, or the revocation that has outlasted it
    ///
    /// A login or token that it revoked stays revoked. Further alerts start a new response only after you resolve
    /// the finding, or after this response would have expired.
    Undo(UndoArgs),
}

/// Arguments of `security response list`.
#[derive(Args, Debug)]
pub(crate) struct ListArgs {
    /// Include older responses, and those that expired or were undone; --filter does so too
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    filter: FilterArgs,
}

/// Arguments of `security response undo`.
#[derive(Args, Debug)]
pub(crate) struct UndoArgs {
    /// The ID of the response, which is also that of its finding
    #[arg(value_parser = parse_id)]
    id: u64,
    /// Why the response is undone, for the audit log
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    reason: String,
}

/// Runs a `response` subcommand.
pub(crate) async fn run(command: ResponseCommand, context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let validate_only = context.dry_run();
    match command {
        ResponseCommand::List(ListArgs { all, filter: FilterArgs { filter } }) => {
            let responses = client.responses();
            let parent = context.explicit_parent();
            let request = ListResponsesRequest { parent, filter: filter.clone(), ..Default::default() };
            let rows = fetch_all(request, &responses).await?;
            let now = cluster_time::fetch(&client).await?;
            let shown = rows.into_iter().filter(|row| all || !filter.is_empty() || is_current(row, now));
            context.print_messages(shown.collect(), RESPONSE_COLUMNS)
        }
        ResponseCommand::Undo(UndoArgs { id, reason }) => {
            let name = format!("responses/{id}");
            let request = UndoResponseRequest { name, reason, validate_only, ..Default::default() };
            context.print_message(&client.responses().undo(request).await?, response_text)
        }
    }
}

/// Describes a response's steps, such as `revoke token:4f1c…` or `isolate at agents/edge`.
pub(crate) fn steps_text(response: &Response) -> String {
    format_steps(&response.steps, &response.agents, &response.credential)
}

/// Like [`steps_text`], from a response's `steps`, `agents` and `credential`.
pub(crate) fn format_steps(steps: &[String], agents: &[String], credential: &str) -> String {
    let describe = |step: &String| match step.as_str() {
        "revoke" => format!("revoke {credential}"),
        "isolate" if !agents.is_empty() => format!("isolate at {}", agents.join(" and ")),
        _ => step.clone(),
    };
    steps.iter().map(describe).collect::<Vec<_>>().join(", ")
}

const RESPONSE_COLUMNS: Columns<Response> = &[
    ("ID", |response| short_name(&response.name).to_owned()),
    ("STATE", |response| if response.drill { format!("{} (drill)", response.state) } else { response.state.clone() }),
    ("SUBJECT", |response| response.subject.clone()),
    ("RULE", |response| short_name(&response.rule).to_owned()),
    ("STEPS", steps_text),
    ("STARTED", |response| table_time(response.create_time.as_ref())),
    ("ENDS", |response| table_time(response.end_time.as_ref().or(response.expire_time.as_ref()))),
    ("NOTE", |response| match response.state.as_str() {
        "active" if response.effective_time.is_none() => "propagating".to_owned(),
        _ => or_dash(&response.reason),
    }),
];

fn response_text(response: &Response) -> String {
    printable(&format!("undid {} for {}: {}", response.name, response.subject, steps_text(response)))
}

/// Returns whether `security response list` shows a response without `--all`.
fn is_current(response: &Response, now: Time) -> bool {
    let is_recent = response.create_time.as_ref().is_some_and(|time| now.since(from_wire_time(time)) < RECENT);
    response.state == "active" || (response.end_time.is_none() && is_recent)
}

fn parse_id(text: &str) -> Result<u64, String> {
    let id = text.strip_prefix("responses/").or_else(|| text.strip_prefix("findings/")).unwrap_or(text);
    id.parse().map_err(|_| "expected a number from `chancery security response list`, such as 412".to_owned())
}
