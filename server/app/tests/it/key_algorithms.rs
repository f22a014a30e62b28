//! Tests that each algorithm supports exactly the operations of its purpose, and what a disabled or destroyed version
//! can still do.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_client::batch::ItemResult as _;
use chancery_client::{Client, signing};
use crypto::asymmetric::{MessageHasher, SignatureInput, oaep_encrypt};
use crypto::hash::HashFunction;
use proto::audit::v1 as audit;
use proto::kms::v1 as kms;
use proto::kms::v1::{Algorithm, Purpose};
use types::Reason;

use crate::support::keys::{create_key_with, create_request};
use crate::support::{Cluster, clear_waiting_period, reason, wait_until};

const PARENT: &str = "namespaces/default";

fn sign_request(name: &str, message: &[u8]) -> kms::SignRequest {
    kms::SignRequest { name: name.into(), message: message.into(), ..Default::default() }
}

fn verify_request(name: &str, version: u32, message: &[u8], signature: &[u8]) -> kms::VerifyRequest {
    let name = name.into();
    let message = message.into();
    let signature = signature.into();
    kms::VerifyRequest { name, version, message, signature, ..Default::default() }
}

async fn public_key(client: &Client, name: &str, version: u32) -> kms::PublicKey {
    let request = kms::GetPublicKeyRequest { name: name.into(), version, ..Default::default() };
    client.keys().get_public_key(request).await.expect("get public key")
}

/// Calls every operation with the key, and returns each operation's label and outcome.
async fn call_all_operations(client: &Client, name: &str) -> Vec<(&'static str, Result<(), Option<Reason>>)> {
    let crypto = client.crypto();
    let plaintext = b"x".to_vec();
    let encrypt = kms::EncryptRequest { name: name.into(), plaintext, ..Default::default() };
    let data_key = kms::GenerateDataKeyRequest { name: name.into(), ..Default::default() };
    let mac = kms::GenerateMacRequest { name: name.into(), message: b"x".to_vec(), ..Default::default() };
    let verify_mac = kms::VerifyMacRequest { name: name.into(), version: 1, ..Default::default() };
    let decrypt =
        kms::AsymmetricDecryptRequest { name: name.into(), version: 1, ciphertext: vec![7; 256], ..Default::default() };
    let public = kms::GetPublicKeyRequest { name: name.into(), version: 0, ..Default::default() };
    vec![
        ("encrypt", reason(crypto.encrypt(encrypt).await)),
        ("data key", reason(crypto.generate_data_key(data_key).await)),
        ("mac", reason(crypto.generate_mac(mac).await)),
        ("verify mac", reason(crypto.verify_mac(verify_mac).await)),
        ("sign", reason(crypto.sign(sign_request(name, b"x")).await)),
        ("verify", reason(crypto.verify(verify_request(name, 1, b"x", b"no signature")).await)),
        ("asymmetric decrypt", reason(crypto.asymmetric_decrypt(decrypt).await)),
        ("public key", reason(client.keys().get_public_key(public).await)),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn key_supports_only_operations_of_its_purpose() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    for (algorithm, purpose) in [
        (Algorithm::Aes256Gcm, Purpose::EncryptDecrypt),
        (Algorithm::Chacha20Poly1305, Purpose::EncryptDecrypt),
        (Algorithm::HmacSha256, Purpose::Mac),
        (Algorithm::Ed25519, Purpose::SignVerify),
        (Algorithm::EcdsaP256Sha256, Purpose::SignVerify),
        (Algorithm::RsaPss2048Sha256, Purpose::SignVerify),
        (Algorithm::RsaOaep2048Sha256, Purpose::AsymmetricDecrypt),
    ] {
        let id = algorithm.as_str_name().trim_start_matches("ALGORITHM_").to_lowercase().replace('_', "-");
        let key = create_key_with(&client, &id, algorithm).await;
        assert_eq!((key.algorithm(), key.purpose()), (algorithm, purpose));
        let wrong_purpose = Err(Some(Reason::WrongPurpose));
        for (operation, result) in call_all_operations(&client, &key.name).await {
            let expected = match (purpose, operation) {
                (Purpose::EncryptDecrypt, "encrypt" | "data key") | (Purpose::Mac, "mac") => Ok(()),
                (Purpose::Mac, "verify mac") | (Purpose::SignVerify, "verify") => Err(Some(Reason::InvalidSignature)),
                (Purpose::SignVerify, "sign") => Ok(()),
                (Purpose::AsymmetricDecrypt, "asymmetric decrypt") => Err(Some(Reason::InvalidCiphertext)),
                (Purpose::SignVerify | Purpose::AsymmetricDecrypt, "public key") => Ok(()),
                _ => wrong_purpose,
            };
            assert_eq!(result, expected, "{operation} with {id}");
        }
    }
    // A ciphertext does not decrypt under another cipher suite, even though a key of each suite exists.
    let name = |id: &str| format!("{PARENT}/keys/{id}");
    let plaintext = b"x".to_vec();
    let encrypt = kms::EncryptRequest { name: name("chacha20-poly1305"), plaintext, ..Default::default() };
    let ciphertext = client.crypto().encrypt(encrypt).await.expect("encrypts").ciphertext;
    let decrypt = |ciphertext: Vec<u8>| kms::DecryptRequest { parent: PARENT.into(), ciphertext, ..Default::default() };
    assert_eq!(client.crypto().decrypt(decrypt(ciphertext.clone())).await.expect("decrypts").plaintext, b"x");
    assert_eq!(ciphertext[4], 2, "suite 2");
    let mut swapped = ciphertext;
    swapped[4] = 1;
    let swapped_result = client.crypto().decrypt(decrypt(swapped)).await;
    assert_eq!(reason(swapped_result), Err(Some(Reason::InvalidCiphertext)), "the suite should be authenticated");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn public_key_verifies_and_encrypts_offline() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let mut digest = MessageHasher::new(HashFunction::Sha256);
    digest.update(b"a release");
    let digest = digest.finish();
    for algorithm in [
        Algorithm::Ed25519,
        Algorithm::EcdsaP256Sha256,
        Algorithm::EcdsaP384Sha384,
        Algorithm::RsaPss2048Sha256,
        Algorithm::RsaPkcs12048Sha256,
        Algorithm::MlDsa44,
        Algorithm::MlDsa65,
        Algorithm::MlDsa87,
    ] {
        let id = algorithm.as_str_name().to_lowercase().replace('_', "-");
        let name = create_key_with(&client, &id, algorithm).await.name;
        let signed = client.crypto().sign(sign_request(&name, b"a release")).await.expect("signs");
        assert_eq!((signed.version, signed.algorithm()), (1, algorithm));
        let public = public_key(&client, &name, 0).await;
        assert_eq!(
            (public.version, public.algorithm(), public.name.as_str()),
            (1, algorithm, &*format!("{name}/versions/1"))
        );
        assert!(public.jwk.contains(&format!(r#""kid":"{name}/versions/1""#)), "{}", public.jwk);
        let scheme = ::kms::Algorithm::parse(algorithm.as_str_name().trim_start_matches("ALGORITHM_"));
        let scheme = scheme
            .and_then(|algorithm| algorithm.signature_scheme().ok())
            .expect("algorithm should have a signature scheme");
        assert_eq!(
            scheme.verify(&public.der, SignatureInput::Message(b"a release"), &signed.signature),
            Ok(()),
            "{id}"
        );
        let lines: Vec<_> = public.pem.lines().filter(|line| !line.starts_with("-----")).collect();
        assert_eq!(STANDARD.decode(lines.concat()).expect("base64"), public.der, "{}", public.pem);
        if scheme.hash() == Some(HashFunction::Sha256) {
            let request = kms::SignRequest { name: name.clone(), digest: Some(digest.clone()), ..Default::default() };
            let signature = client.crypto().sign(request).await.expect("signs").signature;
            client
                .crypto()
                .verify(verify_request(&name, 1, b"a release", &signature))
                .await
                .expect("signature of the digest should verify against the message");
            let both = kms::SignRequest { digest: Some(digest.clone()), ..sign_request(&name, b"a release") };
            assert_eq!(reason(client.crypto().sign(both).await), Err(Some(Reason::InvalidArgument)));
            for digest in [&digest[1..], &[]] {
                let digest = Some(digest.to_vec());
                let short = kms::SignRequest { name: name.clone(), digest, ..Default::default() };
                assert_eq!(reason(client.crypto().sign(short).await), Err(Some(Reason::InvalidArgument)));
            }
        }
    }
    let name = create_key_with(&client, "letters", Algorithm::RsaOaep2048Sha256).await.name;
    let public = public_key(&client, &name, 0).await;
    let ciphertext = oaep_encrypt(&public.der, &[], b"a letter").expect("encrypts");
    let request = kms::AsymmetricDecryptRequest { name, version: 1, ciphertext, ..Default::default() };
    assert_eq!(client.crypto().asymmetric_decrypt(request.clone()).await.expect("decrypts").plaintext, b"a letter");
    let recipient = chancery_client::recipient::RecipientKey::generate().expect("generates");
    let request = kms::AsymmetricDecryptRequest { recipient_public_key: recipient.public_key().to_der(), ..request };
    let encrypted = client.crypto().asymmetric_decrypt(request).await.expect("decrypts").ciphertext_for_recipient;
    assert_eq!(recipient.decrypt(&encrypted).expect("decrypts").expose(), b"a letter");

    // A full batch of the largest signatures fits in one response, and 100 of them in one request.
    let name = format!("{PARENT}/keys/algorithm-ml-dsa-87");
    let items = vec![kms::SignItem::default(); types::limits::BATCH_ITEMS_MAX];
    let signed = client.crypto().batch_sign(kms::BatchSignRequest { name: name.clone(), version: 0, items }).await;
    let to_item = |result: kms::SignResult| {
        let signature = result.into_result().expect("signs").signature;
        kms::VerifyItem { version: 1, signature, ..Default::default() }
    };
    let items = signed.expect("responds").results.into_iter().take(100).map(to_item).collect();
    let verified = client.crypto().batch_verify(kms::BatchVerifyRequest { name: name.clone(), items }).await;
    assert_eq!(
        verified.expect("responds").results.into_iter().filter_map(|result| result.into_result().ok()).count(),
        100
    );
    let by_digest = kms::SignRequest { name, digest: Some(digest), ..Default::default() };
    assert_eq!(reason(client.crypto().sign(by_digest).await), Err(Some(Reason::InvalidArgument)));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn signatures_verify_on_any_node_and_are_audited() {
    let cluster = Cluster::form(3).await;
    let nodes = [cluster.node_client(0).await, cluster.node_client(1).await, cluster.node_client(2).await];
    let leader = cluster.client().await;
    let signing_key = create_key_with(&leader, "releases", Algorithm::EcdsaP256Sha256).await.name;
    let mac_key = create_key_with(&leader, "cookies", Algorithm::HmacSha512).await.name;
    for round in 1..=3_u32 {
        for (index, node) in nodes.iter().enumerate() {
            // A rotation is not fenced, so a follower could still use the previous version.
            let node = node.with_min_index(leader.last_index().expect("a write should return an index token"));
            let signed = node.crypto().sign(sign_request(&signing_key, b"a release")).await.expect("signs");
            let mac =
                kms::GenerateMacRequest { name: mac_key.clone(), message: b"a cookie".to_vec(), ..Default::default() };
            let generated = node.crypto().generate_mac(mac).await.expect("generate_mac should succeed");
            assert_eq!((signed.version, generated.version, generated.mac.len()), (round, round, 64));
            let other = &nodes[(index + 1) % 3];
            let request = verify_request(&signing_key, signed.version, b"a release", &signed.signature);
            other.crypto().verify(request).await.expect("signature should verify");
            let name = mac_key.clone();
            let version = generated.version;
            let message = b"a cookie".to_vec();
            let request = kms::VerifyMacRequest { name, version, message, mac: generated.mac, ..Default::default() };
            other.crypto().verify_mac(request.clone()).await.expect("MAC should verify");
            let truncated = kms::VerifyMacRequest { mac: request.mac[..32].to_vec(), ..request };
            assert_eq!(reason(other.crypto().verify_mac(truncated).await), Err(Some(Reason::InvalidSignature)));
        }
        for name in [&signing_key, &mac_key] {
            let rotate = kms::RotateKeyRequest { name: name.clone(), ..Default::default() };
            leader.keys().rotate(rotate).await.expect("rotates");
        }
    }
    // Verification requires the version that made the signature.
    let unversioned = verify_request(&signing_key, 0, b"a release", b"whatever");
    assert_eq!(reason(leader.crypto().verify(unversioned).await), Err(Some(Reason::InvalidArgument)));
    let unknown = verify_request(&signing_key, 99, b"a release", b"whatever");
    assert_eq!(reason(leader.crypto().verify(unknown).await), Err(Some(Reason::NotFound)));

    let search = audit::SearchRequest { resource: signing_key.clone(), page_size: 100, ..Default::default() };
    wait_until("the audit records of nine signatures", || async {
        let records = leader.audit().search(search.clone()).await.expect("searches").records;
        assert!(!format!("{records:?}").contains("a release"), "audit records should not contain the signed message");
        records.iter().filter(|record| record.action == "CryptoService.Sign" && record.outcome == "allow").count() == 9
    })
    .await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn destroyed_version_keeps_public_key_but_cannot_sign() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let name = create_key_with(&client, "releases", Algorithm::Ed25519).await.name;
    let signature = client.crypto().sign(sign_request(&name, b"m")).await.expect("signs").signature;
    let before = public_key(&client, &name, 1).await;
    client.keys().rotate(kms::RotateKeyRequest { name: name.clone(), ..Default::default() }).await.expect("rotates");
    client
        .crypto()
        .verify(verify_request(&name, 1, b"m", &signature))
        .await
        .expect("older version should still verify");
    let by_older = kms::SignRequest { version: 1, ..sign_request(&name, b"m") };
    assert_eq!(client.crypto().sign(by_older.clone()).await.expect("signs").version, 1);

    let disable = kms::DisableKeyRequest { name: name.clone(), version: 1, ..Default::default() };
    client.keys().disable(disable).await.expect("disables");
    let disabled = Err(Some(Reason::KeyDisabled));
    assert_eq!(reason(client.crypto().sign(by_older.clone()).await), disabled);
    assert_eq!(reason(client.crypto().verify(verify_request(&name, 1, b"m", &signature)).await), disabled);
    let destroy =
        kms::DestroyKeyRequest { name: name.clone(), version: 1, erase_now: true, force: true, ..Default::default() };
    clear_waiting_period(&client, &name).await;
    client.keys().destroy(destroy).await.expect("destroys");
    assert_eq!(reason(client.crypto().sign(by_older).await), Err(Some(Reason::KeyDestroyed)));

    let after = public_key(&client, &name, 1).await;
    assert_eq!((after.state(), &after.der), (kms::VersionState::Destroyed, &before.der));
    let scheme = crypto::asymmetric::SignatureScheme::Ed25519;
    assert_eq!(scheme.verify(&after.der, SignatureInput::Message(b"m"), &signature), Ok(()));
    assert_ne!(public_key(&client, &name, 2).await.der, after.der);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn long_messages_are_signed_by_digest() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let p384 = create_key_with(&client, "p384", Algorithm::EcdsaP384Sha384).await.name;
    let ed25519 = create_key_with(&client, "ed25519", Algorithm::Ed25519).await.name;
    let long: Vec<u8> = (0..300_000_u32).map(|n| n as u8).collect();
    for length in [0, 1, 65_536, 65_537, 300_000] {
        let message = &long[..length];
        let signed = signing::sign(&client, &p384, 0, message).await.expect("signs");
        let version = signed.version;
        let signature = signed.signature;
        signing::verify(&client, &p384, version, message, signature.clone()).await.expect("verifies");
        let other = [message, b"x"].concat();
        let error = signing::verify(&client, &p384, version, other.as_slice(), signature)
            .await
            .expect_err("verify should fail");
        assert!(error.to_string().contains("INVALID_SIGNATURE"), "{error}");
    }
    signing::sign(&client, &ed25519, 0, &long[..65_536]).await.expect("signs");
    let error = signing::sign(&client, &ed25519, 0, long.as_slice()).await.expect_err("message is too long");
    assert!(error.to_string().contains("cannot sign digests"), "{error}");
    let unhashed = kms::SignRequest { name: p384, message: long, ..Default::default() };
    assert_eq!(reason(client.crypto().sign(unhashed).await), Err(Some(Reason::LimitExceeded)));
    cluster.stop_all().await;
}

/// Dry runs and refused requests do not generate a key pair first.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn rsa_create_and_rotate_validate_before_generating() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let request = kms::CreateKeyRequest { algorithm: Algorithm::RsaPss2048Sha256.into(), ..create_request("releases") };
    let dry_run = kms::CreateKeyRequest { validate_only: true, ..request.clone() };
    assert_eq!(client.keys().create(dry_run.clone()).await.expect("dry run should succeed").primary_version, 1);
    let name = client.keys().create(request.clone()).await.expect("creates").name;
    for duplicate in [dry_run, request.clone()] {
        assert_eq!(reason(client.keys().create(duplicate).await), Err(Some(Reason::AlreadyExists)));
    }
    let short_period = Some(prost_types::Duration { seconds: 1, nanos: 0 });
    let short_period = kms::CreateKeyRequest { key_id: "other".into(), rotation_period: short_period, ..request };
    assert_eq!(reason(client.keys().create(short_period).await), Err(Some(Reason::InvalidArgument)));

    let rotate = kms::RotateKeyRequest { name: name.clone(), ..Default::default() };
    let dry_run = kms::RotateKeyRequest { validate_only: true, ..rotate.clone() };
    assert_eq!(client.keys().rotate(dry_run).await.expect("dry run should succeed").primary_version, 2);
    let outdated = kms::RotateKeyRequest { etag: "r1".into(), ..rotate.clone() };
    assert_eq!(reason(client.keys().rotate(outdated).await), Err(Some(Reason::PreconditionFailed)));
    assert_eq!(client.keys().rotate(rotate.clone()).await.expect("rotates").primary_version, 2);
    client.keys().disable(kms::DisableKeyRequest { name, ..Default::default() }).await.expect("disables");
    assert_eq!(reason(client.keys().rotate(rotate).await), Err(Some(Reason::KeyDisabled)));
    cluster.stop_all().await;
}

/// Slow RSA key generation blocks neither the leader nor the rotation of other keys.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn rsa_keys_rotate_on_schedule_alongside_others() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let namespace = create_fast_rotation_namespace(&client).await;
    for (id, algorithm) in [
        ("slow-1", Algorithm::RsaPss2048Sha256),
        ("slow-2", Algorithm::RsaOaep2048Sha256),
        ("quick", Algorithm::Ed25519),
    ] {
        let request = kms::CreateKeyRequest {
            parent: namespace.clone(),
            key_id: id.into(),
            algorithm: algorithm.into(),
            rotation_period: Some(prost_types::Duration { seconds: 2, nanos: 0 }),
            ..Default::default()
        };
        client.keys().create(request).await.expect("creates");
    }
    for id in ["slow-1", "slow-2", "quick"] {
        let name = format!("{namespace}/keys/{id}");
        wait_until("a scheduled rotation", || async {
            let get = kms::GetKeyRequest { name: name.clone() };
            client.keys().get(get).await.is_ok_and(|key| key.primary_version > 1)
        })
        .await;
    }
    let public = (
        public_key(&client, &format!("{namespace}/keys/slow-1"), 1).await,
        public_key(&client, &format!("{namespace}/keys/slow-1"), 2).await,
    );
    assert_ne!(public.0.der, public.1.der);
    cluster.stop_all().await;
}

/// Creates a namespace whose keys may rotate every second.
async fn create_fast_rotation_namespace(client: &Client) -> String {
    let request = proto::cluster::v1::CreateNamespaceRequest {
        namespace_id: "quick".into(),
        namespace: Some(proto::cluster::v1::Namespace {
            min_rotation_period: Some(prost_types::Duration { seconds: 1, nanos: 0 }),
            ..Default::default()
        }),
        ..Default::default()
    };
    client.namespaces().create(request).await.expect("creates").name
}
