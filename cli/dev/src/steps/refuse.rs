//! Step 12: checks that an unregistered process of the same user gets no SVID.
//!
//! On a reused cluster, the user may have added a registration entry that matches all their processes. In that case the
//! step is skipped, unless the process gets the SPIFFE ID of a tour workload, which is always a failure.

use types::Reason;

use super::super::dev_cluster::DevCluster;
use super::super::report::StepOutcome;
use super::super::step_error::StepError;
use super::super::wait::{PollResult, WAIT_TIMEOUT, poll_until};
use super::super::workload::WorkloadEvent;
use super::super::workload_process::Workload;
use super::register::{WORKLOADS, spiffe_id};

pub(crate) async fn run(cluster: &mut DevCluster) -> Result<StepOutcome, StepError> {
    poll_until(WAIT_TIMEOUT, async || {
        let mut unregistered = Workload::start(cluster.program(), &cluster.agent_socket(), &["fetch"])?;
        let event = unregistered.next_event().await?;
        unregistered.wait().await?;
        match event {
            WorkloadEvent::Unavailable { message } => Ok(PollResult::Pending(message)),
            event => evaluate(event).map(PollResult::Ready),
        }
    })
    .await
}

fn evaluate(event: WorkloadEvent) -> Result<StepOutcome, StepError> {
    match event {
        WorkloadEvent::Refused { reason } if reason == Reason::PermissionDenied.as_str() => {
            Ok(StepOutcome::Passed("unregistered process: no identity issued".to_owned()))
        }
        WorkloadEvent::Identity { spiffe_id: issued_id }
            if WORKLOADS.iter().all(|name| spiffe_id(name) != issued_id) =>
        {
            Ok(StepOutcome::Skipped(format!("matched an entry that you added: {issued_id}")))
        }
        other => Err(StepError::new(format!("expected an unregistered process to be refused, got {other:?}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unregistered_process_never_gets_tour_identity() {
        let identity = |spiffe_id: String| evaluate(WorkloadEvent::Identity { spiffe_id });
        assert!(matches!(identity("spiffe://td.test/ns/default/all".to_owned()), Ok(StepOutcome::Skipped(_))));
        for name in WORKLOADS {
            assert!(identity(spiffe_id(name)).is_err(), "{name}");
        }
        let refused = |reason: Reason| evaluate(WorkloadEvent::Refused { reason: reason.as_str().to_owned() });
        assert!(matches!(refused(Reason::PermissionDenied), Ok(StepOutcome::Passed(_))));
        assert!(refused(Reason::Internal).is_err());
    }
}
