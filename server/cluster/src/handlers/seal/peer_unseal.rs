//! The `SealService` methods that control peer unsealing: the cluster-wide setting and an admin's approval for one
//! voter (see `peer_unseal/`).

use std::sync::Arc;

use kernel::node::Node;
use kernel::node::unsealed::{ProposalError, UnsealedNode};
use kernel::pipeline::mutation::{Mutation, MutationContext, Prepared};
use kernel::request_fields;
use kernel::wire::time;
use proto::cluster::v1 as wire;
use state::{Command, PeerUnsealCommand, Reply};
use types::{NodeId, Reason, Refusal};

use crate::ClusterFeature;
use crate::peers::hello;

impl Mutation<ClusterFeature> for wire::SetPeerUnsealRequest {
    request_fields!(dry);

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        Ok(Command::PeerUnseal(PeerUnsealCommand::SetEnabled { enabled: self.enabled }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::SetPeerUnsealResponse, Refusal> {
        Ok(wire::SetPeerUnsealResponse { enabled: context.state.peer_unseal().is_some_and(|row| row.enabled) })
    }
}

impl Mutation<ClusterFeature> for wire::ApproveUnsealRequest {
    request_fields!(dry);

    /// Refuses the approval if the node is already unsealed. The replicated state does not track this, so the node is
    /// queried. The check misses a node that responds too slowly or runs at another address.
    async fn prepare(&self, node: &Arc<Node>, unsealed: &UnsealedNode) -> Result<Prepared, ProposalError> {
        let id = NodeId(self.node);
        if hello(node, unsealed, id).await.is_some_and(|status| !status.sealed && status.node == self.node) {
            let text = format!("{id} is already unsealed and needs no approval");
            return Err(ProposalError::Refused(Refusal::new(Reason::PreconditionFailed, text)));
        }
        Ok(Prepared::default())
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        // A grant is valid only while its creator is, and the state can tell that only for a break-glass admin.
        context.state.check_break_glass_admin(&context.caller.principal, "let a node be unsealed by its peers")?;
        Ok(Command::PeerUnseal(PeerUnsealCommand::Approve { node: NodeId(self.node) }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::ApproveUnsealResponse, Refusal> {
        // `None` if this is a retry and the voter has already used the approval.
        let grant = context.state.peer_unseal().and_then(|row| row.grants.get(&NodeId(self.node)));
        Ok(wire::ApproveUnsealResponse { expire_time: grant.and_then(|grant| time::timestamp(grant.expires.wall())) })
    }
}

impl Mutation<ClusterFeature> for wire::CancelUnsealGrantRequest {
    request_fields!(dry);

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        Ok(Command::PeerUnseal(PeerUnsealCommand::CancelGrant { node: NodeId(self.node) }))
    }
}
