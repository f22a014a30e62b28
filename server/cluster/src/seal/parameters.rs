//! The stored parameters of each type of seal.

use config::SealKind;
use crypto::{Secret, sealed_box};
use serde::{Deserialize, Serialize};

use super::SealError;
use super::aws_kms::AwsKmsSeal;
use super::aws_kms_client::AwsKmsError;
use super::file::FileSeal;
use super::passphrase::PassphraseSeal;
use super::pkcs11::Pkcs11Seal;
use super::shamir::ShamirParams;
use super::slot::{SealContext, SealCredential};

/// A seal's type and parameters, as stored in `seal.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub(crate) enum SealParameters {
    /// The private key is read from a file in the data directory.
    File(FileSeal),
    /// The private key is derived from a passphrase.
    Passphrase(PassphraseSeal),
    /// The private key is unwrapped by an HSM.
    Pkcs11(Pkcs11Seal),
    /// The private key is decrypted by AWS KMS.
    #[serde(rename = "awskms")]
    AwsKms(AwsKmsSeal),
    /// The private key is reconstructed from shares.
    Shamir {
        /// The public parameters of the shares.
        quorum: ShamirParams,
    },
}

impl SealParameters {
    /// Returns the seal's type.
    pub(super) fn kind(&self) -> SealKind {
        match self {
            Self::File(_) => SealKind::File,
            Self::Passphrase(_) => SealKind::Passphrase,
            Self::Pkcs11(_) => SealKind::Pkcs11,
            Self::AwsKms(_) => SealKind::AwsKms,
            Self::Shamir { .. } => SealKind::Shamir,
        }
    }

    /// Returns the seal's public key.
    pub(super) fn recipient(&self) -> sealed_box::PublicKey {
        match self {
            Self::File(seal) => seal.recipient.0,
            Self::Passphrase(seal) => seal.recipient.0,
            Self::Pkcs11(seal) => seal.recipient.0,
            Self::AwsKms(seal) => seal.recipient.0,
            Self::Shamir { quorum } => quorum.recipient.0,
        }
    }

    /// Recovers the private key from `input`, or returns `None` if the input is for another seal type. In particular, a
    /// seal that needs no secret is not tried if the caller supplied one. The key is not verified until it is used to
    /// decrypt.
    ///
    /// # Errors
    /// Fails if the seal's key file, parameters, HSM or KMS key cannot be used.
    pub(super) fn private_key(
        &self,
        context: SealContext<'_>,
        input: SealCredential<'_>,
    ) -> Result<Option<Secret<32>>, SealError> {
        Ok(Some(match (self, input) {
            (Self::File(seal), SealCredential::Nothing) => seal.read_key(context.dir)?,
            (Self::Pkcs11(seal), SealCredential::Nothing) => seal.unwrap_key(context)?,
            (Self::AwsKms(seal), SealCredential::Nothing) => {
                seal.decrypt_key(context.aws_kms.ok_or(AwsKmsError::NotConfigured)?, context.cluster)?
            }
            (Self::Passphrase(seal), SealCredential::Passphrase(passphrase)) => seal.derive_key(passphrase)?,
            (Self::Shamir { .. }, SealCredential::ShamirKey(key)) => Secret::from_bytes(*key.expose()),
            _ => return Ok(None),
        }))
    }
}
