//! The `--recipient` options, which have a node encrypt the plaintext that it returns.

use std::path::PathBuf;

use chancery_client::recipient::{RecipientKey, load_key, load_public_key};
use clap::Args;
use cli_common::{Exit, Failure};
use crypto::SecretBytes;
use types::Refusal;

/// Length that encryption to a recipient adds: the encapsulated key and the tag.
pub(crate) const RECIPIENT_OVERHEAD_BYTES: usize = 32 + 16;

/// Options that have the node encrypt its response.
#[derive(Args, Debug)]
pub(crate) struct RecipientArgs {
    /// Write the plaintext encrypted to this X25519 public key, for `crypto decrypt-response`; at most 64 KiB
    #[arg(long, value_name = "FILE", conflicts_with = "recipient_key")]
    recipient: Option<PathBuf>,
    /// Have the node encrypt its response to this X25519 private key, and decrypt the response here
    #[arg(long, value_name = "FILE")]
    recipient_key: Option<PathBuf>,
}

/// Who can read the node's response.
pub(crate) enum Recipient {
    /// The caller, and any proxy that terminates TLS.
    None,
    /// The holder of the private key for this DER public key.
    Other(Vec<u8>),
    /// This process.
    Own(RecipientKey),
}

impl RecipientArgs {
    pub(crate) fn load(&self) -> Result<Recipient, Failure> {
        Ok(match (&self.recipient, &self.recipient_key) {
            (Some(path), _) => Recipient::Other(load_public_key(path)?.to_der()),
            (None, Some(path)) => Recipient::Own(load_key(path)?),
            (None, None) => Recipient::None,
        })
    }
}

impl Recipient {
    /// Returns the request's `recipient_public_key`.
    pub(crate) fn public_key(&self) -> Vec<u8> {
        match self {
            Self::None => Vec::new(),
            Self::Other(der) => der.clone(),
            Self::Own(key) => key.public_key().to_der(),
        }
    }

    /// Returns what the command writes, given the response's `plaintext` and `ciphertext_for_recipient`.
    pub(crate) fn output(&self, plaintext: Vec<u8>, encrypted: Vec<u8>) -> Result<SecretBytes, Failure> {
        match self {
            Self::None => Ok(SecretBytes::from_vec(plaintext)),
            Self::Other(_) => Ok(SecretBytes::from_vec(encrypted)),
            Self::Own(key) => key.decrypt(&encrypted).map_err(undecryptable),
        }
    }
}

pub(crate) fn undecryptable(refusal: Refusal) -> Failure {
    Failure::new(Exit::from_reason(refusal.reason), refusal.message)
}
