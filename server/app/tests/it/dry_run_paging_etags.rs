//! Tests for API conventions: dry runs (`validate_only`, AIP-163), which check everything and have no side effects,
//! list filters and paging, and etags.

use chancery_client::{Client, Error};
use crypto::sign::P256Signer;
use proto::ca::v1 as ca;
use proto::cluster::v1 as cluster;
use proto::kms::v1 as kms;
use types::Reason;

use crate::support::Cluster;
use crate::support::keys::create_request;

const PARENT: &str = "namespaces/default";

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn dry_run_validates_without_side_effects() {
    let nodes = Cluster::form_with_stable_leader(3).await;
    let client = nodes.client().await;
    let tokens = client.cluster();
    let roles = client.operators();
    let members = client.cluster();
    let request = cluster::CreateJoinTokenRequest {
        kind: cluster::JoinTokenKind::Node.into(),
        validate_only: true,
        ..Default::default()
    };
    let response = tokens.create_join_token(request).await.expect("dry run of token creation");
    assert!(response.token.is_empty() && response.expire_time.is_some(), "a dry run should not return a token");

    let binding = Some(cluster::Binding {
        principal: "operators/root".into(),
        role: "key-user".into(),
        scope: PARENT.into(),
        ..Default::default()
    });
    let grant = cluster::GrantRoleRequest { binding, validate_only: true, ..Default::default() };
    roles.grant_role(grant).await.expect("dry run of role grant");
    let bindings = roles.list_bindings(cluster::ListBindingsRequest::default()).await.expect("lists").bindings;
    assert!(bindings.iter().all(|binding| binding.role != "key-user"), "{bindings:?}");

    // A dry run does not make any node stop serving, or the leader step down.
    let leader = nodes.leader().await;
    for node in 1..=3 {
        let remove = cluster::RemoveNodeRequest { node, validate_only: true, ..Default::default() };
        members.remove_node(remove).await.expect("dry run of node removal");
    }
    let transfer = cluster::TransferLeaderRequest { validate_only: true, ..Default::default() };
    let drain = cluster::DrainNodeRequest { node: leader as u64 + 1, validate_only: true, ..Default::default() };
    for successor in [
        members.transfer_leader(transfer).await.expect("dry run of leadership transfer").leader,
        members.drain_node(drain).await.expect("dry run of drain").leader,
    ] {
        assert!((1..=3).contains(&successor) && successor != drain.node, "{successor}");
    }
    let unknown_target = cluster::TransferLeaderRequest { node: 9, ..transfer };
    assert_eq!(
        members.transfer_leader(unknown_target).await.expect_err("node does not exist").reason(),
        Some(Reason::NotFound)
    );
    assert_eq!(nodes.leader().await, leader);
    let unknown = cluster::RemoveNodeRequest { node: 9, validate_only: true, ..Default::default() };
    assert_eq!(members.remove_node(unknown).await.expect_err("node does not exist").reason(), Some(Reason::NotFound));
    for node in 0..3 {
        let list = kms::ListKeysRequest { parent: PARENT.into(), ..Default::default() };
        nodes.node_client(node).await.keys().list(list).await.expect("serves");
    }
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn list_applies_filter() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    for (number, env) in ["prod", "test", "prod"].into_iter().enumerate() {
        let labels = [("env".to_owned(), env.to_owned())].into();
        let create = kms::CreateKeyRequest { labels, ..create_request(&format!("k-{number}")) };
        client.keys().create(create).await.expect("creates");
    }
    let list = async |filter: &str| {
        let list = kms::ListKeysRequest { parent: PARENT.into(), filter: filter.into(), ..Default::default() };
        client.keys().list(list).await.map(|page| page.keys.into_iter().map(|key| key.name).collect::<Vec<_>>())
    };
    let names = list("labels.env = prod AND enabled = true").await.expect("lists");
    assert_eq!(names, ["namespaces/default/keys/k-0", "namespaces/default/keys/k-2"]);
    assert_eq!(list("name = */k-1").await.expect("lists").len(), 1);
    assert_eq!(
        list("colour = red").await.expect_err("filter field does not exist").reason(),
        Some(Reason::InvalidArgument)
    );
    nodes.stop_all().await;
}

/// Page tokens contain resource names, which may include special characters.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn relationships_and_revocations_are_paginated() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    for name in ["a", "b", "c"] {
        federate(&client, &format!("{name}.example"), String::new()).await.expect("federates");
        let parent = PARENT.to_owned();
        let spiffe_id = format!("spiffe://test.chancery/ns/default/{{{name}}}");
        let revoke = ca::RevokeSvidsRequest { parent, spiffe_id, reason: name.to_owned(), ..Default::default() };
        client.identities().revoke(revoke).await.expect("revokes");
    }
    let list_relationships = async |page_token: String, filter: &str| {
        let list = ca::ListRelationshipsRequest { page_size: 2, page_token, filter: filter.to_owned() };
        let page = client.federations().list(list).await.expect("lists");
        (page.relationships.into_iter().map(|item| item.trust_domain).collect::<Vec<_>>(), page.next_page_token)
    };
    let list_revocations = async |page_token: String, filter: &str| {
        let parent = PARENT.to_owned();
        let filter = filter.to_owned();
        let list = ca::ListRevocationsRequest { parent, page_size: 2, page_token, filter };
        let page = client.identities().list(list).await.expect("lists");
        (page.revocations.into_iter().map(|item| item.reason).collect::<Vec<_>>(), page.next_page_token)
    };
    let (first, next) = list_relationships(String::new(), "").await;
    assert_eq!(first, ["a.example", "b.example"]);
    assert_eq!(list_relationships(next, "").await, (vec!["c.example".to_owned()], String::new()));
    assert_eq!(list_relationships(String::new(), "trust_domain = b*").await.0, ["b.example"]);
    let (first, next) = list_revocations(String::new(), "").await;
    assert_eq!(first, ["a", "b"]);
    assert_eq!(list_revocations(next, "").await, (vec!["c".to_owned()], String::new()));
    assert_eq!(list_revocations(String::new(), "reason = c AND quarantined = false").await.0, ["c"]);
    nodes.stop_all().await;
}

/// Sets a relationship with a trust domain that has an empty bundle. A non-empty `etag` must match the current one.
async fn federate(client: &Client, trust_domain: &str, etag: String) -> Result<ca::Relationship, Error> {
    let trust_domain = trust_domain.to_owned();
    let bundle = r#"{"keys": [], "spiffe_sequence": 1}"#.to_owned();
    let relationship = Some(ca::Relationship { trust_domain, bundle, etag, ..Default::default() });
    client.federations().set(ca::SetRelationshipRequest { relationship, ..Default::default() }).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn outdated_etag_is_rejected() {
    let nodes = Cluster::form(1).await;
    let client = nodes.client().await;
    let precondition_failed = Some(Reason::PreconditionFailed);
    let old_etag = federate(&client, "other.example", String::new()).await.expect("federates").etag;
    let new_etag =
        federate(&client, "other.example", old_etag.clone()).await.expect("current etag should be accepted").etag;
    assert_eq!(
        federate(&client, "other.example", old_etag.clone()).await.expect_err("etag is outdated").reason(),
        precondition_failed
    );
    let delete = |etag| {
        let trust_domain = "other.example".to_owned();
        ca::DeleteRelationshipRequest { trust_domain, etag, ..Default::default() }
    };
    assert_eq!(
        client.federations().delete(delete(old_etag)).await.expect_err("etag is outdated").reason(),
        precondition_failed
    );
    client.federations().delete(delete(new_etag.clone())).await.expect("current etag should be accepted");
    assert_eq!(
        federate(&client, "other.example", new_etag).await.expect_err("relationship was deleted").reason(),
        precondition_failed
    );

    // The operator name may have been reassigned since the etag was read.
    let enroll = async || {
        let operator_id = "alice".to_owned();
        let spki = P256Signer::generate().spki_der();
        let enroll = cluster::EnrollOperatorRequest { operator_id, spki, ..Default::default() };
        client.operators().enroll(enroll).await.expect("enrolls").etag
    };
    let revoke = async |etag| {
        let revoke = cluster::RevokeOperatorRequest { name: "operators/alice".into(), etag, ..Default::default() };
        client.operators().revoke(revoke).await.map(drop).map_err(|error| error.reason())
    };
    let first = enroll().await;
    assert_eq!(revoke(first.clone()).await, Ok(()));
    let second = enroll().await;
    assert_eq!(revoke(first).await, Err(precondition_failed));
    assert_eq!(revoke(second).await, Ok(()));
    nodes.stop_all().await;
}
