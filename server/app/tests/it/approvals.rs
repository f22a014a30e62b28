//! Tests for changes that need the approval of other admins, through the API of any node.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use chancery_client::Client;
use chancery_client::api::request_id;
use crypto::sign::P256Signer;
use prost::Message as _;
use proto::audit::v1 as audit;
use proto::cluster::v1 as wire;
use proto::kms::v1 as kms;
use serde_json::json;
use transport::tls::Identity;
use types::approvals::signed_bytes;
use types::{Action, Reason, Revision};

use crate::support::json_client::JsonClient;
use crate::support::keys::{create_request, encrypt_request};
use crate::support::{Cluster, now, wait_until};

const PARENT: &str = "namespaces/default";

/// Enrolls another admin, and returns its client and signing key.
pub(crate) async fn enroll_admin(cluster: &Cluster, root: &Client, name: &str) -> (Client, P256Signer) {
    let signer = P256Signer::generate();
    let enroll =
        wire::EnrollOperatorRequest { operator_id: name.into(), spki: signer.spki_der(), ..Default::default() };
    let principal = root.operators().enroll(enroll).await.expect("enrolls").name;
    let identity = Identity::self_signed(&signer, &principal, now()).expect("build client identity");
    let binding =
        Some(wire::Binding { principal, role: "admin".into(), scope: "cluster".into(), ..Default::default() });
    let grant = wire::GrantRoleRequest { binding, ..Default::default() };
    root.operators().grant_role(grant).await.expect("grants");
    (cluster.client_as(identity).await, signer)
}

/// Approves the single pending approval request.
pub(crate) async fn approve(client: &Client, signer: &P256Signer) -> wire::Approval {
    let listed = client.approvals().list(wire::ListApprovalsRequest::default()).await.expect("lists").approvals;
    let [pending] = listed.as_slice() else { unreachable!("expected exactly one pending approval: {listed:?}") };
    let number = Revision(pending.name.trim_start_matches("approvals/").parse().expect("parse approval number"));
    let change = pending.change_sha256.as_slice().try_into().expect("change should be a hash");
    let signature = signer.sign(&signed_bytes(client.trust_document().statement().cluster_id, number, &change));
    let name = pending.name.clone();
    let spki = signer.spki_der();
    let approve = wire::ApproveRequest { name, spki, signature, ..Default::default() };
    client.approvals().approve(approve).await.expect("approves")
}

/// Requires one approval from another admin for every guarded operation.
pub(crate) async fn require_one_approval(root: &Client) {
    let rules = Some(wire::ApprovalRules { required_approvals: 1, ..Default::default() });
    root.approvals().set_rules(wire::SetApprovalRulesRequest { rules, ..Default::default() }).await.expect("sets");
}

async fn create_key(client: &Client, id: &str) -> String {
    let request = kms::CreateKeyRequest { exportable: true, ..create_request(id) };
    client.keys().create(request).await.expect("creates").name
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn guarded_change_needs_approval_and_runs_once() {
    let cluster = Cluster::form(3).await;
    let root = cluster.client().await;
    let (alice, signer) = enroll_admin(&cluster, &root, "alice").await;
    let name = create_key(&root, "cards").await;
    root.keys().disable(kms::DisableKeyRequest { name: name.clone(), ..Default::default() }).await.expect("disables");
    require_one_approval(&root).await;

    // A dry run creates no approval request. The real call creates exactly one, however many nodes it is sent to.
    let destroy = kms::DestroyKeyRequest { name: name.clone(), ..Default::default() };
    let dry_run = kms::DestroyKeyRequest { validate_only: true, ..destroy.clone() };
    assert_eq!(root.keys().destroy(dry_run).await.expect_err("refuses").reason(), Some(Reason::ApprovalRequired));
    let pending = root.approvals().list(wire::ListApprovalsRequest::default()).await.expect("lists").approvals;
    assert_eq!(pending, []);
    for node in 0..3 {
        let error = cluster.node_client(node).await.keys().destroy(destroy.clone()).await.expect_err("refuses");
        assert_eq!(error.reason(), Some(Reason::ApprovalRequired));
        assert!(matches!(error.cause(), Some(types::Cause::ApprovalPending(_))), "{error:?}");
        assert!(error.to_string().contains("0 of 1"), "{error}");
    }
    let approved = approve(&alice, &signer).await;
    assert_eq!(
        (approved.requester.as_str(), approved.signatures.len(), approved.required_approvals),
        ("operators/root", 1, 1)
    );
    assert_eq!(
        kms::DestroyKeyRequest::decode(approved.steps[0].request.as_slice()),
        Ok(destroy.clone()),
        "approval should contain the original request"
    );
    let dry_run = kms::DestroyKeyRequest { validate_only: true, ..destroy.clone() };
    let dry_run = root.keys().destroy(dry_run).await.expect("dry run should succeed once approved");
    assert!(dry_run.scheduled_destroy_time.is_some());
    let error = alice.keys().destroy(destroy.clone()).await.expect_err("approval belongs to another requester");
    assert_eq!(error.reason(), Some(Reason::ApprovalRequired));
    let alice_requests =
        wire::ListApprovalsRequest { filter: "requester = operators/alice".into(), ..Default::default() };
    let alice_requests = alice.approvals().list(alice_requests).await.expect("lists").approvals;
    let delete = wire::DeleteApprovalRequest { name: alice_requests[0].name.clone(), ..Default::default() };
    alice.approvals().delete(delete).await.expect("delete approval request");

    let destroyed = root.keys().destroy(destroy.clone()).await.expect("approved destroy should succeed");
    assert!(destroyed.scheduled_destroy_time.is_some());
    // After a lost response or a slow fence, repeating the command succeeds without a new approval.
    let repeated = root.keys().destroy(destroy).await.expect("repeated destroy should succeed");
    assert_eq!(repeated.scheduled_destroy_time, destroyed.scheduled_destroy_time);
    let search = audit::SearchRequest { resource: name, page_size: 100, ..Default::default() };
    wait_until("the audit record that names the approver", || async {
        let records = root.audit().search(search.clone()).await.expect("searches").records;
        let approver = |record: &audit::Record| record.detail.get("approved_by").cloned();
        let allowed =
            records.iter().filter(|record| record.action == "KeyService.DestroyKey" && record.outcome == "allow");
        allowed.filter_map(approver).collect::<Vec<_>>() == ["alice"]
    })
    .await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn approval_allows_one_export_retryable_on_any_node() {
    let cluster = Cluster::form(3).await;
    let root = cluster.client().await;
    let (alice, signer) = enroll_admin(&cluster, &root, "alice").await;
    let name = create_key(&root, "archive").await;
    require_one_approval(&root).await;
    let recipient = crypto::asymmetric::KeyType::Rsa2048.generate().expect("generation should succeed").public;
    let export = kms::ExportKeyVersionRequest {
        name: name.clone(),
        version: 1,
        recipient_public_key: recipient,
        ..Default::default()
    };
    let try_export = async |client: &Client, request: &kms::ExportKeyVersionRequest| {
        let response = client.keys().export_version(request.clone()).await;
        response.map(|response| assert!(!response.wrapped_key.is_empty())).map_err(|error| error.reason())
    };
    let approval_required = Err(Some(Reason::ApprovalRequired));
    let unversioned = kms::ExportKeyVersionRequest { version: 0, ..export.clone() };
    assert_eq!(
        try_export(&root, &unversioned).await,
        Err(Some(Reason::InvalidArgument)),
        "an approval must name a specific version"
    );
    assert_eq!(try_export(&root, &export).await, approval_required);
    let approval_name = approve(&alice, &signer).await.name;

    // Send two requests concurrently to two nodes.
    let new_request = || kms::ExportKeyVersionRequest { request_id: request_id(), ..export.clone() };
    let one = new_request();
    let other = new_request();
    let first = cluster.node_client(0).await;
    let second = cluster.node_client(1).await;
    let outcomes = tokio::join!(try_export(&first, &one), try_export(&second, &other));
    assert!(
        outcomes == (Ok(()), approval_required) || outcomes == (approval_required, Ok(())),
        "one approval should allow exactly one export: {outcomes:?}"
    );
    let (accepted, refused) = if outcomes.0.is_ok() { (one, other) } else { (other, one) };

    // The response may be lost along with the node that sent it, so a retry works on any node.
    let third = cluster.node_client(2).await;
    assert_eq!(try_export(&third, &accepted).await, Ok(()));
    let audit_details = async |resource: &str, field: &str| {
        let search = audit::SearchRequest { resource: resource.into(), page_size: 100, ..Default::default() };
        let records = third.audit().search(search).await.map(|page| page.records).unwrap_or_default();
        let exports = records.iter().filter(|record| record.action == "KeyService.ExportKeyVersion");
        exports.filter_map(|record| record.detail.get(field).cloned()).collect::<Vec<_>>()
    };
    wait_until("the audit record of the export", async || {
        // The first attempt and the retry on another node each have a record.
        audit_details(&name, "approval").await == [approval_name.as_str(); 2]
    })
    .await;
    wait_until("the audit record of the consumed approval", async || {
        audit_details(&approval_name, "approved_by").await == ["alice"]
    })
    .await;

    // The refused request succeeds once it has its own approval.
    approve(&alice, &signer).await;
    assert_eq!(try_export(&root, &refused).await, Ok(()));
    assert_eq!(try_export(&root, &export).await, approval_required);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn approval_covers_only_requested_min_rotation_period() {
    let cluster = Cluster::form(1).await;
    let root = cluster.client().await;
    let (alice, signer) = enroll_admin(&cluster, &root, "alice").await;
    let empty_rules = root.approvals().get_rules(wire::GetApprovalRulesRequest {}).await.expect("reads");
    require_one_approval(&root).await;
    // Alice's update carries the etag from before any rules existed. It fails because another admin has set rules
    // since, and it creates no approval request.
    let rules = Some(wire::ApprovalRules { required_approvals: 0, ..empty_rules });
    let outdated = alice.approvals().set_rules(wire::SetApprovalRulesRequest { rules, ..Default::default() }).await;
    assert_eq!(outdated.expect_err("rules were set concurrently").reason(), Some(Reason::PreconditionFailed));
    let set_min_period = async |seconds| {
        let min_rotation_period = Some(prost_types::Duration { seconds, nanos: 0 });
        let namespace = Some(wire::Namespace { name: PARENT.into(), min_rotation_period, ..Default::default() });
        let update_mask = Some(prost_types::FieldMask { paths: vec!["min_rotation_period".to_owned()] });
        let update = wire::UpdateNamespaceRequest { namespace, update_mask, ..Default::default() };
        let updated = root.namespaces().update(update).await;
        updated.map(|row| row.min_rotation_period.map(|floor| floor.seconds)).map_err(|error| error.reason())
    };
    let approval_required = Err(Some(Reason::ApprovalRequired));
    assert_eq!(set_min_period(1_800).await, approval_required);
    approve(&alice, &signer).await;
    assert_eq!(set_min_period(1).await, approval_required, "only 30 minutes was approved");
    assert_eq!(set_min_period(1_800).await, Ok(Some(1_800)));
    assert_eq!(set_min_period(3_600).await, approval_required, "an approval can be used only once");
    cluster.stop_all().await;
}

fn step(action: Action, request: &impl prost::Message) -> wire::Step {
    wire::Step { action: action.as_str().to_owned(), request: request.encode_to_vec() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn plan_is_validated_on_a_copy_and_executed_under_one_approval() {
    let mut cluster = Cluster::form(1).await;
    let root = cluster.client().await;
    let (alice, signer) = enroll_admin(&cluster, &root, "alice").await;
    let admin = JsonClient::admin(&cluster);
    let outsider = admin.enroll_operator("outsider").await;
    admin.grant("operators/root", "key-user", "cluster").await;
    let namespace = wire::CreateNamespaceRequest { namespace_id: "pay".into(), ..Default::default() };
    let key = kms::CreateKeyRequest { parent: "namespaces/pay".into(), ..create_request("cards") };
    let steps = vec![step(Action::CreateNamespace, &namespace), step(Action::CreateKey, &key)];
    let validate = async |steps: &[wire::Step]| {
        root.approvals().validate_plan(wire::ValidatePlanRequest { steps: steps.to_vec() }).await.expect("validates")
    };
    assert_eq!(validate(&steps).await, wire::ValidatePlanResponse::default(), "valid, and there are no rules");
    let errors = validate(&[steps.as_slice(), &steps[1..]].concat()).await.errors;
    assert_eq!(errors.iter().map(|error| (error.step, &*error.reason)).collect::<Vec<_>>(), [(2, "ALREADY_EXISTS")]);
    // A plan may be larger than any other request.
    let large = wire::Step { action: "Unknown".into(), request: vec![0; 500_000] };
    assert_eq!(validate(&[large.clone(), large]).await.errors.len(), 2);

    let rules_off = json!({"steps": [{"action": "ApprovalService.SetApprovalRules", "request": "CgA="}]});
    let denied = outsider.call("ApprovalService.ValidatePlan", &rules_off).await.expect_err("has no role");
    assert!(denied.reason == Reason::PermissionDenied && denied.message.starts_with("step 1: "), "{denied}");
    wait_until("the audit record of the denied step", async || {
        let search = audit::SearchRequest { principal: "operators/outsider".into(), ..Default::default() };
        let records = root.audit().search(search).await.map(|page| page.records).unwrap_or_default();
        records.iter().any(|record| record.detail.get("denied_action").is_some_and(|name| name == "SetApprovalRules"))
    })
    .await;

    require_one_approval(&root).await;
    assert!(validate(&steps).await.requires_approval);
    let create = wire::CreateApprovalRequest { steps: steps.clone(), plan: true, ..Default::default() };
    let name = root.approvals().create(create).await.expect("requests").name;
    let read = outsider.call("ApprovalService.GetApproval", &json!({"name": name})).await;
    assert_eq!(read.expect_err("is not its own").reason, Reason::PermissionDenied);
    assert_eq!(approve(&alice, &signer).await.step_count, 2);
    root.namespaces().create(namespace).await.expect("the first step");
    let resumed = validate(&steps[1..]).await.approval.expect("finds the approval");
    assert_eq!((resumed.name, resumed.completed_steps), (name, 1));
    let encrypt = encrypt_request(&root.keys().create(key).await.expect("the second step").name);
    assert_eq!(root.approvals().list(wire::ListApprovalsRequest::default()).await.expect("lists").approvals, []);

    // The requester sends only the step that gives access, without the one that takes it away.
    let principal = "operators/outsider".into();
    let role = "key-user".into();
    let scope = "cluster".into();
    let binding = Some(wire::Binding { principal, role, scope, ..Default::default() });
    let grant = wire::GrantRoleRequest { binding: binding.clone(), ..Default::default() };
    let namespace = wire::CreateNamespaceRequest { namespace_id: "hr".into(), ..Default::default() };
    let key = kms::CreateKeyRequest { parent: "namespaces/hr".into(), ..create_request("files") };
    let steps = vec![
        step(Action::GrantRole, &grant),
        step(Action::CreateNamespace, &namespace),
        step(Action::CreateKey, &key),
        step(Action::RevokeRole, &wire::RevokeRoleRequest { binding, ..Default::default() }),
    ];
    let create = wire::CreateApprovalRequest { steps, plan: true, ..Default::default() };
    let name = root.approvals().create(create).await.expect("requests").name;
    let execute = wire::ExecutePlanRequest { name, request_id: request_id(), ..Default::default() };
    let unsigned = root.approvals().execute_plan(execute.clone()).await.expect_err("has no signature");
    approve(&alice, &signer).await;
    let prefix = root.operators().grant_role(grant).await.expect_err("is only a part of the plan");
    assert_eq!([unsigned.reason(), prefix.reason()], [Some(Reason::ApprovalRequired); 2]);
    root.approvals().execute_plan(execute.clone()).await.expect("executes");
    root.approvals().execute_plan(execute).await.expect("a retry gets the same result");
    let search = audit::SearchRequest { resource: "namespaces/hr/keys/files".into(), ..Default::default() };
    wait_until("the audit record of a step", async || {
        let records = root.audit().search(search.clone()).await.map(|page| page.records).unwrap_or_default();
        records.iter().any(|record| record.detail.get("approved_by").is_some_and(|names| names == "alice"))
    })
    .await;

    // The keys must be wrapped under their real namespace's key, and not under one that a dry run left in the cache.
    cluster.stop(0).await;
    cluster.start(0).await;
    let root = cluster.client().await;
    wait_until("the key to work after a restart", async || root.crypto().encrypt(encrypt.clone()).await.is_ok()).await;
    root.crypto().encrypt(encrypt_request("namespaces/hr/keys/files")).await.expect("encrypts");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn plan_survives_logouts_but_is_not_proposed_if_void_or_redacted() {
    let cluster = Cluster::form(1).await;
    let root = cluster.client().await;
    let (alice, signer) = enroll_admin(&cluster, &root, "alice").await;
    let outsider = JsonClient::admin(&cluster).enroll_operator("outsider").await;
    let name = create_key(&root, "cards").await;
    require_one_approval(&root).await;
    let request = async |steps: Vec<wire::Step>| {
        let create = wire::CreateApprovalRequest { steps, plan: true, ..Default::default() };
        root.approvals()
            .create(create)
            .await
            .map(|row| wire::ExecutePlanRequest { name: row.name, ..Default::default() })
    };

    // The stored request would have the displayed hash in place of an imported secret, and a new one would be lost.
    for secret_id in ["0123456789abcdef0123456789abcdef", ""] {
        let name = "loginRoles/billing".to_owned();
        let secret_id = secret_id.to_owned();
        let secret = proto::access::v1::CreateLoginSecretRequest { name, secret_id, ..Default::default() };
        let refused = request(vec![step(Action::CreateLoginSecret, &secret)]).await.expect_err("has a secret");
        assert!(refused.to_string().contains("send it directly"), "{refused}");
    }

    // Each logout invalidates the authorization of every step.
    let grant = |number: u32| {
        let principal = format!("spiffe://test.chancery/ns/default/w{number}");
        let binding = wire::Binding { principal, role: "key-user".into(), scope: PARENT.into(), ..Default::default() };
        step(Action::GrantRole, &wire::GrantRoleRequest { binding: Some(binding), ..Default::default() })
    };
    let execute = request((0..100).map(grant).collect()).await.expect("requests");
    approve(&alice, &signer).await;
    let log_out = async {
        loop {
            let Ok(created) = outsider.call("TokenService.CreateAccessToken", &json!({})).await else { continue };
            let token = outsider.with_bearer(created["token"].as_str().expect("has a token"));
            drop(token.call("TokenService.Logout", &json!({})).await);
        }
    };
    let approvals = root.approvals();
    tokio::select! {
        result = approvals.execute_plan(execute) => assert!(result.is_ok(), "{result:?}"),
        () = log_out => {}
    }

    let update_mask = Some(prost_types::FieldMask { paths: vec!["description".to_owned()] });
    let update =
        kms::UpdateKeyRequest { name: name.clone(), description: "new".into(), update_mask, ..Default::default() };
    let execute = request(vec![grant(100), step(Action::UpdateKey, &update)]).await.expect("requests");
    root.keys().disable(kms::DisableKeyRequest { name, ..Default::default() }).await.expect("disables");
    assert!(approve(&alice, &signer).await.reset_index > 0);
    // The state machine's refusal has another text.
    let refused = approvals.execute_plan(execute).await.expect_err("is void");
    assert!(refused.to_string().contains("is void, because"), "{refused}");
    cluster.stop_all().await;
}
