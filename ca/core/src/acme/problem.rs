//! ACME problem documents (RFC 8555 §6.7). A [`Refusal`] gets the problem type in its cause, or else the one that fits
//! its reason.

use types::{AcmeAccountId, Cause, ProblemType, Reason, Refusal};

/// The contents of a problem document (RFC 7807).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Problem {
    /// The problem type.
    pub kind: ProblemType,
    /// The HTTP status.
    pub status: u16,
    /// An explanation for the user.
    pub detail: String,
    /// The account whose URL belongs in the `Location` header, if a key change conflicts with it (RFC 8555 §7.3.5).
    pub conflicting_account: Option<AcmeAccountId>,
}

impl Problem {
    /// Creates the refusal of a key change to a key that `account` already has.
    #[must_use]
    pub fn key_in_use(account: AcmeAccountId) -> Refusal {
        Refusal::new(Reason::AlreadyExists, format!("the new key already belongs to account {account}"))
            .with_cause(Cause::AcmeKeyInUse(account))
    }

    /// Returns the problem to report for any refusal.
    #[must_use]
    pub fn from_refusal(refusal: &Refusal) -> Self {
        let detail = refusal.message.clone();
        let conflicting_account = match refusal.cause() {
            Some(Cause::Acme(kind)) => return Self { kind, status: kind.status(), detail, conflicting_account: None },
            Some(Cause::AcmeKeyInUse(account)) => Some(account),
            _ => None,
        };
        let (kind, status) = match refusal.reason {
            Reason::NotFound | Reason::Unimplemented => (ProblemType::Malformed, 404),
            Reason::AlreadyExists => (ProblemType::Malformed, 409),
            Reason::InvalidArgument => (ProblemType::Malformed, 400),
            Reason::RequestIdReused | Reason::RequestIdExpired => (ProblemType::BadNonce, 400),
            Reason::OutsideNamespace => (ProblemType::RejectedIdentifier, 400),
            Reason::LimitExceeded | Reason::RateLimited => (ProblemType::RateLimited, 429),
            Reason::PermissionDenied
            | Reason::CredentialRejected
            | Reason::NamespaceClosed
            | Reason::RestoreQuarantine => (ProblemType::Unauthorized, 403),
            Reason::Internal | Reason::PreconditionFailed => (ProblemType::ServerInternal, 500),
            _ => (ProblemType::ServerInternal, 503),
        };
        Self { kind, status, detail, conflicting_account }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_keep_their_problem_type() {
        let problem = Problem::from_refusal(&ProblemType::BadCsr.refusal("names differ: fix them"));
        assert_eq!((problem.kind, problem.status), (ProblemType::BadCsr, 400));
        assert_eq!(problem.detail, "names differ: fix them");
        let problem = Problem::from_refusal(&Refusal::new(Reason::NoQuorum, "badCSR: only the cause counts"));
        assert_eq!((problem.kind, problem.status), (ProblemType::ServerInternal, 503));
        let problem = Problem::from_refusal(&Problem::key_in_use(AcmeAccountId([7; 16])));
        assert_eq!((problem.status, problem.conflicting_account), (409, Some(AcmeAccountId([7; 16]))));
    }
}
