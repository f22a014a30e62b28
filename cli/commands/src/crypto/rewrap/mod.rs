//! `chancery crypto rewrap`: moves one ciphertext, or files and directories in place, to the primary version of a key.

mod in_place;
mod locked_file;
mod report;
mod tree;
mod vault_lines;

use std::path::PathBuf;

use chancery_client::envelope::{
    AssociatedData, CiphertextKind, ENVELOPE_HEADER_BYTES, HEADER_BYTES, RewrapSummary, rewrap, rewrap_to_file,
};
use clap::Args;
use cli_common::input::values::{parse_key_or_alias, short_name};
use cli_common::output::progress::Progress;
use cli_common::{Context, Exit, Failure, ResultExt as _};
use types::Reason;
use types::limits::SEGMENT_BYTES;

use crate::shared::ciphertext::{Ciphertext, explain, write_text};
use crate::shared::data_io::{Data, IoArgs, cipher_view, stdout_or_buffer};
use crate::shared::encryption_context::EncryptionContextArgs;
use crate::shared::keys::explain_vault_format;

/// Length of the tag of a unary ciphertext or a segment (docs/spec/ciphertext.md).
const TAG_BYTES: u64 = 16;
/// The error for a Vault key or Vault's text without `--key`.
const VAULT_FORMAT: &str =
    "vault:vN: text needs `--key KEY` with `--in` or stdin, and only such text can move to a Vault key";

/// Arguments of `rewrap`.
#[derive(Args, Debug)]
pub(crate) struct RewrapArgs {
    /// Files and directories to rewrap in place; safe to interrupt and to run again
    #[arg(value_name = "PATH", conflicts_with_all = ["in", "out"])]
    paths: Vec<PathBuf>,
    /// Read one vault:vN: ciphertext of this key (or alias/NAME) per line, and write the new ones in the same form
    #[arg(long, value_name = "KEY", conflicts_with = "paths")]
    key: Option<String>,
    /// Re-encrypt with this key (or alias/NAME) instead of the ciphertext's own key; also needs permission to decrypt
    #[arg(long, value_name = "KEY")]
    to: Option<String>,
    #[command(flatten)]
    binding: EncryptionContextArgs,
    #[command(flatten)]
    files: IoArgs,
}

/// Rewraps the paths in place, or else copies the input to the output. No plaintext is read or written.
pub(crate) async fn run(args: RewrapArgs, context: &Context) -> Result<(), Failure> {
    let binding = args.binding.to_binding(context.namespace().clone())?;
    // `--namespace` refers to the source ciphertext, so the destination key may be in a different namespace.
    let to = args.to.as_deref().map(|key| parse_key_or_alias(key, context.namespace()));
    let to = to.transpose().map_err(|reason| Failure::new(Exit::Invalid, reason))?;
    if !args.paths.is_empty() {
        return in_place::run(&args.paths, &binding, to.as_deref(), context).await;
    }
    if context.dry_run() {
        let failure = Failure::new(Exit::Usage, "`--dry-run` applies only to files that are rewrapped in place");
        return Err(failure.hint("chancery crypto rewrap --dry-run PATH"));
    }
    if let Some(directory) = args.files.input.as_deref().filter(|path| path.is_dir()).map(|path| path.display()) {
        let failure = Failure::new(Exit::Usage, format!("`--in` takes a file, and `{directory}` is a directory"));
        return Err(failure.hint(format!("chancery crypto rewrap {directory}")));
    }
    if let Some(key) = &args.key {
        let name = context.key_or_alias_name(key)?;
        let result = vault_lines::run(name, to, &binding, &args.files, context).await;
        return result.hint_for(Reason::NotFound, "chancery key list");
    }
    copy(&args.files, &binding, to.as_deref(), context).await
}

async fn copy(files: &IoArgs, binding: &AssociatedData, to: Option<&str>, context: &Context) -> Result<(), Failure> {
    let ciphertext = Ciphertext::open(files).await?;
    if ciphertext.is_vault_text() {
        return Err(Failure::new(Exit::Invalid, VAULT_FORMAT));
    }
    let header = ciphertext.header()?;
    let Ciphertext { reader: input, size: total, is_text, .. } = ciphertext;
    let client = context.client().await?;
    let progress = Progress::new(total);
    let mut written = 0;
    let mut buffer = Vec::new();
    let advance = |bytes: u64| {
        written = bytes;
        progress.set(bytes);
    };
    let rewrapped = match &files.output {
        _ if is_text && !files.is_inline(context) => {
            write_text(files, async |output| rewrap(&client, binding, to, input, output, advance).await).await?
        }
        Some(path) => rewrap_to_file(&client, binding, to, input, path, advance).await,
        None => rewrap(&client, binding, to, input, stdout_or_buffer(context, &mut buffer), advance).await,
    };
    progress.clear();
    let RewrapSummary { source_kind, source_key, source_version, key, version } = match rewrapped {
        Ok(summary) => summary,
        Err(error) => {
            let failure = explain(error, &header, binding, files, &client).await;
            return Err(explain_vault_format(failure, VAULT_FORMAT).hint_for(Reason::NotFound, "chancery key list"));
        }
    };
    let source = short_name(&source_key);
    let destination = short_name(&key);
    let transition = match source == destination {
        true => format!("{source} v{source_version} → v{version}"),
        false => format!("{source} v{source_version} → {destination} v{version}"),
    };
    let (summary, plaintext_bytes) = match source_kind {
        CiphertextKind::EnvelopeFile(_) => {
            let segments = written.saturating_sub(ENVELOPE_HEADER_BYTES as u64);
            let tags = segments.div_ceil(SEGMENT_BYTES as u64 + TAG_BYTES) * TAG_BYTES;
            (format!("{transition}; only the header changed"), segments.saturating_sub(tags))
        }
        CiphertextKind::Unary | CiphertextKind::Stream => (
            format!("{transition}; the plaintext did not leave the node"),
            written.saturating_sub(HEADER_BYTES as u64 + TAG_BYTES),
        ),
    };
    files.print_result(context, cipher_view(&key, version, plaintext_bytes), Data::Ciphertext(&buffer), &summary)
}
