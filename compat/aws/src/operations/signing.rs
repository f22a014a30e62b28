//! Signatures, public keys and MACs.

use proto::kms::v1 as wire;
use serde_json::{Value, json};
use types::{Action, Reason};

use super::Reply;
use crate::call::Call;
use crate::error::Error;
use crate::fields::{Fields, blob};
use crate::key::Key;

const MESSAGE_BYTES_MAX: usize = 4_096;
const SIGNATURE_BYTES_MAX: usize = 6_144;

pub(super) async fn sign(call: &Call<'_>, mut fields: Fields) -> Reply {
    let (key, algorithm, request) = signing_request(call, Action::Sign, &mut fields).await?;
    let response: wire::SignResponse = key.invoke(call, Action::Sign, request).await?;
    Ok(json!({ "KeyId": key.arn, "Signature": blob(&response.signature), "SigningAlgorithm": algorithm }))
}

pub(super) async fn verify(call: &Call<'_>, mut fields: Fields) -> Reply {
    let signature = fields.blob("Signature", SIGNATURE_BYTES_MAX)?;
    let (key, algorithm, signed) = signing_request(call, Action::Verify, &mut fields).await?;
    let request = |version| {
        let wire::SignRequest { name, message, digest, options, .. } = signed.clone();
        wire::VerifyRequest {
            name,
            version,
            message,
            digest,
            options,
            signature: signature.clone(),
            ..Default::default()
        }
    };
    let _: wire::VerifyResponse = key.try_versions(call, (Action::Verify, Reason::InvalidSignature), request).await?;
    Ok(json!({ "KeyId": key.arn, "SignatureValid": true, "SigningAlgorithm": algorithm }))
}

pub(super) async fn get_public_key(call: &Call<'_>, mut fields: Fields) -> Reply {
    let is_asymmetric = |key: &Key| {
        key.algorithm.key_type().map(drop).ok_or_else(|| Error::unsupported("a symmetric key has no public key"))
    };
    let key = Key::find(call, &fields.key("KeyId")?, Action::GetPublicKey, is_asymmetric).await?;
    let mut reply = key.describe_algorithm();
    reply.insert("PublicKey".to_owned(), blob(&public_key(call, &key).await?));
    reply.insert("KeyId".to_owned(), key.arn.into());
    Ok(Value::Object(reply))
}

pub(super) async fn generate_mac(call: &Call<'_>, mut fields: Fields) -> Reply {
    let (key, algorithm, message) = mac_request(call, Action::GenerateMac, &mut fields).await?;
    let request = wire::GenerateMacRequest { name: key.name.clone(), message, ..Default::default() };
    let response: wire::GenerateMacResponse = key.invoke(call, Action::GenerateMac, request).await?;
    Ok(json!({ "KeyId": key.arn, "Mac": blob(&response.mac), "MacAlgorithm": algorithm }))
}

pub(super) async fn verify_mac(call: &Call<'_>, mut fields: Fields) -> Reply {
    let mac = fields.blob("Mac", SIGNATURE_BYTES_MAX)?;
    let (key, algorithm, message) = mac_request(call, Action::VerifyMac, &mut fields).await?;
    let request = |version| wire::VerifyMacRequest {
        name: key.name.clone(),
        version,
        message: message.clone(),
        mac: mac.clone(),
        ..Default::default()
    };
    let result = key.try_versions(call, (Action::VerifyMac, Reason::InvalidSignature), request).await;
    let _: wire::VerifyMacResponse =
        result.map_err(|error| error.rename(Reason::InvalidSignature, "KMSInvalidMacException"))?;
    Ok(json!({ "KeyId": key.arn, "MacValid": true, "MacAlgorithm": algorithm }))
}

/// Returns the DER SubjectPublicKeyInfo of the primary version. Unlike the native call, it needs a usable key.
pub(super) async fn public_key(call: &Call<'_>, key: &Key) -> Result<Vec<u8>, Error> {
    let request = wire::GetPublicKeyRequest { name: key.name.clone(), ..Default::default() };
    let public: wire::PublicKey = key.invoke(call, Action::GetPublicKey, request).await?;
    let state = call.state()?;
    if let Some(((.., row), version)) = state.key_by_id(&key.id).zip(state.key_version(&key.id, public.version)) {
        row.check_version_usable(public.version, version).map_err(|refusal| key.explain(call, refusal.into()))?;
    }
    Ok(public.der)
}

/// Reads what Sign and Verify share, and returns the key, the signing algorithm and the native request.
async fn signing_request(
    call: &Call<'_>,
    action: Action,
    fields: &mut Fields,
) -> Result<(Key, String, wire::SignRequest), Error> {
    let (reference, algorithm) = (fields.key("KeyId")?, fields.required_string("SigningAlgorithm")?);
    let message = fields.blob("Message", MESSAGE_BYTES_MAX)?;
    let (padding, hash) = algorithm.rsplit_once("_SHA_").unwrap_or_default();
    let (hash, digest_bytes) = match hash {
        _ if padding.starts_with("ED25519") => (wire::HashFunction::Unspecified, None),
        "256" => (wire::HashFunction::Sha256, Some(32)),
        "384" => (wire::HashFunction::Sha384, Some(48)),
        "512" => (wire::HashFunction::Sha512, Some(64)),
        _ => (wire::HashFunction::Unspecified, None),
    };
    let padding = match padding {
        "RSASSA_PSS" => wire::RsaPadding::Pss,
        "RSASSA_PKCS1_V1_5" => wire::RsaPadding::Pkcs1,
        _ => wire::RsaPadding::Unspecified,
    };
    let (message, digest) = match (fields.string("MessageType")?.as_deref(), digest_bytes) {
        (None | Some("RAW"), _) => (message, None),
        (Some("DIGEST"), Some(bytes)) if message.len() == bytes => (Vec::new(), Some(message)),
        (Some("DIGEST"), Some(bytes)) => {
            return Err(Error::invalid(format!("a digest for {algorithm:.64} must have {bytes} bytes")));
        }
        _ => return Err(Error::invalid("`MessageType` must be RAW, or for RSA and ECDSA it can be DIGEST")),
    };
    let key = Key::find(call, &reference, action, |key| key.require("SIGN_VERIFY", &algorithm)).await?;
    let options =
        wire::SignatureOptions { hash_function: hash.into(), rsa_padding: padding.into(), ..Default::default() };
    let request =
        wire::SignRequest { name: key.name.clone(), message, digest, options: Some(options), ..Default::default() };
    Ok((key, algorithm, request))
}

/// Reads what GenerateMac and VerifyMac share, and returns the key, the MAC algorithm and the message.
async fn mac_request(call: &Call<'_>, action: Action, fields: &mut Fields) -> Result<(Key, String, Vec<u8>), Error> {
    let (reference, algorithm) = (fields.key("KeyId")?, fields.required_string("MacAlgorithm")?);
    let message = fields.blob("Message", MESSAGE_BYTES_MAX)?;
    let key = Key::find(call, &reference, action, |key| key.require("GENERATE_VERIFY_MAC", &algorithm)).await?;
    Ok((key, algorithm, message))
}
