//! ACME problem types (RFC 8555 §6.7), and how a [`Refusal`] carries one.
//!
//! A refusal has only a reason and a message, and both must survive forwarding between nodes. The problem type is
//! therefore the start of the message, as in `badCSR: …`. Other refusals get the type that fits their reason.

use serde::{Deserialize, Serialize};
use types::{AcmeAccountId, Reason, Refusal};

/// Precedes the account ID at the end of the message of [`Problem::key_in_use`].
const KEY_IN_USE: &str = "the new key already belongs to account ";

macro_rules! problem_types {
    ($($(#[$doc:meta])* $variant:ident = $text:literal, $status:literal, $reason:ident;)*) => {
        /// An ACME problem type.
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
        pub enum ProblemType {
            $($(#[$doc])* $variant,)*
        }

        impl ProblemType {
            /// Every type.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The start of every type's URN.
            pub const URN_PREFIX: &str = "urn:ietf:params:acme:error:";

            /// Returns the name without [`ProblemType::URN_PREFIX`].
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $text,)* }
            }

            /// Parses the result of [`ProblemType::as_str`].
            #[must_use]
            pub fn parse(text: &str) -> Option<Self> {
                match text { $($text => Some(Self::$variant),)* _ => None }
            }

            /// Returns the usual HTTP status.
            #[must_use]
            pub const fn status(self) -> u16 {
                match self { $(Self::$variant => $status,)* }
            }

            const fn reason(self) -> Reason {
                match self { $(Self::$variant => Reason::$reason,)* }
            }
        }
    };
}

problem_types! {
    /// The request names an account that does not exist.
    AccountDoesNotExist = "accountDoesNotExist", 400, CredentialRejected;
    /// The certificate is already revoked.
    AlreadyRevoked = "alreadyRevoked", 400, PreconditionFailed;
    /// The CSR is unacceptable.
    BadCsr = "badCSR", 400, InvalidArgument;
    /// The nonce is malformed, expired or used.
    BadNonce = "badNonce", 400, InvalidArgument;
    /// The JWK is of an unsupported type or size.
    BadPublicKey = "badPublicKey", 400, InvalidArgument;
    /// The revocation reason is not allowed.
    BadRevocationReason = "badRevocationReason", 400, InvalidArgument;
    /// The JWS algorithm is not supported. The problem document must list [`ALGORITHMS`](super::ALGORITHMS).
    BadSignatureAlgorithm = "badSignatureAlgorithm", 400, InvalidArgument;
    /// The validator could not connect to the host.
    Connection = "connection", 400, PreconditionFailed;
    /// A DNS query failed during validation.
    Dns = "dns", 400, PreconditionFailed;
    /// The request has no external account binding.
    ExternalAccountRequired = "externalAccountRequired", 400, CredentialRejected;
    /// The response to a challenge is wrong.
    IncorrectResponse = "incorrectResponse", 403, PreconditionFailed;
    /// A contact URL is invalid.
    InvalidContact = "invalidContact", 400, InvalidArgument;
    /// The request is malformed.
    Malformed = "malformed", 400, InvalidArgument;
    /// The order is not ready to be finalized.
    OrderNotReady = "orderNotReady", 403, PreconditionFailed;
    /// The request exceeds a limit.
    RateLimited = "rateLimited", 429, LimitExceeded;
    /// The profile or account may not have a certificate for the name.
    RejectedIdentifier = "rejectedIdentifier", 400, InvalidArgument;
    /// The server failed.
    ServerInternal = "serverInternal", 500, Internal;
    /// The validator got a TLS error.
    Tls = "tls", 400, PreconditionFailed;
    /// The client is not authorized.
    Unauthorized = "unauthorized", 403, PermissionDenied;
    /// A contact URL has an unsupported scheme.
    UnsupportedContact = "unsupportedContact", 400, InvalidArgument;
    /// An identifier is not a DNS name.
    UnsupportedIdentifier = "unsupportedIdentifier", 400, InvalidArgument;
}

impl ProblemType {
    /// Creates a refusal that carries this type.
    #[must_use]
    pub fn refusal(self, detail: &str) -> Refusal {
        Refusal::new(self.reason(), format!("{}: {detail}", self.as_str()))
    }
}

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
        Refusal::new(Reason::AlreadyExists, format!("{KEY_IN_USE}{account}"))
    }

    /// Returns the problem to report for any refusal.
    #[must_use]
    pub fn from_refusal(refusal: &Refusal) -> Self {
        let stated = refusal.message.split_once(": ").and_then(|(name, rest)| Some((ProblemType::parse(name)?, rest)));
        if let Some((kind, detail)) = stated {
            return Self { kind, status: kind.status(), detail: detail.to_owned(), conflicting_account: None };
        }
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
        let conflicting_account = refusal.message.strip_prefix(KEY_IN_USE).and_then(AcmeAccountId::from_hex);
        Self { kind, status, detail: refusal.message.clone(), conflicting_account }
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
        let problem = Problem::from_refusal(&Refusal::new(Reason::NoQuorum, "no leader: try again"));
        assert_eq!((problem.kind, problem.status), (ProblemType::ServerInternal, 503));
        let problem = Problem::from_refusal(&Problem::key_in_use(AcmeAccountId([7; 16])));
        assert_eq!((problem.status, problem.conflicting_account), (409, Some(AcmeAccountId([7; 16]))));
    }
}
