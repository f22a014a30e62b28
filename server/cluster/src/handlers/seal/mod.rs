//! `SealService`: the only service besides health that a sealed node offers.
//!
//! `Unseal` is unauthenticated, because a sealed node cannot look up credentials. The passphrase protects it instead:
//! attempts run one at a time, and each costs an Argon2id derivation.

pub(crate) mod approval;
pub(crate) mod peer_unseal;
pub(crate) mod root_key;
pub(crate) mod slots;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use audit::Detail;
use config::SealKind;
use kernel::common::node_file::pending_seal;
use kernel::node::{Node, Phase};
use kernel::pipeline::context::{RequestContext, Response};
use kernel::pipeline::operation::CustomRequest;
use kernel::pipeline::query::{Consistency, Query};
use kernel::pipeline::{query, run_to_completion};
use proto::cluster::v1 as wire;
use types::{Action, Principal, Reason, Refusal};

use crate::lifecycle::unseal::UnsealInput;
use crate::lifecycle::{operator_recovery, unseal};
use crate::phase_control::PhaseControl;
use crate::unseal_queue::attempt_in_progress;
use crate::{ClusterFeature, manual_seal, seal};

impl CustomRequest<ClusterFeature> for wire::UnsealRequest {
    async fn handle(self, node: &Arc<Node>, context: RequestContext) -> Result<Response<wire::SealStatus>, Refusal> {
        let passphrase = crypto::SecretBytes::from_vec(self.passphrase);
        let share = crypto::SecretBytes::from_vec(self.share.into_bytes());
        let secret = if share.is_empty() { UnsealInput::Passphrase(passphrase) } else { UnsealInput::Share(share) };
        let source = context.credentials.source;
        let front_end = Some(context.credentials.front_end);
        let origin = state::RequestOrigin { source, front_end, ..Default::default() };
        let control = node.local::<PhaseControl>();
        let (principal, local_permit, remote_turn) = if context.is_local() {
            let permit = Arc::clone(&control.local_unseal).try_lock_owned().map_err(|_| attempt_in_progress())?;
            (Principal::LocalAdmin, Some(permit), None)
        } else {
            (Principal::Unauthenticated, None, Some(control.remote_unseal.wait(source).await?))
        };
        let node = Arc::clone(node);
        // Finish even if the caller disconnects. An interrupted unseal would keep the Raft log open without serving
        // requests.
        run_to_completion(async move {
            let _permit = local_permit;
            let result = unseal::unseal(&node, secret, principal, origin).await;
            if result.as_ref().is_err_and(|refusal| refusal.reason == Reason::UnsealFailed) {
                node.local::<PhaseControl>().failed_unseals.fetch_add(1, Ordering::Relaxed);
            }
            if result.is_err() && remote_turn.is_some() {
                node.local::<PhaseControl>().remote_unseal.record_failure(source);
            }
            result.map(|()| Response::new(seal_status(&node)))
        })
        .await
    }
}

/// Writes the audit record before sealing, because a sealed node cannot write one.
impl CustomRequest<ClusterFeature> for wire::SealRequest {
    async fn handle(self, node: &Arc<Node>, context: RequestContext) -> Result<Response<wire::SealStatus>, Refusal> {
        let node = Arc::clone(node);
        // The node must be sealed even if the caller disconnects after the audit record is written.
        run_to_completion(async move {
            let response = if context.is_local() {
                Response::new(record_local_seal(&node, &self).await?)
            } else {
                query::serve(&node, context, self).await?
            };
            let marked_sealed = manual_seal::prepare_to_seal(&node).await;
            Arc::clone(&node).spawn_finite("seal", async move {
                if let Err(refusal) = unseal::seal_node(&node).await {
                    tracing::error!(%refusal, "cannot seal the node");
                }
            });
            marked_sealed?;
            Ok(response)
        })
        .await
    }
}

/// Unauthenticated, because a sealed node cannot look up credentials. It reveals the seal types and share progress.
impl CustomRequest<ClusterFeature> for wire::SealServiceGetStatusRequest {
    async fn handle(self, node: &Arc<Node>, _context: RequestContext) -> Result<Response<wire::SealStatus>, Refusal> {
        Ok(Response::new(seal_status(node)))
    }
}

impl CustomRequest<ClusterFeature> for wire::AddSealRequest {
    async fn handle(
        mut self,
        node: &Arc<Node>,
        context: RequestContext,
    ) -> Result<Response<wire::SealStatus>, Refusal> {
        kernel::pipeline::mutation::ensure_request_id(&mut self.request_id);
        serve_to_completion(node, context, self).await
    }
}

impl CustomRequest<ClusterFeature> for wire::DeleteSealRequest {
    async fn handle(
        mut self,
        node: &Arc<Node>,
        context: RequestContext,
    ) -> Result<Response<wire::SealStatus>, Refusal> {
        kernel::pipeline::mutation::ensure_request_id(&mut self.request_id);
        serve_to_completion(node, context, self).await
    }
}

impl CustomRequest<ClusterFeature> for wire::RecoverOperatorRequest {
    async fn handle(
        self,
        node: &Arc<Node>,
        context: RequestContext,
    ) -> Result<Response<wire::RecoverOperatorResponse>, Refusal> {
        // The caller needs both host access and the unseal secret, which a remote caller could try to guess.
        if !context.is_local() {
            let text = "this is only available on a node's host: run `chancery auth operator recover --socket \
                        DATA_DIR/admin.sock`";
            return Err(Refusal::new(Reason::PermissionDenied, text));
        }
        let permit = Arc::clone(&node.local::<PhaseControl>().local_unseal).try_lock_owned().map_err(|_| {
            Refusal::new(
                Reason::LimitExceeded,
                "another unseal or recovery attempt is in progress on this node: try again in a moment",
            )
        })?;
        let node = Arc::clone(node);
        // The permit must be held until the attempt ends, even if the caller disconnects.
        run_to_completion(async move {
            let _permit = permit;
            operator_recovery::recover(&node, self).await.map(Response::new)
        })
        .await
    }
}

/// Serves a query in its own task, so that it completes even if the caller disconnects. An interrupted call could leave
/// a new seal on disk without an audit record, or leave a seal on disk that the node considers dropped.
async fn serve_to_completion<Q: Query<ClusterFeature, Output: prost::Message + Default + 'static>>(
    node: &Arc<Node>,
    context: RequestContext,
    request: Q,
) -> Result<Response<Q::Output>, Refusal> {
    let node = Arc::clone(node);
    run_to_completion(async move { query::serve(&node, context, request).await }).await
}

pub(crate) fn seal_status(node: &Arc<Node>) -> wire::SealStatus {
    seal_status_with(node, seal::read(&node.data_dir).ok().flatten().as_ref())
}

/// Returns the status that the node would have with the seals in `record`.
pub(crate) fn seal_status_with(node: &Arc<Node>, record: Option<&seal::SealRecord>) -> wire::SealStatus {
    // Check this first, or a node that unseals in between would seem to need an operator.
    let unsealing = node.is_unsealing();
    let (sealed, initialized, number) = match node.phase() {
        Phase::Empty => (false, false, 0),
        Phase::Admitted(membership) | Phase::Sealed(membership) => (true, true, membership.node().0),
        Phase::Unsealed(unsealed) => (false, true, unsealed.node.0),
        Phase::Removed(id) => (true, true, id.0),
    };
    let quorum = record.filter(|_| sealed).and_then(|record| record.quorum());
    let shares_given =
        quorum.map(|quorum| node.local::<PhaseControl>().shares.lock().count(&quorum.id, Instant::now()));
    wire::SealStatus {
        sealed,
        seal_type: seal_type_name(record, node),
        slots: record.into_iter().flat_map(|record| record.slots()).map(slot).collect(),
        initialized,
        unsealing: sealed && unsealing,
        ready: node.check_ready().is_ok(),
        node: number,
        threshold: quorum.map_or(0, |quorum| quorum.threshold.into()),
        progress: shares_given.unwrap_or(0).into(),
        auto_unseal_error: node.local::<PhaseControl>().auto_unseal_error.lock().clone().unwrap_or_default(),
        failure: node.unseal_failure().map(|failure| failure.to_string()).unwrap_or_default(),
    }
}

fn slot(slot: &seal::Slot) -> wire::SealSlot {
    let shares = slot.shares();
    wire::SealSlot {
        slot: slot.id,
        seal_type: slot.seal_type().to_string(),
        kms_key_id: slot.kms_key_id().unwrap_or_default().to_owned(),
        threshold: shares.map_or(0, |(needed, _)| needed.into()),
        share_count: shares.map_or(0, |(_, total)| total.into()),
    }
}

/// Returns the node's seal types, or the type it will use if it has no seal yet.
fn seal_type_name(record: Option<&seal::SealRecord>, node: &Node) -> String {
    let pending = || pending_seal(&node.config, &node.data_dir).map_or("", SealKind::as_str).to_owned();
    record.map_or_else(pending, seal::SealRecord::kind_names)
}

impl Query<ClusterFeature> for wire::SealRequest {
    /// A partitioned node must remain sealable, so this needs no lease, and needs a quorum only to consume an approval.
    const CONSISTENCY: Consistency = Consistency::Local;
    const REQUIRES_LEASE: bool = false;

    async fn execute(self, context: &query::QueryContext<'_>) -> Result<(wire::SealStatus, Detail), Refusal> {
        let node = super::seal::slots::addressed_node(context.unsealed, self.node)?;
        super::seal::approval::require(context, Self { node, request_id: String::new() }).await.map_err(|refusal| {
            let hint = "in an emergency, run `chancery seal seal --socket DATA_DIR/admin.sock` on the node's host";
            Refusal::new(refusal.reason, format!("{}; {hint}", refusal.message))
        })?;
        Ok((sealed_status(context.node, node), Detail::new()))
    }
}

/// Records a `Seal` call on the admin socket. This is the emergency path: it needs no credential and no approval, because
/// the host's owner could stop the process anyway, and it proceeds even if the audit log cannot be written.
async fn record_local_seal(node: &Node, request: &wire::SealRequest) -> Result<wire::SealStatus, Refusal> {
    let unsealed = node.unsealed()?;
    let number = super::seal::slots::addressed_node(&unsealed, request.node)?;
    let mut event = audit::Event::allowed(unsealed.now(), Principal::LocalAdmin, Action::Seal);
    event.front_end = Some(types::FrontEnd::AdminSocket);
    if let Err(refusal) = unsealed.record_audit(event).await {
        tracing::error!(%refusal, "sealing without an audit record");
    }
    Ok(sealed_status(node, number))
}

fn sealed_status(node: &Node, number: u64) -> wire::SealStatus {
    let seal_type = seal_type_name(seal::read(&node.data_dir).ok().flatten().as_ref(), node);
    wire::SealStatus { sealed: true, seal_type, initialized: true, node: number, ..Default::default() }
}
