//! Keys that are brought from elsewhere and taken there, on a real cluster: they do what keys do that are drawn there, they travel wrapped, and
//! only whoever may have them gets them.
#![expect(clippy::expect_used, reason = "a test that cannot be set up has failed")]

use std::time::Duration;

use chancery_client::{Client, Error, key_wrap};
use crypto::asymmetric::{KeyType, SignatureScheme, Signed};
use crypto::hash::HashFunction;
use proto::audit::v1 as audit;
use proto::kms::v1 as kms;
use proto::kms::v1::{Algorithm, Origin};
use types::Reason;

use crate::aliases::operator;
use crate::support::{Cluster, until};

const PARENT: &str = "namespaces/default";
const WRAPPING: &str = "namespaces/default/keys/wrapping";
const SOON: Duration = Duration::from_secs(60);
const SECRET: [u8; 32] = *b"a secret of thirty-two bytes, ah";

fn reason<T>(answer: Result<T, Error>) -> Result<(), Option<Reason>> {
    answer.map(drop).map_err(|error| error.reason())
}

fn key(id: &str, algorithm: Algorithm) -> kms::CreateKeyRequest {
    let (parent, key_id) = (PARENT.to_owned(), id.to_owned());
    kms::CreateKeyRequest { parent, key_id, algorithm: algorithm.into(), ..Default::default() }
}

/// A key that nothing is done with but unwrapping, and its public half.
async fn wrapping_key(client: &Client) -> Vec<u8> {
    client.keys().create(key("wrapping", Algorithm::RsaAesKeyWrap3072Sha256)).await.expect("creates");
    let public = kms::GetPublicKeyRequest { name: WRAPPING.into(), version: 1 };
    client.keys().public_key(public).await.expect("has a public half").der
}

fn wrapped(to: &[u8], secret: &[u8]) -> Option<kms::WrappedKey> {
    Some(kms::WrappedKey {
        wrapping_key: WRAPPING.into(),
        wrapping_version: 1,
        wrapped: key_wrap::wrap_to(to, secret).expect("wraps"),
        ..Default::default()
    })
}

async fn versions(client: &Client, name: &str) -> Vec<kms::KeyVersion> {
    let request = kms::ListKeyVersionsRequest { parent: name.into(), ..Default::default() };
    client.keys().versions(request).await.expect("lists").versions
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_imported_key_is_the_one_that_was_brought() {
    let cluster = Cluster::form(3).await;
    let client = cluster.client().await;
    let to = wrapping_key(&client).await;
    // Through a node that does not lead: what it forwards is wrapped.
    let other = cluster.client_of_node((cluster.leader().await + 1) % 3).await;
    let request = kms::ImportKeyRequest {
        key: Some(key("cookies", Algorithm::HmacSha256)),
        material: wrapped(&to, &SECRET),
        ..Default::default()
    };
    let tried = kms::ImportKeyRequest { validate_only: true, ..request.clone() };
    let check_value = crypto::hash::sha256(&SECRET)[..3].iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    assert_eq!(other.keys().import(tried).await.expect("would do").check_value, check_value);
    let made = other.keys().import(request.clone()).await.expect("imports");
    assert_eq!((made.primary_version, made.exportable, &made.check_value), (1, false, &check_value));
    let mac = kms::GenerateMacRequest { name: made.name.clone(), message: b"m".to_vec(), ..Default::default() };
    let mac = other.crypto().generate_mac(mac).await.expect("makes").mac;
    assert_eq!(mac, HashFunction::Sha256.tag(&SECRET, &[b"m"]), "as whoever has the key makes it");

    // The next version, brought too; then one that is drawn.
    let next = |secret: &[u8]| kms::ImportKeyVersionRequest {
        name: made.name.clone(),
        material: wrapped(&to, secret),
        ..Default::default()
    };
    let later = kms::ImportKeyVersionRequest { pre_active: true, ..next(&[8; 32]) };
    assert_eq!(client.keys().import_version(next(&[7; 32])).await.expect("imports").primary_version, 2);
    assert_eq!(client.keys().import_version(later).await.expect("imports").primary_version, 2);
    client
        .keys()
        .rotate(kms::RotateKeyRequest { name: made.name.clone(), ..Default::default() })
        .await
        .expect("rotates");
    let history = versions(&client, &made.name).await;
    let origins: Vec<_> = history.iter().map(|row| (row.version, row.origin(), row.state())).collect();
    let (imported, enabled) = (Origin::Imported, kms::VersionState::Enabled);
    let expected = [
        (4, Origin::Generated, enabled),
        (3, imported, kms::VersionState::PreActive),
        (2, imported, enabled),
        (1, imported, enabled),
    ];
    assert_eq!(origins, expected);
    assert_eq!(
        (&history[3].check_value, &*history[3].wrapping_key),
        (&check_value, &*format!("{WRAPPING}/versions/1"))
    );
    assert!(history[0].wrapping_key.is_empty() && history[0].check_value.len() == 6);

    signs_as_brought(&client, &to).await;

    // The record says by which key it came, and nothing from which it could be guessed.
    let search = audit::SearchRequest { resource: made.name.clone(), page_size: 100, ..Default::default() };
    let found = async || {
        let records = client.audit().search(search.clone()).await.map(|found| found.records).unwrap_or_default();
        let imports = records.into_iter().filter(|record| record.action.starts_with("KeyService.ImportKey"));
        imports.filter(|record| !record.detail.contains_key("validate_only")).collect::<Vec<_>>()
    };
    until("the records of three imports", SOON, async || found().await.len() == 3).await;
    for record in found().await {
        assert_eq!(record.detail.get("wrapping_key"), Some(&format!("{WRAPPING}/versions/1")));
        assert!(!format!("{:?}", record.detail).contains(&check_value), "{record:?}");
    }
    cluster.stop_all().await;
}

/// A private key makes signatures that its public half verifies, which never was here.
async fn signs_as_brought(client: &Client, to: &[u8]) {
    let pair = KeyType::Ed25519.generate().expect("draws");
    let request = kms::ImportKeyRequest {
        key: Some(key("releases", Algorithm::Ed25519)),
        material: wrapped(to, pair.private.expose()),
        ..Default::default()
    };
    let name = client.keys().import(request).await.expect("imports").name;
    let sign = kms::SignRequest { name, message: b"m".to_vec(), ..Default::default() };
    let signature = client.crypto().sign(sign).await.expect("signs").signature;
    assert_eq!(SignatureScheme::Ed25519.verify(&pair.public, Signed::Message(b"m"), &signature), Ok(()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_repeated_import_makes_one_version() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let to = wrapping_key(&client).await;
    let request_id = chancery_client::api::request_id;
    let first = kms::ImportKeyRequest {
        key: Some(key("cookies", Algorithm::HmacSha256)),
        material: wrapped(&to, &SECRET),
        request_id: request_id(),
        ..Default::default()
    };
    let made = client.keys().import(first.clone()).await.expect("imports");
    let next = kms::ImportKeyVersionRequest {
        name: made.name.clone(),
        material: wrapped(&to, &[7; 32]),
        etag: made.etag.clone(),
        request_id: request_id(),
        ..Default::default()
    };
    assert_eq!(client.keys().import_version(next.clone()).await.expect("imports").primary_version, 2);
    // The same key in another wrapping is another request.
    let other = kms::ImportKeyVersionRequest { material: wrapped(&to, &[7; 32]), etag: String::new(), ..next.clone() };
    assert_eq!(reason(client.keys().import_version(other).await), Err(Some(Reason::RequestIdReused)));
    // A retry is answered also when it could not be carried out any more.
    client
        .keys()
        .disable(kms::DisableKeyRequest { name: WRAPPING.into(), ..Default::default() })
        .await
        .expect("disables");
    for _ in 0..2 {
        assert_eq!(client.keys().import(first.clone()).await.expect("is answered again").name, made.name);
        assert_eq!(client.keys().import_version(next.clone()).await.expect("is answered again").primary_version, 2);
    }
    assert_eq!(versions(&client, &made.name).await.len(), 2);
    let again = kms::ImportKeyVersionRequest { request_id: request_id(), etag: String::new(), ..next };
    assert_eq!(
        reason(client.keys().import_version(again).await),
        Err(Some(Reason::KeyDisabled)),
        "of the wrapping key"
    );
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn what_is_no_key_for_it_is_refused_and_makes_nothing() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let to = wrapping_key(&client).await;
    client.keys().create(key("letters", Algorithm::RsaOaep2048Sha256)).await.expect("creates");
    let good = kms::ImportKeyRequest {
        key: Some(key("cookies", Algorithm::HmacSha256)),
        material: wrapped(&to, &SECRET),
        ..Default::default()
    };
    let of = |change: &dyn Fn(&mut kms::WrappedKey)| {
        let mut material = good.material.clone().expect("is there");
        change(&mut material);
        kms::ImportKeyRequest { material: Some(material), ..good.clone() }
    };
    let as_a = |algorithm| kms::ImportKeyRequest { key: Some(key("cookies", algorithm)), ..good.clone() };
    let inside = kms::CreateKeyRequest { validate_only: true, ..key("cookies", Algorithm::HmacSha256) };
    for (what, request, expected) in [
        ("nothing", kms::ImportKeyRequest { material: None, ..good.clone() }, Reason::InvalidArgument),
        ("no key", kms::ImportKeyRequest { key: None, ..good.clone() }, Reason::InvalidArgument),
        ("a dry run inside", kms::ImportKeyRequest { key: Some(inside), ..good.clone() }, Reason::InvalidArgument),
        ("a changed byte", of(&|material| material.wrapped[400] ^= 1), Reason::InvalidCiphertext),
        ("another format", of(&|material| material.format = kms::KeyFormat::Jwk.into()), Reason::InvalidArgument),
        ("an unknown format", of(&|material| material.format = 99), Reason::InvalidArgument),
        ("no version", of(&|material| material.wrapping_version = 0), Reason::InvalidArgument),
        ("an unknown version", of(&|material| material.wrapping_version = 2), Reason::NotFound),
        ("an unknown key", of(&|material| material.wrapping_key = format!("{PARENT}/keys/none")), Reason::NotFound),
        (
            "a key that decrypts",
            of(&|material| material.wrapping_key = format!("{PARENT}/keys/letters")),
            Reason::WrongPurpose,
        ),
        (
            "another namespace's",
            of(&|material| material.wrapping_key = "namespaces/pay/keys/wrapping".into()),
            Reason::InvalidArgument,
        ),
        ("a private key", as_a(Algorithm::Ed25519), Reason::InvalidArgument),
        ("a wrapping key", as_a(Algorithm::RsaAesKeyWrap3072Sha256), Reason::InvalidArgument),
    ] {
        assert_eq!(reason(client.keys().import(request).await), Err(Some(expected)), "{what}");
    }
    let listed = client.keys().list(kms::ListKeysRequest { parent: PARENT.into(), ..Default::default() }).await;
    assert_eq!(listed.expect("lists").keys.len(), 2, "nothing was made");
    client.keys().import(good.clone()).await.expect("imports");
    assert_eq!(reason(client.keys().import(good).await), Err(Some(Reason::AlreadyExists)));

    // What a wrapping key opens nobody sees: it does nothing else, and never leaves.
    let material = wrapped(&to, &SECRET).expect("is there");
    let ciphertext = material.wrapped;
    let decrypt = kms::AsymmetricDecryptRequest { name: WRAPPING.into(), version: 1, ciphertext, ..Default::default() };
    assert_eq!(reason(client.crypto().asymmetric_decrypt(decrypt).await), Err(Some(Reason::WrongPurpose)));
    let exportable = kms::CreateKeyRequest { exportable: true, ..key("other", Algorithm::RsaAesKeyWrap3072Sha256) };
    assert_eq!(reason(client.keys().create(exportable).await), Err(Some(Reason::InvalidArgument)));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_key_leaves_only_if_that_was_said_and_only_to_its_recipient() {
    let cluster = Cluster::form(3).await;
    let client = cluster.client().await;
    let to = wrapping_key(&client).await;
    let recipient = KeyType::Rsa2048.generate().expect("draws");
    let export = |name: &str, version| kms::ExportKeyVersionRequest {
        name: format!("{PARENT}/keys/{name}"),
        version,
        recipient: recipient.public.clone(),
        ..Default::default()
    };
    client.keys().create(key("stays", Algorithm::Aes256Gcm)).await.expect("creates");
    assert_eq!(reason(client.keys().export_version(export("stays", 0)).await), Err(Some(Reason::PreconditionFailed)));

    let request = kms::ImportKeyRequest {
        key: Some(kms::CreateKeyRequest { exportable: true, ..key("leaves", Algorithm::Aes256Gcm) }),
        material: wrapped(&to, &SECRET),
        ..Default::default()
    };
    let made = client.keys().import(request).await.expect("imports");
    assert!(made.exportable);
    client
        .keys()
        .rotate(kms::RotateKeyRequest { name: made.name.clone(), ..Default::default() })
        .await
        .expect("rotates");
    let nodes = [cluster.client_of_node(0).await, cluster.client_of_node(1).await, cluster.client_of_node(2).await];
    for node in &nodes {
        let answer = node.keys().export_version(export("leaves", 1)).await.expect("exports");
        assert_eq!((answer.version, answer.format(), &answer.check_value), (1, kms::KeyFormat::Raw, &made.check_value));
        let opened = key_wrap::unwrap_with(recipient.private.expose(), &answer.wrapped).expect("opens");
        assert_eq!(opened.expose(), SECRET);
        let newest = node.keys().export_version(export("leaves", 0)).await.expect("exports");
        assert_eq!(newest.version, 2);
    }
    let pem = kms::ExportKeyVersionRequest {
        recipient: ::kms::public::to_pem(&recipient.public).into_bytes(),
        ..export("leaves", 1)
    };
    client.keys().export_version(pem).await.expect("exports");
    let nobody = kms::ExportKeyVersionRequest { recipient: b"nobody".to_vec(), ..export("leaves", 1) };
    assert_eq!(reason(client.keys().export_version(nobody).await), Err(Some(Reason::InvalidArgument)));
    assert_eq!(reason(client.keys().export_version(export("leaves", 9)).await), Err(Some(Reason::NotFound)));

    only_for_an_admin(&cluster, &to, export("leaves", 1)).await;

    let digest = crypto::hash::sha256(&recipient.public).iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let digest = format!("sha256:{digest}");
    let search = audit::SearchRequest { resource: made.name.clone(), page_size: 100, ..Default::default() };
    let told = async |node: &Client| {
        let records = node.audit().search(search.clone()).await.map(|found| found.records).unwrap_or_default();
        let exports = records.iter().filter(|record| record.action == "KeyService.ExportKeyVersion");
        exports.filter(|record| record.detail.get("recipient") == Some(&digest)).count()
    };
    for node in &nodes {
        until("a record that names the recipient", SOON, async || told(node).await >= 2).await;
    }

    let disable = kms::DisableKeyRequest { name: made.name, version: 1, ..Default::default() };
    client.keys().disable(disable).await.expect("disables");
    for node in &nodes {
        assert_eq!(reason(node.keys().export_version(export("leaves", 1)).await), Err(Some(Reason::KeyDisabled)));
    }
    cluster.stop_all().await;
}

/// Those who manage keys, and those who use them, may have none.
async fn only_for_an_admin(cluster: &Cluster, to: &[u8], export: kms::ExportKeyVersionRequest) {
    for role in ["key-admin", "key-user"] {
        let theirs = operator(cluster, role, Some((role, PARENT))).await;
        assert_eq!(reason(theirs.keys().export_version(export.clone()).await), Err(Some(Reason::PermissionDenied)));
        let (name, material) = (export.name.clone(), wrapped(to, &[7; 32]));
        let bring = kms::ImportKeyVersionRequest { name, material, ..Default::default() };
        assert_eq!(reason(theirs.keys().import_version(bring).await), Err(Some(Reason::PermissionDenied)));
    }
}
