//! `GetSecurityStatus`: the seven security metrics and the health of the detector, which only the leader has.

use audit::Detail;
use detect::activity::UsageCounts;
use kernel::node::unsealed::{UnsealedNode, no_leader};
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::relay::RelayedQuery;
use kernel::wire::time::timestamp;
use proto::security::v1 as wire;
use types::{NodeId, Refusal};

use crate::SecurityFeature;
use crate::detection::{Detection, Progress, status};

impl RelayedQuery<SecurityFeature> for wire::GetSecurityStatusRequest {
    const HAS_SIDE_EFFECTS: bool = false;

    fn candidate_nodes(&self, unsealed: &UnsealedNode) -> Vec<NodeId> {
        unsealed.raft.leader().into_iter().collect()
    }
}

impl Query<SecurityFeature> for wire::GetSecurityStatusRequest {
    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::SecurityStatus, Detail), Refusal> {
        let progress = leader_progress(context.unsealed).await?;
        let wanted = progress.iter().filter(|_| self.include_usage);
        let usage = wanted.flat_map(|progress| &progress.snapshot.activity.usage).map(usage_to_wire).collect();
        Ok((wire::SecurityStatus { usage, ..status::build(&context.state, progress) }, Detail::new()))
    }
}

/// Returns the detector's progress, or `None` if it is still starting.
///
/// # Errors
/// Fails if this node is not the leader, which means that the request could not be relayed.
pub(super) async fn leader_progress(unsealed: &UnsealedNode) -> Result<Option<Progress>, Refusal> {
    if !unsealed.is_leader() {
        return Err(no_leader());
    }
    Ok(unsealed.local::<Detection>().await_progress().await)
}

fn usage_to_wire(counts: &UsageCounts) -> wire::UsageCounts {
    wire::UsageCounts {
        start_time: timestamp(counts.start),
        protect_count: counts.protected,
        process_count: counts.processed,
        refused_count: counts.refused,
        x509_svid_count: counts.x509_svids,
        jwt_svid_count: counts.jwt_svids,
        certificate_count: counts.certificates,
    }
}
