//! `chancery security compliance check`: prints the result of each check, and sets the exit code for CI.

use chancery_client::proto::compliance::v1::{CheckResult, ComplianceStatus, GetComplianceStatusRequest};
use clap::Args;
use cli_common::input::values::short_name;
use cli_common::output::{Table, counted, printable};
use cli_common::{Context, Exit, Failure};

/// How many resources are printed for each failure, unless checks are selected with `--check`.
const EVIDENCE_SHOWN: usize = 5;

/// Arguments of `security compliance check`.
#[derive(Args, Debug)]
pub(crate) struct CheckArgs {
    /// Only show the checks that this framework cites: pci-dss, hipaa, gdpr or nist-800-53
    #[arg(long, value_name = "FRAMEWORK", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    framework: Option<String>,
    /// Only show this check, with its details even if it passes; can be repeated
    #[arg(long = "check", value_name = "ID")]
    checks: Vec<String>,
    /// Also fail if a check could not be assessed
    #[arg(long)]
    strict: bool,
}

/// Runs `security compliance check`.
pub(super) async fn run(args: CheckArgs, context: &Context) -> Result<(), Failure> {
    let is_detailed = !args.checks.is_empty();
    let request = GetComplianceStatusRequest { framework: args.framework.unwrap_or_default(), checks: args.checks };
    let status = context.client().await?.compliance().status(request).await?;
    context.print_message_as(&status, &to_text(&status, is_detailed))?;
    verdict(&status.results, args.strict)
}

/// The result of a check, as the table shows it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Pass,
    Fail,
    Excepted,
    NotAssessed,
}

impl Outcome {
    /// A status that this build does not know counts as a failure.
    fn of(result: &CheckResult) -> Self {
        match result.status.as_str() {
            "pass" => Self::Pass,
            "not-assessed" => Self::NotAssessed,
            _ if result.excepted => Self::Excepted,
            _ => Self::Fail,
        }
    }

    fn label(self) -> &'static str {
        match self {
            Self::Pass => "pass",
            Self::Fail => "FAIL",
            Self::Excepted => "fail (excepted)",
            Self::NotAssessed => "not assessed",
        }
    }

    fn count(self, results: &[CheckResult]) -> u64 {
        results.iter().filter(|result| Self::of(result) == self).count() as u64
    }
}

/// Returns the failure that sets the exit code, if any.
fn verdict(results: &[CheckResult], strict: bool) -> Result<(), Failure> {
    let failed = Outcome::Fail.count(results);
    let not_assessed = Outcome::NotAssessed.count(results);
    if failed > 0 {
        let hint = "apply the fixes, or accept a failure with `chancery security compliance exception create`";
        Err(Failure::new(Exit::Noncompliant, format!("{} failed", counted(failed, "check"))).hint(hint))
    } else if strict && not_assessed > 0 {
        let message = format!("{} could not be assessed, and --strict is set", counted(not_assessed, "check"));
        Err(Failure::new(Exit::Noncompliant, message))
    } else {
        Ok(())
    }
}

fn to_text(status: &ComplianceStatus, is_detailed: bool) -> String {
    let results = &status.results;
    let mut table = Table::new(["CHECK", "RESULT", "REQUIREMENT"]);
    for result in results {
        table.row([result.check.clone(), Outcome::of(result).label().to_owned(), result.title.clone()]);
    }
    let mut paragraphs = vec![table.text()];
    for outcome in [Outcome::Pass, Outcome::NotAssessed, Outcome::Excepted, Outcome::Fail] {
        let selected = results.iter().filter(|result| Outcome::of(result) == outcome);
        if is_detailed || outcome == Outcome::Fail {
            paragraphs.extend(selected.map(|result| details(result, is_detailed)));
        } else if outcome != Outcome::Pass {
            let lines: Vec<String> = selected.map(heading).collect();
            paragraphs.extend((!lines.is_empty()).then(|| lines.join("\n")));
        }
    }
    let [passed, failed, excepted, not_assessed] =
        [Outcome::Pass, Outcome::Fail, Outcome::Excepted, Outcome::NotAssessed].map(|outcome| outcome.count(results));
    paragraphs.push(format!(
        "{passed} passed, {failed} failed, {excepted} excepted, {not_assessed} not assessed\n{}",
        printable(&status.disclaimer)
    ));
    paragraphs.join("\n\n")
}

fn heading(result: &CheckResult) -> String {
    printable(&format!("{} {}: {}", Outcome::of(result).label(), result.check, result.summary))
}

fn details(result: &CheckResult, is_detailed: bool) -> String {
    let mut lines = Vec::new();
    for item in result.evidence.iter().take(if is_detailed { usize::MAX } else { EVIDENCE_SHOWN }) {
        lines.push(format!("- {}: {}{}", item.resource, item.detail, if item.excepted { " (excepted)" } else { "" }));
    }
    let omitted = result.evidence_count.saturating_sub(lines.len() as u64);
    if omitted > 0 {
        lines.push(format!("- and {omitted} more"));
    }
    if !result.exceptions.is_empty() {
        let names: Vec<&str> = result.exceptions.iter().map(|name| short_name(name)).collect();
        lines.push(format!("Exceptions: {}", names.join(", ")));
    }
    let by_framework = result.clauses.chunk_by(|clause, next| clause.framework == next.framework);
    let clauses = by_framework.filter_map(|clauses| {
        let ids: Vec<&str> = clauses.iter().map(|clause| clause.id.as_str()).collect();
        Some(format!("{} {}", clauses.first()?.framework, ids.join(", ")))
    });
    if !result.clauses.is_empty() {
        lines.push(format!("Clauses: {}", clauses.collect::<Vec<_>>().join("; ")));
    }
    if matches!(Outcome::of(result), Outcome::Fail | Outcome::Excepted) {
        lines.extend(format!("Fix: {}", result.fix).lines().map(str::to_owned));
    }
    lines.iter().fold(heading(result), |text, line| text + "\n  " + &printable(line))
}

#[cfg(test)]
mod tests {
    use chancery_client::proto::compliance::v1::{CheckEvidence, Clause};

    use super::*;

    fn result(status: &str, excepted: bool) -> CheckResult {
        CheckResult { check: "a".to_owned(), status: status.to_owned(), excepted, ..CheckResult::default() }
    }

    #[test]
    fn exit_code_ignores_exceptions_and_follows_strict() {
        for (status, excepted, fails, fails_if_strict) in [
            ("pass", false, false, false),
            ("fail", true, false, false),
            ("not-assessed", false, false, true),
            ("fail", false, true, true),
            ("unknown", false, true, true),
        ] {
            let results = [result("pass", false), result(status, excepted)];
            let exit = |strict| verdict(&results, strict).err().map(|failure| failure.exit());
            assert_eq!(exit(false), fails.then_some(Exit::Noncompliant), "{status}");
            assert_eq!(exit(true), fails_if_strict.then_some(Exit::Noncompliant), "{status}");
        }
    }

    #[test]
    fn failure_shows_its_evidence_clauses_and_fix() {
        let clause = |id: &str| Clause { framework: "pci-dss".to_owned(), id: id.to_owned(), title: String::new() };
        let item = CheckEvidence { resource: "keys/k".to_owned(), detail: "old\u{1b}".to_owned(), excepted: false };
        let failure = CheckResult {
            summary: "3 of 9 keys".to_owned(),
            evidence: vec![item],
            evidence_count: 3,
            fix: "chancery key rotate KEY".to_owned(),
            clauses: vec![clause("3.7.4"), clause("3.7.5")],
            ..result("fail", false)
        };
        let expected = "FAIL a: 3 of 9 keys\n  - keys/k: old\u{fffd}\n  - and 2 more\n  \
                        Clauses: pci-dss 3.7.4, 3.7.5\n  Fix: chancery key rotate KEY\n\n1 passed, 1 failed";
        let status = ComplianceStatus { results: vec![result("pass", false), failure], ..Default::default() };
        assert!(to_text(&status, false).contains(expected), "{}", to_text(&status, false));
    }
}
