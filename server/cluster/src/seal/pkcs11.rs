//! The pkcs11 seal. Its private key is stored in `seal.json`, wrapped by a key that never leaves the HSM
//! (docs/spec/seal.md).

use crypto::{Secret, sealed_box};
use kernel::keystore::hsm::seal as hsm;
use serde::{Deserialize, Serialize};
use types::ClusterId;

use super::SealError;
use super::hex::Hex;
use super::slot::SealContext;

/// The parameters of a pkcs11 seal in `seal.json`. The module path is deliberately absent: an attacker who edits the
/// file must not be able to choose the code that the node loads.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Pkcs11Seal {
    pub(super) recipient: Hex<{ sealed_box::PUBLIC_KEY_BYTES }>,
    nonce: Hex<{ hsm::NONCE_BYTES }>,
    /// The encrypted private key and GCM tag, in hexadecimal.
    wrapped: String,
}

impl Pkcs11Seal {
    /// Generates a private key and wraps it with the HSM.
    pub(super) fn generate(context: SealContext<'_>) -> Result<Self, SealError> {
        let config = context.hsm.ok_or(SealError::HsmNotConfigured)?;
        let key = crypto::entropy::secret::<32>();
        let recipient = sealed_box::public_key(&key).map_err(|_| SealError::UnsealFailed)?;
        let (nonce, wrapped) = hsm::wrap(config, &aad(context.cluster, &recipient), key.expose())?;
        Ok(Self { recipient: Hex(recipient), nonce: Hex(nonce), wrapped: ::hex::encode(wrapped) })
    }

    /// Unwraps the private key, using only the HSM and the node's PIN file.
    pub(super) fn unwrap_key(&self, context: SealContext<'_>) -> Result<Secret<32>, SealError> {
        let config = context.hsm.ok_or(SealError::HsmNotConfigured)?;
        let wrapped = ::hex::decode(&self.wrapped).map_err(|_| SealError::UnsealFailed)?;
        let key = hsm::unwrap(config, &aad(context.cluster, &self.recipient.0), self.nonce.0, &wrapped)?;
        Secret::from_slice(key.expose()).ok_or(SealError::UnsealFailed)
    }
}

/// Returns the associated data that binds the wrapped key to its cluster and seal.
fn aad(cluster: ClusterId, recipient: &sealed_box::PublicKey) -> Vec<u8> {
    [b"chancery pkcs11 seal v1".as_slice(), &cluster.0, &crypto::hash::sha256(recipient)].concat()
}
