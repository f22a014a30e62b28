//! Tests for per-version usage counts. Uses on all nodes are counted exactly once, even if a node is killed, and the
//! counts determine whether a version may be destroyed.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use chancery_client::Client;
use proto::kms::v1 as kms;
use types::Reason;

use crate::support::keys::{create_key_with, create_request, disable};
use crate::support::{Cluster, wait_until};

const PARENT: &str = "namespaces/default";

async fn encrypt(client: &Client, name: &str) -> kms::DecryptRequest {
    let encrypt = kms::EncryptRequest { name: name.to_owned(), plaintext: b"x".to_vec(), ..Default::default() };
    let ciphertext = client.crypto().encrypt(encrypt).await.expect("encrypts").ciphertext;
    kms::DecryptRequest { parent: PARENT.into(), ciphertext, ..Default::default() }
}

/// Returns a version's activity counts as `[encryptions, decryptions, rewraps, refusals]`.
async fn activity_counts(client: &Client, name: &str, version: u32) -> [u64; 4] {
    let list = kms::ListKeyVersionsRequest { parent: name.to_owned(), ..Default::default() };
    let versions = client.keys().list_versions(list).await.expect("lists").versions;
    let version_activity = versions.into_iter().find(|row| row.version == version).and_then(|row| row.activity);
    let activity = version_activity.expect("version should exist");
    [activity.protect_count, activity.process_count, activity.rewrap_count, activity.refused_count]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn uses_are_counted_once_despite_node_crash() {
    let mut cluster = Cluster::form(3).await;
    let leader = cluster.leader().await;
    let client = cluster.node_client(leader).await;
    let name = client.keys().create(create_request("orders")).await.expect("creates").name;
    let first = encrypt(&client, &name).await;
    client.keys().rotate(kms::RotateKeyRequest { name: name.clone(), ..Default::default() }).await.expect("rotates");
    let victim = (leader + 1) % 3;
    for node in [0, 1, 2] {
        let node = cluster.node_client(node).await;
        for _ in 0..5 {
            node.crypto().decrypt(first.clone()).await.expect("decrypts");
        }
    }
    // Uses that the node has not reported yet are recovered from its audit log.
    cluster.kill(victim).await;
    cluster.start_after_kill(victim).await;
    cluster.wait_caught_up(victim).await;
    let rewrap =
        kms::ReEncryptRequest { parent: PARENT.into(), ciphertext: first.ciphertext.clone(), ..Default::default() };
    client.crypto().re_encrypt(rewrap).await.expect("rewraps");
    wait_until("the uses to be counted", || async { activity_counts(&client, &name, 1).await == [1, 15, 1, 0] }).await;
    assert_eq!(
        activity_counts(&client, &name, 2).await,
        [1, 0, 0, 0],
        "a rewrap counts as an encryption by the new version"
    );

    // Attempts to use a disabled version are counted as refusals.
    let disable = kms::DisableKeyRequest { name: name.clone(), version: 1, ..Default::default() };
    client.keys().disable(disable).await.expect("disables");
    let error = client.crypto().decrypt(first.clone()).await.expect_err("key is disabled");
    assert_eq!(error.reason(), Some(Reason::KeyDisabled));
    let item = kms::DecryptItem { ciphertext: first.ciphertext, ..Default::default() };
    let batch = kms::BatchDecryptRequest { name: name.clone(), items: vec![item; 2], ..Default::default() };
    client.crypto().batch_decrypt(batch).await.expect("a disabled version should fail only the items, not the batch");
    // A destroy request collects all outstanding counts before it checks them.
    let destroy = kms::DestroyKeyRequest { name: name.clone(), version: 1, ..Default::default() };
    let error = client.keys().destroy(destroy.clone()).await.expect_err("version is still in use");
    assert_eq!(error.reason(), Some(Reason::VersionInUse));
    assert!(error.to_string().contains("1 encrypt or sign, 15 decrypt or verify, 1 rewrap, 3 refused"), "{error}");
    client
        .keys()
        .destroy(kms::DestroyKeyRequest { force: true, ..destroy })
        .await
        .expect("forced destroy should succeed");
    let unused = client.keys().create(create_request("mistake")).await.expect("creates").name;
    client
        .keys()
        .disable(kms::DisableKeyRequest { name: unused.clone(), ..Default::default() })
        .await
        .expect("disables");
    let destroy = kms::DestroyKeyRequest { name: unused, ..Default::default() };
    client.keys().destroy(destroy).await.expect("destroy an unused key");
    cluster.stop_all().await;
}

async fn create_key(client: &Client, id: &str, algorithm: kms::Algorithm) -> String {
    create_key_with(client, id, algorithm).await.name
}

/// Waits until the cluster has counted `times` refused uses of a version, then asserts that the count is exact.
async fn wait_for_refusals(client: &Client, name: &str, version: u32, times: u64) {
    wait_until("the refusals to be counted", || async { activity_counts(client, name, version).await[3] >= times })
        .await;
    assert_eq!(activity_counts(client, name, version).await[3], times, "{name} {version}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn refused_rewrap_counts_against_refusing_key() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let from = create_key(&client, "old", kms::Algorithm::Aes256Gcm).await;
    let to = create_key(&client, "new", kms::Algorithm::Aes256Gcm).await;
    let kms::DecryptRequest { parent, ciphertext, .. } = encrypt(&client, &from).await;
    disable(&client, &to, 0).await;
    let rewrap = kms::ReEncryptRequest { parent, ciphertext, destination_name: to.clone(), ..Default::default() };
    let error = client.crypto().re_encrypt(rewrap).await.expect_err("destination key is disabled");
    assert_eq!(error.reason(), Some(Reason::KeyDisabled));
    wait_for_refusals(&client, &to, 1, 1).await;
    assert_eq!(activity_counts(&client, &from, 1).await, [1, 0, 0, 0]);
    cluster.stop_all().await;
}

/// If forged input counted as a use, any user of a key could block the destruction of any of its versions. The response
/// must not reveal whether the input was genuine.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn forged_input_does_not_count_as_use() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let crypto = client.crypto();
    let message = b"a letter".to_vec();
    let version = 1;
    let key = create_key(&client, "orders", kms::Algorithm::Aes256Gcm).await;
    let decrypt = encrypt(&client, &key).await;
    let mac_key = create_key(&client, "cookies", kms::Algorithm::HmacSha256).await;
    let mac = kms::GenerateMacRequest { name: mac_key.clone(), message: message.clone(), ..Default::default() };
    let mac = crypto.generate_mac(mac).await.expect("generate_mac should succeed").mac;
    let signing_key = create_key(&client, "releases", kms::Algorithm::EcdsaP256Sha256).await;
    let sign = kms::SignRequest { name: signing_key.clone(), message: message.clone(), ..Default::default() };
    let signature = crypto.sign(sign).await.expect("signs").signature;
    let rsa_key = create_key(&client, "letters", kms::Algorithm::RsaOaep2048Sha256).await;
    let public = kms::GetPublicKeyRequest { name: rsa_key.clone(), version, ..Default::default() };
    let public = client.keys().get_public_key(public).await.expect("get public key").der;
    let ciphertext = crypto::asymmetric::oaep_encrypt(&public, &[], &message).expect("encrypts");
    for name in [&mac_key, &signing_key, &rsa_key] {
        disable(&client, name, 1).await;
    }
    // A version below `min_version` is refused like a disabled one.
    client.keys().rotate(kms::RotateKeyRequest { name: key.clone(), ..Default::default() }).await.expect("rotates");
    let update_mask = Some(prost_types::FieldMask { paths: vec!["min_version".to_owned()] });
    let raise_min_version =
        kms::UpdateKeyRequest { name: key.clone(), min_version: 2, force: true, update_mask, ..Default::default() };
    client.keys().update(raise_min_version).await.expect("raises");

    let flip_bit = |bytes: &[u8], offset: usize| {
        let mut bytes = bytes.to_vec();
        bytes[offset] ^= 1;
        bytes
    };
    let mut errors = Vec::new();
    // Send three forged inputs, then the genuine one.
    for forged in [true, true, true, false] {
        let maybe_forge = |bytes: &[u8], offset| if forged { flip_bit(bytes, offset) } else { bytes.to_vec() };
        // Offset 30 is past the header (magic, suite, flags, key ID and version), which stays intact.
        let decrypt = kms::DecryptRequest { ciphertext: maybe_forge(&decrypt.ciphertext, 30), ..decrypt.clone() };
        let name = mac_key.clone();
        let message = message.clone();
        let verify_mac = kms::VerifyMacRequest {
            name,
            version,
            message: message.clone(),
            mac: maybe_forge(&mac, 0),
            ..Default::default()
        };
        let name = signing_key.clone();
        let signature = maybe_forge(&signature, 20);
        let verify = kms::VerifyRequest { name, version, message, signature, ..Default::default() };
        let name = rsa_key.clone();
        let ciphertext = maybe_forge(&ciphertext, 100);
        let rsa_decrypt = kms::AsymmetricDecryptRequest { name, version, ciphertext, ..Default::default() };
        errors.push([
            crypto.decrypt(decrypt).await.expect_err("version is below min_version").to_string(),
            crypto.verify_mac(verify_mac).await.expect_err("disabled").to_string(),
            crypto.verify(verify).await.expect_err("disabled").to_string(),
            crypto.asymmetric_decrypt(rsa_decrypt).await.expect_err("disabled").to_string(),
        ]);
    }
    assert!(errors.iter().all(|messages| *messages == errors[0]), "{errors:?}");
    for name in [&key, &mac_key, &signing_key, &rsa_key] {
        wait_for_refusals(&client, name, 1, 1).await;
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn refused_batch_counts_against_every_version() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let name = create_key(&client, "orders", kms::Algorithm::Aes256Gcm).await;
    let item = |ciphertext| kms::DecryptItem { ciphertext, ..Default::default() };
    let mut items = vec![item(encrypt(&client, &name).await.ciphertext)];
    client.keys().rotate(kms::RotateKeyRequest { name: name.clone(), ..Default::default() }).await.expect("rotates");
    items.extend(vec![item(encrypt(&client, &name).await.ciphertext); 2]);
    disable(&client, &name, 0).await;
    let batch = kms::BatchDecryptRequest { name: name.clone(), items, ..Default::default() };
    let error = client.crypto().batch_decrypt(batch).await.expect_err("key is disabled");
    assert_eq!(error.reason(), Some(Reason::KeyDisabled));
    wait_for_refusals(&client, &name, 1, 1).await;
    wait_for_refusals(&client, &name, 2, 2).await;
    cluster.stop_all().await;
}
