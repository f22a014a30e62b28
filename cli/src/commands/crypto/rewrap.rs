//! `chancery rewrap`: re-encrypts a unary ciphertext (the result of a single `Encrypt` call) with a newer key version
//! or another key. Envelope files are not supported.

use chancery_client::proto::kms::v1::ReEncryptRequest;
use clap::Args;
use tokio::io::AsyncReadExt as _;
use types::Reason;
use types::limits::UNARY_PLAINTEXT_BYTES_MAX;

use super::encrypt::{CipherResultView, InlineData, IoArgs, read_failure};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::input::encryption_context::{DECRYPT_HINT, EncryptionContextArgs};
use crate::input::values::short_name;

/// Upper limit on the size of a unary ciphertext.
const CIPHERTEXT_BYTES_MAX: usize = UNARY_PLAINTEXT_BYTES_MAX + 1_024;

/// Arguments of `rewrap`.
#[derive(Args, Debug)]
pub(crate) struct RewrapArgs {
    /// Re-encrypt with this key (or alias/NAME) instead of the ciphertext's own key; also needs permission to decrypt
    #[arg(long, value_name = "KEY")]
    to: Option<String>,
    #[command(flatten)]
    binding: EncryptionContextArgs,
    #[command(flatten)]
    files: IoArgs,
}

/// Re-encrypts a ciphertext on a node. The plaintext never leaves the node.
pub(crate) async fn run(args: RewrapArgs, context: &Context) -> Result<(), Failure> {
    let binding = args.binding.to_binding(context.namespace().clone())?;
    // `--namespace` refers to the source ciphertext, so the destination key may be in a different namespace.
    let destination = args.to.as_deref().map(|key| crate::input::values::parse_key_or_alias(key, context.namespace()));
    let destination_name =
        destination.transpose().map_err(|reason| Failure::new(Exit::Invalid, reason))?.unwrap_or_default();
    let mut ciphertext = Vec::new();
    let (input, _) = args.files.open_input().await?;
    let read_result = input.take(CIPHERTEXT_BYTES_MAX as u64 + 1).read_to_end(&mut ciphertext).await;
    read_result.map_err(|error| read_failure(args.files.input.as_deref(), &error))?;
    if ciphertext.len() > CIPHERTEXT_BYTES_MAX {
        let message = "an encrypted file larger than 64 KiB is bound to its data key and cannot be rewrapped";
        return Err(Failure::new(Exit::Invalid, message)
            .hint("chancery decrypt | chancery encrypt KEY, passing the file's `--context` to both"));
    }
    let wire_context = EncryptionContextArgs::wire_context(&binding);
    let request = ReEncryptRequest {
        parent: context.parent(),
        ciphertext,
        source_context: wire_context.clone(),
        source_additional_authenticated_data: binding.aad.clone(),
        destination_name,
        destination_context: wire_context,
        destination_additional_authenticated_data: binding.aad.clone(),
        ..Default::default()
    };
    let response = context.client().await?.crypto().re_encrypt(request).await.map_err(|error| {
        Failure::from(error)
            .append_for(Reason::InvalidCiphertext, "nothing was written")
            .hint_for(Reason::InvalidCiphertext, DECRYPT_HINT)
            .hint_for(Reason::NotFound, "chancery key list")
    })?;
    args.files.write(context, &response.ciphertext)?;
    let data = args.files.inline_base64(context, &response.ciphertext).map(InlineData::Ciphertext);
    let (from, to) = (response.source_version, response.version);
    let (source, key) = (short_name(&response.source_key), short_name(&response.key));
    let transition = match source == key {
        true => format!("{key} v{from} → v{to}"),
        false => format!("{source} v{from} → {key} v{to}"),
    };
    let summary = format!("{transition}; the plaintext did not leave the node");
    let plaintext_bytes = response.ciphertext.len().saturating_sub(ciphertext_overhead()) as u64;
    args.files
        .print_result(context, CipherResultView { key: response.key, version: to, plaintext_bytes, data, summary })
}

/// Returns the combined size of a unary ciphertext's header and tag (docs/spec/ciphertext.md).
const fn ciphertext_overhead() -> usize {
    90 + 16
}
