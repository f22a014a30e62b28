//! The gRPC statuses that the Workload API and SDS return for failures.

use std::time::Duration;

use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};
use types::Refusal;

use crate::attest::AttestError;
use crate::upstream::UpstreamError;

/// The retry delay suggested to a workload in an `Unavailable` status.
const RETRY_DELAY: Duration = Duration::from_secs(1);

pub(crate) fn upstream_status(error: &UpstreamError) -> Status {
    match error {
        UpstreamError::Refused(_) => Status::permission_denied(format!("no identity issued: {error}")),
        UpstreamError::Unavailable(_)
        | UpstreamError::InvalidResponse(_)
        | UpstreamError::EnrollmentExpired(_)
        | UpstreamError::ClocksDisagree => retry_later(error.to_string()),
        UpstreamError::RateLimited(refusal) => rate_limited(refusal),
    }
}

/// Returns a `ResourceExhausted` status with the refusal's retry delay.
pub(crate) fn rate_limited(refusal: &Refusal) -> Status {
    let details = ErrorDetails::with_retry_info(Some(refusal.retry_delay().unwrap_or(RETRY_DELAY)));
    Status::with_error_details(Code::ResourceExhausted, refusal.message.clone(), details)
}

/// Returns an `Unavailable` status with a retry delay.
pub(crate) fn retry_later(message: impl Into<String>) -> Status {
    Status::with_error_details(Code::Unavailable, message, ErrorDetails::with_retry_info(Some(RETRY_DELAY)))
}

pub(crate) fn attest_error_status(error: &AttestError) -> Status {
    match error {
        AttestError::Exited | AttestError::Changed => Status::permission_denied(error.to_string()),
        AttestError::Io(cause) => {
            tracing::warn!(%cause, "cannot attest a process");
            Status::permission_denied("no identity issued: the process could not be attested")
        }
    }
}
