//! `chancery security`: shows findings, contains identities, configures the detectors and checks compliance.

mod canary;
mod compliance;
mod finding;
mod identity;
mod indicator;
mod replay;
mod response;
mod risk;
mod rule;
mod status;
mod validate;
mod window;

use std::path::Path;

use chancery_client::proto::security::v1::{GetSecuritySettingsRequest, UpdateSecuritySettingsRequest};
use clap::{Args, Subcommand};
use cli_common::input::values::{
    parse_cluster_scoped_name, parse_duration, parse_on_off, short_name, to_wire_duration,
};
use cli_common::output::fields::{format_fields, or_dash, table_duration};
use cli_common::{Context, Failure};
use types::{Millis, RuleName};

use crate::shared::budget;

/// Subcommands of `security`.
#[derive(Subcommand, Debug)]
pub(crate) enum SecurityCommand {
    /// Show the seven security metrics with their targets, and the health of the detector
    Status,
    /// Show which identities called which services and used which keys in the last 24 hours
    ///
    /// Edges with denials come first, then the busiest. With --namespace, only calls to that namespace's services and
    /// keys are shown.
    Graph(status::GraphArgs),
    /// List, describe and resolve what the detectors found
    #[command(subcommand)]
    Finding(finding::FindingCommand),
    /// List and undo automated responses to findings
    #[command(subcommand)]
    Response(response::ResponseCommand),
    /// Quarantine or release an identity, or revoke its credentials
    #[command(subcommand)]
    Identity(identity::IdentityCommand),
    /// Check and report on PCI DSS, HIPAA, GDPR and NIST SP 800-53
    #[command(subcommand)]
    Compliance(compliance::ComplianceCommand),
    /// Set risk levels, and show what identity providers have reported about their users
    #[command(subcommand)]
    Risk(risk::RiskCommand),
    /// Manage Sigma rules, turn rules on and off, and enforce them
    #[command(subcommand)]
    Rule(rule::RuleCommand),
    /// Manage lists of known-bad addresses and certificates
    #[command(subcommand)]
    Indicator(indicator::IndicatorCommand),
    /// Manage canary keys, whose use is always a finding
    #[command(subcommand)]
    Canary(canary::CanaryCommand),
    /// Manage maintenance windows and drills
    #[command(subcommand)]
    Window(window::WindowCommand),
    /// Show what is left of the budgets in a namespace, for each caller that is using one
    Budgets,
    /// Show or change the settings of auditing, detection and response
    Settings(SettingsArgs),
    /// Show the findings in past events, and whom each rule would have stopped
    ///
    /// Reads the cluster's audit logs. The detectors run in this process, and change nothing in the cluster.
    Replay(replay::ReplayArgs),
}

/// Arguments of `security settings`.
#[derive(Args, Debug, Default, PartialEq)]
pub(crate) struct SettingsArgs {
    /// How long to observe a new identity before reporting deviations from its baseline, from 1m to 30d
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    learning_period: Option<Millis>,
    /// How many identities can be quarantined or isolated at once
    #[arg(long, value_name = "N")]
    max_contained: Option<u32>,
    /// How long new responses last, for example 30m
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    response_duration: Option<Millis>,
    /// Whether reads and key operations are answered before their audit records are synced, which is faster on a slow
    /// disk; a power cut can then lose the last records
    #[arg(long, value_name = "on|off", value_parser = parse_on_off)]
    deferred_audit_sync: Option<bool>,
}

/// Runs a `security` subcommand.
pub(crate) async fn run(command: SecurityCommand, context: &Context) -> Result<(), Failure> {
    match command {
        SecurityCommand::Status => status::run(context).await,
        SecurityCommand::Graph(args) => status::graph(args, context).await,
        SecurityCommand::Identity(command) => identity::run(command, context).await,
        SecurityCommand::Risk(command) => risk::run(command, context).await,
        SecurityCommand::Response(command) => response::run(command, context).await,
        SecurityCommand::Compliance(command) => compliance::run(command, context).await,
        SecurityCommand::Finding(command) => finding::run(command, context).await,
        SecurityCommand::Rule(command) => rule::run(command, context).await,
        SecurityCommand::Indicator(command) => indicator::run(command, context).await,
        SecurityCommand::Canary(command) => canary::run(command, context).await,
        SecurityCommand::Window(command) => window::run(command, context).await,
        SecurityCommand::Budgets => {
            let usage = budget::fetch_usage(context.parent(), context).await?;
            context.print_messages(usage, budget::COUNT_COLUMNS)
        }
        SecurityCommand::Settings(args) => settings(args, context).await,
        SecurityCommand::Replay(args) => replay::run(&args, context).await,
    }
}

async fn settings(args: SettingsArgs, context: &Context) -> Result<(), Failure> {
    let security = context.client().await?.security();
    let settings = if args == SettingsArgs::default() {
        security.settings(GetSecuritySettingsRequest {}).await?
    } else {
        let request = UpdateSecuritySettingsRequest {
            learning_period: args.learning_period.map(to_wire_duration),
            max_contained: args.max_contained,
            response_duration: args.response_duration.map(to_wire_duration),
            deferred_audit_sync: args.deferred_audit_sync,
            validate_only: context.dry_run(),
            ..Default::default()
        };
        security.update_settings(request).await?
    };
    let text = format_fields(&[
        ("learning period", table_duration(settings.learning_period.as_ref())),
        ("disabled rules", or_dash(&short_names(&settings.disabled_rules))),
        ("enforced rules", or_dash(&short_names(&settings.enforced_rules))),
        ("max contained", settings.max_contained.to_string()),
        ("response duration", table_duration(settings.response_duration.as_ref())),
        ("deferred audit sync", if settings.deferred_audit_sync { "on" } else { "off" }.to_owned()),
    ]);
    context.print_message_as(&settings, &text)
}

/// Parses the short or full name of a rule, and returns the full name.
fn parse_rule_name(text: &str) -> Result<String, String> {
    parse_cluster_scoped_name(text, "rules", RuleName::parse)
}

fn short_names(names: &[String]) -> String {
    names.iter().map(|name| short_name(name)).collect::<Vec<_>>().join(",")
}

fn read_text(path: &Path) -> Result<String, Failure> {
    std::fs::read_to_string(path).map_err(|error| Failure::from_file_error("read", path, &error))
}
