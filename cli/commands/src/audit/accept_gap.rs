//! `chancery audit accept-gap`: records that no node has some records of a log.

use audit::Gap;
use chancery_client::Client;
use chancery_client::proto::audit::v1::AcceptGapRequest;
use cli_common::{Context, Failure};
use serde_json::json;
use types::NodeId;

use super::report::gaps_json;
use super::status::parse_gap;

/// Runs `audit accept-gap`.
pub(super) async fn run(node: NodeId, client: &Client, context: &Context) -> Result<(), Failure> {
    let request = AcceptGapRequest { node: node.0, validate_only: context.dry_run(), ..Default::default() };
    let response = client.audit().accept_gap(request).await?;
    let gaps: Vec<Gap> = response.gaps.iter().filter_map(parse_gap).collect();
    let lines: Vec<String> = gaps.iter().map(|gap| format!("gap: {gap}")).collect();
    context.print_as(&json!({ "gaps": gaps_json(&gaps) }), &lines.join("\n"))
}
