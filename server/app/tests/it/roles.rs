//! Tests of policy storage, groups and role bindings through the API.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use chancery_client::{Client, Error};
use proto::access::v1 as access;
use proto::cluster::v1 as wire;
use proto::kms::v1 as kms;
use types::Reason;

use crate::key_aliases::enroll_operator;
use crate::support::{Cluster, wait_until};

const PARENT: &str = "namespaces/default";
const DENIED: Option<Reason> = Some(Reason::PermissionDenied);

/// Parses `PRINCIPAL ROLE SCOPE`.
fn binding(text: &str) -> Option<wire::Binding> {
    let mut words = text.split(' ').map(str::to_owned);
    Some(wire::Binding { principal: words.next()?, role: words.next()?, scope: words.next()?, ..Default::default() })
}

async fn grant(client: &Client, text: &str, ttl_seconds: Option<i64>) -> Result<wire::Binding, Error> {
    let ttl = ttl_seconds.map(|seconds| prost_types::Duration { seconds, nanos: 0 });
    client.operators().grant_role(wire::GrantRoleRequest { binding: binding(text), ttl, ..Default::default() }).await
}

async fn apply(client: &Client, parent: &str, name: &str, text: &str) -> Result<access::ApplyPoliciesResponse, Error> {
    let changes = Some(access::PolicyChanges { set: [(name.to_owned(), text.to_owned())].into(), delete: Vec::new() });
    client.policies().apply(access::ApplyPoliciesRequest { parent: parent.into(), changes, ..Default::default() }).await
}

fn reason<T>(result: Result<T, Error>) -> Option<Reason> {
    result.err().map(|error| error.reason().expect("the call should be refused"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tenant_administers_only_its_namespace() {
    let cluster = Cluster::form(1).await;
    let root = cluster.client().await;
    let tenant = enroll_operator(&cluster, "tenant", Some(("policy-admin", PARENT))).await;
    let app = enroll_operator(&cluster, "app", None).await;
    for id in ["cards", "orders"] {
        let create = kms::CreateKeyRequest { parent: PARENT.into(), key_id: id.into(), ..Default::default() };
        root.keys().create(create).await.expect("creates");
    }
    for outside in [
        "operators/tenant key-user cluster",
        "operators/tenant key-user namespaces/other",
        "operators/tenant admin cluster",
        "agents/edge deliverer namespaces/default",
    ] {
        assert_eq!(reason(grant(&tenant, outside, None).await), DENIED, "{outside}");
    }

    // A role on one key, through a group.
    let members = vec!["operators/app".to_owned()];
    let create = access::CreateGroupRequest { group_id: "apps".into(), members, ..Default::default() };
    assert_eq!(reason(tenant.groups().create(create.clone()).await), DENIED);
    root.groups().create(create).await.expect("creates");
    let on_cards = "groups/apps key-encrypter namespaces/default/keys/cards";
    let granted = grant(&tenant, on_cards, Some(3_600)).await.expect("grants");
    assert!(granted.expire_time.is_some());
    let encrypt = async |id: &str| {
        let request =
            kms::EncryptRequest { name: format!("{PARENT}/keys/{id}"), plaintext: vec![1], ..Default::default() };
        app.crypto().encrypt(request).await.is_ok()
    };
    assert_eq!((encrypt("cards").await, encrypt("orders").await), (true, false));
    let who = app.cluster().who_am_i(wire::WhoAmIRequest {}).await.expect("responds");
    assert_eq!((who.groups, who.credential.as_str()), (vec!["groups/apps".to_owned()], "key"));
    assert_eq!(who.bindings, [granted]);

    let list = async |parent: &str| {
        let request = wire::ListBindingsRequest { parent: parent.into(), ..Default::default() };
        tenant.operators().list_bindings(request).await.map(|page| page.bindings.len())
    };
    assert_eq!((list(PARENT).await.ok(), reason(list("").await)), (Some(2), DENIED));
    grant(&tenant, on_cards, Some(1)).await.expect("shortens the role");
    wait_until("the role to expire", || async { !encrypt("cards").await }).await;
    assert_eq!(list(PARENT).await.ok(), Some(1));

    check_edit_cannot_undo_revocation(&tenant).await;

    // Policies.
    let text = "forbid (principal, action == Action::\"Decrypt\", resource);\n";
    assert_eq!(reason(apply(&tenant, "cluster", "no-decrypt", text).await), DENIED);
    let revision = apply(&tenant, PARENT, "no-decrypt", text).await.expect("applies").revision;
    let invalid = apply(&tenant, PARENT, "typo", &format!("{text}permit (principal, action, resourc);")).await;
    let invalid = invalid.expect_err("is invalid");
    assert!(invalid.reason() == Some(Reason::InvalidArgument) && invalid.to_string().contains("typo:2:"), "{invalid}");
    let listed = tenant.policies().list(access::ListPoliciesRequest { parent: PARENT.into() }).await.expect("lists");
    let policies: Vec<_> = listed.policies.iter().map(|policy| (policy.name.as_str(), policy.text.as_str())).collect();
    assert_eq!((policies, listed.revision), (vec![("namespaces/default/policies/no-decrypt", text)], revision));
    let changes = Some(access::PolicyChanges { delete: vec!["no-decrypt".to_owned()], ..Default::default() });
    let delete = |etag| access::ApplyPoliciesRequest {
        parent: PARENT.into(),
        changes: changes.clone(),
        etag,
        ..Default::default()
    };
    assert_eq!(reason(tenant.policies().apply(delete("r1".to_owned())).await), Some(Reason::PreconditionFailed));
    assert!(tenant.policies().apply(delete(listed.etag.clone())).await.expect("deletes").revision > revision);
    cluster.stop_all().await;
}

async fn check_edit_cannot_undo_revocation(client: &Client) {
    let edit = async |old: &wire::Binding, items| {
        let period = Some(prost_types::Duration { seconds: 3_600, nanos: 0 });
        let binding = Some(wire::Binding { budget: Some(kms::Budget { items, period }), ..old.clone() });
        client.operators().grant_role(wire::GrantRoleRequest { binding, ..Default::default() }).await
    };
    let revoke = async |old: &wire::Binding| {
        let binding = Some(wire::Binding { budget: None, ..old.clone() });
        client.operators().revoke_role(wire::RevokeRoleRequest { binding, ..Default::default() }).await
    };
    let granted = grant(client, "operators/app key-user namespaces/default", None).await.expect("grants");
    let edited = edit(&granted, 100).await.expect("the etag is current");
    assert_eq!(reason(edit(&granted, 200).await), Some(Reason::PreconditionFailed));
    assert_eq!(reason(revoke(&granted).await), Some(Reason::PreconditionFailed));
    revoke(&edited).await.expect("the etag is current");
    assert_eq!(reason(edit(&edited, 200).await), Some(Reason::PreconditionFailed));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policy_cannot_permit_taking_over_the_admin_role() {
    let cluster = Cluster::form(1).await;
    let root = cluster.client().await;
    let permitted = enroll_operator(&cluster, "permitted", None).await;
    let member = enroll_operator(&cluster, "member", None).await;
    let text = "permit (principal == Operator::\"permitted\", action, resource);";
    apply(&root, "cluster", "everything", text).await.expect("applies");
    let members = vec!["operators/member".to_owned()];
    let create = access::CreateGroupRequest { group_id: "admins".into(), members, ..Default::default() };
    permitted.groups().create(create).await.expect("the policy permits it");
    assert_eq!(reason(grant(&permitted, "groups/admins admin cluster", None).await), DENIED);
    grant(&root, "groups/admins admin cluster", None).await.expect("grants");

    let add_members = vec!["operators/permitted".to_owned()];
    let join = access::UpdateGroupRequest { name: "groups/admins".into(), add_members, ..Default::default() };
    let suspend = |name: &str| wire::SuspendOperatorRequest { name: name.into(), ..Default::default() };
    let revoke = wire::RevokeRoleRequest { binding: binding("groups/admins admin cluster"), ..Default::default() };
    assert_eq!(reason(permitted.groups().update(join.clone()).await), DENIED);
    assert_eq!(reason(permitted.operators().suspend(suspend("operators/member")).await), DENIED);
    assert_eq!(reason(permitted.operators().revoke_role(revoke).await), DENIED);

    // An admin through a group manages that group, but not the break-glass admins.
    let root_name = root.cluster().who_am_i(wire::WhoAmIRequest {}).await.expect("responds").principal;
    assert_eq!(reason(member.operators().suspend(suspend(&root_name)).await), DENIED);
    assert_eq!(reason(grant(&member, "operators/member admin cluster", None).await), DENIED);
    assert_eq!(reason(member.cluster().create_join_token(wire::CreateJoinTokenRequest::default()).await), DENIED);
    member.groups().update(join).await.expect("adds a member");
    cluster.stop_all().await;
}
