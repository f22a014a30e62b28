//! `chancery security rule`: manages Sigma rules, turns rules on and off, and enforces them.

use std::path::{Path, PathBuf};

use chancery_client::proto::security::v1::{
    DeleteRuleRequest, ListRulesRequest, Rule, SetRuleRequest, UpdateSecuritySettingsRequest,
};
use clap::{Args, Subcommand};
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::input::times::{TimeArg, parse_past_time};
use cli_common::input::values::short_name;
use cli_common::output::fields::{format_fields, or_dash};
use cli_common::output::{Columns, Show as _, note, printable};
use cli_common::{Context, Exit, Failure, ResultExt as _, cluster_time};
use serde_json::json;
use types::{Reason, RuleName};

use super::{parse_rule_name, read_text, replay, validate};

const LIST_HINT: &str = "chancery security rule list";

/// Subcommands of `security rule`.
#[derive(Subcommand, Debug)]
pub(crate) enum RuleCommand {
    /// List the shipped and user-written rules
    List(FilterArgs),
    /// Show a rule, with its Sigma YAML
    Describe(RuleNameArgs),
    /// Create or replace Sigma rules; nothing is changed if any file is invalid
    Set(SetArgs),
    /// Delete a user-written rule
    Delete(RuleNameArgs),
    /// Turn a rule on again
    Enable(RuleNameArgs),
    /// Turn a shipped or user-written rule off
    Disable(RuleNameArgs),
    /// Show whom a rule would have stopped, and then give its findings an automated response
    ///
    /// Replays the cluster's audit logs in this process, and asks for confirmation. A rule that is not enforced only
    /// reports. A new cluster enforces only canary-key.
    Enforce(EnforceArgs),
    /// Make a rule only report, and undo its active responses
    Unenforce(RuleNameArgs),
    /// Check Sigma files without a cluster
    Validate(validate::ValidateArgs),
}

/// Arguments of the commands that take only a rule's name.
#[derive(Args, Debug)]
pub(crate) struct RuleNameArgs {
    /// Name of the rule
    #[arg(value_parser = parse_rule_name)]
    name: String,
}

/// Arguments of `security rule enforce`.
#[derive(Args, Debug)]
pub(crate) struct EnforceArgs {
    /// Name of the rule
    #[arg(value_parser = parse_rule_name)]
    name: String,
    /// Replay the audit records since this time, in UTC: yesterday, 2026-12-30, or an age such as 7d
    #[arg(long, value_name = "TIME", value_parser = parse_past_time, default_value = "30d")]
    since: TimeArg,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

/// Arguments of `security rule set`.
#[derive(Args, Debug)]
pub(crate) struct SetArgs {
    /// Sigma files; a rule is named after its file, without the extension
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
}

/// Runs a `security rule` subcommand.
pub(super) async fn run(command: RuleCommand, context: &Context) -> Result<(), Failure> {
    let result = match command {
        RuleCommand::List(args) => {
            list(&args.filter, context).await.and_then(|rules| context.print_messages(rules, RULE_COLUMNS))
        }
        RuleCommand::Describe(args) => describe(&args.name, context).await,
        RuleCommand::Set(args) => set(&args.files, context).await,
        RuleCommand::Delete(args) => delete(args.name, context).await,
        RuleCommand::Enable(args) => set_disabled(args.name, false, context).await,
        RuleCommand::Disable(args) => set_disabled(args.name, true, context).await,
        RuleCommand::Enforce(args) => enforce(args, context).await,
        RuleCommand::Unenforce(args) => set_enforced(args.name, false, context).await,
        RuleCommand::Validate(args) => validate::run(&args, context),
    };
    result.hint_for(Reason::NotFound, LIST_HINT)
}

async fn list(filter: &str, context: &Context) -> Result<Vec<Rule>, Failure> {
    let detection = context.client().await?.detection();
    let request = ListRulesRequest { filter: filter.to_owned(), ..Default::default() };
    Ok(fetch_all(request, &detection).await?)
}

async fn describe(name: &str, context: &Context) -> Result<(), Failure> {
    let missing = || Failure::new(Exit::NotFound, format!("rule `{}` not found", short_name(name))).hint(LIST_HINT);
    context.print_message(&list(&format!("name = \"{name}\""), context).await?.pop().ok_or_else(missing)?, rule_text)
}

async fn set(files: &[PathBuf], context: &Context) -> Result<(), Failure> {
    let mut requests: Vec<SetRuleRequest> = Vec::new();
    for path in files {
        let name = name_of(path)?;
        if requests.iter().any(|other| other.name == name) {
            return Err(Failure::new(Exit::Usage, format!("two files would both become `{name}`: rename one")));
        }
        requests.push(SetRuleRequest { name, text: read_text(path)?, ..Default::default() });
    }
    let detection = context.client().await?.detection();
    let passes: &[bool] = match (context.dry_run(), files) {
        (true, _) => &[true],
        (false, [_]) => &[false],
        (false, _) => &[true, false],
    };
    let mut rules = Vec::new();
    for &validate_only in passes {
        rules.clear();
        for (path, request) in files.iter().zip(&requests) {
            let rule = detection.set_rule(SetRuleRequest { validate_only, ..request.clone() }).await;
            let rule = rule.map_err(|error| Failure::from(error).with_prefix(&path.display().to_string()))?;
            rules.push(rule);
        }
    }
    let line = |rule: &Rule| format!("applied {}{}", rule.name, if rule.disabled { " (disabled)" } else { "" });
    context.print_message_as(&rules, &rules.iter().map(line).collect::<Vec<_>>().join("\n"))
}

fn name_of(path: &Path) -> Result<String, Failure> {
    validate::name_of(path)
        .map(|name| format!("rules/{name}"))
        .map_err(|error| Failure::new(Exit::Invalid, format!("rename `{}`: {error}", path.display())))
}

async fn delete(name: String, context: &Context) -> Result<(), Failure> {
    let request = DeleteRuleRequest { name: name.clone(), validate_only: context.dry_run(), ..Default::default() };
    context.client().await?.detection().delete_rule(request).await?;
    context.print_removed(&name, &format!("deleted {name}"))
}

async fn set_disabled(name: String, disabled: bool, context: &Context) -> Result<(), Failure> {
    let mut request = UpdateSecuritySettingsRequest { validate_only: context.dry_run(), ..Default::default() };
    let (rules, verb) =
        if disabled { (&mut request.disable_rules, "disabled") } else { (&mut request.enable_rules, "enabled") };
    rules.push(name.clone());
    context.client().await?.security().update_settings(request).await?;
    context.print_as(&json!({"name": name, "disabled": disabled}), &format!("{verb} {name}"))
}

async fn enforce(EnforceArgs { name, since, yes }: EnforceArgs, context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let rule = RuleName::parse(short_name(&name)).ok();
    let since = cluster_time::resolve(&client, since).await?;
    note(&replay::replay(&client, since, rule.as_ref()).await?.text());
    if !yes && !context.dry_run() {
        note(&format!("Enforce `{}`? Type `yes` to continue:", short_name(&name)));
        let mut answer = String::new();
        if std::io::stdin().read_line(&mut answer).is_err() || answer.trim() != "yes" {
            return Err(Failure::new(Exit::Failed, "canceled: nothing was changed").hint("in a script, pass `--yes`"));
        }
    }
    set_enforced(name, true, context).await
}

async fn set_enforced(name: String, enforced: bool, context: &Context) -> Result<(), Failure> {
    let mut request = UpdateSecuritySettingsRequest { validate_only: context.dry_run(), ..Default::default() };
    let (rules, result) = if enforced {
        (&mut request.enforce_rules, "is enforced")
    } else {
        (&mut request.unenforce_rules, "only reports")
    };
    rules.push(name.clone());
    context.client().await?.security().update_settings(request).await?;
    context.print_as(&json!({"name": name, "enforced": enforced}), &format!("{name} {result}"))
}

fn status(rule: &Rule) -> String {
    match (rule.error.as_str(), rule.disabled) {
        ("", false) => if rule.enforced { "enforced" } else { "enabled" }.to_owned(),
        ("", true) => "disabled".to_owned(),
        (error, _) => format!("invalid ({error})"),
    }
}

fn origin(rule: &Rule) -> String {
    if rule.shipped { "shipped".to_owned() } else { rule.updated_by.clone() }
}

const RULE_COLUMNS: Columns<Rule> = &[
    ("RULE", |rule| short_name(&rule.name).to_owned()),
    ("SEVERITY", |rule| or_dash(&rule.severity)),
    ("ATT&CK", |rule| or_dash(&rule.technique)),
    ("TITLE", |rule| or_dash(&rule.title)),
    ("FROM", origin),
    ("STATUS", status),
];

fn rule_text(rule: &Rule) -> String {
    let fields = [
        ("name", rule.name.clone()),
        ("title", or_dash(&rule.title)),
        ("description", or_dash(&rule.description.split_whitespace().collect::<Vec<_>>().join(" "))),
        ("severity", or_dash(&rule.severity)),
        ("ATT&CK", or_dash(&rule.technique)),
        ("response", or_dash(&rule.steps.join(", "))),
        ("from", origin(rule)),
        ("status", status(rule)),
    ];
    format!("{}\n\n{}", format_fields(&fields), rule.text.lines().map(printable).collect::<Vec<_>>().join("\n"))
}
