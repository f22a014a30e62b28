//! Applies a manifest of every kind to a real node: the defaults match the server's, a plan resumes after any step, its
//! review is its diff, and an export rebuilds the cluster.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use std::collections::BTreeSet;

use chancery_client::Client;
use crypto::sign::P256Signer;
use futures::future::BoxFuture;
use manifest::{Change, File, Manifest, Plan};
use proto::cluster::v1 as wire;
use serde_json::json;
use transport::tls::Identity;
use types::action::ActionKind;
use types::{Action, NamespaceName, Reason, Refusal, Scope};

use crate::support::json_client::JsonClient;
use crate::support::provider::TestProvider;
use crate::support::{Cluster, now};

/// What every version of the manifest has.
const BASE: &str = "
- {kind: Scope, cluster: true}
- {kind: Scope, namespace: pay}
- {kind: RoleBinding, principal: operators/ci, role: deployer, scope: cluster}
";

/// Every kind, with omitted defaults and with values that the server stores in another form.
const FIRST: &str = include_str!("../every-kind.yaml");

/// Replacements in `FIRST` that update every kind, most of them by omitting a field.
const EDITS: &[(&str, &str)] = &[
    (", max_agents: 50", ""),
    ("40s", "50s"),
    (", max_keys: 10", ""),
    ("level: low", "level: high"),
    ("203.0.113.9/32, ", ""),
    (", disabled_rules: [random], deferred_audit_sync: true", ""),
    ("client_id: cli, ", ""),
    ("\"Sign\"", "\"Verify\""),
    ("audience: a", "audience: b"),
    ("1/bundle", "1/other"),
    ("name: corp, subject", "name: corp, crl_lifetime: 1d, subject"),
    ("type: transit", "type: transit, create_on_encrypt: true"),
    ("rotation_period: 90d, budget: {items: 5, period: 1h}", "usage_limit: {bytes: 1TiB}"),
    ("key: cards", "key: old"),
    (", max_ttl: 30d", ""),
    ("description: Payments, members: [users/corp/bo", "members: [users/corp/cy"),
    (", budget: {items: 9, period: 1d}", ""),
    (", svid_ttl: 2h", ""),
    (", token_ttl: 2d", ""),
    ("SvidRoot, issuer: corp", "SvidRoot"),
    ("KMS.example", "192.0.2.7"),
];

struct Caller(Client);

impl manifest::Cluster for Caller {
    fn call(&self, action: Action, request: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>, Refusal>> {
        let method = proto::descriptors::method(action.as_str()).expect("an RPC");
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name()).leak();
        let response = self.0.call_bytes(path, action.kind() == ActionKind::Mutate, request);
        Box::pin(async move {
            response.await.map_err(|error| Refusal::new(error.reason().unwrap_or(Reason::Internal), error.to_string()))
        })
    }
}

impl Caller {
    /// Enrolls an operator with one role.
    async fn enroll(cluster: &Cluster, name: &str, role: &str, scope: &str) -> Self {
        let signer = P256Signer::generate();
        let admin = JsonClient::admin(cluster);
        admin.must("AuthorityService.GetApiTls", &json!({})).await;
        let request =
            wire::EnrollOperatorRequest { operator_id: name.into(), spki: signer.spki_der(), ..Default::default() };
        let principal = cluster.client().await.operators().enroll(request).await.expect("enrolls").name;
        admin.grant(&principal, role, scope).await;
        Self(cluster.client_as(Identity::self_signed(&signer, &principal, now()).expect("build identity")).await)
    }

    async fn plan(&self, files: &[File]) -> Plan {
        let manifest = Manifest::parse(files, &Scope::Cluster).expect("parses");
        manifest::plan(self, &manifest, true).await.expect("plans")
    }

    /// Applies files with pruning, and returns the plan. With `resumes`, it plans again after every step.
    async fn apply(&self, files: &[File], resumes: bool) -> Plan {
        let plan = self.plan(files).await;
        let changes: Vec<_> = plan.changes.iter().map(|it| Change { file: String::new(), ..it.clone() }).collect();
        assert_eq!(manifest::review(self, &plan.steps).await, changes);
        let mut rest = plan.steps.as_slice();
        while let [step, others @ ..] = rest {
            let request = step.with_request_id(&chancery_client::api::request_id());
            let result = manifest::Cluster::call(self, step.action, request).await;
            result.map_err(|refusal| (step.action, refusal)).expect("the step should succeed");
            rest = others;
            if resumes || rest.is_empty() {
                let again = self.plan(files).await;
                assert!(again.steps == rest, "after {:?}: {:#?}", step.action, again.changes);
            }
        }
        plan
    }
}

fn files(text: &str) -> Vec<File> {
    vec![File { path: "all.yaml".into(), text: format!("{BASE}{text}") }]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_is_created_updated_exported_and_pruned() {
    let (cluster, empty) = tokio::join!(Cluster::form(1), Cluster::form(1));
    let ci = Caller::enroll(&cluster, "ci", "deployer", "cluster").await;
    let jwks = TestProvider::new("https://a.example", "1").jwks();
    let created = ci.apply(&files(&FIRST.replace("$JWKS", &jwks)), true).await;
    let second = EDITS.iter().fold(FIRST.to_owned(), |text, (from, to)| text.replace(from, to));
    let updated = ci.apply(&files(&second.replace("$JWKS", &jwks)), false).await;
    assert_eq!(updated.changes.len(), EDITS.len(), "{:#?}", updated.changes);

    let exported = manifest::export(&ci, None).await.expect("exports").files;
    assert_eq!(ci.plan(&exported).await.changes, []);
    let other = Caller::enroll(&empty, "ci", "deployer", "cluster").await;
    other.apply(&exported, false).await;
    assert_eq!(manifest::export(&other, None).await.expect("exports").files, exported);

    // A tenant exports and prunes only the kinds that it may read.
    let tenant = Caller::enroll(&empty, "tenant", "key-admin", "namespaces/pay").await;
    let namespace = NamespaceName::parse("pay").expect("valid name");
    let mut own = manifest::export(&tenant, Some(&namespace)).await.expect("exports").files;
    own.retain(|file| file.path != "namespaces/pay/aliases.yaml");
    let actions: Vec<_> = tenant.apply(&own, false).await.steps.iter().map(|step| step.action).collect();
    assert_eq!(actions, [Action::DeleteAlias]);

    let pruned = ci.apply(&files(""), true).await;
    assert_eq!(pruned.kept.len(), 6, "four keys, a namespace and an issuer: {:#?}", pruned.kept);

    let sent: BTreeSet<_> =
        [created, updated, pruned].iter().flat_map(|plan| &plan.steps).map(|it| it.action).collect();
    let unsent = manifest::actions().into_iter().filter(|it| it.kind() == ActionKind::Mutate && !sent.contains(it));
    let expected = [Action::CreateEntry, Action::UpdateEntry, Action::DeleteEntry, Action::SetApprovalRules];
    assert_eq!(unsent.collect::<BTreeSet<_>>(), expected.into(), "add a new kind to `FIRST` and `EDITS`");

    let admin = Caller::enroll(&cluster, "second", "admin", "cluster").await;
    let rules = "- {kind: ApprovalRules, required_approvals: 1}\n- {kind: Group, name: last}";
    assert_eq!(
        admin.apply(&files(rules), false).await.steps.last().map(|it| it.action),
        Some(Action::SetApprovalRules)
    );
}
