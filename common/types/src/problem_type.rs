//! ACME problem types (RFC 8555 §6.7).

use serde::{Deserialize, Serialize};

use crate::{Cause, Reason, Refusal, named_enum};

macro_rules! problem_types {
    ($($(#[$doc:meta])* $variant:ident = $text:literal, $status:literal, $reason:ident;)*) => {
        named_enum! {
            /// An ACME problem type. Its name does not include [`ProblemType::URN_PREFIX`].
            #[derive(Serialize, Deserialize)]
            pub enum ProblemType {
                $($(#[$doc])* $variant = $text,)*
            }
        }

        impl ProblemType {
            /// The start of every type's URN.
            pub const URN_PREFIX: &str = "urn:ietf:params:acme:error:";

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
    /// The JWS algorithm is not supported. The problem document must list the supported ones.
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
        Refusal::new(self.reason(), detail).with_cause(Cause::Acme(self))
    }
}
