//! Internal errors of this crate. Errors caused by the caller are reported as `types::Refusal` instead.

use crate::lint::LintFailure;

/// A failure to create or parse a certificate, token or bundle that is not caused by the caller's request.
#[derive(Debug, thiserror::Error)]
pub enum CaError {
    /// The certificate encoder failed.
    #[error("cannot encode the certificate: {0}")]
    Encode(String),
    /// The input is not exactly one DER certificate.
    #[error("not a DER certificate: {0}")]
    Parse(String),
    /// The private key does not match the authority's certificate.
    #[error("the authority's key does not match its certificate")]
    KeyMismatch,
    /// The signer's key is in an HSM that cannot be used now.
    #[error(transparent)]
    Unavailable(types::Refusal),
    /// An issued certificate violated a lint rule and was discarded.
    #[error("an issued certificate failed the lint and was discarded: {0}")]
    Lint(#[from] LintFailure),
    /// An issued token failed verification and was discarded.
    #[error("an issued token failed verification and was discarded: {0}")]
    Token(String),
    /// A bundle document could not be encoded or parsed.
    #[error("not a SPIFFE bundle document: {0}")]
    Bundle(String),
}

impl From<rcgen::Error> for CaError {
    fn from(error: rcgen::Error) -> Self {
        Self::Encode(error.to_string())
    }
}
