//! Tests for read consistency: read-your-writes on any node, stale reads on an isolated node, and invalid index tokens.

use std::time::{Duration, Instant};

use crate::support::keys::create_key;
use crate::support::{Cluster, WAIT_TIMEOUT, reason, short_or_long};
use chancery_client::{Client, IndexToken};
use proto::kms::v1 as kms;
use proto::rpc::RpcChannel as _;
use proto::security::v1::GetSecurityStatusRequest;
use transport::headers::INDEX_HEADER;
use types::Reason;

const PARENT: &str = "namespaces/default";
const KEY: &str = "namespaces/default/keys/orders";

async fn get_key(client: &Client) -> Result<kms::Key, Option<Reason>> {
    client.keys().get(kms::GetKeyRequest { name: KEY.into() }).await.map_err(|error| error.reason())
}

/// Reads from the first node without the client's retries.
async fn get_key_once(cluster: &Cluster, min_index: Option<u64>) -> Result<(), Option<Reason>> {
    let mut request = tonic::Request::new(kms::GetKeyRequest { name: KEY.into() });
    if let Some(index) = min_index {
        request.metadata_mut().insert(INDEX_HEADER, index.into());
    }
    let result = cluster.channel(0).unary(request).await;
    result.map(drop).map_err(|status| chancery_client::Error::from_status(&status).reason())
}

/// The leader responds once a majority has the write. The test reads immediately from both followers, one of which may
/// not have it yet.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn index_token_gives_read_your_writes() {
    let cluster = Cluster::form(3).await;
    let leader = cluster.leader().await;
    let writer = cluster.node_client(leader).await;
    create_key(&writer, "orders").await;
    let followers = [cluster.node_client((leader + 1) % 3).await, cluster.node_client((leader + 2) % 3).await];
    for version in 2..=short_or_long(20_u32, 60) {
        let rotate = kms::RotateKeyRequest { name: KEY.into(), ..Default::default() };
        writer.keys().rotate(rotate).await.expect("rotates");
        let token = writer.last_index().expect("a write should return an index token");
        for follower in &followers {
            let key = get_key(&follower.with_stale_reads().with_min_index(token)).await.expect("reads");
            assert!(key.primary_version >= version, "expected version {version}, got {}", key.primary_version);
        }
    }
    // Index tokens also apply to cryptographic operations.
    create_key(&writer, "fresh").await;
    let encrypt = kms::EncryptRequest { name: format!("{PARENT}/keys/fresh"), ..Default::default() };
    let token = writer.last_index().expect("a write should return an index token");
    followers[0].with_min_index(token).crypto().encrypt(encrypt).await.expect("follower should see the new key");
    let other_generation = followers[0].with_min_index(IndexToken(token.0 + (1 << 40)));
    let relayed = other_generation.security().status(GetSecurityStatusRequest::default()).await;
    assert_eq!(reason(relayed), Err(Some(Reason::PreconditionFailed)), "the token should be relayed");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow"]
async fn isolated_node_with_lease_serves_only_stale_reads() {
    // The isolated node's lease must outlast the test.
    let mut cluster = Cluster::form_with_lease(3, 2 * WAIT_TIMEOUT).await;
    create_key(&cluster.node_client(0).await, "orders").await;
    let isolated = cluster.node_client(0).await;
    assert_eq!(isolated.staleness(), None);
    // This linearizable read makes the node apply the new key.
    get_key(&isolated).await.expect("reads");
    cluster.kill(1).await;
    cluster.kill(2).await;
    assert_eq!(get_key_once(&cluster, None).await, Err(Some(Reason::NoQuorum)), "a linearizable read needs a quorum");
    let mut age = Duration::ZERO;
    for _ in 0..2 {
        get_key(&isolated.with_stale_reads()).await.expect("stale read should succeed without a quorum");
        let new_age = isolated.staleness().expect("response should report its age");
        assert!(new_age >= age, "age should not decrease on an isolated node");
        age = new_age;
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow"]
async fn isolated_node_serves_stale_reads_until_lease_expires() {
    let lease = types::limits::NODE_LEASE_MIN.to_std();
    let mut cluster = Cluster::form_with_lease(3, lease).await;
    let client = cluster.node_client(0).await;
    create_key(&client, "orders").await;
    get_key(&client).await.expect("reads");
    let isolated = cluster.short_deadline_node_client(0).await;
    cluster.kill(1).await;
    cluster.kill(2).await;
    let killed_at = Instant::now();
    let refusal_reason = loop {
        let sent_at = Instant::now();
        match get_key(&isolated.with_stale_reads()).await {
            Ok(_) => {
                let age = isolated.staleness().expect("response should report its age");
                // The lease is checked at some time during the call, and the age is measured later.
                assert!(age < lease + sent_at.elapsed(), "served a read aged {age:?}");
            }
            Err(reason) => break reason,
        }
        assert!(killed_at.elapsed() < WAIT_TIMEOUT, "lease did not expire");
        tokio::time::sleep(Duration::from_millis(100)).await;
    };
    assert_eq!(refusal_reason, Some(Reason::NodeNotReady));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn future_or_other_generation_token_is_rejected() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    create_key(&client, "orders").await;
    let IndexToken(token) = client.last_index().expect("a write should return an index token");
    assert_eq!(token >> 40, 1, "token should be from generation 1");
    let other_generation = client.with_min_index(IndexToken(token + (1 << 40)));
    let relayed = other_generation.security().status(GetSecurityStatusRequest::default()).await;
    assert_eq!(reason(relayed), Err(Some(Reason::PreconditionFailed)), "a query that can be relayed ignored the token");
    let restored = get_key(&other_generation).await;
    assert_eq!(restored.expect_err("request should be refused"), Some(Reason::PreconditionFailed));
    let entries = client.with_min_index(IndexToken(token + (1 << 40))).entries();
    let stream = entries.watch(proto::ca::v1::WatchEntriesRequest { parent: PARENT.into() }).await;
    assert_eq!(stream.expect_err("stream should be refused").reason(), Some(Reason::PreconditionFailed));
    let started = Instant::now();
    let future = get_key_once(&cluster, Some(token + 1_000_000)).await;
    assert_eq!(future.expect_err("request should be refused"), Some(Reason::NoQuorum));
    assert!(started.elapsed() > Duration::from_secs(2), "the node should wait briefly for the index");
    cluster.stop_all().await;
}
