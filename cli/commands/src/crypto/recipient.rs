//! The `--recipient` options of `decrypt`, and `chancery crypto decrypt-response`, which decrypts their output offline.

use std::path::PathBuf;

use chancery_client::recipient::load_key;
use clap::Args;
use cli_common::input::values::format_size;
use cli_common::{Context, Failure};
use serde_json::json;
use types::limits::UNARY_PLAINTEXT_BYTES_MAX;

use crate::shared::ciphertext::read_bytes_or_base64;
use crate::shared::data_io::{Data, IoArgs};
use crate::shared::recipient::{RECIPIENT_OVERHEAD_BYTES, undecryptable};

const RESPONSE_BYTES_MAX: usize = UNARY_PLAINTEXT_BYTES_MAX + RECIPIENT_OVERHEAD_BYTES;

/// Arguments of `crypto decrypt-response`.
#[derive(Args, Debug)]
pub(crate) struct DecryptResponseArgs {
    /// The recipient's X25519 private key, as `openssl genpkey -algorithm X25519` writes it
    #[arg(long, value_name = "FILE")]
    recipient_key: PathBuf,
    #[command(flatten)]
    files: IoArgs,
}

/// Decrypts a `ciphertext_for_recipient` without calling the cluster.
pub(crate) async fn run(args: DecryptResponseArgs, context: &Context) -> Result<(), Failure> {
    let key = load_key(&args.recipient_key)?;
    let files = args.files;
    let plaintext = key.decrypt(&read_bytes_or_base64(&files, RESPONSE_BYTES_MAX).await?).map_err(|refusal| {
        undecryptable(refusal).hint("check that the input is a `ciphertext_for_recipient` for this key")
    })?;
    files.write(context, plaintext.expose())?;
    let summary = format!("{} decrypted", format_size(plaintext.len() as u64));
    let view = json!({ "plaintext_bytes": plaintext.len() });
    files.print_result(context, view, Data::Plaintext(plaintext.expose()), &summary)
}
