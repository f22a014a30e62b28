//! Tests that one tenant gets only a share of what a node's tenants have in common, and that the others are still served.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use crypto::sign::P256Signer;
use proto::cluster::v1 as wire;
use proto::kms::v1 as kms;
use proto::rpc::RpcChannel as _;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio_stream::StreamExt as _;
use transport::tls::Identity;
use types::{Reason, Refusal};

use crate::support::json_client::{JsonClient, entry_request};
use crate::support::{Cluster, WAIT_TIMEOUT, now};

const EVIL: &str = "namespaces/evil";
const PAY: &str = "namespaces/pay";
const APPLY: &str = "PolicyService.ApplyPolicies";

/// Forms a cluster whose namespaces `evil`, `pay` and `default` each have the key `k`.
async fn set_up() -> (Cluster, JsonClient) {
    let cluster = Cluster::form(1).await;
    let admin = JsonClient::admin(&cluster);
    for name in ["evil", "pay"] {
        admin.must("NamespaceService.CreateNamespace", &json!({"namespaceId": name})).await;
    }
    for parent in [EVIL, PAY, "namespaces/default"] {
        admin.must("KeyService.CreateKey", &json!({"parent": parent, "keyId": "k"})).await;
        admin.must("CryptoService.Encrypt", &json!({"name": format!("{parent}/keys/k")})).await;
    }
    (cluster, admin)
}

/// Enrolls an operator with one role.
async fn enroll(cluster: &Cluster, name: &str, role: &str, scope: &str) -> Identity {
    let key = P256Signer::generate();
    let enroll = wire::EnrollOperatorRequest { operator_id: name.into(), spki: key.spki_der(), ..Default::default() };
    cluster.channel(0).unary(enroll).await.expect("enrolls");
    JsonClient::admin(cluster).grant(&format!("operators/{name}"), role, scope).await;
    Identity::self_signed(&key, name, now()).expect("build identity")
}

fn start_message(namespace: &str) -> kms::EncryptStreamRequest {
    let start = kms::EncryptStreamStart { name: format!("{namespace}/keys/k"), ..Default::default() };
    kms::EncryptStreamRequest { start: Some(start), ..Default::default() }
}

fn set_policy(parent: &str, name: &str, text: &str) -> Value {
    json!({"parent": parent, "changes": {"set": {name: text}}})
}

/// Sends batches with new encryption contexts over several streams, and returns the first refusal for `policy_time`.
async fn flood_until_limited(client: &JsonClient, namespace: &'static str) -> Refusal {
    let mut calls = JoinSet::new();
    for _ in 0..8 {
        let client = client.clone();
        calls.spawn(async move {
            loop {
                let item = |_| json!({"context": {"id": uuid::Uuid::now_v7().to_string()}});
                let batch =
                    json!({"name": format!("{namespace}/keys/k"), "items": (0..10).map(item).collect::<Vec<_>>()});
                match client.call("CryptoService.BatchEncrypt", &batch).await {
                    Err(refusal) if refusal.message.contains("policy_time") => return refusal,
                    Ok(_) | Err(_) => {}
                }
            }
        });
    }
    let first = tokio::time::timeout(WAIT_TIMEOUT, calls.join_next()).await.expect("the flood should be limited");
    first.expect("has tasks").expect("does not panic")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn slow_policies_limit_only_the_tenant_that_evaluates_them() {
    let (cluster, admin) = set_up().await;
    // Each statement takes long to validate, so a few long ones make decisions slow at the lowest cost.
    let condition = |number: usize| {
        format!(r#"context.encryption_context.hasTag("id") && context.encryption_context.getTag("id") == "{number}""#)
    };
    let statement = |number: usize| {
        let conditions: Vec<String> = (10 * number..10 * (number + 1)).map(condition).collect();
        format!(r#"forbid (principal, action == Action::"Encrypt", resource) when {{ {} }};"#, conditions.join(" || "))
    };
    // On a busy machine, validating all statements in one call can exceed its deadline.
    for part in 0..2 {
        let slow: String = (30 * part..30 * (part + 1)).map(statement).collect();
        for parent in [EVIL, PAY] {
            admin.must(APPLY, &set_policy(parent, &format!("slow-{part}"), &slow)).await;
        }
    }
    let eve = admin.with_identity(&enroll(&cluster, "eve", "key-user", EVIL).await);
    let pat = admin.with_identity(&enroll(&cluster, "pat", "key-user", PAY).await);

    // In `pay` she has no role, so she pays for her denied calls herself.
    for (namespace, payer) in [(EVIL, "`namespaces/evil` exceeded"), (PAY, "`operators/eve` exceeded")] {
        let refusal = flood_until_limited(&eve, namespace).await;
        assert!(refusal.reason == Reason::RateLimited && refusal.message.contains(payer), "{refusal}");
        pat.must("CryptoService.Encrypt", &json!({"name": "namespaces/pay/keys/k"})).await;
        admin.must("PolicyService.ListPolicies", &json!({"parent": namespace})).await;
    }
    assert!(cluster.metrics(0).await.contains("chancery_rate_limited_total{limit=\"policy_time\"}"));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn constant_changes_of_a_policy_admin_do_not_make_an_admin_conflict() {
    let (cluster, admin) = set_up().await;
    let eve = admin.with_identity(&enroll(&cluster, "eve", "policy-admin", EVIL).await);
    let binding =
        |principal: &str, role: &str| json!({"binding": {"principal": principal, "role": role, "scope": EVIL}});
    let policy = |number: u32| {
        format!("// {number}\npermit (principal == Operator::\"eve\", action, resource) when {{ false }};")
    };
    let mut flood = JoinSet::new();
    let (changed, mut changes) = tokio::sync::watch::channel(0);
    for task in 0..8 {
        let eve = eve.clone();
        let changed = changed.clone();
        let role = binding(&format!("spiffe://test.chancery/ns/evil/w{task}"), "key-user");
        flood.spawn(async move {
            for number in 0..u32::MAX {
                let result = match (task % 4, number % 2) {
                    (0, _) => eve.call(APPLY, &set_policy(EVIL, "hers", &policy(number))).await,
                    (_, 0) => eve.call("OperatorService.GrantRole", &role).await,
                    _ => eve.call("OperatorService.RevokeRole", &role).await,
                };
                changed.send_modify(|count| *count += u32::from(result.is_ok()));
            }
        });
    }
    changes.wait_for(|count| *count >= 10).await.expect("she makes changes");

    // `must` does not retry a conflict.
    let auditor = binding("operators/eve", "auditor");
    for _ in 0..10 {
        admin.must("OperatorService.GrantRole", &auditor).await;
        admin.must("OperatorService.RevokeRole", &auditor).await;
        let deleted = admin.call(APPLY, &json!({"parent": EVIL, "changes": {"delete": ["hers"]}})).await;
        assert_ne!(deleted.err().map(|refusal| refusal.reason), Some(Reason::Conflict));
    }
    admin.must("OperatorService.RevokeRole", &binding("operators/eve", "policy-admin")).await;
    flood.shutdown().await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn two_namespaces_leave_encryption_streams_for_a_third() {
    let (cluster, _admin) = set_up().await;
    let mut open = Vec::new();
    let mut counts = Vec::new();
    let default = "namespaces/default";
    for (name, namespace) in [("a", EVIL), ("b", EVIL), ("c", default), ("d", default), ("pat", PAY)] {
        let channel = cluster.channel_as(0, &enroll(&cluster, name, "key-user", namespace).await);
        let before = open.len();
        let messages = || tokio_stream::once(start_message(namespace)).chain(tokio_stream::pending());
        while let Ok(stream) = channel.streaming(messages()).await {
            open.push(stream);
        }
        counts.push(open.len() - before);
    }
    assert_eq!(counts, [64, 64, 64, 0, 32]);
    drop(open);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn one_caller_leaves_memory_for_the_partial_requests_of_others() {
    let (cluster, _admin) = set_up().await;
    let eve = enroll(&cluster, "eve", "key-user", EVIL).await;
    let pat = enroll(&cluster, "pat", "key-user", PAY).await;
    let mut stalled = JoinSet::new();
    let refusal = loop {
        let channel = cluster.channel_as(0, &eve);
        for channel in std::iter::repeat_n(channel.clone(), 250) {
            stalled.spawn(async move {
                channel.streaming(tokio_stream::pending::<kms::EncryptStreamRequest>()).await.err()
            });
        }
        // This call is incomplete too if the node reads its headers before its message.
        if let Err(refusal) = channel.unary(wire::WhoAmIRequest {}).await {
            break refusal;
        }
        if let Some(finished) = stalled.try_join_next() {
            break finished.expect("does not panic").expect("is refused");
        }
    };
    assert!(refusal.message().contains("too many incomplete requests"), "{refusal:?}");

    // The message follows a call on the same connection, so the node has to wait for it.
    let channel = cluster.channel_as(0, &pat);
    let (sender, receiver) = tokio::sync::mpsc::channel(1);
    let send_late = async {
        channel.unary(wire::WhoAmIRequest {}).await.expect("responds");
        sender.send(start_message(PAY)).await.expect("the stream is open");
    };
    let (opened, ()) =
        tokio::join!(channel.streaming(tokio_stream::wrappers::ReceiverStream::new(receiver)), send_late);
    drop((opened.expect("another caller has its own share"), sender));
    stalled.shutdown().await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn watch_sends_a_large_namespace_in_parts() {
    let (cluster, admin) = set_up().await;
    admin.enroll_agent("edge", &["namespaces/default"]).await;
    for batch in 0..3 {
        let create = |number| {
            let mut request = entry_request(&format!("e{batch}-{number}"));
            request["entry"]["selectors"] = json!(["unix:uid:1", format!("unix:path:/{}", "a".repeat(4_000))]);
            request
        };
        let creates: Vec<Value> = (0..100).map(create).collect();
        admin
            .must("EntryService.BatchWriteEntries", &json!({"parent": "namespaces/default", "creates": creates}))
            .await;
    }
    let mut watch =
        admin.open("EntryService.WatchEntries", &json!({"parent": "namespaces/default"})).await.expect("opens");
    let mut next = async || {
        let message = watch.next().await.expect("continues").expect("has a message");
        (message["entries"].as_array().map_or(0, Vec::len), message["hasMore"] == true)
    };
    let first = next().await;
    let second = next().await;
    assert_eq!((first.0 + second.0, first.1, second.1), (300, true, false));
    admin.create_entry("last").await;
    assert_eq!(next().await, (1, false));
    drop(watch);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn grants_of_one_namespace_do_not_fill_a_who_am_i_response() {
    let (cluster, admin) = set_up().await;
    let caller = admin.must("ClusterService.WhoAmI", &json!({})).await;
    for number in 0..102 {
        let principal = caller["principal"].as_str().expect("has a name");
        admin.grant(principal, "key-user", &format!("namespaces/default/labels/n={number}")).await;
    }
    let caller = admin.must("ClusterService.WhoAmI", &json!({})).await;
    assert_eq!((caller["bindings"].as_array().map(Vec::len), &caller["omittedBindingCount"]), (Some(101), &json!(2)));
    cluster.stop_all().await;
}
