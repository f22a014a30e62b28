//! `chancery security response`: shows and undoes automated responses, and sets whether they take effect.

use chancery_client::proto::security::v1::{
    GetSecuritySettingsRequest, ListResponsesRequest, Response, SecuritySettings, UndoResponseRequest,
    UpdateSecuritySettingsRequest,
};
use clap::{Args, Subcommand};
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::input::values::{from_wire_time, parse_duration, short_name, to_wire_duration};
use cli_common::output::fields::{format_fields, json_duration, or_dash, table_duration, table_time};
use cli_common::output::{Columns, printable};
use cli_common::{Context, Exit, Failure, cluster_time};
use serde_json::json;
use types::{Millis, Time};

/// Without `--all`, `security response list` shows monitored and skipped responses for this long.
const RECENT: Millis = Millis::from_hours(24);

/// Subcommands of `response`.
#[derive(Subcommand, Debug)]
pub(crate) enum ResponseCommand {
    /// List the active responses, and those that were monitored or skipped in the last 24 hours
    ///
    /// A monitored response shows what would have happened in enforce mode. Without --namespace, the list covers the
    /// whole cluster.
    List(ListArgs),
    /// End an active response now
    ///
    /// Logins and tokens that it revoked stay revoked. Further alerts start a new response only after you resolve
    /// the finding, or after this response would have expired.
    Undo(UndoArgs),
    /// Show or set whether responses take effect, how many identities they can contain, and for how long
    ///
    /// Leaving enforce mode undoes all active responses.
    Mode(ModeArgs),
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

/// Arguments of `security response mode`.
#[derive(Args, Debug)]
pub(crate) struct ModeArgs {
    /// The new mode: off records no responses, and monitor records what enforce would do
    #[arg(value_parser = ["off", "monitor", "enforce"])]
    mode: Option<String>,
    /// How many identities can be contained at once
    #[arg(long, value_name = "N")]
    max_contained: Option<u32>,
    /// How long new responses last, for example 30m
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    duration: Option<Millis>,
}

/// Runs a `response` subcommand.
pub(crate) async fn run(command: ResponseCommand, context: &Context) -> Result<(), Failure> {
    let (client, validate_only) = (context.client().await?, context.dry_run());
    match command {
        ResponseCommand::List(ListArgs { all, filter: FilterArgs { filter } }) => {
            let responses = client.responses();
            let parent = context.explicit_parent();
            let request = ListResponsesRequest { parent, filter: filter.clone(), ..Default::default() };
            let (rows, now) = (fetch_all(request, &responses).await?, cluster_time::fetch(&client).await?);
            let shown = rows.into_iter().filter(|row| all || !filter.is_empty() || is_current(row, now));
            context.print_messages(shown.collect(), RESPONSE_COLUMNS)
        }
        ResponseCommand::Undo(UndoArgs { id, reason }) => {
            let name = format!("responses/{id}");
            let request = UndoResponseRequest { name, reason, validate_only, ..Default::default() };
            context.print_message(&client.responses().undo(request).await?, response_text)
        }
        ResponseCommand::Mode(ModeArgs { mode: None, max_contained: None, duration: None }) => {
            if validate_only {
                let failure = Failure::new(Exit::Usage, "`--dry-run` needs a change to validate");
                return Err(failure.hint("pass a mode, `--max-contained` or `--duration`"));
            }
            print_mode(&client.security().settings(GetSecuritySettingsRequest::default()).await?, context)
        }
        ResponseCommand::Mode(ModeArgs { mode, max_contained, duration }) => {
            let response_duration = duration.map(to_wire_duration);
            let request = UpdateSecuritySettingsRequest {
                mode,
                max_contained,
                response_duration,
                validate_only,
                ..Default::default()
            };
            print_mode(&client.security().update_settings(request).await?, context)
        }
    }
}

/// Describes a response's steps, such as `throttle, isolate at agents/edge`.
pub(crate) fn steps_text(response: &Response) -> String {
    format_steps(&response.steps, &response.agents)
}

/// Like [`steps_text`], from a response's `steps` and `agents`.
pub(crate) fn format_steps(steps: &[String], agents: &[String]) -> String {
    let describe = |step: &String| match step.as_str() {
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
        "monitored" => "not enforced: monitor mode".to_owned(),
        "active" if response.effective_time.is_none() => "propagating".to_owned(),
        _ => or_dash(&response.reason),
    }),
];

fn response_text(response: &Response) -> String {
    printable(&format!("undid {} for {}: {}", response.name, response.subject, steps_text(response)))
}

/// Prints the settings that concern responses.
fn print_mode(settings: &SecuritySettings, context: &Context) -> Result<(), Failure> {
    let SecuritySettings { mode, max_contained, response_duration, .. } = settings;
    let duration = response_duration.as_ref();
    let text = format_fields(&[
        ("mode", mode.clone()),
        ("max contained", max_contained.to_string()),
        ("duration", table_duration(duration)),
    ]);
    let view = json!({ "mode": mode, "max_contained": max_contained, "response_duration": json_duration(duration) });
    context.print_as(&view, &text)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn monitored_response_shows_what_would_have_happened() {
        let response = Response {
            name: "responses/7".to_owned(),
            state: "monitored".to_owned(),
            steps: vec!["throttle".to_owned(), "isolate".to_owned()],
            agents: vec!["agents/edge".to_owned()],
            ..Response::default()
        };
        let text = cli_common::output::Table::of(RESPONSE_COLUMNS, &[response]).text();
        assert!(text.contains("throttle, isolate at agents/edge") && text.contains("not enforced"), "{text}");
    }
}
