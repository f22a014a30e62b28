//! The awskms seal. Its private key is stored in `seal.json`, encrypted by a key in AWS KMS (docs/spec/seal.md).

use config::AwsKmsConfig;
use crypto::{Secret, sealed_box};
use serde::{Deserialize, Serialize};
use types::ClusterId;

use super::SealError;
use super::aws_kms_client::{AwsKmsError, EncryptionContext, decrypt, encrypt};
use super::hex::Hex;

/// The parameters of an awskms seal in `seal.json`. The endpoint is deliberately absent: an attacker who edits the file
/// must not be able to choose where the node sends signed requests.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AwsKmsSeal {
    pub(super) recipient: Hex<{ sealed_box::PUBLIC_KEY_BYTES }>,
    /// The KMS key. The seal keeps working when the configured key, or the target of its alias, changes.
    key_arn: String,
    /// The encrypted private key, in base64 as KMS returned it.
    ciphertext: String,
}

impl AwsKmsSeal {
    /// Generates a private key, has KMS encrypt it, and checks that this node may also decrypt it. Blocks.
    pub fn generate(config: Option<&AwsKmsConfig>, cluster: ClusterId) -> Result<Self, SealError> {
        let config = config.ok_or(AwsKmsError::NotConfigured)?;
        let key = crypto::entropy::secret::<32>();
        let recipient = sealed_box::public_key(&key).map_err(|_| SealError::UnsealFailed)?;
        let (key_arn, ciphertext) = encrypt(config, &encryption_context(cluster, &recipient), key.expose())?;
        let seal = Self { recipient: Hex(recipient), key_arn, ciphertext };
        if !crypto::constant_time::eq(seal.decrypt_key(config, cluster)?.expose(), key.expose()) {
            return Err(AwsKmsError::InvalidResponse.into());
        }
        Ok(seal)
    }

    /// Runs [`Self::generate`] on a blocking thread.
    pub(crate) async fn spawn_generate(config: Option<AwsKmsConfig>, cluster: ClusterId) -> Result<Self, SealError> {
        let task = tokio::task::spawn_blocking(move || Self::generate(config.as_ref(), cluster));
        task.await.map_err(|_| SealError::UnsealFailed)?
    }

    /// Returns the KMS key's ID, without the account and region.
    pub(super) fn key_id(&self) -> &str {
        self.key_arn.rsplit('/').next().unwrap_or_default()
    }

    /// Has KMS decrypt the private key.
    pub(super) fn decrypt_key(&self, config: &AwsKmsConfig, cluster: ClusterId) -> Result<Secret<32>, SealError> {
        let key = decrypt(config, &self.key_arn, &encryption_context(cluster, &self.recipient.0), &self.ciphertext)?;
        Secret::from_slice(key.as_slice()).ok_or(SealError::UnsealFailed)
    }
}

/// Binds the ciphertext to its cluster and seal. Key policies can match these values, and CloudTrail records them.
fn encryption_context(cluster: ClusterId, recipient: &sealed_box::PublicKey) -> EncryptionContext {
    [("chancery:cluster", cluster.to_hex()), ("chancery:slot", ::hex::encode(crypto::hash::sha256(recipient)))].into()
}
