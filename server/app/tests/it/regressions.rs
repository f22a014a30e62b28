//! Regression tests for retries, revocation, lost Raft logs and local-only operations. Most doc comments describe the
//! original bug.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use std::time::Duration;

use crate::key_aliases::enroll_operator;
use crate::support::keys::create_request;
use crate::support::{Cluster, WAIT_TIMEOUT, wait_until};
use crypto::sign::P256Signer;
use proto::audit::v1::TailRequest;
use proto::cluster::v1 as wire;
use proto::kms::v1 as kms;
use proto::rpc::RpcChannel as _;
use transport::tls::Identity;
use types::Reason;

const KEY: &str = "namespaces/default/keys/orders";

async fn create_key(cluster: &Cluster) -> kms::Key {
    cluster.client().await.keys().create(create_request("orders")).await.expect("creates")
}

/// The first attempt changed the key's etag, so the retry was refused. A caller that then re-read the key rotated it
/// twice.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn retry_with_etag_returns_first_response() {
    let cluster = Cluster::form(1).await;
    let key = create_key(&cluster).await;
    let client = cluster.client().await;
    let request_id = chancery_client::api::request_id();
    let rotate = kms::RotateKeyRequest { name: KEY.into(), etag: key.etag, request_id, ..Default::default() };
    let first = client.keys().rotate(rotate.clone()).await.expect("rotates");
    let retried = client.keys().rotate(rotate).await.expect("retry should succeed");
    assert_eq!((first.primary_version, retried.primary_version), (2, 2));
    cluster.stop_all().await;
}

/// The response was built from the key's current state. Two concurrent callers both got the second caller's version,
/// and a retry got a version that it had not created.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn rotate_returns_version_it_created() {
    let cluster = Cluster::form(1).await;
    create_key(&cluster).await;
    let client = cluster.client().await;
    let request_id = chancery_client::api::request_id();
    let rotate = kms::RotateKeyRequest { name: KEY.into(), request_id, ..Default::default() };
    let first = client.keys().rotate(rotate.clone()).await.expect("rotates");
    let second = client.keys().rotate(kms::RotateKeyRequest { name: KEY.into(), ..Default::default() }).await;
    assert_eq!((first.primary_version, second.expect("rotates").primary_version), (2, 3));
    let retried = client.keys().rotate(rotate).await.expect("retry should succeed");
    assert_eq!((retried.primary_version, &retried.etag), (2, &first.etag));
    // The replayed etag does not allow an update over changes that the caller has not seen.
    let update_mask = Some(prost_types::FieldMask { paths: vec!["rotation_period".into()] });
    let update = kms::UpdateKeyRequest { name: KEY.into(), etag: retried.etag, update_mask, ..Default::default() };
    let error = client.keys().update(update).await.expect_err("etag is outdated");
    assert_eq!(error.reason(), Some(Reason::PreconditionFailed));
    cluster.stop_all().await;
}

/// The stream stayed open for as long as its connection did.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn audit_tail_ends_when_reader_is_revoked() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let reader = enroll_operator(&cluster, "reader", Some(("auditor", "cluster"))).await;
    let mut tail = reader
        .audit()
        .tail(TailRequest { limit: 1, follow: true, ..Default::default() })
        .await
        .expect("tail should succeed");
    tail.next().await.expect("reads").expect("first audit record");
    let revoke = wire::RevokeOperatorRequest { name: "operators/reader".into(), ..Default::default() };
    client.operators().revoke(revoke).await.expect("revokes");
    create_key(&cluster).await;
    let ended = tokio::time::timeout(WAIT_TIMEOUT, async {
        loop {
            match tail.next().await {
                Ok(Some(_)) => {}
                Ok(None) => return None,
                Err(error) => return error.reason(),
            }
        }
    });
    assert_eq!(ended.await.expect("should finish"), Some(Reason::CredentialRejected));
    cluster.stop_all().await;
}

/// A voter whose log had been deleted created an empty one and voted again, having lost its earlier votes.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn voter_with_lost_log_refuses_to_start() {
    let mut cluster = Cluster::form(1).await;
    cluster.stop(0).await;
    let dir = cluster.dir(0);
    std::fs::remove_dir_all(dir.join("raft")).expect("removes");
    std::fs::remove_file(dir.join("raft.witness")).expect("removes");
    let error = cluster.start_and_wait_for_failure(0).await;
    assert!(error.contains("this voter has lost its Raft log"), "{error}");
}

/// Learners were not checked for a lost log, although the leader had counted their entries as replicated. Once
/// promoted, such a learner would have counted toward a quorum for entries that it did not have.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn learner_with_lost_log_refuses_to_start() {
    let mut cluster = Cluster::form(1).await;
    let learner = cluster.add_learner().await;
    cluster.wait_caught_up(learner).await;
    let dir = cluster.dir(learner);
    wait_until("the learner to store the voter list", || async {
        std::fs::read_to_string(dir.join("members.json")).is_ok_and(|text| text.contains("true"))
    })
    .await;
    cluster.stop(learner).await;
    std::fs::remove_dir_all(dir.join("raft")).expect("removes");
    std::fs::remove_file(dir.join("raft.witness")).expect("removes");
    let error = cluster.start_and_wait_for_failure(learner).await;
    assert!(error.contains("this learner has lost its Raft log"), "{error}");
    cluster.stop_all().await;
}

/// With the file seal, any client that could reach the API port could unseal a node that an operator had sealed.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn file_seal_unseals_only_locally() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    client.seal().seal(wire::SealRequest::default()).await.expect("seals");
    wait_until("the node to be sealed", || async {
        client.seal().status(wire::SealServiceGetStatusRequest {}).await.is_ok_and(|status| status.sealed)
    })
    .await;
    let error = client.seal().unseal(wire::UnsealRequest::default()).await.expect_err("refuses");
    assert_eq!(error.reason(), Some(Reason::PermissionDenied));
    let local = cluster.local_seal_client(0).await;
    let status = local.unary(wire::UnsealRequest::default()).await.expect("unseals").into_inner();
    assert!(!status.sealed);
    cluster.stop_all().await;
}

/// A node's identity key was accepted as a principal on the API.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn node_key_is_rejected_by_api() {
    let cluster = Cluster::form(1).await;
    let pkcs8 = std::fs::read(cluster.dir(0).join("identity.key")).expect("reads");
    let signer = P256Signer::from_pkcs8(&pkcs8).expect("parse key");
    let node = Identity::self_signed(&signer, "nodes/1", crate::support::now()).expect("build client identity");
    let error = cluster.client_as(node).await.cluster().who_am_i(wire::WhoAmIRequest {}).await.expect_err("refuses");
    assert_eq!(error.reason(), Some(Reason::CredentialRejected));
    cluster.stop_all().await;
}

/// Sixteen callers concurrently change the state that all their authorization checks depend on. A request that
/// conflicts three times is aborted with a retry delay.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn repeated_conflicts_abort_with_retry_delay() {
    use tonic_types::StatusExt as _;
    let cluster = Cluster::form(1).await;
    // An admin's last attempt cannot conflict.
    let admin = crate::support::json_client::JsonClient::admin(&cluster);
    let key = P256Signer::generate();
    let enroll = wire::EnrollOperatorRequest { operator_id: "ann".into(), spki: key.spki_der(), ..Default::default() };
    cluster.client().await.operators().enroll(enroll).await.expect("enrolls");
    admin.grant("operators/ann", "policy-admin", "cluster").await;
    let identity = Identity::self_signed(&key, "operators/ann", crate::support::now()).expect("build identity");
    let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
    let callers = (0..16).map(|n| {
        let operators = cluster.channel_as(0, &identity);
        let binding = wire::Binding {
            principal: format!("spiffe://test.chancery/ns/default/w{n}"),
            role: "key-user".into(),
            scope: "cluster".into(),
            ..Default::default()
        };
        tokio::spawn(async move {
            while tokio::time::Instant::now() < deadline {
                let request_id = chancery_client::api::request_id();
                let grant = wire::GrantRoleRequest { binding: Some(binding.clone()), request_id, ..Default::default() };
                if let Err(status) = operators.unary(grant).await {
                    return Some(status);
                }
                let request_id = chancery_client::api::request_id();
                let revoke =
                    wire::RevokeRoleRequest { binding: Some(binding.clone()), request_id, ..Default::default() };
                if let Err(status) = operators.unary(revoke).await {
                    return Some(status);
                }
            }
            None
        })
    });
    let (first, _, others) = futures::future::select_all(callers).await;
    others.iter().for_each(tokio::task::JoinHandle::abort);
    let status = first.expect("should finish").expect("sixteen concurrent callers should conflict");
    assert_eq!(status.code(), tonic::Code::Aborted, "{status:?}");
    assert_eq!(status.get_details_error_info().map(|info| info.reason), Some("CONFLICT".to_owned()));
    let delay = status.get_details_retry_info().and_then(|info| info.retry_delay);
    assert!(delay.is_some_and(|delay| delay > Duration::ZERO), "{delay:?}");
    cluster.stop_all().await;
}
