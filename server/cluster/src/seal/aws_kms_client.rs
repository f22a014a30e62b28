//! The two AWS KMS calls that the awskms seal needs, `Encrypt` and `Decrypt`. They block.
//!
//! An error reaches the node's unauthenticated seal status, so it has no text from AWS except the error code. AWS's
//! messages name accounts and roles, and can quote the session token.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use config::AwsKmsConfig;
use http_body_util::{BodyExt as _, Limited};
use kernel::common::cloud;
use object_store::RetryConfig;
use object_store::aws::{AmazonS3Builder, AwsAuthorizer};
use object_store::client::{HttpConnector as _, HttpRequest, HttpRequestBody};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use zeroize::Zeroizing;

/// Time limit for obtaining credentials, and for the request. Shares cannot be submitted during an attempt.
const STEP_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum size of a response. A KMS ciphertext has at most 6,144 bytes.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// The KMS encryption context, which must be the same to decrypt.
pub(super) type EncryptionContext = BTreeMap<&'static str, String>;

/// A failed call to AWS KMS.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum AwsKmsError {
    #[error("the awskms seal needs a key: add `[seal.awskms]` to this node's configuration")]
    NotConfigured,
    #[error("cannot obtain AWS credentials: give the node a role or set AWS_ACCESS_KEY_ID; its log has details")]
    Credentials,
    #[error("cannot reach AWS KMS: check the network and `[seal.awskms]`; the node's log has details")]
    Unreachable,
    #[error("AWS KMS returned {0}: check that the key is enabled, and that the node may encrypt and decrypt with it")]
    Refused(String),
    #[error("AWS KMS sent an invalid response: check `seal.awskms.endpoint`")]
    InvalidResponse,
}

/// Encrypts `plaintext` with the configured key. Returns the key's ARN and the ciphertext in base64.
pub(super) fn encrypt(
    config: &AwsKmsConfig,
    context: &EncryptionContext,
    plaintext: &[u8],
) -> Result<(String, String), AwsKmsError> {
    let plaintext = Zeroizing::new(STANDARD.encode(plaintext));
    let key_id = config.key_id.as_str();
    let plaintext = Some(plaintext.as_str());
    let request = Request { key_id, encryption_context: context, plaintext, ciphertext_blob: None };
    let Response { key_id, ciphertext_blob, .. } = call(config, "TrentService.Encrypt", &request)?;
    key_id.zip(ciphertext_blob).ok_or(AwsKmsError::InvalidResponse)
}

/// Decrypts a base64 ciphertext with the key `key_id`.
pub(super) fn decrypt(
    config: &AwsKmsConfig,
    key_id: &str,
    context: &EncryptionContext,
    ciphertext: &str,
) -> Result<Zeroizing<Vec<u8>>, AwsKmsError> {
    let request = Request { key_id, encryption_context: context, plaintext: None, ciphertext_blob: Some(ciphertext) };
    let plaintext = call(config, "TrentService.Decrypt", &request)?.plaintext.map(Zeroizing::new);
    let plaintext = plaintext.and_then(|text| STANDARD.decode(text.as_bytes()).ok());
    plaintext.map(Zeroizing::new).ok_or(AwsKmsError::InvalidResponse)
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Request<'a> {
    key_id: &'a str,
    encryption_context: &'a EncryptionContext,
    #[serde(skip_serializing_if = "Option::is_none")]
    plaintext: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ciphertext_blob: Option<&'a str>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Response {
    key_id: Option<String>,
    plaintext: Option<String>,
    ciphertext_blob: Option<String>,
    /// The error code, such as `DisabledException`. It may follow a namespace and `#`.
    #[serde(rename = "__type")]
    error: Option<String>,
}

fn call(config: &AwsKmsConfig, target: &'static str, request: &Request<'_>) -> Result<Response, AwsKmsError> {
    let body = serde_json::to_vec(request).map_err(|error| unreachable_error(&error))?;
    let request = http::Request::post(config.endpoint.as_str())
        .header(http::header::CONTENT_TYPE, "application/x-amz-json-1.1")
        .header("x-amz-target", target)
        .body(HttpRequestBody::from(body))
        .map_err(|error| unreachable_error(&error))?;
    let sent = cloud::block_on(Box::pin(send(config.clone(), request)));
    let (status, body) = sent.map_err(|error| unreachable_error(&error))??;
    parse_response(status, &body)
}

/// Signs and sends a request, and returns the response's status and body.
async fn send(config: AwsKmsConfig, mut request: HttpRequest) -> Result<(u16, Zeroizing<Vec<u8>>), AwsKmsError> {
    // The credential chain is available only through an S3 client. No request goes to S3.
    let chain = AmazonS3Builder::from_env()
        .with_bucket_name("unused")
        .with_region(config.region.as_str())
        .with_retry(RetryConfig { max_retries: 1, ..RetryConfig::default() })
        .build()
        .map_err(|error| credentials_error(&error))?;
    let credential = timeout(STEP_TIMEOUT, chain.credentials().get_credential()).await;
    let credential =
        credential.map_err(|error| credentials_error(&error))?.map_err(|error| credentials_error(&error))?;
    // The signer panics on a value that is not valid in a header, such as one that ends with a newline.
    for value in credential.token.iter().chain([&credential.key_id]) {
        http::HeaderValue::from_str(value).map_err(|error| credentials_error(&error))?;
    }
    let signed = AwsAuthorizer::new(&credential, "kms", &config.region).try_authorize(&mut request, None);
    signed.map_err(|error| credentials_error(&error))?;

    let connector = cloud::Connector::new(Some(config.endpoint.as_str()), config.ca_file.as_deref(), STEP_TIMEOUT);
    let connector = connector.map_err(|reason| unreachable_error(&std::io::Error::other(reason)))?;
    let client = connector.connect(&connector.options).map_err(|error| unreachable_error(&error))?;
    let response = client.execute(request).await.map_err(|error| unreachable_error(&error))?;
    let status = response.status().as_u16();
    let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await;
    let body = body.map_err(|error| unreachable_error(&*error))?.to_bytes();
    Ok((status, Zeroizing::new(Vec::from(body))))
}

fn parse_response(status: u16, body: &[u8]) -> Result<Response, AwsKmsError> {
    let response = serde_json::from_slice::<Response>(body).ok();
    if status == 200 {
        return response.ok_or(AwsKmsError::InvalidResponse);
    }
    let code = response.and_then(|response| Some(response.error?.rsplit('#').next()?.to_owned()));
    let code = code.filter(|code| (1..=64).contains(&code.len()) && code.chars().all(|c| c.is_ascii_alphanumeric()));
    Err(AwsKmsError::Refused(code.unwrap_or_else(|| format!("HTTP status {status}"))))
}

fn credentials_error(error: &dyn std::error::Error) -> AwsKmsError {
    let cause = cloud::describe(error);
    tracing::warn!(cause, "cannot obtain AWS credentials");
    AwsKmsError::Credentials
}

fn unreachable_error(error: &dyn std::error::Error) -> AwsKmsError {
    let cause = cloud::describe(error);
    tracing::warn!(cause, "cannot reach AWS KMS");
    AwsKmsError::Unreachable
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_keep_only_the_code() {
        let refused = |code: &str| Some(AwsKmsError::Refused(code.to_owned()));
        for (status, body, expected) in [
            (400, r#"{"__type":"a.b#DisabledException","message":"arn:aws:kms:secret"}"#, refused("DisabledException")),
            (400, r#"{"__type":"token: secret"}"#, refused("HTTP status 400")),
            (503, "<html>", refused("HTTP status 503")),
            (200, "<html>", Some(AwsKmsError::InvalidResponse)),
            (200, r#"{"KeyId":"k","Plaintext":"AA==","EncryptionAlgorithm":"SYMMETRIC_DEFAULT"}"#, None),
        ] {
            assert_eq!(parse_response(status, body.as_bytes()).err(), expected, "{body}");
        }
    }
}
