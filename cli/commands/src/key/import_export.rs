//! `chancery key import` and `chancery key export` (docs/spec/import.md).
//!
//! Key material travels only in wrapped form: imports are wrapped on this machine, and exports are wrapped in the
//! cluster.

use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_client::key_wrap;
use chancery_client::proto::kms::v1::{
    ExportKeyVersionRequest, GetKeyRequest, GetPublicKeyRequest, ImportKeyRequest, ImportKeyVersionRequest, KeyFormat,
    WrappedKey,
};
use clap::Args;
use cli_common::input::algorithms::algorithm_name;
use cli_common::input::values::{parse_version, short_name};
use cli_common::output::with_fields;
use cli_common::{Context, Exit, Failure};
use crypto::{SecretBytes, pki_file};
use serde_json::json;
use transport::pki_file::PkiFile;
use transport::private_file;
use types::Reason;
use types::limits::WRAPPED_KEY_BYTES_MAX;

use super::{CreateArgs, failure_with_versions_hint, newest_version};
use crate::shared::keys::check_wrapping_key;
use crate::shared::pending_approval::PendingFile;

/// IDs of the arguments that configure a new key, and so conflict with `--next-version`.
const NEW_KEY_ARG_IDS: [&str; 21] = [
    "algorithm",
    "rotation_period",
    "rotation_jitter",
    "rotate_after_uses",
    "rotate_after_bytes",
    "max_uses",
    "max_bytes",
    "budget",
    "shared_budget",
    "description",
    "labels",
    "deletion_protection",
    "waiting_period",
    "exportable",
    "template",
    "alphabet",
    "separators",
    "reveal_first",
    "reveal_last",
    "vault_name",
    "derivation",
];

/// Arguments of `key import`.
#[derive(Args, Debug)]
pub(crate) struct ImportArgs {
    #[command(flatten)]
    key: CreateArgs,
    /// Wrapping key in this namespace, created with --algorithm rsa-aes-key-wrap-3072-sha-256
    #[arg(long, value_name = "KEY")]
    wrapping_key: String,
    /// Format of the key; by default PEM, DER and JWK files are recognized, and anything else is raw
    #[arg(long, value_enum)]
    format: Option<ImportFormat>,
    /// Read the key from this file instead of stdin
    #[arg(id = "in", long = "in", value_name = "FILE")]
    input: Option<PathBuf>,
    /// Send the input unchanged, because it is already wrapped (by an HSM, for example)
    #[arg(long)]
    wrapped: bool,
    /// With --wrapped: the version of the wrapping key that was used [default: the primary version]
    #[arg(long, value_name = "N", requires = "wrapped", value_parser = parse_version)]
    wrapping_version: Option<u32>,
    /// Import as the next primary version of an existing key, which must itself have been imported
    #[arg(long, conflicts_with_all = NEW_KEY_ARG_IDS)]
    next_version: bool,
    /// With --next-version: leave the version unused until `key activate`
    #[arg(long, requires = "next_version")]
    pre_active: bool,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug)]
enum ImportFormat {
    /// Raw bytes of a secret key
    Raw,
    /// A private key in PEM or DER; SEC1 and PKCS#1 are converted unless --wrapped is given
    Pkcs8,
    /// JSON Web Key, RFC 7517
    Jwk,
}

/// Arguments of `key export`.
#[derive(Args, Debug)]
pub(crate) struct ExportArgs {
    /// Short name, or namespaces/NAMESPACE/keys/NAME
    key: String,
    /// Export this version instead of the primary
    #[arg(id = "only", long = "version", value_name = "N", value_parser = parse_version)]
    version: Option<u32>,
    /// The recipient's RSA public key, PEM or DER
    #[arg(long, value_name = "FILE")]
    recipient_key: PathBuf,
    /// Write the wrapped key to this file instead of printing it in base64
    #[arg(id = "out", long = "out", value_name = "FILE")]
    output: Option<PathBuf>,
}

/// Runs `key import`.
pub(super) async fn import(args: ImportArgs, context: &Context) -> Result<(), Failure> {
    let (key_material, format) = read_key(&PkiFile::open_or_stdin(args.input.as_deref())?, args.format, args.wrapped)?;
    let keys = context.client().await?.keys();
    let wrapping_key = context.key_name(&args.wrapping_key)?;
    let version = args.wrapping_version.unwrap_or_default();
    let request = GetPublicKeyRequest { name: wrapping_key.clone(), version, ..Default::default() };
    let wrapping = keys.get_public_key(request).await;
    let wrapping = wrapping.map_err(|error| failure_with_versions_hint(error, &args.wrapping_key))?;
    check_wrapping_key(&wrapping, &args.wrapping_key)?;
    let name = context.key_name(args.key.name.as_str())?;
    let validate_only = context.dry_run();
    let pending = PendingFile::for_import(context, &name, &wrapping.der, &key_material)?;
    let wrapped = match pending.load()? {
        Some(saved) => saved,
        None if args.wrapped => key_material.expose().to_vec(),
        None => key_wrap::wrap_to(&wrapping.der, key_material.expose())
            .map_err(|error| Failure::new(Exit::Failed, format!("cannot wrap the key: {error}")))?,
    };
    let material = Some(WrappedKey {
        wrapping_key,
        wrapping_version: wrapping.version,
        format: format.into(),
        wrapped_key: wrapped.clone(),
    });
    let to_failure = |error| {
        let versions = format!("chancery key versions {}", args.wrapping_key);
        Failure::from(error).hint_for(Reason::InvalidCiphertext, versions)
    };
    let mut previous = None;
    let (action, result) = if args.next_version {
        previous = keys.get(GetKeyRequest { name: name.clone() }).await.ok();
        let pre_active = args.pre_active;
        let request =
            ImportKeyVersionRequest { name: name.clone(), material, validate_only, pre_active, ..Default::default() };
        ("added to", keys.import_version(request).await)
    } else {
        let key = Some(args.key.into_request(context));
        let request = ImportKeyRequest { key, material, validate_only, ..Default::default() };
        ("imported as", keys.import(request).await)
    };
    if !validate_only && !args.wrapped {
        pending.update(&wrapped, std::slice::from_ref(&result))?;
    }
    let response = result.map_err(to_failure)?;
    if let Some(warning) = super::views::rotation_warning(&response) {
        cli_common::output::note(warning);
    }
    let mut version = response.primary_version;
    let mut check_value = response.check_value.clone();
    if args.pre_active && !validate_only {
        let newest = newest_version(&keys, name.clone()).await?;
        version = newest.version;
        check_value = newest.check_value;
    }
    if let Some(previous) = previous.filter(|key| key.primary_version != version && key.check_value == check_value) {
        let old = previous.primary_version;
        cli_common::output::note(&format!(
            "warning: v{old} has the same check value; importing the same key material again does not rotate the key"
        ));
    }
    let summary = match (validate_only, args.pre_active) {
        (true, true) => format!("would be {action} {name}"),
        (true, false) => format!("would be {action} {name} v{version}, check value {check_value}"),
        (false, true) => format!(
            "{action} {name} v{version}, check value {check_value}; pre-active until `chancery key activate {} --version {version}{}`",
            short_name(&name),
            context.namespace_flag()
        ),
        (false, false) => format!("{action} {name} v{version}, check value {check_value}"),
    };
    context.print_message_as(&response, &summary)
}

/// Runs `key export`.
pub(super) async fn export(args: ExportArgs, context: &Context) -> Result<(), Failure> {
    let name = context.key_name(&args.key)?;
    // The file may also hold the private key, which must not leave this machine.
    let recipient = PkiFile::open(&args.recipient_key)?.parse(pki_file::public_key)?;
    if let Some(path) = &args.output {
        private_file::check_writable(path)?;
    }
    let version = args.version.unwrap_or_default();
    let request =
        ExportKeyVersionRequest { name: name.clone(), version, recipient_public_key: recipient, ..Default::default() };
    let response = context.client().await?.keys().export_version(request).await;
    let response = response.map_err(|error| failure_with_versions_hint(error, &args.key))?;
    let format = response.format().as_str_name().trim_start_matches("KEY_FORMAT_");
    let version = response.version;
    let check_value = &response.check_value;
    let view = json!({
        "key": name,
        "version": version,
        "algorithm": algorithm_name(response.algorithm()),
        "format": format,
        "check_value": check_value,
    });
    let Some(path) = &args.output else {
        let encoded = STANDARD.encode(&response.wrapped_key);
        return context.print_as(&with_fields(view, json!({ "wrapped_key": encoded })), &encoded);
    };
    private_file::write(path, &response.wrapped_key)?;
    let short = short_name(&name);
    let format = format.to_ascii_lowercase();
    let summary = format!("{short} v{version} wrapped for the recipient, {format}, check value {check_value}");
    context.print_as(&view, &summary)
}

/// Extracts the key from a file and determines its format.
///
/// Without `--format`, PEM, DER and JWK files are recognized and sent with an explicit format. Otherwise the node could
/// mistake the whole file for a raw HMAC key, which may have any length.
fn read_key(file: &PkiFile, format: Option<ImportFormat>, wrapped: bool) -> Result<(SecretBytes, KeyFormat), Failure> {
    let text = pki_file::to_utf8(file.bytes());
    let format = match format {
        Some(ImportFormat::Raw) => KeyFormat::Raw,
        Some(ImportFormat::Pkcs8) => KeyFormat::Pkcs8,
        Some(ImportFormat::Jwk) => KeyFormat::Jwk,
        None if wrapped => KeyFormat::Unspecified,
        None if is_json_object(text.expose()) => KeyFormat::Jwk,
        None if pki_file::is_pem_or_der(file.bytes()) => KeyFormat::Pkcs8,
        None if is_line_of_text(text.expose()) => {
            let failure =
                file.invalid("the input is text that ends with a newline, which would become part of the key");
            let hint = "decode it or remove the newline, or pass `--format raw` to import these exact bytes";
            return Err(Failure::from(failure).hint(hint));
        }
        None => KeyFormat::Unspecified,
    };
    let key = match format {
        KeyFormat::Pkcs8 if !wrapped => file.parse(pki_file::private_key)?,
        KeyFormat::Jwk if !wrapped => text,
        _ => SecretBytes::from_vec(file.bytes().to_vec()),
    };
    if key.len() > WRAPPED_KEY_BYTES_MAX {
        return Err(file.invalid(format!("the key is larger than {WRAPPED_KEY_BYTES_MAX} bytes")).into());
    }
    Ok((key, format))
}

fn is_json_object(text: &[u8]) -> bool {
    text.trim_ascii_start().starts_with(b"{") && serde_json::from_slice::<serde::de::IgnoredAny>(text).is_ok()
}

fn is_line_of_text(text: &[u8]) -> bool {
    text.ends_with(b"\n") && text.iter().all(|byte| byte.is_ascii_graphic() || byte.is_ascii_whitespace())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_key_file_format() {
        let directory = tempfile::tempdir().expect("temporary directory");
        let read = |content: &[u8], format, wrapped| {
            let path = directory.path().join("key");
            std::fs::write(&path, content).expect("writes");
            let read = read_key(&PkiFile::open(&path).expect("opens"), format, wrapped);
            read.map(|(key, format)| (key.expose().to_vec(), format)).ok()
        };
        let pem = include_bytes!("../../../../tests/fixtures/openssl/p256.key");
        let der = include_bytes!("../../../../tests/fixtures/openssl/p256-pkcs8.der");
        assert_eq!(read(pem, None, false), Some((der.to_vec(), KeyFormat::Pkcs8)));
        assert_eq!(read(pem, Some(ImportFormat::Raw), false), Some((pem.to_vec(), KeyFormat::Raw)));
        assert_eq!(read(pem, Some(ImportFormat::Pkcs8), true), Some((pem.to_vec(), KeyFormat::Pkcs8)));
        assert_eq!(read(b"\xef\xbb\xbf{}\n", None, false), Some((b"{}\n".to_vec(), KeyFormat::Jwk)));
        assert_eq!(read(b"secret", None, false), Some((b"secret".to_vec(), KeyFormat::Unspecified)));
        assert_eq!(read(b"secret\n", None, false), None);
        assert!(read(&[b'x'; WRAPPED_KEY_BYTES_MAX], None, false).is_some());
        assert!(read(&[b'x'; WRAPPED_KEY_BYTES_MAX + 1], None, false).is_none());
    }
}
