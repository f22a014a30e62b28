//! The stored parameters of each type of seal.

use crypto::Secret;
use serde::{Deserialize, Serialize};

use super::SealError;
use super::aws_kms::AwsKmsSeal;
use super::file::FileSeal;
use super::passphrase::PassphraseSeal;
use super::pkcs11::Pkcs11Seal;
use super::shamir::ShamirParams;
use super::slot::{Seal, SealContext, SealCredential};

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
    fn as_seal(&self) -> &dyn Seal {
        match self {
            Self::File(seal) => seal,
            Self::Passphrase(seal) => seal,
            Self::Pkcs11(seal) => seal,
            Self::AwsKms(seal) => seal,
            Self::Shamir { quorum } => quorum,
        }
    }
}

impl Seal for SealParameters {
    fn kind(&self) -> &'static str {
        self.as_seal().kind()
    }

    fn recipient(&self) -> [u8; 32] {
        self.as_seal().recipient()
    }

    fn private_key(
        &self,
        context: SealContext<'_>,
        input: SealCredential<'_>,
    ) -> Result<Option<Secret<32>>, SealError> {
        self.as_seal().private_key(context, input)
    }
}
