//! `chancery audit verify`: downloads every node's audit logs and checks them against the committed tree heads.

use std::time::{Duration, Instant};

use audit::verify::Verifier;
use audit::{Head as AuditHead, LogName};
use chancery_client::proto::audit::v1::{GetHeadsRequest, GetHeadsResponse, ListRecordsRequest, TreeHead};
use chancery_client::{Client, Error};
use serde::Serialize;
use types::NodeId;

use super::{CATCH_UP_POLL_INTERVAL, parse_head};
use crate::context::Context;
use crate::context::all_nodes::{MISSING_HINT, Nodes, ReachedNode};
use crate::exit::Exit;
use crate::failure::{Failure, is_request_error, node_error_message};
use crate::input::pagination::PAGE_SIZE;
use crate::output::{Format, Show, Table, note, print_line, printable};

/// Verification result for one node's copy of one log.
#[derive(Serialize)]
struct LogReport {
    address: String,
    log: String,
    records: u64,
    uncommitted: u64,
    gaps: u64,
    root: String,
    verified: bool,
    findings: Vec<String>,
    /// The error, if the log could not be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

#[derive(Serialize)]
struct VerifyReport {
    verified: bool,
    records: u64,
    gaps: u64,
    logs: Vec<LogReport>,
}

impl Show for VerifyReport {
    fn text(&self) -> String {
        let mut table = Table::new(["ADDRESS", "LOG", "RECORDS", "UNCOMMITTED", "GAPS", "STATE"]);
        for log in &self.logs {
            table.row([
                log.address.clone(),
                log.log.clone(),
                log.records.to_string(),
                log.uncommitted.to_string(),
                log.gaps.to_string(),
                log.state(),
            ]);
        }
        let verified_count = self.logs.iter().filter(|log| log.verified).count();
        let (records, gaps, logs) = (self.records, self.gaps, self.logs.len());
        format!("{}\n{records} records, {verified_count} of {logs} logs verified, {gaps} gaps", table.text())
    }
}

/// A node and the tree heads that it reported, or the error from requesting them.
struct NodeHeads {
    id: NodeId,
    address: String,
    client: Client,
    heads: Result<GetHeadsResponse, Error>,
}

/// Runs `audit verify`.
pub(super) async fn run(client: &Client, context: &Context) -> Result<(), Failure> {
    let mut nodes = Vec::new();
    let Nodes { reached, missing } = Nodes::connect(client, context).await;
    for ReachedNode { id, address, client, .. } in reached {
        let heads = match client.audit().get_heads(GetHeadsRequest {}).await {
            Err(error) if is_request_error(&error) => return Err(error.into()),
            heads => heads,
        };
        nodes.push(NodeHeads { id, address: address.to_string(), client, heads });
    }
    // Check every log against the committed heads reported by all nodes, so that a single lying node is detected.
    let responses = nodes.iter().filter_map(|entry| entry.heads.as_ref().ok());
    let committed: Vec<AuditHead> = responses.flat_map(|heads| &heads.committed).filter_map(parse_head).collect();
    let mut logs = Vec::new();
    for entry in nodes {
        logs.extend(verify_node(entry, &committed, context).await);
    }
    for node in missing {
        logs.push(LogReport::unreadable(node.address.as_str(), &LogName::Node(node.id).to_string(), node.reason));
    }
    print_report(VerifyReport::from_logs(logs), context)
}

/// Prints the report. Fails if any log is invalid or could not be read.
fn print_report(report: VerifyReport, context: &Context) -> Result<(), Failure> {
    context.print(&report)?;
    if report.verified {
        return Ok(());
    }
    let findings: Vec<&String> = report.logs.iter().flat_map(|log| &log.findings).collect();
    if context.format() == Format::Table {
        for finding in &findings {
            print_line(&format!("  {}", printable(finding)))?;
        }
    }
    if findings.is_empty() {
        let unread = report.logs.iter().filter(|log| log.error.is_some());
        let unread: Vec<String> = unread.map(|log| format!("`{}` at {}", log.log, log.address)).collect();
        let message = format!("verification is incomplete: cannot read {}", unread.join(", "));
        return Err(Failure::new(Exit::Unavailable, message).hint(MISSING_HINT));
    }
    Err(Failure::new(Exit::Unverified, "audit log verification failed"))
}

/// Verifies each log of one node. An unreadable log gets a report with the error and does not stop the others.
async fn verify_node(node: NodeHeads, committed: &[AuditHead], context: &Context) -> Vec<LogReport> {
    let NodeHeads { id, address, client, heads } = node;
    let own_log = LogName::Node(id).to_string();
    let heads = match heads {
        Ok(heads) => wait_for_catch_up(&client, heads, committed, context.timeout()).await,
        Err(error) => return vec![LogReport::from_error(&address, &own_log, &error)],
    };
    let mut reports = Vec::new();
    if !heads.local.iter().any(|local| local.log == own_log) {
        reports.push(LogReport::unreadable(&address, &own_log, "the node does not list its own log".to_owned()));
    }
    for local in &heads.local {
        let Some(log) = LogName::parse(&local.log) else {
            note(&format!("{address} has a log with the unknown name `{}`", printable(&local.log)));
            continue;
        };
        tracing::debug!(address, log = local.log, size = local.size, "verifying");
        let report = verify_log(&address, &client, log, local, committed).await;
        reports.push(report.unwrap_or_else(|error| LogReport::from_error(&address, &local.log, &error)));
    }
    reports
}

/// Polls a node until its local heads reach the committed heads or `timeout` expires, and returns its latest heads.
///
/// Nodes are queried one at a time while the logs grow, and followers lag slightly. A log counts as truncated only if
/// it stays behind.
async fn wait_for_catch_up(
    node: &Client,
    mut heads: GetHeadsResponse,
    committed: &[AuditHead],
    timeout: Duration,
) -> GetHeadsResponse {
    let start = Instant::now();
    while heads.local.iter().any(|local| is_behind(local, committed)) && start.elapsed() < timeout {
        tokio::time::sleep(CATCH_UP_POLL_INTERVAL).await;
        match node.audit().get_heads(GetHeadsRequest {}).await {
            Ok(newer) => heads = newer,
            Err(_) => break, // keep the previous heads
        }
    }
    heads
}

fn is_behind(local: &TreeHead, committed: &[AuditHead]) -> bool {
    let log = LogName::parse(&local.log);
    committed.iter().any(|committed_head| Some(committed_head.log) == log && committed_head.size > local.size)
}

impl VerifyReport {
    fn from_logs(logs: Vec<LogReport>) -> Self {
        Self {
            verified: logs.iter().all(|log| log.verified),
            records: logs.iter().map(|log| log.records).sum(),
            gaps: logs.iter().map(|log| log.gaps).sum(),
            logs,
        }
    }
}

impl LogReport {
    /// Returns the report for a log, or a whole node, that could not be read.
    fn from_error(address: &str, log: &str, error: &Error) -> Self {
        Self::unreadable(address, log, node_error_message(error))
    }

    fn unreadable(address: &str, log: &str, reason: String) -> Self {
        Self {
            address: address.to_owned(),
            log: log.to_owned(),
            records: 0,
            uncommitted: 0,
            gaps: 0,
            root: String::new(),
            verified: false,
            findings: Vec::new(),
            error: Some(reason),
        }
    }

    fn state(&self) -> String {
        match (&self.error, self.verified) {
            (Some(error), _) => format!("unreadable: {error}"),
            (None, true) => "verified".to_owned(),
            (None, false) => "CORRUPT".to_owned(),
        }
    }
}

async fn verify_log(
    address: &str,
    node: &Client,
    log: LogName,
    local: &TreeHead,
    committed: &[AuditHead],
) -> Result<LogReport, Error> {
    let mut verifier = Verifier::new(log, committed);
    let mut next = 0;
    // Verify up to the size that the node reported. Newer records are left for the next run.
    while next < local.size {
        let request = ListRecordsRequest { log: local.log.clone(), start_index: next, page_size: PAGE_SIZE };
        let page = node.audit().list(request).await?;
        let remaining = usize::try_from(local.size - next).unwrap_or(usize::MAX);
        let page_start = next;
        for record in page.records.iter().take(remaining) {
            verifier.push(&record.leaf);
            next += 1;
        }
        if next == page_start {
            break; // the node has fewer records than it reported; the verifier detects the gap
        }
    }
    let report = verifier.finish();
    let with_location = |message: String| format!("{address} {}: {message}", local.log);
    let mut findings: Vec<String> = report.findings.iter().map(|finding| with_location(finding.to_string())).collect();
    let reported_head = parse_head(local);
    if reported_head.is_none_or(|reported_head| reported_head != report.head) {
        findings.push(with_location(format!(
            "the root hash of its {} records does not match the root that the node reports",
            local.size
        )));
    }
    Ok(LogReport {
        address: address.to_owned(),
        log: local.log.clone(),
        records: report.head.size,
        uncommitted: report.uncommitted,
        gaps: report.gaps,
        root: report.head.root.to_base64(),
        verified: findings.is_empty(),
        findings,
        error: None,
    })
}

#[cfg(test)]
mod tests {
    use audit::Hash;

    use super::*;

    #[test]
    fn reports_unreachable_node_and_detects_lagging_log() {
        let down = LogReport::from_error("127.0.0.1:1", "-", &Error::Unreachable { failures: Vec::new() });
        let report = VerifyReport::from_logs(vec![down]);
        assert!(!report.verified && report.text().contains("unreadable: no node responded"), "{}", report.text());

        let log = LogName::parse("cluster").expect("valid log name");
        let committed = [AuditHead { log, size: 7, root: Hash([0; 32]) }];
        let local_head = |log: &str, size| TreeHead { log: log.to_owned(), size, ..TreeHead::default() };
        assert!(is_behind(&local_head("cluster", 6), &committed));
        assert!(!is_behind(&local_head("cluster", 7), &committed) && !is_behind(&local_head("node-1", 0), &committed));
    }
}
