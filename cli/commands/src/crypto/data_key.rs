//! `chancery crypto data-key`: generates a data key for envelope encryption.

use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_client::proto::kms::v1::GenerateDataKeyRequest;
use chancery_client::recipient::load_public_key;
use clap::Args;
use cli_common::input::values::namespace_of;
use cli_common::output::with_fields;
use cli_common::{Context, Failure};
use crypto::SecretBytes;
use serde_json::json;
use transport::private_file;
use types::limits::DATA_KEY_BYTES_MAX;

use crate::shared::encryption_context::EncryptionContextArgs;
use crate::shared::keys::add_key_hints;
use crate::shared::vault_text;

/// Arguments of `data-key`.
#[derive(Args, Debug)]
pub(crate) struct DataKeyArgs {
    /// Short name, alias/NAME, or namespaces/NAMESPACE/keys/NAME
    key: String,
    #[command(flatten)]
    binding: EncryptionContextArgs,
    /// Length of the data key in bytes
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u32).range(16..=DATA_KEY_BYTES_MAX as i64))]
    bytes: u32,
    /// Write the plaintext data key to this new file (mode 0600); if omitted, only the wrapped key is returned
    #[arg(long, value_name = "FILE")]
    plaintext_out: Option<PathBuf>,
    /// Write the wrapped data key to this file instead of printing it in base64, or as vault:vN: text for a Vault key
    #[arg(long, value_name = "FILE")]
    wrapped_out: Option<PathBuf>,
    /// Also return the data key encrypted to this X25519 public key, for `crypto decrypt-response`
    #[arg(long, value_name = "FILE", conflicts_with = "plaintext_out")]
    recipient: Option<PathBuf>,
    /// Write the recipient's copy to this file instead of printing it in base64 on the last line
    #[arg(long, value_name = "FILE", requires = "recipient", conflicts_with = "plaintext_out")]
    recipient_out: Option<PathBuf>,
}

/// Generates a data key, and writes or prints it.
pub(crate) async fn run(args: DataKeyArgs, context: &Context) -> Result<(), Failure> {
    let key = context.key_or_alias_name(&args.key)?;
    let binding = args.binding.to_binding(namespace_of(&key).unwrap_or_else(|| context.namespace().clone()))?;
    let recipient = args.recipient.as_deref().map(load_public_key).transpose()?;
    let request = GenerateDataKeyRequest {
        name: key.clone(),
        context: EncryptionContextArgs::wire_context(&binding),
        additional_authenticated_data: binding.aad,
        length_bytes: args.bytes,
        without_plaintext: args.plaintext_out.is_none() && recipient.is_none(),
        recipient_public_key: recipient.map(|key| key.to_der()).unwrap_or_default(),
        ..Default::default()
    };
    for path in args.wrapped_out.iter().chain(&args.recipient_out).chain(&args.plaintext_out) {
        private_file::check_writable(path)?;
    }
    let client = context.client().await?;
    let response = client.crypto().generate_data_key(request).await;
    let response = response.map_err(|error| add_key_hints(Failure::from(error), &args.key))?;
    let plaintext = SecretBytes::from_vec(response.plaintext);
    if let Some(path) = &args.plaintext_out {
        private_file::write_new(path, plaintext.expose())?;
    }
    let ciphertext = STANDARD.encode(&response.ciphertext);
    let mut summary = match &args.wrapped_out {
        Some(path) => {
            private_file::write(path, &response.ciphertext)?;
            format!("generated a {}-byte data key, wrapped with {} v{}", args.bytes, args.key, response.version)
        }
        None if vault_text::has_prefix(&response.ciphertext) => {
            String::from_utf8_lossy(&response.ciphertext).into_owned()
        }
        None => ciphertext.clone(),
    };
    let mut view = json!({ "key": key, "version": response.version, "ciphertext": ciphertext });
    if recipient.is_some() {
        let encoded = STANDARD.encode(&response.ciphertext_for_recipient);
        match &args.recipient_out {
            Some(path) => private_file::write(path, &response.ciphertext_for_recipient)?,
            None => summary = format!("{summary}\n{encoded}"),
        }
        view = with_fields(view, json!({ "ciphertext_for_recipient": encoded }));
    }
    context.print_as(&view, &summary)
}
