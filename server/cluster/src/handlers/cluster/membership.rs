//! The `ClusterService` methods that remove or promote nodes and upgrade the cluster's state version
//! (`docs/spec/membership.md`).

use std::sync::Arc;

use futures::future::join_all;
use kernel::node::Node;
use kernel::node::unsealed::{ProposalError, UnsealedNode};
use kernel::pipeline::mutation::{Mutation, MutationContext, Prepared};
use kernel::request_fields;
use proto::cluster::v1 as wire;
use state::{ClusterCommand, Command, NodeCommand, Reply};
use types::{NodeId, Reason, Refusal};

use crate::ClusterFeature;
use crate::audit_handover::take_over_log;
use crate::leadership::transfer_leadership;
use crate::peers::{close_audit_log, hello_with_scaled_timeout};

impl Mutation<ClusterFeature> for wire::RemoveNodeRequest {
    request_fields!(dry);

    /// `prepare` stops the node from serving, so approvals must be checked before it runs.
    fn placeholder_prepared(&self) -> Option<Prepared> {
        Some(Prepared::new(FinalAuditLog::ASSUMED))
    }

    async fn prepare(&self, node: &Arc<Node>, unsealed: &UnsealedNode) -> Result<Prepared, ProposalError> {
        let id = NodeId(self.node);
        // `apply` rejects the removal of an unknown node or of the last voter.
        if unsealed.state().node(id).is_none() || unsealed.state().voters().len() < 2 {
            return Ok(Prepared::default());
        }
        if self.validate_only {
            if !self.force {
                check_majority(node, unsealed, id).await?;
            }
            // A dry run must not stop the node, so assume that its audit log can be closed.
            return Ok(Prepared::new(FinalAuditLog::ASSUMED));
        }
        if id == unsealed.node {
            // The leader does not remove itself. The new leader executes the request.
            transfer_leadership(node, unsealed, None).await?;
            return Err(ProposalError::NotLeader);
        }
        if !self.force {
            check_majority(node, unsealed, id).await?;
        }
        let audit_closed = match close_audit_log(unsealed, id).await {
            Ok(size) => Some(size),
            Err(refusal) if self.force => {
                tracing::warn!(node = %id, %refusal, "removing a node without closing its audit log");
                None
            }
            Err(refusal) => {
                let text = format!(
                    "cannot close the audit log of {id} ({}): start the node and try again, or remove it with --force",
                    refusal.message
                );
                return Err(ProposalError::Refused(Refusal::new(Reason::PreconditionFailed, text)));
            }
        };
        let copied = take_over_log(unsealed, id, self.force).await?;
        Ok(Prepared::new(FinalAuditLog { size: audit_closed, copied_head: Some(copied) }))
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let audit_log = context.prepared.get::<FinalAuditLog>().copied().unwrap_or_default();
        Ok(Command::Node(NodeCommand::Remove {
            node: NodeId(self.node),
            final_audit_size: audit_log.size,
            copied_head: audit_log.copied_head,
            forced: self.force,
            compromised: self.compromised,
        }))
    }
}

/// Checks that a majority of the remaining voters is up. Otherwise the cluster could commit nothing after the removal.
async fn check_majority(node: &Node, unsealed: &UnsealedNode, removed: NodeId) -> Result<(), Refusal> {
    let voters = unsealed.raft.membership().voters.clone();
    if !voters.contains(&removed) {
        return Ok(());
    }
    let remaining: Vec<NodeId> = voters.into_iter().filter(|id| *id != removed).collect();
    let responses = join_all(remaining.iter().map(|id| hello_with_scaled_timeout(node, unsealed, *id))).await;
    let up = responses.iter().flatten().filter(|hello| !hello.sealed).count();
    let needed = remaining.len() / 2 + 1;
    if up >= needed {
        return Ok(());
    }
    let text = format!(
        "removing {removed} would leave {} voters, of which {up} are up and {needed} are needed: restore a voter or first remove one that is down, or use --force to remove it anyway",
        remaining.len()
    );
    Err(Refusal::new(Reason::PreconditionFailed, text))
}

impl Mutation<ClusterFeature> for wire::PromoteNodeRequest {
    request_fields!(dry);

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        Ok(Command::Node(NodeCommand::Promote { node: NodeId(self.node) }))
    }
}

impl Mutation<ClusterFeature> for wire::UpgradeRequest {
    request_fields!(dry);

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let newest_supported = || {
            context.state.max_supported_version().ok_or_else(|| {
                let text = "a node has not yet reported which versions it supports: try again in a moment";
                Refusal::new(Reason::PreconditionFailed, text)
            })
        };
        let version = if self.version == 0 { newest_supported()? } else { self.version };
        Ok(Command::Cluster(ClusterCommand::RaiseVersion { version }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::UpgradeResponse, Refusal> {
        Ok(wire::UpgradeResponse { version: context.state.version() })
    }
}

/// The audit log of a node that is being removed.
#[derive(Clone, Copy, Default)]
struct FinalAuditLog {
    /// Its size, if the node has closed it.
    size: Option<u64>,
    /// The head of the leader's copy.
    copied_head: Option<audit::Head>,
}

impl FinalAuditLog {
    /// Used for checks that must not stop the node.
    const ASSUMED: Self = Self { size: Some(0), copied_head: None };
}
