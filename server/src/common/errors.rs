//! Converts unexpected errors into refusals.

use std::fmt::Display;

use types::{Reason, Refusal};

/// Returns a [`Reason::Internal`] refusal with the error's message.
pub(crate) fn internal(error: impl Display) -> Refusal {
    Refusal::new(Reason::Internal, error.to_string())
}

/// Like [`internal`], and also logs the error.
pub(crate) fn log_internal(error: impl Display) -> Refusal {
    tracing::error!(%error, "internal error");
    internal(error)
}
