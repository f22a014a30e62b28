//! The interface of all seal types. A seal is a key pair, and each type recovers the private key in its own way.
//!
//! Root keys are encrypted to the public key, so adding a root key does not need the seal's secret.

use crypto::Secret;
use serde::{Deserialize, Serialize};
use types::ClusterId;

use super::SealError;
use super::aws_kms::AwsKmsSeal;
use super::file::FileSeal;
use super::passphrase::PassphraseSeal;
use super::pkcs11::Pkcs11Seal;
use super::shamir::ShamirParams;
use crate::common::config::{AwsKmsConfig, Pkcs11Config};
use crate::common::data_dir::DataDir;

/// A type of seal.
pub(super) trait Seal {
    /// Returns the name of the seal's type.
    fn kind(&self) -> &'static str;

    /// Returns the seal's public key.
    fn recipient(&self) -> [u8; 32];

    /// Recovers the private key from `input`, or returns `None` if the input is for another seal type. The key is not
    /// verified until it is used to decrypt.
    ///
    /// # Errors
    /// Fails if the seal's key file, parameters, HSM or KMS key cannot be used.
    fn private_key(&self, context: SealContext<'_>, input: SealCredential<'_>)
    -> Result<Option<Secret<32>>, SealError>;
}

/// The node resources that a seal may need.
#[derive(Clone, Copy)]
pub(crate) struct SealContext<'a> {
    /// The node's data directory.
    pub(crate) dir: &'a DataDir,
    /// The node's cluster.
    pub(crate) cluster: ClusterId,
    /// The configured HSM, if any.
    pub(crate) hsm: Option<&'a Pkcs11Config>,
    /// The configured AWS KMS key, if any.
    pub(crate) aws_kms: Option<&'a AwsKmsConfig>,
}

/// The input for unsealing.
#[derive(Clone, Copy)]
pub(crate) enum SealCredential<'a> {
    /// No input, for the file, pkcs11 and awskms seals.
    Nothing,
    /// A passphrase.
    Passphrase(&'a [u8]),
    /// A private key reconstructed from Shamir shares.
    ShamirKey(&'a Secret<32>),
}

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
