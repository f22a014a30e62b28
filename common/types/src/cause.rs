//! Typed causes, for code that must tell apart refusals with the same reason (`docs/spec/errors.md`).

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{AcmeAccountId, Millis, ProblemType, ResourceKind, Revision, Time};

/// Why a request was refused, in more detail than its [`Reason`](crate::Reason).
///
/// The caller receives the cause, so it must reveal no more than the message does (invariant 10). It is also stored
/// with a refusal from `apply`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Cause {
    /// A resource of this kind does not exist, or the caller may not see it.
    NotFound(ResourceKind),
    /// A rate limit allows the call again after this delay.
    RetryAfter(Millis),
    /// The approval with this number needs more signatures.
    ApprovalPending(Revision),
    /// The resource has changed since the caller read its etag.
    EtagMismatch,
    /// A key has deletion protection.
    DeletionProtection,
    /// A SPIFFE ID is not under the namespace's paths.
    IdOutsideNamespace,
    /// A DNS name of an SVID is not under a suffix that is granted to the namespace.
    DnsSuffixNotGranted,
    /// A certificate may not have a name, because of its profile or its issuer, or because the name is a node's.
    NameNotAllowed,
    /// Envelope encryption was given a key or ciphertext in Vault's format.
    VaultFormat,
    /// An ACME request has this problem.
    Acme(ProblemType),
    /// The new key of an ACME account already belongs to this account.
    AcmeKeyInUse(AcmeAccountId),
    /// The node cannot be unsealed, because its files are damaged.
    NodeDamaged,
    /// The caller's change is committed, although it is not protected yet.
    Committed,
    /// The calling agent's enrollment has expired by this time, which the cluster's clocks show now.
    AgentExpired(Time),
}

impl Cause {
    /// The key of the cause in the `metadata` of a `google.rpc.ErrorInfo`.
    pub const METADATA_KEY: &str = "cause";

    /// Parses the displayed form, which is `NAME` or `NAME:VALUE`. Returns `None` for an unknown cause.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        Some(match text.split_once(':').unwrap_or((text, "")) {
            ("NOT_FOUND", kind) => Self::NotFound(ResourceKind::parse(kind)?),
            ("RETRY_AFTER_MS", millis) => Self::RetryAfter(Millis(millis.parse().ok()?)),
            ("APPROVAL_PENDING", number) => Self::ApprovalPending(Revision(number.parse().ok()?)),
            ("ETAG_MISMATCH", "") => Self::EtagMismatch,
            ("DELETION_PROTECTION", "") => Self::DeletionProtection,
            ("ID_OUTSIDE_NAMESPACE", "") => Self::IdOutsideNamespace,
            ("DNS_SUFFIX_NOT_GRANTED", "") => Self::DnsSuffixNotGranted,
            ("NAME_NOT_ALLOWED", "") => Self::NameNotAllowed,
            ("VAULT_FORMAT", "") => Self::VaultFormat,
            ("ACME", kind) => Self::Acme(ProblemType::parse(kind)?),
            ("ACME_KEY_IN_USE", account) => Self::AcmeKeyInUse(AcmeAccountId::from_hex(account)?),
            ("NODE_DAMAGED", "") => Self::NodeDamaged,
            ("COMMITTED", "") => Self::Committed,
            ("AGENT_EXPIRED_BY_MS", millis) => Self::AgentExpired(Time(millis.parse().ok()?)),
            _ => return None,
        })
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotFound(kind) => write!(f, "NOT_FOUND:{kind}"),
            Self::RetryAfter(delay) => write!(f, "RETRY_AFTER_MS:{}", delay.0),
            Self::ApprovalPending(id) => write!(f, "APPROVAL_PENDING:{}", id.0),
            Self::EtagMismatch => f.write_str("ETAG_MISMATCH"),
            Self::DeletionProtection => f.write_str("DELETION_PROTECTION"),
            Self::IdOutsideNamespace => f.write_str("ID_OUTSIDE_NAMESPACE"),
            Self::DnsSuffixNotGranted => f.write_str("DNS_SUFFIX_NOT_GRANTED"),
            Self::NameNotAllowed => f.write_str("NAME_NOT_ALLOWED"),
            Self::VaultFormat => f.write_str("VAULT_FORMAT"),
            Self::Acme(kind) => write!(f, "ACME:{}", kind.as_str()),
            Self::AcmeKeyInUse(account) => write!(f, "ACME_KEY_IN_USE:{account}"),
            Self::NodeDamaged => f.write_str("NODE_DAMAGED"),
            Self::Committed => f.write_str("COMMITTED"),
            Self::AgentExpired(now) => write!(f, "AGENT_EXPIRED_BY_MS:{}", now.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_round_trip_through_text() {
        let others = [
            Cause::RetryAfter(Millis(250)),
            Cause::ApprovalPending(Revision(4)),
            Cause::EtagMismatch,
            Cause::DeletionProtection,
            Cause::IdOutsideNamespace,
            Cause::DnsSuffixNotGranted,
            Cause::NameNotAllowed,
            Cause::VaultFormat,
            Cause::NodeDamaged,
            Cause::Committed,
            Cause::AgentExpired(Time(9)),
            Cause::AcmeKeyInUse(AcmeAccountId([7; 16])),
        ];
        let not_found = ResourceKind::ALL.iter().copied().map(Cause::NotFound);
        for cause in not_found.chain(ProblemType::ALL.iter().copied().map(Cause::Acme)).chain(others) {
            assert_eq!(Cause::parse(&cause.to_string()), Some(cause));
        }
        for unknown in ["", "NEW", "NOT_FOUND", "NOT_FOUND:moon", "RETRY_AFTER_MS:-1", "ETAG_MISMATCH:1"] {
            assert_eq!(Cause::parse(unknown), None, "{unknown}");
        }
    }
}
