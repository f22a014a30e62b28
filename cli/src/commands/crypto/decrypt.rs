//! `chancery decrypt`: decrypts a file or stdin.

use chancery_client::envelope::{AssociatedData, DecryptSummary, KmsKeyProvider, decrypt_to_file, verify_then_decrypt};
use tokio::io::AsyncWrite;
use zeroize::Zeroizing;

use chancery_client::proto::kms::v1::AsymmetricDecryptRequest;
use clap::Args;
use crypto::SecretBytes;
use types::Reason;

use super::encrypt::{CipherResultView, InlineData, IoArgs, open_file, read_failure, stdout_or_buffer};
use super::sign::add_key_hints;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::input::encryption_context::{DECRYPT_HINT, EncryptionContextArgs};
use crate::input::values::{format_size, key_display_name, short_name};
use crate::output::progress::Progress;

/// Arguments of `decrypt`.
#[derive(Args, Debug)]
pub(crate) struct DecryptArgs {
    /// RSA key (or alias/NAME) that the input was encrypted to; other ciphertexts identify their own key
    #[arg(long, value_name = "KEY", requires = "only", conflicts_with_all = ["context", "aad_file"])]
    key: Option<String>,
    /// Version of the RSA key
    #[arg(id = "only", long = "version", value_name = "N", requires = "key",
          value_parser = clap::value_parser!(u32).range(1..))]
    version: Option<u32>,
    #[command(flatten)]
    binding: EncryptionContextArgs,
    #[command(flatten)]
    files: IoArgs,
}

/// Decrypts a file or stdin. No output is written until the whole ciphertext has been authenticated.
pub(crate) async fn run(args: DecryptArgs, context: &Context) -> Result<(), Failure> {
    if let (Some(key), Some(version)) = (&args.key, args.version) {
        return decrypt_asymmetric(key, version, &args.files, context).await;
    }
    let binding = args.binding.to_binding(context.namespace().clone())?;
    let keys = KmsKeyProvider::decrypt_only(context.client().await?);
    let mut buffer = Zeroizing::new(Vec::new());
    let decrypted =
        decrypt(&args.files, &keys, &binding, stdout_or_buffer(context, &mut buffer)).await.map_err(|failure| {
            failure
                .append_for(Reason::InvalidCiphertext, "nothing was written")
                .hint_for(Reason::InvalidCiphertext, DECRYPT_HINT)
        })?;
    let DecryptSummary { key, version, bytes } = decrypted;
    let summary = format!("{} decrypted with {} v{version}", format_size(bytes), short_name(&key));
    let data = args.files.inline_base64(context, &buffer).map(InlineData::Plaintext);
    args.files.print_result(context, CipherResultView { key, version, plaintext_bytes: bytes, data, summary })
}

/// Maximum length of an RSA ciphertext, for a 4,096-bit modulus.
const RSA_BYTES_MAX: u64 = 512;

/// Decrypts an RSA ciphertext that was encrypted to the public key of `version`.
async fn decrypt_asymmetric(key: &str, version: u32, files: &IoArgs, context: &Context) -> Result<(), Failure> {
    use tokio::io::AsyncReadExt as _;
    let name = context.key_or_alias_name(key)?;
    let mut ciphertext = Vec::new();
    let read_result = files.open_input().await?.0.take(RSA_BYTES_MAX + 1).read_to_end(&mut ciphertext).await;
    read_result.map_err(|error| read_failure(files.input.as_deref(), &error))?;
    let request = AsymmetricDecryptRequest { name: name.clone(), version, ciphertext, ..Default::default() };
    let response = context.client().await?.crypto().asymmetric_decrypt(request).await.map_err(|error| {
        add_key_hints(Failure::from(error), key).hint_for(
            Reason::InvalidCiphertext,
            "encrypt with that version's public key, using RSA-OAEP with SHA-256, MGF1-SHA-256 and no label",
        )
    })?;
    let plaintext = SecretBytes::from_vec(response.plaintext);
    files.write(context, plaintext.expose())?;
    let data = files.inline_base64(context, plaintext.expose()).map(InlineData::Plaintext);
    let plaintext_bytes = plaintext.len() as u64;
    let summary = format!("{} decrypted with {} v{version}", format_size(plaintext_bytes), key_display_name(&name));
    files.print_result(context, CipherResultView { key: name, version, plaintext_bytes, data, summary })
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
