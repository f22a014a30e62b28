//! The errors of operations (§9.1.3.2.29 and §11).

use types::{Reason, Refusal};

/// A failed operation.
#[derive(Debug)]
pub(crate) struct Error {
    pub(crate) code: Code,
    /// The reason for the audit record.
    pub(crate) reason: Reason,
    pub(crate) message: String,
}

/// The values of `Result Reason` that we send.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Code {
    ItemNotFound = 0x01,
    ResponseTooLarge = 0x02,
    AuthenticationNotSuccessful = 0x03,
    InvalidMessage = 0x04,
    OperationNotSupported = 0x05,
    InvalidField = 0x07,
    FeatureNotSupported = 0x08,
    CryptographicFailure = 0x0A,
    IllegalOperation = 0x0B,
    PermissionDenied = 0x0C,
    KeyFormatTypeNotSupported = 0x10,
    GeneralFailure = 0x100,
}

impl Error {
    /// Returns the error for a request that we refuse without a native call.
    pub(crate) fn new(code: Code, message: impl Into<String>) -> Self {
        let reason = match code {
            Code::OperationNotSupported | Code::FeatureNotSupported => Reason::Unimplemented,
            _ => Reason::InvalidArgument,
        };
        Self { code, reason, message: message.into() }
    }
}

impl From<Refusal> for Error {
    fn from(Refusal { reason, message, .. }: Refusal) -> Self {
        let code = match reason {
            Reason::NotFound => Code::ItemNotFound,
            Reason::CredentialRejected => Code::AuthenticationNotSuccessful,
            Reason::InvalidArgument | Reason::AlreadyExists => Code::InvalidField,
            Reason::Unimplemented => Code::FeatureNotSupported,
            Reason::InvalidCiphertext => Code::CryptographicFailure,
            Reason::WrongPurpose => Code::IllegalOperation,
            Reason::PermissionDenied
            | Reason::ApprovalRequired
            | Reason::PreconditionFailed
            | Reason::KeyDisabled
            | Reason::KeyDestroyed => Code::PermissionDenied,
            _ => Code::GeneralFailure,
        };
        Self { code, reason, message }
    }
}
