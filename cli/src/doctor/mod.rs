//! `chancery doctor`: checks a node's host and configuration, and the node itself if it is running.
//!
//! It needs no credentials and changes nothing. `host` has the checks that read files and sockets, and `node` those
//! that read the node's metrics.

mod host;
mod metrics;
mod node;

use std::cmp::Reverse;
use std::path::Path;

use clap::Args;
use cli_common::input::values::now;
use cli_common::output::{Show, counted, printable};
use cli_common::{Context, Exit, Failure};
use serde::ser::SerializeStruct as _;
use serde::{Serialize, Serializer};

use self::metrics::Metrics;
use crate::shared::node_args::NodeArgs;

/// The configuration file of the Debian package and the Helm chart.
const CONFIG_FILE_DEFAULT: &str = "/etc/chancery/chancery.toml";
/// The checks whose failure can make others fail, each before its effects.
const CAUSES: [&str; 5] = ["files", "disk", "clock", "seal", "node"];

/// Arguments of `doctor`: the same settings as the node's.
#[derive(Args, Debug)]
pub(crate) struct DoctorArgs {
    #[command(flatten)]
    node: NodeArgs,
}

/// Runs the checks, and prints their results and the next step. Fails if a check fails, but not for a warning.
pub(crate) async fn run(args: DoctorArgs, context: &Context) -> Result<(), Failure> {
    let config = args.node.or_config_file(Path::new(CONFIG_FILE_DEFAULT)).load(|_| {})?;
    let pid = host::node_pid(&config).await?;
    // Another process may have the health port if this node is stopped.
    let metrics = match pid {
        Some(_) => Some(Metrics::fetch(config.health.listen).await),
        None => None,
    };
    let mut report = Report::default();
    match &metrics {
        Some(Ok(metrics)) => {
            node::check_node(metrics, &config.data_dir, server::belongs_to_a_cluster(&config.data_dir), &mut report)
        }
        Some(Err(error)) => report.fail(
            "node",
            format!("cannot read its metrics: {error}"),
            "pass the node's `--config`, or its flags, and check `health.listen`",
        ),
        None => node::check_stopped_node(&config.data_dir, &mut report),
    }
    let metrics = metrics.and_then(Result::ok);
    node::check_files(&config.data_dir, metrics.as_ref(), &mut report);
    node::check_clock(metrics.as_ref(), now(), server::is_clock_unset(now()), &mut report);
    host::check_limits(pid, &mut report);
    host::check_ports(&config, pid.is_some(), &mut report).await;
    host::check_disk(&config, &mut report);
    host::check_seal(&config, &mut report);
    node::check_hsm(metrics.as_ref(), &mut report);
    node::check_backups(&config, metrics.as_ref(), now(), &mut report);
    node::check_sites(metrics.as_ref(), &mut report);
    node::check_quarantine(metrics.as_ref(), &mut report);
    node::check_expiry(metrics.as_ref(), now(), &mut report);
    context.print(&report)?;
    match report.rows.iter().filter(|row| row.result == CheckResult::Fail).count() {
        0 => Ok(()),
        failed => {
            let failure = Failure::new(Exit::Failed, format!("{} failed", counted(failed as u64, "check")));
            Err(failure.hint(report.next_step().unwrap_or_default()))
        }
    }
}

/// The results so far. A check can add several rows.
#[derive(Default, Debug)]
struct Report {
    rows: Vec<ReportRow>,
}

#[derive(Debug, Serialize)]
struct ReportRow {
    check: &'static str,
    result: CheckResult,
    detail: String,
    fix: Option<String>,
}

/// Ordered by severity.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
enum CheckResult {
    Ok,
    Skip,
    Warn,
    Fail,
}

impl Report {
    fn ok(&mut self, check: &'static str, detail: impl Into<String>) {
        self.rows.push(ReportRow { check, result: CheckResult::Ok, detail: detail.into(), fix: None });
    }

    fn skip(&mut self, check: &'static str, detail: &str) {
        self.rows.push(ReportRow { check, result: CheckResult::Skip, detail: detail.to_owned(), fix: None });
    }

    fn warn(&mut self, check: &'static str, detail: impl Into<String>, fix: &str) {
        self.problem(check, CheckResult::Warn, detail.into(), fix);
    }

    fn fail(&mut self, check: &'static str, detail: impl Into<String>, fix: &str) {
        self.problem(check, CheckResult::Fail, detail.into(), fix);
    }

    fn problem(&mut self, check: &'static str, result: CheckResult, detail: String, fix: &str) {
        self.rows.push(ReportRow { check, result, detail, fix: Some(fix.to_owned()) });
    }

    /// Adds a passing row, unless the check has already reported a problem.
    fn otherwise_ok(&mut self, check: &'static str, detail: impl Into<String>) {
        if self.rows.iter().all(|row| row.check != check) {
            self.ok(check, detail);
        }
    }

    /// Returns the fix of the first failure in order of cause, or else that of the first warning.
    fn next_step(&self) -> Option<&str> {
        let rank = |row: &ReportRow| {
            let cause = CAUSES.iter().position(|check| row.result == CheckResult::Fail && *check == row.check);
            (Reverse(row.result), cause.unwrap_or(CAUSES.len()))
        };
        self.rows.iter().min_by_key(|row| rank(row))?.fix.as_deref()
    }
}

/// `next_step` is null if no check found a problem.
impl Serialize for Report {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_struct("Report", 2)?;
        object.serialize_field("checks", &self.rows)?;
        object.serialize_field("next_step", &self.next_step())?;
        object.end()
    }
}

impl Show for Report {
    fn text(&self) -> String {
        let format_row = |ReportRow { check, result, detail, fix }: &ReportRow| {
            let result = match result {
                CheckResult::Ok => "ok",
                CheckResult::Skip => "skip",
                CheckResult::Warn => "WARN",
                CheckResult::Fail => "FAIL",
            };
            let fix = fix.as_ref().map(|fix| format!("\n{:15}fix: {fix}", "")).unwrap_or_default();
            format!("{result:<6}{check:<9}{}{fix}", printable(detail))
        };
        let next_step = format!("Next step: {}", self.next_step().unwrap_or("none"));
        self.rows.iter().map(format_row).chain([next_step]).collect::<Vec<_>>().join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a report in which the fix of each problem is the name of its check.
    fn report(warnings: &[&'static str], failures: &[&'static str]) -> Report {
        let mut report = Report::default();
        report.ok("limits", "");
        report.skip("sites", "");
        for check in warnings {
            report.warn(check, "", check);
        }
        for check in failures {
            report.fail(check, "", check);
        }
        report
    }

    #[test]
    fn next_step_fixes_the_cause_before_its_effects() {
        let table = [
            ("healthy", report(&[], &[]), None),
            ("stopped, with a file seal", report(&["node", "disk", "seal"], &[]), Some("node")),
            ("stopped, with its port in use", report(&["node"], &["ports"]), Some("ports")),
            ("damaged", report(&[], &["node", "files"]), Some("files")),
            ("full disk", report(&[], &["node", "disk", "backups"]), Some("disk")),
            ("wrong clock", report(&["seal"], &["node", "clock", "backups", "expiry"]), Some("clock")),
            ("sealed, with an unreadable passphrase", report(&[], &["node", "seal"]), Some("seal")),
            ("sealed, with a peer down", report(&[], &["node", "ports"]), Some("node")),
            ("failing destination", report(&["clock"], &["backups", "sites"]), Some("backups")),
        ];
        for (state, report, expected) in table {
            assert_eq!(report.next_step(), expected, "{state}");
            assert!(report.text().ends_with(&format!("\nNext step: {}", expected.unwrap_or("none"))), "{state}");
            let json = serde_json::to_value(&report).unwrap();
            assert_eq!(json["next_step"].as_str(), expected, "{state}");
            assert_eq!(json["checks"][0]["check"], "limits", "{state}");
        }
    }
}
