//! The steps of the tour, one per file. Each performs an action that a user could perform, and checks the result.

pub(crate) mod audit;
pub(crate) mod cluster;
pub(crate) mod comply;
pub(crate) mod create;
pub(crate) mod decrypt;
pub(crate) mod drill;
pub(crate) mod encrypt;
pub(crate) mod erase;
pub(crate) mod failover;
pub(crate) mod grant;
mod load;
pub(crate) mod mask;
pub(crate) mod mesh;
pub(crate) mod mtls;
pub(crate) mod pki;
pub(crate) mod refuse;
pub(crate) mod register;
pub(crate) mod rewrap;
pub(crate) mod rotate;
pub(crate) mod schedule;
pub(crate) mod unseal;
pub(crate) mod vault;

use chancery_client::proto::kms::v1::{CreateKeyRequest, GetKeyRequest, Key};

use crate::dev_cluster::{DevCluster, PARENT};
use crate::step_error::{StepError, allow_existing};

/// The key that the tour uses.
pub(crate) const KEY: &str = "namespaces/default/keys/orders";
/// Rotation period in seconds, short enough that the tour sees a scheduled rotation.
const ROTATION_PERIOD_SECS: i64 = 5;

/// Creates an encryption key unless it exists, and returns its resource name.
pub(crate) async fn ensure_key(cluster: &DevCluster, key_id: &str) -> Result<String, StepError> {
    let request = CreateKeyRequest { parent: PARENT.to_owned(), key_id: key_id.to_owned(), ..Default::default() };
    allow_existing(cluster.client()?.keys().create(request).await)?;
    Ok(format!("{PARENT}/keys/{key_id}"))
}

async fn get_key(cluster: &DevCluster) -> Result<Key, StepError> {
    Ok(cluster.client()?.keys().get(GetKeyRequest { name: KEY.to_owned() }).await?)
}
