//! The `SealService` methods that add and drop seals on the node that receives the call. Seals are stored on that
//! node's disk; the replicated state holds only their types.

use audit::Detail;
use crypto::SecretBytes;
use kernel::node::unsealed::UnsealedNode;
use kernel::pipeline::query::{Consistency, Query, QueryContext};
use proto::cluster::v1 as wire;
use proto::cluster::v1::add_seal_request::Seal;
use state::{Command, NodeChange, NodeCommand};
use types::{Reason, Refusal, RequestId};

use super::{approval, seal_status, seal_status_with};
use crate::ClusterFeature;
use crate::handlers::cluster::maintenance::mark_dry_run;
use crate::phase_control::PhaseControl;
use crate::seal::{SealRecord, SealSpec, SealStore, ShamirParams};

impl Query<ClusterFeature> for wire::AddSealRequest {
    /// Authorization needs a linearizable read, because the new seal can unseal the node permanently.
    const CONSISTENCY: Consistency = Consistency::Linearizable;
    const REQUIRES_LEASE: bool = false;

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::SealStatus, Detail), Refusal> {
        let request = parse_request_id(&self.request_id)?;
        let redacted = approval::without_passphrase(&self);
        let (kind, addition) = match self.seal {
            Some(Seal::File(wire::FileSeal {})) => ("file", SealSpec::File),
            Some(Seal::Passphrase(seal)) => {
                ("passphrase", SealSpec::Passphrase(SecretBytes::from_vec(seal.passphrase)))
            }
            Some(Seal::Shamir(seal)) => ("shamir", SealSpec::Shamir(ShamirParams::from_wire(&seal)?)),
            Some(Seal::Pkcs11(wire::Pkcs11Seal {})) => ("pkcs11", SealSpec::Pkcs11),
            Some(Seal::AwsKms(wire::AwsKmsSeal {})) => ("awskms", SealSpec::AwsKms),
            None => return Err(Refusal::invalid("`seal` is missing: specify the type of seal to add")),
        };
        approval::require(context, redacted).await?;
        if self.validate_only {
            let seals = SealStore::of(context.unsealed)?.preview_add(addition, &context.unsealed.keyring).await?;
            let status = seal_status_with(context.node, Some(&seals));
            return Ok((status, mark_dry_run(Detail::new().text("seal_type", kind), true)));
        }
        let slot = SealStore::of(context.unsealed)?.add(addition, &context.unsealed.keyring, request.0).await?;
        tracing::warn!(slot, kind, principal = %context.caller.principal, "added a seal to this node");
        record_seal_kinds(context).await?;
        let detail = Detail::new().count("slot", slot.into()).text("seal_type", kind);
        Ok((seal_status(context.node), detail))
    }
}

impl Query<ClusterFeature> for wire::DeleteSealRequest {
    /// Linearizable, as for `AddSeal`.
    const CONSISTENCY: Consistency = Consistency::Linearizable;
    const REQUIRES_LEASE: bool = false;

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::SealStatus, Detail), Refusal> {
        parse_request_id(&self.request_id)?;
        let detail = mark_dry_run(Detail::new().count("slot", self.slot.into()), self.validate_only);
        let node = addressed_node(context.unsealed, self.node)?;
        let remaining = SealStore::of(context.unsealed)?.preview_drop(self.slot).await?;
        // A seal's slot number differs between nodes, so the approval must name this node.
        approval::require(context, Self { node, ..self.clone() }).await?;
        if self.validate_only {
            return Ok((seal_status_with(context.node, Some(&remaining)), detail));
        }
        SealStore::of(context.unsealed)?.drop_slot(self.slot).await?;
        tracing::warn!(slot = self.slot, principal = %context.caller.principal, "deleted a seal from this node");
        record_seal_kinds(context).await?;
        Ok((seal_status(context.node), detail))
    }
}

/// Returns this node's ID, after checking that `requested` is either that ID or 0 (unspecified).
pub(crate) fn addressed_node(unsealed: &UnsealedNode, requested: u64) -> Result<u64, Refusal> {
    let node = unsealed.node.0;
    if requested != 0 && requested != node {
        let text = format!("the request is for node {requested}, but node {node} received it: check the address");
        return Err(Refusal::new(Reason::PreconditionFailed, text));
    }
    Ok(node)
}

/// Records this node's seal types in the replicated state. The recorded types determine which seals a joining node or
/// an admin recovery may use.
async fn record_seal_kinds(context: &QueryContext<'_>) -> Result<(), Refusal> {
    // Held so that two concurrent changes cannot be recorded in the wrong order.
    let _guard = context.node.local::<PhaseControl>().phase_lock.lock().await;
    let kinds = SealStore::of(context.unsealed)?.read(SealRecord::seal_kinds).await;
    let command = Command::Node(NodeCommand::Update { node: context.unsealed.node, change: NodeChange::Seals(kinds) });
    context.unsealed.propose_own(command).await.map(drop).map_err(|refusal| {
        let text = format!(
            "the seals of {} were changed, but the cluster could not record their types ({}): repeat the command",
            context.unsealed.node, refusal.message
        );
        Refusal::new(refusal.reason, text)
    })
}

fn parse_request_id(text: &str) -> Result<RequestId, Refusal> {
    RequestId::parse(text)
        .ok_or_else(|| Refusal::invalid(format!("`{text}` is not a valid request ID: use a version 7 UUID")))
}
