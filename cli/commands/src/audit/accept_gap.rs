//! `chancery audit accept-gap`: records that no node has some records of a log.

use audit::Gap;
use chancery_client::Client;
use chancery_client::proto::audit::v1::AcceptGapRequest;
use cli_common::output::Show;
use cli_common::{Context, Failure};
use serde::Serialize;
use types::NodeId;

use super::report::serialize_gaps;
use super::status::parse_gap;

#[derive(Serialize)]
struct GapsView {
    #[serde(serialize_with = "serialize_gaps")]
    gaps: Vec<Gap>,
}

impl Show for GapsView {
    fn text(&self) -> String {
        self.gaps.iter().map(|gap| format!("gap: {gap}")).collect::<Vec<_>>().join("\n")
    }
}

/// Runs `audit accept-gap`.
pub(super) async fn run(node: NodeId, client: &Client, context: &Context) -> Result<(), Failure> {
    let request = AcceptGapRequest { node: node.0, validate_only: context.dry_run(), ..Default::default() };
    let response = client.audit().accept_gap(request).await?;
    context.print(&GapsView { gaps: response.gaps.iter().filter_map(parse_gap).collect() })
}
