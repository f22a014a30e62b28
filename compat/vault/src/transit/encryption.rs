//! `encrypt`, `decrypt`, `rewrap` and `datakey`.

use std::collections::BTreeMap;
use std::convert::identity;
use std::mem;

use gateway::vault::TransitKey;
use gateway::{Failure, KeyKind};
use http::StatusCode;
use kms::vault;
use proto::kms::v1 as wire;
use serde_json::{Value, json};

use super::batch::Items;
use super::key::invoke_draft;
use super::keys;
use crate::call::Call;
use crate::fields::{Fields, decode_base64, encode_base64};
use crate::reply::{Error, Reply};

pub(super) async fn encrypt(call: &mut Call<'_>, path: TransitKey<'_>) -> Result<Reply, Error> {
    let status = failure_status(call)?;
    let key_type = call.fields.string("type")?;
    let is_convergent = call.fields.bool("convergent_encryption")?;
    let items = Items::read(call, |fields| {
        let plaintext = fields.bytes("plaintext")?.ok_or_else(|| Error::invalid("missing plaintext to encrypt"))?;
        Ok((Binding::for_encryption(fields)?, plaintext))
    })?;
    let has_context = has_context(items.iter().map(|(binding, _)| binding))?;
    let new_key = || keys::new_key(key_type.as_deref(), has_context, is_convergent == Some(true));
    let items = items.map(|(Binding { context, associated_data, version }, plaintext)| {
        let additional_authenticated_data = associated_data;
        (version, wire::EncryptItem { plaintext, context, additional_authenticated_data, ..Default::default() })
    });
    let results = items.run(call, &path.or_create(&new_key), &|key, item| fit_context(key, &mut item.context)).await?;
    let results = results.map(|(key, result)| {
        warn_if_ignored(call, key, has_context);
        encrypted(key, result.version, result.ciphertext)
    });
    results.reply(&json!({}), status)
}

pub(super) async fn decrypt(call: &mut Call<'_>, path: TransitKey<'_>) -> Result<Reply, Error> {
    let status = failure_status(call)?;
    let items = Items::read(call, |fields| Ok((Binding::read(fields)?, read_ciphertext(fields)?)))?;
    let has_context = has_context(items.iter().map(|(binding, _)| binding))?;
    let items = items.map(|(Binding { context, associated_data, .. }, ciphertext)| {
        let additional_authenticated_data = associated_data;
        (0, wire::DecryptItem { ciphertext, context, additional_authenticated_data, ..Default::default() })
    });
    let fit = |key, item: &mut wire::DecryptItem| {
        fit_context(key, &mut item.context);
        fit_ciphertext(key, &mut item.ciphertext);
    };
    let results = items.run(call, &path, &fit).await?.map(|(key, result)| {
        warn_if_ignored(call, key, has_context);
        json!({ "plaintext": encode_base64(&result.plaintext) })
    });
    results.reply(&json!({ "plaintext": "" }), status)
}

pub(super) async fn rewrap(call: &mut Call<'_>, path: TransitKey<'_>) -> Result<Reply, Error> {
    let items = Items::read(call, |fields| {
        ["decrypt_padding_scheme", "encrypt_padding_scheme"].iter().try_for_each(|name| check_padding(fields, name))?;
        Ok((Binding::for_encryption(fields)?, read_ciphertext(fields)?))
    })?;
    let has_context = has_context(items.iter().map(|(binding, _)| binding))?;
    let items = items.map(|(binding, ciphertext)| {
        let item = wire::ReEncryptItem {
            ciphertext,
            source_context: binding.context.clone(),
            source_additional_authenticated_data: binding.associated_data.clone(),
            destination_context: binding.context,
            destination_additional_authenticated_data: binding.associated_data,
            ..Default::default()
        };
        (binding.version, item)
    });
    let fit = |key, item: &mut wire::ReEncryptItem| {
        fit_context(key, &mut item.source_context);
        fit_context(key, &mut item.destination_context);
        fit_ciphertext(key, &mut item.ciphertext);
    };
    let results = items.run(call, &path, &fit).await?.map(|(key, result)| {
        warn_if_ignored(call, key, has_context);
        encrypted(key, result.version, result.ciphertext)
    });
    results.reply(&json!({}), |_| StatusCode::OK)
}

pub(super) async fn data_key(call: &mut Call<'_>, kind: &str, path: TransitKey<'_>) -> Result<Reply, Error> {
    if !matches!(kind, "plaintext" | "wrapped") {
        return Err(Error::invalid("invalid path: use `datakey/plaintext/NAME` or `datakey/wrapped/NAME`"));
    }
    let bits = call.fields.number("bits")?.unwrap_or(256);
    if !matches!(bits, 128 | 256 | 512) {
        return Err(Error::invalid("invalid bit length: use 128, 256 or 512"));
    }
    let binding = Binding::for_encryption(&mut call.fields)?;
    let has_context = !binding.context.is_empty();
    let request = wire::GenerateDataKeyRequest {
        context: binding.context,
        additional_authenticated_data: binding.associated_data,
        length_bytes: bits / 8,
        without_plaintext: kind == "wrapped",
        version: binding.version,
        ..Default::default()
    };
    let sent = invoke_draft(call, &path, request, |key, request| fit_context(key, &mut request.context), identity);
    let (key, result) = sent.await.map_err(Failure::into_error)?;
    warn_if_ignored(call, key, has_context);
    let mut data = encrypted(key, result.version, result.ciphertext);
    if let Some(members) = data.as_object_mut().filter(|_| kind == "plaintext") {
        members.insert("plaintext".to_owned(), encode_base64(&result.plaintext).into());
    }
    Ok(Reply::Data(data))
}

/// What a ciphertext is bound to.
struct Binding {
    /// The native encryption context.
    context: BTreeMap<String, String>,
    associated_data: Vec<u8>,
    /// The key version to encrypt with, or zero.
    version: u32,
}

impl Binding {
    fn read(fields: &mut Fields) -> Result<Self, Error> {
        check_padding(fields, "padding_scheme")?;
        let context = fields.bytes("context")?;
        let associated_data = fields.bytes("associated_data")?;
        let context = context.filter(|bytes| !bytes.is_empty());
        Ok(Self {
            context: context.map(|bytes| (vault::CONTEXT_KEY.to_owned(), encode_base64(&bytes))).into_iter().collect(),
            associated_data: associated_data.unwrap_or_default(),
            version: 0,
        })
    }

    fn for_encryption(fields: &mut Fields) -> Result<Self, Error> {
        fields.refuse("nonce", "the server chooses every nonce, so omit it")?;
        Ok(Self { version: fields.number("key_version")?.unwrap_or(0), ..Self::read(fields)? })
    }
}

/// Vault ignores the context of a key that is not derived, and stored data depends on that. A native key always binds
/// it.
fn ignores_context(key: KeyKind) -> bool {
    key.algorithm.is_vault() && !key.is_derived
}

fn fit_context(key: KeyKind, context: &mut BTreeMap<String, String>) {
    if ignores_context(key) {
        context.clear();
    }
}

fn warn_if_ignored(call: &mut Call<'_>, key: KeyKind, has_context: bool) {
    if has_context && ignores_context(key) {
        call.warn("`context` has no effect, because the key is not derived: use `associated_data`");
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

fn read_ciphertext(fields: &mut Fields) -> Result<Vec<u8>, Error> {
    let text = fields.string("ciphertext")?.ok_or_else(|| Error::invalid("missing ciphertext to decrypt"))?;
    vault::parse(&text).ok_or_else(|| Error::invalid("invalid ciphertext: no prefix `vault:vN:`"))?;
    Ok(text.into_bytes())
}

/// Converts the ciphertext of a native key from Vault's form. One that is not base64 becomes empty, which no key
/// accepts.
fn fit_ciphertext(key: KeyKind, ciphertext: &mut Vec<u8>) {
    if !key.algorithm.is_vault() {
        let text = String::from_utf8(mem::take(ciphertext)).unwrap_or_default();
        *ciphertext = vault::parse(&text).and_then(|(_, base64)| decode_base64(base64)).unwrap_or_default();
    }
}

fn encrypted(key: KeyKind, version: u32, ciphertext: Vec<u8>) -> Value {
    let text = if key.algorithm.is_vault() {
        String::from_utf8(ciphertext).unwrap_or_default()
    } else {
        vault::format(version, &encode_base64(&ciphertext))
    };
    json!({ "ciphertext": text, "key_version": version })
}
