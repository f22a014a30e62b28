//! Tests for searching the audit log by encryption context. The log never reveals a context, but a caller who knows one
//! can find its uses.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use std::collections::BTreeMap;

use chancery_client::{Client, Error};
use proto::audit::v1 as audit;
use proto::cluster::v1 as wire;
use proto::kms::v1 as kms;
use proto::rpc::RpcChannel as _;
use types::Reason;

use crate::key_aliases::enroll_operator;
use crate::root_key_rotation::{rotate_root_key, wait_for_active_epoch};
use crate::support::Cluster;
use crate::support::keys::create_key;

const PARENT: &str = "namespaces/default";
const KEY: &str = "namespaces/default/keys/orders";

type Context = BTreeMap<String, String>;

fn context<const N: usize>(pairs: [(&str, &str); N]) -> Context {
    pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
}

async fn encrypt(client: &Client, context: &Context) -> Vec<u8> {
    let name = KEY.to_owned();
    let plaintext = b"an order".to_vec();
    let context = context.clone();
    let request = kms::EncryptRequest { name, plaintext, context, ..Default::default() };
    client.crypto().encrypt(request).await.expect("encrypts").ciphertext
}

/// Returns the audited actions that used `context`, oldest first.
async fn actions_with_context(client: &Client, context: &Context) -> Result<Vec<String>, Error> {
    let search = audit::SearchRequest { context: context.clone(), page_size: 100, ..Default::default() };
    let records = client.audit().search(search).await?.records;
    Ok(records.into_iter().rev().map(|record| record.action).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn search_matches_whole_context_across_root_key_rotation() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    create_key(&client, "orders").await;
    let acme = context([("tenant", "acme"), ("table", "orders")]);
    let other = context([("tenant", "other")]);
    let ciphertext = encrypt(&client, &acme).await;
    encrypt(&client, &other).await;
    rotate_root_key(&client).await;
    wait_for_active_epoch(&client, 2).await;

    let item = |context: &Context| kms::EncryptItem {
        plaintext: b"an order".to_vec(),
        context: context.clone(),
        ..Default::default()
    };
    let batch =
        kms::BatchEncryptRequest { name: KEY.into(), items: vec![item(&other), item(&acme)], ..Default::default() };
    client.crypto().batch_encrypt(batch).await.expect("should respond");
    let start = kms::EncryptStreamStart { name: KEY.into(), context: acme.clone(), ..Default::default() };
    let first = kms::EncryptStreamRequest { start: Some(start), ..Default::default() };
    let raw = cluster.channel(0);
    let mut stream =
        raw.streaming(tokio_stream::iter([first])).await.expect("encrypt_stream should succeed").into_inner();
    while stream.message().await.expect("stream should continue").is_some() {}
    // Re-encrypting from one context to another counts as a use of both.
    let rewrap = kms::ReEncryptRequest {
        parent: PARENT.into(),
        ciphertext,
        source_context: acme.clone(),
        destination_context: other.clone(),
        ..Default::default()
    };
    client.crypto().re_encrypt(rewrap).await.expect("re-encrypt");

    let actions = async |context: &Context| actions_with_context(&client, context).await.expect("searches").join(" ");
    assert_eq!(
        actions(&acme).await,
        "CryptoService.Encrypt CryptoService.BatchEncrypt CryptoService.EncryptStream CryptoService.ReEncrypt"
    );
    assert_eq!(actions(&other).await, "CryptoService.Encrypt CryptoService.BatchEncrypt CryptoService.ReEncrypt");
    assert_eq!(actions(&context([("tenant", "acme")])).await, "", "a partial context should not match");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn context_search_requires_encrypt_permission() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    create_key(&client, "orders").await;
    let acme = context([("tenant", "acme")]);
    encrypt(&client, &acme).await;
    let auditor = enroll_operator(&cluster, "eve", Some(("auditor", "cluster"))).await;
    let everything = actions_with_context(&auditor, &Context::new()).await.expect("searches");
    assert!(everything.contains(&"CryptoService.Encrypt".to_owned()), "{everything:?}");
    for guess in [&acme, &context([("tenant", "unknown")])] {
        let error = actions_with_context(&auditor, guess)
            .await
            .expect_err("the search would reveal whether the context was used");
        assert_eq!(error.reason(), Some(Reason::PermissionDenied));
    }
    let principal = "operators/eve".to_owned();
    let role = "key-encrypter".to_owned();
    let scope = PARENT.to_owned();
    let binding = Some(wire::Binding { principal, role, scope, ..Default::default() });
    client.operators().grant_role(wire::GrantRoleRequest { binding, ..Default::default() }).await.expect("grants");
    assert_eq!(actions_with_context(&auditor, &acme).await.expect("searches"), ["CryptoService.Encrypt"]);
    cluster.stop_all().await;
}
