//! `chancery crypto sign` and `chancery crypto verify`.

use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_client::proto::kms::v1::{
    Algorithm, GetKeyRequest, HashFunction, RsaPadding, SignRequest, SignResponse, SignatureFormat, SignatureOptions,
    VerifyRequest, VerifyResponse,
};
use chancery_client::signing::{self, SigningError};
use clap::Args;
use cli_common::input::algorithms::algorithm_name;
use cli_common::input::values::{Choices, choice_parser, decode_base64, key_display_name, short_name};
use cli_common::output::{note, with_fields};
use cli_common::{Context, Exit, Failure};
use serde_json::{Value, json};
use tokio::io::AsyncRead;
use transport::private_file;

use crate::shared::data_io::{open_file, read_failure};
use crate::shared::encryption_context::DerivationContextArgs;
use crate::shared::keys::add_key_hints;
use crate::shared::vault_text;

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

/// The `--hash` option.
#[derive(Args, Debug)]
pub(crate) struct HashArgs {
    /// For a Vault key, the hash function [default: that of the key's algorithm, or sha-256 for vault:vN: text]
    #[arg(long, value_name = "HASH", value_parser = choice_parser(HASHES))]
    hash: Option<HashFunction>,
}

const HASHES: Choices<HashFunction> = &[
    (&["sha-1", "sha1"], HashFunction::Sha1),
    (&["sha-224", "sha2-224"], HashFunction::Sha224),
    (&["sha-256", "sha2-256"], HashFunction::Sha256),
    (&["sha-384", "sha2-384"], HashFunction::Sha384),
    (&["sha-512", "sha2-512"], HashFunction::Sha512),
    (&["sha3-256"], HashFunction::Sha3256),
    (&["sha3-384"], HashFunction::Sha3384),
    (&["sha3-512"], HashFunction::Sha3512),
];

impl HashArgs {
    pub(crate) fn to_wire(&self) -> HashFunction {
        self.hash.unwrap_or_default()
    }
}

/// The parameters of a signature that a Vault key takes from the request.
#[derive(Args, Debug)]
struct OptionArgs {
    #[command(flatten)]
    hash: HashArgs,
    /// For a Vault RSA key, the padding [default: pss]
    #[arg(long, value_name = "PADDING", value_parser = choice_parser(PADDINGS))]
    rsa_padding: Option<RsaPadding>,
    #[command(flatten)]
    derivation: DerivationContextArgs,
}

const PADDINGS: Choices<RsaPadding> = &[(&["pss"], RsaPadding::Pss), (&["pkcs1", "pkcs1v15"], RsaPadding::Pkcs1)];

impl OptionArgs {
    fn to_wire(&self) -> Result<SignatureOptions, Failure> {
        Ok(SignatureOptions {
            hash_function: self.hash.to_wire().into(),
            rsa_padding: self.rsa_padding.unwrap_or_default().into(),
            derivation_context: self.derivation.decode()?,
            ..SignatureOptions::default()
        })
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
    #[command(flatten)]
    options: OptionArgs,
}

/// Arguments of `verify`.
#[derive(Args, Debug)]
pub(crate) struct VerifyArgs {
    /// Short name, alias/NAME, or namespaces/NAMESPACE/keys/NAME
    key: String,
    /// Key version that created the signature, as reported by `crypto sign`; required unless it is vault:vN: text
    #[arg(id = "only", long = "version", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    version: Option<u32>,
    #[command(flatten)]
    payload: MessageArgs,
    #[command(flatten)]
    signature: SignatureArgs,
    /// Encoding of the signature [default: der for ECDSA, raw otherwise]
    #[arg(long, value_enum, value_name = "FORMAT")]
    signature_format: Option<SignatureEncoding>,
    #[command(flatten)]
    options: OptionArgs,
}

/// Options that supply the signature to verify.
#[derive(Args, Debug)]
#[group(required = true, multiple = false)]
pub(crate) struct SignatureArgs {
    /// File with the raw signature, or with vault:vN: text
    #[arg(long = "signature", value_name = "FILE")]
    file: Option<PathBuf>,
    /// The signature in base64, or as vault:vN: text
    #[arg(long = "signature-base64", value_name = "BASE64", allow_hyphen_values = true)]
    base64: Option<String>,
}

/// Signs a file, stdin or a digest.
pub(crate) async fn run(args: SignArgs, context: &Context) -> Result<(), Failure> {
    let key_name = context.key_or_alias_name(&args.key)?;
    if let Some(path) = &args.output {
        private_file::check_writable(path)?;
    }
    let client = context.client().await?;
    let version = args.version.unwrap_or(0);
    let request = SignRequest {
        name: key_name,
        version,
        signature_format: wire_format(args.signature_format).into(),
        options: Some(args.options.to_wire()?),
        ..Default::default()
    };
    let response: Result<SignResponse, SigningError> = match args.payload.read().await? {
        SigningInput::Digest(digest) => {
            client.crypto().sign(SignRequest { digest: Some(digest), ..request }).await.map_err(SigningError::from)
        }
        SigningInput::Message(message) => signing::sign_with(&client, request, message).await,
    };
    let response = response.map_err(|error| signing_failure(error, &args.key, &args.payload))?;
    let version = response.version;
    let algorithm = algorithm_name(response.algorithm());
    // Report the resolved key name, not an alias: the version number belongs to that key.
    let view = json!({ "key": response.key, "version": version, "algorithm": algorithm });
    let summary = format!("signed by {} v{version}, {algorithm}", short_name(&response.key));
    print_tag("signature", &response.signature, args.output.as_deref(), view, &summary, context)
}

/// Verifies the signature of a file, stdin or a digest.
pub(crate) async fn run_verify(args: VerifyArgs, context: &Context) -> Result<(), Failure> {
    let key = context.key_or_alias_name(&args.key)?;
    let SignatureArgs { file, base64 } = &args.signature;
    let Tag { version, bytes, is_vault_text } =
        Tag::read(file.as_deref(), base64.as_deref(), "--signature-base64", args.version)?;
    let client = context.client().await?;
    let mut options = args.options.to_wire()?;
    if is_vault_text && options.hash_function() == HashFunction::Unspecified {
        // Vault's default is SHA-256 for every curve. A caller that cannot read the key has to pass `--hash`.
        let algorithm = client.keys().get(GetKeyRequest { name: key.clone() }).await.map(|key| key.algorithm());
        if matches!(algorithm, Ok(Algorithm::VaultEcdsaP384 | Algorithm::VaultEcdsaP521)) {
            options.set_hash_function(HashFunction::Sha256);
        }
    }
    let request = VerifyRequest {
        name: key.clone(),
        version,
        signature: bytes,
        signature_format: wire_format(args.signature_format).into(),
        options: Some(options),
        ..Default::default()
    };
    let response: Result<VerifyResponse, SigningError> = match args.payload.read().await? {
        SigningInput::Digest(digest) => {
            client.crypto().verify(VerifyRequest { digest: Some(digest), ..request }).await.map_err(SigningError::from)
        }
        SigningInput::Message(message) => signing::verify_with(&client, request, message).await,
    };
    let algorithm =
        algorithm_name(response.map_err(|error| signing_failure(error, &args.key, &args.payload))?.algorithm());
    let summary = format!("good signature by {} v{version}, {algorithm}", key_display_name(&key));
    context.print_as(&json!({ "key": key, "version": version, "algorithm": algorithm }), &summary)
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

/// A signature or MAC to verify.
pub(crate) struct Tag {
    pub(crate) version: u32,
    pub(crate) bytes: Vec<u8>,
    is_vault_text: bool,
}

impl Tag {
    /// Reads `file` if it is given, and otherwise `text`, which is the value of the flag `option`. `version` is the
    /// value of `--version`.
    pub(crate) fn read(
        file: Option<&Path>,
        text: Option<&str>,
        option: &str,
        version: Option<u32>,
    ) -> Result<Self, Failure> {
        let bytes = match (file, text.unwrap_or_default()) {
            (Some(path), _) => std::fs::read(path).map_err(|error| Failure::from_file_error("read", path, &error))?,
            (None, text) if vault_text::has_prefix(text.as_bytes()) => text.into(),
            (None, text) => decode_base64(text)
                .ok_or_else(|| Failure::new(Exit::Invalid, format!("`{option}` is not valid base64")))?,
        };
        if !vault_text::has_prefix(&bytes) {
            let message = "`--version` is required: pass the version that was reported with the signature or MAC";
            let version = version.ok_or_else(|| Failure::new(Exit::Usage, message))?;
            return Ok(Self { version, bytes, is_vault_text: false });
        }
        let (own_version, bytes) = vault_text::decode(&bytes)
            .ok_or_else(|| Failure::new(Exit::Invalid, "the signature or MAC is not of the form vault:vN:BASE64"))?;
        if version.is_some_and(|version| version != own_version) {
            return Err(Failure::new(Exit::Usage, format!("the text is from v{own_version}: remove `--version`")));
        }
        Ok(Self { version: own_version, bytes, is_vault_text: true })
    }
}

/// Writes a new signature or MAC to `out` atomically, or else prints it in base64, as the field `field` of `view`.
pub(super) fn print_tag(
    field: &str,
    tag: &[u8],
    out: Option<&Path>,
    view: Value,
    summary: &str,
    context: &Context,
) -> Result<(), Failure> {
    if let Some(path) = out {
        private_file::write(path, tag)?;
        return context.print_as(&view, summary);
    }
    // The verifier needs the key and version, so print them to stderr.
    note(summary);
    let encoded = STANDARD.encode(tag);
    context.print_as(&with_fields(view, json!({ field: encoded })), &encoded)
}

fn signing_failure(error: SigningError, key: &str, payload: &MessageArgs) -> Failure {
    let failure = match error {
        SigningError::Service(error) => Failure::from(error),
        SigningError::Read(error) => read_failure(payload.input.as_deref(), &error),
        SigningError::Refused(refusal) => Failure::new(Exit::from_reason(refusal.reason), refusal.to_string()),
    };
    add_key_hints(failure, key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_comes_from_the_flag_or_from_vault_text() {
        for (text, flag, expected) in [
            ("AQID", Some(2), Ok(2)),
            ("AQID", None, Err(Exit::Usage)),
            ("vault:v3:AQID", None, Ok(3)),
            ("vault:v3:AQID", Some(3), Ok(3)),
            ("vault:v3:AQID", Some(2), Err(Exit::Usage)),
            ("vault:v3", None, Err(Exit::Invalid)),
        ] {
            let tag = Tag::read(None, Some(text), "--mac-base64", flag).map_err(|failure| failure.exit());
            assert_eq!(tag.map(|tag| (tag.version, tag.bytes)), expected.map(|v| (v, vec![1, 2, 3])), "{text}");
        }
    }
}
