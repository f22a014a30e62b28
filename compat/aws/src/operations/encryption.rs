//! Encryption, decryption, data keys and random bytes.

use std::collections::BTreeMap;

use gateway::Failure;
use gateway::aws::{AwsKey, KeyPair};
use kms::Ciphertext;
use proto::kms::v1 as wire;
use serde_json::json;
use types::{KeyId, Reason};

use super::{Reply, signing};
use crate::arn::KeyReference;
use crate::call::Call;
use crate::error::Error;
use crate::fields::{Fields, blob, missing};
use crate::key::Key;

const USAGE: &str = "ENCRYPT_DECRYPT";
const SYMMETRIC: &str = "SYMMETRIC_DEFAULT";
const PLAINTEXT_BYTES_MAX: usize = 4_096;
const CIPHERTEXT_BYTES_MAX: usize = 6_144;

pub(super) async fn encrypt(call: &Call<'_>, mut fields: Fields) -> Reply {
    let reference = fields.key("KeyId")?;
    let plaintext = fields.blob("Plaintext", PLAINTEXT_BYTES_MAX)?;
    let (algorithm, context) = algorithm_and_context(&mut fields, "")?;
    let check = |key: &Key| key.require(USAGE, &algorithm);
    let (key, ciphertext) = if algorithm == SYMMETRIC {
        let request = wire::EncryptRequest { plaintext, context, ..Default::default() };
        let (key, response) = Key::send(call, &reference, request, check).await?;
        (key, response.ciphertext)
    } else {
        let (key, public_key) = Box::pin(signing::public_key(call, &reference, check)).await?;
        let ciphertext = crypto::asymmetric::oaep_encrypt(&public_key, &[], &plaintext)
            .map_err(|_| Error::invalid(format!("`Plaintext` is too long for {}: encrypt a data key", key.spec)))?;
        (key, ciphertext)
    };
    Ok(json!({ "CiphertextBlob": blob(&ciphertext), "KeyId": key.arn, "EncryptionAlgorithm": algorithm }))
}

pub(super) async fn decrypt(call: &Call<'_>, mut fields: Fields) -> Reply {
    let reference = fields.optional_key("KeyId")?;
    let ciphertext = fields.blob("CiphertextBlob", CIPHERTEXT_BYTES_MAX)?;
    let (algorithm, context) = algorithm_and_context(&mut fields, "")?;
    let (key, plaintext, version) = if algorithm == SYMMETRIC {
        let source = Source::new(reference, &ciphertext);
        let request = wire::DecryptRequest { ciphertext, context, ..Default::default() };
        let result = call.client.invoke_on(&source.lookup(call)?, request, |found, _| source.key(found)).await;
        let (key, response) = Key::finish(call, result).map_err(invalid_kind)?;
        (key, response.plaintext, response.version)
    } else {
        let reference = reference.ok_or_else(|| missing("KeyId"))?;
        let request =
            |version| wire::AsymmetricDecryptRequest { version, ciphertext: ciphertext.clone(), ..Default::default() };
        let check = |key: &Key| key.require(USAGE, &algorithm);
        let (key, response) =
            Box::pin(Key::try_versions(call, &reference, request, Reason::InvalidCiphertext, check)).await?;
        (key, response.plaintext, 0)
    };
    Ok(json!({
        "Plaintext": blob(&plaintext),
        "KeyId": key.arn,
        "KeyMaterialId": key.material_id(version),
        "EncryptionAlgorithm": algorithm,
    }))
}

pub(super) async fn re_encrypt(call: &Call<'_>, mut fields: Fields) -> Reply {
    let source = fields.optional_key("SourceKeyId")?;
    let destination = fields.key("DestinationKeyId")?;
    let ciphertext = fields.blob("CiphertextBlob", CIPHERTEXT_BYTES_MAX)?;
    let (source_algorithm, source_context) = algorithm_and_context(&mut fields, "Source")?;
    let (destination_algorithm, destination_context) = algorithm_and_context(&mut fields, "Destination")?;
    if source_algorithm != SYMMETRIC || destination_algorithm != SYMMETRIC {
        return Err(Error::unsupported("ReEncrypt supports only symmetric keys: call Decrypt and then Encrypt"));
    }
    let source = Source::new(source, &ciphertext);
    let lookup = KeyPair { source: source.lookup(call)?, destination: destination.lookup(&call.namespace) };
    let prepare = |found: KeyPair<Option<gateway::Key>>, _: &mut wire::ReEncryptRequest| {
        let source = source.key(found.source)?;
        let destination = Key::new(found.destination, Some(&destination))?;
        destination.require(USAGE, SYMMETRIC).map(|()| KeyPair { source, destination })
    };
    let request = wire::ReEncryptRequest { ciphertext, source_context, destination_context, ..Default::default() };
    let result = call.client.invoke_on(&lookup, request, prepare).await;
    let (KeyPair { source, destination }, response) = result.map_err(|failure| match failure {
        Failure::Refused(refusal, Some(keys)) => {
            keys.destination.explain(call, keys.source.explain(call, refusal.into()))
        }
        failure => failure.into_error(),
    })?;
    source.check_unchanged(call)?;
    destination.check_unchanged(call)?;
    Ok(json!({
        "CiphertextBlob": blob(&response.ciphertext),
        "SourceKeyId": source.arn,
        "SourceKeyMaterialId": source.material_id(response.source_version),
        "KeyId": destination.arn,
        "DestinationKeyMaterialId": destination.material_id(response.version),
        "SourceEncryptionAlgorithm": SYMMETRIC,
        "DestinationEncryptionAlgorithm": SYMMETRIC,
    }))
}

pub(super) async fn data_key(call: &Call<'_>, fields: Fields) -> Reply {
    generate_data_key(call, fields, false).await
}

pub(super) async fn wrapped_data_key(call: &Call<'_>, fields: Fields) -> Reply {
    generate_data_key(call, fields, true).await
}

pub(super) async fn random(call: &Call<'_>, mut fields: Fields) -> Reply {
    let length_bytes = fields.number("NumberOfBytes", 1..=1_024)?.ok_or_else(|| missing("NumberOfBytes"))?;
    let request = wire::GenerateRandomRequest { parent: call.parent(), length_bytes };
    let response = call.client.invoke(request).await?;
    Ok(json!({ "Plaintext": blob(&response.data) }))
}

async fn generate_data_key(call: &Call<'_>, mut fields: Fields, without_plaintext: bool) -> Reply {
    let reference = fields.key("KeyId")?;
    let context = fields.context("EncryptionContext")?;
    let length_bytes = match (fields.string("KeySpec")?.as_deref(), fields.number("NumberOfBytes", 1..=1_024)?) {
        (Some("AES_128"), None) => 16,
        (Some("AES_256"), None) => 32,
        (None, Some(bytes)) => bytes,
        _ => return Err(Error::invalid("set either `NumberOfBytes`, or `KeySpec` to AES_256 or AES_128")),
    };
    let request = wire::GenerateDataKeyRequest { context, length_bytes, without_plaintext, ..Default::default() };
    let (key, response) = Key::send(call, &reference, request, |key| key.require(USAGE, SYMMETRIC)).await?;
    let plaintext = (!without_plaintext).then(|| blob(&response.plaintext));
    let ciphertext = blob(&response.ciphertext);
    let material = key.material_id(response.version);
    Ok(json!({ "CiphertextBlob": ciphertext, "Plaintext": plaintext, "KeyId": key.arn, "KeyMaterialId": material }))
}

/// Reads `{prefix}EncryptionAlgorithm` and `{prefix}EncryptionContext`.
fn algorithm_and_context(fields: &mut Fields, prefix: &str) -> Result<(String, BTreeMap<String, String>), Error> {
    let algorithm = fields.string(&format!("{prefix}EncryptionAlgorithm"))?.unwrap_or_else(|| SYMMETRIC.to_owned());
    let context = fields.context(&format!("{prefix}EncryptionContext"))?;
    if algorithm != SYMMETRIC && !context.is_empty() {
        return Err(Error::invalid("only symmetric keys support an encryption context: remove it"));
    }
    Ok((algorithm, context))
}

/// The key of a symmetric ciphertext.
struct Source {
    /// The key that the request names.
    named: Option<KeyReference>,
    /// The key ID in the ciphertext, unless that is malformed.
    id: Option<KeyId>,
}

impl Source {
    fn new(named: Option<KeyReference>, ciphertext: &[u8]) -> Self {
        Self { named, id: Ciphertext::parse(ciphertext).ok().map(|parsed| parsed.header.key_id) }
    }

    fn lookup<'a>(&'a self, call: &'a Call<'_>) -> Result<AwsKey<'a>, Error> {
        Ok(match &self.named {
            Some(named) => named.lookup(&call.namespace),
            None => AwsKey::OfCiphertext { caller: &call.namespace, id: self.id.ok_or_else(malformed_ciphertext)? },
        })
    }

    fn key(&self, found: Option<gateway::Key>) -> Result<Key, Error> {
        let key = Key::new(found, self.named.as_ref())?;
        if self.id.is_some_and(|id| id != key.native.id()) {
            return Err(Error::new("IncorrectKeyException", "the ciphertext was encrypted with another key"));
        }
        key.require(USAGE, SYMMETRIC)?;
        self.id.map(|_| key).ok_or_else(malformed_ciphertext)
    }
}

fn malformed_ciphertext() -> Error {
    let message = "this is not a Chancery ciphertext: check its encoding, and decrypt a ciphertext from AWS in AWS";
    Error::new("InvalidCiphertextException", message)
}

/// Converts the error for a stream or an envelope file, which this API cannot decrypt.
fn invalid_kind(error: Error) -> Error {
    error.rename(Reason::InvalidArgument, "InvalidCiphertextException")
}
