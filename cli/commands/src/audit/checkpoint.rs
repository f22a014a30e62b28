//! `chancery audit public-key` and `audit checkpoint`: what an auditor saves outside the cluster.

use std::path::PathBuf;

use audit::LogName;
use chancery_client::Client;
use chancery_client::proto::audit::v1::GetHeadsRequest;
use clap::Args;
use cli_common::{Context, Failure};
use serde_json::json;
use transport::private_file;

use super::parse_log;
use crate::shared::signed_notes::{Heads, warn_unreachable};

/// Arguments of `audit checkpoint`.
#[derive(Args, Debug)]
pub(crate) struct CheckpointArgs {
    /// Print the C2SP checkpoint of this log (cluster or node-1) instead of the manifest of all logs
    #[arg(long, value_name = "LOG", value_parser = parse_log)]
    log: Option<LogName>,
    /// Write to this file instead of stdout
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

/// Runs `audit public-key`.
pub(super) async fn public_key(client: &Client, context: &Context) -> Result<(), Failure> {
    let key = Heads::open(client.audit().get_heads(GetHeadsRequest::default()).await?)?.key.to_string();
    context.print_as(&json!({ "public_key": key }), &key)
}

/// Runs `audit checkpoint`.
pub(super) async fn run(args: CheckpointArgs, client: &Client, context: &Context) -> Result<(), Failure> {
    if let Some(path) = &args.out {
        private_file::check_replaceable(path)?;
    }
    let heads = Heads::fetch(client).await?;
    let note = match args.log {
        Some(log) => heads.checkpoint(log)?.1,
        None => heads.response.manifest.clone(),
    };
    warn_unreachable(&heads);
    let Some(path) = args.out else { return context.print_as(&json!({ "checkpoint": note }), &note) };
    private_file::write(&path, note.as_bytes())?;
    let file = path.display().to_string();
    context.print_as(&json!({ "checkpoint": note, "file": file }), &format!("wrote {file}"))
}
