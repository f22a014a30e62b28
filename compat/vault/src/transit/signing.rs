//! `sign`, `verify` and `hmac`.

use std::mem;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use crypto::asymmetric::SignatureScheme;
use gateway::KeyKind;
use gateway::vault::TransitKey;
use http::StatusCode;
use kms::vault;
use proto::kms::v1 as wire;
use proto::kms::v1::{HashFunction, RsaPadding, SignatureFormat};
use serde_json::json;
use types::Reason;

use super::batch::Items;
use super::keys::ed25519_public_key;
use crate::call::Call;
use crate::fields::{Fields, decode_base64, encode_base64};
use crate::reply::{Error, Reply};

/// Vault's name of each hash function, with its output length in bytes.
const HASHES: [(&str, HashFunction, i32); 8] = [
    ("sha1", HashFunction::Sha1, 20),
    ("sha2-224", HashFunction::Sha224, 28),
    ("sha2-256", HashFunction::Sha256, 32),
    ("sha2-384", HashFunction::Sha384, 48),
    ("sha2-512", HashFunction::Sha512, 64),
    ("sha3-256", HashFunction::Sha3256, 32),
    ("sha3-384", HashFunction::Sha3384, 48),
    ("sha3-512", HashFunction::Sha3512, 64),
];

pub(super) async fn sign(call: &mut Call<'_>, path: TransitKey<'_>, hash: &[&str]) -> Result<Reply, Error> {
    let parameters = Parameters::read(&mut call.fields, hash)?;
    let version = call.fields.number("key_version")?.unwrap_or(0);
    let is_batch = call.fields.has("batch_input");
    let items = Items::read(call, |fields| Input::read(fields, is_batch))?;
    let public_key_name = if items.is_batch() { "publickey" } else { "public_key" };
    let items = items.map(|input| (version, parameters.to_native(input)));
    let fit = |key, item: &mut wire::SignItem| parameters.fit(key, item.options.get_or_insert_default(), true);
    let results = items.run(call, &path, &fit).await?.map(|(key, response)| {
        let wire::SignResponse { signature, version, derived_public_key, .. } = response;
        let encoded = match parameters.format {
            SignatureFormat::Raw => URL_SAFE_NO_PAD.encode(signature),
            _ => encode_base64(&signature),
        };
        let mut data = json!({ "signature": vault::format(version, &encoded), "key_version": version });
        if let Some(members) = data.as_object_mut().filter(|_| key.is_derived) {
            members.insert(public_key_name.to_owned(), ed25519_public_key(&derived_public_key).into());
        }
        data
    });
    results.reply(&json!({ "key_version": 0 }), |_| StatusCode::OK)
}

pub(super) async fn hmac(call: &mut Call<'_>, path: TransitKey<'_>, hash: &[&str]) -> Result<Reply, Error> {
    let hash_function = read_hash(&mut call.fields, hash)?.into();
    let version = call.fields.number("key_version")?.unwrap_or(0);
    let items = Items::read(call, |fields| {
        let message = fields.bytes("input")?.ok_or_else(|| Error::invalid("missing input for HMAC"))?;
        Ok((version, wire::GenerateMacItem { message, hash_function, ..Default::default() }))
    })?;
    let is_batch = items.is_batch();
    let results = items.run(call, &path, &|_, _| ()).await?.map(|(_, result)| {
        let hmac = vault::format(result.version, &encode_base64(&result.mac));
        if is_batch { json!({ "hmac": hmac, "valid": false }) } else { json!({ "hmac": hmac }) }
    });
    results.reply(&json!({ "valid": false }), |_| StatusCode::OK)
}

pub(super) async fn verify(call: &mut Call<'_>, path: TransitKey<'_>, hash: &[&str]) -> Result<Reply, Error> {
    let parameters = Parameters::read(&mut call.fields, hash)?;
    let is_batch = call.fields.has("batch_input");
    let items = Items::read(call, |fields| {
        let (is_hmac, text) = match (fields.string("signature")?, fields.string("hmac")?) {
            (Some(signature), None) => (false, signature),
            (None, Some(hmac)) => (true, hmac),
            _ => return Err(Error::invalid("provide exactly one of `signature` and `hmac` to verify")),
        };
        let is_url_safe = !is_hmac && parameters.format == SignatureFormat::Raw;
        let decode = |(version, text): (u32, &str)| {
            let bytes = if is_url_safe { URL_SAFE_NO_PAD.decode(text.trim_end()).ok() } else { decode_base64(text) };
            Some((version, bytes?))
        };
        let invalid = || Error::invalid("invalid signature or HMAC: it must be `vault:vN:` and base64");
        Ok((is_hmac, vault::parse(&text).and_then(decode).ok_or_else(invalid)?, Input::read(fields, is_batch)?))
    })?;
    let is_hmac = items.iter().any(|(is_hmac, ..)| *is_hmac);
    if items.iter().any(|(other, ..)| *other != is_hmac) {
        return Err(Error::invalid("the items of `batch_input` must all have `signature`, or all have `hmac`"));
    }
    let results = if is_hmac {
        let hash_function = parameters.hash.into();
        let items = items.map(|(_, (version, mac), Input { bytes: message, .. })| {
            (0, wire::VerifyMacItem { version, message, mac, hash_function, ..Default::default() })
        });
        items.run(call, &path, &|_, _| ()).await?.map(drop)
    } else {
        let items = items.map(|(_, (version, signature), input)| {
            let wire::SignItem { message, digest, signature_format, options, .. } = parameters.to_native(input);
            let item = wire::VerifyItem {
                version,
                message,
                digest,
                signature,
                signature_format,
                options,
                ..Default::default()
            };
            (0, item)
        });
        let fit = |key, item: &mut wire::VerifyItem| parameters.fit(key, item.options.get_or_insert_default(), false);
        items.run(call, &path, &fit).await?.map(drop)
    };
    let results = results.map_results(|result| match result {
        Err(error) if error.reason != Some(Reason::InvalidSignature) => Err(error),
        result => Ok(json!({ "valid": result.is_ok() })),
    });
    results.reply(&json!({ "valid": false }), |_| StatusCode::OK)
}

/// The parameters that all items of a request share.
struct Parameters {
    hash: HashFunction,
    padding: RsaPadding,
    salt: Salt,
    format: SignatureFormat,
    is_prehashed: bool,
}

/// The length of a PSS salt.
#[derive(Clone, Copy)]
enum Salt {
    /// The longest when signing, and any when verifying.
    Auto,
    /// That of the hash.
    Hash,
    Bytes(i32),
}

/// The data to sign or verify.
struct Input {
    bytes: Vec<u8>,
    context: Vec<u8>,
}

impl Input {
    /// Unless `input` is required, a missing one is empty.
    fn read(fields: &mut Fields, is_required: bool) -> Result<Self, Error> {
        fields.refuse("signature_context", "only pure Ed25519 is available, so omit it")?;
        if is_required && !fields.has("input") {
            return Err(Error::invalid("missing input"));
        }
        Ok(Self {
            bytes: fields.bytes("input")?.unwrap_or_default(),
            context: fields.bytes("context")?.unwrap_or_default(),
        })
    }
}

impl Parameters {
    fn read(fields: &mut Fields, hash: &[&str]) -> Result<Self, Error> {
        let padding = match fields.string("signature_algorithm")?.as_deref() {
            None => RsaPadding::Unspecified,
            Some("pss") => RsaPadding::Pss,
            Some("pkcs1v15") => RsaPadding::Pkcs1,
            Some(_) => return Err(Error::invalid("`signature_algorithm` must be `pss` or `pkcs1v15`")),
        };
        let format = match fields.string("marshaling_algorithm")?.as_deref() {
            None | Some("asn1") => SignatureFormat::Unspecified,
            Some("jws") => SignatureFormat::Raw,
            Some(_) => return Err(Error::invalid("`marshaling_algorithm` must be `asn1` or `jws`")),
        };
        let salt = match fields.string("salt_length")?.map(|text| text.to_ascii_lowercase()).as_deref() {
            None | Some("auto" | "0") => Salt::Auto,
            Some("hash" | "-1") => Salt::Hash,
            Some(text) => {
                let invalid = |_| Error::invalid("`salt_length` must be `auto`, `hash` or a number of bytes");
                Salt::Bytes(text.parse::<u16>().map_err(invalid)?.into())
            }
        };
        let is_prehashed = fields.bool("prehashed")? == Some(true);
        Ok(Self { hash: read_hash(fields, hash)?, padding, salt, format, is_prehashed })
    }

    /// Returns the item with the largest options that [`Self::fit`] can give it.
    fn to_native(&self, Input { bytes, context }: Input) -> wire::SignItem {
        let (message, digest) = if self.is_prehashed { (Vec::new(), Some(bytes)) } else { (bytes, None) };
        let options = Some(wire::SignatureOptions {
            hash_function: HashFunction::Sha256.into(),
            rsa_padding: RsaPadding::Pss.into(),
            pss_salt_length: u16::MAX.into(),
            derivation_context: context,
        });
        wire::SignItem { message, digest, options, signature_format: self.format.into(), ..Default::default() }
    }

    /// Sets the options. Like Vault, it leaves out those that do not apply to the key.
    fn fit(&self, key: KeyKind, options: &mut wire::SignatureOptions, is_signing: bool) {
        let derivation_context = if key.is_derived { mem::take(&mut options.derivation_context) } else { Vec::new() };
        *options = wire::SignatureOptions { derivation_context, ..Default::default() };
        let scheme = key.algorithm.signature_scheme().ok();
        // Vault's default is SHA-256 for every curve.
        let is_default = self.hash == HashFunction::Unspecified && key.algorithm.is_vault();
        let hash = if is_default { HashFunction::Sha256 } else { self.hash };
        if scheme.and_then(SignatureScheme::hash).is_some() {
            options.set_hash_function(hash);
        }
        if let Some(own @ (SignatureScheme::RsaPss(_) | SignatureScheme::RsaPkcs1(_))) = scheme {
            options.set_rsa_padding(self.padding);
            let is_pss = self.padding != RsaPadding::Pkcs1 && matches!(own, SignatureScheme::RsaPss(_));
            options.pss_salt_length = match self.salt {
                _ if !is_pss => 0,
                Salt::Auto if is_signing && key.algorithm.is_vault() => -1,
                Salt::Auto => 0,
                Salt::Hash => HASHES.iter().find(|(_, other, _)| *other == hash).map_or(0, |(.., bytes)| *bytes),
                Salt::Bytes(bytes) => bytes,
            };
        }
    }
}

/// Reads the hash function from the end of the path, or else from the body.
fn read_hash(fields: &mut Fields, path: &[&str]) -> Result<HashFunction, Error> {
    let in_body = fields.string("hash_algorithm")?.or(fields.string("algorithm")?);
    let Some(name) = Some(path.join("/")).filter(|name| !name.is_empty()).or(in_body) else {
        return Ok(HashFunction::Unspecified);
    };
    HASHES.iter().find(|(other, ..)| *other == name).map(|(_, hash, _)| *hash).ok_or_else(|| {
        let names = HASHES.map(|(name, ..)| name).join(", ");
        Error::invalid(format!("unsupported hash algorithm `{name:.32}`: use one of {names}"))
    })
}
