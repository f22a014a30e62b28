//! Tests of the SDK's failover between two fake nodes over TLS, with and without the backoff header.

use std::net::IpAddr;
use std::time::Duration;

use agent_tests::{Cluster, now};
use chancery_client::{Client, Config};
use crypto::sign::P256Signer;
use proto::ca::v1::AttestRequest;
use proto::cluster::v1::WhoAmIRequest;
use transport::tls::Identity;

use crate::fake_node::Node;

/// Returns two nodes and a client that has received `backoff_ms` from the first, and has not contacted the second.
async fn start(backoff_ms: Option<u64>, source: Option<IpAddr>) -> (Node, Node, Client) {
    let first = Node::start(Cluster::new()).await;
    let second = first.start_peer().await;
    first.controls.lock().backoff_ms = backoff_ms;
    let identity = Identity::self_signed(&P256Signer::generate(), "agents/dev", now()).expect("create TLS identity");
    // The second node is added last, so that a slow setup call cannot be hedged to it.
    let config = Config { source, ..Config::new(vec![first.address()], identity, first.token().cluster_key_hash) };
    let client = Client::connect(config).await.expect("connects");
    let request = AttestRequest { token: first.evidence().to_owned(), ..Default::default() };
    client.agents().attest(request).await.expect("enrolls");
    client.cluster().who_am_i(WhoAmIRequest {}).await.expect("the first node should respond");
    let client = client.for_addresses(&[first.address(), second.address()]).expect("valid addresses");
    (first, second, client)
}

#[tokio::test]
async fn backoff_header_keeps_a_pending_call_on_its_node() {
    for (backoff_ms, reason, moves) in [
        (None, "PROPAGATION_PENDING", true),
        (Some(0), "PROPAGATION_PENDING", true),
        (Some(1), "PROPAGATION_PENDING", false),
        (Some(1), "NODE_NOT_READY", true),
    ] {
        let (first, second, client) = start(backoff_ms, None).await;
        first.controls.lock().next_refusal = Some(reason);
        client.cluster().who_am_i(WhoAmIRequest {}).await.expect("the retry should succeed");
        let has_moved = !second.controls.lock().sources.is_empty();
        assert_eq!(has_moved, moves, "{reason} with a backoff of {backoff_ms:?}");
    }
}

#[tokio::test]
async fn client_with_backoff_fails_over_and_keeps_its_source_address() {
    let source = IpAddr::from([127, 0, 0, 2]);
    let (first, second, client) = start(Some(1), Some(source)).await;
    first.crash().await;
    client.cluster().who_am_i(WhoAmIRequest {}).await.expect("the second node should respond");
    for node in [first, second] {
        let mut sources = node.controls.lock().sources.clone();
        sources.dedup();
        assert_eq!(sources, [source]);
    }
}

#[tokio::test]
async fn report_delay_follows_the_backoff_header() {
    for (backoff_ms, seconds) in [(0, 0), (1_000, 8), (u64::MAX, 32)] {
        let (_first, _second, client) = start(Some(backoff_ms), None).await;
        let longest = (0..100).map(|_| client.report_delay()).max().expect("not empty");
        let limit = Duration::from_secs(seconds);
        assert!((limit / 2..=limit).contains(&longest), "{longest:?} with a backoff of {backoff_ms}");
    }
}
