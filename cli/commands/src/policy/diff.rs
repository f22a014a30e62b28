//! `chancery policy diff`: replays audited requests against the current and the proposed policies.

use std::collections::BTreeMap;
use std::path::PathBuf;

use chancery_client::proto::access::v1::PolicyChanges;
use clap::{Args, ValueEnum};
use cli_common::input::values::short_name;
use cli_common::output::{Show, Table, counted, note, printable};
use cli_common::{Context, Exit, Failure};
use serde::Serialize;

use super::files::Files;
use super::history::History;
use super::replay::{Replayed, replay};
use super::stored::{self, ParentArgs};
use crate::shared::audit_search::LimitArgs;

/// Arguments of `policy diff`.
#[derive(Args, Debug)]
pub(crate) struct DiffArgs {
    /// Policy files (NAME.cedar), or directories that contain them
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<PathBuf>,
    #[command(flatten)]
    parent: ParentArgs,
    /// Assume that the policies that are not among the files are deleted
    #[arg(long)]
    prune: bool,
    /// Replay the requests since this time, in UTC: yesterday, 2026-12-30, or an age such as 7d
    #[arg(long, value_name = "TIME", default_value = "24h")]
    since: String,
    #[command(flatten)]
    limit: LimitArgs,
    /// Exit with 1 on these findings, separated by commas
    #[arg(long, value_name = "FINDING", value_delimiter = ',')]
    fail_on: Vec<Finding>,
}

/// A result that `--fail-on` can turn into a failure.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Finding {
    /// A request would become denied
    Denied,
    /// A request would become allowed
    Allowed,
    /// A request could not be replayed, or audit records were not read
    Incomplete,
}

#[derive(Serialize, Default, Debug)]
struct Diff {
    /// The number of requests that were replayed.
    replayed: u64,
    newly_denied: Vec<Change>,
    newly_allowed: Vec<Change>,
    not_replayed: Vec<Change>,
    /// The number of requests whose records do not say what was requested.
    unreadable: u64,
    truncated: bool,
    warnings: Vec<String>,
}

/// Requests of one principal, action and resource that have the same result.
#[derive(Serialize, Debug)]
struct Change {
    count: u64,
    principal: String,
    action: &'static str,
    resource: String,
    /// The method and path of an HTTP request.
    http: String,
    /// The proposed decision with its statement, or why the requests were not replayed.
    reason: String,
}

pub(super) async fn run(args: DiffArgs, context: &Context) -> Result<(), Failure> {
    let parent = args.parent.scope(context);
    let files = Files::read_valid(&args.paths, &parent)?;
    let client = context.client().await?;
    let mut changes = PolicyChanges::default();
    changes.set.extend(files.documents.into_iter().map(|file| (file.name.to_string(), file.text)));
    for current in stored::fetch(&client, &parent).await?.policies {
        let name = short_name(&current.name);
        match changes.set.get(name) {
            Some(text) if *text == current.text => drop(changes.set.remove(name)),
            None if args.prune => changes.delete.push(name.to_owned()),
            _ => {}
        }
    }
    if changes == PolicyChanges::default() {
        note("note: the files are the same as the current policies");
        return context.print(&Diff::default());
    }
    let history = History::read(&client, &parent, &args.since, &args.limit).await?;
    let diff = Diff::new(&history, &replay(&client, &parent, &history, Some(changes)).await?);
    context.print(&diff)?;
    let message = match args.fail_on.into_iter().find(|finding| diff.has(*finding)) {
        None => return Ok(()),
        Some(Finding::Denied) => "the change would deny requests that are allowed now",
        Some(Finding::Allowed) => "the change would allow requests that are denied now",
        Some(Finding::Incomplete) => "not every request could be replayed",
    };
    Err(Failure::new(Exit::Failed, message))
}

impl Diff {
    fn new(history: &History, replayed: &[Replayed<'_>]) -> Self {
        let mut diff = Self {
            unreadable: history.unreadable,
            truncated: history.is_truncated,
            warnings: history.warnings.clone(),
            ..Self::default()
        };
        let mut counts = BTreeMap::new();
        for item in replayed {
            let Replayed { call, count, evaluation } = item;
            let (allowed, reason) = match (unknown_input(item), &evaluation.current, &evaluation.proposed) {
                (None, Some(current), Some(proposed)) => {
                    diff.replayed = diff.replayed.saturating_add(*count);
                    if current.allowed == proposed.allowed {
                        continue;
                    }
                    (Some(proposed.allowed), proposed.reason.clone())
                }
                (reason, ..) => (None, reason.unwrap_or_else(|| "the node returned no decision".to_owned())),
            };
            let http = call.context.iter().filter(|(name, _)| name == "method" || name == "path");
            let http = http.map(|(_, value)| value.as_str()).collect::<Vec<_>>().join(" ");
            let total: &mut u64 =
                counts.entry((allowed, &call.principal, call.action, &call.resource, http, reason)).or_default();
            *total = total.saturating_add(*count);
        }
        let mut counts: Vec<_> = counts.into_iter().collect();
        counts.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        for ((allowed, principal, action, resource, http, reason), count) in counts {
            let principal = principal.clone();
            let action = action.name();
            let resource = resource.clone();
            let list = match allowed {
                Some(false) => &mut diff.newly_denied,
                Some(true) => &mut diff.newly_allowed,
                None => &mut diff.not_replayed,
            };
            list.push(Change { count, principal, action, resource, http, reason });
        }
        diff
    }

    fn has(&self, finding: Finding) -> bool {
        match finding {
            Finding::Denied => !self.newly_denied.is_empty(),
            Finding::Allowed => !self.newly_allowed.is_empty(),
            Finding::Incomplete => !self.not_replayed.is_empty() || self.unreadable > 0 || !self.warnings.is_empty(),
        }
    }
}

impl Show for Diff {
    fn text(&self) -> String {
        let mut parts = Vec::new();
        for (title, changes) in [
            ("Would become denied", &self.newly_denied),
            ("Would become allowed", &self.newly_allowed),
            ("Not replayed", &self.not_replayed),
        ] {
            let mut table = Table::new(["COUNT", "PRINCIPAL", "ACTION", "RESOURCE", "REASON"]);
            for Change { count, principal, action, resource, http, reason } in changes {
                let action = format!("{action} {http}").trim_end().to_owned();
                table.row([count.to_string(), principal.clone(), action, resource.clone(), reason.clone()]);
            }
            if !changes.is_empty() {
                parts.push(format!("{title}:\n{}\n", table.text()));
            }
        }
        let total =
            |changes: &[Change]| changes.iter().fold(0, |total: u64, change| total.saturating_add(change.count));
        parts.push(format!(
            "{} replayed: {} would become denied, {} allowed; {} not replayed",
            counted(self.replayed, "request"),
            total(&self.newly_denied),
            total(&self.newly_allowed),
            total(&self.not_replayed).saturating_add(self.unreadable),
        ));
        if self.unreadable > 0 {
            parts.push(format!("warning: the log does not identify {}", counted(self.unreadable, "request")));
        }
        parts.extend(self.warnings.iter().map(|warning| printable(&format!("warning: {warning}"))));
        parts.join("\n")
    }
}

/// Returns why a result cannot be trusted, if the policies depend on something that is not known.
fn unknown_input(Replayed { call, evaluation, .. }: &Replayed<'_>) -> Option<String> {
    let read = evaluation.context_read.iter().map(String::as_str);
    let unrecorded: Vec<&str> = read.filter(|name| call.unrecorded.iter().any(|other| other == name)).collect();
    if !unrecorded.is_empty() {
        Some(format!("the policies read what was not recorded: {}", unrecorded.join(", ")))
    } else {
        evaluation.resource_missing.then(|| "the resource does not exist, so its labels are unknown".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use chancery_client::proto::access::v1::{Evaluation, PolicyDecision};
    use types::Action;

    use super::super::history::Call;
    use super::*;

    #[test]
    fn only_decisions_with_known_inputs_are_compared() {
        let decision = |allowed| PolicyDecision { allowed, ..Default::default() };
        for ((current, proposed), read, resource_missing, expected) in [
            ((true, true), "mfa", false, None),
            ((true, false), "mfa", false, Some(Finding::Denied)),
            ((false, true), "settings", false, Some(Finding::Allowed)),
            ((true, true), "encryption_context", false, Some(Finding::Incomplete)),
            ((true, false), "encryption_context", false, Some(Finding::Incomplete)),
            ((true, false), "mfa", true, Some(Finding::Incomplete)),
        ] {
            let call = Call {
                principal: "operators/al".into(),
                action: Action::Decrypt,
                resource: "namespaces/pay/keys/a".into(),
                groups: Vec::new(),
                context: Vec::new(),
                unrecorded: ["encryption_context"].into(),
                was_allowed: current,
            };
            let evaluation = Evaluation {
                current: Some(decision(current)),
                proposed: Some(decision(proposed)),
                context_read: vec![read.into()],
                resource_missing,
                ..Evaluation::default()
            };
            let replayed = [2, 3].map(|count| Replayed { call: &call, count, evaluation: evaluation.clone() });
            let diff = Diff::new(&History::default(), &replayed);
            let found: Vec<Finding> = Finding::value_variants().iter().copied().filter(|f| diff.has(*f)).collect();
            assert_eq!(found, Vec::from_iter(expected), "{diff:?}");
            let changes = diff.newly_denied.iter().chain(&diff.newly_allowed).chain(&diff.not_replayed);
            assert_eq!(changes.map(|change| change.count).collect::<Vec<_>>(), Vec::from_iter(expected.map(|_| 5)));
            assert_eq!(diff.replayed, if expected == Some(Finding::Incomplete) { 0 } else { 5 });
        }
    }

    #[test]
    fn unread_records_make_the_result_incomplete() {
        let histories = [
            History { unreadable: 1, ..History::default() },
            History { warnings: vec!["gap".into()], ..History::default() },
        ];
        assert!(histories.iter().all(|history| Diff::new(history, &[]).has(Finding::Incomplete)));
    }
}
