//! Tests for batch operations: result order, per-item errors, one audit record per batch, and batch size and key usage
//! limits.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use std::collections::BTreeMap;

use chancery_client::batch::ItemResult;
use chancery_client::{Client, Error};
use crypto::asymmetric::oaep_encrypt;
use prost::Message as _;
use proto::audit::v1 as audit;
use proto::kms::v1 as kms;
use proto::kms::v1::Algorithm;
use proto::rpc::RpcChannel as _;
use transport::checksums::Checksummed as _;
use types::{Reason, Refusal, limits};

use crate::support::keys::{disable, rotate};
use crate::support::{Cluster, WAIT_TIMEOUT, wait_until};

const PARENT: &str = "namespaces/default";

async fn create_key(client: &Client, id: &str, algorithm: Algorithm, usage_limit: u64) -> String {
    let usage_limit = (usage_limit > 0).then_some(kms::UsageLimits { uses: usage_limit, bytes: 0 });
    let parent = PARENT.to_owned();
    let key_id = id.to_owned();
    let algorithm = algorithm.into();
    let request = kms::CreateKeyRequest { parent, key_id, algorithm, usage_limit, ..Default::default() };
    client.keys().create(request).await.expect("creates").name
}

fn tenant(name: &str) -> BTreeMap<String, String> {
    [("tenant".to_owned(), name.to_owned())].into()
}

fn item(plaintext: &str) -> kms::EncryptItem {
    kms::EncryptItem { plaintext: plaintext.into(), context: tenant("acme"), ..Default::default() }
}

async fn encrypt(client: &Client, name: &str, items: Vec<kms::EncryptItem>) -> Result<Vec<kms::EncryptResult>, Error> {
    let batch = kms::BatchEncryptRequest { name: name.into(), items, ..Default::default() };
    client.crypto().batch_encrypt(batch).await.map(|response| response.results)
}

async fn decrypt(client: &Client, name: &str, items: Vec<kms::DecryptItem>) -> Result<Vec<kms::DecryptResult>, Error> {
    let batch = kms::BatchDecryptRequest { name: name.into(), items, ..Default::default() };
    client.crypto().batch_decrypt(batch).await.map(|response| response.results)
}

/// Unwraps the results of a batch, and panics if any item failed.
fn unwrap_all<R: ItemResult>(results: Vec<R>) -> Vec<R::Response> {
    results.into_iter().map(|result| result.into_result().expect("item should succeed")).collect()
}

fn error_reasons<R: ItemResult>(results: Vec<R>) -> Vec<Option<Reason>> {
    results.into_iter().map(|result| result.into_result().err().map(|refusal| refusal.reason)).collect()
}

fn error_reason<T>(response: Result<T, Error>) -> Option<Reason> {
    response.err().and_then(|error| error.reason())
}

/// Waits for at least `count` audit records of `action` on a key or entry, and returns them.
pub(crate) async fn records(client: &Client, key: &str, action: &str, count: usize) -> Vec<audit::Record> {
    let search = audit::SearchRequest { resource: key.into(), page_size: 1_000, ..Default::default() };
    let fetch = || async {
        let records = client.audit().search(search.clone()).await.expect("searches").records;
        records.into_iter().filter(|record| record.action == action).collect::<Vec<_>>()
    };
    wait_until("the audit records", || async { fetch().await.len() >= count }).await;
    fetch().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn batch_items_match_single_calls_and_share_record() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let name = create_key(&client, "orders", Algorithm::Aes256Gcm, 0).await;
    let other = create_key(&client, "b", Algorithm::Aes256Gcm, 0).await;
    let first = unwrap_all(
        encrypt(&client, &name, (0..40).map(|n| item(&format!("row {n}"))).collect()).await.expect("should respond"),
    );
    rotate(&client, &name).await;
    let foreign = unwrap_all(encrypt(&client, &other, vec![item("elsewhere")]).await.expect("should respond"));
    let second = unwrap_all(encrypt(&client, &name, vec![item("row 40")]).await.expect("should respond"));
    assert_eq!((first[39].version, second[0].version), (1, 2));
    let nonces = first.iter().filter_map(|item| item.ciphertext[26..58].strip_prefix(b"KC-XAES1"));
    assert_eq!(nonces.collect::<std::collections::BTreeSet<_>>().len(), 40, "each item should have its own XAES nonce");

    let decrypt_item = |ciphertext: &[u8]| kms::DecryptItem {
        ciphertext: ciphertext.into(),
        context: tenant("acme"),
        ..Default::default()
    };
    let mut items: Vec<_> = first.iter().map(|response| decrypt_item(&response.ciphertext)).collect();
    items.push(decrypt_item(&foreign[0].ciphertext));
    items.push(kms::DecryptItem { context: tenant("other"), ..decrypt_item(&first[0].ciphertext) });
    items.push(decrypt_item(&second[0].ciphertext));
    items.push(kms::DecryptItem { context: tenant(&"x".repeat(70_000)), ..decrypt_item(&first[0].ciphertext) });
    let results = decrypt(&client, &name, items.clone()).await.expect("should respond");
    assert_eq!(results.len(), items.len());
    let mut outcomes: Vec<Result<kms::DecryptResponse, Refusal>> = Vec::new();
    for (n, (result, item)) in results.into_iter().zip(items).enumerate() {
        let result = result.into_result();
        // Skip item 40, whose ciphertext belongs to another key. The batch rejects it, but a single `Decrypt` call
        // would look up that key.
        if n != 40 {
            let parent = PARENT.into();
            let kms::DecryptItem { ciphertext, context, .. } = item;
            let single = kms::DecryptRequest { parent, ciphertext, context, ..Default::default() };
            match (client.crypto().decrypt(single).await, &result) {
                (Ok(single), Ok(result)) => assert_eq!(single, *result),
                (Err(Error::Refused { refusal, .. }), Err(result)) => assert_eq!(refusal, *result),
                other => panic!("item {n}: {other:?}"),
            }
        }
        outcomes.push(result);
    }
    for (n, result) in outcomes.iter().enumerate().filter(|(n, _)| *n <= 39 || *n == 42) {
        let expected = format!("row {}", n.min(40));
        assert_eq!(result.as_ref().map(|response| response.plaintext.clone()), Ok(expected.into_bytes()));
    }
    let context_error = outcomes[41].clone().expect_err("context does not match");
    assert_eq!(
        outcomes[40],
        Err(context_error),
        "the error should not reveal that the ciphertext belongs to another key"
    );

    let record = records(&client, &name, "CryptoService.BatchDecrypt", 1).await;
    let [record] = record.as_slice() else { panic!("{record:?}") };
    let detail = |name: &str| record.detail.get(name).map_or("", String::as_str);
    assert_eq!((record.outcome.as_str(), detail("items"), detail("versions")), ("allow", "44", "1:40 2:1"));
    assert_eq!((detail("outcomes"), detail("reasons")), (".40a2.b", "a:INVALID_CIPHERTEXT b:LIMIT_EXCEEDED"));
    // The batch record contains a truncated form of the context HMAC that a single call records.
    let single = records(&client, &name, "CryptoService.Decrypt", 41).await;
    let full_hmac =
        single.iter().find_map(|record| record.detail.get("context")).expect("record should have a context HMAC");
    assert!(
        detail("contexts").len() == 10 && full_hmac.contains(detail("contexts")),
        "{full_hmac} {:?}",
        record.detail
    );
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn every_key_operation_has_batch_form() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let crypto = client.crypto();
    let messages = [b"one".to_vec(), b"two".to_vec()];
    // RSA operations are queued, while the other algorithms run directly.
    for (id, algorithm) in [("ed25519", Algorithm::Ed25519), ("rsa", Algorithm::RsaPss2048Sha256)] {
        let name = create_key(&client, id, algorithm, 0).await;
        let items = messages.iter().map(|message| kms::SignItem { message: message.clone(), ..Default::default() });
        let batch = kms::BatchSignRequest { name: name.clone(), version: 0, items: items.collect() };
        let signed = unwrap_all(crypto.batch_sign(batch).await.expect("should respond").results);
        let items = signed.iter().map(|signed| kms::VerifyItem {
            version: signed.version,
            message: messages[0].clone(),
            signature: signed.signature.clone(),
            ..Default::default()
        });
        let batch = kms::BatchVerifyRequest { name: name.clone(), items: items.collect() };
        let outcomes = error_reasons(crypto.batch_verify(batch).await.expect("should respond").results);
        assert_eq!(outcomes, [None, Some(Reason::InvalidSignature)], "the second signature is for a different message");
        let details = &records(&client, &name, "CryptoService.BatchSign", 1).await[0].detail;
        assert_eq!((details["versions"].as_str(), details["messages"].len()), ("1:2", 20), "{details:?}");
    }

    let name = create_key(&client, "cookies", Algorithm::HmacSha256, 0).await;
    let items = messages.iter().map(|message| kms::GenerateMacItem { message: message.clone(), ..Default::default() });
    let batch = kms::BatchGenerateMacsRequest { name: name.clone(), version: 1, items: items.collect() };
    let generated = unwrap_all(crypto.batch_generate_macs(batch).await.expect("should respond").results);
    let items = generated.iter().zip(&messages).map(|(generated, message)| kms::VerifyMacItem {
        version: generated.version,
        message: message.clone(),
        mac: generated.mac.clone(),
        ..Default::default()
    });
    let mut items: Vec<_> = items.collect();
    items[1].version = 0;
    let batch = kms::BatchVerifyMacsRequest { name, items };
    let outcomes = error_reasons(crypto.batch_verify_macs(batch).await.expect("should respond").results);
    assert_eq!(outcomes, [None, Some(Reason::InvalidArgument)]);

    let name = create_key(&client, "letters", Algorithm::RsaOaep2048Sha256, 0).await;
    let public = client
        .keys()
        .get_public_key(kms::GetPublicKeyRequest { name: name.clone(), version: 0, ..Default::default() })
        .await;
    let public = public.expect("get public key").der;
    let items = messages.iter().map(|message| kms::AsymmetricDecryptItem {
        version: 1,
        ciphertext: oaep_encrypt(&public, &[], message).expect("encrypts"),
        ..Default::default()
    });
    let batch = kms::BatchAsymmetricDecryptRequest { name, items: items.collect(), ..Default::default() };
    let decrypted = unwrap_all(crypto.batch_asymmetric_decrypt(batch.clone()).await.expect("should respond").results);
    assert!(decrypted.iter().map(|response| &response.plaintext).eq(&messages));
    let recipient = chancery_client::recipient::RecipientKey::generate().expect("generates");
    let batch = kms::BatchAsymmetricDecryptRequest { recipient_public_key: recipient.public_key().to_der(), ..batch };
    let encrypted = unwrap_all(crypto.batch_asymmetric_decrypt(batch).await.expect("should respond").results);
    for (response, message) in encrypted.iter().zip(&messages) {
        assert_eq!(
            recipient.decrypt(&response.ciphertext_for_recipient).expect("decrypts").expose(),
            message.as_slice()
        );
        assert_eq!(response.plaintext_crc32c, None);
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn data_keys_are_generated_and_rewrapped_in_batches() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let old = create_key(&client, "old", Algorithm::Aes256Gcm, 0).await;
    let new = create_key(&client, "new", Algorithm::Chacha20Poly1305, 0).await;
    let items = ["a", "b"].map(|name| kms::DataKeyItem { context: tenant(name), ..Default::default() }).to_vec();
    let batch = kms::BatchGenerateDataKeysRequest { name: old.clone(), items, length_bytes: 16, ..Default::default() };
    let data_keys = unwrap_all(client.crypto().batch_generate_data_keys(batch).await.expect("should respond").results);
    assert!(data_keys[0].plaintext.len() == 16 && data_keys[0].plaintext != data_keys[1].plaintext);

    let rewrap_item = |wrapped: &[u8], from: &str| kms::ReEncryptItem {
        ciphertext: wrapped.into(),
        source_context: tenant(from),
        destination_context: tenant("c"),
        ..Default::default()
    };
    let items = vec![
        rewrap_item(&data_keys[0].ciphertext, "a"),
        rewrap_item(&data_keys[1].ciphertext, "a"),
        rewrap_item(&data_keys[1].ciphertext, "b"),
    ];
    let name = old.clone();
    let destination_name = new.clone();
    let batch = kms::BatchReEncryptRequest { name, destination_name, items, ..Default::default() };
    let results = client.crypto().batch_re_encrypt(batch).await.expect("should respond").results;
    assert_eq!(error_reasons(results.clone()), [None, Some(Reason::InvalidCiphertext), None]);
    let rewrapped = results[2].clone().into_result().expect("item should succeed");
    assert_eq!((rewrapped.source_key.as_str(), rewrapped.source_version), (old.as_str(), 1));
    assert_eq!((rewrapped.key.as_str(), rewrapped.version), (new.as_str(), 1));
    let item = kms::DecryptItem { ciphertext: rewrapped.ciphertext, context: tenant("c"), ..Default::default() };
    let decrypted = unwrap_all(decrypt(&client, &new, vec![item]).await.expect("should respond"));
    assert_eq!(decrypted[0].plaintext, data_keys[1].plaintext);
    let details = &records(&client, &old, "CryptoService.BatchReEncrypt", 1).await[0].detail;
    assert_eq!((details["source_versions"].as_str(), details["to"].as_str()), ("1:2", new.as_str()), "{details:?}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn remaining_quota_goes_to_first_items() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let name = create_key(&client, "cards", Algorithm::Aes256Gcm, 10).await;
    let batch = |count: usize| encrypt(&client, &name, vec![item("x"); count]);
    assert_eq!(unwrap_all(batch(7).await.expect("should respond")).len(), 7);
    // An item that fails for another reason does not count toward the usage limit.
    let mut items = vec![item("x"); 8];
    items[0].plaintext = vec![0; limits::UNARY_PLAINTEXT_BYTES_MAX + 1];
    let too_long = Some(Reason::LimitExceeded);
    let exhausted = Some(Reason::UsageExhausted);
    let mut expected = vec![too_long, None, None, None];
    expected.resize(8, exhausted);
    assert_eq!(error_reasons(encrypt(&client, &name, items).await.expect("should respond")), expected);
    assert_eq!(error_reason(batch(2).await), exhausted, "an exhausted limit should fail the whole call");
    let usage = client.keys().get(kms::GetKeyRequest { name: name.clone() }).await.expect("describes").usage;
    assert_eq!(usage.map(|usage| usage.uses), Some(10));
    let audit_records = &records(&client, &name, "CryptoService.BatchEncrypt", 3).await;
    assert!(
        audit_records.iter().any(|record| record.detail.get("outcomes").is_some_and(|text| text == "a.3b4")),
        "{audit_records:?}"
    );
    rotate(&client, &name).await;
    assert!(unwrap_all(batch(10).await.expect("should respond")).iter().all(|response| response.version == 2));
    cluster.stop_all().await;
}

/// A key can have too little quota left for a whole batch, yet too much to be due for rotation. Batches must use up
/// that remainder, so that the key rotates.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn batches_trigger_rotation_at_usage_limit() {
    let cluster = Cluster::form(3).await;
    let client = cluster.node_client(0).await;
    let limit = Some(kms::UsageLimits { uses: 1_000, bytes: 0 });
    let parent = PARENT.to_owned();
    let key_id = "orders".to_owned();
    let create_request =
        kms::CreateKeyRequest { parent, key_id, rotate_after: limit, usage_limit: limit, ..Default::default() };
    let name = client.keys().create(create_request).await.expect("creates").name;
    let mut version_1_items = 0;
    let started = std::time::Instant::now();
    loop {
        assert!(started.elapsed() < WAIT_TIMEOUT, "key did not rotate after {version_1_items} items under version 1");
        let Ok(results) = encrypt(&client, &name, vec![item("x"); 190]).await else { continue };
        let versions: Vec<_> = results.into_iter().filter_map(|result| result.into_result().ok()).collect();
        version_1_items += versions.iter().filter(|response| response.version == 1).count();
        if versions.iter().any(|response| response.version == 2) {
            break;
        }
    }
    assert!((500..=1_000).contains(&version_1_items), "{version_1_items} items were encrypted under version 1");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn key_errors_fail_batch_version_errors_fail_items() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let name = create_key(&client, "orders", Algorithm::Aes256Gcm, 0).await;
    let mut items = Vec::new();
    for _ in 0..3 {
        let ciphertext =
            unwrap_all(encrypt(&client, &name, vec![item("x")]).await.expect("should respond")).remove(0).ciphertext;
        items.push(kms::DecryptItem { ciphertext, context: tenant("acme"), ..Default::default() });
        rotate(&client, &name).await;
    }
    disable(&client, &name, 2).await;
    let outcomes = error_reasons(decrypt(&client, &name, items.clone()).await.expect("should respond"));
    assert_eq!(outcomes, [None, Some(Reason::KeyDisabled), None]);
    disable(&client, &name, 0).await;
    assert_eq!(error_reason(decrypt(&client, &name, items.clone()).await), Some(Reason::KeyDisabled));
    assert_eq!(error_reason(encrypt(&client, &name, vec![item("x")]).await), Some(Reason::KeyDisabled));
    let signer = create_key(&client, "signer", Algorithm::Ed25519, 0).await;
    assert_eq!(error_reason(decrypt(&client, &signer, items).await), Some(Reason::WrongPurpose));
    let missing_key = format!("{PARENT}/keys/nowhere");
    assert_eq!(error_reason(encrypt(&client, &missing_key, Vec::new()).await), Some(Reason::NotFound));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn batch_limits_are_enforced_exactly() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let name = create_key(&client, "orders", Algorithm::Aes256Gcm, 0).await;
    let max_items = limits::BATCH_ITEMS_MAX;
    assert_eq!(
        unwrap_all(encrypt(&client, &name, vec![item("x"); max_items]).await.expect("should respond")).len(),
        max_items
    );
    for count in [max_items + 1, 10 * max_items] {
        let error = encrypt(&client, &name, vec![item("x"); count]).await.expect_err("too many items");
        assert_eq!(error.reason(), Some(Reason::LimitExceeded));
        assert!(error.to_string().contains("at most 200 items"), "{error}");
    }
    // Use the raw gRPC client, which adds no checksums, to control the exact request size.
    let raw = cluster.channel(0);
    let batch_of_size = |bytes: usize| {
        let items = vec![kms::EncryptItem { plaintext: vec![7; 60_000], ..Default::default() }; 8];
        let mut batch = kms::BatchEncryptRequest { name: name.clone(), items, ..Default::default() };
        // Resizing this item does not change the size of either varint length prefix.
        batch.items.push(kms::EncryptItem { plaintext: vec![7; 40_000], ..Default::default() });
        let padding = bytes - batch.encoded_len();
        batch.items[8].plaintext.resize(40_000 + padding, 7);
        assert_eq!(batch.encoded_len(), bytes);
        batch
    };
    let largest = raw.unary(batch_of_size(limits::BATCH_BYTES_MAX)).await.expect("should respond").into_inner();
    assert_eq!(unwrap_all(largest.results).len(), 9);
    let status = raw.unary(batch_of_size(limits::BATCH_BYTES_MAX + 1)).await.expect_err("batch is too large");
    assert!(status.message().contains("524289 bytes, but the limit is 524288"), "{status:?}");
    let oversized = kms::EncryptItem { plaintext: vec![7; limits::REQUEST_BYTES_MAX], ..Default::default() };
    let status = raw
        .unary(kms::BatchEncryptRequest { name, items: vec![oversized], ..Default::default() })
        .await
        .expect_err("request is too large");
    assert_eq!(status.code(), tonic::Code::OutOfRange, "{status:?}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn checksum_mismatch_is_rejected_before_key_use() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let name = create_key(&client, "cards", Algorithm::Aes256Gcm, 2).await;
    let raw = cluster.channel(0);
    let mut corrupted = item("what it was");
    corrupted.add_checksums();
    corrupted.plaintext = b"what it is".to_vec();
    let single = kms::EncryptRequest {
        name: name.clone(),
        plaintext: corrupted.plaintext.clone(),
        plaintext_crc32c: corrupted.plaintext_crc32c,
        ..Default::default()
    };
    let error = Error::from_status(&raw.unary(single).await.expect_err("damaged"));
    assert_eq!(error.reason(), Some(Reason::ChecksumMismatch));
    assert!(error.to_string().starts_with("`plaintext` does not match its CRC32C"), "{error}");
    let mut good = item("x");
    good.add_checksums();
    let batch = kms::BatchEncryptRequest { name, items: vec![corrupted, good.clone(), good], ..Default::default() };
    let results = raw.unary(batch).await.expect("should respond").into_inner().results;
    assert_eq!(
        error_reasons(results.clone()),
        [Some(Reason::ChecksumMismatch), None, None],
        "the corrupted item should not count toward the usage limit"
    );
    let response = results[1].clone().into_result().expect("item should succeed");
    assert!(response.ciphertext_crc32c.is_some() && response.verify_checksums().is_ok(), "{response:?}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn generate_random_validates_and_audits_length() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let generate = async |parent: &str, length_bytes: u32| {
        let request = kms::GenerateRandomRequest { parent: parent.into(), length_bytes };
        client.crypto().generate_random(request).await.map(|response| response.data)
    };
    for length in [1, 32, 1_024] {
        assert_eq!(generate(PARENT, length).await.expect("generation should succeed").len(), length as usize);
    }
    assert_ne!(
        generate(PARENT, 32).await.expect("generation should succeed"),
        generate(PARENT, 32).await.expect("generation should succeed")
    );
    for length in [0, 1_025] {
        assert_eq!(error_reason(generate(PARENT, length).await), Some(Reason::InvalidArgument));
    }
    assert_eq!(error_reason(generate("namespaces/nowhere", 32).await), Some(Reason::NotFound));
    let records = records(&client, PARENT, "CryptoService.GenerateRandom", 7).await;
    assert!(records.iter().any(|record| record.detail.get("length_bytes").is_some_and(|bytes| bytes == "1024")));
    cluster.stop_all().await;
}
