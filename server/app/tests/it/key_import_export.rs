//! Tests for key import and export: imported keys behave like generated ones, key material is always wrapped in
//! transit, and only authorized callers can export it.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use chancery_client::{Client, key_wrap};
use crypto::asymmetric::{KeyType, SignatureInput, SignatureScheme};
use crypto::hash::HashFunction;
use proto::audit::v1 as audit;
use proto::kms::v1 as kms;
use proto::kms::v1::{Algorithm, Origin};
use types::Reason;

use crate::key_aliases::enroll_operator;
use crate::support::{Cluster, reason, wait_until};

const PARENT: &str = "namespaces/default";
const WRAPPING_KEY: &str = "namespaces/default/keys/wrapping";
const SECRET: [u8; 32] = *b"a secret of thirty-two bytes, ah";

fn create_request(id: &str, algorithm: Algorithm) -> kms::CreateKeyRequest {
    let parent = PARENT.to_owned();
    let key_id = id.to_owned();
    kms::CreateKeyRequest { parent, key_id, algorithm: algorithm.into(), ..Default::default() }
}

/// Creates a key that can only unwrap imported keys, and returns its public key.
async fn create_wrapping_key(client: &Client) -> Vec<u8> {
    client.keys().create(create_request("wrapping", Algorithm::RsaAesKeyWrap3072Sha256)).await.expect("creates");
    let public = kms::GetPublicKeyRequest { name: WRAPPING_KEY.into(), version: 1, ..Default::default() };
    client.keys().get_public_key(public).await.expect("get public key").der
}

fn wrap_material(wrapping_public: &[u8], secret: &[u8]) -> Option<kms::WrappedKey> {
    Some(kms::WrappedKey {
        wrapping_key: WRAPPING_KEY.into(),
        wrapping_version: 1,
        wrapped_key: key_wrap::wrap_to(wrapping_public, secret).expect("wraps"),
        ..Default::default()
    })
}

async fn list_versions(client: &Client, name: &str) -> Vec<kms::KeyVersion> {
    let request = kms::ListKeyVersionsRequest { parent: name.into(), ..Default::default() };
    client.keys().list_versions(request).await.expect("lists").versions
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn imported_key_matches_supplied_material() {
    let cluster = Cluster::form(3).await;
    let client = cluster.client().await;
    let wrapping_public = create_wrapping_key(&client).await;
    // Import through a follower, which forwards the key material only in wrapped form.
    let follower = cluster.node_client((cluster.leader().await + 1) % 3).await;
    let request = kms::ImportKeyRequest {
        key: Some(create_request("cookies", Algorithm::HmacSha256)),
        material: wrap_material(&wrapping_public, &SECRET),
        ..Default::default()
    };
    let dry_run = kms::ImportKeyRequest { validate_only: true, ..request.clone() };
    let check_value = crypto::hash::sha256(&SECRET)[..3].iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    assert_eq!(follower.keys().import(dry_run).await.expect("dry run should succeed").check_value, check_value);
    let imported_key = follower.keys().import(request.clone()).await.expect("imports");
    assert_eq!(
        (imported_key.primary_version, imported_key.exportable, &imported_key.check_value),
        (1, false, &check_value)
    );
    let mac = kms::GenerateMacRequest { name: imported_key.name.clone(), message: b"m".to_vec(), ..Default::default() };
    let mac = follower.crypto().generate_mac(mac).await.expect("generate_mac should succeed").mac;
    assert_eq!(
        mac,
        HashFunction::Sha256.tag(&SECRET, &[b"m"]),
        "MAC should match one computed locally with the same key"
    );

    // Import further versions, then generate one by rotation.
    let next_version = |secret: &[u8]| kms::ImportKeyVersionRequest {
        name: imported_key.name.clone(),
        material: wrap_material(&wrapping_public, secret),
        ..Default::default()
    };
    let pre_active_version = kms::ImportKeyVersionRequest { pre_active: true, ..next_version(&[8; 32]) };
    assert_eq!(client.keys().import_version(next_version(&[7; 32])).await.expect("imports").primary_version, 2);
    assert_eq!(client.keys().import_version(pre_active_version).await.expect("imports").primary_version, 2);
    client
        .keys()
        .rotate(kms::RotateKeyRequest { name: imported_key.name.clone(), ..Default::default() })
        .await
        .expect("rotates");
    let history = list_versions(&client, &imported_key.name).await;
    let origins: Vec<_> = history.iter().map(|row| (row.version, row.origin(), row.state())).collect();
    let imported = Origin::Imported;
    let enabled = kms::VersionState::Enabled;
    let expected = [
        (4, Origin::Generated, enabled),
        (3, imported, kms::VersionState::PreActive),
        (2, imported, enabled),
        (1, imported, enabled),
    ];
    assert_eq!(origins, expected);
    assert_eq!(
        (&history[3].check_value, &*history[3].wrapping_key),
        (&check_value, &*format!("{WRAPPING_KEY}/versions/1"))
    );
    assert!(history[0].wrapping_key.is_empty() && history[0].check_value.len() == 6);

    check_imported_signing_key(&client, &wrapping_public).await;

    // Audit records name the wrapping key, and contain nothing that would help to guess the key material.
    let search = audit::SearchRequest { resource: imported_key.name.clone(), page_size: 100, ..Default::default() };
    let matches = async || {
        let records = client.audit().search(search.clone()).await.map(|matches| matches.records).unwrap_or_default();
        let imports = records.into_iter().filter(|record| record.action.starts_with("KeyService.ImportKey"));
        imports.filter(|record| !record.detail.contains_key("validate_only")).collect::<Vec<_>>()
    };
    // An import that the client had to repeat has several records.
    let wrapping_key = format!("{WRAPPING_KEY}/versions/1");
    let names_key = |record: &&audit::Record| record.detail.get("wrapping_key") == Some(&wrapping_key);
    wait_until("the records of three imports", async || matches().await.iter().filter(names_key).count() >= 3).await;
    for record in matches().await {
        assert!(!format!("{:?}", record.detail).contains(&check_value), "{record:?}");
    }
    cluster.stop_all().await;
}

/// Checks that an imported private key makes signatures that verify under its public key, which the cluster was never
/// given.
async fn check_imported_signing_key(client: &Client, wrapping_public: &[u8]) {
    let pair = KeyType::Ed25519.generate().expect("generation should succeed");
    let request = kms::ImportKeyRequest {
        key: Some(create_request("releases", Algorithm::Ed25519)),
        material: wrap_material(wrapping_public, pair.private.expose()),
        ..Default::default()
    };
    let name = client.keys().import(request).await.expect("imports").name;
    let sign = kms::SignRequest { name, message: b"m".to_vec(), ..Default::default() };
    let signature = client.crypto().sign(sign).await.expect("signs").signature;
    assert_eq!(SignatureScheme::Ed25519.verify(&pair.public, SignatureInput::Message(b"m"), &signature), Ok(()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn retried_import_creates_one_version() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let wrapping_public = create_wrapping_key(&client).await;
    let request_id = chancery_client::api::request_id;
    let first = kms::ImportKeyRequest {
        key: Some(create_request("cookies", Algorithm::HmacSha256)),
        material: wrap_material(&wrapping_public, &SECRET),
        request_id: request_id(),
        ..Default::default()
    };
    let imported_key = client.keys().import(first.clone()).await.expect("imports");
    let next = kms::ImportKeyVersionRequest {
        name: imported_key.name.clone(),
        material: wrap_material(&wrapping_public, &[7; 32]),
        etag: imported_key.etag.clone(),
        request_id: request_id(),
        ..Default::default()
    };
    assert_eq!(client.keys().import_version(next.clone()).await.expect("imports").primary_version, 2);
    // The same key wrapped a second time is a different request.
    let rewrapped = kms::ImportKeyVersionRequest {
        material: wrap_material(&wrapping_public, &[7; 32]),
        etag: String::new(),
        ..next.clone()
    };
    assert_eq!(reason(client.keys().import_version(rewrapped).await), Err(Some(Reason::RequestIdReused)));
    // A retry succeeds even after the wrapping key is disabled, when a new import would fail.
    client
        .keys()
        .disable(kms::DisableKeyRequest { name: WRAPPING_KEY.into(), ..Default::default() })
        .await
        .expect("disables");
    for _ in 0..2 {
        assert_eq!(client.keys().import(first.clone()).await.expect("retry should succeed").name, imported_key.name);
        assert_eq!(client.keys().import_version(next.clone()).await.expect("retry should succeed").primary_version, 2);
    }
    assert_eq!(list_versions(&client, &imported_key.name).await.len(), 2);
    let new_request = kms::ImportKeyVersionRequest { request_id: request_id(), etag: String::new(), ..next };
    assert_eq!(
        reason(client.keys().import_version(new_request).await),
        Err(Some(Reason::KeyDisabled)),
        "the wrapping key is disabled"
    );
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn invalid_import_is_rejected_and_creates_nothing() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let wrapping_public = create_wrapping_key(&client).await;
    client.keys().create(create_request("letters", Algorithm::RsaOaep2048Sha256)).await.expect("creates");
    let valid = kms::ImportKeyRequest {
        key: Some(create_request("cookies", Algorithm::HmacSha256)),
        material: wrap_material(&wrapping_public, &SECRET),
        ..Default::default()
    };
    let modified = |change: &dyn Fn(&mut kms::WrappedKey)| {
        let mut material = valid.material.clone().expect("request should have key material");
        change(&mut material);
        kms::ImportKeyRequest { material: Some(material), ..valid.clone() }
    };
    let with_algorithm =
        |algorithm| kms::ImportKeyRequest { key: Some(create_request("cookies", algorithm)), ..valid.clone() };
    let nested_dry_run =
        kms::CreateKeyRequest { validate_only: true, ..create_request("cookies", Algorithm::HmacSha256) };
    for (case, request, expected) in [
        ("nothing", kms::ImportKeyRequest { material: None, ..valid.clone() }, Reason::InvalidArgument),
        ("missing key settings", kms::ImportKeyRequest { key: None, ..valid.clone() }, Reason::InvalidArgument),
        (
            "validate_only in the nested request",
            kms::ImportKeyRequest { key: Some(nested_dry_run), ..valid.clone() },
            Reason::InvalidArgument,
        ),
        ("corrupted wrapped key", modified(&|material| material.wrapped_key[400] ^= 1), Reason::InvalidCiphertext),
        ("wrong format", modified(&|material| material.format = kms::KeyFormat::Jwk.into()), Reason::InvalidArgument),
        ("unknown format", modified(&|material| material.format = 99), Reason::InvalidArgument),
        ("missing wrapping version", modified(&|material| material.wrapping_version = 0), Reason::InvalidArgument),
        ("unknown wrapping version", modified(&|material| material.wrapping_version = 2), Reason::NotFound),
        (
            "unknown wrapping key",
            modified(&|material| material.wrapping_key = format!("{PARENT}/keys/none")),
            Reason::NotFound,
        ),
        (
            "decryption key used as wrapping key",
            modified(&|material| material.wrapping_key = format!("{PARENT}/keys/letters")),
            Reason::WrongPurpose,
        ),
        (
            "wrapping key in another namespace",
            modified(&|material| material.wrapping_key = "namespaces/pay/keys/wrapping".into()),
            Reason::InvalidArgument,
        ),
        ("raw bytes imported as a private key", with_algorithm(Algorithm::Ed25519), Reason::InvalidArgument),
        ("import of a wrapping key", with_algorithm(Algorithm::RsaAesKeyWrap3072Sha256), Reason::InvalidArgument),
    ] {
        assert_eq!(reason(client.keys().import(request).await), Err(Some(expected)), "{case}");
    }
    let listed = client.keys().list(kms::ListKeysRequest { parent: PARENT.into(), ..Default::default() }).await;
    assert_eq!(listed.expect("lists").keys.len(), 2, "failed imports should create no key");
    client.keys().import(valid.clone()).await.expect("imports");
    assert_eq!(reason(client.keys().import(valid).await), Err(Some(Reason::AlreadyExists)));

    // Unwrapped material is never exposed: a wrapping key cannot decrypt and cannot be exported.
    let material = wrap_material(&wrapping_public, &SECRET).expect("wrap key material");
    let ciphertext = material.wrapped_key;
    let decrypt =
        kms::AsymmetricDecryptRequest { name: WRAPPING_KEY.into(), version: 1, ciphertext, ..Default::default() };
    assert_eq!(reason(client.crypto().asymmetric_decrypt(decrypt).await), Err(Some(Reason::WrongPurpose)));
    let exportable =
        kms::CreateKeyRequest { exportable: true, ..create_request("other", Algorithm::RsaAesKeyWrap3072Sha256) };
    assert_eq!(reason(client.keys().create(exportable).await), Err(Some(Reason::InvalidArgument)));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn export_requires_exportable_key_and_wraps_to_recipient() {
    let cluster = Cluster::form(3).await;
    let client = cluster.client().await;
    let wrapping_public = create_wrapping_key(&client).await;
    let recipient = KeyType::Rsa2048.generate().expect("generation should succeed");
    let export = |name: &str, version| kms::ExportKeyVersionRequest {
        name: format!("{PARENT}/keys/{name}"),
        version,
        recipient_public_key: recipient.public.clone(),
        ..Default::default()
    };
    client.keys().create(create_request("stays", Algorithm::Aes256Gcm)).await.expect("creates");
    assert_eq!(reason(client.keys().export_version(export("stays", 0)).await), Err(Some(Reason::PreconditionFailed)));

    let request = kms::ImportKeyRequest {
        key: Some(kms::CreateKeyRequest { exportable: true, ..create_request("leaves", Algorithm::Aes256Gcm) }),
        material: wrap_material(&wrapping_public, &SECRET),
        ..Default::default()
    };
    let imported_key = client.keys().import(request).await.expect("imports");
    assert!(imported_key.exportable);
    client
        .keys()
        .rotate(kms::RotateKeyRequest { name: imported_key.name.clone(), ..Default::default() })
        .await
        .expect("rotates");
    let nodes = [cluster.node_client(0).await, cluster.node_client(1).await, cluster.node_client(2).await];
    for node in &nodes {
        // A rotation is not fenced, so a follower could still export the previous primary version.
        let node = node.with_min_index(client.last_index().expect("a write should return an index token"));
        let response = node.keys().export_version(export("leaves", 1)).await.expect("exports");
        assert_eq!(
            (response.version, response.format(), &response.check_value),
            (1, kms::KeyFormat::Raw, &imported_key.check_value)
        );
        let unwrapped = key_wrap::unwrap_with(recipient.private.expose(), &response.wrapped_key).expect("opens");
        assert_eq!(unwrapped.expose(), SECRET);
        let newest = node.keys().export_version(export("leaves", 0)).await.expect("exports");
        assert_eq!(newest.version, 2);
    }
    let pem = kms::ExportKeyVersionRequest {
        recipient_public_key: ::kms::public_key::to_pem(&recipient.public).into_bytes(),
        ..export("leaves", 1)
    };
    client.keys().export_version(pem).await.expect("exports");
    let invalid_recipient =
        kms::ExportKeyVersionRequest { recipient_public_key: b"invalid".to_vec(), ..export("leaves", 1) };
    assert_eq!(reason(client.keys().export_version(invalid_recipient).await), Err(Some(Reason::InvalidArgument)));
    assert_eq!(reason(client.keys().export_version(export("leaves", 9)).await), Err(Some(Reason::NotFound)));

    check_requires_admin(&cluster, &wrapping_public, export("leaves", 1)).await;

    let digest = crypto::hash::sha256(&recipient.public).iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let digest = format!("sha256:{digest}");
    let search = audit::SearchRequest { resource: imported_key.name.clone(), page_size: 100, ..Default::default() };
    let count_exports = async |node: &Client| {
        let records = node.audit().search(search.clone()).await.map(|page| page.records).unwrap_or_default();
        let exports = records.iter().filter(|record| record.action == "KeyService.ExportKeyVersion");
        exports.filter(|record| record.detail.get("recipient") == Some(&digest)).count()
    };
    for node in &nodes {
        wait_until("audit records that name the recipient", async || count_exports(node).await >= 2).await;
    }

    let disable = kms::DisableKeyRequest { name: imported_key.name, version: 1, ..Default::default() };
    client.keys().disable(disable).await.expect("disables");
    for node in &nodes {
        assert_eq!(reason(node.keys().export_version(export("leaves", 1)).await), Err(Some(Reason::KeyDisabled)));
    }
    cluster.stop_all().await;
}

/// Checks that the `key-admin` and `key-user` roles can neither export nor import key material.
async fn check_requires_admin(cluster: &Cluster, wrapping_public: &[u8], export: kms::ExportKeyVersionRequest) {
    for role in ["key-admin", "key-user"] {
        let role_client = enroll_operator(cluster, role, Some((role, PARENT))).await;
        assert_eq!(
            reason(role_client.keys().export_version(export.clone()).await),
            Err(Some(Reason::PermissionDenied))
        );
        let name = export.name.clone();
        let material = wrap_material(wrapping_public, &[7; 32]);
        let import = kms::ImportKeyVersionRequest { name, material, ..Default::default() };
        assert_eq!(reason(role_client.keys().import_version(import).await), Err(Some(Reason::PermissionDenied)));
    }
}
