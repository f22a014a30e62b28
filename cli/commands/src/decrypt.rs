//! `chancery decrypt`: decrypts a file or stdin.

use chancery_client::envelope::{
    AssociatedData, CiphertextKind, DecryptSummary, Header, KmsKeyProvider, decrypt_to_file, verify_then_decrypt,
};
use chancery_client::proto::kms::v1::{AsymmetricDecryptRequest, DecryptRequest};
use clap::Args;
use cli_common::input::values::{format_size, key_display_name, namespace_of, short_name};
use cli_common::output::progress::Progress;
use cli_common::{Context, Exit, Failure, ResultExt as _};
use types::Reason;
use zeroize::Zeroizing;

use crate::shared::ciphertext::{Ciphertext, UNARY_BYTES_MAX, damaged, explain, is_bad_text, read_bytes_or_base64};
use crate::shared::data_io::{Data, IoArgs, cipher_view, open_file, stdout_or_buffer};
use crate::shared::encryption_context::{DECRYPT_HINT, EncryptionContextArgs};
use crate::shared::keys::add_key_hints;
use crate::shared::recipient::{RECIPIENT_OVERHEAD_BYTES, Recipient, RecipientArgs};
use crate::shared::vault_text;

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
    let decryptor = MessageDecryptor { recipient: &recipient, files: &args.files, context };
    if let (Some(key), Some(version)) = (&args.key, args.version) {
        return decryptor.decrypt_asymmetric(key, version).await;
    }
    let binding = args.binding.to_binding(context.namespace().clone())?;
    if let Some(key) = &args.key {
        let result = decryptor.decrypt_vault_text(key, binding).await;
        let hint = "check `--key`, and pass the same `--context` that was used to encrypt";
        return result.map_err(|failure| add_key_hints(failure, key).hint_for(Reason::InvalidCiphertext, hint));
    }
    let input = Ciphertext::open(&args.files).await?;
    if input.is_vault_text() {
        return Err(Failure::new(Exit::Invalid, KEY_REQUIRED));
    }
    let unwritten = |failure: Failure| failure.append_for(Reason::InvalidCiphertext, "nothing was written");
    let header = input.header().map_err(unwritten)?;
    if matches!(recipient, Recipient::Other(_)) {
        return decryptor.decrypt_for_other(input, &header, binding).await;
    }
    let client = context.client().await?;
    let keys = match recipient {
        Recipient::Own(key) => KmsKeyProvider::decrypt_only(client.clone()).with_recipient_key(key),
        Recipient::None | Recipient::Other(_) => KmsKeyProvider::decrypt_only(client.clone()),
    };
    let mut buffer = Zeroizing::new(Vec::new());
    let result = match &args.files.output {
        Some(path) => {
            let progress = Progress::new(input.size);
            decrypt_to_file(&keys, &binding, input.reader, path, |bytes| progress.set(bytes)).await
        }
        None => {
            let input = seekable(input, &args.files).await.map_err(unwritten)?;
            verify_then_decrypt(&keys, &binding, input, stdout_or_buffer(context, &mut buffer), |_| {}).await
        }
    };
    let decrypted = match result {
        Ok(decrypted) => decrypted,
        Err(error) => return Err(unwritten(explain(error, &header, &binding, &args.files, &client).await)),
    };
    let DecryptSummary { key, version, bytes } = decrypted;
    let summary = format!("{} decrypted with {} v{version}", format_size(bytes), short_name(&key));
    args.files.print_result(context, cipher_view(&key, version, bytes), Data::Plaintext(&buffer), &summary)
}

/// The error for Vault's text without `--key`.
pub(crate) const KEY_REQUIRED: &str = "a vault:vN: ciphertext does not identify its key: pass `--key KEY`";
/// Maximum length of an RSA ciphertext, for a 4,096-bit modulus.
const RSA_BYTES_MAX: usize = 512;

/// Has a node decrypt a single message, and writes the response.
struct MessageDecryptor<'a> {
    recipient: &'a Recipient,
    files: &'a IoArgs,
    context: &'a Context,
}

impl MessageDecryptor<'_> {
    /// Decrypts an RSA ciphertext that was encrypted to the public key of `version`.
    async fn decrypt_asymmetric(&self, key: &str, version: u32) -> Result<(), Failure> {
        let name = self.context.key_or_alias_name(key)?;
        let ciphertext = read_bytes_or_base64(self.files, RSA_BYTES_MAX).await?;
        if vault_text::has_prefix(&ciphertext) {
            return Err(Failure::new(Exit::Usage, "a vault:vN: ciphertext contains its version: remove `--version`"));
        }
        let request = AsymmetricDecryptRequest {
            name: name.clone(),
            version,
            ciphertext,
            recipient_public_key: self.recipient.public_key(),
            ..Default::default()
        };
        let response = self.context.client().await?.crypto().asymmetric_decrypt(request).await.map_err(|error| {
            add_key_hints(Failure::from(error), key).hint_for(
                Reason::InvalidCiphertext,
                "encrypt with that version's public key, using RSA-OAEP with SHA-256, MGF1-SHA-256 and no label",
            )
        })?;
        let output = self.recipient.output(response.plaintext, response.ciphertext_for_recipient)?;
        self.write_response(name, version, output.expose())
    }

    /// Decrypts one `vault:vN:` text with `key`.
    async fn decrypt_vault_text(&self, key: &str, binding: AssociatedData) -> Result<(), Failure> {
        let name = self.context.key_or_alias_name(key)?;
        let text = Ciphertext::open(self.files)
            .await?
            .read_up_to(vault_text::TEXT_BYTES_MAX, self.files.input.as_deref())
            .await?;
        if !vault_text::has_prefix(&text) {
            let message =
                "the input is not a vault:vN: text: add `--version` for an RSA ciphertext, or else remove `--key`";
            return Err(Failure::new(Exit::Usage, message));
        }
        let ciphertext = vault_text::to_ciphertext(&text).ok_or_else(|| {
            Failure::new(Exit::Invalid, "the input must be one ciphertext of the form vault:vN:BASE64")
        })?;
        let namespace = namespace_of(&name).unwrap_or_else(|| self.context.namespace().clone());
        self.decrypt_on_node(name, ciphertext, AssociatedData { namespace, ..binding }).await
    }

    /// Has a node decrypt a ciphertext and encrypt the plaintext to a recipient whose private key is elsewhere.
    async fn decrypt_for_other(
        &self,
        input: Ciphertext,
        header: &Header,
        binding: AssociatedData,
    ) -> Result<(), Failure> {
        if header.kind != CiphertextKind::Unary {
            let message =
                "`--recipient` works only for a single message, and the input is an envelope file or a stream";
            return Err(Failure::new(Exit::Invalid, message).hint(
                "the recipient can decrypt an envelope file with `chancery decrypt --recipient-key PRIVATE_KEY`",
            ));
        }
        let ciphertext = input.read_up_to(UNARY_BYTES_MAX + 1, self.files.input.as_deref()).await?;
        self.decrypt_on_node(String::new(), ciphertext, binding).await
    }

    /// Decrypts a single message. `name` is its key, or empty if the ciphertext identifies that.
    async fn decrypt_on_node(&self, name: String, ciphertext: Vec<u8>, binding: AssociatedData) -> Result<(), Failure> {
        let request = DecryptRequest {
            parent: format!("namespaces/{}", binding.namespace),
            name,
            ciphertext,
            context: EncryptionContextArgs::wire_context(&binding),
            additional_authenticated_data: binding.aad,
            recipient_public_key: self.recipient.public_key(),
            ..Default::default()
        };
        let response = self.context.client().await?.crypto().decrypt(request).await;
        let response = response.hint_for(Reason::InvalidCiphertext, DECRYPT_HINT)?;
        let output = self.recipient.output(response.plaintext, response.ciphertext_for_recipient)?;
        self.write_response(response.key, response.version, output.expose())
    }

    /// Writes the plaintext of a single message, or its encryption to another recipient, and prints the result.
    fn write_response(&self, key: String, version: u32, output: &[u8]) -> Result<(), Failure> {
        self.files.write(self.context, output)?;
        let (bytes, data, suffix) = match self.recipient {
            Recipient::Other(_) => (
                output.len().saturating_sub(RECIPIENT_OVERHEAD_BYTES),
                Data::CiphertextForRecipient(output),
                ", and encrypted to the recipient",
            ),
            Recipient::None | Recipient::Own(_) => (output.len(), Data::Plaintext(output), ""),
        };
        let plaintext_bytes = bytes as u64;
        let summary =
            format!("{} decrypted with {} v{version}{suffix}", format_size(plaintext_bytes), key_display_name(&key));
        self.files.print_result(self.context, cipher_view(&key, version, plaintext_bytes), data, &summary)
    }
}

/// Returns the ciphertext as a file that can be read twice. Text, stdin and pipes are copied to an unnamed temporary
/// file, which never holds plaintext.
async fn seekable(mut input: Ciphertext, files: &IoArgs) -> Result<tokio::fs::File, Failure> {
    use tokio::io::{AsyncSeekExt as _, AsyncWriteExt as _};
    if let Some(path) = files.input.as_deref().filter(|path| !input.is_text && path.is_file()) {
        return Ok(open_file(path).await?.0);
    }
    let failed = |error: std::io::Error| {
        if is_bad_text(&error) {
            return damaged();
        }
        let directory = std::env::temp_dir();
        Failure::new(
            Exit::Failed,
            format!("cannot copy the input to a temporary file in `{}`: {error}", directory.display()),
        )
        .hint("set TMPDIR to a writable directory, or use --out")
    };
    let mut file = tokio::fs::File::from_std(tempfile::tempfile().map_err(failed)?);
    tokio::io::copy(&mut input.reader, &mut file).await.map_err(failed)?;
    file.flush().await.map_err(failed)?;
    file.rewind().await.map_err(failed)?;
    Ok(file)
}
