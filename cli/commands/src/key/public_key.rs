//! `chancery key public-key`: prints or saves the public key of a key version.

use std::path::{Path, PathBuf};

use chancery_client::proto::kms::v1::{GetPublicKeyRequest, PublicKey};
use clap::Args;
use cli_common::input::algorithms::algorithm_name;
use cli_common::input::values::{key_display_name, parse_version};
use cli_common::output::{self, Format, Show};
use cli_common::{Context, Failure};
use serde::Serialize;
use transport::private_file;
use types::{Reason, ResourceKind};

use crate::shared::encryption_context::DerivationContextArgs;

/// Arguments of `key public-key`.
#[derive(Args, Debug)]
pub(crate) struct PublicKeyArgs {
    /// Short name, alias/NAME, or namespaces/NAMESPACE/keys/NAME
    key: String,
    /// Use this version instead of the primary; it may be disabled or destroyed
    #[arg(id = "only", long = "version", value_name = "N", value_parser = parse_version)]
    version: Option<u32>,
    #[command(flatten)]
    derivation: DerivationContextArgs,
    /// Output format
    #[arg(long, value_enum, default_value = "pem")]
    format: PublicKeyFormat,
    /// Write to this file instead of stdout
    #[arg(id = "out", long = "out", value_name = "FILE")]
    output: Option<PathBuf>,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug)]
enum PublicKeyFormat {
    /// PEM, RFC 7468
    Pem,
    /// DER SubjectPublicKeyInfo, RFC 5280
    Der,
    /// JSON Web Key, RFC 7517
    Jwk,
}

/// Prints or writes a public key.
pub(super) async fn run(args: PublicKeyArgs, context: &Context) -> Result<(), Failure> {
    let name = context.key_or_alias_name(&args.key)?;
    let request = GetPublicKeyRequest {
        name: name.clone(),
        version: args.version.unwrap_or_default(),
        derivation_context: args.derivation.decode()?,
    };
    if let Some(path) = &args.output {
        private_file::check_replaceable(path)?;
    }
    let response = context.client().await?.keys().get_public_key(request).await.map_err(|error| {
        let versions = format!("chancery key versions {}", args.key);
        Failure::from(error)
            .hint_if_missing(ResourceKind::KeyVersion, versions)
            .hint_for(Reason::WrongPurpose, format!("chancery key describe {}", args.key))
    })?;
    let bytes = match args.format {
        PublicKeyFormat::Pem => response.pem.clone().into_bytes(),
        PublicKeyFormat::Der => response.der.clone(),
        PublicKeyFormat::Jwk => format!("{}\n", response.jwk).into_bytes(),
    };
    match (&args.output, context.format()) {
        (Some(path), _) => {
            write_public_file(path, &bytes)?;
            context.print(&PublicKeyView::new(
                &response,
                format!("public key of {} v{}", key_display_name(&name), response.version),
            ))
        }
        (None, Format::Table) => output::write_bytes(&bytes),
        (None, _) => context.print(&PublicKeyView::new(&response, String::new())),
    }
}

/// Writes a file with default permissions, since a public key is not secret.
fn write_public_file(path: &Path, bytes: &[u8]) -> Result<(), Failure> {
    std::fs::write(path, bytes).map_err(|error| Failure::from_file_error("write", path, &error))
}

/// Output view of a key version's public key.
#[derive(Serialize)]
struct PublicKeyView {
    name: String,
    version: u32,
    state: String,
    algorithm: String,
    pem: String,
    /// The public key as a JSON Web Key.
    jwk: serde_json::Value,
    #[serde(skip)]
    text: String,
}

impl PublicKeyView {
    fn new(wire: &PublicKey, text: String) -> Self {
        let algorithm = algorithm_name(wire.algorithm());
        let (pem, jwk) = (wire.pem.clone(), serde_json::from_str(&wire.jwk).unwrap_or_default());
        let state = wire.state().as_str_name().trim_start_matches("VERSION_STATE_").to_owned();
        Self { name: wire.name.clone(), version: wire.version, state, algorithm, pem, jwk, text }
    }
}

impl Show for PublicKeyView {
    fn text(&self) -> String {
        self.text.clone()
    }
}
