//! `chancery doctor`: checks a node's host and configuration, and the node itself if it is running.
//!
//! It needs no credentials and changes nothing. `host` has the checks that read files and sockets, and `node` those
//! that read the node's metrics.

mod host;
mod metrics;
mod node;

use std::path::Path;

use clap::Args;
use cli_common::input::values::now;
use cli_common::output::{Show, counted, printable};
use cli_common::{Context, Exit, Failure};
use serde::Serialize;

use self::metrics::Metrics;
use crate::shared::node_args::NodeArgs;

/// The configuration file of the Debian package and the Helm chart.
const CONFIG_FILE_DEFAULT: &str = "/etc/chancery/chancery.toml";

/// Arguments of `doctor`: the same settings as the node's.
#[derive(Args, Debug)]
pub(crate) struct DoctorArgs {
    #[command(flatten)]
    node: NodeArgs,
}

/// Runs the checks and prints their results. Fails if a check fails, but not for a warning.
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
        Some(Ok(metrics)) => node::check_node(metrics, server::belongs_to_a_cluster(&config.data_dir), &mut report),
        Some(Err(error)) => report.fail("node", format!("cannot read its metrics: {error}"), "check `health.listen`"),
        None => node::check_stopped_node(&config.data_dir, &mut report),
    }
    let metrics = metrics.and_then(Result::ok);
    node::check_files(&config.data_dir, metrics.as_ref(), &mut report);
    node::check_clock(metrics.as_ref(), now(), &mut report);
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
        failed => Err(Failure::new(Exit::Failed, format!("{} failed", counted(failed as u64, "check")))),
    }
}

/// The results so far. A check can add several rows.
#[derive(Default, Debug, Serialize)]
#[serde(transparent)]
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

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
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
        self.rows.iter().map(format_row).collect::<Vec<_>>().join("\n")
    }
}
