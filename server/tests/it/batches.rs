//! Many items in one call: in order, each with an answer of its own, one record, and what happens at the bounds of batch and key.
#![expect(clippy::expect_used, reason = "a test that cannot be set up has failed")]

use std::collections::BTreeMap;
use std::time::Duration;

use chancery_client::batch::ItemResult;
use chancery_client::checksums::Checksummed as _;
use chancery_client::{Client, Error};
use crypto::asymmetric::oaep_encrypt;
use prost::Message as _;
use proto::audit::v1 as audit;
use proto::kms::v1 as kms;
use proto::kms::v1::Algorithm;
use proto::kms::v1::crypto_service_client::CryptoServiceClient;
use types::{Reason, Refusal, limits};

use crate::support::{Cluster, until};

const PARENT: &str = "namespaces/default";
const SOON: Duration = Duration::from_secs(60);

async fn create(client: &Client, id: &str, algorithm: Algorithm, ceiling: u64) -> String {
    let ceiling = (ceiling > 0).then_some(kms::UsageLimits { uses: ceiling, bytes: 0 });
    let (parent, key_id, algorithm) = (PARENT.to_owned(), id.to_owned(), algorithm.into());
    let request = kms::CreateKeyRequest { parent, key_id, algorithm, ceiling, ..Default::default() };
    client.keys().create(request).await.expect("creates").name
}

async fn rotate(client: &Client, name: &str) {
    client.keys().rotate(kms::RotateKeyRequest { name: name.into(), ..Default::default() }).await.expect("rotates");
}

async fn disable(client: &Client, name: &str, version: u32) {
    let disable = kms::DisableKeyRequest { name: name.into(), version, ..Default::default() };
    client.keys().disable(disable).await.expect("disables");
}

fn tenant(name: &str) -> BTreeMap<String, String> {
    [("tenant".to_owned(), name.to_owned())].into()
}

fn item(plaintext: &str) -> kms::EncryptItem {
    kms::EncryptItem { plaintext: plaintext.into(), context: tenant("acme"), ..Default::default() }
}

async fn encrypt(client: &Client, name: &str, items: Vec<kms::EncryptItem>) -> Result<Vec<kms::EncryptResult>, Error> {
    let batch = kms::BatchEncryptRequest { name: name.into(), items };
    client.crypto().batch_encrypt(batch).await.map(|answer| answer.results)
}

async fn decrypt(client: &Client, name: &str, items: Vec<kms::DecryptItem>) -> Result<Vec<kms::DecryptResult>, Error> {
    let batch = kms::BatchDecryptRequest { name: name.into(), items };
    client.crypto().batch_decrypt(batch).await.map(|answer| answer.results)
}

/// The answers of a batch, none of whose items was refused.
fn all<R: ItemResult>(results: Vec<R>) -> Vec<R::Answer> {
    results.into_iter().map(|result| result.into_result().expect("was carried out")).collect()
}

fn reasons<R: ItemResult>(results: Vec<R>) -> Vec<Option<Reason>> {
    results.into_iter().map(|result| result.into_result().err().map(|refusal| refusal.reason)).collect()
}

fn refused<T>(answer: Result<T, Error>) -> Option<Reason> {
    answer.err().and_then(|error| error.reason())
}

/// The records of one action about a key or entry, as soon as there are that many.
pub(crate) async fn records(client: &Client, key: &str, action: &str, count: usize) -> Vec<audit::Record> {
    let search = audit::SearchRequest { resource: key.into(), page_size: 1_000, ..Default::default() };
    let found = || async {
        let records = client.audit().search(search.clone()).await.expect("searches").records;
        records.into_iter().filter(|record| record.action == action).collect::<Vec<_>>()
    };
    until("the records", SOON, || async { found().await.len() >= count }).await;
    found().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn each_item_is_answered_in_its_place_as_a_call_of_its_own_and_all_have_one_record() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let (name, other) =
        (create(&client, "orders", Algorithm::Aes256Gcm, 0).await, create(&client, "b", Algorithm::Aes256Gcm, 0).await);
    let first =
        all(encrypt(&client, &name, (0..40).map(|n| item(&format!("row {n}"))).collect()).await.expect("answers"));
    rotate(&client, &name).await;
    let foreign = all(encrypt(&client, &other, vec![item("elsewhere")]).await.expect("answers"));
    let second = all(encrypt(&client, &name, vec![item("row 40")]).await.expect("answers"));
    assert_eq!((first[39].version, second[0].version), (1, 2));

    let open = |ciphertext: &[u8]| kms::DecryptItem {
        ciphertext: ciphertext.into(),
        context: tenant("acme"),
        ..Default::default()
    };
    let mut items: Vec<_> = first.iter().map(|answer| open(&answer.ciphertext)).collect();
    items.push(open(&foreign[0].ciphertext));
    items.push(kms::DecryptItem { context: tenant("other"), ..open(&first[0].ciphertext) });
    items.push(open(&second[0].ciphertext));
    items.push(kms::DecryptItem { context: tenant(&"x".repeat(2_000)), ..open(&first[0].ciphertext) });
    let results = decrypt(&client, &name, items.clone()).await.expect("answers");
    assert_eq!(results.len(), items.len());
    let mut told: Vec<Result<kms::DecryptResponse, Refusal>> = Vec::new();
    for (n, (result, item)) in results.into_iter().zip(items).enumerate() {
        let result = result.into_result();
        // Item 40 is of another key, which a call of its own would have found.
        if n != 40 {
            let (parent, kms::DecryptItem { ciphertext, context, .. }) = (PARENT.into(), item);
            let alone = kms::DecryptRequest { parent, ciphertext, context, ..Default::default() };
            match (client.crypto().decrypt(alone).await, &result) {
                (Ok(alone), Ok(result)) => assert_eq!(alone, *result),
                (Err(Error::Refused { refusal, .. }), Err(result)) => assert_eq!(refusal, *result),
                other => panic!("item {n}: {other:?}"),
            }
        }
        told.push(result);
    }
    for (n, result) in told.iter().enumerate().filter(|(n, _)| *n <= 39 || *n == 42) {
        let expected = format!("row {}", n.min(40));
        assert_eq!(result.as_ref().map(|answer| answer.plaintext.clone()), Ok(expected.into_bytes()));
    }
    let unverified = told[41].clone().expect_err("another context");
    assert_eq!(told[40], Err(unverified), "whose it is, it does not tell");

    let record = records(&client, &name, "CryptoService.BatchDecrypt", 1).await;
    let [record] = record.as_slice() else { panic!("{record:?}") };
    let fact = |name: &str| record.detail.get(name).map_or("", String::as_str);
    assert_eq!((record.outcome.as_str(), fact("items"), fact("versions")), ("allow", "44", "1:40 2:1"));
    assert_eq!((fact("outcomes"), fact("reasons")), (".40a2.b", "a:INVALID_CIPHERTEXT b:LIMIT_EXCEEDED"));
    // Whoever knows how a context looks in the record of a call of its own finds it here.
    let alone = records(&client, &name, "CryptoService.Decrypt", 41).await;
    let whole = alone.iter().find_map(|record| record.detail.get("context")).expect("a stand-in");
    assert!(fact("contexts").len() == 10 && whole.contains(fact("contexts")), "{whole} {:?}", record.detail);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn every_use_of_a_key_has_its_batch() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let crypto = client.crypto();
    let messages = [b"one".to_vec(), b"two".to_vec()];
    // RSA takes turns, the others do not.
    for (id, algorithm) in [("ed25519", Algorithm::Ed25519), ("rsa", Algorithm::RsaPss2048Sha256)] {
        let name = create(&client, id, algorithm, 0).await;
        let items = messages.iter().map(|message| kms::SignItem { message: message.clone(), ..Default::default() });
        let batch = kms::BatchSignRequest { name: name.clone(), version: 0, items: items.collect() };
        let signed = all(crypto.batch_sign(batch).await.expect("answers").results);
        let items = signed.iter().map(|signed| kms::VerifyItem {
            version: signed.version,
            message: messages[0].clone(),
            signature: signed.signature.clone(),
            ..Default::default()
        });
        let batch = kms::BatchVerifyRequest { name: name.clone(), items: items.collect() };
        let checked = reasons(crypto.batch_verify(batch).await.expect("answers").results);
        assert_eq!(checked, [None, Some(Reason::InvalidSignature)], "the second is of the other message");
        let facts = &records(&client, &name, "CryptoService.BatchSign", 1).await[0].detail;
        assert_eq!((facts["versions"].as_str(), facts["messages"].len()), ("1:2", 20), "{facts:?}");
    }

    let name = create(&client, "cookies", Algorithm::HmacSha256, 0).await;
    let items = messages.iter().map(|message| kms::GenerateMacItem { message: message.clone(), ..Default::default() });
    let batch = kms::BatchGenerateMacsRequest { name: name.clone(), version: 1, items: items.collect() };
    let made = all(crypto.batch_generate_macs(batch).await.expect("answers").results);
    let items = made.iter().zip(&messages).map(|(made, message)| kms::VerifyMacItem {
        version: made.version,
        message: message.clone(),
        mac: made.mac.clone(),
        ..Default::default()
    });
    let mut items: Vec<_> = items.collect();
    items[1].version = 0;
    let batch = kms::BatchVerifyMacsRequest { name, items };
    let checked = reasons(crypto.batch_verify_macs(batch).await.expect("answers").results);
    assert_eq!(checked, [None, Some(Reason::InvalidArgument)]);

    let name = create(&client, "letters", Algorithm::RsaOaep2048Sha256, 0).await;
    let public = client.keys().public_key(kms::GetPublicKeyRequest { name: name.clone(), version: 0 }).await;
    let public = public.expect("has one").der;
    let items = messages.iter().map(|message| kms::AsymmetricDecryptItem {
        version: 1,
        ciphertext: oaep_encrypt(&public, &[], message).expect("encrypts"),
        ..Default::default()
    });
    let batch = kms::BatchAsymmetricDecryptRequest { name, items: items.collect() };
    let opened = all(crypto.batch_asymmetric_decrypt(batch).await.expect("answers").results);
    assert!(opened.iter().map(|answer| &answer.plaintext).eq(&messages));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn data_keys_are_drawn_and_brought_along_in_batches() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let (old, new) = (
        create(&client, "old", Algorithm::Aes256Gcm, 0).await,
        create(&client, "new", Algorithm::Chacha20Poly1305, 0).await,
    );
    let items = ["a", "b"].map(|name| kms::DataKeyItem { context: tenant(name), ..Default::default() }).to_vec();
    let batch =
        kms::BatchGenerateDataKeysRequest { name: old.clone(), items, length_bytes: 16, without_plaintext: false };
    let drawn = all(client.crypto().batch_generate_data_keys(batch).await.expect("answers").results);
    assert!(drawn[0].plaintext.len() == 16 && drawn[0].plaintext != drawn[1].plaintext);

    let again = |wrapped: &[u8], from: &str| kms::ReEncryptItem {
        ciphertext: wrapped.into(),
        source_context: tenant(from),
        destination_context: tenant("c"),
        ..Default::default()
    };
    let items = vec![again(&drawn[0].wrapped, "a"), again(&drawn[1].wrapped, "a"), again(&drawn[1].wrapped, "b")];
    let (name, destination_name) = (old.clone(), new.clone());
    let batch = kms::BatchReEncryptRequest { name, destination_name, items };
    let results = client.crypto().batch_re_encrypt(batch).await.expect("answers").results;
    assert_eq!(reasons(results.clone()), [None, Some(Reason::InvalidCiphertext), None]);
    let moved = results[2].clone().into_result().expect("was carried out");
    assert_eq!((moved.source_key.as_str(), moved.source_version), (old.as_str(), 1));
    assert_eq!((moved.key.as_str(), moved.version), (new.as_str(), 1));
    let item = kms::DecryptItem { ciphertext: moved.ciphertext, context: tenant("c"), ..Default::default() };
    let opened = all(decrypt(&client, &new, vec![item]).await.expect("answers"));
    assert_eq!(opened[0].plaintext, drawn[1].plaintext);
    let facts = &records(&client, &old, "CryptoService.BatchReEncrypt", 1).await[0].detail;
    assert_eq!((facts["source_versions"].as_str(), facts["to"].as_str()), ("1:2", new.as_str()), "{facts:?}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn what_the_ceiling_leaves_goes_to_the_first_items() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let name = create(&client, "cards", Algorithm::Aes256Gcm, 10).await;
    let batch = |count: usize| encrypt(&client, &name, vec![item("x"); count]);
    assert_eq!(all(batch(7).await.expect("answers")).len(), 7);
    // What is refused anyway is not counted.
    let mut items = vec![item("x"); 8];
    items[0].plaintext = vec![0; limits::UNARY_PLAINTEXT_BYTES_MAX + 1];
    let (too_long, exhausted) = (Some(Reason::LimitExceeded), Some(Reason::UsageExhausted));
    let mut expected = vec![too_long, None, None, None];
    expected.resize(8, exhausted);
    assert_eq!(reasons(encrypt(&client, &name, items).await.expect("answers")), expected);
    assert_eq!(refused(batch(2).await), exhausted, "nothing is left for anybody");
    let usage = client.keys().get(kms::GetKeyRequest { name: name.clone() }).await.expect("describes").usage;
    assert_eq!(usage.map(|usage| usage.uses), Some(10));
    let facts = &records(&client, &name, "CryptoService.BatchEncrypt", 3).await;
    assert!(facts.iter().any(|record| record.detail.get("outcomes").is_some_and(|text| text == "a.3b4")), "{facts:?}");
    rotate(&client, &name).await;
    assert!(all(batch(10).await.expect("answers")).iter().all(|answer| answer.version == 2));
    cluster.stop_all().await;
}

/// A batch that wants more than is left must not stand before a key that is not due yet, because of what is left.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn batches_bring_a_key_over_its_ceiling_into_the_next_version() {
    let cluster = Cluster::form(3).await;
    let client = cluster.client().await;
    let limit = Some(kms::UsageLimits { uses: 1_000, bytes: 0 });
    let (parent, key_id) = (PARENT.to_owned(), "orders".to_owned());
    let create = kms::CreateKeyRequest { parent, key_id, rotate_after: limit, ceiling: limit, ..Default::default() };
    let name = client.keys().create(create).await.expect("creates").name;
    let (mut first, started) = (0, std::time::Instant::now());
    loop {
        assert!(started.elapsed() < SOON, "{first} items by version 1, and no next one");
        let Ok(results) = encrypt(&client, &name, vec![item("x"); 190]).await else { continue };
        let versions: Vec<_> = results.into_iter().filter_map(|result| result.into_result().ok()).collect();
        first += versions.iter().filter(|answer| answer.version == 1).count();
        if versions.iter().any(|answer| answer.version == 2) {
            break;
        }
    }
    assert!((500..=1_000).contains(&first), "{first} items by version 1");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn what_concerns_the_key_refuses_the_call_and_what_concerns_a_version_its_items() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let name = create(&client, "orders", Algorithm::Aes256Gcm, 0).await;
    let mut items = Vec::new();
    for _ in 0..3 {
        let ciphertext = all(encrypt(&client, &name, vec![item("x")]).await.expect("answers")).remove(0).ciphertext;
        items.push(kms::DecryptItem { ciphertext, context: tenant("acme"), ..Default::default() });
        rotate(&client, &name).await;
    }
    disable(&client, &name, 2).await;
    let told = reasons(decrypt(&client, &name, items.clone()).await.expect("answers"));
    assert_eq!(told, [None, Some(Reason::KeyDisabled), None]);
    disable(&client, &name, 0).await;
    assert_eq!(refused(decrypt(&client, &name, items.clone()).await), Some(Reason::KeyDisabled));
    assert_eq!(refused(encrypt(&client, &name, vec![item("x")]).await), Some(Reason::KeyDisabled));
    let signer = create(&client, "signer", Algorithm::Ed25519, 0).await;
    assert_eq!(refused(decrypt(&client, &signer, items).await), Some(Reason::WrongPurpose));
    let nowhere = format!("{PARENT}/keys/nowhere");
    assert_eq!(refused(encrypt(&client, &nowhere, Vec::new()).await), Some(Reason::NotFound));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_batch_ends_exactly_at_its_bounds() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let name = create(&client, "orders", Algorithm::Aes256Gcm, 0).await;
    let most = limits::BATCH_ITEMS_MAX;
    assert_eq!(all(encrypt(&client, &name, vec![item("x"); most]).await.expect("answers")).len(), most);
    for more in [most + 1, 10 * most] {
        let error = encrypt(&client, &name, vec![item("x"); more]).await.expect_err("too many");
        assert_eq!(error.reason(), Some(Reason::LimitExceeded));
        assert!(error.to_string().contains("at most 200 items"), "{error}");
    }
    // Without the checksums that the client adds, so that each byte counts.
    let mut raw = CryptoServiceClient::new(cluster.channel(0));
    let of_bytes = |bytes: usize| {
        let items = vec![kms::EncryptItem { plaintext: vec![7; 60_000], ..Default::default() }; 8];
        let mut batch = kms::BatchEncryptRequest { name: name.clone(), items };
        // Neither length is written with another number of bytes by that.
        batch.items.push(kms::EncryptItem { plaintext: vec![7; 40_000], ..Default::default() });
        let lacking = bytes - batch.encoded_len();
        batch.items[8].plaintext.resize(40_000 + lacking, 7);
        assert_eq!(batch.encoded_len(), bytes);
        batch
    };
    let largest = raw.batch_encrypt(of_bytes(limits::BATCH_BYTES_MAX)).await.expect("answers").into_inner();
    assert_eq!(all(largest.results).len(), 9);
    let status = raw.batch_encrypt(of_bytes(limits::BATCH_BYTES_MAX + 1)).await.expect_err("too large");
    assert!(status.message().contains("has 524289 bytes and may have 524288"), "{status:?}");
    let unread = kms::EncryptItem { plaintext: vec![7; limits::REQUEST_BYTES_MAX], ..Default::default() };
    let status =
        raw.batch_encrypt(kms::BatchEncryptRequest { name, items: vec![unread] }).await.expect_err("too large");
    assert_eq!(status.code(), tonic::Code::OutOfRange, "{status:?}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn damaged_data_is_refused_before_it_is_used() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let name = create(&client, "cards", Algorithm::Aes256Gcm, 2).await;
    let mut raw = CryptoServiceClient::new(cluster.channel(0));
    let mut damaged = item("what it was");
    damaged.sum();
    damaged.plaintext = b"what it is".to_vec();
    let alone = kms::EncryptRequest {
        name: name.clone(),
        plaintext: damaged.plaintext.clone(),
        plaintext_crc32c: damaged.plaintext_crc32c,
        ..Default::default()
    };
    let error = Error::from_status(&raw.encrypt(alone).await.expect_err("damaged"));
    assert_eq!(error.reason(), Some(Reason::DataDamaged));
    assert!(error.to_string().starts_with("`plaintext` does not match its CRC32C"), "{error}");
    let mut good = item("x");
    good.sum();
    let batch = kms::BatchEncryptRequest { name, items: vec![damaged, good.clone(), good] };
    let results = raw.batch_encrypt(batch).await.expect("answers").into_inner().results;
    assert_eq!(reasons(results.clone()), [Some(Reason::DataDamaged), None, None], "nothing was counted for it");
    let answer = results[1].clone().into_result().expect("was carried out");
    assert!(answer.ciphertext_crc32c.is_some() && answer.check_sums().is_ok(), "{answer:?}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn random_bytes_are_drawn_and_their_length_is_recorded() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let draw = async |parent: &str, length_bytes: u32| {
        let request = kms::GenerateRandomRequest { parent: parent.into(), length_bytes };
        client.crypto().generate_random(request).await.map(|answer| answer.data)
    };
    for length in [1, 32, 1_024] {
        assert_eq!(draw(PARENT, length).await.expect("draws").len(), length as usize);
    }
    assert_ne!(draw(PARENT, 32).await.expect("draws"), draw(PARENT, 32).await.expect("draws"));
    for length in [0, 1_025] {
        assert_eq!(refused(draw(PARENT, length).await), Some(Reason::InvalidArgument));
    }
    assert_eq!(refused(draw("namespaces/nowhere", 32).await), Some(Reason::NotFound));
    let records = records(&client, PARENT, "CryptoService.GenerateRandom", 7).await;
    assert!(records.iter().any(|record| record.detail.get("length_bytes").is_some_and(|bytes| bytes == "1024")));
    cluster.stop_all().await;
}
