//! `chancery decrypt`: decrypts a file or stdin.

use chancery_client::envelope::{
    AssociatedData, CiphertextKind, DecryptSummary, HEADER_BYTES, Header, KmsKeyProvider, decrypt_to_file,
    verify_then_decrypt,
};
use tokio::io::AsyncWrite;
use zeroize::Zeroizing;

use chancery_client::proto::kms::v1::{AsymmetricDecryptRequest, DecryptRequest};
use clap::Args;
use types::Reason;
use types::limits::UNARY_PLAINTEXT_BYTES_MAX;

use super::encrypt::{CipherResultView, InlineData, IoArgs, explain_vault_format, open_file, stdout_or_buffer};
use super::recipient::{RECIPIENT_OVERHEAD_BYTES, Recipient, RecipientArgs};
use super::sign::add_key_hints;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::input::encryption_context::{DECRYPT_HINT, EncryptionContextArgs};
use crate::input::values::{format_size, key_display_name, namespace_of, short_name};
use crate::input::vault_text;
use crate::output::progress::Progress;

/// Arguments of `decrypt`.
#[derive(Args, Debug)]
pub(crate) struct DecryptArgs {
    /// Key (or alias/NAME) of a vault:vN: text or an RSA ciphertext; other ciphertexts identify their own key
    #[arg(long, value_name = "KEY")]
    key: Option<String>,
    /// Key version of an RSA ciphertext
    #[arg(id = "only", long = "version", value_name = "N", requires = "key", conflicts_with_all = ["context", "aad_file"],
          value_parser = clap::value_parser!(u32).range(1..))]
    version: Option<u32>,
    #[command(flatten)]
    binding: EncryptionContextArgs,
    #[command(flatten)]
    recipient: RecipientArgs,
    #[command(flatten)]
    files: IoArgs,
}

/// Decrypts a file or stdin. No output is written until the whole ciphertext has been authenticated.
pub(crate) async fn run(args: DecryptArgs, context: &Context) -> Result<(), Failure> {
    let recipient = args.recipient.load()?;
    if let (Some(key), Some(version)) = (&args.key, args.version) {
        return decrypt_asymmetric((key.as_str(), version), &recipient, &args.files, context).await;
    }
    let binding = args.binding.to_binding(context.namespace().clone())?;
    if let Some(key) = &args.key {
        let result = decrypt_vault_text(key, binding, &recipient, &args.files, context).await;
        let hint = "check `--key`, and pass the same `--context` that was used to encrypt";
        return result.map_err(|failure| add_key_hints(failure, key).hint_for(Reason::InvalidCiphertext, hint));
    }
    let keys = match recipient {
        Recipient::None => KmsKeyProvider::decrypt_only(context.client().await?),
        Recipient::Own(key) => KmsKeyProvider::decrypt_only(context.client().await?).with_recipient_key(key),
        other @ Recipient::Other(_) => return decrypt_for_other(binding, &other, &args.files, context).await,
    };
    let mut buffer = Zeroizing::new(Vec::new());
    let decrypted =
        decrypt(&args.files, &keys, &binding, stdout_or_buffer(context, &mut buffer)).await.map_err(|failure| {
            explain_vault_format(failure, KEY_REQUIRED)
                .append_for(Reason::InvalidCiphertext, "nothing was written")
                .hint_for(Reason::InvalidCiphertext, DECRYPT_HINT)
        })?;
    let DecryptSummary { key, version, bytes } = decrypted;
    let summary = format!("{} decrypted with {} v{version}", format_size(bytes), short_name(&key));
    let data = args.files.inline_base64(context, &buffer).map(InlineData::Plaintext);
    args.files.print_result(context, CipherResultView { key, version, plaintext_bytes: bytes, data, summary })
}

/// The error for Vault's text without `--key`.
pub(crate) const KEY_REQUIRED: &str = "a vault:vN: ciphertext does not identify its key: pass `--key KEY`";
/// Maximum length of an RSA ciphertext, for a 4,096-bit modulus.
const RSA_BYTES_MAX: usize = 512;
/// Maximum length of a ciphertext that a node decrypts: header, plaintext and tag.
pub(crate) const UNARY_BYTES_MAX: usize = HEADER_BYTES + UNARY_PLAINTEXT_BYTES_MAX + 16;

/// Decrypts an RSA ciphertext that was encrypted to the public key of `version`.
async fn decrypt_asymmetric(
    (key, version): (&str, u32),
    recipient: &Recipient,
    files: &IoArgs,
    context: &Context,
) -> Result<(), Failure> {
    let name = context.key_or_alias_name(key)?;
    let ciphertext = files.read_up_to(RSA_BYTES_MAX + 1).await?;
    if vault_text::has_prefix(&ciphertext) {
        return Err(Failure::new(Exit::Usage, "a vault:vN: ciphertext contains its version: remove `--version`"));
    }
    let request = AsymmetricDecryptRequest {
        name: name.clone(),
        version,
        ciphertext,
        recipient_public_key: recipient.public_key(),
        ..Default::default()
    };
    let response = context.client().await?.crypto().asymmetric_decrypt(request).await.map_err(|error| {
        add_key_hints(Failure::from(error), key).hint_for(
            Reason::InvalidCiphertext,
            "encrypt with that version's public key, using RSA-OAEP with SHA-256, MGF1-SHA-256 and no label",
        )
    })?;
    let output = recipient.output(response.plaintext, response.ciphertext_for_recipient)?;
    write_response((name, version), recipient, output.expose(), files, context)
}

/// Decrypts one `vault:vN:` text with `key`.
async fn decrypt_vault_text(
    key: &str,
    binding: AssociatedData,
    recipient: &Recipient,
    files: &IoArgs,
    context: &Context,
) -> Result<(), Failure> {
    let name = context.key_or_alias_name(key)?;
    let text = files.read_up_to(vault_text::TEXT_BYTES_MAX).await?;
    if !vault_text::has_prefix(&text) {
        let message =
            "the input is not a vault:vN: text: add `--version` for an RSA ciphertext, or else remove `--key`";
        return Err(Failure::new(Exit::Usage, message));
    }
    let ciphertext = vault_text::to_ciphertext(&text)
        .ok_or_else(|| Failure::new(Exit::Invalid, "the input must be one ciphertext of the form vault:vN:BASE64"))?;
    let namespace = namespace_of(&name).unwrap_or_else(|| context.namespace().clone());
    decrypt_on_node((name, ciphertext), AssociatedData { namespace, ..binding }, recipient, files, context).await
}

/// Has a node decrypt a ciphertext and encrypt the plaintext to a recipient whose private key is elsewhere.
async fn decrypt_for_other(
    binding: AssociatedData,
    recipient: &Recipient,
    files: &IoArgs,
    context: &Context,
) -> Result<(), Failure> {
    let ciphertext = files.read_up_to(UNARY_BYTES_MAX + 1).await?;
    if vault_text::has_prefix(&ciphertext) {
        return Err(Failure::new(Exit::Invalid, KEY_REQUIRED));
    }
    let header = ciphertext.first_chunk::<HEADER_BYTES>().and_then(|bytes| Header::parse(bytes).ok());
    if header.is_some_and(|header| header.kind != CiphertextKind::Unary) {
        let message = "`--recipient` works only for a single message, and the input is an envelope file or a stream";
        return Err(Failure::new(Exit::Invalid, message)
            .hint("the recipient can decrypt an envelope file with `chancery decrypt --recipient-key PRIVATE_KEY`"));
    }
    decrypt_on_node((String::new(), ciphertext), binding, recipient, files, context).await
}

/// Decrypts a single message. `name` is its key, or empty if the ciphertext identifies that.
async fn decrypt_on_node(
    (name, ciphertext): (String, Vec<u8>),
    binding: AssociatedData,
    recipient: &Recipient,
    files: &IoArgs,
    context: &Context,
) -> Result<(), Failure> {
    let request = DecryptRequest {
        parent: format!("namespaces/{}", binding.namespace),
        name,
        ciphertext,
        context: EncryptionContextArgs::wire_context(&binding),
        additional_authenticated_data: binding.aad,
        recipient_public_key: recipient.public_key(),
        ..Default::default()
    };
    let response = context.client().await?.crypto().decrypt(request).await;
    let response = response.map_err(|error| Failure::from(error).hint_for(Reason::InvalidCiphertext, DECRYPT_HINT))?;
    let output = recipient.output(response.plaintext, response.ciphertext_for_recipient)?;
    write_response((response.key, response.version), recipient, output.expose(), files, context)
}

/// Writes the plaintext of a single message, or its encryption to another recipient, and prints the result.
fn write_response(
    (key, version): (String, u32),
    recipient: &Recipient,
    output: &[u8],
    files: &IoArgs,
    context: &Context,
) -> Result<(), Failure> {
    files.write(context, output)?;
    let inline = files.inline_base64(context, output);
    let (bytes, data, suffix) = match recipient {
        Recipient::Other(_) => (
            output.len().saturating_sub(RECIPIENT_OVERHEAD_BYTES),
            inline.map(InlineData::CiphertextForRecipient),
            ", and encrypted to the recipient",
        ),
        Recipient::None | Recipient::Own(_) => (output.len(), inline.map(InlineData::Plaintext), ""),
    };
    let plaintext_bytes = bytes as u64;
    let summary =
        format!("{} decrypted with {} v{version}{suffix}", format_size(plaintext_bytes), key_display_name(&key));
    files.print_result(context, CipherResultView { key, version, plaintext_bytes, data, summary })
}

async fn decrypt(
    files: &IoArgs,
    keys: &KmsKeyProvider,
    binding: &AssociatedData,
    stdout: impl AsyncWrite + Unpin,
) -> Result<DecryptSummary, Failure> {
    if let Some(path) = &files.output {
        let (input, total) = files.open_input().await?;
        let progress = Progress::new(total);
        return decrypt_to_file(keys, binding, input, path, |bytes| progress.set(bytes))
            .await
            .map_err(|error| files.to_failure(error));
    }
    let input = match &files.input {
        Some(path) => open_file(path).await?.0,
        None => spool_stdin().await?,
    };
    verify_then_decrypt(keys, binding, input, stdout, |_| {}).await.map_err(|error| files.to_failure(error))
}

/// Copies the ciphertext from stdin to an unnamed temporary file, so that it can be read twice. The file never holds
/// plaintext.
async fn spool_stdin() -> Result<tokio::fs::File, Failure> {
    use tokio::io::{AsyncSeekExt as _, AsyncWriteExt as _};
    let failed = |error: std::io::Error| {
        let directory = std::env::temp_dir();
        Failure::new(
            Exit::Failed,
            format!("cannot copy stdin to a temporary file in `{}`: {error}", directory.display()),
        )
        .hint("set TMPDIR to a writable directory, or use --in")
    };
    let mut file = tokio::fs::File::from_std(tempfile::tempfile().map_err(failed)?);
    tokio::io::copy(&mut tokio::io::stdin(), &mut file).await.map_err(failed)?;
    file.flush().await.map_err(failed)?;
    file.rewind().await.map_err(failed)?;
    Ok(file)
}
