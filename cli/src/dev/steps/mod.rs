//! The steps of the tour, one per file. Each performs an action that a user could perform, and checks the result.

pub(crate) mod audit;
pub(crate) mod cluster;
pub(crate) mod create;
pub(crate) mod decrypt;
pub(crate) mod encrypt;
pub(crate) mod failover;
pub(crate) mod grant;
mod load;
pub(crate) mod mesh;
pub(crate) mod mtls;
pub(crate) mod refuse;
pub(crate) mod register;
pub(crate) mod rewrap;
pub(crate) mod rotate;
pub(crate) mod schedule;
pub(crate) mod unseal;

use chancery_client::proto::kms::v1::{GetKeyRequest, Key};

use super::dev_cluster::DevCluster;
use super::step_error::StepError;

/// The key that the tour uses.
pub(crate) const KEY: &str = "namespaces/default/keys/orders";
const PARENT: &str = "namespaces/default";
/// Rotation period in seconds, short enough that the tour sees a scheduled rotation.
const ROTATION_PERIOD_SECS: i64 = 5;

async fn get_key(cluster: &DevCluster) -> Result<Key, StepError> {
    Ok(cluster.client()?.keys().get(GetKeyRequest { name: KEY.to_owned() }).await?)
}
