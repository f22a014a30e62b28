//! Tests that the request pipeline enforces scoped roles and policies, and gives policies the right inputs.
#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "a test should panic if its setup fails")]

use std::time::Instant;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_client::envelope::{AssociatedData, KmsKeyProvider, decrypt_value, encrypt_value};
use chancery_client::recipient::RecipientKey;
use serde_json::{Value, json};
use types::{Millis, Reason, Refusal, ResourceKind};

use crate::support::json_client::{JsonClient, Responses, entry_request, text};
use crate::support::{Cluster, WAIT_TIMEOUT, now, wait_until};

const NAMESPACE: &str = "namespaces/default";
const CARDS: &str = "namespaces/default/keys/cards";
const PAYROLL: &str = "namespaces/default/keys/payroll";
const FOREIGN: &str = "namespaces/other/keys/cards";

/// Forms a cluster with the keys [`CARDS`] (label `team=a`), [`PAYROLL`] (`team=b`) and [`FOREIGN`].
async fn set_up() -> (Cluster, JsonClient) {
    let cluster = Cluster::form(1).await;
    let admin = JsonClient::admin(&cluster);
    admin.must("NamespaceService.CreateNamespace", &json!({"namespaceId": "other"})).await;
    for (parent, id, team) in
        [(NAMESPACE, "cards", "a"), (NAMESPACE, "payroll", "b"), ("namespaces/other", "cards", "a")]
    {
        admin.must("KeyService.CreateKey", &json!({"parent": parent, "keyId": id, "labels": {"team": team}})).await;
    }
    (cluster, admin)
}

/// Creates or replaces the policy `test` of `parent`.
async fn apply(admin: &JsonClient, parent: &str, text: &str) {
    admin.must("PolicyService.ApplyPolicies", &json!({"parent": parent, "changes": {"set": {"test": text}}})).await;
}

async fn refusal(client: &JsonClient, rpc: &str, request: &Value) -> Refusal {
    client.call(rpc, request).await.map(|_| (rpc, request)).expect_err("the call should fail")
}

/// Asserts that the call is denied, and that the error names the statement `id` of the policy `test`.
async fn assert_forbidden(client: &JsonClient, rpc: &str, request: &Value, id: &str) {
    let Refusal { reason, message, .. } = refusal(client, rpc, request).await;
    assert_eq!(reason, Reason::PermissionDenied, "{rpc} {request}: {message}");
    assert!(message.contains(&format!("policies/test#{id}`")), "{rpc} {request}: {message}");
}

/// Waits for the audit record of a decryption by the operator `app`. `policy` is the statement that decided.
async fn assert_audited(admin: &JsonClient, key: &str, outcome: &str, policy: Option<&str>) {
    let search =
        json!({"principal": "operators/app", "action": "CryptoService.Decrypt", "resource": key, "outcome": outcome});
    wait_until(&format!("an `{outcome}` record for {key} by {policy:?}"), || async {
        let response = admin.must("AuditService.Search", &search).await;
        response["records"].as_array().into_iter().flatten().any(|record| record["detail"]["policy"].as_str() == policy)
    })
    .await;
}

/// Reads a stream until it fails.
async fn stream_error(mut stream: Responses) -> Refusal {
    let started = Instant::now();
    loop {
        match stream.next().await {
            Ok(message) => assert!(message.is_some() && started.elapsed() < WAIT_TIMEOUT, "the stream should fail"),
            Err(refusal) => return refusal,
        }
    }
}

/// Applies the documented recipe that pins a recipient to [`CARDS`], and checks that only that recipient gets plaintext.
/// `decryptions` are the calls that would reveal it to others.
async fn check_pinned_recipient(cluster: &Cluster, admin: &JsonClient, decryptions: &[(&str, Value)]) {
    let [key, other] = [(); 2].map(|()| RecipientKey::generate().expect("generates"));
    let fingerprint = key.public_key().fingerprint();
    let mut recipes = include_str!("../../../../docs/reference/policy.md").split("```");
    let recipe =
        recipes.find_map(|block| block.strip_prefix("cedar\n").filter(|text| text.contains("pinned-recipient")));
    let recipe = recipe.expect("the recipe is documented").replace("pay/cards", "default/cards");
    apply(admin, NAMESPACE, &recipe.replace("FINGERPRINT", &fingerprint)).await;

    let data_keys = [
        ("CryptoService.GenerateDataKey", json!({"name": CARDS})),
        ("CryptoService.BatchGenerateDataKeys", json!({"name": CARDS, "items": [{}]})),
    ];
    let with_recipient = |request: &Value, public_key: &[u8]| {
        let mut request = request.clone();
        request["recipientPublicKey"] = STANDARD.encode(public_key).into();
        request
    };
    let der = key.public_key().to_der();
    for (rpc, request) in decryptions.iter().chain(&data_keys) {
        assert_forbidden(admin, rpc, request, "pinned-recipient").await;
        if rpc.ends_with("Stream") || rpc.ends_with("ReEncrypt") {
            continue;
        }
        for refused in [other.public_key().to_der(), b"malformed".to_vec()] {
            assert_forbidden(admin, rpc, &with_recipient(request, &refused), "pinned-recipient").await;
        }
        for encoding in [der.as_slice(), &der[12..]] {
            let response = admin.must(rpc, &with_recipient(request, encoding)).await;
            let result = if rpc.contains("Batch") { &response["results"][0]["response"] } else { &response };
            let has_plaintext = result["plaintext"].as_str().is_some_and(|plaintext| !plaintext.is_empty());
            assert!(!has_plaintext && result["plaintextCrc32c"].is_null(), "{rpc}: {result}");
            let encrypted = STANDARD.decode(text(&result["ciphertextForRecipient"])).expect("base64");
            let plaintext = key.decrypt(&encrypted).expect("decrypts");
            assert!(if rpc.contains("DataKey") { plaintext.len() == 32 } else { plaintext.expose() == b"hi" }, "{rpc}");
        }
    }
    // Without a pin, the handler rejects an unusable recipient instead of returning the plaintext.
    for (request, public_key) in [
        (json!({"name": PAYROLL}), b"malformed".to_vec()),
        (json!({"name": PAYROLL}), vec![0; 32]),
        (json!({"name": PAYROLL, "withoutPlaintext": true}), der),
    ] {
        let request = with_recipient(&request, &public_key);
        assert_eq!(refusal(admin, "CryptoService.GenerateDataKey", &request).await.reason, Reason::InvalidArgument);
    }

    // The SDK encrypts and decrypts an envelope under the pin.
    let keys = KmsKeyProvider::new(cluster.client().await, CARDS.to_owned()).with_recipient_key(key);
    let binding = AssociatedData::new("default", [("a", "b")]).expect("valid context");
    let large = vec![7; 70_000];
    let envelope = encrypt_value(&keys, &binding, &large).await.expect("encrypts");
    assert_eq!(decrypt_value(&keys, &binding, &envelope).await.expect("decrypts").expose(), large.as_slice());

    let search = json!({"action": "CryptoService.Decrypt", "resource": CARDS, "outcome": "allow"});
    wait_until("a record that names the recipient", || async {
        let response = admin.must("AuditService.Search", &search).await;
        response["records"].as_array().into_iter().flatten().any(|record| {
            let has = |name: &str| record["detail"][name].as_str().is_some_and(|value| value.ends_with(&fingerprint));
            has("recipient") && has("policy_context")
        })
    })
    .await;
}

fn decrypt(ciphertext: &str) -> Value {
    json!({"parent": NAMESPACE, "ciphertext": ciphertext})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn key_scoped_decrypter_is_denied_other_keys() {
    let (cluster, admin) = set_up().await;
    let app = admin.enroll_operator("app").await;
    admin.grant("operators/app", "key-decrypter", CARDS).await;
    let cards = admin.ciphertexts(CARDS).await.0;
    let payroll = admin.ciphertexts(PAYROLL).await.0;

    assert_eq!(app.must("CryptoService.Decrypt", &decrypt(&cards)).await["plaintext"], "aGk=");
    assert_eq!(refusal(&app, "CryptoService.Encrypt", &json!({"name": CARDS})).await.reason, Reason::PermissionDenied);

    // The namespace has no key with the ID in the foreign ciphertext.
    let other_key = refusal(&app, "CryptoService.Decrypt", &decrypt(&payroll)).await;
    let missing_key = refusal(&app, "CryptoService.Decrypt", &decrypt(&admin.ciphertexts(FOREIGN).await.0)).await;
    assert_eq!((other_key.reason, &other_key), (Reason::PermissionDenied, &missing_key));
    for rpc in ["KeyService.GetKey", "CryptoService.BatchDecrypt"] {
        for id in ["payroll", "missing"] {
            let request = json!({"name": format!("{NAMESPACE}/keys/{id}")});
            assert_eq!(refusal(&app, rpc, &request).await, Refusal::not_found(ResourceKind::Key, &id), "{rpc}");
        }
    }
    assert_audited(&admin, CARDS, "allow", Some("roles/key-decrypter")).await;
    assert_audited(&admin, PAYROLL, "deny", None).await;

    // The audit record names a policy that the error must not reveal.
    let policy = r#"@id("no") forbid (principal, action == Action::"Decrypt", resource == Key::"default/payroll");"#;
    apply(&admin, NAMESPACE, policy).await;
    assert_eq!(refusal(&app, "CryptoService.Decrypt", &decrypt(&payroll)).await, missing_key);
    assert_audited(&admin, PAYROLL, "deny", Some("namespaces/default/policies/test#no")).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn label_scope_cannot_be_entered_or_left_by_relabeling() {
    let (cluster, admin) = set_up().await;
    let keeper = admin.enroll_operator("keeper").await;
    admin.grant("operators/keeper", "key-admin", "namespaces/default/labels/team=a").await;
    let relabel = |key: &str, labels: Value| json!({"name": key, "labels": labels, "updateMask": "labels"});
    let create = |team: &str| json!({"parent": NAMESPACE, "keyId": format!("new-{team}"), "labels": {"team": team}});

    keeper.must("KeyService.UpdateKey", &relabel(CARDS, json!({"team": "a", "tier": "gold"}))).await;
    keeper.must("KeyService.CreateKey", &create("a")).await;
    for (rpc, request, reason) in [
        ("KeyService.UpdateKey", relabel(CARDS, json!({"team": "b"})), Reason::PermissionDenied),
        ("KeyService.UpdateKey", relabel(CARDS, json!({})), Reason::PermissionDenied),
        ("KeyService.UpdateKey", relabel(PAYROLL, json!({"team": "a"})), Reason::NotFound),
        ("KeyService.CreateKey", create("b"), Reason::PermissionDenied),
        ("KeyService.GetKey", json!({"name": FOREIGN}), Reason::NotFound),
    ] {
        assert_eq!(refusal(&keeper, rpc, &request).await.reason, reason, "{request}");
    }

    admin.must("KeyService.UpdateKey", &relabel(CARDS, json!({"team": "b"}))).await;
    admin.must("KeyService.UpdateKey", &relabel(PAYROLL, json!({"team": "a"}))).await;
    assert_eq!(refusal(&keeper, "KeyService.RotateKey", &json!({"name": CARDS})).await.reason, Reason::NotFound);
    keeper.must("KeyService.RotateKey", &json!({"name": PAYROLL})).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn policies_on_key_use_cover_batches_streams_and_re_encryption() {
    let (cluster, admin) = set_up().await;
    let (ciphertext, stream) = admin.ciphertexts(CARDS).await;
    let none = json!({});
    let ours = json!({"tenant": "a"});
    let theirs = json!({"tenant": "b"});
    let re_encrypt = |key: &str, context: &Value| {
        json!({
            "parent": NAMESPACE, "ciphertext": ciphertext, "destinationName": key, "destinationContext": context,
        })
    };
    let batch_re_encrypt = |key: &str, context: &Value| {
        let items = json!([{"ciphertext": ciphertext}, {"ciphertext": ciphertext, "destinationContext": context}]);
        json!({"name": CARDS, "destinationName": key, "items": items})
    };
    let decryptions = [
        ("CryptoService.Decrypt", decrypt(&ciphertext)),
        ("CryptoService.BatchDecrypt", json!({"name": CARDS, "items": [{"ciphertext": ciphertext}]})),
        ("CryptoService.DecryptStream", json!({"start": {"parent": NAMESPACE}, "ciphertext": stream})),
        ("CryptoService.ReEncrypt", re_encrypt(PAYROLL, &none)),
        ("CryptoService.ReEncrypt", re_encrypt(CARDS, &ours)),
        ("CryptoService.BatchReEncrypt", batch_re_encrypt(PAYROLL, &none)),
        ("CryptoService.BatchReEncrypt", batch_re_encrypt(CARDS, &ours)),
    ];
    for (rpc, request) in &decryptions {
        admin.must(rpc, request).await;
    }
    let policy = r#"@id("no") forbid (principal, action == Action::"Decrypt", resource == Key::"default/cards");"#;
    apply(&admin, NAMESPACE, policy).await;
    for (rpc, request) in &decryptions {
        assert_forbidden(&admin, rpc, request, "no").await;
    }
    // With the same key and context, a re-encryption grants no new access.
    admin.must("CryptoService.ReEncrypt", &re_encrypt(CARDS, &none)).await;
    check_pinned_recipient(&cluster, &admin, &decryptions).await;

    let policy = r#"
        @id("tenant") forbid (principal, action in [Action::"Encrypt", Action::"GenerateDataKey"], resource)
        unless { context.encryption_context.hasTag("tenant") && context.encryption_context.getTag("tenant") == "a" };"#;
    apply(&admin, NAMESPACE, policy).await;
    let encryptions = |context: &Value| {
        let items = json!([{"context": ours}, {"context": context}, {"context": ours}]);
        [
            ("CryptoService.Encrypt", json!({"name": CARDS, "plaintext": "aGk=", "context": context})),
            ("CryptoService.GenerateDataKey", json!({"name": CARDS, "context": context})),
            ("CryptoService.BatchEncrypt", json!({"name": CARDS, "items": items})),
            ("CryptoService.BatchGenerateDataKeys", json!({"name": CARDS, "items": items})),
            ("CryptoService.EncryptStream", json!({"start": {"name": CARDS, "context": context}})),
            ("CryptoService.ReEncrypt", re_encrypt(PAYROLL, context)),
        ]
    };
    for (rpc, request) in encryptions(&ours) {
        admin.must(rpc, &request).await;
    }
    for (rpc, request) in encryptions(&theirs).into_iter().chain(encryptions(&none)) {
        assert_forbidden(&admin, rpc, &request, "tenant").await;
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn policies_require_algorithms_rotation_periods_and_ttls() {
    let (cluster, admin) = set_up().await;
    admin.enroll_agent("edge", &[NAMESPACE]).await;
    // A batch without a valid change is authorized too, and then rejected for its content.
    let outside = json!({"parent": NAMESPACE, "deletes": [{"name": "namespaces/other/entries/api"}]});
    let outsider = admin.enroll_operator("outsider").await;
    assert_eq!(refusal(&admin, "EntryService.BatchWriteEntries", &outside).await.reason, Reason::InvalidArgument);
    assert_eq!(refusal(&outsider, "EntryService.BatchWriteEntries", &outside).await.reason, Reason::PermissionDenied);
    // The audit record names the denied entry, even if it is the first.
    let denied = "namespaces/default/entries/denied";
    refusal(&outsider, "EntryService.BatchWriteEntries", &json!({"parent": NAMESPACE, "deletes": [{"name": denied}]}))
        .await;
    let search = json!({"principal": "operators/outsider", "outcome": "deny"});
    wait_until("a record that names the denied entry", || async {
        let response = admin.must("AuditService.Search", &search).await;
        response["records"].as_array().into_iter().flatten().any(|record| record["detail"]["denied_resource"] == denied)
    })
    .await;

    let policy = r#"
        @id("algorithm") forbid (principal, action in [Action::"CreateKey", Action::"ImportKey"], resource)
        unless { resource.algorithm == "aes-256-gcm" };
        @id("rotation")
        forbid (principal, action in [Action::"CreateKey", Action::"ImportKey", Action::"UpdateKey"], resource)
        unless { context.settings has rotation_period && context.settings.rotation_period <= duration("90d") };
        @id("ttl")
        forbid (principal,
            action in [Action::"CreateEntry", Action::"UpdateEntry"], resource)
        unless { context.settings has ttl && context.settings.ttl <= duration("30m") };"#;
    apply(&admin, NAMESPACE, policy).await;

    let aes = "ALGORITHM_AES_256_GCM";
    let month = Some("2592000s");
    let year = Some("31536000s");
    let key = |algorithm: &str, period: Option<&str>| {
        json!({
            "parent": NAMESPACE, "keyId": "new", "algorithm": algorithm, "rotationPeriod": period,
        })
    };
    for (request, id) in [
        (key("ALGORITHM_CHACHA20_POLY1305", month), "algorithm"),
        (key(aes, year), "rotation"),
        (key(aes, None), "rotation"),
    ] {
        assert_forbidden(&admin, "KeyService.CreateKey", &request, id).await;
        assert_forbidden(&admin, "KeyService.ImportKey", &json!({"key": request}), id).await;
    }
    let without_material = refusal(&admin, "KeyService.ImportKey", &json!({"key": key(aes, month)})).await;
    assert_eq!(without_material.reason, Reason::InvalidArgument);
    let created = admin.must("KeyService.CreateKey", &key(aes, month)).await;
    for period in [year, None] {
        let update = json!({"name": created["name"], "rotationPeriod": period, "updateMask": "rotationPeriod"});
        assert_forbidden(&admin, "KeyService.UpdateKey", &update, "rotation").await;
    }
    // Policies see the current value of a setting that an update leaves alone.
    let relabel = json!({"name": created["name"], "labels": {"team": "a"}, "updateMask": "labels"});
    admin.must("KeyService.UpdateKey", &relabel).await;

    let calls = |ttl: Option<&str>| {
        let create = |name: &str, ttl: Option<&str>| {
            let mut request = entry_request(name);
            request["entry"]["svidTtl"] = json!(ttl);
            request
        };
        let entry = json!({"name": "namespaces/default/entries/api", "svidTtl": ttl});
        let update = json!({"entry": entry, "updateMask": "svidTtl"});
        let creates = [create("first", Some("600s")), create("second", ttl)];
        [
            ("EntryService.CreateEntry", create("api", ttl)),
            ("EntryService.UpdateEntry", update.clone()),
            ("EntryService.BatchWriteEntries", json!({"parent": NAMESPACE, "creates": creates})),
            ("EntryService.BatchWriteEntries", json!({"parent": NAMESPACE, "updates": [update]})),
        ]
    };
    for (rpc, request) in calls(Some("600s")) {
        admin.must(rpc, &request).await;
    }
    // The default is one hour.
    for (rpc, request) in calls(Some("7200s")).into_iter().chain(calls(None)) {
        assert_forbidden(&admin, rpc, &request, "ttl").await;
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn bad_policies_fail_closed_and_a_break_glass_admin_can_fix_them() {
    let (cluster, admin) = set_up().await;
    let token = admin.with_access_token().await;
    let cards = json!({"name": CARDS});
    token.must("PolicyService.ListPolicies", &json!({"parent": "cluster"})).await;

    // Cedar alone would skip the statement that overflows, and the admin role would allow the call.
    let policy = r#"
        @id("overflow") permit (principal, action == Action::"GetKey", resource)
        when { 9223372036854775807 + 1 > 0 };"#;
    apply(&admin, "cluster", policy).await;
    assert_forbidden(&admin, "KeyService.GetKey", &cards, "overflow").await;

    apply(&admin, "cluster", r#"@id("all") forbid (principal, action, resource);"#).await;
    assert_forbidden(&admin, "KeyService.GetKey", &cards, "all").await;
    assert_forbidden(&admin, "OperatorService.ListOperators", &json!({}), "all").await;
    let fix = [
        ("ApprovalService.SetApprovalRules", json!({"rules": {}})),
        ("PolicyService.ListPolicies", json!({"parent": "cluster"})),
        ("PolicyService.ApplyPolicies", json!({"parent": "cluster", "changes": {"delete": ["test"]}})),
    ];
    for (rpc, request) in &fix {
        assert_forbidden(&token, rpc, request, "all").await;
        admin.must(rpc, request).await;
    }
    token.must("KeyService.GetKey", &cards).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn under_approval_rules_only_delegated_roles_use_keys_and_work_alone() {
    const OTHER: &str = "namespaces/other";
    let (cluster, admin) = set_up().await;
    let alice = admin.enroll_operator("alice").await;
    let tenant = admin.enroll_operator("tenant").await;
    let ci = admin.enroll_operator("ci").await;
    for (name, role, scope) in [
        ("alice", "admin", "cluster"),
        ("alice", "key-admin", NAMESPACE),
        ("alice", "key-user", NAMESPACE),
        ("tenant", "key-admin", "cluster"),
        ("tenant", "policy-admin", NAMESPACE),
        ("ci", "deployer", "cluster"),
        ("ci", "policy-admin", "cluster"),
    ] {
        admin.grant(&format!("operators/{name}"), role, scope).await;
    }
    let policy = r#"@id("admins") forbid (principal in Role::"admin", action, resource == Key::"default/payroll");"#;
    apply(&admin, "cluster", policy).await;
    let update = json!({"namespace": {"name": OTHER, "requireApproval": true}, "updateMask": "requireApproval"});
    admin.must("NamespaceService.UpdateNamespace", &update).await;
    let (ciphertext, _) = admin.ciphertexts(CARDS).await;
    admin.must("ApprovalService.SetApprovalRules", &json!({"rules": {"requiredApprovals": 1}})).await;

    // Using a key needs a role besides `admin`, and a policy that forbids admins still applies.
    let decrypt = json!({"parent": NAMESPACE, "ciphertext": ciphertext});
    let Refusal { reason, message, .. } = refusal(&admin, "CryptoService.Decrypt", &decrypt).await;
    assert!(reason == Reason::PermissionDenied && message.contains("`admin` does not allow Decrypt"), "{message}");
    alice.must("CryptoService.Decrypt", &decrypt).await;
    assert_forbidden(&alice, "CryptoService.Encrypt", &json!({"name": PAYROLL, "plaintext": "aGk="}), "admins").await;

    let key = |parent: &str, id: &str| json!({"parent": parent, "keyId": id});
    let policies = json!({"parent": NAMESPACE, "changes": {"set": {"open": "permit (principal, action, resource);"}}});
    let grant = json!({"binding": {"principal": "operators/ci", "role": "key-user", "scope": NAMESPACE}});
    for (client, rpc, request, needs_approval) in [
        (&admin, "KeyService.CreateKey", key(NAMESPACE, "a"), true),
        (&ci, "KeyService.CreateKey", key(NAMESPACE, "b"), true),
        (&alice, "KeyService.CreateKey", key(NAMESPACE, "c"), false),
        (&tenant, "KeyService.CreateKey", key(NAMESPACE, "d"), false),
        (&tenant, "KeyService.CreateKey", key(OTHER, "e"), true),
        (&admin, "KeyService.DisableKey", json!({"name": FOREIGN}), false),
        (&admin, "KeyService.EnableKey", json!({"name": FOREIGN}), true),
        (&admin, "TokenService.CreateAccessToken", json!({}), true),
        (&tenant, "TokenService.CreateAccessToken", json!({}), false),
        (&ci, "OperatorService.GrantRole", grant.clone(), true),
        (&tenant, "OperatorService.GrantRole", grant, false),
        (&admin, "PolicyService.ApplyPolicies", policies.clone(), true),
        (&tenant, "PolicyService.ApplyPolicies", policies, false),
        (&tenant, "KeyService.DisableKey", json!({"name": CARDS}), false),
        // That policy now permits the tenant everything in its namespace, but destruction cannot be delegated.
        (&tenant, "KeyService.DestroyKey", json!({"name": CARDS, "force": true}), true),
    ] {
        let reason = client.call(rpc, &request).await.err().map(|refusal| refusal.reason);
        assert_eq!(reason, needs_approval.then_some(Reason::ApprovalRequired), "{rpc} {request}");
    }

    // Only an admin can request a token, and the unknown field in this request is not stored.
    let token = json!({"steps": [{"action": "TokenService.CreateAccessToken", "request": "+AcB"}]});
    assert_eq!(refusal(&tenant, "ApprovalService.CreateApproval", &token).await.reason, Reason::InvalidArgument);
    let stored = alice.must("ApprovalService.CreateApproval", &token).await;
    assert_eq!(stored["steps"][0]["request"].as_str().unwrap_or_default(), "", "{stored}");

    // Only admins see a request about a canary.
    refusal(&admin, "DetectionService.CreateCanary", &json!({"key": PAYROLL})).await;
    let list = async |client: &JsonClient| client.must("ApprovalService.ListApprovals", &json!({})).await;
    let listed = list(&alice).await;
    let canary = listed["approvals"].as_array().and_then(|all| all.last()).expect("is listed");
    assert_eq!(canary["action"], "DetectionService.CreateCanary");
    assert!(!list(&ci).await.to_string().contains("Canary"));
    let name = json!({"name": canary["name"]});
    assert_eq!(refusal(&ci, "ApprovalService.GetApproval", &name).await.reason, Reason::NotFound);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn namespace_policy_cannot_reach_outside_its_namespace() {
    let (cluster, admin) = set_up().await;
    let tenant = admin.enroll_operator("tenant").await;
    apply(&admin, NAMESPACE, "permit (principal, action, resource);").await;
    let (ciphertext, _) = tenant.ciphertexts(CARDS).await;

    let grant = |principal: &str, role: &str, scope: &str| {
        let binding = json!({"principal": principal, "role": role, "scope": scope});
        json!({"binding": binding})
    };
    let changes = json!({"set": {"own": "permit (principal, action, resource);"}});
    let quota = json!({"namespace": {"name": NAMESPACE, "maxKeys": 10}, "updateMask": "maxKeys"});
    let re_encrypt = json!({"parent": NAMESPACE, "ciphertext": ciphertext, "destinationName": FOREIGN});
    let hidden = Reason::NotFound;
    let denied = Reason::PermissionDenied;
    for (rpc, request, reason) in [
        ("CryptoService.Encrypt", json!({"name": FOREIGN}), hidden),
        ("CryptoService.ReEncrypt", re_encrypt, hidden),
        ("NamespaceService.UpdateNamespace", quota, hidden),
        ("NamespaceService.DestroyNamespace", json!({"name": NAMESPACE}), hidden),
        ("OperatorService.ListOperators", json!({}), denied),
        ("AuditService.Search", json!({}), denied),
        ("PolicyService.ApplyPolicies", json!({"parent": "cluster", "changes": changes}), denied),
        ("PolicyService.ApplyPolicies", json!({"parent": "namespaces/other", "changes": changes}), denied),
        ("OperatorService.GrantRole", grant("operators/tenant", "auditor", "cluster"), denied),
        ("OperatorService.GrantRole", grant("operators/tenant", "key-user", "namespaces/other"), denied),
        ("OperatorService.GrantRole", grant("agents/edge", "deliverer", NAMESPACE), denied),
    ] {
        assert_eq!(refusal(&tenant, rpc, &request).await.reason, reason, "{rpc} {request}");
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn request_cannot_multiply_the_work_of_a_namespace_policy() {
    let (cluster, admin) = set_up().await;
    let encrypt = "CryptoService.Encrypt";
    let with_id = |bytes: usize| json!({"name": CARDS, "context": {"id": "y".repeat(bytes)}});
    admin.must(encrypt, &with_id(1_025)).await;
    let policy = format!(
        r#"forbid (principal, action == Action::"Encrypt", resource)
        when {{ context.encryption_context.hasTag("id") && context.encryption_context.getTag("id") like "*{}" }};"#,
        "x".repeat(1_000)
    );
    apply(&admin, NAMESPACE, &policy).await;
    let batch = |count: usize| {
        let items: Vec<Value> = (0..count).map(|id| json!({"context": {"id": id.to_string()}})).collect();
        json!({"name": CARDS, "items": items})
    };
    let rpc = "CryptoService.BatchEncrypt";
    admin.must(rpc, &batch(3)).await;
    assert_eq!(refusal(&admin, rpc, &batch(100)).await.reason, Reason::LimitExceeded);
    let outsider = admin.enroll_operator("outsider").await;
    assert_eq!(refusal(&outsider, rpc, &batch(100)).await.reason, Reason::NotFound);

    admin.must(encrypt, &with_id(1_024)).await;
    assert_eq!(refusal(&admin, encrypt, &with_id(1_025)).await.reason, Reason::LimitExceeded);
    assert_eq!(refusal(&outsider, encrypt, &with_id(1_025)).await.reason, Reason::NotFound);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn expiring_grant_and_policy_change_end_a_watch() {
    let (cluster, admin) = set_up().await;
    let watch = json!({"parent": NAMESPACE});
    let watcher = admin.enroll_operator("watcher").await;
    let binding = json!({"principal": "operators/watcher", "role": "auditor", "scope": NAMESPACE});
    let started = Instant::now();
    // On a slow machine, the grant can expire before the stream is open.
    let expiring = loop {
        admin.must("OperatorService.GrantRole", &json!({"binding": binding, "ttl": "2s"})).await;
        match watcher.open("EntryService.WatchEntries", &watch).await {
            Ok(stream) => break stream,
            Err(refusal) => assert!(started.elapsed() < WAIT_TIMEOUT, "{refusal:?}"),
        }
    };
    let mut permanent = admin.open("EntryService.WatchEntries", &watch).await.expect("opens");
    assert!(permanent.next().await.expect("sends a snapshot").is_some());
    assert_eq!(stream_error(expiring).await.reason, Reason::PermissionDenied);

    apply(&admin, NAMESPACE, r#"@id("no") forbid (principal, action == Action::"WatchEntries", resource);"#).await;
    let refusal = stream_error(permanent).await;
    assert!(refusal.message.contains("policies/test#no`"), "{refusal:?}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn required_posture_must_be_reported_by_the_delivering_agent() {
    let (cluster, admin) = set_up().await;
    let agent = admin.enroll_agent("edge", &[NAMESPACE]).await;
    let other_agent = admin.enroll_agent("other", &[]).await;
    let workload = agent.with_x509_svid(&admin.create_entry("api").await).await;
    admin.grant("spiffe://test.chancery/ns/default/api", "key-user", NAMESPACE).await;
    let require = |attribute: &str| {
        format!(
            r#"@id("posture") forbid (principal, action == Action::"Encrypt", resource)
            unless {{ context has posture && context.posture.{attribute} }};"#
        )
    };
    let encrypt = json!({"name": CARDS, "plaintext": "aGk="});
    let report = json!({"posture": {"os": "debian", "diskEncrypted": true}});

    apply(&admin, NAMESPACE, &require("disk_encrypted")).await;
    other_agent.must("MeshService.ReportPosture", &report).await;
    assert_forbidden(&workload, "CryptoService.Encrypt", &encrypt, "posture").await;
    agent.must("MeshService.ReportPosture", &report).await;
    workload.must("CryptoService.Encrypt", &encrypt).await;
    // An operator has no agent, and so no posture.
    assert_forbidden(&admin, "CryptoService.Encrypt", &encrypt, "posture").await;

    apply(&admin, NAMESPACE, &require("secure_boot")).await;
    assert_forbidden(&workload, "CryptoService.Encrypt", &encrypt, "posture").await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn policies_see_the_source_address() {
    let (cluster, admin) = set_up().await;
    let require = |network: &str| {
        format!(
            r#"@id("network") forbid (principal, action == Action::"GetKey", resource)
            unless {{ context has source_ip && context.source_ip.isInRange(ip("{network}")) }};"#
        )
    };
    apply(&admin, NAMESPACE, &require("127.0.0.0/8")).await;
    admin.must("KeyService.GetKey", &json!({"name": CARDS})).await;
    apply(&admin, NAMESPACE, &require("10.0.0.0/8")).await;
    assert_forbidden(&admin, "KeyService.GetKey", &json!({"name": CARDS}), "network").await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn risk_and_posture_changes_end_a_watch() {
    let (cluster, admin) = set_up().await;
    let agent = admin.enroll_agent("edge", &[NAMESPACE]).await;
    let principal = "spiffe://test.chancery/ns/default/api";
    let workload = agent.with_x509_svid(&admin.create_entry("api").await).await;
    admin.grant(principal, "auditor", NAMESPACE).await;
    let policy = r#"
        @id("risk") forbid (principal, action == Action::"WatchEntries", resource) when { context.risk == "high" };
        @id("posture") forbid (principal, action == Action::"WatchEntries", resource)
        when { context has posture && !context.posture.secure_boot };"#;
    apply(&admin, NAMESPACE, policy).await;
    let watch = json!({"parent": NAMESPACE});

    let stream = workload.open("EntryService.WatchEntries", &watch).await.expect("opens");
    admin.must("SignalService.SetRisk", &json!({"principal": principal, "risk": "high"})).await;
    assert!(stream_error(stream).await.message.contains("policies/test#risk`"));

    admin.must("SignalService.SetRisk", &json!({"principal": principal, "risk": "low"})).await;
    let stream = workload.open("EntryService.WatchEntries", &watch).await.expect("opens");
    agent.must("MeshService.ReportPosture", &json!({"posture": {"os": "debian"}})).await;
    assert!(stream_error(stream).await.message.contains("policies/test#posture`"));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn token_does_not_outlive_its_x509_svid() {
    let cluster = Cluster::form(1).await;
    let admin = JsonClient::admin(&cluster);
    let agent = admin.enroll_agent("edge", &[NAMESPACE]).await;
    let workload = agent.with_x509_svid(&admin.create_entry("api").await).await;
    // The SVID is valid for one hour. RFC 3339 times in UTC sort as text.
    let created = workload.must("TokenService.CreateAccessToken", &json!({"ttl": "43200s"})).await;
    let limit = now().after(Millis::from_secs(3_660)).to_rfc3339();
    assert!(text(&created["expireTime"]) < limit.as_str(), "expires at {}", created["expireTime"]);

    let holder = admin.with_bearer(text(&created["token"]));
    for client in [&holder, &workload, &workload] {
        client.must("ClusterService.WhoAmI", &json!({})).await;
    }
    // The change and the connection's first read name the certificate that was issued. The other calls do not.
    let details = async |search: Value, name: &str| -> Vec<Value> {
        let response = admin.must("AuditService.Search", &search).await;
        response["records"].as_array().into_iter().flatten().map(|record| record["detail"][name].clone()).collect()
    };
    let presented = || details(json!({"principal": created["principal"], "outcome": "allow"}), "caller_certificate");
    wait_until("the workload's audit records", || async { presented().await.len() == 4 }).await;
    let issued = details(json!({"action": "SvidService.IssueX509Svid", "outcome": "allow"}), "certificate").await;
    assert_eq!(presented().await.iter().filter(|hash| !hash.is_null()).collect::<Vec<_>>(), [&issued[0]; 2]);

    let revoke = json!({"parent": NAMESPACE, "spiffeId": created["principal"]});
    admin.must("IdentityService.RevokeSvids", &revoke).await;
    assert_eq!(refusal(&holder, "ClusterService.WhoAmI", &json!({})).await.reason, Reason::CredentialRejected);
    cluster.stop_all().await;
}
