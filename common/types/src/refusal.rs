//! Refusals: expected error responses, as opposed to faults. Callers match on the reason and the cause, never on the
//! message.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::limits::REFUSAL_MESSAGE_BYTES_MAX;
use crate::{Cause, Millis, ResourceKind, named_enum};

named_enum! {
    /// The reason a request was refused, sent as the stable `reason` of `google.rpc.ErrorInfo`. Add new reasons at
    /// the end.
    #[derive(Serialize, Deserialize)]
    pub enum Reason {
        /// The resource does not exist, or the caller may not see it. The two cases are indistinguishable (invariant
        /// 10).
        NotFound = "NOT_FOUND",
        /// The caller is authenticated and may see the resource, but may not perform the action.
        PermissionDenied = "PERMISSION_DENIED",
        /// The name is already in use.
        AlreadyExists = "ALREADY_EXISTS",
        /// A field is malformed or out of range.
        InvalidArgument = "INVALID_ARGUMENT",
        /// A concurrent write changed the preconditions. The leader retries, and returns this if conflicts persist.
        Conflict = "CONFLICT",
        /// The caller's condition (etag or `expect`) is not met.
        PreconditionFailed = "PRECONDITION_FAILED",
        /// A limit from a `limits` module would be exceeded.
        LimitExceeded = "LIMIT_EXCEEDED",
        /// The request ID was already used for a different request.
        RequestIdReused = "REQUEST_ID_REUSED",
        /// The request may already have been executed, but its idempotency record was evicted.
        RequestIdExpired = "REQUEST_ID_EXPIRED",
        /// The key or version is disabled.
        KeyDisabled = "KEY_DISABLED",
        /// The ciphertext, context or AAD failed authentication, or is not canonical.
        InvalidCiphertext = "INVALID_CIPHERTEXT",
        /// The rotation is no longer due, because another log entry already performed it.
        NotDue = "NOT_DUE",
        /// The namespace does not own this path or DNS name.
        OutsideNamespace = "OUTSIDE_NAMESPACE",
        /// The token is unknown, used or expired.
        TokenRejected = "TOKEN_REJECTED",
        /// The credential is unknown, revoked or expired.
        CredentialRejected = "CREDENTIAL_REJECTED",
        /// The node is sealed.
        Sealed = "SEALED",
        /// The node may not serve or sign: its lease has expired, it is starting or stopping, or its disk has failed.
        NodeNotReady = "NODE_NOT_READY",
        /// The cluster has no leader or no quorum.
        NoQuorum = "NO_QUORUM",
        /// The cluster is already initialized, or the data directory belongs to another cluster.
        AlreadyInitialized = "ALREADY_INITIALIZED",
        /// The cluster is not initialized yet.
        NotInitialized = "NOT_INITIALIZED",
        /// No active authority can sign now.
        NoAuthority = "NO_AUTHORITY",
        /// Unsealing failed, because of a wrong passphrase or a corrupt seal file.
        UnsealFailed = "UNSEAL_FAILED",
        /// The audit record cannot be written, so the response is withheld.
        AuditUnavailable = "AUDIT_UNAVAILABLE",
        /// This build does not implement the call.
        Unimplemented = "UNIMPLEMENTED",
        /// An internal error occurred. The node's log has details.
        Internal = "INTERNAL",
        /// The node is moving its clients away. Retry on another node.
        Draining = "DRAINING",
        /// The change is committed, but a node may still serve the previous state. Retry the same request to wait until
        /// no node can.
        PropagationPending = "PROPAGATION_PENDING",
        /// The node was removed from the cluster and never serves again.
        Removed = "REMOVED",
        /// The namespace was restored from a backup and has not been released from quarantine.
        RestoreQuarantine = "RESTORE_QUARANTINE",
        /// The leader's disk is nearly full. Changes are refused, while reads and cryptographic operations continue.
        DiskFull = "DISK_FULL",
        /// The key or version was destroyed.
        KeyDestroyed = "KEY_DESTROYED",
        /// The request needs a change that has not reached the backup destination or another site yet. Retry the same
        /// request.
        ProtectionPending = "PROTECTION_PENDING",
        /// The key's algorithm does not support the requested operation.
        WrongPurpose = "WRONG_PURPOSE",
        /// The signature or MAC is not valid for this message and key version.
        InvalidSignature = "INVALID_SIGNATURE",
        /// The version is below the key's minimum usable version.
        VersionTooOld = "VERSION_TOO_OLD",
        /// The namespace is destroyed or scheduled for destruction, so nothing in it can be used.
        NamespaceClosed = "NAMESPACE_CLOSED",
        /// The key version has reached its usage limit.
        UsageExhausted = "USAGE_EXHAUSTED",
        /// A key version that would be removed is, or may be, still in use.
        VersionInUse = "VERSION_IN_USE",
        /// The data does not match its checksum, so one of them was corrupted in transit.
        ChecksumMismatch = "CHECKSUM_MISMATCH",
        /// The change requires approval by other admins.
        ApprovalRequired = "APPROVAL_REQUIRED",
        /// The caller or its namespace exceeded a rate limit. The call did not run, and can be retried after a delay.
        RateLimited = "RATE_LIMITED",
        /// The data subject's key was erased.
        SubjectErased = "SUBJECT_ERASED",
        /// A legal hold blocks the erasure or destruction.
        LegalHold = "LEGAL_HOLD",
        /// The call needs more plaintext items than are left in the caller's budget for this period.
        BudgetExhausted = "BUDGET_EXHAUSTED",
    }
}

impl Reason {
    /// Returns whether a key operation was refused because the required version is disabled, too old or destroyed.
    #[must_use]
    pub const fn is_version_unusable(self) -> bool {
        matches!(self, Self::KeyDisabled | Self::VersionTooOld | Self::KeyDestroyed)
    }
}

/// A refusal with a message for the caller. The message never contains key material or anything else that the caller
/// may not know.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[error("{message} ({reason})")]
pub struct Refusal {
    /// The machine-readable reason.
    pub reason: Reason,
    /// The human-readable message: lowercase, without a final period, with user input in backticks.
    pub message: String,
    /// Boxed, to keep every `Result` with a refusal small.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cause: Option<Box<Cause>>,
    /// What only the audit log may say about the refusal. It never leaves the node.
    #[serde(skip)]
    pub audit_note: Option<Box<str>>,
}

impl Refusal {
    /// Creates a refusal.
    #[must_use]
    pub fn new(reason: Reason, message: impl Into<String>) -> Self {
        Self { reason, message: shorten(message.into()), cause: None, audit_note: None }
    }

    /// Creates a [`Reason::InvalidArgument`] refusal.
    #[must_use]
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(Reason::InvalidArgument, message)
    }

    /// Creates the refusal used both for a missing resource and for one that the caller may not see.
    #[must_use]
    pub fn not_found(kind: ResourceKind, name: &impl std::fmt::Display) -> Self {
        Self::new(Reason::NotFound, format!("{kind} `{name}` was not found, or you may not see it"))
            .with_cause(Cause::NotFound(kind))
    }

    /// Creates a [`Reason::RateLimited`] refusal. The delay is rounded up to milliseconds, and also ends the message.
    #[must_use]
    pub fn rate_limited(message: &str, delay: Duration) -> Self {
        let millis = u64::try_from(delay.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX).max(1);
        Self::new(Reason::RateLimited, format!("{message}; retry in {millis}ms"))
            .with_cause(Cause::RetryAfter(Millis(millis)))
    }

    /// Returns the cause, which only some refusals have.
    #[must_use]
    pub fn cause(&self) -> Option<Cause> {
        self.cause.as_deref().copied()
    }

    /// Returns the delay of a refusal created by [`Refusal::rate_limited`].
    #[must_use]
    pub fn retry_delay(&self) -> Option<Duration> {
        match self.cause()? {
            Cause::RetryAfter(delay) => Some(delay.to_std()),
            _ => None,
        }
    }

    /// Replaces the cause.
    #[must_use]
    pub fn with_cause(self, cause: impl Into<Option<Cause>>) -> Self {
        Self { cause: cause.into().map(Box::new), ..self }
    }

    /// Replaces the reason, and keeps the message and the cause.
    #[must_use]
    pub fn with_reason(self, reason: Reason) -> Self {
        Self { reason, ..self }
    }

    /// Prefixes the message with `name`, to identify one item among several.
    #[must_use]
    pub fn with_prefix(self, name: &impl std::fmt::Display) -> Self {
        Self { message: shorten(format!("{name}: {}", self.message)), ..self }
    }
}

/// Removes the middle of a message that exceeds [`REFUSAL_MESSAGE_BYTES_MAX`]. Its end usually says what to do.
fn shorten(mut message: String) -> String {
    const ELLIPSIS: &str = "...";
    if message.len() > REFUSAL_MESSAGE_BYTES_MAX {
        let keep = (REFUSAL_MESSAGE_BYTES_MAX - ELLIPSIS.len()) / 2;
        let middle = message.floor_char_boundary(keep)..message.ceil_char_boundary(message.len() - keep);
        message.replace_range(middle, ELLIPSIS);
        message.shrink_to_fit();
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_comes_from_the_cause_and_survives_a_prefix() {
        let refusal = Refusal::rate_limited("slow down", Duration::from_micros(1_500)).with_prefix(&"item");
        assert_eq!(refusal.retry_delay(), Some(Duration::from_millis(2)));
        assert_eq!(Refusal::new(Reason::RateLimited, refusal.message).retry_delay(), None);
    }

    #[test]
    fn messages_that_quote_long_input_are_shortened() {
        let refusal = Refusal::new(Reason::InvalidArgument, format!("`{}` is invalid: fix it", "é".repeat(100_000)));
        let message = refusal.with_prefix(&"é".repeat(300)).message;
        assert!(message.len() <= REFUSAL_MESSAGE_BYTES_MAX && message.ends_with("is invalid: fix it"));
    }
}
