//! The error type of tour steps.

use std::path::Path;

use types::Reason;

/// The reason a step failed, as a message for the text and JSON reports.
#[derive(Debug)]
pub(crate) struct StepError(String);

impl StepError {
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self(message.into())
    }

    /// Converts an operating-system error and names the file that it concerns.
    pub(crate) fn io(path: &Path) -> impl FnOnce(std::io::Error) -> Self {
        move |error| Self(format!("`{}`: {error}", path.display()))
    }

    /// Returns an error with the given message if `condition` is false.
    pub(crate) fn ensure(condition: bool, message: impl FnOnce() -> String) -> Result<(), Self> {
        if condition { Ok(()) } else { Err(Self(message())) }
    }
}

/// Accepts the result of a call that creates something, even if an earlier run has created it already.
pub(crate) fn allow_existing<T>(result: Result<T, chancery_client::Error>) -> Result<(), StepError> {
    match result {
        Err(error) if error.reason() != Some(Reason::AlreadyExists) => Err(error.into()),
        _ => Ok(()),
    }
}

impl std::fmt::Display for StepError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

// `StepError` does not implement `Error`, because that would conflict with this blanket conversion.
impl<E: std::error::Error> From<E> for StepError {
    fn from(error: E) -> Self {
        Self(error.to_string())
    }
}
