//! Requests and calls for keys. Keys are created in the `default` namespace.

use chancery_client::{Client, Error};
use proto::kms::v1 as kms;

const PARENT: &str = "namespaces/default";

pub(crate) fn create_request(id: &str) -> kms::CreateKeyRequest {
    kms::CreateKeyRequest { parent: PARENT.into(), key_id: id.into(), ..Default::default() }
}

pub(crate) fn encrypt_request(name: &str) -> kms::EncryptRequest {
    kms::EncryptRequest { name: name.into(), plaintext: b"x".to_vec(), ..Default::default() }
}

pub(crate) fn decrypt_request(ciphertext: &[u8]) -> kms::DecryptRequest {
    kms::DecryptRequest { parent: PARENT.into(), ciphertext: ciphertext.to_vec(), ..Default::default() }
}

/// Returns a request that disables one version, or the whole key if `version` is 0.
pub(crate) fn disable_request(name: &str, version: u32) -> kms::DisableKeyRequest {
    kms::DisableKeyRequest { name: name.into(), version, ..Default::default() }
}

/// Creates a key with the default settings, and returns its resource name.
pub(crate) async fn create_key(client: &Client, id: &str) -> String {
    client.keys().create(create_request(id)).await.expect("creates").name
}

pub(crate) async fn create_key_with(client: &Client, id: &str, algorithm: kms::Algorithm) -> kms::Key {
    let request = kms::CreateKeyRequest { algorithm: algorithm.into(), ..create_request(id) };
    client.keys().create(request).await.expect("creates")
}

pub(crate) async fn get_key(client: &Client, name: &str) -> kms::Key {
    client.keys().get(kms::GetKeyRequest { name: name.into() }).await.expect("describes")
}

/// Rotates a key, and returns its new primary version.
pub(crate) async fn rotate(client: &Client, name: &str) -> u32 {
    let request = kms::RotateKeyRequest { name: name.into(), ..Default::default() };
    client.keys().rotate(request).await.expect("rotates").primary_version
}

pub(crate) async fn disable(client: &Client, name: &str, version: u32) {
    client.keys().disable(disable_request(name, version)).await.expect("disables");
}

pub(crate) async fn encrypt(client: &Client, name: &str) -> Result<kms::EncryptResponse, Error> {
    client.crypto().encrypt(encrypt_request(name)).await
}
