//! Prints the tour's results: one line as each step finishes, or one JSON document at the end.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::Write as _;
use std::time::{Duration, Instant};

use serde::Serialize;

/// Width of the lines below a step's first line.
const DETAIL_WIDTH: usize = 70;

/// The variables that point clients at the cluster. It has secrets, so it is not `Debug`.
#[derive(Serialize)]
pub(super) struct Environment {
    /// For the clients of Chancery and Vault.
    #[serde(rename = "environment")]
    pub(super) variables: BTreeMap<&'static str, String>,
    /// The admin's access token. It is not `CHANCERY_TOKEN`, which would replace the CLI's admin key.
    pub(super) token: String,
    /// For the clients of AWS.
    pub(super) aws: BTreeMap<&'static str, String>,
}

/// The result of one tour step.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct StepReport {
    /// Name of the step in the text and JSON output.
    pub(crate) name: &'static str,
    /// Whether the step passed; `null` if it was skipped.
    pub(crate) ok: Option<bool>,
    /// Duration in milliseconds.
    pub(crate) ms: u64,
    /// What the step observed, or why it failed or was skipped.
    pub(crate) detail: String,
}

/// The results of the whole tour, as printed by `-o json`.
#[derive(Debug, Serialize)]
pub(crate) struct TourReport {
    /// True only if no step failed.
    pub(crate) ok: bool,
    /// Every step that ran, in order.
    pub(crate) steps: Vec<StepReport>,
}

#[derive(Serialize)]
struct Document<'a> {
    #[serde(flatten)]
    tour: &'a TourReport,
    #[serde(flatten)]
    environment: Option<&'a Environment>,
}

/// Runs steps, and collects and prints their results.
#[derive(Debug)]
pub(crate) struct Reporter {
    steps: Vec<StepReport>,
    report_format: ReportFormat,
    started: Instant,
}

/// Output format of the tour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReportFormat {
    /// One line per step.
    Lines,
    /// One JSON document at the end.
    Json,
}

/// The outcome of a step that did not fail.
pub(crate) enum StepOutcome {
    /// The step passed. Contains a summary of what it observed.
    Passed(String),
    /// The step does not apply to this cluster. Contains the reason.
    Skipped(String),
}

impl Reporter {
    pub(crate) fn new(report_format: ReportFormat) -> Self {
        Self { steps: Vec::new(), report_format, started: Instant::now() }
    }

    /// Runs one step, and prints and records its result. Returns false if it failed; the caller decides whether to
    /// continue.
    pub(crate) async fn step<E: std::fmt::Display>(
        &mut self,
        name: &'static str,
        work: impl Future<Output = Result<StepOutcome, E>>,
    ) -> bool {
        let start = Instant::now();
        let outcome = work.await;
        let (ok, detail) = match outcome {
            Ok(StepOutcome::Passed(detail)) => (Some(true), detail),
            Ok(StepOutcome::Skipped(reason)) => (None, reason),
            Err(error) => (Some(false), error.to_string()),
        };
        let elapsed = start.elapsed();
        let step = StepReport { name, ok, ms: u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX), detail };
        if self.report_format == ReportFormat::Lines {
            print_line(&format_step(self.steps.len() + 1, &step, elapsed));
        }
        self.steps.push(step);
        ok != Some(false)
    }

    /// Prints the summary line or the JSON document, and returns the results. The document has the variables only if
    /// the cluster keeps running.
    pub(super) fn finish(self, environment: Option<&Environment>) -> TourReport {
        let ok = self.steps.iter().all(|step| step.ok != Some(false));
        let passed = self.steps.iter().filter(|step| step.ok == Some(true)).count();
        let total = self.steps.len();
        let elapsed = format_elapsed(self.started.elapsed());
        let tour = TourReport { ok, steps: self.steps };
        match self.report_format {
            ReportFormat::Json => {
                print_line(&serde_json::to_string(&Document { tour: &tour, environment }).unwrap_or_default());
            }
            ReportFormat::Lines if ok && passed == total => {
                print_line(&format!("all {total} steps passed in {elapsed}"))
            }
            ReportFormat::Lines if ok => {
                print_line(&format!("{passed} of {total} steps passed in {elapsed}; the rest were skipped"))
            }
            ReportFormat::Lines => {
                let failed = tour.steps.iter().filter(|step| step.ok == Some(false)).map(|step| step.name);
                print_line(&format!("FAILED: {}", failed.collect::<Vec<_>>().join(", ")));
            }
        }
        tour
    }
}

/// Prints a line to stdout, ignoring errors such as a closed pipe.
pub(crate) fn print_line(text: &str) {
    let mut out = std::io::stdout().lock();
    let _ = writeln!(out, "{text}").and_then(|()| out.flush());
}

/// Breaks a long sentence of a step's detail into lines.
pub(crate) fn wrap(text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < DETAIL_WIDTH => line.extend([" ", word]),
            _ => lines.push(word.to_owned()),
        }
    }
    lines.join("\n")
}

fn format_step(number: usize, step: &StepReport, elapsed: Duration) -> String {
    let prefix = match step.ok {
        Some(true) => "",
        Some(false) => "FAILED: ",
        None => "skipped: ",
    };
    let mut text = format!("{number:>3} {:<9} ", step.name);
    let detail = format!("{prefix}{}", step.detail);
    let mut lines = detail.lines();
    let _ = write!(text, "{:<62} {:>7}", lines.next().unwrap_or_default(), format_elapsed(elapsed));
    for extra_line in lines {
        let _ = write!(text, "\n{:14}{extra_line}", "");
    }
    text
}

/// Formats a short duration: `40 ms` or `1.2 s`.
pub(crate) fn format_elapsed(elapsed: Duration) -> String {
    match elapsed.as_millis() {
        ms @ 0..100 => format!("{ms} ms"),
        _ => format!("{:.1} s", elapsed.as_secs_f64()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn skipped_step_neither_passes_nor_fails() {
        let mut reporter = Reporter::new(ReportFormat::Json);
        let passed = async { Ok::<_, String>(StepOutcome::Passed("seen".to_owned())) };
        let skipped = async { Ok::<_, String>(StepOutcome::Skipped("one node".to_owned())) };
        assert!(reporter.step("create", passed).await);
        assert!(reporter.step("failover", skipped).await);
        let tour = reporter.finish(None);
        assert!(tour.ok);
        assert_eq!(tour.steps[1].ok, None);
        let json = serde_json::to_value(&tour).expect("encodes");
        assert!(json["steps"][1]["ok"].is_null());
        assert_eq!(json["steps"][0]["ok"], true);
    }

    #[tokio::test]
    async fn failed_step_fails_tour() {
        let mut reporter = Reporter::new(ReportFormat::Json);
        let failed = async { Err::<StepOutcome, _>("refused".to_owned()) };
        assert!(!reporter.step("rotate", failed).await);
        assert!(!reporter.finish(None).ok);
    }

    #[test]
    fn wrapping_never_splits_a_word() {
        let fitting = "x".repeat(DETAIL_WIDTH - 2);
        let long = "y".repeat(DETAIL_WIDTH + 1);
        assert_eq!(wrap(&format!("{fitting} a b {long} c")), format!("{fitting} a\nb\n{long}\nc"));
    }

    #[test]
    fn step_columns_are_aligned() {
        let step =
            StepReport { name: "create", ok: Some(true), ms: 4, detail: "keys/orders v1\nsecond line".to_owned() };
        let text = format_step(3, &step, Duration::from_millis(4));
        assert!(text.starts_with("  3 create    keys/orders v1 "), "{text}");
        assert!(text.ends_with("\n              second line"), "{text}");
        assert!(text.lines().next().is_some_and(|first| first.ends_with("   4 ms")), "{text}");
    }
}
