//! Tests that a node that was told to stop moves its clients away without failing their calls.

use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_TYPE};
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use proto::cluster::v1::{DrainNodeRequest, GetStatusRequest};
use proto::rpc::RpcChannel as _;
use transport::headers::FAILOVER_HEADER;

use crate::support::{Cluster, wait_until};

const KEYS: &str = "https://node/v1/namespaces/default/keys";

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn draining_leader_serves_calls_and_closes_their_connections() {
    let mut cluster = Cluster::form_with_stable_leader(2).await;
    let client = cluster.client().await;
    let leader = cluster.leader().await;
    let connect = async |protocol| TokioIo::new(cluster.connect_tls(leader, protocol, true).await);
    let list = || Request::get(KEYS).body(Full::<Bytes>::default()).expect("valid request");
    let (mut http2, http2_connection) = http2::handshake(TokioExecutor::new(), connect("h2").await).await.expect("h2");
    let http2_connection = tokio::spawn(http2_connection);
    let (mut http1, http1_connection) = http1::handshake(connect("http/1.1").await).await.expect("HTTP/1.1");
    tokio::spawn(http1_connection);
    let (head, body) = http1.send_request(list()).await.expect("responds").into_parts();
    body.collect().await.expect("complete body");
    assert_eq!((head.status, head.headers.get(CONNECTION)), (StatusCode::OK, None));

    // The leader has no successor at first, and must keep looking for one.
    let follower = 1 - leader;
    let drain = DrainNodeRequest { node: follower as u64 + 1, ..Default::default() };
    cluster.channel(follower).unary(drain).await.expect("drains the follower");
    cluster.drain(leader);
    wait_until("the leader to be unready", || async {
        !cluster.get_from_health_port(leader, "/readyz").await.starts_with("HTTP/1.1 200")
    })
    .await;
    cluster.channel(follower).unary(DrainNodeRequest { undo: true, ..drain }).await.expect("undoes the drain");
    let id = leader as u64 + 1;
    wait_until("the node to be unready and another to lead", || async {
        let status = client.cluster().status(GetStatusRequest {}).await.expect("gets the status");
        ![0, id].contains(&status.leader) && status.nodes.iter().any(|node| node.node == id && node.draining)
    })
    .await;

    // The idle connection is still open, and its next call, a change, is its last.
    let create = Request::post(KEYS).header(CONTENT_TYPE, "application/json");
    let create = create.body(Full::new(Bytes::from(r#"{"keyId": "orders"}"#))).expect("valid request");
    http1.ready().await.expect("the connection is open");
    let response = http1.send_request(create).await.expect("responds");
    assert_eq!(response.status(), StatusCode::OK);
    assert_eq!(response.headers()[CONNECTION], "close");

    // Only a client that can try another node is refused.
    let mut with_other_nodes = list();
    with_other_nodes.headers_mut().insert(FAILOVER_HEADER, 1.into());
    let (mut other, connection) = http1::handshake(connect("http/1.1").await).await.expect("HTTP/1.1");
    tokio::spawn(connection);
    assert_eq!(other.send_request(with_other_nodes).await.expect("responds").status(), StatusCode::SERVICE_UNAVAILABLE);

    // HTTP/2 calls succeed until GOAWAY arrives, long before the drain period ends.
    while let Ok(response) = http2.send_request(list()).await {
        assert_eq!(response.status(), StatusCode::OK);
        response.into_body().collect().await.expect("complete body");
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    http2_connection.await.expect("finishes").expect("the connection closes gracefully");

    let undo = DrainNodeRequest { node: id, undo: true, ..Default::default() };
    let refused = cluster.channel(leader).unary(undo).await.expect_err("a shutdown cannot be undone");
    assert!(refused.message().contains("is stopping"), "{refused}");
    // This skips the rest of the drain period.
    cluster.stop(leader).await;
    cluster.stop_all().await;
}
