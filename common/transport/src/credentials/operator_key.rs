//! An operator's private key, wherever it is kept.

use std::sync::Arc;

use crypto::sign::P256Signer;
use types::Time;

use crate::ssh_agent::{SshAgentError, SshAgentKey};
use crate::tls::{Identity, TlsIdentityError};

/// An operator's P-256 key. Clones are cheap.
#[derive(Clone, Debug)]
pub enum OperatorKey {
    /// The key was read from its file.
    File(Arc<P256Signer>),
    /// ssh-agent signs with the key.
    SshAgent(SshAgentKey),
}

impl OperatorKey {
    /// Returns the public key as a DER SubjectPublicKeyInfo.
    #[must_use]
    pub fn spki_der(&self) -> Vec<u8> {
        match self {
            Self::File(signer) => signer.spki_der(),
            Self::SshAgent(key) => crypto::sign::p256_spki(key.point()),
        }
    }

    /// Returns a DER signature.
    ///
    /// # Errors
    /// Fails if ssh-agent does not sign.
    pub fn sign(&self, message: &[u8]) -> Result<Vec<u8>, SshAgentError> {
        match self {
            Self::File(signer) => Ok(signer.sign(message)),
            Self::SshAgent(key) => key.sign(message),
        }
    }

    /// Returns the key's TLS identity. `name` is only informational.
    ///
    /// # Errors
    /// Fails if the certificate cannot be created.
    pub fn identity(&self, name: &str, now: Time) -> Result<Identity, TlsIdentityError> {
        match self {
            Self::File(signer) => Identity::self_signed(signer, name, now),
            Self::SshAgent(key) => Identity::from_ssh_agent(key.clone(), name, now),
        }
    }
}

impl From<P256Signer> for OperatorKey {
    fn from(signer: P256Signer) -> Self {
        Self::File(Arc::new(signer))
    }
}
