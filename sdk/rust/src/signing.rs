//! Signs and verifies messages of any length.
//!
//! A message too long for one request is hashed locally, and the service signs the digest. The signature is equivalent
//! either way, so verifiers need not know which was used.

use crypto::asymmetric::MessageHasher;
use crypto::hash::HashFunction;
use proto::kms::v1::{
    self as wire, Algorithm, GetKeyRequest, SignRequest, SignResponse, SignatureOptions, VerifyRequest, VerifyResponse,
};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use types::limits::UNARY_PLAINTEXT_BYTES_MAX;
use types::{Reason, Refusal};

use crate::{Client, Error};

/// Read buffer size.
const BUFFER_BYTES: usize = 256 * 1_024;

/// An error from signing or verifying a message.
#[derive(Debug, thiserror::Error)]
pub enum SigningError {
    /// The service refused the request or was unreachable.
    #[error(transparent)]
    Service(#[from] Error),
    /// The message could not be read.
    #[error("cannot read the message: {0}")]
    Read(#[from] std::io::Error),
    /// The key cannot sign, or the message is too long for an algorithm that cannot sign digests.
    #[error("{0}")]
    Refused(Refusal),
}

/// A message or its digest.
struct SigningInput {
    /// The key name. For a digest this is the resolved key, because an alias could move to a key with another hash
    /// function.
    name: String,
    message: Vec<u8>,
    digest: Option<Vec<u8>>,
}

/// Signs the content of `message`. `key` is `namespaces/{ns}/keys/{key}` or `namespaces/{ns}/aliases/{alias}`, and
/// version 0 selects the primary version. The response names the key that was used.
///
/// # Errors
/// Returns a [`SigningError`] if the message cannot be read or signed.
pub async fn sign(
    client: &Client,
    key: &str,
    version: u32,
    message: impl AsyncRead + Unpin,
) -> Result<SignResponse, SigningError> {
    sign_with(client, SignRequest { name: key.to_owned(), version, ..Default::default() }, message).await
}

/// Like [`sign`], with the other fields of `request`, such as the encoding that JWS needs. Its `message` and `digest`
/// are replaced.
///
/// # Errors
/// Fails in the same cases as [`sign`].
pub async fn sign_with(
    client: &Client,
    request: SignRequest,
    message: impl AsyncRead + Unpin,
) -> Result<SignResponse, SigningError> {
    let input = prepare_input(client, &request.name, request.options.as_ref(), message).await?;
    let SigningInput { name, message, digest } = input;
    Ok(client.crypto().sign(SignRequest { name, message, digest, ..request }).await?)
}

/// Verifies a signature over the content of `message`.
///
/// # Errors
/// Fails with `INVALID_SIGNATURE` if the signature is not valid for that key version. See [`SigningError`] for other
/// failures.
pub async fn verify(
    client: &Client,
    key: &str,
    version: u32,
    message: impl AsyncRead + Unpin,
    signature: Vec<u8>,
) -> Result<VerifyResponse, SigningError> {
    verify_with(client, VerifyRequest { name: key.to_owned(), version, signature, ..Default::default() }, message).await
}

/// Like [`verify`], with the other fields of `request`. Its `message` and `digest` are replaced.
///
/// # Errors
/// Fails in the same cases as [`verify`].
pub async fn verify_with(
    client: &Client,
    request: VerifyRequest,
    message: impl AsyncRead + Unpin,
) -> Result<VerifyResponse, SigningError> {
    let input = prepare_input(client, &request.name, request.options.as_ref(), message).await?;
    let SigningInput { name, message, digest } = input;
    Ok(client.crypto().verify(VerifyRequest { name, message, digest, ..request }).await?)
}

/// Returns the hash function of a signature algorithm, or `None` if the algorithm cannot sign digests.
fn hash_function(algorithm: Algorithm) -> Option<HashFunction> {
    to_kms_algorithm(algorithm)?.signature_scheme().ok()?.hash()
}

/// Converts to the `kms` type. Returns `None` if this build does not know the algorithm.
fn to_kms_algorithm(algorithm: Algorithm) -> Option<kms::Algorithm> {
    kms::Algorithm::parse(algorithm.as_str_name().strip_prefix("ALGORITHM_")?)
}

async fn prepare_input(
    client: &Client,
    key: &str,
    options: Option<&SignatureOptions>,
    mut message: impl AsyncRead + Unpin,
) -> Result<SigningInput, SigningError> {
    let mut prefix = Vec::new();
    let max_bytes = UNARY_PLAINTEXT_BYTES_MAX as u64;
    (&mut message).take(max_bytes + 1).read_to_end(&mut prefix).await?;
    if prefix.len() <= UNARY_PLAINTEXT_BYTES_MAX {
        return Ok(SigningInput { name: key.to_owned(), message: prefix, digest: None });
    }
    let metadata = client.keys().get(GetKeyRequest { name: key.to_owned() }).await?;
    let algorithm = metadata.algorithm();
    if let Some(algorithm) = to_kms_algorithm(algorithm) {
        algorithm.signature_scheme().map_err(SigningError::Refused)?;
    }
    let hash = hash_function(algorithm).ok_or_else(|| {
        let name = algorithm.as_str_name().trim_start_matches("ALGORITHM_");
        let text = format!(
            "the message is longer than {UNARY_PLAINTEXT_BYTES_MAX} bytes and {name} cannot sign digests: hash the message \
             yourself, sign the hash as the message, and have verifiers do the same"
        );
        SigningError::Refused(Refusal::new(Reason::LimitExceeded, text))
    })?;
    let hash = match options.map(SignatureOptions::hash_function).unwrap_or_default() {
        wire::HashFunction::Unspecified => hash,
        wire::HashFunction::Sha256 => HashFunction::Sha256,
        wire::HashFunction::Sha384 => HashFunction::Sha384,
        wire::HashFunction::Sha512 => HashFunction::Sha512,
        _ => {
            let text = format!(
                "with this hash function, a message has at most {UNARY_PLAINTEXT_BYTES_MAX} bytes: pass its digest"
            );
            return Err(SigningError::Refused(Refusal::new(Reason::LimitExceeded, text)));
        }
    };
    let mut hasher = MessageHasher::new(hash);
    hasher.update(&prefix);
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let read = message.read(&mut buffer).await?;
        match buffer.get(..read) {
            Some(bytes) if !bytes.is_empty() => hasher.update(bytes),
            _ => return Ok(SigningInput { name: metadata.name, message: Vec::new(), digest: Some(hasher.finish()) }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_function_matches_algorithm_name() {
        for number in 1.. {
            let Ok(algorithm) = Algorithm::try_from(number) else { break };
            let name = algorithm.as_str_name();
            let expected = match name {
                _ if name.contains("RSA_SIGN") => Some(HashFunction::Sha256),
                _ if name.contains("VAULT_RSA") || name.ends_with("VAULT_ECDSA_P256") => Some(HashFunction::Sha256),
                _ if name.ends_with("VAULT_ECDSA_P384") => Some(HashFunction::Sha384),
                _ if !name.contains("ECDSA") && !name.contains("PSS") && !name.contains("PKCS1") => None,
                _ if name.ends_with("SHA_256") => Some(HashFunction::Sha256),
                _ if name.ends_with("SHA_384") => Some(HashFunction::Sha384),
                _ => Some(HashFunction::Sha512),
            };
            assert_eq!(hash_function(algorithm), expected, "{name}");
        }
    }
}
