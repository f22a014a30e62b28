//! Tests for key updates, which are atomic and change only the fields in the mask, and for deletion protection.

use std::collections::BTreeMap;

use proto::kms::v1 as kms;
use types::Reason;

use crate::support::keys::{create_request, get_key};
use crate::support::{Cluster, clear_waiting_period, reason};

const PARENT: &str = "namespaces/default";
const KEY: &str = "namespaces/default/keys/orders";

fn labels(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn update_request(paths: &[&str]) -> kms::UpdateKeyRequest {
    let update_mask = Some(prost_types::FieldMask { paths: paths.iter().map(|path| (*path).to_owned()).collect() });
    kms::UpdateKeyRequest { name: KEY.into(), update_mask, ..Default::default() }
}

fn days(days: i64) -> Option<prost_types::Duration> {
    Some(prost_types::Duration { seconds: days * 86_400, nanos: 0 })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn update_changes_only_masked_fields() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let create = kms::CreateKeyRequest {
        parent: PARENT.into(),
        key_id: "orders".into(),
        rotation_period: days(90),
        labels: labels(&[("team", "pay"), ("env", "prod")]),
        ..Default::default()
    };
    let invalid_label = kms::CreateKeyRequest { labels: labels(&[("team", "a,b")]), ..create.clone() };
    assert_eq!(reason(client.keys().create(invalid_label).await), Err(Some(Reason::InvalidArgument)));
    let created = client.keys().create(create.clone()).await.expect("creates");
    assert_eq!((&created.labels, created.deletion_protection), (&create.labels, false));

    let relabel = kms::UpdateKeyRequest { labels: labels(&[("team", "risk")]), ..update_request(&["labels"]) };
    let relabeled = client.keys().update(relabel).await.expect("changes");
    assert_eq!((relabeled.labels, relabeled.rotation_period), (labels(&[("team", "risk")]), days(90)));
    let protect = kms::UpdateKeyRequest { deletion_protection: true, ..update_request(&["deletion_protection"]) };
    client.keys().update(protect).await.expect("changes");
    let shorter_period = kms::UpdateKeyRequest { rotation_period: days(30), ..update_request(&["rotation_period"]) };
    client.keys().update(shorter_period).await.expect("changes");
    let key = get_key(&client, KEY).await;
    assert_eq!((&key.labels, key.deletion_protection), (&labels(&[("team", "risk")]), true));
    assert_eq!(key.rotation_period, days(30));

    for (paths, expected_text) in
        [(&[][..], "update_mask` is missing"), (&["labels", "algorithm"], "cannot include `algorithm`")]
    {
        let error = client.keys().update(update_request(paths)).await.expect_err("update mask is invalid");
        assert_eq!(error.reason(), Some(Reason::InvalidArgument));
        assert!(error.to_string().contains(expected_text), "{error}");
    }
    let partly_invalid =
        kms::UpdateKeyRequest { rotation_period: days(9_999), ..update_request(&["labels", "rotation_period"]) };
    assert_eq!(reason(client.keys().update(partly_invalid).await), Err(Some(Reason::InvalidArgument)));
    assert_eq!(get_key(&client, KEY).await, key, "a failed update should change nothing");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn deletion_protection_blocks_destroy() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let create = kms::CreateKeyRequest { deletion_protection: true, ..create_request("orders") };
    client.keys().create(create).await.expect("creates");
    client.keys().rotate(kms::RotateKeyRequest { name: KEY.into(), ..Default::default() }).await.expect("rotates");
    client.keys().disable(kms::DisableKeyRequest { name: KEY.into(), ..Default::default() }).await.expect("disables");
    let destroy = |version| kms::DestroyKeyRequest { name: KEY.into(), version, ..Default::default() };
    for version in [0, 1] {
        let error = client.keys().destroy(destroy(version)).await.expect_err("protected");
        assert_eq!(error.reason(), Some(Reason::PreconditionFailed));
        assert!(error.to_string().contains("deletion protection"), "{error}");
    }
    client.keys().update(update_request(&["deletion_protection"])).await.expect("remove deletion protection");
    clear_waiting_period(&client, KEY).await;
    client.keys().destroy(destroy(0)).await.expect("destroys");
    cluster.stop_all().await;
}
