//! How a gRPC status carries a refusal (docs/spec/errors.md).

use tonic::{Code, Status};
use tonic_types::StatusExt as _;
use types::{Cause, Reason, Refusal};

/// The `domain` of every `google.rpc.ErrorInfo` that Chancery returns.
pub const ERROR_DOMAIN: &str = "chancery";

/// Extracts the refusal from a status. Returns `None` if the status came from the transport or a proxy.
#[must_use]
pub fn refusal(status: &Status) -> Option<Refusal> {
    let info = status.get_details_error_info().filter(|info| info.domain == ERROR_DOMAIN)?;
    let cause = info.metadata.get(Cause::METADATA_KEY).and_then(|text| Cause::parse(text));
    Some(Refusal::new(Reason::parse(&info.reason)?, status.message()).with_cause(cause))
}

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
