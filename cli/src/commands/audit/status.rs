//! `chancery audit status`: the size of each log, what was pruned and archived, and one node's disk use.

use audit::{Gap, GapCause, LogName};
use chancery_client::Client;
use chancery_client::proto::audit::v1 as wire;
use serde::Serialize;
use types::NodeId;

use super::report::serialize_gaps;
use super::signed::{Heads, skip_gaps};
use super::warn_unreachable;
use crate::context::Context;
use crate::failure::Failure;
use crate::input::values::format_size;
use crate::output::{Show, Table, printable};

#[derive(Serialize)]
struct StatusView {
    /// The node that responded. The disk use, the warning and `missing` gaps are its own.
    node: String,
    logs: Vec<LogView>,
    used_bytes: u64,
    budget_bytes: u64,
    warning: Option<String>,
    #[serde(serialize_with = "serialize_gaps")]
    gaps: Vec<Gap>,
}

#[derive(Serialize)]
struct LogView {
    log: String,
    records: u64,
    first_retained: u64,
    archived: u64,
}

impl Show for StatusView {
    fn text(&self) -> String {
        let mut table = Table::new(["LOG", "RECORDS", "FIRST RETAINED", "ARCHIVED"]);
        for log in &self.logs {
            table.row([
                log.log.clone(),
                log.records.to_string(),
                log.first_retained.to_string(),
                log.archived.to_string(),
            ]);
        }
        let (used, budget) = (format_size(self.used_bytes), format_size(self.budget_bytes));
        let mut lines = vec![table.text(), format!("{} uses {used} of its {budget} budget", self.node)];
        lines.extend(self.warning.iter().map(|warning| format!("warning: {}", printable(warning))));
        lines.extend(self.gaps.iter().map(|gap| format!("gap: {gap}")));
        lines.join("\n")
    }
}

/// Runs `audit status`.
pub(super) async fn run(client: &Client, context: &Context) -> Result<(), Failure> {
    let heads = Heads::fetch(client).await?;
    warn_unreachable(&heads);
    let Heads { response, manifest, .. } = heads;
    let logs = manifest.heads.iter().map(|head| LogView {
        log: head.log.to_string(),
        records: head.size,
        first_retained: skip_gaps(&manifest.gaps, head.log, 0).min(head.size),
        archived: response.archived_sizes.get(&head.log.to_string()).copied().unwrap_or(0),
    });
    let logs: Vec<LogView> = logs.collect();
    context.print(&StatusView {
        node: NodeId(response.node).to_string(),
        logs,
        used_bytes: response.used_bytes,
        budget_bytes: response.budget_bytes,
        gaps: response.gaps.iter().filter_map(parse_gap).collect(),
        warning: Some(response.warning).filter(|warning| !warning.is_empty()),
    })
}

fn parse_gap(gap: &wire::Gap) -> Option<Gap> {
    let (log, cause) = (LogName::parse(&gap.log)?, GapCause::parse(&gap.cause)?);
    Some(Gap { log, start: gap.start_index, end: gap.end_index, cause })
}
