//! Tests for key usage limits: a limit shared by three nodes, rotation by usage count, and what an isolated node may
//! still do.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use chancery_client::{Client, Error};
use proto::kms::v1 as kms;
use types::Reason;

use crate::support::keys::{encrypt, get_key};
use crate::support::{Cluster, WAIT_TIMEOUT, reason, wait_until};

fn limits(uses: u64) -> Option<kms::UsageLimits> {
    Some(kms::UsageLimits { uses, bytes: 0 })
}

async fn create_key(client: &Client, create: kms::CreateKeyRequest) -> String {
    let create = kms::CreateKeyRequest { parent: "namespaces/default".into(), ..create };
    client.keys().create(create).await.expect("creates").name
}

async fn decrypt(client: &Client, ciphertext: &[u8]) -> Result<(), Error> {
    let parent = "namespaces/default".to_owned();
    let ciphertext = ciphertext.to_vec();
    client.crypto().decrypt(kms::DecryptRequest { parent, ciphertext, ..Default::default() }).await.map(drop)
}

async fn set_limit(client: &Client, name: &str, path: &str, limit: u64) -> Result<kms::Key, Error> {
    let update_mask = Some(prost_types::FieldMask { paths: vec![path.to_owned()] });
    let rotate_after = limits(limit);
    let usage_limit = limits(limit);
    let name = name.to_owned();
    client
        .keys()
        .update(kms::UpdateKeyRequest { name, update_mask, rotate_after, usage_limit, ..Default::default() })
        .await
}

/// Encrypts with a key until a call fails. Returns the number of successful calls and the error reason.
async fn exhaust(client: Client, name: String) -> (u64, Option<Reason>) {
    let mut used = 0;
    loop {
        match encrypt(&client, &name).await {
            Ok(_) => used += 1,
            Err(error) => return (used, error.reason()),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn nodes_share_usage_limit_until_rotation() {
    let cluster = Cluster::form_with_stable_leader(3).await;
    let client = cluster.node_client(0).await;
    let clients = cluster.node_clients().await;
    let name = create_key(
        &client,
        kms::CreateKeyRequest { key_id: "cards".into(), usage_limit: limits(600), ..Default::default() },
    )
    .await;
    let ciphertext = encrypt(&client, &name).await.expect("encrypts").ciphertext;
    let described = get_key(&client, &name).await;
    assert_eq!((described.usage_limit, described.rotation_forecast), (limits(600), None));
    assert!(described.usage.is_some_and(|usage| usage.uses == 25 && usage.bytes == 0), "600 / (8 · 3)");

    let workers: Vec<_> = clients.iter().map(|node| tokio::spawn(exhaust(node.clone(), name.clone()))).collect();
    let mut used = 1;
    for worker in workers {
        let (uses, refusal_reason) = worker.await.expect("should finish");
        used += uses;
        assert_eq!(refusal_reason, Some(Reason::UsageExhausted));
    }
    assert!((480..=600).contains(&used), "expected 480 to 600 uses, got {used}");
    assert_eq!(
        get_key(&client, &name).await.usage.map(|usage| usage.uses),
        Some(600),
        "the whole quota should be allocated"
    );
    let metrics = cluster.metrics(0).await;
    assert!(metrics.contains("chancery_keys_near_usage_limit{level=\"exhausted\"} 1"), "{metrics}");
    assert!(
        metrics.contains("chancery_usage_refused_total 1\n"),
        "each refused call should be counted once: {metrics}"
    );
    // Decryption still works on every node.
    for node in &clients {
        decrypt(node, &ciphertext).await.expect("decryption should not be limited");
        assert_eq!(reason(encrypt(node, &name).await), Err(Some(Reason::UsageExhausted)));
    }
    // A node that has not applied the rotation yet still finds the new version.
    client.keys().rotate(kms::RotateKeyRequest { name: name.clone(), ..Default::default() }).await.expect("rotates");
    for node in &clients {
        assert_eq!(encrypt(node, &name).await.expect("encrypts").version, 2);
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn key_rotates_by_usage_count_and_records_cause() {
    let cluster = Cluster::form_with_stable_leader(3).await;
    let client = cluster.client().await;
    let clients = cluster.node_clients().await;
    let request = kms::CreateKeyRequest { key_id: "orders".into(), rotate_after: limits(1_000), ..Default::default() };
    let name = create_key(&client, request).await;
    let idle = get_key(&client, &name).await.rotation_forecast.expect("key should have a rotation forecast");
    assert_eq!(
        (idle.time, idle.cause()),
        (None, kms::RotationCause::Count),
        "an unused key should have no forecast time"
    );
    let first = encrypt(&client, &name).await.expect("encrypts").ciphertext;
    let early = get_key(&client, &name).await.rotation_forecast.expect("key should have a rotation forecast");
    assert!(
        early.time.is_none() && early.blocked_reason.is_empty(),
        "it should be too early for a forecast: {early:?}"
    );
    let encrypt_until_rotated = |node: Client, name: String| async move {
        while encrypt(&node, &name).await.expect("encryption should not be interrupted").version == 1 {}
    };
    let workers: Vec<_> =
        clients.iter().map(|node| tokio::spawn(encrypt_until_rotated(node.clone(), name.clone()))).collect();
    for worker in workers {
        worker.await.expect("worker should reach the next version");
    }
    decrypt(&client, &first).await.expect("previous version should decrypt");
    let versions = kms::ListKeyVersionsRequest { parent: name.clone(), ..Default::default() };
    let versions = client.keys().list_versions(versions).await.expect("lists").versions;
    let history: Vec<_> = versions.iter().map(|row| (row.version, row.cause())).collect();
    assert_eq!(history, [(2, kms::RotationCause::Count), (1, kms::RotationCause::Created)]);
    assert!(versions[1].usage.is_some_and(|usage| usage.uses >= 1_000), "{versions:?}");
    wait_until("the leader of that time to count the rotation", || async {
        let metrics = futures::future::join_all((0..3).map(|node| cluster.metrics(node))).await;
        metrics.concat().contains("chancery_rotations_total{cause=\"COUNT\"} 1")
    })
    .await;

    // A disabled key does not rotate, and the forecast gives the reason.
    client.keys().disable(kms::DisableKeyRequest { name: name.clone(), ..Default::default() }).await.expect("disables");
    let blocker =
        get_key(&client, &name).await.rotation_forecast.expect("key should have a rotation forecast").blocked_reason;
    assert!(blocker.contains("disabled"), "{blocker}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn lowered_limit_applies_on_every_node_once_acknowledged() {
    let cluster = Cluster::form(3).await;
    let client = cluster.client().await;
    let clients = cluster.node_clients().await;
    let name = create_key(&client, kms::CreateKeyRequest { key_id: "cards".into(), ..Default::default() }).await;
    encrypt(&client, &name).await.expect("encrypt without a usage limit");
    set_limit(&client, &name, "usage_limit.uses", 10_000).await.expect("sets");
    for node in &clients {
        encrypt(node, &name).await.expect("each node should get a block of several hundred uses");
    }
    set_limit(&client, &name, "usage_limit.uses", 100).await.expect("lowers");
    for node in &clients {
        assert_eq!(reason(encrypt(node, &name).await), Err(Some(Reason::UsageExhausted)));
    }
    // Raise the limit, use the key on other nodes, then lower the limit to its original value. Quota that was granted
    // under the original limit must not become valid again.
    set_limit(&client, &name, "usage_limit.uses", 20_000).await.expect("raises");
    encrypt(&clients[2], &name).await.expect("node should get a block of several hundred uses");
    set_limit(&client, &name, "usage_limit.uses", 40_000).await.expect("raises");
    for node in &clients[..2] {
        encrypt(node, &name).await.expect("encrypt within the usage limit");
    }
    set_limit(&client, &name, "usage_limit.uses", 20_000).await.expect("lowers");
    let before = get_key(&client, &name).await.usage.expect("counted").uses;
    encrypt(&clients[2], &name).await.expect("encrypt within the usage limit");
    assert!(
        get_key(&client, &name).await.usage.expect("counted").uses > before,
        "node should have requested a new block"
    );
    set_limit(&client, &name, "usage_limit.uses", 0).await.expect("remove usage limit");
    encrypt(&client, &name).await.expect("encrypt without a usage limit");
    // `rotate_after` can be changed independently of the usage limit, and invalid values are rejected.
    assert_eq!(reason(set_limit(&client, &name, "rotate_after.uses", 999).await), Err(Some(Reason::InvalidArgument)));
    assert_eq!(reason(set_limit(&client, &name, "rotate_after.years", 1).await), Err(Some(Reason::InvalidArgument)));
    let after = set_limit(&client, &name, "rotate_after.uses", 5_000).await.expect("sets");
    assert_eq!((after.rotate_after, after.usage_limit), (limits(5_000), None));
    cluster.stop_all().await;
}

/// Signing and MAC generation count toward the limit. Verification and calls with the wrong key purpose do not.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn only_protecting_operations_count_toward_limit() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let limited = |id: &str, algorithm: kms::Algorithm| kms::CreateKeyRequest {
        key_id: id.into(),
        algorithm: algorithm.into(),
        usage_limit: limits(3),
        ..Default::default()
    };
    let crypto = client.crypto();
    let signing_key = create_key(&client, limited("signer", kms::Algorithm::EcdsaP256Sha256)).await;
    let mac_key = create_key(&client, limited("maker", kms::Algorithm::HmacSha256)).await;
    let encryption_key = create_key(&client, limited("sealer", kms::Algorithm::Aes256Gcm)).await;
    let sign = || kms::SignRequest { name: signing_key.clone(), message: b"m".to_vec(), ..Default::default() };
    let mac = || kms::GenerateMacRequest { name: mac_key.clone(), message: b"m".to_vec(), ..Default::default() };
    // Calls with the wrong key purpose are refused and not counted.
    for _ in 0..3 {
        let wrong_purpose =
            kms::SignRequest { name: encryption_key.clone(), message: b"m".to_vec(), ..Default::default() };
        assert_eq!(reason(crypto.sign(wrong_purpose).await), Err(Some(Reason::WrongPurpose)));
    }
    let first = crypto.sign(sign()).await.expect("signs");
    for version in [0, 1] {
        crypto.sign(kms::SignRequest { version, ..sign() }).await.expect("signs");
    }
    assert_eq!(reason(crypto.sign(sign()).await), Err(Some(Reason::UsageExhausted)));
    for _ in 0..5 {
        let name = signing_key.clone();
        let signature = first.signature.clone();
        let verify = kms::VerifyRequest { name, version: 1, message: b"m".to_vec(), signature, ..Default::default() };
        crypto.verify(verify).await.expect("verify should succeed");
    }
    for _ in 0..3 {
        crypto.generate_mac(mac()).await.expect("generate_mac should succeed");
    }
    assert_eq!(reason(crypto.generate_mac(mac()).await), Err(Some(Reason::UsageExhausted)));
    // Data key generation, encryption and re-encryption count as one use each.
    let data_key = kms::GenerateDataKeyRequest { name: encryption_key.clone(), ..Default::default() };
    let wrapped = crypto.generate_data_key(data_key.clone()).await.expect("generation should succeed").ciphertext;
    encrypt(&client, &encryption_key).await.expect("encrypts");
    let re_encrypt = || kms::ReEncryptRequest {
        parent: "namespaces/default".into(),
        ciphertext: wrapped.clone(),
        ..Default::default()
    };
    crypto.re_encrypt(re_encrypt()).await.expect("re-encrypt");
    assert_eq!(reason(crypto.re_encrypt(re_encrypt()).await), Err(Some(Reason::UsageExhausted)));
    assert_eq!(reason(crypto.generate_data_key(data_key).await), Err(Some(Reason::UsageExhausted)));
    decrypt(&client, &wrapped).await.expect("decrypts");
    cluster.stop_all().await;
}

/// Checks each row of the table in docs/spec/usage.md §1, and that refused calls are not counted.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn byte_limit_counts_input_bytes() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let crypto = client.crypto();
    let limited = |id: &str, algorithm: kms::Algorithm| kms::CreateKeyRequest {
        key_id: id.into(),
        algorithm: algorithm.into(),
        usage_limit: Some(kms::UsageLimits { uses: 0, bytes: 100_000 }),
        ..Default::default()
    };
    let signing_key = create_key(&client, limited("signer", kms::Algorithm::EcdsaP256Sha256)).await;
    let mac_key = create_key(&client, limited("maker", kms::Algorithm::HmacSha256)).await;
    let encryption_key = create_key(&client, limited("sealer", kms::Algorithm::Aes256Gcm)).await;
    // Nodes get quota in blocks of an eighth of what remains, so the cluster's count is not the exact usage. The test
    // instead measures how much still fits under the limit.
    let consume = async |name: &str, bytes: usize| {
        let message = vec![7; bytes];
        let name = name.to_owned();
        let plaintext = message.clone();
        match name.rsplit('/').next() {
            Some("signer") => crypto.sign(kms::SignRequest { name, message, ..Default::default() }).await.map(drop),
            Some("maker") => {
                crypto.generate_mac(kms::GenerateMacRequest { name, message, ..Default::default() }).await.map(drop)
            }
            _ => crypto.encrypt(kms::EncryptRequest { name, plaintext, ..Default::default() }).await.map(drop),
        }
    };
    for name in [&signing_key, &mac_key, &encryption_key] {
        // Input that is too long for one call is refused and not counted.
        for _ in 0..3 {
            assert_eq!(reason(consume(name, 65_537).await), Err(Some(Reason::LimitExceeded)));
        }
        assert_eq!(get_key(&client, name).await.usage, None, "no quota should be allocated");
        consume(name, 65_536).await.expect("fits");
        assert_eq!(reason(consume(name, 65_536).await), Err(Some(Reason::UsageExhausted)), "100,000 together");
        consume(name, 30_000).await.expect("a smaller message should still fit");
        assert_eq!(reason(consume(name, 30_000).await), Err(Some(Reason::UsageExhausted)));
        consume(name, 0).await.expect("an empty message should always fit");
        let usage = get_key(&client, name).await.usage.expect("counted");
        assert!(usage.uses == 0 && (95_536..=100_000).contains(&usage.bytes), "{usage:?}");
    }
    let digest = kms::SignRequest { name: signing_key, digest: Some(vec![1; 31]), ..Default::default() };
    assert_eq!(reason(crypto.sign(digest).await), Err(Some(Reason::InvalidArgument)));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow"]
async fn isolated_node_uses_only_its_allocated_quota() {
    // The isolated node's lease must outlast the test.
    let mut cluster = Cluster::form_with_lease(3, 2 * WAIT_TIMEOUT).await;
    let client = cluster.client().await;
    let name = create_key(
        &client,
        kms::CreateKeyRequest { key_id: "cards".into(), usage_limit: limits(2_400), ..Default::default() },
    )
    .await;
    let isolated = cluster.short_deadline_node_client(2).await;
    let ciphertext = encrypt(&isolated, &name).await.expect("encrypts").ciphertext;
    cluster.kill(0).await;
    cluster.kill(1).await;
    let (used, refusal_reason) = exhaust(isolated.clone(), name.clone()).await;
    assert!((20..=200).contains(&used), "expected one or two blocks of 100 uses, got {used}");
    assert_eq!(refusal_reason, Some(Reason::NoQuorum));
    decrypt(&isolated, &ciphertext).await.expect("decryption should work while the lease is valid");
    cluster.start_after_kill(0).await;
    wait_until("a quorum", async || encrypt(&isolated, &name).await.is_ok()).await;
    cluster.stop_all().await;
}
