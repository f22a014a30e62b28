//! Tests for recovering admin access when no admin is left. Recovery needs the seal's secret and the admin socket of a
//! running node.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use crypto::sign::P256Signer;
use proto::audit::v1 as audit;
use proto::cluster::v1 as wire;
use proto::rpc::RpcChannel as _;
use server::config::SealKind;
use transport::tls::Identity;
use types::Reason;

use crate::support::{Cluster, PASSPHRASE, now, wait_until};

fn recover_request(name: &str, signer: &P256Signer) -> wire::RecoverOperatorRequest {
    wire::RecoverOperatorRequest {
        operator_id: name.into(),
        spki: signer.spki_der(),
        request_id: chancery_client::api::request_id(),
        ..Default::default()
    }
}

async fn recover(
    cluster: &Cluster,
    index: usize,
    request: &wire::RecoverOperatorRequest,
) -> Result<wire::RecoverOperatorResponse, (Option<Reason>, String)> {
    let result = cluster.local_seal_client(index).await.unary(request.clone()).await;
    result.map(tonic::Response::into_inner).map_err(|status| {
        let error = chancery_client::Error::from_status(&status);
        (error.reason(), status.message().to_owned())
    })
}

/// Lets the only admin's enrollment expire, as if it had not been renewed in time.
async fn expire_only_admin(cluster: &Cluster) {
    let client = cluster.client().await;
    let operators = client.operators().list(wire::ListOperatorsRequest::default()).await.expect("lists").operators;
    assert_eq!(operators.len(), 1);
    let ttl = Some(prost_types::Duration { seconds: 1, nanos: 0 });
    let enroll = wire::EnrollOperatorRequest {
        operator_id: "root".into(),
        spki: cluster.operator_spki(),
        ttl,
        ..Default::default()
    };
    // If the change takes more than a second to propagate, the client's retry has an expired credential.
    let shortened = client.operators().enroll(enroll).await.map(drop).map_err(|error| error.reason());
    assert!(matches!(shortened, Ok(()) | Err(Some(Reason::CredentialRejected))), "{shortened:?}");
    wait_until("the last admin to expire", || async {
        let listed = client.operators().list(wire::ListOperatorsRequest::default()).await;
        listed.is_err_and(|error| error.reason() == Some(Reason::CredentialRejected))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn shamir_shares_recover_admin() {
    let mut cluster = Cluster::form_with_seal(3, SealKind::Shamir).await;
    let shares = cluster.shares.clone();
    expire_only_admin(&cluster).await;
    let signer = P256Signer::generate();
    let base_request = recover_request("rescue", &signer);

    // Insufficient or invalid secrets fail with the same reason as a failed unseal.
    let too_few = wire::RecoverOperatorRequest { shares: shares[..2].to_vec(), ..base_request.clone() };
    let duplicated =
        wire::RecoverOperatorRequest { shares: [&shares[..2], &shares[..1]].concat(), ..base_request.clone() };
    let mut damaged = shares[..3].to_vec();
    let last = damaged[2].pop().expect("share should not be empty");
    damaged[2].push(if last == 'A' { 'B' } else { 'A' });
    let damaged = wire::RecoverOperatorRequest { shares: damaged, ..base_request.clone() };
    let with_passphrase = wire::RecoverOperatorRequest { passphrase: PASSPHRASE.to_vec(), ..base_request.clone() };
    for wrong in [&too_few, &duplicated, &damaged, &with_passphrase, &base_request] {
        let (reason, text) = recover(&cluster, 1, wrong).await.expect_err("refuses");
        assert_eq!(reason, Some(Reason::UnsealFailed), "{text}");
    }

    // A sealed node has no root key to check the shares against.
    cluster.stop(2).await;
    cluster.start(2).await;
    wait_until("the node to respond", || async { cluster.is_listening(2).await }).await;
    let enough = wire::RecoverOperatorRequest { shares: shares[1..4].to_vec(), ..base_request };
    let (reason, text) = recover(&cluster, 2, &enough).await.expect_err("refuses");
    assert_eq!(reason, Some(Reason::Sealed));
    assert!(text.contains("run `chancery seal unseal` first"), "{text}");

    // Remote callers are denied before their shares are checked.
    let remote = cluster.channel(1);
    let error = remote.unary(enough.clone()).await.expect_err("refuses");
    assert_eq!(chancery_client::Error::from_status(&error).reason(), Some(Reason::PermissionDenied));

    // Send the request to a follower, then to the likely leader. Repeating it does not enroll a second operator.
    for index in [1, 0] {
        let response = recover(&cluster, index, &enough).await.expect("recovers");
        assert_eq!(response.cluster_key_hash, cluster.key_hash().to_hex());
        assert_eq!(response.operator.expect("response should include the operator").name, "operators/rescue");
    }
    let rescue = Identity::self_signed(&signer, "operators/rescue", now()).expect("build client identity");
    let client = cluster.client_as(rescue).await;
    let operators = client.operators().list(wire::ListOperatorsRequest::default()).await.expect("lists").operators;
    let names: Vec<_> = operators.iter().map(|operator| (operator.name.as_str(), operator.revoked)).collect();
    assert_eq!(
        names,
        [("operators/rescue", false), ("operators/root", false)],
        "existing operators should be unchanged"
    );
    let recovery = operators[0].recovery.clone().expect("recovery details should be set");
    assert_eq!((recovery.node, recovery.unseal_method.as_str()), (2, "shamir, shares 2, 3, 4"));
    let status = client.cluster().status(wire::GetStatusRequest {}).await.expect("get status");
    assert_eq!(status.recovered_operators.len(), 1);
    // Re-enrolling itself does not clear the operator's recovery mark.
    let re_enroll =
        wire::EnrollOperatorRequest { operator_id: "rescue".into(), spki: signer.spki_der(), ..Default::default() };
    assert!(client.operators().enroll(re_enroll).await.expect("enroll should succeed").recovery.is_some());
    // The recovered operator has admin permissions.
    let create = wire::CreateNamespaceRequest { namespace_id: "later".into(), ..Default::default() };
    client.namespaces().create(create).await.expect("creates");

    let search = audit::SearchRequest { resource: "operators/rescue".into(), page_size: 100, ..Default::default() };
    // Hedging could send the two searches to different nodes.
    let client = client.for_address(&cluster.api_endpoint(1).0).expect("is a node");
    wait_until("the audit record of the recovery", || async {
        let page = client.audit().search(search.clone()).await;
        page.is_ok_and(|page| page.records.iter().any(|record| record.principal == "seal"))
    })
    .await;
    let records = client.audit().search(search).await.expect("searches").records;
    let recovered: Vec<_> = records.iter().filter(|record| record.principal == "seal").collect();
    assert!(!recovered.is_empty(), "{records:?}");
    assert!(format!("{recovered:?}").contains("shamir, shares 2, 3, 4"), "{recovered:?}");
    assert!(!format!("{records:?}").contains("chs1."), "audit records should not contain shares");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn passphrase_recovers_admin_and_failures_are_audited() {
    let cluster = Cluster::form_with_seal(1, SealKind::Passphrase).await;
    let signer = P256Signer::generate();
    let base_request = recover_request("rescue", &signer);
    for wrong in [&b""[..], b"not the passphrase of it"] {
        let wrong = wire::RecoverOperatorRequest { passphrase: wrong.to_vec(), ..base_request.clone() };
        recover(&cluster, 0, &wrong).await.expect_err("refuses");
    }
    let correct = wire::RecoverOperatorRequest { passphrase: PASSPHRASE.to_vec(), ..base_request };
    recover(&cluster, 0, &correct).await.expect("recovers");
    let client = cluster.client().await;
    let search = audit::SearchRequest { principal: "local-admin".into(), page_size: 100, ..Default::default() };
    wait_until("the audit record of the failed attempt", || async {
        let page = client.audit().search(search.clone()).await;
        page.is_ok_and(|page| {
            let is_recovery = |record: &&audit::Record| record.action == "SealService.RecoverOperator";
            page.records.iter().filter(is_recovery).any(|record| format!("{record:?}").contains("UNSEAL_FAILED"))
        })
    })
    .await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn file_seal_lets_local_caller_recover_admin() {
    let cluster = Cluster::form(1).await;
    let signer = P256Signer::generate();
    let response = recover(&cluster, 0, &recover_request("rescue", &signer)).await.expect("recovers");
    let recovery = response.operator.and_then(|operator| operator.recovery).expect("recovery details should be set");
    assert_eq!(recovery.unseal_method, "file");
    let other = P256Signer::generate();
    let (reason, _) = recover(&cluster, 0, &recover_request("root", &other)).await.expect_err("refuses");
    assert_eq!(reason, Some(Reason::AlreadyExists), "recovery should not overwrite an existing operator");
    cluster.stop_all().await;
}
