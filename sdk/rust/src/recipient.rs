//! Keys for responses that only their recipient can read (`docs/operate/keys.md`).
//!
//! Generate a [`RecipientKey`], set a request's `recipient_public_key` to `key.public_key().to_der()`, and pass the
//! response's `ciphertext_for_recipient` to [`RecipientKey::decrypt`]. For envelope encryption, use
//! [`KmsKeyProvider::with_recipient_key`](crate::envelope::KmsKeyProvider::with_recipient_key) instead.

use std::path::Path;

use crypto::pki_file;
use proto::kms::v1 as wire;
use tonic::Code;
use transport::pki_file::PkiFile;
use types::{Reason, Refusal};

pub use kms::{RecipientKey, RecipientPublicKey};
pub use transport::pki_file::LoadError;

use crate::Error;

/// Loads a recipient's private key from a PEM or DER file.
///
/// # Errors
/// Fails if the file cannot be read, is readable by other users, or does not have exactly one unencrypted X25519 key.
pub fn load_key(path: &Path) -> Result<RecipientKey, LoadError> {
    let file = PkiFile::open_secret(path)?;
    RecipientKey::from_pkcs8(file.parse(pki_file::private_key)?.expose())
        .map_err(|refusal| file.invalid(refusal.message))
}

/// Loads a recipient's public key from a file with PEM, DER or 32 raw bytes.
///
/// # Errors
/// Fails if the file cannot be read, or does not have exactly one X25519 public key.
pub fn load_public_key(path: &Path) -> Result<RecipientPublicKey, LoadError> {
    let file = PkiFile::open(path)?;
    if let Ok(key) = RecipientPublicKey::parse(file.bytes()) {
        return Ok(key);
    }
    RecipientPublicKey::parse(&file.parse(pki_file::public_key)?).map_err(|refusal| file.invalid(refusal.message))
}

/// A response that has plaintext unless its request had a recipient.
pub(crate) trait PlaintextResponse {
    /// Returns whether every result is encrypted to a recipient.
    fn is_encrypted(&self) -> bool;
}

/// Checks the response to a request that had a recipient. The call is not retried, because each attempt could expose
/// the plaintext again.
pub(crate) fn check_encrypted(response: &impl PlaintextResponse) -> Result<(), Error> {
    if response.is_encrypted() {
        return Ok(());
    }
    let message = "the response was not encrypted to the recipient, so a proxy may have seen the plaintext: upgrade \
                   every node, and check that no proxy removes `recipient_public_key`";
    Err(Error::Refused { refusal: Refusal::new(Reason::PreconditionFailed, message), code: Code::FailedPrecondition })
}

/// Implements [`PlaintextResponse`]. A row lists a response, the batch response, and the module of the batch's results.
macro_rules! plaintext_responses {
    ($($single:ident, $batch:ident in $module:ident;)*) => {$(
        impl PlaintextResponse for wire::$single {
            fn is_encrypted(&self) -> bool {
                self.plaintext.is_empty() && !self.ciphertext_for_recipient.is_empty()
            }
        }

        impl PlaintextResponse for wire::$batch {
            fn is_encrypted(&self) -> bool {
                self.results.iter().all(|result| match &result.result {
                    Some(wire::$module::Result::Response(response)) => response.is_encrypted(),
                    _ => true,
                })
            }
        }
    )*};
}

plaintext_responses! {
    DecryptResponse, BatchDecryptResponse in decrypt_result;
    GenerateDataKeyResponse, BatchGenerateDataKeysResponse in data_key_result;
    AsymmetricDecryptResponse, BatchAsymmetricDecryptResponse in asymmetric_decrypt_result;
}

impl PlaintextResponse for wire::DecryptForSubjectResponse {
    fn is_encrypted(&self) -> bool {
        let mut decrypted = self.results.iter().filter(|result| result.error.is_none());
        decrypted.all(|result| result.plaintext.is_empty() && !result.ciphertext_for_recipient.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::ItemResult as _;

    #[test]
    fn response_that_ignores_the_recipient_is_an_error() {
        let response = |plaintext: &[u8], encrypted: &[u8]| wire::DecryptResponse {
            plaintext: plaintext.to_vec(),
            ciphertext_for_recipient: encrypted.to_vec(),
            ..Default::default()
        };
        let batch = |last: wire::DecryptResponse| {
            let results = [Ok(response(b"", b"box")), Err(wire::ItemError::default()), Ok(last)];
            wire::BatchDecryptResponse { results: results.map(wire::DecryptResult::from_result).into() }
        };
        assert!(check_encrypted(&batch(response(b"", b"box"))).is_ok());
        for ignored in [response(b"secret", b""), response(b"", b""), response(b"secret", b"box")] {
            let error = check_encrypted(&ignored).expect_err("it is not encrypted");
            assert_eq!(error.reason(), Some(Reason::PreconditionFailed));
            assert!(check_encrypted(&batch(ignored)).is_err());
        }
    }
}
