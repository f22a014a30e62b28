//! Shared refusal constructors, kept together so that it is easy to check that no message leaks information.

use types::{Reason, Refusal};

use crate::Algorithm;
use crate::limits::{UNARY_PLAINTEXT_BYTES_MAX, VAULT_MESSAGE_BYTES_MAX};

/// Returns the single error used for any invalid ciphertext, context or AAD, so that an attacker cannot tell which
/// check failed.
#[must_use]
pub fn invalid_ciphertext() -> Refusal {
    Refusal::new(Reason::InvalidCiphertext, "ciphertext or context does not verify")
}

pub(crate) fn too_long(subject: &str, bytes_max: usize) -> Refusal {
    Refusal::new(Reason::LimitExceeded, format!("{subject} is longer than {bytes_max} bytes"))
}

/// Checks that a message fits in a unary call.
///
/// # Errors
/// Returns `LimitExceeded` if the message is longer than 64 KiB, or than 1 MiB for one of Vault's algorithms.
pub fn check_message_len(algorithm: Algorithm, message: &[u8]) -> Result<(), Refusal> {
    let max = if algorithm.is_vault() { VAULT_MESSAGE_BYTES_MAX } else { UNARY_PLAINTEXT_BYTES_MAX };
    if message.len() <= max { Ok(()) } else { Err(too_long("the message", max)) }
}

/// Returns the error for a request that asks for another hash function or padding than the algorithm has.
pub(crate) fn fixed_parameters(algorithm: Algorithm) -> Refusal {
    Refusal::invalid(format!("{algorithm} keys cannot use this hash function, padding or salt length: omit it"))
}

/// Returns the error for key material that unwrapped successfully but is not a usable key. This is never caused by the
/// caller.
pub(crate) fn unusable_key() -> Refusal {
    Refusal::new(Reason::Internal, "the stored key cannot be used")
}
