//! Exit codes. They are stable and documented in docs/operate/cli.md. Each covers a class of errors that a script
//! handles alike.

use types::Reason;

/// The program's exit code.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum Exit {
    /// The command succeeded.
    Success = 0,
    /// Any failure not listed below, such as a file error or an internal server error.
    Failed = 1,
    /// The command line is invalid (clap uses the same code).
    Usage = 2,
    /// The resource does not exist, or the caller may not see it.
    NotFound = 3,
    /// The caller is not authenticated or not authorized.
    Denied = 4,
    /// The current state does not allow the operation: for example, the resource already exists, has changed or is
    /// disabled.
    Conflict = 5,
    /// A value is malformed or out of range.
    Invalid = 6,
    /// A ciphertext, signature or audit log failed verification.
    Unverified = 7,
    /// No node could serve the request: for example, the nodes are unreachable or sealed, have no quorum, or lack the
    /// lease from the leader that lets them serve, or the caller is rate limited. This is the only retryable code.
    Unavailable = 8,
    /// The cluster is not the one that the credentials belong to.
    Untrusted = 9,
    /// A compliance check failed without an exception or, with `--strict`, could not be assessed.
    Noncompliant = 10,
    /// `apply --check` found that the cluster differs from the files.
    Drift = 11,
    /// The reader closed the output pipe. Shells report this code for a program killed by SIGPIPE.
    BrokenPipe = 141,
}

impl Exit {
    /// Returns the exit code for a refusal reason.
    #[must_use]
    pub const fn from_reason(reason: Reason) -> Self {
        match reason {
            Reason::NotFound => Self::NotFound,
            Reason::PermissionDenied | Reason::TokenRejected | Reason::CredentialRejected | Reason::UnsealFailed => {
                Self::Denied
            }
            Reason::AlreadyExists
            | Reason::Conflict
            | Reason::PreconditionFailed
            | Reason::RequestIdReused
            | Reason::RequestIdExpired
            | Reason::KeyDisabled
            | Reason::WrongPurpose
            | Reason::RestoreQuarantine
            | Reason::KeyDestroyed
            | Reason::VersionTooOld
            | Reason::NamespaceClosed
            | Reason::UsageExhausted
            | Reason::BudgetExhausted
            | Reason::VersionInUse
            | Reason::SubjectErased
            | Reason::LegalHold
            | Reason::ApprovalRequired
            | Reason::NotDue
            | Reason::AlreadyInitialized
            | Reason::NotInitialized => Self::Conflict,
            Reason::InvalidArgument | Reason::LimitExceeded | Reason::OutsideNamespace => Self::Invalid,
            Reason::InvalidCiphertext | Reason::InvalidSignature => Self::Unverified,
            Reason::Sealed
            | Reason::NodeNotReady
            | Reason::NoQuorum
            | Reason::NoAuthority
            | Reason::Draining
            | Reason::Removed
            | Reason::AuditUnavailable
            | Reason::PropagationPending
            | Reason::ProtectionPending
            | Reason::DiskFull
            | Reason::RateLimited
            | Reason::ChecksumMismatch => Self::Unavailable,
            Reason::Unimplemented | Reason::Internal => Self::Failed,
        }
    }
}

impl From<Exit> for std::process::ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use super::*;

    #[test]
    fn exit_codes_match_documentation() {
        let mut table = String::new();
        let page = include_str!("../../../docs/spec/errors.md");
        for reason in &Reason::ALL {
            let exit = Exit::from_reason(*reason) as u8;
            writeln!(table, "{exit} {}", reason.as_str()).expect("writes");
            let listed = page.lines().find(|line| line.starts_with(&format!("| `{}` |", reason.as_str())));
            assert!(
                listed.is_some_and(|line| line.contains(&format!("` | {exit} | "))),
                "docs/spec/errors.md: {reason:?}"
            );
        }
        expect_test::expect![[r#"
            3 NOT_FOUND
            4 PERMISSION_DENIED
            5 ALREADY_EXISTS
            6 INVALID_ARGUMENT
            5 CONFLICT
            5 PRECONDITION_FAILED
            6 LIMIT_EXCEEDED
            5 REQUEST_ID_REUSED
            5 REQUEST_ID_EXPIRED
            5 KEY_DISABLED
            7 INVALID_CIPHERTEXT
            5 NOT_DUE
            6 OUTSIDE_NAMESPACE
            4 TOKEN_REJECTED
            4 CREDENTIAL_REJECTED
            8 SEALED
            8 NODE_NOT_READY
            8 NO_QUORUM
            5 ALREADY_INITIALIZED
            5 NOT_INITIALIZED
            8 NO_AUTHORITY
            4 UNSEAL_FAILED
            8 AUDIT_UNAVAILABLE
            1 UNIMPLEMENTED
            1 INTERNAL
            8 DRAINING
            8 PROPAGATION_PENDING
            8 REMOVED
            5 RESTORE_QUARANTINE
            8 DISK_FULL
            5 KEY_DESTROYED
            8 PROTECTION_PENDING
            5 WRONG_PURPOSE
            7 INVALID_SIGNATURE
            5 VERSION_TOO_OLD
            5 NAMESPACE_CLOSED
            5 USAGE_EXHAUSTED
            5 VERSION_IN_USE
            8 CHECKSUM_MISMATCH
            5 APPROVAL_REQUIRED
            8 RATE_LIMITED
            5 SUBJECT_ERASED
            5 LEGAL_HOLD
            5 BUDGET_EXHAUSTED
        "#]]
        .assert_eq(&table);
    }
}
