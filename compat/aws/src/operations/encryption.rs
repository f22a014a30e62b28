//! Encryption, decryption, data keys and random bytes.

use std::collections::BTreeMap;

use kernel::pipeline::denial;
use kms::Ciphertext;
use proto::kms::v1 as wire;
use serde_json::json;
use types::{Action, KeyId, Reason};

use super::{Reply, signing};
use crate::arn::{Account, KeyReference};
use crate::call::Call;
use crate::error::Error;
use crate::fields::{Fields, blob, missing};
use crate::key::Key;

const USAGE: &str = "ENCRYPT_DECRYPT";
const SYMMETRIC: &str = "SYMMETRIC_DEFAULT";
const PLAINTEXT_BYTES_MAX: usize = 4_096;
const CIPHERTEXT_BYTES_MAX: usize = 6_144;

pub(super) async fn encrypt(call: &Call<'_>, mut fields: Fields) -> Reply {
    let (reference, plaintext) = (fields.key("KeyId")?, fields.blob("Plaintext", PLAINTEXT_BYTES_MAX)?);
    let (algorithm, context) = algorithm_and_context(&mut fields, "")?;
    let key = Key::find(call, &reference, Action::Encrypt, |key| key.require(USAGE, &algorithm)).await?;
    let ciphertext = if algorithm == SYMMETRIC {
        let request = wire::EncryptRequest { name: key.name.clone(), plaintext, context, ..Default::default() };
        key.invoke::<wire::EncryptResponse>(call, Action::Encrypt, request).await?.ciphertext
    } else {
        let public_key = Box::pin(signing::public_key(call, &key)).await?;
        crypto::asymmetric::oaep_encrypt(&public_key, &[], &plaintext)
            .map_err(|_| Error::invalid(format!("`Plaintext` is too long for {}: encrypt a data key", key.spec)))?
    };
    Ok(json!({ "CiphertextBlob": blob(&ciphertext), "KeyId": key.arn, "EncryptionAlgorithm": algorithm }))
}

pub(super) async fn decrypt(call: &Call<'_>, mut fields: Fields) -> Reply {
    let (reference, ciphertext) = (fields.optional_key("KeyId")?, fields.blob("CiphertextBlob", CIPHERTEXT_BYTES_MAX)?);
    let (algorithm, context) = algorithm_and_context(&mut fields, "")?;
    let (key, plaintext) = if algorithm == SYMMETRIC {
        let source = Source::new(call, reference, &ciphertext)?;
        let key = match source.key(call) {
            Ok(key) => key,
            Err(_) => {
                Box::pin(source.probe(call, Action::Decrypt, String::new())).await.and_then(|()| source.key(call))?
            }
        };
        let (parent, name) = (key.parent(), key.name.clone());
        let request = wire::DecryptRequest { parent, name, ciphertext, context, ..Default::default() };
        let response: wire::DecryptResponse = key.invoke(call, Action::Decrypt, request).await.map_err(invalid_kind)?;
        (key, response.plaintext)
    } else {
        let reference = reference.ok_or_else(|| missing("KeyId"))?;
        let key = Key::find(call, &reference, Action::AsymmetricDecrypt, |key| key.require(USAGE, &algorithm)).await?;
        let request = |version| wire::AsymmetricDecryptRequest {
            name: key.name.clone(),
            version,
            ciphertext: ciphertext.clone(),
            ..Default::default()
        };
        let attempts = key.try_versions(call, (Action::AsymmetricDecrypt, Reason::InvalidCiphertext), request);
        let response: wire::AsymmetricDecryptResponse = Box::pin(attempts).await?;
        (key, response.plaintext)
    };
    Ok(json!({ "Plaintext": blob(&plaintext), "KeyId": key.arn, "EncryptionAlgorithm": algorithm }))
}

pub(super) async fn re_encrypt(call: &Call<'_>, mut fields: Fields) -> Reply {
    let (source, destination) = (fields.optional_key("SourceKeyId")?, fields.key("DestinationKeyId")?);
    let ciphertext = fields.blob("CiphertextBlob", CIPHERTEXT_BYTES_MAX)?;
    let (source_algorithm, source_context) = algorithm_and_context(&mut fields, "Source")?;
    let (destination_algorithm, destination_context) = algorithm_and_context(&mut fields, "Destination")?;
    if source_algorithm != SYMMETRIC || destination_algorithm != SYMMETRIC {
        return Err(Error::unsupported("ReEncrypt supports only symmetric keys: call Decrypt and then Encrypt"));
    }
    let source = Source::new(call, source, &ciphertext)?;
    let find = || {
        let keys = (source.key(call)?, Key::look_up(call, &destination)?);
        keys.1.require(USAGE, SYMMETRIC).map(|()| keys)
    };
    if find().is_err() {
        Box::pin(source.probe(call, Action::ReEncrypt, Key::native_name(call, &destination)?)).await?;
    }
    let (source, destination) = find()?;
    let request = wire::ReEncryptRequest {
        parent: source.parent(),
        source_name: source.name.clone(),
        destination_name: destination.name.clone(),
        ciphertext,
        source_context,
        destination_context,
        ..Default::default()
    };
    let result = source.invoke::<wire::ReEncryptResponse>(call, Action::ReEncrypt, request).await;
    let response = result.map_err(|error| destination.explain(call, error))?;
    destination.check_unchanged(call)?;
    Ok(json!({
        "CiphertextBlob": blob(&response.ciphertext),
        "SourceKeyId": source.arn,
        "KeyId": destination.arn,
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
    let response: wire::GenerateRandomResponse = call.invoke(Action::GenerateRandom, request).await?;
    Ok(json!({ "Plaintext": blob(&response.data) }))
}

async fn generate_data_key(call: &Call<'_>, mut fields: Fields, without_plaintext: bool) -> Reply {
    let (reference, context) = (fields.key("KeyId")?, fields.context("EncryptionContext")?);
    let length_bytes = match (fields.string("KeySpec")?.as_deref(), fields.number("NumberOfBytes", 1..=1_024)?) {
        (Some("AES_128"), None) => 16,
        (Some("AES_256"), None) => 32,
        (None, Some(bytes)) => bytes,
        _ => return Err(Error::invalid("set either `NumberOfBytes`, or `KeySpec` to AES_256 or AES_128")),
    };
    let key = Key::find(call, &reference, Action::GenerateDataKey, |key| key.require(USAGE, SYMMETRIC)).await?;
    let name = key.name.clone();
    let request = wire::GenerateDataKeyRequest { name, context, length_bytes, without_plaintext, ..Default::default() };
    let response: wire::GenerateDataKeyResponse = key.invoke(call, Action::GenerateDataKey, request).await?;
    let plaintext = (!without_plaintext).then(|| blob(&response.plaintext));
    Ok(json!({ "CiphertextBlob": blob(&response.ciphertext), "Plaintext": plaintext, "KeyId": key.arn }))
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
    /// The key that the request names, or else the one that the ciphertext does.
    reference: KeyReference,
    is_named: bool,
    /// The key ID in the ciphertext, unless that is malformed.
    id: Option<KeyId>,
}

impl Source {
    fn new(call: &Call<'_>, named: Option<KeyReference>, ciphertext: &[u8]) -> Result<Self, Error> {
        let id = Ciphertext::parse(ciphertext).ok().map(|parsed| parsed.header.key_id);
        let reference = match (&named, id) {
            (Some(named), _) => named.clone(),
            (None, Some(id)) => KeyReference {
                account: call.state()?.key_by_id(&id).map(|(namespace, ..)| Account::Name(namespace.clone())),
                ..KeyReference::parse(&kms::aws::key_uuid(id))?
            },
            (None, None) => return Err(malformed_ciphertext()),
        };
        Ok(Self { reference, is_named: named.is_some(), id })
    }

    /// Fails like [`Key::look_up`]. As in AWS, the unknown key of a ciphertext gets the error of one that is denied.
    fn key(&self, call: &Call<'_>) -> Result<Key, Error> {
        let key = Key::look_up(call, &self.reference).map_err(|error| self.hide(error))?;
        key.require(USAGE, SYMMETRIC)?;
        if key.id != self.id.ok_or_else(malformed_ciphertext)? {
            return Err(Error::new("IncorrectKeyException", "the ciphertext was encrypted with another key"));
        }
        Ok(key)
    }

    async fn probe(&self, call: &Call<'_>, action: Action, destination: String) -> Result<(), Error> {
        call.probe(action, Key::native_name(call, &self.reference)?, destination)
            .await
            .map_err(|error| self.hide(error))
    }

    fn hide(&self, error: Error) -> Error {
        let reveals = error.name == "NotFoundException" || error.reason == Some(Reason::PermissionDenied);
        if reveals && !self.is_named { denial::without_target().into() } else { error }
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
