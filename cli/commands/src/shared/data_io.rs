//! The `--in` and `--out` options of the commands that process data, and their results.

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_client::envelope::EnvelopeError;
use clap::Args;
use cli_common::output::{Format, note, with_fields, write_bytes};
use cli_common::{Context, Exit, Failure};
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use transport::private_file;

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

/// The data that a command produced. The variant names its field in JSON or YAML output.
pub(crate) enum Data<'a> {
    Ciphertext(&'a [u8]),
    CiphertextForRecipient(&'a [u8]),
    Plaintext(&'a [u8]),
}

impl IoArgs {
    /// Opens the input and returns it with its size, if known. Before that, fails if the output path cannot be
    /// written.
    pub(crate) async fn open_input(&self) -> Result<(Box<dyn AsyncRead + Unpin + Send>, Option<u64>), Failure> {
        if let Some(output) = &self.output {
            private_file::check_writable(output)?;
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

    /// Prints the result, with `data` in base64 if it is inline. If the raw data went to stdout, prints the summary to
    /// stderr instead.
    pub(crate) fn print_result(
        &self,
        context: &Context,
        view: Value,
        data: Data<'_>,
        summary: &str,
    ) -> Result<(), Failure> {
        if self.output.is_some() {
            return context.print_as(&view, summary);
        }
        if context.format() == Format::Table {
            // The data may not have ended its line.
            note(&format!("{}{summary}", if std::io::stdout().is_terminal() { "\n" } else { "" }));
            return Ok(());
        }
        let (field, bytes) = match data {
            Data::Ciphertext(bytes) => ("ciphertext", bytes),
            Data::CiphertextForRecipient(bytes) => ("ciphertext_for_recipient", bytes),
            Data::Plaintext(bytes) => ("plaintext", bytes),
        };
        context.print_as(&with_fields(view, json!({ field: STANDARD.encode(bytes) })), summary)
    }
}

/// Returns the output of `encrypt`, `decrypt` and `rewrap`. `key` is the key's full name, or the alias that was given.
pub(crate) fn cipher_view(key: &str, version: u32, plaintext_bytes: u64) -> Value {
    json!({ "key": key, "version": version, "plaintext_bytes": plaintext_bytes })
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
