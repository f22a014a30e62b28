//! `chancery sign` and `chancery verify`.

use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_client::proto::kms::v1::{SignRequest, SignResponse, SignatureFormat, VerifyRequest, VerifyResponse};
use chancery_client::signing::SigningError;
use chancery_client::{private_file, signing};
use clap::Args;
use serde::Serialize;
use tokio::io::AsyncRead;
use types::Reason;

use super::encrypt::{open_file, read_failure};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::input::algorithms::algorithm_name;
use crate::input::values::{decode_base64, is_alias, key_display_name, short_name};
use crate::output::{Show, note};

/// Options that supply the message or digest to sign or verify.
#[derive(Args, Debug)]
pub(crate) struct MessageArgs {
    /// Read this file instead of stdin
    #[arg(id = "in", long = "in", value_name = "FILE", conflicts_with = "digest")]
    input: Option<PathBuf>,
    /// Use this hexadecimal digest instead of a message; it must be computed with the key algorithm's hash function
    #[arg(long, value_name = "HEX")]
    digest: Option<String>,
}

/// The encoding of a signature.
#[derive(clap::ValueEnum, Clone, Copy, Debug)]
enum SignatureEncoding {
    /// ASN.1 DER, as in OpenSSL and X.509; ECDSA only
    Der,
    /// As in JWS, WebCrypto and PKCS#11: r and s concatenated for ECDSA
    #[value(alias = "jws", alias = "p1363")]
    Raw,
}

const fn wire_format(encoding: Option<SignatureEncoding>) -> SignatureFormat {
    match encoding {
        None => SignatureFormat::Unspecified,
        Some(SignatureEncoding::Der) => SignatureFormat::Der,
        Some(SignatureEncoding::Raw) => SignatureFormat::Raw,
    }
}

/// Arguments of `sign`.
#[derive(Args, Debug)]
pub(crate) struct SignArgs {
    /// Short name, alias/NAME, or namespaces/NAMESPACE/keys/NAME
    key: String,
    /// Sign with this version instead of the primary
    #[arg(id = "only", long = "version", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    version: Option<u32>,
    #[command(flatten)]
    payload: MessageArgs,
    /// Write the raw signature to this file instead of printing it in base64
    #[arg(id = "out", long = "out", value_name = "FILE")]
    output: Option<PathBuf>,
    /// Encoding of the signature [default: der for ECDSA, raw otherwise]
    #[arg(long, value_enum, value_name = "FORMAT")]
    signature_format: Option<SignatureEncoding>,
}

/// Arguments of `verify`.
#[derive(Args, Debug)]
pub(crate) struct VerifyArgs {
    /// Short name, alias/NAME, or namespaces/NAMESPACE/keys/NAME
    key: String,
    /// Key version that created the signature, as reported by `sign`
    #[arg(id = "only", long = "version", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    version: u32,
    #[command(flatten)]
    payload: MessageArgs,
    #[command(flatten)]
    signature: SignatureArgs,
    /// Encoding of the signature [default: der for ECDSA, raw otherwise]
    #[arg(long, value_enum, value_name = "FORMAT")]
    signature_format: Option<SignatureEncoding>,
}

/// Options that supply the signature to verify.
#[derive(Args, Debug)]
#[group(required = true, multiple = false)]
pub(crate) struct SignatureArgs {
    /// File with the raw signature
    #[arg(long = "signature", value_name = "FILE")]
    file: Option<PathBuf>,
    /// The signature in base64
    #[arg(long = "signature-base64", value_name = "BASE64", allow_hyphen_values = true)]
    base64: Option<String>,
}

/// Output of `sign` and `verify`.
#[derive(Serialize)]
struct SignatureView {
    key: String,
    version: u32,
    algorithm: String,
    /// The signature in base64, or `None` if it was verified or written to a file.
    #[serde(skip_serializing_if = "Option::is_none")]
    signature: Option<String>,
    #[serde(skip)]
    summary: String,
}

impl Show for SignatureView {
    fn text(&self) -> String {
        self.summary.clone()
    }
}

/// Signs a file, stdin or a digest.
pub(crate) async fn run(args: SignArgs, context: &Context) -> Result<(), Failure> {
    let key_name = context.key_or_alias_name(&args.key)?;
    if let Some(path) = &args.output {
        private_file::check_replaceable(path)?;
    }
    let (client, version) = (context.client().await?, args.version.unwrap_or(0));
    let format = wire_format(args.signature_format);
    let response: Result<SignResponse, SigningError> = match args.payload.read().await? {
        SigningInput::Digest(digest) => {
            let request = SignRequest {
                name: key_name.clone(),
                version,
                digest: Some(digest),
                signature_format: format.into(),
                ..SignRequest::default()
            };
            client.crypto().sign(request).await.map_err(SigningError::from)
        }
        SigningInput::Message(message) => signing::sign_with_format(&client, &key_name, version, message, format).await,
    };
    let response = response.map_err(|error| signing_failure(error, &args.key, &args.payload))?;
    let (version, algorithm) = (response.version, algorithm_name(response.algorithm()));
    let encoded = STANDARD.encode(&response.signature);
    // Report the resolved key name, not an alias: the version number belongs to that key.
    let key = response.key;
    let (signature, summary) = match &args.output {
        Some(path) => {
            write_output(path, &response.signature)?;
            (None, format!("signed by {} v{version}, {algorithm}", short_name(&key)))
        }
        None => {
            // The verifier needs the key and version, so print them to stderr.
            note(&format!("signed by {} v{version}, {algorithm}", short_name(&key)));
            (Some(encoded.clone()), encoded)
        }
    };
    context.print(&SignatureView { key, version, algorithm, signature, summary })
}

/// Verifies the signature of a file, stdin or a digest.
pub(crate) async fn run_verify(args: VerifyArgs, context: &Context) -> Result<(), Failure> {
    let (key, version) = (context.key_or_alias_name(&args.key)?, args.version);
    let signature = args.signature.read()?;
    let client = context.client().await?;
    let format = wire_format(args.signature_format);
    let response: Result<VerifyResponse, SigningError> = match args.payload.read().await? {
        SigningInput::Digest(digest) => {
            let request = VerifyRequest {
                name: key.clone(),
                version,
                signature,
                digest: Some(digest),
                signature_format: format.into(),
                ..VerifyRequest::default()
            };
            client.crypto().verify(request).await.map_err(SigningError::from)
        }
        SigningInput::Message(message) => {
            signing::verify_with_format(&client, &key, version, message, signature, format).await
        }
    };
    let algorithm =
        algorithm_name(response.map_err(|error| signing_failure(error, &args.key, &args.payload))?.algorithm());
    let summary = format!("good signature by {} v{version}, {algorithm}", key_display_name(&key));
    context.print(&SignatureView { key, version, algorithm, signature: None, summary })
}

enum SigningInput {
    Message(Box<dyn AsyncRead + Unpin + Send>),
    Digest(Vec<u8>),
}

impl MessageArgs {
    async fn read(&self) -> Result<SigningInput, Failure> {
        if let Some(digest) = &self.digest {
            return match hex::decode(digest.trim()) {
                Ok(bytes) if !bytes.is_empty() => Ok(SigningInput::Digest(bytes)),
                Ok(_) => Err(Failure::new(Exit::Invalid, "`--digest` is empty")),
                Err(_) => Err(Failure::new(Exit::Invalid, "`--digest` is not hexadecimal")),
            };
        }
        Ok(match &self.input {
            Some(path) => SigningInput::Message(Box::new(open_file(path).await?.0)),
            None => SigningInput::Message(Box::new(tokio::io::stdin())),
        })
    }
}

impl SignatureArgs {
    /// Reads the signature into memory.
    fn read(&self) -> Result<Vec<u8>, Failure> {
        read_file_or_base64(self.file.as_deref(), self.base64.as_deref(), "--signature-base64")
    }
}

/// Reads `file` if it is given, and otherwise decodes `base64`. `option` is the flag name used in error messages.
pub(crate) fn read_file_or_base64(file: Option<&Path>, base64: Option<&str>, option: &str) -> Result<Vec<u8>, Failure> {
    match (file, base64) {
        (Some(path), _) => std::fs::read(path).map_err(|error| Failure::from_file_error("read", path, &error)),
        (None, text) => decode_base64(text.unwrap_or_default())
            .ok_or_else(|| Failure::new(Exit::Invalid, format!("`{option}` is not valid base64"))),
    }
}

/// Writes a signature or MAC to a file atomically.
pub(crate) fn write_output(path: &Path, bytes: &[u8]) -> Result<(), Failure> {
    private_file::write(path, bytes).map_err(Failure::from)
}

fn signing_failure(error: SigningError, key: &str, payload: &MessageArgs) -> Failure {
    let failure = match error {
        SigningError::Service(error) => Failure::from(error),
        SigningError::Read(error) => read_failure(payload.input.as_deref(), &error),
        SigningError::Refused(refusal) => Failure::new(Exit::from_reason(refusal.reason), refusal.to_string()),
    };
    add_key_hints(failure, key)
}

/// Adds a hint to a failure caused by a missing key or version, or by a key with the wrong purpose.
pub(crate) fn add_key_hints(failure: Failure, key: &str) -> Failure {
    failure
        .hint_if_mentions(
            Reason::NotFound,
            "key version",
            "pass the version that was reported when the signature or MAC was created",
        )
        .or_hint_for(Reason::NotFound, if is_alias(key) { "chancery alias list" } else { "chancery key list" })
        .hint_for(Reason::WrongPurpose, format!("chancery key describe {key}"))
}
