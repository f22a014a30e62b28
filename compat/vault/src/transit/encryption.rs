//! `encrypt`, `decrypt`, `rewrap` and `datakey`.

use std::collections::BTreeMap;

use http::StatusCode;
use kms::vault;
use proto::kms::v1 as wire;
use serde_json::{Value, json};
use types::{Action, Reason};

use super::batch::Items;
use super::key::{Key, KeyPath};
use super::keys;
use crate::call::Call;
use crate::fields::{Fields, decode_base64, encode_base64};
use crate::reply::{Error, Reply};

pub(super) async fn encrypt(call: &mut Call<'_>, path: KeyPath<'_>) -> Result<Reply, Error> {
    let status = failure_status(call)?;
    let (key_type, is_convergent) = (call.fields.string("type")?, call.fields.bool("convergent_encryption")?);
    let items = Items::read(call, |fields| {
        let plaintext = fields.bytes("plaintext")?.ok_or_else(|| Error::invalid("missing plaintext to encrypt"))?;
        Ok((Binding::for_encryption(fields)?, plaintext))
    })?;
    let has_context = has_context(items.iter().map(|(binding, _)| binding))?;
    let key = match path.find(call).await {
        Err(error) if error.reason == Some(Reason::NotFound) && path.mount.settings.create_on_encrypt => {
            let request = keys::new_key(key_type.as_deref(), has_context, is_convergent == Some(true))?;
            Box::pin(keys::create_named(call, &path, request)).await?
        }
        key => key?,
    };
    let items = items.map(|(binding, plaintext)| {
        let (context, version) = (binding.encryption_context(call, &key), binding.version);
        let additional_authenticated_data = binding.associated_data;
        (version, wire::EncryptItem { plaintext, context, additional_authenticated_data, ..Default::default() })
    });
    let results = items.run(call, &key).await?;
    results.map(|result| encrypted(&key, result.version, result.ciphertext)).reply(&json!({}), status)
}

pub(super) async fn decrypt(call: &mut Call<'_>, path: KeyPath<'_>) -> Result<Reply, Error> {
    let status = failure_status(call)?;
    let items = Items::read(call, |fields| Ok((Binding::read(fields)?, read_ciphertext(fields)?)))?;
    has_context(items.iter().map(|(binding, _)| binding))?;
    let key = path.find(call).await?;
    let items = items.map(|(binding, text)| {
        let (context, ciphertext) = (binding.encryption_context(call, &key), native_ciphertext(&key, text));
        let additional_authenticated_data = binding.associated_data;
        (0, wire::DecryptItem { ciphertext, context, additional_authenticated_data, ..Default::default() })
    });
    let results = items.run(call, &key).await?;
    let results = results.map(|result| json!({ "plaintext": encode_base64(&result.plaintext) }));
    results.reply(&json!({ "plaintext": "" }), status)
}

pub(super) async fn rewrap(call: &mut Call<'_>, path: KeyPath<'_>) -> Result<Reply, Error> {
    let items = Items::read(call, |fields| {
        ["decrypt_padding_scheme", "encrypt_padding_scheme"].iter().try_for_each(|name| check_padding(fields, name))?;
        Ok((Binding::for_encryption(fields)?, read_ciphertext(fields)?))
    })?;
    has_context(items.iter().map(|(binding, _)| binding))?;
    let key = path.find(call).await?;
    let items = items.map(|(binding, text)| {
        let context = binding.encryption_context(call, &key);
        let item = wire::ReEncryptItem {
            ciphertext: native_ciphertext(&key, text),
            source_context: context.clone(),
            source_additional_authenticated_data: binding.associated_data.clone(),
            destination_context: context,
            destination_additional_authenticated_data: binding.associated_data,
            ..Default::default()
        };
        (binding.version, item)
    });
    let results = items.run(call, &key).await?;
    results.map(|result| encrypted(&key, result.version, result.ciphertext)).reply(&json!({}), |_| StatusCode::OK)
}

pub(super) async fn data_key(call: &mut Call<'_>, kind: &str, path: KeyPath<'_>) -> Result<Reply, Error> {
    if !matches!(kind, "plaintext" | "wrapped") {
        return Err(Error::invalid("invalid path: use `datakey/plaintext/NAME` or `datakey/wrapped/NAME`"));
    }
    let bits = call.fields.number("bits")?.unwrap_or(256);
    if !matches!(bits, 128 | 256 | 512) {
        return Err(Error::invalid("invalid bit length: use 128, 256 or 512"));
    }
    let binding = Binding::for_encryption(&mut call.fields)?;
    let key = path.find(call).await?;
    let request = wire::GenerateDataKeyRequest {
        name: key.name.clone(),
        context: binding.encryption_context(call, &key),
        additional_authenticated_data: binding.associated_data,
        length_bytes: bits / 8,
        without_plaintext: kind == "wrapped",
        version: binding.version,
        ..Default::default()
    };
    let result: wire::GenerateDataKeyResponse = call.invoke(Action::GenerateDataKey, request).await?;
    let mut data = encrypted(&key, result.version, result.ciphertext);
    if let Some(members) = data.as_object_mut().filter(|_| kind == "plaintext") {
        members.insert("plaintext".to_owned(), encode_base64(&result.plaintext).into());
    }
    Ok(Reply::Data(data))
}

/// What a ciphertext is bound to.
struct Binding {
    context: Vec<u8>,
    associated_data: Vec<u8>,
    /// The key version to encrypt with, or zero.
    version: u32,
}

impl Binding {
    fn read(fields: &mut Fields) -> Result<Self, Error> {
        check_padding(fields, "padding_scheme")?;
        let (context, associated_data) = (fields.bytes("context")?, fields.bytes("associated_data")?);
        Ok(Self {
            context: context.unwrap_or_default(),
            associated_data: associated_data.unwrap_or_default(),
            version: 0,
        })
    }

    fn for_encryption(fields: &mut Fields) -> Result<Self, Error> {
        fields.refuse("nonce", "the server chooses every nonce, so omit it")?;
        Ok(Self { version: fields.number("key_version")?.unwrap_or(0), ..Self::read(fields)? })
    }

    /// Returns the native encryption context. Vault ignores the context of a key that is not derived, and stored data
    /// depends on that. A native key always binds it.
    fn encryption_context(&self, call: &mut Call<'_>, key: &Key) -> BTreeMap<String, String> {
        if self.context.is_empty() {
            return BTreeMap::new();
        }
        if key.algorithm.is_vault() && !key.is_derived {
            call.warn("`context` has no effect, because the key is not derived: use `associated_data`");
            return BTreeMap::new();
        }
        BTreeMap::from([(vault::CONTEXT_KEY.to_owned(), encode_base64(&self.context))])
    }
}

/// Returns whether the items have a context. Either all or none must have one.
fn has_context<'a>(mut bindings: impl Iterator<Item = &'a Binding>) -> Result<bool, Error> {
    let is_empty = bindings.next().is_none_or(|first| first.context.is_empty());
    if bindings.any(|binding| binding.context.is_empty() != is_empty) {
        return Err(Error::invalid("context should be set either in all the request blocks or in none"));
    }
    Ok(!is_empty)
}

fn check_padding(fields: &mut Fields, name: &str) -> Result<(), Error> {
    match fields.string(name)? {
        Some(padding) if padding != "oaep" => Err(Error::invalid(format!(
            "`{name}` must be `oaep`: PKCS#1 v1.5 decryption would let callers decrypt other ciphertexts"
        ))),
        _ => Ok(()),
    }
}

/// Returns a function for the status of a batch with failures. It takes whether any item succeeded.
fn failure_status(call: &mut Call<'_>) -> Result<impl FnOnce(bool) -> StatusCode + use<>, Error> {
    let code = call.fields.number("partial_failure_response_code")?;
    let partial = code.and_then(|code| u16::try_from(code).ok()).filter(|code| (200..600).contains(code));
    let partial = partial.and_then(|code| StatusCode::from_u16(code).ok());
    Ok(move |has_success: bool| partial.filter(|_| has_success).unwrap_or(StatusCode::BAD_REQUEST))
}

fn read_ciphertext(fields: &mut Fields) -> Result<String, Error> {
    let text = fields.string("ciphertext")?.ok_or_else(|| Error::invalid("missing ciphertext to decrypt"))?;
    vault::parse(&text).ok_or_else(|| Error::invalid("invalid ciphertext: no prefix `vault:vN:`"))?;
    Ok(text)
}

/// Returns the ciphertext as the native API has it. One that is not base64 becomes empty, which no key accepts.
fn native_ciphertext(key: &Key, text: String) -> Vec<u8> {
    if key.algorithm.is_vault() {
        return text.into_bytes();
    }
    vault::parse(&text).and_then(|(_, base64)| decode_base64(base64)).unwrap_or_default()
}

fn encrypted(key: &Key, version: u32, ciphertext: Vec<u8>) -> Value {
    let text = if key.algorithm.is_vault() {
        String::from_utf8(ciphertext).unwrap_or_default()
    } else {
        vault::format(version, &encode_base64(&ciphertext))
    };
    json!({ "ciphertext": text, "key_version": version })
}
