//! Tests the errors for invalid join tokens.

use expect_test::expect;
use proto::ca::v1::RedeemTokenRequest;
use proto::cluster::v1 as cluster;
use transport::join_token::JoinToken;
use types::Time;

use super::ErrorTranscript;
use crate::support::{
    Cluster, ClusterSpec, Node, Operator, create_expiring, create_join_token, seconds, status, wait_until,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn used_expired_and_foreign_tokens_are_rejected() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let other = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let root = cluster.client().await;
    let first = unenrolled_client(&cluster, "first").await;
    let second = unenrolled_client(&cluster, "second").await;
    let redeem = |token: &str| RedeemTokenRequest { token: token.into(), ..Default::default() };
    let mut errors = ErrorTranscript::default();

    let token = create_join_token(&root, Some("dev")).await;
    first.agents().redeem_token(redeem(&token)).await.expect("redeems");
    errors.add("used", second.agents().redeem_token(redeem(&token)).await);

    let request = cluster::CreateJoinTokenRequest {
        kind: cluster::JoinTokenKind::Agent.into(),
        agent_id: "late".into(),
        ttl: Some(seconds(2)),
        ..Default::default()
    };
    let expiring_token = create_expiring(async || root.cluster().create_join_token(request.clone()).await).await.token;
    let expires = JoinToken::parse(&expiring_token).expect("join token should parse").expires;
    wait_until("the cluster's time to pass the token's expiry", async || {
        let time = status(&root).await.and_then(|status| status.cluster_time);
        time.is_some_and(|time| Time(u64::try_from(time.seconds).expect("after 1970") * 1_000) > expires)
    })
    .await;
    errors.add("expired", second.agents().redeem_token(redeem(&expiring_token)).await);

    let foreign = create_join_token(&other.client().await, Some("dev")).await;
    errors.add("of another cluster", second.agents().redeem_token(redeem(&foreign)).await);
    let node = create_join_token(&root, None).await;
    errors.add("for a node", second.agents().redeem_token(redeem(&node)).await);
    errors.add("cut", second.agents().redeem_token(redeem(&node[..node.len() - 3])).await);
    errors.add("none", second.agents().redeem_token(redeem("")).await);
    expect![[r#"
        used: the join token is unknown, used or expired: ask an admin for a new one (TOKEN_REJECTED)
        expired: the join token is unknown, used or expired: ask an admin for a new one (TOKEN_REJECTED)
        of another cluster: the join token is unknown, used or expired: ask an admin for a new one (TOKEN_REJECTED)
        for a node: the join token is unknown, used or expired: ask an admin for a new one (TOKEN_REJECTED)
        cut: the join token is unknown, used or expired: ask an admin for a new one (TOKEN_REJECTED)
        none: the join token is unknown, used or expired: ask an admin for a new one (TOKEN_REJECTED)
    "#]]
    .assert_eq(&errors.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_reused_token_fails_to_start() {
    let mut cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let client = cluster.client().await;
    let token = create_join_token(&client, None).await;
    let mut second = Node::new(cluster.scratch_dir(), 2, ClusterSpec::with_nodes(1));
    second.join(&token);
    cluster.nodes.push(second);
    cluster.wait_for_voters(&client).await;
    let mut third = Node::new(cluster.scratch_dir(), 3, ClusterSpec::with_nodes(1));
    third.join(&token);
    expect!["error: the join token is unknown, used or expired: ask an admin for a new one (TOKEN_REJECTED)"]
        .assert_eq(&third.expect_startup_error());
    // Even a valid token must not replace the seal of a node that has lost its `node.json`.
    std::fs::create_dir(third.dir().join("audit")).expect("creates");
    third.join(&create_join_token(&client, None).await);
    assert!(third.expect_startup_error().contains("its node.json is missing"));
    let members = status(&client).await.expect("should get the cluster status").nodes;
    assert_eq!(members.len(), 2, "{members:?}");
}

/// Returns a client whose key is not enrolled.
async fn unenrolled_client(cluster: &Cluster, name: &str) -> chancery_client::Client {
    let bearer = Operator::new(&cluster.scratch_dir().join(name), name);
    cluster.client_as(&bearer, &[0]).await
}
