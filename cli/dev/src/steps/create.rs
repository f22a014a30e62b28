//! Step 3: creates a key with automatic rotation. Later runs check that the key still exists and still decrypts.

use std::path::PathBuf;

use chancery_client::proto::cluster::v1::{GetNamespaceRequest, Namespace, UpdateNamespaceRequest};
use chancery_client::proto::kms::v1::{
    Algorithm, CreateKeyRequest, DecryptRequest, EncryptRequest, GetKeyRequest, Key, UpdateKeyRequest,
};
use prost_types::Duration;
use transport::private_file;
use types::Reason;

use super::super::dev_cluster::DevCluster;
use super::super::report::StepOutcome;
use super::super::step_error::StepError;
use super::{KEY, PARENT, ROTATION_PERIOD_SECS};

/// Plaintext that the first run encrypts and every later run decrypts.
const CANARY: &[u8] = b"kept from the first run";

pub(crate) async fn run(cluster: &mut DevCluster) -> Result<StepOutcome, StepError> {
    lower_min_rotation_period(cluster).await?;
    let is_first_run = cluster.saved_state.key_id.is_none();
    match cluster.client()?.keys().get(GetKeyRequest { name: KEY.to_owned() }).await {
        // An earlier run skipped the tour, or was interrupted after creating the key.
        Ok(key) if is_first_run => {
            let key = set_period(cluster, key).await?;
            save_key(cluster, key).await
        }
        Ok(key) => verify_existing_key(cluster, key).await,
        Err(error) if is_first_run && error.reason() == Some(Reason::NotFound) => create_key(cluster).await,
        Err(error) => Err(error.into()),
    }
}

fn period() -> Option<Duration> {
    Some(Duration { seconds: ROTATION_PERIOD_SECS, nanos: 0 })
}

/// Lowers the namespace's minimum rotation period, which defaults to one hour.
async fn lower_min_rotation_period(cluster: &DevCluster) -> Result<(), StepError> {
    let namespaces = cluster.client()?.namespaces();
    let min_period = Some(Duration { seconds: 1, nanos: 0 });
    let namespace = namespaces.get(GetNamespaceRequest { name: PARENT.to_owned() }).await?;
    if namespace.min_rotation_period == min_period {
        return Ok(());
    }
    let namespace = Some(Namespace { name: namespace.name, min_rotation_period: min_period, ..Namespace::default() });
    let update_mask = Some(prost_types::FieldMask { paths: vec!["min_rotation_period".to_owned()] });
    namespaces.update(UpdateNamespaceRequest { namespace, update_mask, ..Default::default() }).await?;
    Ok(())
}

async fn create_key(cluster: &mut DevCluster) -> Result<StepOutcome, StepError> {
    let request = CreateKeyRequest {
        parent: PARENT.to_owned(),
        key_id: "orders".to_owned(),
        algorithm: Algorithm::Aes256Gcm.into(),
        rotation_period: period(),
        ..Default::default()
    };
    let key = cluster.client()?.keys().create(request).await?;
    StepError::ensure(key.primary_version == 1, || {
        format!("the new key starts at v{}, expected v1", key.primary_version)
    })?;
    save_key(cluster, key).await
}

/// Saves the key's ID, and encrypts the canary for later runs.
async fn save_key(cluster: &mut DevCluster, key: Key) -> Result<StepOutcome, StepError> {
    check_settings(&key)?;
    let request = EncryptRequest { name: KEY.to_owned(), plaintext: CANARY.to_vec(), ..Default::default() };
    let encrypted = cluster.client()?.crypto().encrypt(request).await?;
    private_file::write(&canary_path(cluster), &encrypted.ciphertext)?;
    cluster.saved_state.key_id = Some(key.key_id);
    cluster.layout.save_state(&cluster.saved_state).map_err(|failure| StepError::new(failure.to_string()))?;
    let primary = key.primary_version;
    Ok(StepOutcome::Passed(format!("keys/orders v{primary}, AES-256-GCM, rotates every {ROTATION_PERIOD_SECS} s")))
}

/// Checks that this is the key of the first run. A new key with the same name could not decrypt the old ciphertexts.
async fn verify_existing_key(cluster: &DevCluster, key: Key) -> Result<StepOutcome, StepError> {
    let saved_id = cluster.saved_state.key_id.as_deref();
    StepError::ensure(saved_id == Some(&key.key_id), || {
        format!("keys/orders has ID {}, but the previous run saved ID {}", key.key_id, saved_id.unwrap_or("none"))
    })?;
    let key = set_period(cluster, key).await?;
    check_settings(&key)?;
    let ciphertext = private_file::read(&canary_path(cluster))?;
    let request = DecryptRequest { parent: PARENT.to_owned(), ciphertext, ..Default::default() };
    let decrypted = cluster.client()?.crypto().decrypt(request).await?;
    StepError::ensure(decrypted.plaintext == CANARY, || {
        "the first run's ciphertext decrypted to the wrong plaintext".to_owned()
    })?;
    let primary = key.primary_version;
    Ok(StepOutcome::Passed(format!(
        "keys/orders exists at v{primary}; first run's ciphertext decrypts with v{}",
        decrypted.version
    )))
}

async fn set_period(cluster: &DevCluster, key: Key) -> Result<Key, StepError> {
    if key.rotation_period == period() {
        return Ok(key);
    }
    let request = UpdateKeyRequest {
        name: KEY.to_owned(),
        rotation_period: period(),
        update_mask: Some(prost_types::FieldMask { paths: vec!["rotation_period".to_owned()] }),
        ..Default::default()
    };
    Ok(cluster.client()?.keys().update(request).await?)
}

fn check_settings(key: &Key) -> Result<(), StepError> {
    StepError::ensure(key.enabled && key.rotation_period == period(), || {
        format!("keys/orders is not enabled or does not rotate every {ROTATION_PERIOD_SECS} s")
    })
}

fn canary_path(cluster: &DevCluster) -> PathBuf {
    cluster.layout.path("work").join("first-run.chy")
}
