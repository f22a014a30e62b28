//! Joining a cluster. A one-time join token admits the node, and then a peer sends it the root key over a pinned
//! connection.

use std::sync::Arc;
use std::time::Duration;

use chancery_client::{Client, Config as ClientConfig};
use config::{Config, SealKind};
use kernel::common::errors::log_internal;
use kernel::common::node_file::{Membership, read_members, write_members};
use kernel::keystore::root_key::Root;
use kernel::node::{Node, Phase};
use proto::cluster::v1::RedeemNodeTokenRequest;
use proto::member::v1::FetchInitialRootKeyRequest;
use proto::member::v1::member_service_client::MemberServiceClient;
use raft::{Member, Members};
use transport::join_token::{JoinToken, TokenKind};
use types::{NodeId, Reason, Refusal, RootId, SpkiHash, limits};

use crate::key_transfer::TransferRecipient;
use crate::peers::dial;
use crate::phase_control::PhaseControl;
use crate::seal;
use crate::seal::{AwsKmsSeal, NewSeal, SealContext, SealError, ShamirParams};

/// Timeout for redeeming the join token, and for fetching the root key. The fetch is retried because a peer may not
/// have applied the admission yet.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Redeems a join token. The cluster admits this node, and the node records the cluster in its data directory.
///
/// # Errors
/// Returns `TOKEN_REJECTED` if the token is unknown, used or expired. Also fails if no endpoint can be reached.
pub(crate) async fn redeem(node: &Arc<Node>, token: &str) -> Result<(), Refusal> {
    let _guard = node.local::<PhaseControl>().phase_lock.lock().await;
    let parsed = JoinToken::parse(token).map_err(|error| Refusal::new(Reason::TokenRejected, error.to_string()));
    let own_cluster = match node.phase() {
        Phase::Empty => None,
        Phase::Removed(_) => return Ok(()),
        Phase::Admitted(membership) | Phase::Sealed(membership) => Some(membership.cluster()),
        Phase::Unsealed(unsealed) => Some(unsealed.cluster),
    };
    if let Some(own_cluster) = own_cluster {
        if parsed.is_ok_and(|parsed| parsed.cluster_id != own_cluster) {
            let text = format!(
                "the data directory belongs to cluster {}, but the join token is for another cluster: use a different \
                 directory, or start without the token",
                own_cluster.to_hex()
            );
            return Err(Refusal::new(Reason::TokenRejected, text));
        }
        tracing::info!("the data directory already belongs to the cluster; the join token was not used");
        return Ok(());
    }
    super::init::check_never_used(node)?;
    let parsed = parsed?;
    if parsed.kind != TokenKind::Node {
        let text =
            "this join token is for an agent: create one for a node with `chancery cluster token create --for node`";
        return Err(Refusal::new(Reason::TokenRejected, text));
    }
    let config = ClientConfig {
        timeout: JOIN_TIMEOUT,
        ..ClientConfig::new(parsed.endpoints.clone(), node.identity.clone(), parsed.cluster_key_hash)
    };
    let client = Client::connect(config).await.map_err(|error| client_refusal(&error))?;
    let request = RedeemNodeTokenRequest {
        token: token.trim().to_owned(),
        peer_address: node.peer_address.clone(),
        api_address: node.api_address.clone(),
        learner: node.config.join_as_learner,
        seal_types: usable_seals(&node.config).iter().map(|kind| kind.as_str().to_owned()).collect(),
        request_id: chancery_client::api::request_id(),
    };
    let admitted = client.cluster().redeem_node_token(request).await.map_err(|error| client_refusal(&error))?;
    let mut members = Members::default();
    for member in &admitted.nodes {
        if let Some(spki) = SpkiHash::from_hex(&member.spki_sha256) {
            members.all.insert(NodeId(member.node), Member { address: member.peer_address.clone(), spki });
        }
    }
    write_members(&node.data_dir, &members).map_err(log_internal)?;
    let trust_domain = client.trust_document().statement().trust_domain.clone();
    let mut membership = Membership::new(parsed.cluster_id, NodeId(admitted.node), trust_domain);
    membership.seal = SealKind::parse(&admitted.seal_type);
    membership.write(&node.data_dir).map_err(log_internal)?;
    tracing::info!(node = %membership.node(), seal = %admitted.seal_type, "this node was admitted");
    node.set_phase(Phase::Admitted(membership));
    Ok(())
}

/// Returns the seal types that a joining node offers, most preferred first. The file seal is offered only if it is
/// configured.
fn usable_seals(config: &Config) -> Vec<SealKind> {
    match config.seal {
        Some(kind) => vec![kind],
        None if config.aws_kms.is_some() => vec![SealKind::AwsKms, SealKind::Shamir, SealKind::Passphrase],
        None if config.hsm.is_some() => vec![SealKind::Shamir, SealKind::Pkcs11, SealKind::Passphrase],
        None => vec![SealKind::Shamir, SealKind::Passphrase],
    }
}

/// Returns the seal type that the node was admitted with. The configuration cannot change it afterward.
fn admitted_seal(config: &Config, membership: &Membership) -> Result<SealKind, Refusal> {
    let text = match (membership.seal, config.seal) {
        (Some(admitted), Some(configured)) if admitted != configured => format!(
            "this node was admitted with the {admitted} seal and is now configured with the {configured} seal: \
             start it with `--seal {admitted}`"
        ),
        (Some(admitted), _) => return Ok(admitted),
        (None, _) => "this node has no seal.json: empty its data directory and join it as a new node".to_owned(),
    };
    Err(Refusal::new(Reason::PreconditionFailed, text))
}

/// Fetches the root key from a peer and protects it with this node's own seal.
///
/// # Errors
/// Fails if no peer sends the key in time or the seal cannot be created.
pub(crate) async fn obtain_root_key(
    node: &Arc<Node>,
    membership: &Membership,
    passphrase: &[u8],
) -> Result<Root, Refusal> {
    let invalid = |error: &SealError| Refusal::invalid(error.to_string());
    let kind = admitted_seal(&node.config, membership)?;
    seal::check_passphrase(kind, passphrase).map_err(|error| invalid(&error))?;
    let members = read_members(&node.data_dir).map_err(log_internal)?;
    let failed = |error: SealError| Refusal::new(Reason::UnsealFailed, error.to_string());
    // Call KMS first, so that retries during an outage do not fetch the root key again and again.
    let kms = match kind {
        SealKind::AwsKms => {
            Some(AwsKmsSeal::spawn_generate(node.config.aws_kms.clone(), membership.cluster()).await.map_err(failed)?)
        }
        _ => None,
    };
    let ReceivedRootKey { root, quorum } = fetch_from_any_peer(node, membership, &members).await?;
    let mut seals = vec![match kind {
        SealKind::File => NewSeal::File,
        SealKind::Passphrase => NewSeal::Passphrase(passphrase),
        SealKind::Pkcs11 => NewSeal::Pkcs11,
        SealKind::Shamir | SealKind::AwsKms => {
            NewSeal::Shamir(quorum.ok_or_else(|| invalid(&SealError::NoShamirSeal))?)
        }
    }];
    seals.extend(kms.map(NewSeal::AwsKms));
    seal::seal(SealContext::new(node, membership.cluster()), seals, &root).map_err(failed)?;
    Ok(root)
}

/// The root key as received from a peer.
struct ReceivedRootKey {
    root: Root,
    /// The peer's Shamir seal, if it has one.
    quorum: Option<ShamirParams>,
}

async fn fetch_from_any_peer(
    node: &Arc<Node>,
    membership: &Membership,
    members: &Members,
) -> Result<ReceivedRootKey, Refusal> {
    let started = tokio::time::Instant::now();
    let mut last_error = Refusal::new(Reason::NoQuorum, "no peer could be reached to fetch the root key");
    while started.elapsed() < JOIN_TIMEOUT {
        for (id, member) in members.all.iter().filter(|(id, _)| **id != membership.node()) {
            match fetch_from_peer(node, membership, *id, member).await {
                // This node needs the Shamir seal's parameters, but the peer has no Shamir seal. Try the other peers.
                Ok(ReceivedRootKey { quorum: None, .. })
                    if matches!(membership.seal, Some(SealKind::Shamir | SealKind::AwsKms)) =>
                {
                    let text = "no node with a shamir seal could be reached: start and unseal one, then retry";
                    last_error = Refusal::new(Reason::NoQuorum, text);
                }
                Ok(received) => return Ok(received),
                Err(refusal) => last_error = refusal,
            }
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Err(last_error)
}

async fn fetch_from_peer(
    node: &Arc<Node>,
    membership: &Membership,
    id: NodeId,
    member: &Member,
) -> Result<ReceivedRootKey, Refusal> {
    let recipient = TransferRecipient::generate()?;
    let channel = dial(&node.identity, member)?;
    let mut request =
        tonic::Request::new(FetchInitialRootKeyRequest { recipient_public_key: recipient.public().to_vec() });
    request.set_timeout(limits::CALL_TIMEOUT.to_std());
    let names = raft::PeerHeaders { cluster: membership.cluster(), from: membership.node(), to: id };
    let response =
        MemberServiceClient::with_interceptor(channel, names).fetch_initial_root_key(request).await.map_err(
            |status| Refusal::new(Reason::NoQuorum, format!("{id} did not send the root key: {}", status.message())),
        )?;
    let response = response.into_inner();
    let root_id = response.root_id.try_into().map(RootId);
    let root_id = root_id.map_err(|_| Refusal::new(Reason::Internal, "the root key ID is malformed"))?;
    let root = recipient.decrypt(membership.cluster(), response.epoch, root_id, &response.ciphertext)?;
    let quorum = serde_json::from_str::<ShamirParams>(&response.shamir_parameters).ok().filter(ShamirParams::is_valid);
    Ok(ReceivedRootKey { root, quorum })
}

/// Converts a client error into a refusal for the operator who is starting this node.
fn client_refusal(error: &chancery_client::Error) -> Refusal {
    match error {
        chancery_client::Error::Refused { refusal, .. } => refusal.clone(),
        other => Refusal::new(Reason::NoQuorum, other.to_string()),
    }
}
