//! How a gRPC status carries the reason of a refusal (docs/spec/errors.md).

use tonic::Code;
use types::Reason;

/// The `domain` of every `google.rpc.ErrorInfo` that Chancery returns.
pub const ERROR_DOMAIN: &str = "chancery";

/// Returns the closest reason for a status or a batch item that has no known reason of its own.
#[must_use]
pub fn reason_from_code(code: Code) -> Reason {
    match code {
        Code::NotFound => Reason::NotFound,
        Code::PermissionDenied => Reason::PermissionDenied,
        Code::AlreadyExists => Reason::AlreadyExists,
        Code::InvalidArgument | Code::OutOfRange => Reason::InvalidArgument,
        Code::Aborted => Reason::Conflict,
        Code::FailedPrecondition => Reason::PreconditionFailed,
        Code::ResourceExhausted => Reason::LimitExceeded,
        Code::Unauthenticated => Reason::CredentialRejected,
        Code::Unavailable => Reason::NoQuorum,
        Code::Unimplemented => Reason::Unimplemented,
        Code::Ok | Code::Cancelled | Code::Unknown | Code::DeadlineExceeded | Code::Internal | Code::DataLoss => {
            Reason::Internal
        }
    }
}
