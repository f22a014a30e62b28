//! `chancery encrypt`: encrypts a file or stdin.

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_client::envelope::{
    AssociatedData, EncryptSummary, EnvelopeError, KmsKeyProvider, encrypt, encrypt_to_file,
};
use chancery_client::proto::kms::v1::{EncryptRequest, EncryptResponse};
use clap::Args;
use serde::Serialize;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use transport::private_file;
use types::Reason;
use types::limits::UNARY_PLAINTEXT_BYTES_MAX;
use zeroize::Zeroizing;

use super::ciphertext::write_text;
use super::sign::add_key_hints;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::input::encryption_context::EncryptionContextArgs;
use crate::input::values::{format_size, namespace_of};
use crate::input::{armor, vault_text};
use crate::output::progress::Progress;
use crate::output::{Format, Show, note, write_bytes};

/// Arguments of `encrypt`.
#[derive(Args, Debug)]
pub(crate) struct EncryptArgs {
    /// Short name, alias/NAME, or namespaces/NAMESPACE/keys/NAME
    key: String,
    /// Write the ciphertext as text (base64), which can be copied and pasted [default: only on a terminal]
    #[arg(short, long)]
    armor: bool,
    #[command(flatten)]
    binding: EncryptionContextArgs,
    #[command(flatten)]
    files: IoArgs,
}

/// The `--in` and `--out` options.
#[derive(Args, Debug, Clone)]
pub(crate) struct IoArgs {
    /// Read this file instead of stdin
    #[arg(id = "in", long = "in", value_name = "FILE")]
    pub(crate) input: Option<PathBuf>,
    /// Write to this file, atomically, instead of stdout
    #[arg(id = "out", long = "out", value_name = "FILE")]
    pub(crate) output: Option<PathBuf>,
}

/// Output of `encrypt`, `decrypt` and `rewrap`.
#[derive(Serialize)]
pub(crate) struct CipherResultView {
    /// The key name (`namespaces/{ns}/keys/{key}`), or the alias that was given.
    pub(crate) key: String,
    pub(crate) version: u32,
    pub(crate) plaintext_bytes: u64,
    /// The result in base64, unless it was written to a file.
    #[serde(flatten)]
    pub(crate) data: Option<InlineData>,
    #[serde(skip)]
    pub(crate) summary: String,
}

/// Base64 data in JSON or YAML output. The variant is the field name.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum InlineData {
    Ciphertext(String),
    CiphertextForRecipient(String),
    Plaintext(String),
}

impl Show for CipherResultView {
    fn text(&self) -> String {
        self.summary.clone()
    }
}

/// Encrypts a file or stdin.
pub(crate) async fn run(mut args: EncryptArgs, context: &Context) -> Result<(), Failure> {
    args.armor |= args.files.output.is_none() && std::io::stdout().is_terminal();
    let key = context.key_or_alias_name(&args.key)?;
    let binding = args.binding.to_binding(namespace_of(&key).unwrap_or_else(|| context.namespace().clone()))?;
    let (mut rest, total) = args.files.open_input().await?;
    // The full size is reserved, because reallocation would leave plaintext in freed memory.
    let mut start = Zeroizing::new(Vec::with_capacity(UNARY_PLAINTEXT_BYTES_MAX + 1));
    let read = (&mut rest).take(UNARY_PLAINTEXT_BYTES_MAX as u64 + 1).read_to_end(&mut start).await;
    if read.map_err(|error| read_failure(args.files.input.as_deref(), &error))? <= UNARY_PLAINTEXT_BYTES_MAX {
        return encrypt_on_node(&args, key, binding, &start, context).await;
    }
    let input = start.as_slice().chain(rest);
    let keys = KmsKeyProvider::new(context.client().await?, key.clone());
    let progress = Progress::new(total);
    let mut buffer = Vec::new();
    let encrypted = match &args.files.output {
        _ if args.armor && !args.files.is_inline(context) => {
            let produce = async |output| encrypt(&keys, &binding, input, output, |bytes| progress.set(bytes)).await;
            write_text(&args.files, produce).await?
        }
        Some(path) => encrypt_to_file(&keys, &binding, input, path, |bytes| progress.set(bytes)).await,
        None => {
            encrypt(&keys, &binding, input, stdout_or_buffer(context, &mut buffer), |bytes| progress.set(bytes)).await
        }
    };
    progress.clear();
    let EncryptSummary { version, bytes } = encrypted.map_err(|error| {
        let message = "a Vault key cannot encrypt a file of more than 64 KiB: use a native key";
        explain_vault_format(add_key_hints(args.files.to_failure(error), &args.key), message)
    })?;
    let summary = format!("{} encrypted with v{version}", format_size(bytes));
    let data = args.files.inline_base64(context, &buffer).map(InlineData::Ciphertext);
    args.files.print_result(context, CipherResultView { key, version, plaintext_bytes: bytes, data, summary })
}

/// Encrypts a single message. Unlike envelope encryption, this also works with a Vault key.
async fn encrypt_on_node(
    args: &EncryptArgs,
    key: String,
    binding: AssociatedData,
    plaintext: &[u8],
    context: &Context,
) -> Result<(), Failure> {
    let request = EncryptRequest {
        name: key.clone(),
        plaintext: plaintext.to_vec(),
        context: EncryptionContextArgs::wire_context(&binding),
        additional_authenticated_data: binding.aad,
        ..Default::default()
    };
    let response = context.client().await?.crypto().encrypt(request).await;
    let EncryptResponse { mut ciphertext, version, .. } =
        response.map_err(|error| add_key_hints(Failure::from(error), &args.key))?;
    let data = args.files.inline_base64(context, &ciphertext).map(InlineData::Ciphertext);
    if vault_text::has_prefix(&ciphertext) {
        ciphertext.push(b'\n');
    } else if args.armor {
        ciphertext = armor::encode(&ciphertext).into_bytes();
    }
    args.files.write(context, &ciphertext)?;
    let plaintext_bytes = plaintext.len() as u64;
    let summary = format!("{} encrypted with v{version}", format_size(plaintext_bytes));
    args.files.print_result(context, CipherResultView { key, version, plaintext_bytes, data, summary })
}

/// Replaces the SDK's refusal of Vault's format, which names API calls, with `message`.
pub(crate) fn explain_vault_format(failure: Failure, message: &str) -> Failure {
    if failure.reason() == Some(Reason::WrongPurpose) && failure.message().contains("Vault's format") {
        return Failure::new(Exit::Invalid, message);
    }
    failure
}

impl IoArgs {
    /// Opens the input and returns it with its size, if known. Before that, fails if the output path exists and must
    /// not be replaced.
    pub(crate) async fn open_input(&self) -> Result<(Box<dyn AsyncRead + Unpin + Send>, Option<u64>), Failure> {
        if let Some(output) = &self.output {
            private_file::check_replaceable(output)?;
        }
        let Some(path) = &self.input else { return Ok((Box::new(tokio::io::stdin()), None)) };
        let (file, size) = open_file(path).await?;
        Ok((Box::new(file), Some(size)))
    }

    /// Reads at most `max_bytes` from the start of the input.
    pub(crate) async fn read_up_to(&self, max_bytes: usize) -> Result<Vec<u8>, Failure> {
        let mut bytes = Vec::new();
        let read_result = self.open_input().await?.0.take(max_bytes as u64).read_to_end(&mut bytes).await;
        read_result.map_err(|error| read_failure(self.input.as_deref(), &error))?;
        Ok(bytes)
    }

    /// Converts an envelope error to a failure, adding the file name to input and output errors.
    pub(crate) fn to_failure(&self, mut error: EnvelopeError) -> Failure {
        if let EnvelopeError::Io { context: description, .. } = &mut error {
            for (stream, path) in [("the input", &self.input), ("the output", &self.output)] {
                if let (Some(action), Some(path)) = (description.strip_suffix(stream), path) {
                    *description = format!("{action}`{}`", path.display());
                }
            }
        }
        error.into()
    }

    /// Writes `data` to the output file. Without an output file, writes it to stdout if the output format is `table`,
    /// and does nothing for JSON and YAML.
    pub(crate) fn write(&self, context: &Context, data: &[u8]) -> Result<(), Failure> {
        match (&self.output, context.format()) {
            (Some(path), _) => Ok(private_file::write(path, data)?),
            (None, Format::Table) => write_bytes(data),
            (None, Format::Json | Format::Yaml) => Ok(()),
        }
    }

    /// Returns true if the data is embedded in the JSON or YAML output, which is the case without an output file.
    pub(crate) fn is_inline(&self, context: &Context) -> bool {
        self.output.is_none() && context.format() != Format::Table
    }

    /// Returns `data` in base64 if it must be embedded in the output.
    pub(crate) fn inline_base64(&self, context: &Context, data: &[u8]) -> Option<String> {
        self.is_inline(context).then(|| STANDARD.encode(data))
    }

    /// Prints the result. If the raw data went to stdout, prints the summary to stderr instead.
    pub(crate) fn print_result(&self, context: &Context, view: impl Show + Serialize) -> Result<(), Failure> {
        if self.output.is_none() && context.format() == Format::Table {
            // The data may not have ended its line.
            note(&format!("{}{}", if std::io::stdout().is_terminal() { "\n" } else { "" }, view.text()));
            return Ok(());
        }
        context.print(&view)
    }
}

/// Returns the destination of streamed data when there is no output file. JSON and YAML need all of it in memory.
pub(crate) fn stdout_or_buffer<'a>(
    context: &Context,
    buffer: &'a mut Vec<u8>,
) -> Box<dyn AsyncWrite + Unpin + Send + 'a> {
    match context.format() {
        Format::Table => Box::new(tokio::io::stdout()),
        Format::Json | Format::Yaml => Box::new(buffer),
    }
}

/// Returns the failure for an error reading `path`, or stdin if `path` is `None`.
pub(crate) fn read_failure(path: Option<&Path>, error: &std::io::Error) -> Failure {
    let input = path.map_or_else(|| "stdin".to_owned(), |path| format!("`{}`", path.display()));
    Failure::new(Exit::Failed, format!("cannot read {input}: {error}"))
}

/// Opens a file for reading with a large buffer, and returns it with its size.
pub(crate) async fn open_file(path: &Path) -> Result<(tokio::fs::File, u64), Failure> {
    let failed = |error: std::io::Error| Failure::from_file_error("read", path, &error);
    let mut file = tokio::fs::File::open(path).await.map_err(failed)?;
    file.set_max_buf_size(1_024 * 1_024);
    let metadata = file.metadata().await.map_err(failed)?;
    if metadata.is_dir() {
        return Err(Failure::new(Exit::Failed, format!("`{}` is a directory", path.display())));
    }
    Ok((file, metadata.len()))
}
