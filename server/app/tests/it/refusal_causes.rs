//! The typed causes of refusals, as clients receive them (`docs/spec/errors.md`).

use proto::access::v1::{CreateGroupRequest, UpdateGroupRequest};
use proto::kms::v1::DisableKeyRequest;
use serde_json::json;
use types::{Cause, ResourceKind};

use crate::support::Cluster;
use crate::support::json_client::{JsonClient, entry_request};
use crate::support::keys::{create_key, disable_request};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn causes_survive_forwarding_and_refusals_are_judged_again() {
    let cluster = Cluster::form(3).await;
    let follower = cluster.node_client((cluster.leader().await + 1) % 3).await;
    let key = create_key(&follower, "orders").await;
    let outdated = DisableKeyRequest { etag: "r0".into(), ..disable_request(&key, 0) };
    assert_eq!(follower.keys().disable(outdated).await.expect_err("is refused").cause(), Some(Cause::EtagMismatch));

    // The leader refuses this request before it proposes it, so no reply is stored for the retry.
    let group = CreateGroupRequest { group_id: "sre".into(), ..Default::default() };
    let name = follower.groups().create(group).await.expect("creates").name;
    let members = vec!["spiffe://test.chancery/ns/default/web".to_owned()];
    let add = UpdateGroupRequest { name: name.clone(), add_members: members.clone(), ..Default::default() };
    let request_id = uuid::Uuid::now_v7().to_string();
    let remove = UpdateGroupRequest { name, remove_members: members, request_id, ..Default::default() };
    let missing_member = Some(Cause::NotFound(ResourceKind::GroupMember));
    assert_eq!(follower.groups().update(remove.clone()).await.expect_err("is refused").cause(), missing_member);
    follower.groups().update(add).await.expect("adds");
    follower.groups().update(remove).await.expect("is judged again");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hidden_and_missing_keys_have_the_same_cause() {
    let cluster = Cluster::form(1).await;
    let admin = JsonClient::admin(&cluster);
    let outsider = admin.enroll_operator("eve").await;
    let name = "namespaces/default/keys/orders";
    let get = async |client: &JsonClient| {
        let grpc = client.call("KeyService.GetKey", &json!({"name": name})).await.expect_err("is refused");
        assert_eq!(client.http("GET", &format!("/v1/{name}"), None).await, Err(grpc.clone()));
        grpc
    };
    let missing = get(&admin).await;
    assert_eq!(missing.cause(), Some(Cause::NotFound(ResourceKind::Key)));
    assert_eq!(get(&outsider).await, missing);
    create_key(&cluster.client().await, "orders").await;
    assert_eq!(get(&outsider).await, missing);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_entries_and_destructions_name_their_cause() {
    let cluster = Cluster::form(1).await;
    let admin = JsonClient::admin(&cluster);
    admin.enroll_agent("edge", &["namespaces/default"]).await;
    let cause = async |rpc: &str, request| admin.call(rpc, &request).await.expect_err("is refused").cause();
    let entry = |field: &str, value| {
        let mut request = entry_request("web");
        request["entry"][field] = value;
        request
    };
    let outside = entry("path", json!("/ns/other/web"));
    assert_eq!(cause("EntryService.CreateEntry", outside).await, Some(Cause::IdOutsideNamespace));
    let ungranted = entry("dnsNames", json!(["web.example.org"]));
    assert_eq!(cause("EntryService.CreateEntry", ungranted).await, Some(Cause::DnsSuffixNotGranted));

    let key = json!({"parent": "namespaces/default", "keyId": "orders", "deletionProtection": true});
    let key = json!({"name": admin.must("KeyService.CreateKey", &key).await["name"]});
    admin.must("KeyService.DisableKey", &key).await;
    assert_eq!(cause("KeyService.DestroyKey", key).await, Some(Cause::DeletionProtection));
    cluster.stop_all().await;
}
