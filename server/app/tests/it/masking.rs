//! Tests `MaskingService`: pinned versions, the views that policy allows, usage limits and key activity.
#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "a test should panic if its setup fails")]

use serde_json::{Value, json};
use types::Reason;

use crate::support::json_client::JsonClient;
use crate::support::{Cluster, wait_until};

const NAMESPACE: &str = "namespaces/default";
const CARDS: &str = "namespaces/default/keys/cards";
const TOKENS: &str = "namespaces/default/keys/tokens";
const CARD: &str = "4111 1111 1111 1111";

/// Calls a method of `MaskingService`, and returns each result's value or error reason.
async fn results(client: &JsonClient, method: &str, request: Value) -> Vec<String> {
    let response = client.must(&format!("MaskingService.{method}"), &request).await;
    let results = response["results"].as_array().expect("has results").iter();
    let text = |result: &Value| result["error"]["reason"].as_str().or(result["value"].as_str()).map(str::to_owned);
    results.map(|result| text(result).expect("has a value or an error")).collect()
}

async fn reason(client: &JsonClient, method: &str, request: Value) -> Reason {
    client.call(&format!("MaskingService.{method}"), &request).await.expect_err("the call should fail").reason
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn values_are_masked_with_pinned_versions_and_shown_as_policy_allows() {
    let cluster = Cluster::form(1).await;
    let admin = JsonClient::admin(&cluster);
    let masking = json!({"template": "MASKING_TEMPLATE_CARD_NUMBER"});
    for key in [
        json!({"parent": NAMESPACE, "keyId": "cards", "algorithm": "ALGORITHM_FF1_AES_256", "masking": masking}),
        json!({
            "parent": NAMESPACE, "keyId": "tokens", "algorithm": "ALGORITHM_HMAC_SHA_256_TOKEN",
            "usageLimit": {"uses": 2},
        }),
        json!({"parent": NAMESPACE, "keyId": "plain"}),
    ] {
        admin.must("KeyService.CreateKey", &key).await;
    }
    let request =
        |name: &str, version: u32, values: &[&str]| json!({"name": name, "version": version, "values": values});

    // A bad value fails alone, and a rotation does not change the results of a pinned version.
    let first = results(&admin, "Mask", request(CARDS, 1, &[CARD, "4111x"])).await;
    let masked = first[0].as_str();
    assert!(masked != CARD && masked.ends_with(" 1111") && first[1] == "INVALID_ARGUMENT", "{first:?}");
    admin.must("KeyService.RotateKey", &json!({"name": CARDS})).await;
    assert_eq!(results(&admin, "Mask", request(CARDS, 1, &[CARD])).await, [masked]);
    assert_eq!(results(&admin, "Unmask", request(CARDS, 1, &[masked])).await, [CARD]);
    let remask = json!({"name": CARDS, "sourceVersion": 1, "version": 2, "values": [masked]});
    let remasked = results(&admin, "Remask", remask).await;
    assert_eq!(remasked, results(&admin, "Mask", request(CARDS, 2, &[CARD])).await);
    assert_ne!(remasked, [masked]);
    for (method, request, expected) in [
        ("Mask", request(CARDS, 0, &[CARD]), Reason::InvalidArgument),
        ("Mask", request(CARDS, 3, &[CARD]), Reason::NotFound),
        ("Mask", request(CARDS, 1, &[CARD; 1_001]), Reason::LimitExceeded),
        ("Mask", request("namespaces/default/keys/plain", 1, &[CARD]), Reason::WrongPurpose),
        ("Unmask", request(TOKENS, 1, &["a"]), Reason::WrongPurpose),
    ] {
        assert_eq!(reason(&admin, method, request).await, expected, "{method}");
    }

    let tokens = results(&admin, "Mask", request(TOKENS, 1, &["a", "a", "a"])).await;
    assert_eq!((&tokens[0], tokens[2].as_str()), (&tokens[1], "USAGE_EXHAUSTED"));

    // Each grant or policy changes the best view.
    let support = admin.enroll_operator("support").await;
    let best_view = json!({"name": CARDS, "version": 1, "values": [masked], "allowRedaction": true});
    admin.grant("operators/support", "key-user", CARDS).await;
    assert_eq!(reason(&support, "Mask", request(CARDS, 1, &[CARD])).await, Reason::PermissionDenied);
    assert_eq!(reason(&support, "Unmask", best_view.clone()).await, Reason::PermissionDenied);
    admin.grant("operators/support", "partial-unmasker", CARDS).await;
    assert_eq!(reason(&support, "Unmask", request(CARDS, 1, &[masked])).await, Reason::PermissionDenied);
    assert_eq!(results(&support, "Unmask", best_view.clone()).await, ["**** **** **** 1111"]);
    let policy = r#"forbid (principal, action == Action::"UnmaskPartial", resource);"#;
    admin.must("PolicyService.ApplyPolicies", &json!({"parent": NAMESPACE, "changes": {"set": {"p": policy}}})).await;
    let redacted = support.must("MaskingService.Unmask", &best_view).await;
    assert_eq!(redacted["view"], "UNMASK_VIEW_REDACTED");
    assert_eq!(redacted["results"][0]["value"], "[redacted]");
    assert_eq!(results(&admin, "Unmask", best_view).await, [CARD]);

    let search = json!({"principal": "operators/support", "action": "MaskingService.Unmask", "outcome": "allow"});
    wait_until("the audit records of both views", || async {
        let response = admin.must("AuditService.Search", &search).await;
        assert!(!response.to_string().contains(masked));
        ["partial", "redacted"].into_iter().all(|view| {
            let mut details = response["records"].as_array().into_iter().flatten().map(|record| &record["detail"]);
            details.any(|detail| detail["view"] == view && detail["policy"] == "roles/partial-unmasker")
        })
    })
    .await;

    // The redacted view does not use the key. Versions are listed newest first.
    wait_until("the key activity", || async {
        let response = admin.must("KeyService.ListKeyVersions", &json!({"parent": CARDS})).await;
        let new = &response["versions"][0]["activity"];
        let old = &response["versions"][1]["activity"];
        [&old["protectCount"], &old["processCount"], &old["rewrapCount"], &new["protectCount"]].map(Value::as_str)
            == ["2", "3", "1", "2"].map(Some)
    })
    .await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn sketch_of_masked_values_depends_on_the_key() {
    let cluster = Cluster::form(1).await;
    let admin = JsonClient::admin(&cluster);
    let masking = json!({"template": "MASKING_TEMPLATE_CARD_NUMBER"});
    for id in ["cards", "other"] {
        let key = json!({"parent": NAMESPACE, "keyId": id, "algorithm": "ALGORITHM_FF1_AES_256", "masking": masking});
        admin.must("KeyService.CreateKey", &key).await;
    }
    let cards = [CARD, "5555 5555 5555 4444", "4012 8888 8888 1881", "5105 1051 0510 5100"];
    let masked = results(&admin, "Mask", json!({"name": CARDS, "version": 1, "values": cards})).await;
    for name in [CARDS, "namespaces/default/keys/other", CARDS] {
        results(&admin, "Unmask", json!({"name": name, "version": 1, "values": masked})).await;
    }
    let sketches = || async {
        let response = admin.must("AuditService.Search", &json!({"action": "MaskingService.Unmask"})).await;
        let records = response["records"].as_array().into_iter().flatten();
        records.map(|record| record["detail"]["sketch"].as_str().expect("has a sketch").to_owned()).collect::<Vec<_>>()
    };
    wait_until("the three audit records", || async { sketches().await.len() == 3 }).await;
    let sketches = sketches().await;
    assert!(sketches[0] == sketches[2] && sketches[0] != sketches[1], "{sketches:?}");
    cluster.stop_all().await;
}
