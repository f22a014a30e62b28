//! `chancery audit status`: the size of each log, what was pruned and archived, and each node's disk use.

use audit::{Gap, GapCause, LogName};
use chancery_client::Client;
use chancery_client::proto::audit::v1 as wire;
use cli_common::context::all_nodes::{Nodes, ReachedNode};
use cli_common::failure::node_error_message;
use cli_common::input::values::format_size;
use cli_common::output::{Columns, Table, printable, with_fields};
use cli_common::{Context, Failure};
use futures::future::join_all;
use serde::Serialize;
use serde_json::json;
use types::NodeId;

use super::report::gaps_json;
use crate::shared::signed_notes::{Heads, skip_gaps, warn_unreachable};

#[derive(Serialize)]
struct NodeView {
    node: String,
    used_bytes: u64,
    budget_bytes: u64,
    warning: Option<String>,
}

impl NodeView {
    fn of(response: &wire::GetHeadsResponse) -> Self {
        Self {
            node: NodeId(response.node).to_string(),
            used_bytes: response.used_bytes,
            budget_bytes: response.budget_bytes,
            warning: Some(response.warning.clone()).filter(|warning| !warning.is_empty()),
        }
    }

    async fn fetch(node: &ReachedNode) -> Result<Self, String> {
        match node.client.audit().get_heads(wire::GetHeadsRequest::default()).await {
            Ok(response) => Ok(Self::of(&response)),
            Err(error) => Err(format!("{} ({}): {}", node.id, node.address, node_error_message(&error))),
        }
    }
}

#[derive(Serialize)]
struct LogView {
    log: String,
    records: u64,
    first_retained: u64,
    archived: u64,
}

const LOG_COLUMNS: Columns<LogView> = &[
    ("LOG", |log| log.log.clone()),
    ("RECORDS", |log| log.records.to_string()),
    ("FIRST RETAINED", |log| log.first_retained.to_string()),
    ("ARCHIVED", |log| log.archived.to_string()),
];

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
    // Only the leader knows whether the archive or a sink is failing, so ask every node.
    let Nodes { reached, missing } = Nodes::connect(client, context).await;
    let mut unreachable: Vec<String> = missing.iter().map(ToString::to_string).collect();
    let mut nodes = vec![NodeView::of(&response)];
    let others = reached.iter().filter(|node| node.id.0 != response.node);
    for result in join_all(others.map(NodeView::fetch)).await {
        match result {
            Ok(node) => nodes.push(node),
            Err(reason) => unreachable.push(reason),
        }
    }
    nodes.sort_by_key(|view| (view.node.len(), view.node.clone()));
    let gaps: Vec<Gap> = response.gaps.iter().filter_map(parse_gap).collect();
    let mut lines = vec![Table::of(LOG_COLUMNS, &logs).text()];
    for NodeView { node, used_bytes, budget_bytes, warning } in &nodes {
        lines.push(format!("{node} uses {} of its {} budget", format_size(*used_bytes), format_size(*budget_bytes)));
        lines.extend(warning.iter().map(|warning| format!("warning: {node}: {}", printable(warning))));
    }
    lines.extend(unreachable.iter().map(|node| format!("unreachable: {}", printable(node))));
    lines.extend(gaps.iter().map(|gap| format!("gap: {gap}")));
    // The disk use and the warning at the top level, and the `missing` gaps, are those of the node that responded.
    let view = json!({ "logs": logs, "gaps": gaps_json(&gaps), "nodes": nodes, "unreachable": unreachable });
    context.print_as(&with_fields(json!(NodeView::of(&response)), view), &lines.join("\n"))
}

pub(super) fn parse_gap(gap: &wire::Gap) -> Option<Gap> {
    let log = LogName::parse(&gap.log)?;
    let cause = GapCause::parse(&gap.cause)?;
    Some(Gap { log, start: gap.start_index, end: gap.end_index, cause })
}
