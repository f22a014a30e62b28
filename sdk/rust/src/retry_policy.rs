//! Retry policy: classifies failures and computes backoff. It performs no I/O and reads no clock. The retry and
//! failover loop is in `client`.

use std::time::Duration;

use tonic::{Code, Status};
use tonic_types::StatusExt as _;
use transport::tls::{ConnectFailure, ConnectFailureKind};
use types::{Cause, Reason};

use crate::error::{Error, NodeFailureKind};

const INITIAL_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// How to proceed after an attempt on one node fails.
#[derive(Debug)]
pub(crate) enum RetryDecision {
    /// The error is permanent and is returned to the caller.
    Fail(Error),
    /// The node is sealed and cannot serve requests until it is unsealed.
    Sealed,
    /// The node has not joined a cluster yet.
    NotInitialized(Error),
    /// Another node, or this one later, may succeed. The refusal is returned if none does.
    Retry {
        kind: NodeFailureKind,
        message: String,
        refusal: Option<Error>,
        /// Minimum retry delay requested by the node.
        retry_after: Option<Duration>,
        /// Whether the node could not be reached at all.
        unreachable: bool,
    },
    /// The caller exceeded a rate limit. It must wait and ask the same node again, instead of loading the others.
    RateLimited { error: Error, retry_after: Duration },
    /// The node's key is not pinned, so the trust document may be outdated.
    UntrustedKey,
}

/// Classifies a failed attempt from its status and the connector's last failure.
pub(crate) fn classify(status: &Status, connect_failure: Option<ConnectFailure>) -> RetryDecision {
    if let Some(refusal) = transport::status::refusal(status) {
        return classify_refusal(refusal.reason, status);
    }
    // A status without a Chancery reason came from the transport.
    match (status.code(), connect_failure) {
        (
            Code::Unavailable | Code::Unknown | Code::Internal | Code::Cancelled,
            Some(ConnectFailure { kind, message }),
        ) => match kind {
            ConnectFailureKind::UntrustedKey => RetryDecision::UntrustedKey,
            ConnectFailureKind::Unreachable => retry(NodeFailureKind::Other, message, true),
            ConnectFailureKind::TimedOut => retry(NodeFailureKind::TimedOut, message, true),
            ConnectFailureKind::Handshake => retry(NodeFailureKind::Other, message, false),
            ConnectFailureKind::SshAgent => RetryDecision::Fail(Error::Setup(message)),
        },
        // tonic reports an expired timeout as `Cancelled`.
        (Code::Cancelled | Code::DeadlineExceeded, _) => {
            retry(NodeFailureKind::TimedOut, describe_transport_error(status), false)
        }
        (Code::Unavailable | Code::Unknown | Code::Aborted, _) => {
            retry(NodeFailureKind::Other, describe_transport_error(status), false)
        }
        (Code::Internal, None) if std::error::Error::source(status).is_some() => {
            retry(NodeFailureKind::Other, describe_transport_error(status), false)
        }
        _ => RetryDecision::Fail(Error::from_status(status)),
    }
}

/// Returns the decision for an attempt that timed out.
pub(crate) fn timed_out() -> RetryDecision {
    retry(NodeFailureKind::TimedOut, "no response in time".to_owned(), false)
}

/// Chooses the error to report if all attempts fail. Returns `newer`, unless `older` says that the change was committed
/// and `newer` does not.
pub(crate) fn most_informative(older: Option<Error>, newer: Option<Error>) -> Option<Error> {
    let is_committed =
        |error: &Error| error.reason() == Some(Reason::PropagationPending) || error.cause() == Some(Cause::Committed);
    match (older, newer) {
        (Some(older), Some(newer)) if is_committed(&older) && !is_committed(&newer) => Some(older),
        (older, newer) => newer.or(older),
    }
}

/// Returns the delay before round `round` (from 0). It doubles from 50 ms to 1 s, and `jitter` scales it to 50-100% so
/// that clients do not retry in lockstep after losing a leader.
pub(crate) fn backoff(round: u32, jitter: u8) -> Duration {
    let full = INITIAL_BACKOFF.saturating_mul(1 << round.min(8)).min(MAX_BACKOFF);
    full / 2 + full.mul_f64(f64::from(jitter) / 512.0)
}

fn classify_refusal(reason: Reason, status: &Status) -> RetryDecision {
    let error = Error::from_status(status);
    match reason {
        Reason::Sealed => RetryDecision::Sealed,
        Reason::NotInitialized => RetryDecision::NotInitialized(error),
        Reason::RateLimited => {
            let retry_after = status.get_details_retry_info().and_then(|info| info.retry_delay).unwrap_or(MAX_BACKOFF);
            RetryDecision::RateLimited { error, retry_after }
        }
        Reason::NodeNotReady
        | Reason::NoQuorum
        | Reason::NoAuthority
        | Reason::AuditUnavailable
        | Reason::Draining
        | Reason::Removed
        | Reason::Conflict
        | Reason::PropagationPending
        | Reason::ProtectionPending
        | Reason::DiskFull
        | Reason::ChecksumMismatch => RetryDecision::Retry {
            kind: NodeFailureKind::Other,
            message: error.to_string(),
            refusal: Some(error),
            retry_after: status.get_details_retry_info().and_then(|info| info.retry_delay),
            unreachable: false,
        },
        _ => RetryDecision::Fail(error),
    }
}

fn retry(kind: NodeFailureKind, message: String, unreachable: bool) -> RetryDecision {
    RetryDecision::Retry { kind, message, refusal: None, retry_after: None, unreachable }
}

/// Describes a transport failure by its innermost cause, which says more than tonic's "transport error".
fn describe_transport_error(status: &Status) -> String {
    let mut cause: &dyn std::error::Error = status;
    while let Some(source) = cause.source() {
        cause = source;
    }
    match cause.downcast_ref::<Status>() {
        Some(status) => format!("{}: {}", status.code(), status.message()),
        None => format!("connection lost: {cause}"),
    }
}

#[cfg(test)]
mod tests {
    use tonic_types::ErrorDetails;
    use transport::status::ERROR_DOMAIN;

    use super::*;

    fn refusal(code: Code, reason: Reason) -> Status {
        Status::with_error_details(code, "no", ErrorDetails::with_error_info(reason.as_str(), ERROR_DOMAIN, []))
    }

    fn name(decision: &RetryDecision) -> &'static str {
        match decision {
            RetryDecision::Fail(_) => "final",
            RetryDecision::Sealed => "sealed",
            RetryDecision::NotInitialized(_) => "not initialized",
            RetryDecision::Retry { unreachable: true, .. } => "unreachable",
            RetryDecision::Retry { .. } => "elsewhere",
            RetryDecision::RateLimited { .. } => "wait",
            RetryDecision::UntrustedKey => "untrusted",
        }
    }

    #[test]
    fn only_transient_refusals_are_retried() {
        for reason in &Reason::ALL {
            let expected = match reason {
                Reason::Sealed => "sealed",
                Reason::RateLimited => "wait",
                Reason::NotInitialized => "not initialized",
                Reason::NodeNotReady
                | Reason::NoQuorum
                | Reason::NoAuthority
                | Reason::AuditUnavailable
                | Reason::Draining
                | Reason::Removed
                | Reason::Conflict
                | Reason::PropagationPending
                | Reason::ProtectionPending
                | Reason::DiskFull
                | Reason::ChecksumMismatch => "elsewhere",
                _ => "final",
            };
            // The reason takes precedence over the status code.
            assert_eq!(name(&classify(&refusal(Code::Unavailable, *reason), None)), expected, "{reason:?}");
        }
    }

    #[test]
    fn transport_errors_are_retried() {
        let failure = |kind| Some(ConnectFailure { kind, message: String::new() });
        let refused = failure(ConnectFailureKind::Unreachable);
        let untrusted = failure(ConnectFailureKind::UntrustedKey);
        assert_eq!(name(&classify(&Status::unavailable("transport error"), refused)), "unreachable");
        assert_eq!(name(&classify(&Status::unavailable("transport error"), untrusted)), "untrusted");
        for status in [Status::unavailable(""), Status::unknown(""), Status::cancelled(""), Status::aborted("")] {
            assert_eq!(name(&classify(&status, None)), "elsewhere", "{status:?}");
        }
        assert_eq!(name(&classify(&Status::unimplemented(""), None)), "final");
        assert_eq!(name(&classify(&Status::internal("bug"), None)), "final");
    }

    #[test]
    fn timeouts_are_told_apart_from_other_failures() {
        let is_timeout = |decision| matches!(decision, RetryDecision::Retry { kind: NodeFailureKind::TimedOut, .. });
        let connect = |kind| classify(&Status::unavailable(""), Some(ConnectFailure { kind, message: String::new() }));
        assert!(is_timeout(timed_out()) && is_timeout(classify(&Status::deadline_exceeded(""), None)));
        assert!(is_timeout(connect(ConnectFailureKind::TimedOut)));
        assert!(!is_timeout(connect(ConnectFailureKind::Unreachable)));
    }

    #[test]
    fn committed_status_outranks_later_refusals() {
        let reported = |older: Option<Reason>, newer: Option<Reason>| {
            let error = |reason| Error::from_status(&refusal(Code::Unavailable, reason));
            most_informative(older.map(error), newer.map(error)).and_then(|error| error.reason())
        };
        let committed = Some(Reason::PropagationPending);
        let other = Some(Reason::NoQuorum);
        assert_eq!(
            (reported(committed, other), reported(committed, None), reported(other, committed)),
            (committed, committed, committed)
        );
        assert_eq!((reported(other, Some(Reason::Draining)), reported(None, other)), (Some(Reason::Draining), other));
    }

    #[test]
    fn backoff_doubles_up_to_one_second() {
        assert_eq!(backoff(0, 0), Duration::from_millis(25));
        assert!(backoff(0, 255) < Duration::from_millis(50));
        assert_eq!(backoff(1, 0), Duration::from_millis(50));
        assert_eq!(backoff(30, 0), Duration::from_millis(500));
        assert!(backoff(u32::MAX, 255) < Duration::from_secs(1));
    }
}
