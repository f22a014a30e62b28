//! The `SealService` methods that start, cancel and report on a root key rotation. They only record the request in the
//! replicated state; the nodes then perform the rotation in the background.

use audit::Detail;
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::query::{Query, QueryContext};
use kernel::request_fields;
use kernel::wire::time;
use proto::cluster::v1 as wire;
use state::{Command, Reply, RootKeyCommand, State};
use types::{Reason, Refusal};

use crate::ClusterFeature;
use crate::seal::ShamirParams;

impl Mutation<ClusterFeature> for wire::RotateRootKeyRequest {
    request_fields!(dry);

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let quorum = self.shamir.as_ref().map(ShamirParams::from_wire).transpose()?;
        let quorum = quorum.map(|quorum| serde_json::to_vec(&quorum)).transpose();
        let quorum = quorum.map_err(|error| Refusal::new(Reason::Internal, error.to_string()))?;
        Ok(Command::RootKey(RootKeyCommand::Rotate { quorum }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::RootKey, Refusal> {
        Ok(root_key_status(context.state))
    }
}

impl Mutation<ClusterFeature> for wire::CancelRootKeyRotationRequest {
    request_fields!(dry);

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        Ok(Command::RootKey(RootKeyCommand::CancelRotation))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::RootKey, Refusal> {
        Ok(root_key_status(context.state))
    }
}

impl Query<ClusterFeature> for wire::GetRootKeyRequest {
    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::RootKey, Detail), Refusal> {
        Ok((root_key_status(&context.state), Detail::new()))
    }
}

fn root_key_status(state: &State) -> wire::RootKey {
    let staged = state.staged_root().map(|staged| wire::StagedRootKey {
        epoch: staged.epoch,
        requested_by: staged.requested_by.to_string(),
        request_time: time::timestamp(staged.since),
        new_shares: staged.quorum.is_some(),
        confirmed_nodes: staged.confirmed.iter().map(|node| node.0).collect(),
        pending_nodes: state.nodes_missing_staged_root().map(|node| node.0).collect(),
    });
    wire::RootKey {
        epoch: state.root_epoch(),
        activate_time: state.root_keys().and_then(|row| row.since).and_then(time::timestamp),
        staged,
    }
}
