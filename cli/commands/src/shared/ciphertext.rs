//! Reads and writes a ciphertext as bytes or as text, and explains why one does not decrypt.

use std::io::{self, Cursor};
use std::path::Path;

use chancery_client::Client;
use chancery_client::envelope::{AssociatedData, EnvelopeError, HEADER_BYTES, Header};
use chancery_client::proto::kms::v1::Key;
use cli_common::Failure;
use cli_common::input::values::{decode_base64, namespace_of, short_name};
use cli_common::output::write_bytes;
use tokio::io::{AsyncRead, AsyncReadExt as _, DuplexStream};
use types::limits::UNARY_PLAINTEXT_BYTES_MAX;
use types::{Reason, Refusal};

use super::data_io::{IoArgs, read_failure};
use super::encryption_context::DECRYPT_HINT;
use super::keys::find_key;
use super::staged_output::Output;
use super::{armor, vault_text};

/// How much of the input is read to tell its form and find its header.
const START_BYTES: u64 = 4_096;
/// How much of a ciphertext is encoded at a time.
const CHUNK_BYTES: usize = 1_024 * armor::LINE_BYTES;

/// An input that should be a ciphertext: its bytes, or their base64.
pub(crate) struct Ciphertext {
    /// The bytes of the ciphertext.
    pub(crate) reader: Box<dyn AsyncRead + Unpin + Send>,
    /// Their approximate number, if it is known.
    pub(crate) size: Option<u64>,
    /// Whether the input is base64.
    pub(crate) is_text: bool,
    /// The first bytes that `reader` returns.
    start: Vec<u8>,
}

impl Ciphertext {
    /// Opens the input of `files`.
    pub(crate) async fn open(files: &IoArgs) -> Result<Self, Failure> {
        let (mut rest, size) = files.open_input().await?;
        let mut start = Vec::new();
        let read = (&mut rest).take(START_BYTES).read_to_end(&mut start).await;
        read.map_err(|error| read_failure(files.input.as_deref(), &error))?;
        let input = Cursor::new(start.clone()).chain(rest);
        if !armor::is_text(&start) {
            return Ok(Self { reader: Box::new(input), size, is_text: false, start });
        }
        let size = size.map(|size| size / 4 * 3);
        let start = armor::decode_start(&start);
        Ok(Self { reader: Box::new(armor::decode(input)), size, is_text: true, start })
    }

    /// Returns true for a ciphertext in Vault's format (`vault:vN:…`), which has no header to name its key.
    pub(crate) fn is_vault_text(&self) -> bool {
        vault_text::has_prefix(&self.start)
    }

    /// Returns the header, or a failure that says what the input is instead.
    pub(crate) fn header(&self) -> Result<Header, Failure> {
        match self.start.first_chunk::<HEADER_BYTES>().map(Header::parse) {
            Some(Ok(header)) => Ok(header),
            _ if self.start.is_empty() => {
                Err(invalid("the input is empty").hint("pass the ciphertext on stdin or with --in"))
            }
            _ if self.start.starts_with(b"{") => {
                Err(invalid("the input is JSON, not a ciphertext").hint("extract it with `jq -r .ciphertext`"))
            }
            _ if !self.start.starts_with(armor::MAGIC) => Err(invalid("the input is not a Chancery ciphertext")
                .hint("pass the output of `encrypt`; ciphertexts of RSA and Vault keys do not name their key")),
            None => Err(damaged()),
            Some(Err(_)) => Err(invalid("the ciphertext's header is damaged, or is from a newer version of Chancery")),
        }
    }

    /// Reads at most `max_bytes` of the ciphertext from `path`, or from stdin.
    pub(crate) async fn read_up_to(self, max_bytes: usize, path: Option<&Path>) -> Result<Vec<u8>, Failure> {
        let mut bytes = Vec::new();
        let read = self.reader.take(max_bytes as u64).read_to_end(&mut bytes).await;
        read.map_err(|error| if is_bad_text(&error) { damaged() } else { read_failure(path, &error) })?;
        Ok(bytes)
    }
}

/// Reads random-looking data that has no magic number, as bytes or in base64. The result is longer than `max_bytes` if
/// the data is.
pub(crate) async fn read_bytes_or_base64(files: &IoArgs, max_bytes: usize) -> Result<Vec<u8>, Failure> {
    let input = files.read_up_to(2 * max_bytes).await?;
    Ok(str::from_utf8(&input).ok().and_then(decode_base64).unwrap_or(input))
}

/// Writes as text what `produce` writes to its argument: atomically to the output file, or else to stdout.
pub(crate) async fn write_text<T>(
    files: &IoArgs,
    produce: impl AsyncFnOnce(DuplexStream) -> Result<T, EnvelopeError>,
) -> Result<Result<T, EnvelopeError>, Failure> {
    let mut file = files.output.as_deref().map(|path| Output::create(Some(path))).transpose()?;
    let (writer, mut reader) = tokio::io::duplex(CHUNK_BYTES);
    let sink = &mut file;
    // The future owns the reader, so that `produce` fails instead of waiting if the output cannot be written.
    let encode = async move {
        loop {
            let mut chunk = Vec::new();
            let read = (&mut reader).take(CHUNK_BYTES as u64).read_to_end(&mut chunk).await;
            if read.map_err(|error| Failure::from_output_error(&error))? == 0 {
                return Ok::<(), Failure>(());
            }
            let text = armor::encode(&chunk);
            match sink {
                Some(file) => file.write(text.as_bytes())?,
                None => write_bytes(text.as_bytes())?,
            }
        }
    };
    let (result, encoded) = tokio::join!(produce(writer), encode);
    encoded?;
    if let Some(file) = file.filter(|_| result.is_ok()) {
        file.finish().await?;
    }
    Ok(result)
}

/// Converts the error from decrypting or rewrapping a ciphertext that has a valid header.
///
/// A node gives one answer for every ciphertext that does not verify. The causes are told apart here, from the input
/// and from the keys that the caller may list.
pub(crate) async fn explain(
    error: EnvelopeError,
    header: &Header,
    binding: &AssociatedData,
    files: &IoArgs,
    client: &Client,
) -> Failure {
    let failure = match error {
        // The client checks only the length, and the segments after a node has accepted the context.
        EnvelopeError::Refused(refusal) if refusal.reason == Reason::InvalidCiphertext => return damaged(),
        EnvelopeError::Io { source, .. } if is_bad_text(&source) => return damaged(),
        error => files.to_failure(error),
    };
    let is_disabled = failure.reason() == Some(Reason::KeyDisabled);
    if !is_disabled && failure.reason() != Some(Reason::InvalidCiphertext) {
        return failure;
    }
    let namespace = &binding.namespace;
    let key = match find_key(client, format!("namespaces/{namespace}"), &header.key_id.to_hex()).await {
        Ok(Some(key)) if is_disabled => {
            let command = enable_command(&key, header.version, failure.message());
            return failure.hint(format!("{command} --namespace {namespace}"));
        }
        _ if is_disabled => return failure,
        Ok(Some(key)) => key,
        Ok(None) => {
            let message =
                format!("the ciphertext's key is not in namespace `{namespace}`, or another that you can list");
            return invalid(&message).hint("pass the key's `--namespace`, and check that this is the right cluster");
        }
        Err(_) => return failure.hint(DECRYPT_HINT),
    };
    let name = short_name(&key.name);
    if let Some(other) = namespace_of(&key.name).filter(|other| other != namespace) {
        let message = format!("the ciphertext's key `{name}` is in namespace `{other}`, not `{namespace}`");
        return invalid(&message).hint(format!("pass `--namespace {other}`"));
    }
    let cause = match binding.context.iter().next().is_none() && binding.aad.is_empty() {
        true => "it needs a context, or was changed",
        false => "the context is wrong, or the ciphertext was changed",
    };
    invalid(&format!("the ciphertext does not verify with its key `{name}`: {cause}"))
        .hint("pass the same `--context` and `--aad-file` that were used to encrypt")
}

/// Returns true for the error of [`Ciphertext::reader`] about text that is not base64.
pub(crate) fn is_bad_text(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData
}

/// Returns the failure for a ciphertext that no key or context could decrypt.
pub(crate) fn damaged() -> Failure {
    invalid("the ciphertext is damaged or incomplete").hint("get another copy of it")
}

/// Returns the command that resolves a `KEY_DISABLED` refusal. Only its `message` has the state of the version.
fn enable_command(key: &Key, version: u32, message: &str) -> String {
    let verb = if message.contains("scheduled for destruction") { "restore" } else { "enable" };
    let command = format!("chancery key {verb} {}", short_name(&key.name));
    if key.enabled && key.scheduled_destroy_time.is_none() { format!("{command} --version {version}") } else { command }
}

fn invalid(message: &str) -> Failure {
    EnvelopeError::Refused(Refusal::new(Reason::InvalidCiphertext, message)).into()
}

/// Maximum length of a ciphertext that a node decrypts: header, plaintext and tag.
pub(crate) const UNARY_BYTES_MAX: usize = HEADER_BYTES + UNARY_PLAINTEXT_BYTES_MAX + 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_enables_or_restores_the_key_or_its_version() {
        for (enabled, message, expected) in [
            (false, "the key is disabled", "chancery key enable a"),
            (false, "the key is scheduled for destruction", "chancery key restore a"),
            (true, "this key version is disabled", "chancery key enable a --version 2"),
            (true, "this key version is scheduled for destruction", "chancery key restore a --version 2"),
        ] {
            let key = Key { name: "namespaces/pay/keys/a".to_owned(), enabled, ..Key::default() };
            assert_eq!(enable_command(&key, 2, message), expected);
        }
    }
}
