//! Errors of the cryptographic primitives. They do not reveal which byte or check failed, because that would give an
//! attacker an oracle.

/// A tag, signature, wrapped key or encoding is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("verification failed: the data is invalid for this key and context")]
pub struct VerificationError;

/// The length exceeds the limit of one AES-GCM call (2^36 − 31 bytes, NIST SP 800-38D §5.2.1.1) or one HKDF call.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the data is too long for one call; split it into segments")]
pub struct LengthError;
