//! Shared refusal constructors, kept together so that it is easy to check that no message leaks information.

use types::limits::UNARY_PLAINTEXT_BYTES_MAX;
use types::{Reason, Refusal};

/// Returns the single error used for any invalid ciphertext, context or AAD, so that an attacker cannot tell which
/// check failed.
pub(crate) fn invalid_ciphertext() -> Refusal {
    Refusal::new(Reason::InvalidCiphertext, "ciphertext or context does not verify")
}

pub(crate) fn too_long(subject: &str, bytes_max: usize) -> Refusal {
    Refusal::new(Reason::LimitExceeded, format!("{subject} is longer than {bytes_max} bytes"))
}

pub(crate) fn invalid_argument(message: impl Into<String>) -> Refusal {
    Refusal::new(Reason::InvalidArgument, message)
}

/// Checks that a message fits in a unary call.
///
/// # Errors
/// Returns `LimitExceeded` if the message is longer than 64 KiB.
pub fn check_message_len(message: &[u8]) -> Result<(), Refusal> {
    if message.len() <= UNARY_PLAINTEXT_BYTES_MAX {
        return Ok(());
    }
    Err(too_long("the message", UNARY_PLAINTEXT_BYTES_MAX))
}

/// Returns the error for key material that unwrapped successfully but is not a usable key. This is never caused by the
/// caller.
pub(crate) fn unusable_key() -> Refusal {
    Refusal::new(Reason::Internal, "the stored key cannot be used")
}
