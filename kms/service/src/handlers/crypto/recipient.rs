//! Returns a plaintext either to the caller, or encrypted to the request's `recipient_public_key`.
//!
//! A handler that uses this must also pass the field to `Access::with_recipient`, so that policies can pin it.

use ::kms::RecipientPublicKey;
use audit::{Detail, DetailValue};
use crypto::SecretBytes;
use types::Refusal;

/// The recipient of a request's plaintexts, if it has one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Recipient(Option<RecipientPublicKey>);

impl Recipient {
    /// Parses the field `recipient_public_key`, which is empty if the request has no recipient.
    pub(crate) fn parse(public_key: &[u8]) -> Result<Self, Refusal> {
        if public_key.is_empty() {
            return Ok(Self(None));
        }
        Ok(Self(Some(RecipientPublicKey::parse(public_key)?)))
    }

    /// Returns the response fields `plaintext` and `ciphertext_for_recipient`. At most one of them is not empty.
    pub(crate) fn deliver(self, plaintext: SecretBytes) -> Result<(Vec<u8>, Vec<u8>), Refusal> {
        Ok(match self.0 {
            None => (plaintext.dangerous_into_vec(), Vec::new()),
            Some(key) => (Vec::new(), key.encrypt(plaintext.expose())?),
        })
    }

    /// Adds the audit detail `recipient`, if there is a recipient.
    pub(crate) fn add_to_detail(self, detail: Detail) -> Detail {
        match self.0 {
            None => detail,
            Some(key) => detail.with("recipient", DetailValue::Digest(key.digest())),
        }
    }
}
