//! `chancery key public-key`: prints or saves the public key of a key version.

use std::path::PathBuf;

use chancery_client::proto::kms::v1::GetPublicKeyRequest;
use clap::Args;
use cli_common::input::algorithms::algorithm_name;
use cli_common::input::values::{key_display_name, parse_version};
use cli_common::output::{self, Format};
use cli_common::{Context, Failure};
use serde_json::{Value, json};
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
        // The file gets the default permissions, since a public key is not secret.
        (Some(path), _) => {
            std::fs::write(path, bytes).map_err(|error| Failure::from_file_error("write", path, &error))?
        }
        (None, Format::Table) => return output::write_bytes(&bytes),
        (None, Format::Json | Format::Yaml) => {}
    }
    let view = json!({
        "name": response.name,
        "version": response.version,
        "state": response.state().as_str_name().trim_start_matches("VERSION_STATE_"),
        "algorithm": algorithm_name(response.algorithm()),
        "pem": response.pem,
        "jwk": serde_json::from_str::<Value>(&response.jwk).unwrap_or_default(),
    });
    context.print_as(&view, &format!("public key of {} v{}", key_display_name(&name), response.version))
}
