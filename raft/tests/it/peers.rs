//! Peer port tests: authentication, and sharing the port with other services.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing, reason = "test helpers")]

use std::sync::Arc;
use std::time::Duration;

use crate::common::proxy::Proxy;
use crate::common::{KnownKeys, LineMachine, TIMEOUT, TestCipher, TestNode, propose_lines, wait_until_leader};
use proto::raft::v1 as wire;
use raft::{ChangeError, Member, PeerAuthenticator, PeerInfo, PeerPortConfig, RaftHandle, Role};
use tonic::service::interceptor::InterceptedService;
use tonic::{Code, Request, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use types::{ClusterId, NodeId};
use wire::peer_service_client::PeerServiceClient;

/// Connects to node `to` with the credentials of node `from`.
async fn dial(
    from: &TestNode,
    to: &TestNode,
) -> Result<PeerServiceClient<tonic::transport::Channel>, tonic::transport::Error> {
    let tls = from.credentials.client_config(to.credentials.spki);
    let address = to.listener.local_addr().unwrap();
    let connector = tower::service_fn(move |_| {
        let tls = Arc::clone(&tls);
        async move {
            let tcp = tokio::net::TcpStream::connect(address).await?;
            let name = rustls::pki_types::ServerName::try_from("node").unwrap();
            let tls = tokio_rustls::TlsConnector::from(tls).connect(name, tcp).await?;
            Ok::<_, std::io::Error>(hyper_util::rt::TokioIo::new(tls))
        }
    });
    let channel = tonic::transport::Endpoint::from_static("http://peer").connect_with_connector(connector).await?;
    Ok(PeerServiceClient::new(channel))
}

/// The proof that `SharedSecret` accepts for the default storage key.
const PROOF: &str = "7";

fn pre_vote(cluster: ClusterId, from: u64, to: u64) -> Request<wire::VoteRequest> {
    let ballot = Some(wire::Ballot { term: 1, node: from, committed: false });
    let message = wire::VoteRequest { ballot, last_log_id: None, leadership_transfer: false };
    request_with_headers(message, cluster, from, to, Some(PROOF))
}

fn request_with_headers<T>(message: T, cluster: ClusterId, from: u64, to: u64, proof: Option<&str>) -> Request<T> {
    let mut request = Request::new(message);
    let metadata = request.metadata_mut();
    metadata.insert("chancery-cluster", cluster.to_hex().parse().unwrap());
    metadata.insert("chancery-from", from.to_string().parse().unwrap());
    metadata.insert("chancery-to", to.to_string().parse().unwrap());
    if let Some(proof) = proof {
        metadata.insert("chancery-root-proof", proof.parse().unwrap());
    }
    request
}

async fn expect_refusal(
    client: &mut PeerServiceClient<tonic::transport::Channel>,
    request: Request<wire::VoteRequest>,
) -> Status {
    client.pre_vote(request).await.unwrap_err()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_require_matching_cluster_id_and_key() {
    let node = TestNode::new(1).await;
    let peer = TestNode::new(2).await;
    let unknown_node = TestNode::new(3).await;
    let handle = node.open(&KnownKeys::from_nodes([&node, &peer])).await;

    // An unknown key fails the TLS handshake.
    let outcome = match dial(&unknown_node, &node).await {
        Err(_) => Code::Unavailable,
        Ok(mut client) => expect_refusal(&mut client, pre_vote(crate::common::CLUSTER, 3, 1)).await.code(),
    };
    assert_ne!(outcome, Code::Ok);
    assert_ne!(outcome, Code::PermissionDenied, "TLS must reject the key before the admission check");

    let mut client = dial(&peer, &node).await.unwrap();
    client.pre_vote(pre_vote(crate::common::CLUSTER, 2, 1)).await.unwrap();
    let other_cluster = expect_refusal(&mut client, pre_vote(ClusterId([9; 16]), 2, 1)).await;
    assert_eq!(other_cluster.code(), Code::PermissionDenied);
    assert!(other_cluster.message().contains("another cluster"), "{other_cluster}");
    let misdirected = expect_refusal(&mut client, pre_vote(crate::common::CLUSTER, 2, 7)).await;
    assert_eq!(misdirected.code(), Code::PermissionDenied, "addressed to another node");
    let impostor = expect_refusal(&mut client, pre_vote(crate::common::CLUSTER, 1, 1)).await;
    assert_eq!(impostor.code(), Code::PermissionDenied, "valid key with another node's id");
    let without_metadata = client.pre_vote(Request::new(wire::VoteRequest::default())).await.unwrap_err();
    assert_eq!(without_metadata.code(), Code::InvalidArgument, "no metadata");
    handle.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_of_other_cluster_receives_no_entries() {
    let node = TestNode::new(1).await;
    let mut other = TestNode::new(2).await;
    other.cluster = ClusterId([9; 16]);
    let known_keys = KnownKeys::from_nodes([&node, &other]);
    let leader = node.open(&known_keys).await;
    leader.initialize(node.member(), TIMEOUT).await.unwrap();
    wait_until_leader(&leader).await;
    let foreign_node = other.open(&known_keys).await;
    leader.add_learner(NodeId(2), other.member(), TIMEOUT).await.unwrap();
    let promoted = leader.promote(NodeId(2), Duration::from_millis(700)).await;
    assert_eq!(promoted, Err(ChangeError::NoQuorum), "the node must never catch up");
    assert_eq!(foreign_node.status().last_log, None, "the node must receive no entries");

    // The cluster still accepts writes.
    propose_lines(&leader, "line", 3).await;
    leader.shutdown().await;
    foreign_node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn extra_services_share_port_and_see_peer_key() {
    let nodes = [TestNode::new(1).await, TestNode::new(2).await];
    let known_keys = KnownKeys::from_nodes(&nodes);
    let (reporter, health) = tonic_health::server::health_reporter();
    reporter.set_service_status("member", tonic_health::ServingStatus::Serving).await;
    let expected = nodes[0].credentials.spki;
    let health = InterceptedService::new(health, move |request: Request<()>| {
        let peer = request.extensions().get::<PeerInfo>().ok_or_else(|| Status::internal("no peer"))?;
        (peer.spki == expected).then_some(request).ok_or_else(|| Status::permission_denied("another key"))
    });
    let mut peer_config = nodes[1].peer_config(&known_keys);
    peer_config.routes = tonic::service::Routes::new(health);
    let cipher = crate::common::TestCipher::with_key(7);
    let second = raft::RaftHandle::open(nodes[1].config(), crate::common::LineMachine::default(), cipher, peer_config)
        .await
        .unwrap();
    let first = nodes[0].open(&known_keys).await;
    first.initialize(nodes[0].member(), TIMEOUT).await.unwrap();
    wait_until_leader(&first).await;
    assert!(first.channel(NodeId(2)).is_none(), "node 2 has not joined yet");
    first.add_learner(NodeId(2), nodes[1].member(), TIMEOUT).await.unwrap();
    first.promote(NodeId(2), TIMEOUT).await.unwrap();

    let mut client = tonic_health::pb::health_client::HealthClient::new(first.channel(NodeId(2)).unwrap());
    let request = tonic_health::pb::HealthCheckRequest { service: "member".to_owned() };
    let reply = client.check(request).await.unwrap().into_inner();
    assert_eq!(reply.status(), ServingStatus::Serving);
    first.shutdown().await;
    second.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_handshake_blocks_neither_peers_nor_shutdown() {
    use tokio::io::AsyncReadExt;
    let node = TestNode::new(1).await;
    let peer = TestNode::new(2).await;
    let handle = node.open(&KnownKeys::from_nodes([&node, &peer])).await;
    let mut idle_connection = tokio::net::TcpStream::connect(node.listener.local_addr().unwrap()).await.unwrap();
    let mut client = dial(&peer, &node).await.unwrap();
    client.pre_vote(pre_vote(crate::common::CLUSTER, 2, 1)).await.unwrap();

    tokio::time::timeout(TIMEOUT, handle.shutdown()).await.expect("open connections must not block shutdown");
    // The listener is still bound, so a new connection may wait in its backlog. Either way, the request must not
    // succeed.
    let response =
        tokio::time::timeout(Duration::from_millis(300), client.pre_vote(pre_vote(crate::common::CLUSTER, 2, 1)));
    assert!(!matches!(response.await, Ok(Ok(_))));
    let read = tokio::time::timeout(TIMEOUT, idle_connection.read(&mut [0]))
        .await
        .expect("the idle connection must be closed");
    assert!(matches!(read, Ok(0) | Err(_)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handshake_may_outlast_election_timeout() {
    let nodes = [TestNode::new(1).await, TestNode::new(2).await];
    let known_keys = KnownKeys::from_nodes(&nodes);
    let proxy = Proxy::start(nodes[0].listener.local_addr().unwrap()).await;
    proxy.set_delay(2 * nodes[0].config().election_timeout_min);
    let leader = nodes[0].open(&known_keys).await;
    let learner = nodes[1].open(&known_keys).await;
    let member = Member { address: proxy.address.to_string(), ..nodes[0].member() };
    leader.initialize(member, TIMEOUT).await.unwrap();
    wait_until_leader(&leader).await;
    leader.add_learner(NodeId(2), nodes[1].member(), TIMEOUT).await.unwrap();
    // The leader reaches the learner directly, but the learner's request goes through the slow proxy.
    learner.read_index(TIMEOUT).await.unwrap();
    leader.shutdown().await;
    learner.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stolen_node_key_cannot_send_raft_rpcs() {
    let nodes = [TestNode::new(1).await, TestNode::new(2).await];
    let known_keys = KnownKeys::from_nodes(&nodes);
    let leader = nodes[0].open(&known_keys).await;
    leader.initialize(nodes[0].member(), TIMEOUT).await.unwrap();
    wait_until_leader(&leader).await;
    leader.add_learner(NodeId(2), nodes[1].member(), TIMEOUT).await.unwrap();
    leader.trigger_snapshot(TIMEOUT).await.unwrap();
    let before = leader.status();

    let mut attacker = dial(&nodes[1], &nodes[0]).await.unwrap();
    for proof in [None, Some(""), Some("8")] {
        // Claim to be the leader of a later term. openraft would accept this without an election.
        let ballot = Some(wire::Ballot { term: before.term + 1, node: 2, committed: true });
        let vote = wire::VoteRequest { ballot, last_log_id: None, leadership_transfer: true };
        let append = wire::AppendRequest { ballot, ..Default::default() };
        let append = futures::stream::iter([append]);
        let cluster = crate::common::CLUSTER;
        let from = 2;
        let to = 1;
        let results = [
            attacker.vote(request_with_headers(vote, cluster, from, to, proof)).await.map(drop),
            attacker.pre_vote(request_with_headers(vote, cluster, from, to, proof)).await.map(drop),
            attacker.append(request_with_headers(append, cluster, from, to, proof)).await.map(drop),
            attacker
                .fetch_snapshot(request_with_headers(wire::FetchSnapshotRequest::default(), cluster, from, to, proof))
                .await
                .map(drop),
            attacker
                .transfer_leader(request_with_headers(wire::TransferLeaderRequest::default(), cluster, from, to, proof))
                .await
                .map(drop),
            attacker
                .read_index(request_with_headers(wire::ReadIndexRequest {}, cluster, from, to, proof))
                .await
                .map(drop),
            attacker
                .check_disk_space(request_with_headers(wire::CheckDiskSpaceRequest {}, cluster, from, to, proof))
                .await
                .map(drop),
        ];
        for outcome in results {
            assert_eq!(outcome.map_err(|status| status.code()), Err(Code::PermissionDenied), "with {proof:?}");
        }
    }
    propose_lines(&leader, "line", 2).await;
    assert_eq!((leader.status().role, leader.status().term), (Role::Leader, before.term));
    leader.shutdown().await;
}

/// An authenticator without the root key. It accepts every proof and sends an invalid one.
struct ForgedAuthenticator;

impl PeerAuthenticator for ForgedAuthenticator {
    fn prove(&self, _: NodeId) -> String {
        "invalid proof".to_owned()
    }

    fn verify(&self, _: NodeId, _: &str) -> bool {
        true
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_without_root_key_proof_are_rejected() {
    let nodes = [TestNode::new(1).await, TestNode::new(2).await];
    let known_keys = KnownKeys::from_nodes(&nodes);
    let leader = nodes[0].open(&known_keys).await;
    leader.initialize(nodes[0].member(), TIMEOUT).await.unwrap();
    wait_until_leader(&leader).await;
    let peer_config =
        PeerPortConfig { authenticator: Arc::new(ForgedAuthenticator), ..nodes[1].peer_config(&known_keys) };
    let attacker = RaftHandle::open(nodes[1].config(), LineMachine::default(), TestCipher::with_key(7), peer_config)
        .await
        .unwrap();
    leader.add_learner(NodeId(2), nodes[1].member(), TIMEOUT).await.unwrap();
    let promoted = leader.promote(NodeId(2), Duration::from_millis(700)).await;
    assert_eq!(promoted, Err(ChangeError::NoQuorum), "acknowledgments without a valid proof must be ignored");
    propose_lines(&leader, "line", 2).await;
    leader.shutdown().await;
    attacker.shutdown().await;
}
