//! Tests for searching and tailing the logs of all nodes from one node, and for the scope of a namespace's auditor.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use audit_service::limits;
use chancery_client::{Client, Error, ResponseStream};
use proto::audit::v1::{Record, SearchRequest, SearchResponse, TailRequest, TailResponse};
use proto::cluster::v1 as wire;
use proto::kms::v1 as kms;
use proto::security::v1::UpdateSecuritySettingsRequest;
use types::Reason;

use crate::key_aliases::enroll_operator;
use crate::support::keys::get_key;
use crate::support::{Cluster, WAIT_TIMEOUT, wait_until};

const KEY: &str = "namespaces/default/keys/orders";
const OTHER_KEY: &str = "namespaces/default2/keys/orders";

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn one_node_searches_and_resumes_all_logs() {
    let mut cluster = Cluster::form(3).await;
    let leader = cluster.leader().await;
    let stopped = (leader + 1) % 3;
    let survivor = (leader + 2) % 3;
    let nodes = [cluster.node_client(0).await, cluster.node_client(1).await, cluster.node_client(2).await];
    let node = |index: usize| nodes.get(index).expect("three nodes");
    // A follower forwards this change to the leader.
    create_key(node(survivor), "namespaces/default").await;
    let follow = TailRequest { action: "GetKey".into(), follow: true, ..Default::default() };
    let mut first_stream = node(stopped).audit().tail(follow.clone()).await.expect("tails");
    assert_eq!(next_message(&mut first_stream).await.record, None, "the stream should start with a cursor");
    for client in nodes.iter().chain(&nodes) {
        get_key(client, KEY).await;
    }

    // There is no wait: the search itself fetches the calls that were just made on the other nodes.
    let search = SearchRequest { action: "KeyService.GetKey".into(), ..Default::default() };
    let is_complete =
        |page: &SearchResponse| page.records.len() == 6 && page.gaps.is_empty() && page.unreachable_nodes.is_empty();
    let page = assert_search(node(survivor), &search, is_complete).await;
    let logs: BTreeSet<&str> = page.records.iter().map(|record| record.log.as_str()).collect();
    assert_eq!(Vec::from_iter(logs), ["node-1", "node-2", "node-3"]);
    assert!(page.records.iter().all(|record| record.source.starts_with("127.") && record.front_end == "grpc"));

    let changes = SearchRequest { action: "KeyService.CreateKey".into(), ..Default::default() };
    let has_change = |page: &SearchResponse| page.records.iter().any(|record| record.log == "cluster");
    let changes = assert_search(node(survivor), &changes, has_change).await.records;
    let change = changes.iter().find(|record| record.log == "cluster").expect("the change should be recorded");
    let credential = format!("key:{:.16}", hex::encode(crypto::hash::sha256(&cluster.operator_spki())));
    for record in page.records.iter().chain([change]) {
        assert_eq!(record.credential, credential, "{record:?}");
    }
    assert!(change.source.starts_with("127."), "{change:?}");

    // A tail waits only a second for copies, so first make sure that the leader has every record.
    assert_search(node(leader), &search, is_complete).await;
    // A cursor from the middle of the newest records resumes on another node.
    let newest = read_tail(node(leader), TailRequest { limit: 4, follow: false, ..follow.clone() }).await;
    let (oldest, rest) = newest.split_first().expect("should have messages");
    let resume = TailRequest { cursor: oldest.cursor.clone(), follow: false, ..follow.clone() };
    let resumed = records(&read_tail(node(survivor), resume).await);
    assert_eq!((resumed.len(), positions(&resumed)), (3, positions(&records(rest))));

    // Read two records, lose the node, and read the others from another node.
    let mut seen = Vec::new();
    let mut cursor = String::new();
    while seen.len() < 2 {
        let message = next_message(&mut first_stream).await;
        seen.extend(message.record);
        cursor = message.cursor;
    }
    drop(first_stream);
    cluster.stop(stopped).await;
    let mut second_stream = node(survivor).audit().tail(TailRequest { cursor, ..follow }).await.expect("resumes");
    get_key(node(leader), KEY).await;
    while seen.len() < 7 {
        seen.extend(next_message(&mut second_stream).await.record);
    }
    let page = assert_search(node(survivor), &search, |page| page.unreachable_nodes == [stopped as u64 + 1]).await;
    assert_eq!(page.records.len(), 7, "the stopped node's records should still be found");
    assert_eq!(positions(&seen), positions(&page.records));
    drop(second_stream);

    // With deferred syncs, a search still includes the call that was just answered.
    let request = UpdateSecuritySettingsRequest { deferred_audit_sync: Some(true), ..Default::default() };
    node(survivor).security().update_settings(request).await.expect("defers syncs");
    get_key(node(survivor), KEY).await;
    assert_search(node(survivor), &search, |page| page.records.len() == 8).await;
    assert!(cluster.metrics(survivor).await.contains("chancery_audit_sync_deferred 1"));

    // A node that finds the marker of another boot reports a gap, and a node that stopped cleanly does not.
    let marker = cluster.dir(stopped).join(format!("audit/node-{}/unsynced", stopped + 1));
    std::fs::write(&marker, "another boot").expect("writes");
    cluster.start(stopped).await;
    cluster.stop(survivor).await;
    cluster.start(survivor).await;
    wait_until("the node to report the gap", || async { !marker.exists() }).await;
    cluster.wait_caught_up(survivor).await;
    let gaps = node(survivor).audit().search(search).await.expect("searches").gaps;
    let unsynced: Vec<_> = gaps.into_iter().filter(|gap| gap.cause == "unsynced").map(|gap| gap.log).collect();
    assert_eq!(unsynced, [format!("node-{}", stopped + 1)]);
    // A filtered tail reports the gap once, whether it resumes or starts with the newest records.
    for (cursor, limit) in [(oldest.cursor.clone(), 0), (String::new(), 100)] {
        let request = TailRequest { action: "GetKey".into(), cursor, limit, ..Default::default() };
        wait_until("a tail to report the gap", || async {
            let gaps = read_tail(node(survivor), request.clone()).await.into_iter().filter_map(|message| message.gap);
            gaps.filter(|gap| gap.cause == "unsynced").map(|gap| gap.log).collect::<Vec<_>>() == unsynced
        })
        .await;
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn namespace_auditor_sees_only_its_namespace() {
    let cluster = Cluster::form(1).await;
    let admin = cluster.client().await;
    // One name is a prefix of the other.
    let create = wire::CreateNamespaceRequest { namespace_id: "default2".into(), ..Default::default() };
    admin.namespaces().create(create).await.expect("creates");
    let start = read_tail(&admin, TailRequest::default()).await.pop().expect("should send a cursor").cursor;
    create_key(&admin, "namespaces/default").await;
    create_key(&admin, "namespaces/default2").await;
    let encrypt = kms::EncryptRequest { name: KEY.into(), plaintext: b"x".to_vec(), ..Default::default() };
    let ciphertext = admin.crypto().encrypt(encrypt).await.expect("encrypts").ciphertext;
    let parent = "namespaces/default".to_owned();
    let destination_name = OTHER_KEY.to_owned();
    let rewrap = kms::ReEncryptRequest { parent, ciphertext, destination_name, ..Default::default() };
    admin.crypto().re_encrypt(rewrap).await.expect("re-encrypts");
    let auditor = enroll_operator(&cluster, "eve", Some(("auditor", "namespaces/default"))).await;

    // The cursor comes from an admin's stream of the whole cluster.
    let scoped = SearchRequest { namespace: "default".into(), ..Default::default() };
    let tail = TailRequest { namespace: "default".into(), ..Default::default() };
    for found in [
        auditor.audit().search(scoped.clone()).await.expect("searches").records,
        records(&read_tail(&auditor, TailRequest { limit: 100, ..tail.clone() }).await),
        records(&read_tail(&auditor, TailRequest { cursor: start, ..tail.clone() }).await),
    ] {
        for record in &found {
            assert!(format!("{}/", record.resource).starts_with("namespaces/default/"), "{record:?}");
            let content = format!("{:?} {}", record.detail, String::from_utf8_lossy(&record.leaf));
            assert!(!content.contains("default2"), "{content}");
        }
        let rewrap = found.iter().find(|record| record.action == "CryptoService.ReEncrypt").expect("is in scope");
        assert!(rewrap.detail.contains_key("source_version") && !rewrap.detail.contains_key("version"), "{rewrap:?}");
    }

    let unscoped = auditor.audit().search(SearchRequest::default()).await.expect_err("needs a namespace");
    assert!(unscoped.to_string().contains("--namespace default"), "{unscoped}");
    let first_page = SearchRequest { page_size: 1, ..Default::default() };
    let page_token = admin.audit().search(first_page).await.expect("searches").next_page_token;
    let context = [("tenant".to_owned(), "acme".to_owned())].into();
    let by_context = SearchRequest { context, ..scoped.clone() };
    grant_encrypter(&admin, "namespaces/default2").await;
    for (request, expected) in [
        (SearchRequest { namespace: "default2".into(), ..Default::default() }, Reason::PermissionDenied),
        (SearchRequest { namespace: "absent".into(), ..Default::default() }, Reason::PermissionDenied),
        (SearchRequest { resource: OTHER_KEY.into(), ..scoped.clone() }, Reason::InvalidArgument),
        (SearchRequest { resource: "namespaces/".into(), ..scoped.clone() }, Reason::InvalidArgument),
        (SearchRequest { action: "Nothing".into(), ..scoped.clone() }, Reason::InvalidArgument),
        (SearchRequest { page_token, ..scoped.clone() }, Reason::InvalidArgument),
        (by_context.clone(), Reason::PermissionDenied),
    ] {
        assert_eq!(reason(auditor.audit().search(request.clone()).await), Some(expected), "{request:?}");
    }
    for (request, expected) in [
        (TailRequest::default(), Reason::PermissionDenied),
        (TailRequest { namespace: "default2".into(), ..Default::default() }, Reason::PermissionDenied),
        (TailRequest { resource: OTHER_KEY.into(), ..tail.clone() }, Reason::InvalidArgument),
        (TailRequest { cursor: "AAAA".into(), ..tail.clone() }, Reason::InvalidArgument),
    ] {
        assert_eq!(reason(auditor.audit().tail(request.clone()).await), Some(expected), "{request:?}");
    }
    grant_encrypter(&admin, "namespaces/default").await;
    auditor.audit().search(by_context).await.expect("may encrypt in the namespace");

    let follow = TailRequest { follow: true, ..tail };
    let mut streams = Vec::new();
    for _ in 0..limits::AUDIT_TAILS_PER_CALLER_MAX {
        streams.push(auditor.audit().tail(follow.clone()).await.expect("is within the limit"));
    }
    assert_eq!(reason(auditor.audit().tail(follow).await), Some(Reason::LimitExceeded));
    drop(streams);

    // The log names a revoked operator, although its call is not authenticated.
    let revoke = wire::RevokeOperatorRequest { name: "operators/eve".into(), ..Default::default() };
    admin.operators().revoke(revoke).await.expect("revokes");
    assert_eq!(reason(auditor.audit().search(scoped).await), Some(Reason::CredentialRejected));
    let denied = SearchRequest { principal: "operators/eve".into(), outcome: "deny".into(), ..Default::default() };
    wait_until("the revoked operator to be named", || async {
        let found = admin.audit().search(denied.clone()).await.expect("searches").records;
        found.iter().any(|record| {
            record.detail.get("cause").is_some_and(|cause| cause == "revoked") && record.credential.starts_with("key:")
        })
    })
    .await;
    cluster.stop_all().await;
}

pub(crate) async fn create_key(client: &Client, parent: &str) {
    let request = kms::CreateKeyRequest { parent: parent.into(), key_id: "orders".into(), ..Default::default() };
    client.keys().create(request).await.expect("creates");
}

/// Asserts that a search returns the expected page. A search waits only a second for the newest records, so one that
/// took longer is repeated.
async fn assert_search(
    client: &Client,
    request: &SearchRequest,
    is_expected: impl Fn(&SearchResponse) -> bool,
) -> SearchResponse {
    let started = Instant::now();
    loop {
        let sent = Instant::now();
        let page = client.audit().search(request.clone()).await.expect("searches");
        if is_expected(&page) {
            return page;
        }
        assert!(sent.elapsed() >= Duration::from_secs(1) && started.elapsed() < WAIT_TIMEOUT, "{page:?}");
    }
}

async fn grant_encrypter(admin: &Client, scope: &str) {
    let binding = Some(wire::Binding {
        principal: "operators/eve".into(),
        role: "key-encrypter".into(),
        scope: scope.into(),
        ..Default::default()
    });
    admin.operators().grant_role(wire::GrantRoleRequest { binding, ..Default::default() }).await.expect("grants");
}

pub(crate) async fn next_message(stream: &mut ResponseStream<TailResponse>) -> TailResponse {
    let message = tokio::time::timeout(WAIT_TIMEOUT, stream.next()).await.expect("a message should arrive");
    message.expect("stream should not fail").expect("stream should not end")
}

/// Returns all messages of a stream that does not follow the logs.
async fn read_tail(client: &Client, request: TailRequest) -> Vec<TailResponse> {
    let mut stream = client.audit().tail(request).await.expect("tails");
    let mut messages = Vec::new();
    while let Some(message) = stream.next().await.expect("stream should not fail") {
        messages.push(message);
    }
    messages
}

fn records(messages: &[TailResponse]) -> Vec<Record> {
    messages.iter().filter_map(|message| message.record.clone()).collect()
}

fn positions(records: &[Record]) -> BTreeSet<(String, u64)> {
    records.iter().map(|record| (record.log.clone(), record.index)).collect()
}

fn reason<T>(result: Result<T, Error>) -> Option<Reason> {
    result.err().and_then(|error| error.reason())
}
