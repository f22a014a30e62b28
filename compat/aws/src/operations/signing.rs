//! Signatures, public keys and MACs.

use proto::kms::v1 as wire;
use serde_json::{Value, json};
use types::Reason;

use super::Reply;
use crate::arn::KeyReference;
use crate::call::Call;
use crate::error::Error;
use crate::fields::{Fields, blob};
use crate::key::Key;

const SIGNING: &str = "SIGN_VERIFY";
const MAC: &str = "GENERATE_VERIFY_MAC";
const MESSAGE_BYTES_MAX: usize = 4_096;
const SIGNATURE_BYTES_MAX: usize = 6_144;

pub(super) async fn sign(call: &Call<'_>, mut fields: Fields) -> Reply {
    let (reference, algorithm, request) = signing_request(&mut fields)?;
    let (key, response) = Key::send(call, &reference, request, |key| key.require(SIGNING, &algorithm)).await?;
    Ok(json!({ "KeyId": key.arn, "Signature": blob(&response.signature), "SigningAlgorithm": algorithm }))
}

pub(super) async fn verify(call: &Call<'_>, mut fields: Fields) -> Reply {
    let signature = fields.blob("Signature", SIGNATURE_BYTES_MAX)?;
    let (reference, algorithm, wire::SignRequest { message, digest, options, .. }) = signing_request(&mut fields)?;
    let request = wire::VerifyRequest { message, digest, options, signature, ..Default::default() };
    let request = |version| wire::VerifyRequest { version, ..request.clone() };
    let check = |key: &Key| key.require(SIGNING, &algorithm);
    let (key, _) = Key::try_versions(call, &reference, request, Reason::InvalidSignature, check).await?;
    Ok(json!({ "KeyId": key.arn, "SignatureValid": true, "SigningAlgorithm": algorithm }))
}

pub(super) async fn get_public_key(call: &Call<'_>, mut fields: Fields) -> Reply {
    let is_asymmetric = |key: &Key| {
        key.algorithm.key_type().map(drop).ok_or_else(|| Error::unsupported("a symmetric key has no public key"))
    };
    let (key, der) = public_key(call, &fields.key("KeyId")?, is_asymmetric).await?;
    let mut reply = key.describe_algorithm();
    reply.insert("PublicKey".to_owned(), blob(&der));
    reply.insert("KeyId".to_owned(), key.arn.into());
    Ok(Value::Object(reply))
}

pub(super) async fn generate_mac(call: &Call<'_>, mut fields: Fields) -> Reply {
    let reference = fields.key("KeyId")?;
    let algorithm = fields.required_string("MacAlgorithm")?;
    let request =
        wire::GenerateMacRequest { message: fields.blob("Message", MESSAGE_BYTES_MAX)?, ..Default::default() };
    let (key, response) = Key::send(call, &reference, request, |key| key.require(MAC, &algorithm)).await?;
    Ok(json!({ "KeyId": key.arn, "Mac": blob(&response.mac), "MacAlgorithm": algorithm }))
}

pub(super) async fn verify_mac(call: &Call<'_>, mut fields: Fields) -> Reply {
    let mac = fields.blob("Mac", SIGNATURE_BYTES_MAX)?;
    let reference = fields.key("KeyId")?;
    let algorithm = fields.required_string("MacAlgorithm")?;
    let request =
        wire::VerifyMacRequest { message: fields.blob("Message", MESSAGE_BYTES_MAX)?, mac, ..Default::default() };
    let request = |version| wire::VerifyMacRequest { version, ..request.clone() };
    let check = |key: &Key| key.require(MAC, &algorithm);
    let result = Key::try_versions(call, &reference, request, Reason::InvalidSignature, check).await;
    let (key, _) = result.map_err(|error| error.rename(Reason::InvalidSignature, "KMSInvalidMacException"))?;
    Ok(json!({ "KeyId": key.arn, "MacValid": true, "MacAlgorithm": algorithm }))
}

/// Returns the DER SubjectPublicKeyInfo of the primary version. Unlike the native call, it needs a usable key.
pub(super) async fn public_key(
    call: &Call<'_>,
    reference: &KeyReference,
    check: impl Fn(&Key) -> Result<(), Error> + Sync,
) -> Result<(Key, Vec<u8>), Error> {
    let (key, public) = Key::send(call, reference, wire::GetPublicKeyRequest::default(), check).await?;
    let usable = call.client.view(&key.native)?.check_usable(public.version);
    usable.map_err(|refusal| key.explain(call, refusal.into()))?;
    Ok((key, public.der))
}

/// Reads what Sign and Verify share, and returns the key, the signing algorithm and the native request.
fn signing_request(fields: &mut Fields) -> Result<(KeyReference, String, wire::SignRequest), Error> {
    let reference = fields.key("KeyId")?;
    let algorithm = fields.required_string("SigningAlgorithm")?;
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
    let options =
        wire::SignatureOptions { hash_function: hash.into(), rsa_padding: padding.into(), ..Default::default() };
    Ok((reference, algorithm, wire::SignRequest { message, digest, options: Some(options), ..Default::default() }))
}
