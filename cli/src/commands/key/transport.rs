//! `chancery key import` and `chancery key export`: keys from elsewhere, and to there (docs/spec/import.md). What is brought is wrapped on this
//! machine; what is taken leaves the cluster wrapped.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_client::proto::kms::v1::{
    Algorithm, ExportKeyVersionRequest, GetKeyRequest, GetPublicKeyRequest, ImportKeyRequest, ImportKeyVersionRequest,
    KeyFormat, PublicKey, WrappedKey,
};
use chancery_client::{key_wrap, private_file};
use clap::Args;
use crypto::SecretBytes;
use serde::Serialize;
use types::Reason;
use types::limits::WRAPPED_KEY_BYTES_MAX;

use super::{Changed, CreateArgs, newest_version, see_versions};
use crate::algorithms::algorithm_name;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::key_views::KeyView;
use crate::output::Show;
use crate::values::{short, version};

/// What a version has from the key that is there already.
const OF_THE_KEY: [&str; 11] = [
    "algorithm",
    "rotation_period",
    "rotation_jitter",
    "rotate_after_uses",
    "rotate_after_bytes",
    "max_uses",
    "max_bytes",
    "labels",
    "deletion_protection",
    "waiting_period",
    "exportable",
];

/// Arguments of `key import`.
#[derive(Args, Debug)]
pub(crate) struct ImportArgs {
    #[command(flatten)]
    key: CreateArgs,
    /// The key of this namespace that it is wrapped to, made with --algorithm rsa-aes-key-wrap-3072-sha-256
    #[arg(long, value_name = "KEY")]
    wrapping_key: String,
    /// How it is written: raw for secrets and pkcs8 for private keys when absent, which may be PEM
    #[arg(long, value_enum)]
    format: Option<WrittenAs>,
    /// Read it from this file instead of stdin
    #[arg(id = "in", long = "in", value_name = "FILE")]
    input: Option<PathBuf>,
    /// It was wrapped elsewhere, by an HSM for example: send it as it is
    #[arg(long)]
    wrapped: bool,
    /// With --wrapped: the version of the wrapping key that it was wrapped to; the primary one when absent
    #[arg(long, value_name = "N", requires = "wrapped", value_parser = version)]
    wrapping_version: Option<u32>,
    /// Add it to a key that is there, as its next version, and make it primary
    #[arg(long, conflicts_with_all = OF_THE_KEY)]
    next_version: bool,
    /// With --next-version: do not use it before `key activate`
    #[arg(long, requires = "next_version")]
    pre_active: bool,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug)]
enum WrittenAs {
    /// The bytes of a secret
    Raw,
    /// A private key, RFC 5208
    Pkcs8,
    /// JSON Web Key, RFC 7517
    Jwk,
}

/// Arguments of `key export`.
#[derive(Args, Debug)]
pub(crate) struct ExportArgs {
    /// Short name, or namespaces/NAMESPACE/keys/NAME
    key: String,
    /// This version instead of the primary one
    #[arg(id = "only", long = "version", value_name = "N", value_parser = version)]
    version: Option<u32>,
    /// The recipient's RSA public key, PEM or DER
    #[arg(long, value_name = "FILE")]
    recipient_key: PathBuf,
    /// Write the wrapped key to this file; without it it is printed in base64
    #[arg(id = "out", long = "out", value_name = "FILE")]
    output: Option<PathBuf>,
}

/// A version on its way, for programs.
#[derive(Serialize)]
struct Exported {
    key: String,
    version: u32,
    algorithm: String,
    /// How the key is written inside.
    format: &'static str,
    check_value: String,
    /// Base64; none when it was written to a file.
    #[serde(skip_serializing_if = "Option::is_none")]
    wrapped: Option<String>,
    #[serde(skip)]
    words: String,
}

impl Show for Exported {
    fn text(&self) -> String {
        self.words.clone()
    }
}

/// Brings a key.
pub(super) async fn import(args: ImportArgs, context: &Context) -> Result<(), Failure> {
    let given = read_key(args.input.as_deref(), args.wrapped)?;
    let keys = context.client().await?.keys();
    let wrapping_key = context.key(&args.wrapping_key)?;
    let version = args.wrapping_version.unwrap_or_default();
    let wrapping = keys.public_key(GetPublicKeyRequest { name: wrapping_key.clone(), version }).await;
    let wrapping = wrapping.map_err(|error| see_versions(error, &args.wrapping_key))?;
    check_wrapping(&wrapping, &args.wrapping_key)?;
    let material = Some(WrappedKey {
        wrapping_key,
        wrapping_version: wrapping.version,
        format: written_as(args.format).into(),
        wrapped: match args.wrapped {
            true => given.expose().to_vec(),
            false => key_wrap::wrap_to(&wrapping.der, given.expose())
                .map_err(|error| Failure::new(Exit::Failed, format!("the key could not be wrapped: {error}")))?,
        },
    });
    let (name, validate_only) = (context.key(args.key.name.as_str())?, context.only_checks());
    let told = |error| {
        let versions = format!("chancery key versions {}", args.wrapping_key);
        Failure::from(error).hint_for(Reason::InvalidCiphertext, versions)
    };
    let mut before = None;
    let (did, answer) = if args.next_version {
        before = keys.get(GetKeyRequest { name: name.clone() }).await.ok();
        let pre_active = args.pre_active;
        let request =
            ImportKeyVersionRequest { name: name.clone(), material, validate_only, pre_active, ..Default::default() };
        ("added to", keys.import_version(request).await.map_err(told)?)
    } else {
        let key = Some(args.key.request(context));
        let request = ImportKeyRequest { key, material, validate_only, ..Default::default() };
        ("imported as", keys.import(request).await.map_err(told)?)
    };
    let (mut version, mut check_value) = (answer.primary_version, answer.check_value.clone());
    if args.pre_active && !validate_only {
        let newest = newest_version(&keys, name.clone()).await?;
        (version, check_value) = (newest.version, newest.check_value);
    }
    if let Some(before) = before.filter(|key| key.primary_version != version && key.check_value == check_value) {
        let old = before.primary_version;
        crate::output::note(&format!(
            "warning: v{old} has the same check value: the same key once more is no rotation"
        ));
    }
    let words = match (validate_only, args.pre_active) {
        (true, true) => format!("would be {did} {name}"),
        (true, false) => format!("would be {did} {name} v{version}, check value {check_value}"),
        (false, true) => format!(
            "{did} {name} v{version}, check value {check_value}; not used before `chancery key activate {} --version {version}`",
            short(&name)
        ),
        (false, false) => format!("{did} {name} v{version}, check value {check_value}"),
    };
    context.print(&Changed { words, key: KeyView::from(answer) })
}

/// Takes a version out.
pub(super) async fn export(args: ExportArgs, context: &Context) -> Result<(), Failure> {
    if context.only_checks() {
        let message =
            "an export cannot be tried: it changes nothing, and whoever is answered has the key; nothing was asked for";
        return Err(Failure::new(Exit::Usage, message).hint("leave `--validate-only` out"));
    }
    let (name, recipient) = (context.key(&args.key)?, read(&args.recipient_key)?);
    if let Some(path) = &args.output {
        private_file::check_replaceable(path)?;
    }
    let version = args.version.unwrap_or_default();
    let recipient = recipient.expose().to_vec();
    let request = ExportKeyVersionRequest { name: name.clone(), version, recipient, ..Default::default() };
    let answer = context.client().await?.keys().export_version(request).await;
    let answer = answer.map_err(|error| see_versions(error, &args.key))?;
    let format = answer.format().as_str_name().trim_start_matches("KEY_FORMAT_");
    let (wrapped, words) = match &args.output {
        Some(path) => {
            private_file::write(path, &answer.wrapped)?;
            let (short, version, check_value) = (short(&name), answer.version, &answer.check_value);
            let format = format.to_ascii_lowercase();
            (None, format!("{short} v{version} wrapped to the recipient, {format}, check value {check_value}"))
        }
        None => {
            let encoded = STANDARD.encode(&answer.wrapped);
            (Some(encoded.clone()), encoded)
        }
    };
    let algorithm = algorithm_name(answer.algorithm());
    let (version, check_value) = (answer.version, answer.check_value);
    context.print(&Exported { key: name, version, algorithm, format, check_value, wrapped, words })
}

/// Whoever may decrypt with a key reads what was wrapped to it: only those are taken that decrypt for nobody.
fn check_wrapping(key: &PublicKey, typed: &str) -> Result<(), Failure> {
    match key.algorithm() {
        Algorithm::RsaAesKeyWrap3072Sha256 | Algorithm::RsaAesKeyWrap4096Sha256 => Ok(()),
        other => {
            let message =
                format!("`{typed}` is no wrapping key but one for {}: nothing was sent", algorithm_name(other));
            let hint = "chancery key create NAME --algorithm rsa-aes-key-wrap-3072-sha-256";
            Err(Failure::new(Exit::Invalid, message).hint(hint))
        }
    }
}

const fn written_as(format: Option<WrittenAs>) -> KeyFormat {
    match format {
        None => KeyFormat::Unspecified,
        Some(WrittenAs::Raw) => KeyFormat::Raw,
        Some(WrittenAs::Pkcs8) => KeyFormat::Pkcs8,
        Some(WrittenAs::Jwk) => KeyFormat::Jwk,
    }
}

/// A key from a file or stdin. OpenSSL writes private keys as PEM; what travels is what is inside.
fn read_key(path: Option<&Path>, wrapped: bool) -> Result<SecretBytes, Failure> {
    let given = match path {
        Some(path) => read(path)?,
        None => read_all(std::io::stdin().lock(), "stdin")?,
    };
    if wrapped || !given.expose().starts_with(b"-----BEGIN ") {
        return Ok(given);
    }
    let of_file = path.map(|path| format!(" -in {}", path.display())).unwrap_or_default();
    match pem::parse(given.expose()) {
        Ok(pem) if pem.tag() == "PRIVATE KEY" => Ok(SecretBytes::from_vec(pem.into_contents())),
        // An older form, or an encrypted one.
        Ok(pem) => Err(Failure::new(Exit::Invalid, format!("this PEM holds a `{}`, not a `PRIVATE KEY`", pem.tag()))
            .hint(format!("openssl pkcs8 -topk8 -nocrypt{of_file}"))),
        Err(error) => Err(Failure::new(Exit::Invalid, format!("this PEM cannot be read: {error}"))),
    }
}

fn read(path: &Path) -> Result<SecretBytes, Failure> {
    let name = format!("`{}`", path.display());
    let file = std::fs::File::open(path)
        .map_err(|error| Failure::new(Exit::Failed, format!("{name} could not be opened: {error}")))?;
    read_all(file, &name)
}

/// Into room that is large enough from the start, so that nothing is left behind by growing.
fn read_all(from: impl std::io::Read, name: &str) -> Result<SecretBytes, Failure> {
    let mut bytes = Vec::with_capacity(2 * WRAPPED_KEY_BYTES_MAX);
    let read = from.take(WRAPPED_KEY_BYTES_MAX as u64 + 1).read_to_end(&mut bytes);
    let bytes = SecretBytes::from_vec(bytes);
    read.map_err(|error| Failure::new(Exit::Failed, format!("{name} could not be read: {error}")))?;
    if bytes.len() > WRAPPED_KEY_BYTES_MAX {
        return Err(Failure::new(
            Exit::Invalid,
            format!("{name} holds more than a key has: {WRAPPED_KEY_BYTES_MAX} bytes"),
        ));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::Cli;

    #[tokio::test]
    async fn an_export_is_no_dry_run() {
        let line = "chancery key export archive --recipient-key /nowhere --validate-only";
        let cli = Cli::try_parse_from(line.split(' ')).expect("is understood");
        let refused = crate::commands::dispatch(cli).await.expect_err("nobody is asked");
        assert!(refused.to_string().contains("an export cannot be tried"), "{refused}");
    }

    #[test]
    fn a_private_key_is_taken_out_of_its_pem() {
        let folder = tempfile::tempdir().expect("a folder");
        let given = |content: &str| {
            let path = folder.path().join("key");
            std::fs::write(&path, content).expect("writes");
            read_key(Some(&path), false)
        };
        let pem = |tag: &str| format!("-----BEGIN {tag}-----\nAQID\n-----END {tag}-----\n");
        assert_eq!(given(&pem("PRIVATE KEY")).expect("reads").expose(), [1, 2, 3]);
        assert_eq!(given("no pem").expect("reads").expose(), b"no pem");
        for tag in ["EC PRIVATE KEY", "ENCRYPTED PRIVATE KEY"] {
            let failure = format!("{:?}", given(&pem(tag)).expect_err("is none"));
            assert!(failure.contains(tag) && failure.contains("openssl pkcs8 -topk8 -nocrypt -in "), "{failure}");
        }
        assert!(given(&"x".repeat(WRAPPED_KEY_BYTES_MAX)).is_ok());
        assert!(given(&"x".repeat(WRAPPED_KEY_BYTES_MAX + 1)).is_err());
    }
}
