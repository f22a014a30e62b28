//! `chancery security finding`: lists, describes and resolves what the detectors found.

use chancery_client::proto::security::v1::{
    Chart, Finding, GetFindingRequest, Incident, ListFindingsRequest, ResolveFindingRequest, Response,
};
use clap::builder::PossibleValuesParser;
use clap::{Args, Subcommand};
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::input::values::{from_wire_time, now, short_name};
use cli_common::output::fields::{format_fields, full_time, or_dash, rfc3339, table_duration};
use cli_common::output::{Columns, Table, counted, printable};
use cli_common::{Context, Failure, ResultExt as _};
use types::detection::{Severity, Verdict};
use types::shell::shell_quote;
use types::{Millis, Reason};

use super::response::steps_text;

/// How many values of a chart `security finding describe` shows as text.
const CHART_VALUES_SHOWN: usize = 10;

/// Subcommands of `finding`.
#[derive(Subcommand, Debug)]
pub(crate) enum FindingCommand {
    /// List the open findings, newest first; with --namespace, only those about its workloads
    List(ListArgs),
    /// Show what happened, what the credential has taken, its other findings, and how to revoke it
    Describe {
        /// The number from `security finding list`, or findings/ID
        #[arg(value_parser = parse_id)]
        id: u64,
    },
    /// Close a finding, or correct its verdict
    ///
    /// The verdict `benign` also undoes the response, and keeps the same alert from opening a new finding for an hour.
    /// With the other verdicts, the response stays until it expires.
    Resolve(ResolveArgs),
}

/// Arguments of `security finding list`.
#[derive(Args, Debug)]
pub(crate) struct ListArgs {
    /// Include resolved findings
    #[arg(long)]
    all: bool,
    /// Only list findings of this severity or higher
    #[arg(long, value_parser = PossibleValuesParser::new(Severity::ALL.iter().map(|value| value.as_str())))]
    severity: Option<String>,
    /// Only list findings about this principal; `*` matches any text
    #[arg(long, value_name = "PRINCIPAL")]
    subject: Option<String>,
    #[command(flatten)]
    filter: FilterArgs,
}

/// Arguments of `security finding resolve`.
#[derive(Args, Debug)]
pub(crate) struct ResolveArgs {
    /// The number from `security finding list`, or findings/ID
    #[arg(value_parser = parse_id)]
    id: u64,
    /// What it was: an attack, a false positive or an exercise
    #[arg(long, value_parser = PossibleValuesParser::new(Verdict::ALL.iter().map(|value| value.as_str())))]
    verdict: String,
    /// An explanation for the audit log
    #[arg(long, value_name = "TEXT")]
    comment: Option<String>,
}

/// Runs a `finding` subcommand.
pub(crate) async fn run(command: FindingCommand, context: &Context) -> Result<(), Failure> {
    let result = match command {
        FindingCommand::List(args) => list(args, context).await,
        FindingCommand::Describe { id } => describe(id, context).await,
        FindingCommand::Resolve(args) => resolve(args, context).await,
    };
    result.hint_for(Reason::NotFound, "chancery security finding list --all")
}

async fn list(args: ListArgs, context: &Context) -> Result<(), Failure> {
    let findings = context.client().await?.findings();
    let parent = context.explicit_parent();
    let filter = args.to_filter();
    let request = ListFindingsRequest { parent: parent.clone(), filter, ..Default::default() };
    let found = fetch_all(request, &findings).await.map_err(|error| match parent.is_empty() {
        true => {
            Failure::from(error).hint_for(Reason::PermissionDenied, "chancery security finding list --namespace NAME")
        }
        false => Failure::from(error),
    })?;
    context.print_messages(found, FINDING_COLUMNS)
}

async fn describe(id: u64, context: &Context) -> Result<(), Failure> {
    let request = GetFindingRequest { name: format!("findings/{id}") };
    context.print_message(&context.client().await?.findings().get(request).await?, finding_text)
}

async fn resolve(args: ResolveArgs, context: &Context) -> Result<(), Failure> {
    let request = ResolveFindingRequest {
        name: format!("findings/{}", args.id),
        verdict: args.verdict,
        comment: args.comment.unwrap_or_default(),
        validate_only: context.dry_run(),
        ..Default::default()
    };
    let finding = context.client().await?.findings().resolve(request).await?;
    let mut text = format!("resolved {} as {}", finding.name, finding.verdict);
    if let Some(response) = &finding.response {
        text += &format!("\nresponse: {}", response_text(response));
    }
    context.print_message_as(&finding, &text)
}

fn parse_id(text: &str) -> Result<u64, String> {
    let number = text.strip_prefix("findings/").unwrap_or(text).parse();
    number.map_err(|_| "expected a number from `chancery security finding list`".to_owned())
}

impl ListArgs {
    fn to_filter(&self) -> String {
        let mut terms = Vec::new();
        if !self.all {
            terms.push("state = open".to_owned());
        }
        if let Some(min) = self.severity.as_deref().and_then(Severity::parse) {
            terms
                .extend(Severity::ALL.iter().filter(|other| **other < min).map(|lower| format!("severity != {lower}")));
        }
        if let Some(subject) = &self.subject {
            terms.push(format!("subject = \"{}\"", subject.replace('\\', "\\\\").replace('"', "\\\"")));
        }
        if !self.filter.filter.trim().is_empty() {
            terms.push(format!("({})", self.filter.filter));
        }
        terms.join(" AND ")
    }
}

const FINDING_COLUMNS: Columns<Finding> = &[
    ("ID", |finding| short_name(&finding.name).to_owned()),
    ("INCIDENT", |finding| short_name(&finding.first_finding).to_owned()),
    ("AGE", age_text),
    ("SEVERITY", |finding| finding.severity.clone()),
    ("TITLE", labeled_title),
    ("SUBJECT", |finding| finding.subject.clone()),
    ("RESPONSE", |finding| or_dash(finding.response.as_ref().map_or("", |response| response.state.as_str()))),
    ("STATE", |finding| if finding.verdict.is_empty() { finding.state.clone() } else { finding.verdict.clone() }),
];

fn finding_text(finding: &Finding) -> String {
    let state = match finding.verdict.as_str() {
        "" => finding.state.clone(),
        verdict => {
            format!("resolved as {verdict} by {} at {}", finding.resolved_by, full_time(finding.resolve_time.as_ref()))
        }
    };
    let first = full_time(finding.first_event_time.as_ref());
    let last = full_time(finding.last_event_time.as_ref());
    let mut fields = vec![
        ("name", finding.name.clone()),
        ("severity", finding.severity.clone()),
        ("subject", finding.subject.clone()),
        ("credential", or_dash(&finding.credential)),
        ("rule", short_name(&finding.rule).to_owned()),
        ("ATT&CK", or_dash(&finding.technique)),
        ("events", format!("{first} to {last}")),
        ("detected", format!("{} ({} ago)", full_time(finding.create_time.as_ref()), age_text(finding))),
        ("reported", format!("{} from {}", counted(finding.alert_count, "alert"), finding.sources.join(", "))),
        ("response", finding.response.as_ref().map_or_else(|| "none".to_owned(), response_text)),
        ("state", state),
    ];
    fields.extend(finding.chart.as_ref().map(|chart| ("activity", chart_text(chart))));
    if !finding.comment.is_empty() {
        fields.push(("comment", finding.comment.clone()));
    }
    let incident = finding.incident.as_ref().map(incident_text).unwrap_or_default();
    let mut evidence = Table::new(["TIME", "RECORD", "EVENT"]);
    for item in &finding.evidence {
        evidence.row([full_time(item.event_time.as_ref()), item.record.clone(), item.description.clone()]);
    }
    let evidence =
        if finding.evidence.is_empty() { String::new() } else { format!("\n\nEvidence:\n{}", evidence.text()) };
    format!(
        "{}\n{}\n\n{}{incident}{evidence}\n\nNext:\n  {}",
        printable(&labeled_title(finding)),
        printable(&finding.summary),
        format_fields(&fields),
        next_commands(finding).join("\n  ")
    )
}

/// Formats the total and the findings of an incident, if there are any besides the one that is described.
fn incident_text(incident: &Incident) -> String {
    let mut text = String::new();
    if incident.taken_count > 0 || !incident.keys.is_empty() {
        let mut keys = Table::new(["KEY", "ITEMS"]);
        incident.keys.iter().for_each(|(key, items)| keys.row([key.clone(), items.to_string()]));
        let start = full_time(incident.start_time.as_ref());
        let end = full_time(incident.end_time.as_ref());
        text += &format!("\n\nTaken: {} from {start} to {end}\n{}", counted(incident.taken_count, "item"), keys.text());
    }
    if incident.findings.len() > 1 {
        let mut findings = Table::new(["ID", "AGE", "SEVERITY", "TITLE"]);
        for finding in &incident.findings {
            let id = short_name(&finding.name).to_owned();
            findings.row([id, age_text(finding), finding.severity.clone(), labeled_title(finding)]);
        }
        text += &format!("\n\nFindings of this incident:\n{}", findings.text());
    }
    text
}

fn labeled_title(finding: &Finding) -> String {
    if finding.drill { format!("{} (drill)", finding.title) } else { finding.title.clone() }
}

fn next_commands(finding: &Finding) -> Vec<String> {
    let id = short_name(&finding.name);
    if short_name(&finding.rule) == types::detection::COMPLIANCE_RULE {
        let check = format!("chancery security compliance check --check {}", printable(short_name(&finding.subject)));
        let resolve =
            finding.verdict.is_empty().then(|| format!("chancery security finding resolve {id} --verdict benign"));
        return [check].into_iter().chain(resolve).collect();
    }
    // The principal of a traffic record is the agent that reported it.
    let is_traffic = finding.sources.iter().all(|source| source.starts_with("agents/"));
    let source = finding.sources.first().filter(|_| is_traffic);
    let agent = source.map(|source| source.split('/').take(2).collect::<Vec<_>>().join("/"));
    let principal = agent.as_ref().unwrap_or(&finding.subject);
    // An attacker may have chosen the subject, and the line is meant to be pasted into a shell.
    let principal = shell_quote(&printable(principal));
    let counted_since = finding.incident.as_ref().and_then(|incident| incident.start_time.as_ref());
    let start = counted_since.into_iter().chain(&finding.first_event_time).min_by_key(|time| time.seconds);
    let since = rfc3339(start).map(|time| format!(" --since {time}")).unwrap_or_default();
    let mut commands = vec![format!("chancery audit search --principal {principal}{since}")];
    let revoke = finding.incident.iter().map(|incident| printable(&incident.revoke_command));
    commands.extend(revoke.filter(|command| !command.is_empty()));
    let is_login = types::SpiffeId::parse(&finding.subject).is_ok_and(|id| id.login_role().is_some());
    if is_login && commands.iter().any(|command| command.starts_with("chancery auth token revoke")) {
        commands
            .push("# If the thief can log in again, revoke the secret IDs too, and give the service a new one:".into());
        commands.push(format!("chancery security identity revoke {principal}"));
    }
    if finding.response.as_ref().is_some_and(|response| response.state == "active") {
        commands.push(format!("chancery security response undo {id}"));
    }
    if finding.verdict.is_empty() {
        commands.push(format!("chancery security finding resolve {id} --verdict malicious"));
        commands.push(format!("chancery security finding resolve {id} --verdict benign"));
    }
    commands
}

fn response_text(response: &Response) -> String {
    let until = rfc3339(response.expire_time.as_ref()).filter(|_| response.state == "active");
    let until = until.map(|time| format!(" until {time}")).unwrap_or_default();
    let reason = if response.reason.is_empty() { String::new() } else { format!(" ({})", response.reason) };
    printable(&format!("{}{until}: {}{reason}", response.state, steps_text(response)))
}

/// Formats the latest values of a chart, such as `requests per 1m: 20 18 950 (usual: 25)`.
fn chart_text(chart: &Chart) -> String {
    let omitted = chart.values.len().saturating_sub(CHART_VALUES_SHOWN);
    let values: Vec<String> = chart.values.iter().skip(omitted).map(u64::to_string).collect();
    let interval = table_duration(chart.interval.as_ref());
    let more = if omitted > 0 { "... " } else { "" };
    format!("{} per {interval}: {more}{} (usual: {})", chart.unit, values.join(" "), chart.usual)
}

/// Formats a finding's age in one unit, such as `45s` or `3h`.
fn age_text(finding: &Finding) -> String {
    let age = finding.create_time.as_ref().map_or(Millis::ZERO, |created| now().since(from_wire_time(created)));
    match age.0 / 1_000 {
        seconds @ ..120 => format!("{seconds}s"),
        seconds @ 120..7_200 => format!("{}m", seconds / 60),
        seconds @ 7_200..172_800 => format!("{}h", seconds / 3_600),
        seconds => format!("{}d", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_narrow_the_filter() {
        let severity = Some("high".to_owned());
        let subject = Some("a\"b".to_owned());
        let args = ListArgs { all: false, severity, subject, filter: FilterArgs { filter: "a = 1 OR b = 2".into() } };
        assert_eq!(
            args.to_filter(),
            r#"state = open AND severity != low AND severity != medium AND subject = "a\"b" AND (a = 1 OR b = 2)"#
        );
    }

    #[test]
    fn traffic_is_searched_under_its_agent() {
        let subject = "spiffe://td/ns/a/web".to_owned();
        let sources = vec!["agents/edge/namespaces/a".to_owned()];
        let text = finding_text(&Finding { subject, sources, ..Finding::default() });
        assert!(text.contains("audit search --principal agents/edge\n"), "{text}");
    }

    #[test]
    fn chart_is_one_line_with_its_latest_values() {
        let interval = Some(prost_types::Duration { seconds: 60, nanos: 0 });
        let chart = Chart { unit: "items".to_owned(), interval, values: (1..=12).collect(), usual: 4, end_time: None };
        let text = finding_text(&Finding { chart: Some(chart), ..Finding::default() });
        assert!(text.contains("activity    items per 1m: ... 3 4 5 6 7 8 9 10 11 12 (usual: 4)\n"), "{text}");
    }

    #[test]
    fn incident_shows_the_total_and_how_to_revoke() {
        let incident = Incident {
            findings: vec![Finding { title: "Probing".to_owned(), ..Finding::default() }; 2],
            taken_count: 900,
            keys: [("namespaces/pay/keys/cards".to_owned(), 900)].into(),
            revoke_command: "chancery auth token revoke 7f".to_owned(),
            ..Incident::default()
        };
        let text = finding_text(&Finding { incident: Some(incident), ..Finding::default() });
        for part in ["Taken: 900 items", "keys/cards  900", "Probing", "\n  chancery auth token revoke 7f\n"] {
            assert!(text.contains(part), "{text}");
        }
    }

    #[test]
    fn hostile_text_cannot_reach_the_terminal_or_the_shell() {
        let subject = r"users/ci/a\'; reboot".to_owned();
        let summary = "\u{1b}[2J".to_owned();
        let text = finding_text(&Finding { subject, summary, ..Finding::default() });
        assert!(text.contains(r"--principal 'users/ci/a'\\''\''; reboot'") && !text.contains('\u{1b}'), "{text}");
    }
}
