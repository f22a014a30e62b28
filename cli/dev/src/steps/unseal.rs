//! Step 2: checks that every node is unsealed. With the file seal, a node unseals automatically at startup.

use chancery_client::proto::cluster::v1::{SealServiceGetStatusRequest, UnsealRequest};

use super::super::dev_cluster::DevCluster;
use super::super::report::StepOutcome;
use super::super::step_error::StepError;

pub(crate) async fn run(cluster: &mut DevCluster) -> Result<StepOutcome, StepError> {
    let mut seals = Vec::new();
    for node in &cluster.nodes {
        let seal = cluster.node_client(node)?.seal();
        let mut status = seal.status(SealServiceGetStatusRequest {}).await?;
        if status.sealed {
            status = seal.unseal(UnsealRequest::default()).await?;
        }
        StepError::ensure(!status.sealed && status.initialized, || format!("{} is still sealed", node.name))?;
        seals.push(status.seal_type);
    }
    seals.sort();
    seals.dedup();
    let count = cluster.nodes.len();
    let kind = seals.join(", ");
    Ok(StepOutcome::Passed(format!("{count} of {count} unsealed ({kind} seal: for development only)")))
}
