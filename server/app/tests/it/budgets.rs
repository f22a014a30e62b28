//! Tests of plaintext budgets: every action that returns plaintext is charged, and the count holds across nodes.
#![expect(clippy::indexing_slicing, reason = "a test should panic if its setup fails")]

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_client::Client;
use crypto::asymmetric::oaep_encrypt;
use proto::kms::v1 as kms;
use serde_json::{Value, json};
use types::budget::Disclosure;
use types::{Action, Reason};

use crate::support::json_client::{JsonClient, text};
use crate::support::keys::{create_request, decrypt_request, encrypt};
use crate::support::{Cluster, wait_until};

const NAMESPACE: &str = "namespaces/default";
const ORDERS: &str = "namespaces/default/keys/orders";

fn hourly(items: u64) -> Value {
    json!({"items": items, "period": "3600s"})
}

async fn create_key(admin: &JsonClient, id: &str, algorithm: &str, budget: Value) -> String {
    let request = json!({"parent": NAMESPACE, "keyId": id, "algorithm": algorithm, "budget": budget});
    text(&admin.must("KeyService.CreateKey", &request).await["name"]).to_owned()
}

async fn grant(admin: &JsonClient, operator: &str, role: &str, budget: Value) {
    let binding =
        json!({"principal": format!("operators/{operator}"), "role": role, "scope": NAMESPACE, "budget": budget});
    admin.must("OperatorService.GrantRole", &json!({"binding": binding})).await;
}

async fn refusal(client: &JsonClient, rpc: &str, request: &Value) -> Option<Reason> {
    client.call(rpc, request).await.err().map(|refusal| refusal.reason)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn every_action_that_returns_plaintext_is_charged_for_each_item() {
    let cluster = Cluster::form(1).await;
    let admin = JsonClient::admin(&cluster);
    create_key(&admin, "orders", "ALGORITHM_AES_256_GCM", hourly(2)).await;
    let other = create_key(&admin, "other", "ALGORITHM_AES_256_GCM", Value::Null).await;
    let letters = create_key(&admin, "letters", "ALGORITHM_RSA_OAEP_2048_SHA_256", hourly(2)).await;
    let cards = create_key(&admin, "cards", "ALGORITHM_AES_256_SIV", hourly(2)).await;
    let (single, stream) = admin.ciphertexts(ORDERS).await;
    let public = admin.must("KeyService.GetPublicKey", &json!({"name": letters})).await;
    let letter = oaep_encrypt(&STANDARD.decode(text(&public["der"])).expect("base64"), &[], b"hi").expect("encrypts");
    let letter = json!({"version": 1, "ciphertext": STANDARD.encode(letter)});
    admin.must("KeyService.RotateKey", &json!({"name": cards})).await;
    let newer = admin.must("MaskingService.Mask", &json!({"name": cards, "version": 2, "values": ["12345678"]})).await;
    let to_older = json!({"name": cards, "sourceVersion": 2, "version": 1, "values": [newer["results"][0]["value"]]});
    let request = json!({"parent": NAMESPACE, "keyId": "copy", "exportable": true, "budget": hourly(2)});
    let exportable = admin.must("KeyService.CreateKey", &request).await;
    let to_exportable =
        json!({"parent": NAMESPACE, "ciphertext": admin.ciphertexts(text(&exportable["name"])).await.0});
    admin.must("KeyService.RotateKey", &json!({"name": exportable["name"]})).await;
    let masked = admin.must("MaskingService.Mask", &json!({"name": cards, "version": 1, "values": ["12345678"]})).await;
    let masked = &masked["results"][0]["value"];
    let request = json!({"parent": NAMESPACE, "items": [{"subjectId": "ann", "plaintext": "aGk="}]});
    let of_ann = admin.must("SubjectService.EncryptForSubject", &request).await;
    let of_ann = json!({"subjectId": "ann", "ciphertext": of_ann["results"][0]["ciphertext"]});
    let item = json!({"ciphertext": single});
    let moved = json!({"ciphertext": single, "destinationContext": {"a": "b"}});

    let signer = create_key(&admin, "signer", "ALGORITHM_ED25519", hourly(2)).await;
    let tagger = create_key(&admin, "tagger", "ALGORITHM_HMAC_SHA_256", hourly(2)).await;
    let message = json!({"message": "aGk="});

    // The action, a role that allows it, a request, and how many of those fit in a budget of two items.
    let cases = [
        (Action::Decrypt, "key-user", json!({"parent": NAMESPACE, "ciphertext": single}), 2),
        (Action::BatchDecrypt, "key-user", json!({"name": ORDERS, "items": [item, item]}), 1),
        (Action::DecryptStream, "key-user", json!({"start": {"parent": NAMESPACE}, "ciphertext": stream}), 2),
        (
            Action::AsymmetricDecrypt,
            "key-user",
            json!({"name": letters, "version": 1, "ciphertext": letter["ciphertext"]}),
            2,
        ),
        (Action::BatchAsymmetricDecrypt, "key-user", json!({"name": letters, "items": [letter, letter]}), 1),
        (
            Action::ReEncrypt,
            "key-user",
            json!({"parent": NAMESPACE, "ciphertext": single, "destinationName": other}),
            2,
        ),
        (Action::BatchReEncrypt, "key-user", json!({"name": ORDERS, "items": [moved, item, moved]}), 1),
        (Action::ReEncrypt, "key-user", to_exportable, 2),
        (
            Action::ReEncrypt,
            "key-user",
            json!({"parent": NAMESPACE, "ciphertext": single, "destinationAdditionalAuthenticatedData": "YQ=="}),
            2,
        ),
        (Action::Mask, "masker", json!({"name": cards, "version": 1, "values": ["12345678", "12345679"]}), 1),
        (Action::Sign, "key-signer", json!({"name": signer, "message": "aGk="}), 2),
        (Action::BatchSign, "key-signer", json!({"name": signer, "items": [message, message]}), 1),
        (Action::GenerateMac, "key-signer", json!({"name": tagger, "message": "aGk="}), 2),
        (Action::BatchGenerateMacs, "key-signer", json!({"name": tagger, "items": [message, message]}), 1),
        (Action::Remask, "unmasker", to_older, 2),
        (Action::Unmask, "unmasker", json!({"name": cards, "version": 1, "values": [masked, masked]}), 1),
        (
            Action::UnmaskPartial,
            "partial-unmasker",
            json!({"name": cards, "version": 1, "values": [masked], "allowRedaction": true}),
            2,
        ),
        (Action::DecryptForSubject, "subject-user", json!({"parent": NAMESPACE, "items": [of_ann, of_ann]}), 1),
    ];
    // These work only through the KMIP port, whose test charges each of them.
    let kmip = [Action::ExportKmipObject, Action::EncryptWithKmipObject, Action::DecryptWithKmipObject];
    for action in Action::ALL.iter().filter(|action| Disclosure::of_action(**action).is_some()) {
        assert!(kmip.contains(action) || cases.iter().any(|case| case.0 == *action), "add a case for `{action:?}`");
    }
    for (number, (action, role, request, calls)) in cases.into_iter().enumerate() {
        let name = format!("{}-{number}", action.name().to_lowercase());
        let rpc = action.as_str().trim_end_matches("Partial");
        let caller = admin.enroll_operator(&name).await;
        // Data subjects have no key that could have a budget, and a key's budget does not apply to a masker.
        grant(&admin, &name, role, if matches!(role, "subject-user" | "masker") { hourly(2) } else { Value::Null })
            .await;
        for _ in 0..calls {
            let response = caller.must(rpc, &request).await;
            assert!(!response.to_string().contains("\"error\""), "{name}: {response}");
        }
        assert_eq!(refusal(&caller, rpc, &request).await, Some(Reason::BudgetExhausted), "{name}");
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn call_under_too_many_budgets_is_refused() {
    let cluster = Cluster::form(1).await;
    let admin = JsonClient::admin(&cluster);
    let labels = Value::from_iter((0..9).map(|n| (format!("l{n}"), "x")));
    admin.must("KeyService.CreateKey", &json!({"parent": NAMESPACE, "keyId": "orders", "labels": labels})).await;
    let decrypt = json!({"parent": NAMESPACE, "ciphertext": admin.ciphertexts(ORDERS).await.0});
    let app = admin.enroll_operator("app").await;
    for n in 0..9 {
        let scope = format!("{NAMESPACE}/labels/l{n}=x");
        let binding = json!({"principal": "operators/app", "role": "key-user", "scope": scope, "budget": hourly(100)});
        admin.must("OperatorService.GrantRole", &json!({"binding": binding})).await;
        assert_eq!(refusal(&app, "CryptoService.Decrypt", &decrypt).await, (n == 8).then_some(Reason::LimitExceeded));
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn only_plaintext_that_is_returned_is_charged() {
    let cluster = Cluster::form(1).await;
    let admin = JsonClient::admin(&cluster);
    create_key(&admin, "orders", "ALGORITHM_AES_256_GCM", hourly(100)).await;
    let (ciphertext, _) = admin.ciphertexts(ORDERS).await;
    let app = admin.enroll_operator("app").await;
    grant(&admin, "app", "key-user", hourly(3)).await;
    grant(&admin, "app", "key-decrypter", Value::Null).await;
    let good = json!({"ciphertext": ciphertext});
    let bad = json!({"ciphertext": ciphertext, "context": {"a": "b"}});
    let decrypt = json!({"parent": NAMESPACE, "ciphertext": ciphertext});
    let forged = json!({"parent": NAMESPACE, "ciphertext": ciphertext, "context": {"a": "b"}});
    let batch = async |items: &[&Value]| {
        refusal(&app, "CryptoService.BatchDecrypt", &json!({"name": ORDERS, "items": items})).await
    };

    for _ in 0..4 {
        assert_eq!(refusal(&app, "CryptoService.Decrypt", &forged).await, Some(Reason::InvalidCiphertext));
    }
    assert_eq!(batch(&[&good; 4]).await, Some(Reason::BudgetExhausted));
    assert_eq!(batch(&[&bad, &good, &bad]).await, None);
    assert_eq!(batch(&[&good; 2]).await, None);
    // A new token is the same caller.
    let token = app.with_access_token().await;
    let refused = token.http("POST", "/v1/namespaces/default:decrypt", Some(&decrypt)).await.expect_err("is used up");
    assert_eq!(refused.reason, Reason::BudgetExhausted);
    assert!(
        ["3/1h", "renews at 2", "left: 0", "role grant --budget"].iter().all(|part| refused.message.contains(part)),
        "{refused}"
    );
    app.must("CryptoService.ReEncrypt", &decrypt).await;
    app.must("CryptoService.GenerateDataKey", &json!({"name": ORDERS})).await;
    assert!(cluster.metrics(0).await.contains("chancery_budget_refused_total{source=\"grant\"} 2\n"));
    let search = json!({"principal": "operators/app", "action": "CryptoService.Decrypt"});
    wait_until("the audit record of the refusal", || async {
        let response = admin.must("AuditService.Search", &search).await;
        let mut details = response["records"].as_array().into_iter().flatten().map(|record| &record["detail"]);
        details.any(|detail| detail["budget"] == "3/1h" && detail["budget_source"] == "grant")
    })
    .await;

    grant(&admin, "app", "key-user", hourly(4)).await;
    assert_eq!([batch(&[&good; 2]).await, batch(&[&good]).await], [Some(Reason::BudgetExhausted), None]);
    grant(&admin, "app", "key-user", json!({})).await;
    assert_eq!(batch(&[&good; 10]).await, None);

    // All callers draw on a shared budget. One that may only use the key does not see the others' counts.
    let update = json!({"name": ORDERS, "sharedBudget": hourly(5), "updateMask": "sharedBudget"});
    admin.must("KeyService.UpdateKey", &update).await;
    // A call that one budget refuses leases nothing from the others, where other nodes could no longer use it.
    let small = admin.enroll_operator("small").await;
    grant(&admin, "small", "key-user", hourly(1)).await;
    let five = json!({"name": ORDERS, "items": vec![&good; 5]});
    assert_eq!(refusal(&small, "CryptoService.BatchDecrypt", &five).await, Some(Reason::BudgetExhausted));
    let usage = admin.must("SecurityService.GetBudgetUsage", &json!({"name": ORDERS})).await;
    assert_eq!(usage["counts"].as_array().map(Vec::len), Some(1), "only the first caller has a count: {usage}");
    admin.must("CryptoService.Decrypt", &decrypt).await;
    assert_eq!([batch(&[&good; 5]).await, batch(&[&good; 3]).await], [Some(Reason::BudgetExhausted), None]);
    let left = async |client: &JsonClient| {
        let usage = client.must("SecurityService.GetBudgetUsage", &json!({"name": ORDERS})).await;
        let counts = usage["counts"].as_array().into_iter().flatten();
        counts.map(|count| text(&count["remainingItems"]).to_owned()).collect::<Vec<_>>()
    };
    assert_eq!((left(&admin).await.join(" "), left(&app).await.join(" ")), ("1 83 99".to_owned(), "1 83".to_owned()));
    wait_until("the finding about the budgets", || async {
        admin.must("FindingService.ListFindings", &json!({})).await.to_string().contains("rules/budget")
    })
    .await;
    cluster.stop_all().await;
}

/// Decrypts until the budget is used up or `calls` have succeeded, and returns how many did.
async fn take(client: Client, ciphertext: Vec<u8>, calls: u64) -> u64 {
    for taken in 0..calls {
        if let Err(error) = client.crypto().decrypt(decrypt_request(&ciphertext)).await {
            assert_eq!(error.reason(), Some(Reason::BudgetExhausted), "{error}");
            return taken;
        }
    }
    calls
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn budget_holds_across_nodes_and_a_restart_of_the_leader() {
    let mut cluster = Cluster::form(3).await;
    let client = cluster.client().await;
    let budget = Some(kms::Budget { items: 120, period: Some(prost_types::Duration { seconds: 3_600, nanos: 0 }) });
    client.keys().create(kms::CreateKeyRequest { budget, ..create_request("orders") }).await.expect("creates");
    let ciphertext = encrypt(&client, ORDERS).await.expect("encrypts").ciphertext;
    let take_on_all_nodes = async |cluster: &Cluster, calls| {
        let nodes = cluster.node_clients().await;
        let callers = nodes.iter().cycle().take(9).map(|node| take(node.clone(), ciphertext.clone(), calls));
        futures::future::join_all(callers).await.into_iter().sum::<u64>()
    };
    assert_eq!(take_on_all_nodes(&cluster, 4).await, 36);
    let leader = cluster.leader().await;
    cluster.stop(leader).await;
    cluster.start(leader).await;
    cluster.wait_caught_up(leader).await;
    // A block has at most 120 / (8 · 3) items. The restart loses one, and so can a lease during the election.
    let taken = 36 + take_on_all_nodes(&cluster, 200).await;
    assert!((90..=120).contains(&taken), "{taken}");

    // Each node in turn gets the items of a batch that has failed on another, and the budget still holds.
    let nodes = cluster.node_clients().await;
    let name = format!("{NAMESPACE}/keys/shared");
    let request = kms::CreateKeyRequest { shared_budget: budget, ..create_request("shared") };
    nodes[0].keys().create(request).await.expect("creates");
    let good = encrypt(&nodes[0], &name).await.expect("encrypts").ciphertext;
    let is_admitted = async |node: &Client, ciphertext: &[u8]| {
        let items = vec![kms::DecryptItem { ciphertext: ciphertext.into(), ..Default::default() }; 100];
        let request = kms::BatchDecryptRequest { name: name.clone(), items, ..Default::default() };
        node.crypto().batch_decrypt(request).await.is_ok()
    };
    for (node, ciphertext) in nodes.iter().zip([&ciphertext, &ciphertext, &good]) {
        wait_until("a batch that fits in the budget", || is_admitted(node, ciphertext)).await;
    }
    let rest = futures::future::join_all(nodes.iter().map(|node| take(node.clone(), good.clone(), 200))).await;
    assert!((10..=20).contains(&rest.iter().sum::<u64>()), "{rest:?}");
    cluster.stop_all().await;
}
