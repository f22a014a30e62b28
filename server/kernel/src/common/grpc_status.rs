//! Converts refusals to and from gRPC statuses. Each status has a standard code for generic clients, and a
//! `google.rpc.ErrorInfo` with the Chancery reason and cause.

use std::collections::HashMap;
use std::time::Duration;

use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};
use transport::status::ERROR_DOMAIN;
pub use transport::status::refusal;
use types::{Cause, Reason, Refusal};

/// Converts a refusal to a status, adding `RetryInfo` if the error is transient.
#[must_use]
pub fn status(refusal: &Refusal) -> Status {
    let mut details = ErrorDetails::new();
    details.set_error_info(refusal.reason.as_str(), ERROR_DOMAIN, metadata(refusal));
    if let Some(delay) = retry_after(refusal) {
        details.set_retry_info(Some(delay));
    }
    Status::with_error_details(code(refusal.reason), refusal.message.clone(), details)
}

/// Returns the `metadata` of a refusal's `ErrorInfo`.
pub(crate) fn metadata(refusal: &Refusal) -> HashMap<String, String> {
    refusal.cause().map(|cause| (Cause::METADATA_KEY.to_owned(), cause.to_string())).into_iter().collect()
}

/// Returns the gRPC code for a reason.
#[must_use]
pub const fn code(reason: Reason) -> Code {
    match reason {
        Reason::NotFound => Code::NotFound,
        Reason::PermissionDenied => Code::PermissionDenied,
        Reason::AlreadyExists => Code::AlreadyExists,
        Reason::InvalidArgument
        | Reason::OutsideNamespace
        | Reason::InvalidCiphertext
        | Reason::InvalidSignature
        | Reason::RequestIdReused
        | Reason::RequestIdExpired => Code::InvalidArgument,
        Reason::Conflict | Reason::ChecksumMismatch => Code::Aborted,
        Reason::PreconditionFailed
        | Reason::KeyDisabled
        | Reason::WrongPurpose
        | Reason::RestoreQuarantine
        | Reason::KeyDestroyed
        | Reason::VersionTooOld
        | Reason::NamespaceClosed
        | Reason::NotDue
        | Reason::VersionInUse
        | Reason::SubjectErased
        | Reason::LegalHold
        | Reason::ApprovalRequired
        | Reason::AlreadyInitialized => Code::FailedPrecondition,
        Reason::LimitExceeded | Reason::UsageExhausted | Reason::BudgetExhausted | Reason::RateLimited => {
            Code::ResourceExhausted
        }
        Reason::TokenRejected | Reason::CredentialRejected => Code::Unauthenticated,
        Reason::UnsealFailed => Code::InvalidArgument,
        Reason::Sealed
        | Reason::NodeNotReady
        | Reason::NoQuorum
        | Reason::NoAuthority
        | Reason::NotInitialized
        | Reason::AuditUnavailable
        | Reason::Draining
        | Reason::Removed
        | Reason::DiskFull
        | Reason::ProtectionPending => Code::Unavailable,
        Reason::PropagationPending => Code::DeadlineExceeded,
        Reason::Unimplemented => Code::Unimplemented,
        Reason::Internal => Code::Internal,
    }
}

/// Returns how long a client should wait before retrying, or `None` if there is no suggested delay.
pub fn retry_after(refusal: &Refusal) -> Option<Duration> {
    match refusal.reason {
        Reason::RateLimited => refusal.retry_delay(),
        // A short delay is enough, because the node waits while handling the retry if it needs to.
        Reason::Conflict | Reason::PropagationPending | Reason::ChecksumMismatch => Some(Duration::from_millis(50)),
        // Slightly longer than a leadership transfer takes.
        Reason::DiskFull | Reason::ProtectionPending => Some(Duration::from_secs(1)),
        Reason::NoQuorum | Reason::NodeNotReady | Reason::NoAuthority => Some(Duration::from_millis(500)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_round_trip_through_status() {
        for reason in &Reason::ALL {
            let cause = (*reason == Reason::PreconditionFailed).then_some(Cause::EtagMismatch);
            let original = Refusal::new(*reason, "test message").with_cause(cause);
            let status = status(&original);
            assert_eq!(refusal(&status), Some(original));
            assert_ne!(status.code(), Code::Ok);
            assert_ne!(status.code(), Code::Unknown);
        }
    }

    #[test]
    fn error_docs_list_every_reason_and_code() {
        let page = include_str!("../../../../docs/spec/errors.md");
        let listed: Vec<_> = page.lines().filter(|line| line.starts_with("| `")).collect();
        assert_eq!(listed.len(), Reason::ALL.len(), "docs/spec/errors.md");
        for (line, reason) in listed.iter().zip(&Reason::ALL) {
            let code = format!("{:?}", code(*reason)).to_lowercase();
            let mut cells = line.split('|').map(|cell| cell.trim().trim_matches('`'));
            let name = cells.nth(1);
            let documented_code = cells.next().map(|documented_code| documented_code.replace('_', "").to_lowercase());
            assert_eq!((name, documented_code), (Some(reason.as_str()), Some(code)), "docs/spec/errors.md");
        }
    }

    #[test]
    fn retry_delay_survives_forwarding() {
        let original = Refusal::rate_limited("too many calls", Duration::from_micros(1_500));
        let forwarded = status(&refusal(&status(&original)).expect("has a reason"));
        let delay = forwarded.get_details_retry_info().and_then(|info| info.retry_delay);
        assert_eq!(delay, Some(Duration::from_millis(2)));
    }

    #[test]
    fn foreign_status_has_no_refusal() {
        assert_eq!(refusal(&Status::unavailable("proxy")), None);
    }
}
