//! Returns a plaintext either to the caller, or encrypted to the request's `recipient_public_key`.
//!
//! A handler that uses this must also pass the field to `Access::with_recipient`, so that policies can pin it.

use ::kms::RecipientPublicKey;
use audit::{Detail, DetailValue};
use crypto::SecretBytes;
use state::State;
use types::Refusal;

/// The cluster version that introduced recipients. A node of an earlier build ignores the field.
const VERSION_MIN: u32 = 2;

/// The recipient of a request's plaintexts, if it has one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Recipient(Option<RecipientPublicKey>);

impl Recipient {
    /// Parses the field `recipient_public_key`, which is empty if the request has no recipient.
    pub(crate) fn parse(state: &State, public_key: &[u8]) -> Result<Self, Refusal> {
        if public_key.is_empty() {
            return Ok(Self(None));
        }
        state.check_version(VERSION_MIN)?;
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

#[cfg(test)]
mod tests {
    use types::Reason;

    use super::*;

    #[test]
    fn recipient_is_refused_until_the_cluster_is_upgraded() {
        let state = State::new();
        assert!(Recipient::parse(&state, &[]).is_ok());
        let refusal = Recipient::parse(&state, &[9; 32]).expect_err("the cluster is at version 1");
        assert_eq!(refusal.reason, Reason::PreconditionFailed);
    }
}
