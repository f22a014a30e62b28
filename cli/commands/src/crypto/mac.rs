//! `chancery crypto mac`: generates and verifies message authentication codes.

use std::path::PathBuf;

use chancery_client::proto::kms::v1::{GenerateMacRequest, VerifyMacRequest};
use clap::{Args, Subcommand};
use cli_common::input::values::{key_display_name, short_name};
use cli_common::{Context, Exit, Failure};
use serde_json::json;
use transport::private_file;
use types::limits;

use super::sign::{HashArgs, Tag, print_tag};
use crate::shared::data_io::IoArgs;
use crate::shared::keys::add_key_hints;

/// Subcommands of `mac`.
#[derive(Subcommand, Debug)]
pub(crate) enum MacCommand {
    /// Generate the MAC of a file or stdin
    Generate(GenerateArgs),
    /// Verify the MAC of a file or stdin
    Verify(VerifyArgs),
}

/// Arguments of `crypto mac generate`.
#[derive(Args, Debug)]
pub(crate) struct GenerateArgs {
    /// Short name, alias/NAME, or namespaces/NAMESPACE/keys/NAME
    key: String,
    /// Use this version instead of the primary
    #[arg(id = "only", long = "version", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    version: Option<u32>,
    /// Read this file (at most 64 KiB) instead of stdin
    #[arg(id = "in", long = "in", value_name = "FILE")]
    input: Option<PathBuf>,
    /// Write the raw MAC to this file instead of printing it in base64
    #[arg(id = "out", long = "out", value_name = "FILE")]
    output: Option<PathBuf>,
    #[command(flatten)]
    hash: HashArgs,
}

/// Arguments of `crypto mac verify`.
#[derive(Args, Debug)]
pub(crate) struct VerifyArgs {
    /// Short name, alias/NAME, or namespaces/NAMESPACE/keys/NAME
    key: String,
    /// Key version that generated the MAC, as reported by `crypto mac generate`; required unless it is vault:vN: text
    #[arg(id = "only", long = "version", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    version: Option<u32>,
    /// Read this file (at most 64 KiB) instead of stdin
    #[arg(id = "in", long = "in", value_name = "FILE")]
    input: Option<PathBuf>,
    #[command(flatten)]
    mac: MacInputArgs,
    #[command(flatten)]
    hash: HashArgs,
}

/// Options that supply the MAC to verify.
#[derive(Args, Debug)]
#[group(required = true, multiple = false)]
struct MacInputArgs {
    /// File with the raw MAC, or with vault:vN: text
    #[arg(long = "mac", value_name = "FILE")]
    file: Option<PathBuf>,
    /// The MAC in base64, or as vault:vN: text
    #[arg(long = "mac-base64", value_name = "BASE64", allow_hyphen_values = true)]
    base64: Option<String>,
}

/// Runs a `mac` subcommand.
pub(crate) async fn run(command: MacCommand, context: &Context) -> Result<(), Failure> {
    let (result, key) = match command {
        MacCommand::Generate(args) => (generate(&args, context).await, args.key),
        MacCommand::Verify(args) => (verify(&args, context).await, args.key),
    };
    result.map_err(|failure| add_key_hints(failure, &key))
}

async fn generate(args: &GenerateArgs, context: &Context) -> Result<(), Failure> {
    let name = context.key_or_alias_name(&args.key)?;
    if let Some(path) = &args.output {
        private_file::check_writable(path)?;
    }
    let message = read_message(args.input.as_ref()).await?;
    let version = args.version.unwrap_or(0);
    let hash_function = args.hash.to_wire().into();
    let request = GenerateMacRequest { name, version, message, hash_function, ..Default::default() };
    let response = context.client().await?.crypto().generate_mac(request).await?;
    // Report the resolved key name, not an alias: the version number belongs to that key.
    let view = json!({ "key": response.key, "version": response.version });
    let summary = format!("MAC generated with {} v{}", short_name(&response.key), response.version);
    print_tag("mac", &response.mac, args.output.as_deref(), view, &summary, context)
}

async fn verify(args: &VerifyArgs, context: &Context) -> Result<(), Failure> {
    let key = context.key_or_alias_name(&args.key)?;
    let hash_function = args.hash.to_wire().into();
    let Tag { version, bytes: mac, .. } =
        Tag::read(args.mac.file.as_deref(), args.mac.base64.as_deref(), "--mac-base64", args.version)?;
    let message = read_message(args.input.as_ref()).await?;
    let request = VerifyMacRequest { name: key.clone(), version, message, mac, hash_function, ..Default::default() };
    context.client().await?.crypto().verify_mac(request).await?;
    let summary = format!("good MAC by {} v{version}", key_display_name(&key));
    context.print_as(&json!({ "key": key, "version": version }), &summary)
}

/// Reads the message, and rejects it locally if it is too large for a single request.
async fn read_message(path: Option<&PathBuf>) -> Result<Vec<u8>, Failure> {
    let max_bytes = limits::UNARY_PLAINTEXT_BYTES_MAX;
    let message = IoArgs { input: path.cloned(), output: None }.read_up_to(max_bytes + 1).await?;
    if message.len() > max_bytes {
        let text = format!("the message is longer than {max_bytes} bytes: compute the MAC of its digest instead");
        return Err(Failure::new(Exit::Invalid, text));
    }
    Ok(message)
}
