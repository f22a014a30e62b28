//! The backoff that all calls of a client share when the cluster asks for it (docs/spec/lease.md §5).
//!
//! A client normally hedges and fails over at once. If thousands of agents do that, their new connections overload the
//! remaining nodes, whose own agents then time out and do the same.

use std::time::Duration;

use tokio::time::Instant;
use types::Reason;

use crate::error::NodeFailureKind;
use crate::retry_policy::RetryDecision;

/// Reports are spread over this many backoffs, so that a node receives about 250 a second.
pub(crate) const REPORT_DELAY_BACKOFFS: u32 = 8;
const DOUBLINGS_MAX: u32 = 5;
/// A slow node is left only after this many failures in a row, because a new connection costs far more than a call.
/// Keepalives notice a node that is dead or hangs.
const SLOW_FAILURES_MAX: u32 = 3;

/// What a failed attempt says about its node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Failure {
    /// Nothing. Another node would answer the same.
    Call,
    /// It refused one call, perhaps only for one tenant. That must not delay the other calls.
    Refused,
    /// It does not serve, and asking costs it little.
    Down,
    /// It is connected, but did not answer a call in time.
    Slow,
    /// It takes no connection or no stream, perhaps because it is overloaded.
    Unavailable,
}

impl Failure {
    pub(crate) fn of(decision: &RetryDecision, opens_stream: bool) -> Self {
        match decision {
            RetryDecision::Fail(_) | RetryDecision::RateLimited { .. } => Self::Call,
            RetryDecision::Sealed
            | RetryDecision::NotInitialized(_)
            | RetryDecision::UntrustedKey
            | RetryDecision::Retry { kind: NodeFailureKind::Other, unreachable: true, .. } => Self::Down,
            RetryDecision::Retry { refusal: Some(error), .. } if !opens_stream => match error.reason() {
                Some(Reason::Conflict | Reason::PropagationPending | Reason::ProtectionPending) => Self::Call,
                _ => Self::Refused,
            },
            RetryDecision::Retry { kind: NodeFailureKind::TimedOut, unreachable: false, .. } if !opens_stream => {
                Self::Slow
            }
            RetryDecision::Retry { .. } => Self::Unavailable,
        }
    }
}

/// When a client may make its next attempt, and whether it should change the node.
#[derive(Default)]
pub(crate) struct SharedBackoff {
    /// The number of failures since the last success that may have been caused by overload.
    failures: u32,
    /// The end of the last pause.
    pub(crate) resume_at: Option<Instant>,
}

impl SharedBackoff {
    pub(crate) fn record_success(&mut self) {
        *self = Self { failures: 0, resume_at: self.resume_at.map(|resume_at| resume_at.min(Instant::now())) };
    }

    /// Records the failure of an attempt, and returns whether to move to the next node. The client pauses for `pause`,
    /// and twice as long after each further sign of overload.
    pub(crate) fn record_failure(&mut self, failure: Failure, started: Instant, pause: Duration) -> bool {
        match failure {
            Failure::Call => false,
            Failure::Refused => true,
            // Attempts that were in flight together count as one.
            _ if self.resume_at.is_some_and(|resume_at| started < resume_at) => failure != Failure::Slow,
            Failure::Down => {
                self.resume_at = Some(Instant::now() + pause);
                true
            }
            Failure::Slow | Failure::Unavailable => {
                self.resume_at = Some(Instant::now() + pause * (1 << self.failures.min(DOUBLINGS_MAX)));
                self.failures = self.failures.saturating_add(1);
                failure != Failure::Slow || self.failures.is_multiple_of(SLOW_FAILURES_MAX)
            }
        }
    }
}

/// Returns a random duration of up to `max`.
pub(crate) fn jitter(max: Duration) -> Duration {
    max.mul_f64(f64::from(u16::from_le_bytes(crypto::entropy::array())) / f64::from(u16::MAX))
}

#[cfg(test)]
mod tests {
    use tonic::{Code, Status};
    use tonic_types::{ErrorDetails, StatusExt as _};
    use transport::status::ERROR_DOMAIN;

    use super::*;
    use crate::retry_policy::{classify, timed_out};

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns the seconds that the client pauses after the failure, and whether it moves.
    async fn fail(backoff: &mut SharedBackoff, decision: RetryDecision, opens_stream: bool) -> (u64, bool) {
        let moves = backoff.record_failure(Failure::of(&decision, opens_stream), Instant::now(), SECOND);
        let pause = backoff.resume_at.map_or(Duration::ZERO, |resume_at| resume_at - Instant::now());
        tokio::time::advance(pause).await;
        (pause.as_secs(), moves)
    }

    #[tokio::test(start_paused = true)]
    async fn pauses_double_and_a_slow_node_is_left_late() {
        let mut backoff = SharedBackoff::default();
        for expected in [(1, false), (2, false), (4, true), (8, false), (16, false), (32, true), (32, false)] {
            assert_eq!(fail(&mut backoff, timed_out(), false).await, expected);
        }
        assert_eq!(fail(&mut backoff, RetryDecision::Sealed, false).await, (1, true));
        backoff.record_success();
        assert_eq!(fail(&mut backoff, timed_out(), true).await, (1, true));
    }

    #[tokio::test(start_paused = true)]
    async fn refused_call_does_not_delay_other_calls() {
        for (reason, opens_stream, expected) in [
            (Reason::NoAuthority, false, (0, true)),
            (Reason::AuditUnavailable, false, (0, true)),
            (Reason::PropagationPending, false, (0, false)),
            (Reason::RateLimited, true, (0, false)),
            (Reason::NodeNotReady, true, (1, true)),
        ] {
            let details = ErrorDetails::with_error_info(reason.as_str(), ERROR_DOMAIN, []);
            let decision = classify(&Status::with_error_details(Code::Unavailable, "no", details), None);
            assert_eq!(fail(&mut SharedBackoff::default(), decision, opens_stream).await, expected, "{reason:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_failures_count_as_one() {
        let mut backoff = SharedBackoff::default();
        let started = Instant::now();
        for _ in 0..SLOW_FAILURES_MAX {
            assert!(!backoff.record_failure(Failure::Slow, started, SECOND));
        }
        assert_eq!(backoff.resume_at, Some(started + SECOND));
    }
}
