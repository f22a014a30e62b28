//! The `--recipient` options of `decrypt`, and `chancery crypto decrypt-response`, which decrypts their output offline.

use std::path::PathBuf;

use chancery_client::recipient::{RecipientKey, load_key, load_public_key};
use clap::Args;
use crypto::SecretBytes;
use serde::Serialize;
use types::Refusal;
use types::limits::UNARY_PLAINTEXT_BYTES_MAX;

use super::ciphertext::read_bytes_or_base64;
use super::encrypt::{InlineData, IoArgs};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::input::values::format_size;
use crate::output::Show;

/// Length that encryption to a recipient adds: the encapsulated key and the tag.
pub(crate) const RECIPIENT_OVERHEAD_BYTES: usize = 32 + 16;
const RESPONSE_BYTES_MAX: usize = UNARY_PLAINTEXT_BYTES_MAX + RECIPIENT_OVERHEAD_BYTES;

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

/// Arguments of `crypto decrypt-response`.
#[derive(Args, Debug)]
pub(crate) struct DecryptResponseArgs {
    /// The recipient's X25519 private key, as `openssl genpkey -algorithm X25519` writes it
    #[arg(long, value_name = "FILE")]
    recipient_key: PathBuf,
    #[command(flatten)]
    files: IoArgs,
}

/// Output of `crypto decrypt-response`.
#[derive(Serialize)]
struct ResponseView {
    plaintext_bytes: u64,
    /// The plaintext in base64, unless it was written to a file.
    #[serde(flatten)]
    data: Option<InlineData>,
}

impl Show for ResponseView {
    fn text(&self) -> String {
        format!("{} decrypted", format_size(self.plaintext_bytes))
    }
}

/// Decrypts a `ciphertext_for_recipient` without calling the cluster.
pub(crate) async fn run(args: DecryptResponseArgs, context: &Context) -> Result<(), Failure> {
    let (key, files) = (load_key(&args.recipient_key)?, args.files);
    let plaintext = key.decrypt(&read_bytes_or_base64(&files, RESPONSE_BYTES_MAX).await?).map_err(|refusal| {
        undecryptable(refusal).hint("check that the input is a `ciphertext_for_recipient` for this key")
    })?;
    files.write(context, plaintext.expose())?;
    let data = files.inline_base64(context, plaintext.expose()).map(InlineData::Plaintext);
    files.print_result(context, ResponseView { plaintext_bytes: plaintext.len() as u64, data })
}

fn undecryptable(refusal: Refusal) -> Failure {
    Failure::new(Exit::from_reason(refusal.reason), refusal.message)
}
