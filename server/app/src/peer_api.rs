//! The peer service (`MemberService`): calls between nodes on the peer port, other than Raft's own.
//!
//! The peer port accepts only the keys of known nodes. This module ties each call to the node whose key authenticated
//! the connection.

use std::sync::Arc;
use std::time::{Duration, Instant};

use access_service::mesh_agents::MeshAgents;
use audit::{Detail, Event, Text};
use ca_service::connected_agents::ConnectedAgents;
use ca_service::node_svid;
use cluster_service::clones::CloneDetector;
use cluster_service::key_transfer::StagedKeyTransfer;
use cluster_service::lifecycle::{decommission, peer_unseal};
use cluster_service::seal::SealStore;
use cluster_service::status::hello_response;
use cluster_service::{key_transfer, peer_discovery};
use futures::stream::{BoxStream, StreamExt as _};
use kernel::common::clock;
use kernel::common::grpc_status::status;
use kernel::node::audit_logs::AuditLogs;
use kernel::node::fence::LeaseGrant;
use kernel::node::provider_keys::KeyRefreshRequests;
use kernel::node::unsealed::{ProposalError, UnsealedNode, no_leader};
use kernel::node::{Node, Phase, audit_logs, peer_auth};
use kernel::pipeline::audit_scope::outcome;
use kernel::pipeline::authn::Credentials;
use kms_service::key_activity;
use proto::member::v1 as wire;
use proto::member::v1::member_service_server::MemberService;
use raft::PeerInfo;
use security_service::detection::checkpoint;
use state::{Command, IdempotencyKey, OperatorCommand};
use tonic::{Request, Response, Status};
use types::{Action, ClusterId, Millis, NodeId, Principal, Reason, Refusal, RootId};

use crate::limits;

/// A node must fetch the root key within this time after admission, or join again.
const ROOT_KEY_RELEASE_WINDOW: Millis = Millis::from_hours(1);

type RpcResult<T> = Result<Response<T>, Status>;

/// This node's implementation of `MemberService`.
#[derive(Clone, Debug)]
pub(crate) struct PeerService {
    pub(crate) node: Arc<Node>,
}

impl PeerService {
    /// Authenticates the calling node by its identity key and its root key proof. The identity key alone is not enough,
    /// because it is stored unencrypted on disk.
    fn authenticate_peer<T>(&self, request: &Request<T>) -> Result<(Arc<UnsealedNode>, NodeId), Refusal> {
        let (unsealed, peer_id) = self.identify_peer(request)?;
        let names = raft::PeerHeaders { cluster: unsealed.cluster, from: peer_id, to: unsealed.node };
        if peer_auth::has_root_key_proof(request.metadata(), names, &unsealed.keyring) {
            Ok((unsealed, peer_id))
        } else {
            Err(unknown_peer())
        }
    }

    /// Identifies the calling node by its identity key only.
    fn identify_peer<T>(&self, request: &Request<T>) -> Result<(Arc<UnsealedNode>, NodeId), Refusal> {
        let unsealed = self.node.unsealed()?;
        self.node.check_not_removed(&unsealed)?;
        let claimed_id = claimed_sender(request, unsealed.cluster, unsealed.node)?;
        let peer = request.extensions().get::<PeerInfo>().ok_or_else(unknown_peer)?;
        let key_matches = unsealed.state().node(claimed_id).is_some_and(|node| node.info.spki == peer.spki);
        if key_matches { Ok((unsealed, claimed_id)) } else { Err(unknown_peer()) }
    }

    /// Handles `Hello`, after checking that the request is addressed to this node. The check is skipped if the node has
    /// no cluster.
    fn handle_hello(&self, request: &Request<wire::HelloRequest>) -> Result<wire::HelloResponse, Refusal> {
        match self.node.phase() {
            Phase::Unsealed(unsealed) => claimed_sender(request, unsealed.cluster, unsealed.node).map(drop)?,
            Phase::Sealed(membership) | Phase::Admitted(membership) => {
                claimed_sender(request, membership.cluster(), membership.node()).map(drop)?;
            }
            Phase::Empty | Phase::Removed(_) => {}
        }
        Ok(hello_response(&self.node))
    }

    /// Sends the root key to a newly admitted node. The audit record is written before the key is sent.
    async fn handle_release_root(
        &self,
        request: &Request<wire::FetchInitialRootKeyRequest>,
    ) -> Result<wire::FetchInitialRootKeyResponse, Refusal> {
        let (unsealed, peer_id) = self.identify_peer(request)?;
        let state = unsealed.fresh_state().await?;
        let admitted = state.node(peer_id).map(|node| node.admitted).ok_or_else(unknown_peer)?;
        let recent = !admitted.at_most(ROOT_KEY_RELEASE_WINDOW).has_passed(clock::now(&state));
        // A node that has committed a node report already has the root key, and must not get it again through this
        // call.
        let has_reported = state.report(peer_id).is_some();
        let mut event = Event::allowed(unsealed.now(), Principal::Node(peer_id), Action::Unseal);
        event.source = request.extensions().get::<PeerInfo>().map(|peer| peer.address);
        event.resource = Text::sanitize(&format!("nodes/{}", peer_id.0));
        event.detail = Detail::new().text("transfer", "initial root key for a newly admitted node");
        if !recent || has_reported {
            event.outcome = audit::Outcome::Deny(Reason::PermissionDenied);
            unsealed.record_audit(event).await?;
            let text = "the root key is sent only to a node that was admitted within the last hour and has not received it yet";
            return Err(Refusal::new(Reason::PermissionDenied, text));
        }
        unsealed.record_audit(event).await?;
        let root = unsealed.keyring.root(state.root_epoch())?;
        let (active, seal_quorum) = SealStore::of(&unsealed)?
            .read(|record| {
                let quorum = record.quorum().and_then(|quorum| serde_json::to_string(quorum).ok());
                (record.active_epoch(), quorum.unwrap_or_default())
            })
            .await;
        if active != root.epoch {
            // This node has not finished switching root keys, so its Shamir seal parameters still belong to the
            // previous root key.
            let text = "this node is activating a new root key: try again in a moment";
            return Err(Refusal::new(Reason::NoQuorum, text));
        }
        let ciphertext =
            key_transfer::encrypt_root_key(unsealed.cluster, &root, &request.get_ref().recipient_public_key)?;
        Ok(wire::FetchInitialRootKeyResponse {
            ciphertext,
            epoch: root.epoch,
            shamir_parameters: seal_quorum,
            root_id: root.id.0.to_vec(),
        })
    }

    /// Sends the staged root key to another node during a rotation. The audit record is written before the key is sent.
    async fn handle_fetch_root(
        &self,
        request: &Request<wire::FetchStagedRootKeyRequest>,
    ) -> Result<wire::FetchStagedRootKeyResponse, Refusal> {
        let (unsealed, peer_id) = self.authenticate_peer(request)?;
        let wire::FetchStagedRootKeyRequest { epoch, root_id, recipient_public_key: recipient, proof } =
            request.get_ref();
        let id = root_id.as_slice().try_into().map(RootId);
        let id = id.map_err(|_| Refusal::invalid("`root_id` has 16 bytes"))?;
        let staged =
            unsealed.state().staged_root().is_some_and(|staged| staged.epoch == *epoch && staged.id == Some(id));
        let active = unsealed.keyring.root(unsealed.state().root_epoch())?;
        let transfer = StagedKeyTransfer { cluster: unsealed.cluster, to: peer_id, epoch: *epoch, id, recipient };
        let mut event = Event::allowed(unsealed.now(), Principal::Node(peer_id), Action::AdvanceRootKey);
        event.source = request.extensions().get::<PeerInfo>().map(|peer| peer.address);
        event.resource = Text::sanitize(&format!("root-keys/{epoch}"));
        if !transfer.verify_proof(&active, proof) {
            event.outcome = audit::Outcome::Deny(Reason::PermissionDenied);
            unsealed.record_audit(event).await?;
            let text = "fetching the staged root key requires a proof of the active root key";
            return Err(Refusal::new(Reason::PermissionDenied, text));
        }
        let root = unsealed.keyring.find_root_key(*epoch, id).filter(|_| staged);
        let root = root
            .ok_or_else(|| Refusal::new(Reason::NotFound, "this node does not have the requested staged root key"))?;
        let ciphertext = key_transfer::encrypt_root_key(unsealed.cluster, &root, recipient)?;
        event.detail = Detail::new().text("step", "transferred").text("root_id", &id.to_hex());
        unsealed.record_audit(event).await?;
        Ok(wire::FetchStagedRootKeyResponse { ciphertext })
    }

    /// Handles peer unseal: sends the root keys to a restarted voter, which cannot provide a root key proof.
    async fn handle_unseal_peer(
        &self,
        request: &Request<wire::UnsealPeerRequest>,
    ) -> Result<wire::UnsealPeerResponse, Refusal> {
        let started = Instant::now();
        let (unsealed, peer_id) = self.identify_peer(request)?;
        let peer = request.extensions().get::<PeerInfo>().ok_or_else(unknown_peer)?;
        let released = peer_unseal::release(&self.node, &unsealed, peer_id, peer, request.get_ref()).await;
        let outcome = released.as_ref().map_or_else(|refusal| outcome(refusal.reason).as_str(), |_| "allow");
        self.node.metrics.record_request(Action::ReleaseRoot, outcome, started.elapsed());
        released
    }

    /// Grants a lease or accepts its return. This node must be the leader, and a grant needs confirmation by a quorum.
    async fn handle_renew_lease(
        &self,
        request: &Request<wire::RenewLeaseRequest>,
    ) -> Result<wire::RenewLeaseResponse, Refusal> {
        let (unsealed, peer_id) = self.authenticate_peer(request)?;
        if !unsealed.is_leader() {
            return Err(no_leader());
        }
        if request.get_ref().relinquish {
            unsealed.handle_lease_return(peer_id, request.get_ref());
            return Ok(wire::RenewLeaseResponse::default());
        }
        let LeaseGrant { length, id: name } = unsealed.grant_lease(peer_id, request.get_ref()).await?;
        let lease_ms = u64::try_from(length.as_millis()).unwrap_or(u64::MAX);
        Ok(wire::RenewLeaseResponse { lease_ms, term: name.term, grant: name.number })
    }

    /// Waits for this node to apply an entry, up to the requested timeout, and returns its applied index.
    async fn handle_await_applied(
        &self,
        request: &Request<wire::AwaitAppliedRequest>,
    ) -> Result<wire::AwaitAppliedResponse, Refusal> {
        let (unsealed, _) = self.authenticate_peer(request)?;
        let wire::AwaitAppliedRequest { index, wait_ms } = *request.get_ref();
        let wait = Duration::from_millis(wait_ms).min(limits::CALL_TIMEOUT.to_std());
        // A timeout is not an error. The response reports the applied index either way.
        let _ = unsealed.raft.await_applied(index, wait).await;
        Ok(wire::AwaitAppliedResponse { applied_index: unsealed.raft.state().applied })
    }

    /// Proposes a command for the calling node.
    async fn handle_propose(&self, request: Request<wire::ProposeRequest>) -> Result<wire::ProposeResponse, Refusal> {
        self.node.unsealed().map_err(|_| no_leader())?;
        let (unsealed, peer_id) = self.authenticate_peer(&request)?;
        let wire::ProposeRequest { command, idempotency_key: request } = request.into_inner();
        let undecodable = |error| Refusal::invalid(format!("the command cannot be decoded: {error}"));
        let command: Command = state::codec::decode_command(&command).map_err(undecodable)?;
        command.check_proposable_by(peer_id)?;
        let proposal = match command {
            Command::Operator(OperatorCommand::Recover { .. }) => {
                let request: IdempotencyKey = state::codec::decode_idempotency_key(&request).map_err(undecodable)?;
                unsealed.seal_holder_proposal(command, request)
            }
            _ => unsealed.node_proposal(peer_id, command),
        };
        let applied = unsealed.propose(&proposal).await.map_err(Refusal::from)?;
        let reply = state::codec::encode_reply(&applied.reply);
        Ok(wire::ProposeResponse { reply, index: applied.index })
    }

    /// Stops serving because the leader is about to remove this node.
    async fn handle_retire(
        &self,
        request: &Request<wire::DecommissionRequest>,
    ) -> Result<wire::DecommissionResponse, Refusal> {
        let (unsealed, caller) = self.authenticate_peer(request)?;
        if unsealed.raft.leader() != Some(caller) {
            return Err(Refusal::new(Reason::PermissionDenied, "only the leader may retire a node"));
        }
        decommission::retire(&self.node, &unsealed).await.map(|audit_size| wire::DecommissionResponse { audit_size })
    }
}

/// Checks that a request is addressed to this node, and returns the sender ID that it claims.
fn claimed_sender<T>(request: &Request<T>, cluster: ClusterId, own_id: NodeId) -> Result<NodeId, Refusal> {
    raft::check_peer_headers(request, cluster, own_id)
        .map_err(|status| Refusal::new(Reason::PermissionDenied, status.message().to_owned()))
}

fn unknown_peer() -> Refusal {
    Refusal::new(Reason::PermissionDenied, "only nodes of this cluster may call this method")
}

fn into_response<T>(result: Result<T, Refusal>) -> RpcResult<T> {
    result.map(Response::new).map_err(|refusal| status(&refusal))
}

impl MemberService for PeerService {
    type ForwardStreamStream = BoxStream<'static, Result<wire::ForwardResponse, Status>>;

    async fn hello(&self, request: Request<wire::HelloRequest>) -> RpcResult<wire::HelloResponse> {
        into_response(self.handle_hello(&request))
    }

    async fn list_members(&self, request: Request<wire::ListMembersRequest>) -> RpcResult<wire::ListMembersResponse> {
        let (unsealed, peer_id) = self.authenticate_peer(&request).map_err(|refusal| status(&refusal))?;
        let wire::ListMembersRequest { peer_address, instance } = request.get_ref();
        unsealed.local::<CloneDetector>().observe(peer_id, *instance, peer_address, Instant::now());
        peer_discovery::update_peer_address(&unsealed, peer_id, peer_address);
        Ok(peer_discovery::list_members_response(&self.node, &unsealed, peer_id))
    }

    async fn forward(&self, request: Request<wire::ForwardRequest>) -> RpcResult<wire::ForwardResponse> {
        // This status has no Chancery reason, which tells the forwarding node to look for the leader and retry.
        let not_leader = || Status::unavailable("this node is not the leader");
        self.node.unsealed().map_err(|_| not_leader())?;
        let (unsealed, _) = self.authenticate_peer(&request).map_err(|refusal| status(&refusal))?;
        let (metadata, _, request) = request.into_parts();
        let operation = crate::features::find(&request.action);
        let operation = operation.filter(|operation| operation.is_forwarded()).ok_or_else(|| {
            status(&Refusal::new(
                Reason::Unimplemented,
                "the node that received the forwarded request does not support this call",
            ))
        })?;
        let credentials = Credentials::from_forwarded(&request);
        let span =
            self.node.tracer.as_ref().and_then(|tracer| tracer.start_forwarded(operation.name, metadata.as_ref()));
        let call = operation.call_forwarded(&self.node, &unsealed, &credentials, metadata.as_ref(), &request.request);
        let call = match span {
            Some(span) => span.wrap(call, |error: &ProposalError| match error {
                ProposalError::Refused(refusal) => refusal.reason.as_str(),
                ProposalError::NotLeader => "NOT_LEADER",
            }),
            None => call,
        };
        match call.await {
            Ok((response, index)) => Ok(Response::new(wire::ForwardResponse { response, index })),
            Err(ProposalError::Refused(refusal)) => Err(status(&refusal)),
            Err(ProposalError::NotLeader) => Err(not_leader()),
        }
    }

    async fn forward_stream(&self, request: Request<wire::ForwardRequest>) -> RpcResult<Self::ForwardStreamStream> {
        self.authenticate_peer(&request).map_err(|refusal| status(&refusal))?;
        let (metadata, _, request) = request.into_parts();
        let unknown = || status(&Refusal::new(Reason::Unimplemented, "this node does not support the relayed call"));
        let operation = crate::features::find(&request.action).ok_or_else(unknown)?;
        let credentials = Credentials::from_forwarded(&request);
        let responses =
            operation.call_forwarded_stream(&self.node, credentials, metadata.as_ref(), &request.request).await;
        let to_wire = |result: Result<Vec<u8>, Refusal>| {
            result.map(|response| wire::ForwardResponse { response, index: 0 }).map_err(|refusal| status(&refusal))
        };
        into_response(responses.map(|responses| responses.map(to_wire).boxed()))
    }

    async fn fetch_initial_root_key(
        &self,
        request: Request<wire::FetchInitialRootKeyRequest>,
    ) -> RpcResult<wire::FetchInitialRootKeyResponse> {
        into_response(self.handle_release_root(&request).await)
    }

    async fn fetch_staged_root_key(
        &self,
        request: Request<wire::FetchStagedRootKeyRequest>,
    ) -> RpcResult<wire::FetchStagedRootKeyResponse> {
        into_response(self.handle_fetch_root(&request).await)
    }

    async fn unseal_peer(&self, request: Request<wire::UnsealPeerRequest>) -> RpcResult<wire::UnsealPeerResponse> {
        into_response(self.handle_unseal_peer(&request).await)
    }

    async fn renew_lease(&self, request: Request<wire::RenewLeaseRequest>) -> RpcResult<wire::RenewLeaseResponse> {
        into_response(self.handle_renew_lease(&request).await)
    }

    async fn await_applied(
        &self,
        request: Request<wire::AwaitAppliedRequest>,
    ) -> RpcResult<wire::AwaitAppliedResponse> {
        into_response(self.handle_await_applied(&request).await)
    }

    async fn find_agent(&self, request: Request<wire::FindAgentRequest>) -> RpcResult<wire::FindAgentResponse> {
        let (unsealed, _) = self.authenticate_peer(&request).map_err(|refusal| status(&refusal))?;
        let key = request.get_ref().spki_sha256.as_slice().try_into().map(types::SpkiHash);
        let key = key.map_err(|_| Refusal::invalid("`spki_sha256` must have 32 bytes"));
        let agents = unsealed.local::<Arc<ConnectedAgents>>();
        into_response(key.map(|key| wire::FindAgentResponse { connected: agents.contains(key) }))
    }

    async fn list_mesh_agents(
        &self,
        request: Request<wire::ListMeshAgentsRequest>,
    ) -> RpcResult<wire::ListMeshAgentsResponse> {
        let (unsealed, _) = self.authenticate_peer(&request).map_err(|refusal| status(&refusal))?;
        Ok(Response::new(wire::ListMeshAgentsResponse {
            agents: unsealed.local::<MeshAgents>().to_wire(&unsealed.state()),
        }))
    }

    async fn refresh_identity_provider_keys(
        &self,
        request: Request<wire::RefreshIdentityProviderKeysRequest>,
    ) -> RpcResult<wire::RefreshIdentityProviderKeysResponse> {
        let (unsealed, _) = self.authenticate_peer(&request).map_err(|refusal| status(&refusal))?;
        let name = types::IdentityProviderName::parse(&request.get_ref().provider).ok();
        if let Some(name) = name.filter(|name| unsealed.state().identity_provider(name).is_some()) {
            unsealed.local::<KeyRefreshRequests>().request(name).await;
        }
        Ok(Response::new(wire::RefreshIdentityProviderKeysResponse {}))
    }

    async fn fetch_audit_leaves(
        &self,
        request: Request<wire::FetchAuditLeavesRequest>,
    ) -> RpcResult<wire::FetchAuditLeavesResponse> {
        let (unsealed, _) = self.authenticate_peer(&request).map_err(|refusal| status(&refusal))?;
        into_response(audit_logs::serve_leaves(&unsealed, request.get_ref()).await)
    }

    async fn list_audit_ranges(
        &self,
        request: Request<wire::ListAuditRangesRequest>,
    ) -> RpcResult<wire::ListAuditRangesResponse> {
        let (unsealed, _) = self.authenticate_peer(&request).map_err(|refusal| status(&refusal))?;
        into_response(audit_logs::stored_ranges(&unsealed, &request.get_ref().log).await)
    }

    async fn get_audit_pressure(
        &self,
        request: Request<wire::GetAuditPressureRequest>,
    ) -> RpcResult<wire::GetAuditPressureResponse> {
        let (unsealed, _) = self.authenticate_peer(&request).map_err(|refusal| status(&refusal))?;
        let pressure = unsealed.local::<AuditLogs>().pressure.lock().clone();
        Ok(Response::new(pressure))
    }

    async fn commit_audit_head(
        &self,
        request: Request<wire::CommitAuditHeadRequest>,
    ) -> RpcResult<wire::CommitAuditHeadResponse> {
        let (unsealed, _) = self.authenticate_peer(&request).map_err(|refusal| status(&refusal))?;
        into_response(audit_logs::commit_head(&unsealed).await.map(|()| wire::CommitAuditHeadResponse {}))
    }

    async fn fetch_detector_checkpoint(
        &self,
        request: Request<wire::FetchDetectorCheckpointRequest>,
    ) -> RpcResult<wire::FetchDetectorCheckpointResponse> {
        self.authenticate_peer(&request).map_err(|refusal| status(&refusal))?;
        into_response(checkpoint::serve(&self.node.data_dir, request.get_ref()).await)
    }

    async fn decommission(&self, request: Request<wire::DecommissionRequest>) -> RpcResult<wire::DecommissionResponse> {
        into_response(self.handle_retire(&request).await)
    }

    async fn sign_node_svid(
        &self,
        request: Request<wire::SignNodeSvidRequest>,
    ) -> RpcResult<wire::SignNodeSvidResponse> {
        let (unsealed, caller) = self.authenticate_peer(&request).map_err(|refusal| status(&refusal))?;
        into_response(node_svid::sign(&unsealed, caller, request.get_ref()).await)
    }

    async fn flush_activity(
        &self,
        request: Request<wire::FlushActivityRequest>,
    ) -> RpcResult<wire::FlushActivityResponse> {
        let (unsealed, _) = self.authenticate_peer(&request).map_err(|refusal| status(&refusal))?;
        into_response(key_activity::flush(&unsealed).await.map(|()| wire::FlushActivityResponse {}))
    }

    async fn propose(&self, request: Request<wire::ProposeRequest>) -> RpcResult<wire::ProposeResponse> {
        into_response(self.handle_propose(request).await)
    }
}
