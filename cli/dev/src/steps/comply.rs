//! Step 20: runs the compliance checks, and shows which ones a development cluster fails.

use chancery_client::proto::compliance::v1::GetComplianceStatusRequest;
use compliance::Status;

use super::super::dev_cluster::DevCluster;
use super::super::report::{StepOutcome, wrap};
use super::super::step_error::StepError;

/// The check that the development cluster's file seal must fail.
const SEAL_CHECK: &str = "seal-storage";

pub(crate) async fn run(cluster: &DevCluster) -> Result<StepOutcome, StepError> {
    let results = cluster.client()?.compliance().status(GetComplianceStatusRequest::default()).await?.results;
    let with_status = |status: Status| -> Vec<&str> {
        results.iter().filter(|result| result.status == status.as_str()).map(|result| result.check.as_str()).collect()
    };
    let passed = with_status(Status::Pass).len();
    let failed = with_status(Status::Fail);
    StepError::ensure(failed.contains(&SEAL_CHECK), || format!("the file seal did not fail the check {SEAL_CHECK}"))?;
    Ok(StepOutcome::Passed(format!(
        "{passed} checks pass, {} not assessed; a dev cluster fails {}:\n{}",
        with_status(Status::NotAssessed).len(),
        failed.len(),
        wrap(&failed.join(", ")),
    )))
}
