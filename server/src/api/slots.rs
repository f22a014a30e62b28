//! `SealService`, what changes the seals of the answering node. They are the node's own, on its own disk: the replicated
//! state holds only their types.

use audit::Detail;
use crypto::SecretBytes;
use proto::cluster::v1 as wire;
use proto::cluster::v1::add_seal_request::Seal;
use state::{Command, NodeChange};
use types::{Action, Reason, Refusal, RequestId};

use super::members::tried;
use super::seal::{seal_status, status_with};
use super::seal_approval;
use crate::core::{Core, StateView};
use crate::formation::refused;
use crate::request::authn::Caller;
use crate::request::query::{self, Consistency, Query};
use crate::request::target::Target;
use crate::seal::{Addition, Quorum, SealRecord};

impl Query for wire::AddSealRequest {
    const ACTION: Action = Action::AddSeal;
    /// Whether the caller may is asked of a state that a quorum has confirmed: what it adds opens the node for good.
    const CONSISTENCY: Consistency = Consistency::Linearizable;
    const UNDER_LEASE: bool = false;
    type Answer = wire::SealStatus;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    async fn answer(self, desk: &query::Desk<'_>) -> Result<(wire::SealStatus, Detail), Refusal> {
        let request = request_id(&self.request_id)?;
        let redacted = seal_approval::without_passphrase(&self);
        let (kind, addition) = match self.seal {
            Some(Seal::File(wire::FileSeal {})) => ("file", Addition::File),
            Some(Seal::Passphrase(seal)) => {
                ("passphrase", Addition::Passphrase(SecretBytes::from_vec(seal.passphrase)))
            }
            Some(Seal::Shamir(seal)) => ("shamir", Addition::Quorum(Quorum::from_wire(&seal)?)),
            Some(Seal::Pkcs11(wire::Pkcs11Seal {})) => ("pkcs11", Addition::Pkcs11),
            None => return Err(Refusal::new(Reason::InvalidArgument, "`seal` is missing: say which kind to add")),
        };
        seal_approval::require(desk, redacted).await?;
        if self.validate_only {
            let seals = desk.core.seals.with(desk.node, addition, &desk.core.keyring).await;
            let status = status_with(desk.node, Some(&seals.map_err(|error| refused(&error))?));
            return Ok((status, tried(Detail::new().text("seal_type", kind), true)));
        }
        let adding = desk.core.seals.add(desk.node, addition, &desk.core.keyring, request.0);
        let slot = adding.await.map_err(|error| refused(&error))?;
        tracing::warn!(slot, kind, by = %desk.caller.principal, "a seal was added to this node");
        record_seal_kinds(desk).await?;
        let detail = Detail::new().count("slot", slot.into()).text("seal_type", kind);
        Ok((seal_status(desk.node), detail))
    }
}

impl Query for wire::DropSealRequest {
    const ACTION: Action = Action::DropSeal;
    /// As for adding one.
    const CONSISTENCY: Consistency = Consistency::Linearizable;
    const UNDER_LEASE: bool = false;
    type Answer = wire::SealStatus;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    async fn answer(self, desk: &query::Desk<'_>) -> Result<(wire::SealStatus, Detail), Refusal> {
        request_id(&self.request_id)?;
        let detail = tried(Detail::new().count("slot", self.slot.into()), self.validate_only);
        let node = addressed_node(desk.core, self.node)?;
        let left = desk.core.seals.without(self.slot).await.map_err(|error| refused(&error))?;
        // Slot numbers differ between nodes, so the approval names this node.
        seal_approval::require(desk, Self { node, ..self.clone() }).await?;
        if self.validate_only {
            return Ok((status_with(desk.node, Some(&left)), detail));
        }
        desk.core.seals.drop_slot(desk.node, self.slot).await.map_err(|error| refused(&error))?;
        tracing::warn!(slot = self.slot, by = %desk.caller.principal, "a seal was taken from this node");
        record_seal_kinds(desk).await?;
        Ok((seal_status(desk.node), detail))
    }
}

/// Returns this node's number, after checking that the request names either this node or none (0).
pub(super) fn addressed_node(core: &Core, requested: u64) -> Result<u64, Refusal> {
    let node = core.node.0;
    if requested != 0 && requested != node {
        let text = format!("the request is for node {requested}, but node {node} received it: check the address");
        return Err(Refusal::new(Reason::PreconditionFailed, text));
    }
    Ok(node)
}

/// Records the node's seal types in the replicated state, which decides what joining nodes and recovery may use.
async fn record_seal_kinds(desk: &query::Desk<'_>) -> Result<(), Refusal> {
    // Held so that two concurrent changes cannot be recorded in the wrong order.
    let _turn = desk.node.turning.lock().await;
    let kinds = desk.core.seals.look(SealRecord::seal_kinds).await;
    let command = Command::UpdateNode { node: desk.core.node, change: NodeChange::Seals(kinds) };
    desk.core.propose_own(command).await.map(drop).map_err(|refusal| {
        let text = format!(
            "the seals of {} were changed, but the cluster could not record their types ({}): repeat the command",
            desk.core.node, refusal.message
        );
        Refusal::new(refusal.reason, text)
    })
}

fn request_id(text: &str) -> Result<RequestId, Refusal> {
    RequestId::parse(text).ok_or_else(|| {
        Refusal::new(Reason::InvalidArgument, format!("`{text}` is not a request id: use a UUID of version 7"))
    })
}
