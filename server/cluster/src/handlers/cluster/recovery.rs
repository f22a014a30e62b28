//! `RecoveryService`: starts, describes and finishes a compromise recovery, and shows the pins on the admin socket
//! (`docs/spec/compromise-recovery.md`).

use std::sync::Arc;

use audit::Detail;
use audit::note::NoteSigner;
use kernel::common::errors::internal;
use kernel::node::Node;
use kernel::pipeline::context::{RequestContext, Response};
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::operation::CustomRequest;
use kernel::pipeline::query::{Query, QueryContext};
use kernel::request_fields;
use kernel::wire::time::timestamp;
use proto::cluster::v1 as wire;
use state::rows::{CompromiseRecovery, CompromiseStep};
use state::{Command, CompromiseCommand, ManualRotation, Reply, State};
use types::{NamespaceName, Reason, Refusal};

use crate::ClusterFeature;

/// Maximum number of keys that a response names.
const KEYS_LISTED_MAX: usize = 100;

impl Mutation<ClusterFeature> for wire::StartRecoveryRequest {
    request_fields!(dry);

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        Ok(CompromiseCommand::Start.into())
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<Self::Output, Refusal> {
        Ok(progress(context.state))
    }
}

impl Mutation<ClusterFeature> for wire::FinishRecoveryRequest {
    request_fields!(dry);

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        Ok(CompromiseCommand::Finish { force: self.force }.into())
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<Self::Output, Refusal> {
        Ok(progress(context.state))
    }
}

impl Query<ClusterFeature> for wire::GetRecoveryRequest {
    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let state = context.state.clone();
        // This reads every key.
        let response = context.unsealed.keyring.run_blocking(None, move || Ok(progress_with_exposure(&state))).await?;
        Ok((response, Detail::new()))
    }
}

/// Available only on the admin socket: a response on the network could come from the holder of a previous key.
impl CustomRequest<ClusterFeature> for wire::GetPinsRequest {
    const NAME: &'static str = "RecoveryService.GetPins";

    async fn handle(self, node: &Arc<Node>, context: RequestContext) -> Result<Response<wire::Pins>, Refusal> {
        if !context.is_local() {
            let text = "the pins are shown only on a node's admin socket: run `chancery cluster recovery show-pins` on \
                        that host";
            return Err(Refusal::new(Reason::PermissionDenied, text));
        }
        let unsealed = node.unsealed()?;
        // A stale state could have a key that a later compromise has exposed.
        let state = unsealed.fresh_state().await?;
        let recovery = state.unfinished_recovery();
        if recovery.is_some_and(|row| !row.has_new_keys()) {
            let text =
                "the cluster key is exposed and has not been replaced yet: see `chancery cluster recovery status`";
            return Err(Refusal::new(Reason::PreconditionFailed, text));
        }
        let cluster = state.cluster().ok_or_else(|| internal("the cluster is not initialized"))?;
        let api_root = recovery.and_then(|row| row.api_root.as_ref()).or(state.api_tls().map(|tls| &tls.active));
        let api_root = api_root.ok_or_else(|| {
            Refusal::new(Reason::NoAuthority, "the cluster has no API root yet: try again in a moment")
        })?;
        let seed = unsealed.keyring.audit_signing_seed(state.root_epoch(), &cluster.key_wrapped)?;
        let audit_signer = NoteSigner::for_cluster(cluster.id, &seed).map_err(internal)?;
        Ok(Response::new(wire::Pins {
            cluster_id: cluster.id.to_hex(),
            cluster_key_hash: ca::spki_hash(&cluster.spki).to_hex(),
            api_root_certificate: api_root.certificate.clone(),
            audit_verifier_key: audit_signer.verifier().to_string(),
        }))
    }
}

/// Describes the latest recovery, without the resources that are still exposed.
fn progress(state: &State) -> wire::CompromiseRecovery {
    let Some(row) = state.compromise_recovery() else { return wire::CompromiseRecovery::default() };
    wire::CompromiseRecovery {
        nodes: row.nodes.iter().map(|node| node.0).collect(),
        start_time: timestamp(row.started),
        finish_time: row.finished.and_then(timestamp),
        steps: steps(state, row),
        exposed_subject_count: row.exposed_subjects,
        ..wire::CompromiseRecovery::default()
    }
}

fn progress_with_exposure(state: &State) -> wire::CompromiseRecovery {
    let mut response = progress(state);
    if !state.compromise_recovery().is_some_and(CompromiseRecovery::has_new_keys) {
        return response;
    }
    for (namespace, name, key) in state.exposed_keys() {
        response.exposed_key_count += 1;
        if response.exposed_resources.len() < KEYS_LISTED_MAX
            && let Some(action) = key_action(state, namespace, key)
        {
            let name = format!("namespaces/{namespace}/keys/{name}");
            response.exposed_resources.push(wire::ExposedResource { name, action: action.to_owned() });
        }
    }
    for (name, issuer) in state.exposed_issuers() {
        let action = if state.issuer_renewals_due().any(|(due, _)| due == name) {
            continue;
        } else if issuer.pending().is_some_and(|(_, version)| !state.is_exposed(&version.key.key_wrapped)) {
            format!(
                "have the upstream CA sign `chancery ca issuer csr {name}`, import the chain, and have the old CA \
                 certificate revoked"
            )
        } else if issuer.uses_hsm() {
            format!("change the HSM's PIN, and run `chancery ca issuer renew {name} --hsm-key NEW_LABEL`")
        } else {
            "it has no room for another version: create another issuer, and delete this one".to_owned()
        };
        response.exposed_resources.push(wire::ExposedResource { name: format!("certificateIssuers/{name}"), action });
    }
    response
}

/// Returns what an admin must do about an exposed key, or `None` if the leader is about to rotate it.
fn key_action(state: &State, namespace: &NamespaceName, key: &kms::Key) -> Option<&'static str> {
    let is_in_service = key.check_usable().is_ok() && state.check_usable(namespace).is_ok();
    match state.manual_rotation_reason(key) {
        Some(ManualRotation::Kmip) => Some("have its KMIP client move to a new key, and destroy this one"),
        _ if key.next_version().is_err() => Some("it has no room for another version: move to a new key"),
        Some(ManualRotation::Masking) => Some("rotate it, then run `chancery privacy remask` on the masked data"),
        Some(ManualRotation::Imported) => Some("rotate its wrapping key, then import new material"),
        Some(ManualRotation::PinnedPublicKey) => Some("rotate it, and distribute the new public key"),
        None if key.primary <= key.exposed_through && !is_in_service => {
            Some("it is out of service, and will be rotated when it is back in service")
        }
        // Its settings have changed since the leader visited it.
        None if key.primary > key.exposed_through && !state.has_recovery_rotations_due() => Some("rotate it"),
        None => None,
    }
}

fn steps(state: &State, row: &CompromiseRecovery) -> Vec<wire::RecoveryStep> {
    let step = |id: &str, done, detail: &str| wire::RecoveryStep { id: id.to_owned(), done, detail: detail.to_owned() };
    let missing: Vec<String> = state.nodes_missing_staged_root().map(|node| node.to_string()).collect();
    let root_key = if row.step == CompromiseStep::RotatingRootKey && !missing.is_empty() {
        format!("rotate the root key: waiting for {}", missing.join(", "))
    } else {
        "rotate the root key, and revoke all logins and tokens".to_owned()
    };
    let cluster_keys = match state.check_key_set_capacity() {
        Err(refusal) if !row.has_new_keys() => refusal.message,
        _ if row.step == CompromiseStep::ReplacingKeys && state.staged_root().is_some() => {
            "waiting for another root key rotation: see `chancery seal status`".to_owned()
        }
        _ => "replace the cluster key, the namespace keys and the audit signing key".to_owned(),
    };
    let issuers_done = row.has_new_keys() && state.exposed_issuers().next().is_none();
    vec![
        step("leave-raft", row.step != CompromiseStep::LeavingRaft, "drop removed nodes from the Raft membership"),
        step("root-key", row.has_new_root_key(), &root_key),
        step("cluster-keys", row.has_new_keys(), &cluster_keys),
        step("certificate-issuers", issuers_done, "give each certificate issuer a new active key"),
        step("key-rotation", !state.has_recovery_rotations_due(), "rotate the keys that can rotate automatically"),
        step("workload-ca", !state.has_tainted_authority(), "remove tainted roots from the bundle"),
        step("finish", row.finished.is_some(), "stop using the previous cluster key and API root"),
    ]
}
