//! The SPIFFE bundle document: a JWK set (RFC 7517) with two parameters of its own (Trust Domain and Bundle §4; X509-SVID
//! §6.1). Writing is strict, reading passes over what it does not know.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use crypto::jws::PublicKey;
use serde::{Deserialize, Serialize};
use types::limits::{BUNDLE_REFRESH_HINT, MESSAGE_BYTES_MAX};
use types::{Millis, TrustDomain};

use crate::bundle::is_root;
use crate::jwt::coordinates;
use crate::parsed::{Facts, KeyKind, rsa_numbers};
use crate::{Bundle, Fault, JwtKey};

const X509_SVID: &str = "x509-svid";
const JWT_SVID: &str = "jwt-svid";
const SIGNATURE: &str = "sig";

#[derive(Serialize)]
struct Document {
    keys: Vec<Key>,
    spiffe_sequence: u64,
    /// Whole seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    spiffe_refresh_hint: Option<u64>,
}

/// Bundles by the name of their trust domain (Trust Domain and Bundle §4.3).
#[derive(Serialize)]
struct BundleMap {
    trust_domains: BTreeMap<String, Document>,
}

#[derive(Serialize)]
struct Key {
    kty: &'static str,
    #[serde(rename = "use")]
    usage: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    kid: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    alg: Option<&'static str>,
    #[serde(flatten)]
    numbers: Numbers,
    #[serde(skip_serializing_if = "Option::is_none")]
    x5c: Option<[String; 1]>,
}

/// What a key consists of, in base64url (RFC 7518 §6).
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Numbers {
    Curve { crv: String, x: String, y: String },
    Rsa { n: String, e: String },
    Edwards { crv: String, x: String },
}

/// A plain JWK set.
#[derive(Serialize)]
struct KeySet {
    keys: Vec<Key>,
}

/// What is read of a document. A repeated parameter is refused; unknown ones are allowed (§4.1).
#[derive(Deserialize)]
struct Received {
    keys: Vec<serde_json::Value>,
    spiffe_sequence: Option<u64>,
    spiffe_refresh_hint: Option<u64>,
}

/// What is read of one key.
#[derive(Deserialize)]
struct ReceivedKey {
    kty: String,
    #[serde(rename = "use")]
    usage: String,
    #[serde(default)]
    x5c: Vec<String>,
}

/// What is read of one that signs tokens.
#[derive(Deserialize)]
struct ReceivedJwtKey {
    kty: String,
    #[serde(rename = "use")]
    usage: String,
    kid: String,
    #[serde(flatten)]
    numbers: Numbers,
}

pub(crate) fn write(bundle: &Bundle) -> Result<String, Fault> {
    let document = Document {
        keys: bundle
            .roots
            .iter()
            .map(|root| key(root))
            .chain(bundle.jwt_keys.iter().map(|key| Ok(jwt_key(key))))
            .collect::<Result<_, _>>()?,
        spiffe_sequence: bundle.sequence,
        spiffe_refresh_hint: Some(bundle.refresh_hint.0 / 1_000),
    };
    serde_json::to_string_pretty(&document).map_err(fault)
}

/// Whoever reads a map has it from us and not from an endpoint, so it says nothing of when to look again. A root of a kind that no JWK describes
/// vouches for nobody.
pub(crate) fn write_map<'a>(bundles: impl IntoIterator<Item = &'a Bundle>) -> String {
    let document = |bundle: &Bundle| Document {
        keys: bundle
            .roots
            .iter()
            .filter_map(|root| key(root).ok())
            .chain(bundle.jwt_keys.iter().map(jwt_key))
            .collect(),
        spiffe_sequence: bundle.sequence,
        spiffe_refresh_hint: None,
    };
    let trust_domains = bundles.into_iter().map(|bundle| (bundle.trust_domain.to_string(), document(bundle))).collect();
    serde_json::to_string_pretty(&BundleMap { trust_domains }).unwrap_or_else(|_| r#"{"trust_domains":{}}"#.to_owned())
}

pub(crate) fn write_jwt(bundle: &Bundle) -> String {
    let set = KeySet { keys: bundle.jwt_keys.iter().map(jwt_key).collect() };
    serde_json::to_string(&set).unwrap_or_else(|_| r#"{"keys":[]}"#.to_owned())
}

/// The same keys for relying parties that know OpenID Connect and nothing of SPIFFE: there `use` is `sig` (RFC 7517 §4.2).
pub(crate) fn write_signers(bundle: &Bundle) -> String {
    let signer = |key: &JwtKey| Key { usage: SIGNATURE, alg: algorithm(&key.key), ..jwt_key(key) };
    let set = KeySet { keys: bundle.jwt_keys.iter().map(signer).collect() };
    serde_json::to_string(&set).unwrap_or_else(|_| r#"{"keys":[]}"#.to_owned())
}

/// What a key of an elliptic curve signs with; one of RSA signs in several ways.
const fn algorithm(key: &PublicKey) -> Option<&'static str> {
    match key {
        PublicKey::P256(_) => Some("ES256"),
        PublicKey::P384(_) => Some("ES384"),
        PublicKey::P521(_) => Some("ES512"),
        PublicKey::Ed25519(_) => Some("EdDSA"),
        PublicKey::Rsa { .. } => None,
    }
}

pub(crate) fn read(trust_domain: TrustDomain, json: &str) -> Result<Bundle, Fault> {
    if json.len() > MESSAGE_BYTES_MAX {
        return Err(fault(format!("it is longer than {MESSAGE_BYTES_MAX} bytes")));
    }
    let document: Received = serde_json::from_str(json).map_err(fault)?;
    Ok(Bundle {
        trust_domain,
        sequence: document.spiffe_sequence.unwrap_or(0),
        refresh_hint: document.spiffe_refresh_hint.map_or(BUNDLE_REFRESH_HINT, Millis::from_secs),
        jwt_keys: document.keys.iter().filter_map(received_jwt_key).collect(),
        roots: document.keys.into_iter().filter_map(root).collect(),
    })
}

fn key(root: &[u8]) -> Result<Key, Fault> {
    let facts = Facts::read(root).map_err(fault)?;
    let curve = |crv: &str| {
        let (x, y) = coordinates(&facts.point);
        ("EC", Numbers::Curve { crv: crv.to_owned(), x, y })
    };
    let (kty, numbers) = match facts.key_kind {
        KeyKind::P256 => curve("P-256"),
        KeyKind::P384 => curve("P-384"),
        KeyKind::P521 => curve("P-521"),
        KeyKind::Rsa | KeyKind::Ed25519 | KeyKind::Other => {
            let (modulus, exponent) =
                rsa_numbers(root).ok_or_else(|| fault("a root's key is neither RSA nor on P-256, P-384 or P-521"))?;
            ("RSA", Numbers::Rsa { n: URL_SAFE_NO_PAD.encode(modulus), e: URL_SAFE_NO_PAD.encode(exponent) })
        }
    };
    Ok(Key { kty, usage: X509_SVID, kid: None, alg: None, numbers, x5c: Some([STANDARD.encode(root)]) })
}

fn jwt_key(key: &JwtKey) -> Key {
    let curve = |crv: &str, point: &[u8]| {
        let (x, y) = coordinates(point);
        ("EC", Numbers::Curve { crv: crv.to_owned(), x, y })
    };
    let (kty, numbers) = match &key.key {
        PublicKey::P256(point) => curve("P-256", point),
        PublicKey::P384(point) => curve("P-384", point),
        PublicKey::P521(point) => curve("P-521", point),
        PublicKey::Ed25519(key) => {
            ("OKP", Numbers::Edwards { crv: "Ed25519".to_owned(), x: URL_SAFE_NO_PAD.encode(key) })
        }
        PublicKey::Rsa { modulus, exponent } => {
            ("RSA", Numbers::Rsa { n: URL_SAFE_NO_PAD.encode(modulus), e: URL_SAFE_NO_PAD.encode(exponent) })
        }
    };
    Key { kty, usage: JWT_SVID, kid: Some(key.key_id.clone()), alg: None, numbers, x5c: None }
}

/// A key for tokens, when it is one and has a name: without, no token could say that it is meant (JWT-SVID §6.1).
fn received_jwt_key(value: &serde_json::Value) -> Option<JwtKey> {
    let ReceivedJwtKey { kty, usage, kid, numbers } = ReceivedJwtKey::deserialize(value).ok()?;
    // JWT-SVID §3 does not allow EdDSA.
    if usage != JWT_SVID || kid.is_empty() || kty == "OKP" {
        return None;
    }
    public_key(&kty, numbers).map(|key| JwtKey { key_id: kid, key })
}

/// The keys of a plain JWK set (RFC 7517 §5) that sign tokens, as an OpenID Connect issuer publishes it. Others are passed over.
/// A key without a `kid` gets an empty key ID.
pub(crate) fn read_signers(json: &str) -> Result<Vec<JwtKey>, Fault> {
    #[derive(Deserialize)]
    struct Set {
        keys: Vec<serde_json::Value>,
    }
    #[derive(Deserialize)]
    struct Signer {
        kty: String,
        #[serde(rename = "use")]
        usage: Option<String>,
        kid: Option<String>,
        #[serde(flatten)]
        numbers: Numbers,
    }
    let Set { keys } = serde_json::from_str(json.trim_start_matches('\u{feff}')).map_err(fault)?;
    let signer = |value: serde_json::Value| {
        let Signer { kty, usage, kid, numbers } = serde_json::from_value(value).ok()?;
        let signs = usage.is_none_or(|usage| usage == SIGNATURE);
        let key = public_key(&kty, numbers).filter(|key| signs && key.has_supported_size())?;
        Some(JwtKey { key_id: kid.unwrap_or_default(), key })
    };
    Ok(keys.into_iter().filter_map(signer).collect())
}

/// Reads a key as mainstream JWT libraries do. Issuers deviate from RFC 7518 §6 by adding or dropping leading zero bytes,
/// and by using padding or the standard base64 alphabet. None of that changes the key.
fn public_key(kty: &str, numbers: Numbers) -> Option<PublicKey> {
    let decode =
        |text: &str| URL_SAFE_NO_PAD.decode(text.trim_end_matches('=').replace('+', "-").replace('/', "_")).ok();
    let number = |text: &str| Some(decode(text)?.into_iter().skip_while(|byte| *byte == 0).collect::<Vec<u8>>());
    match (kty, numbers) {
        ("EC", Numbers::Curve { crv, x, y }) => {
            let (x, y) = (number(&x)?, number(&y)?);
            let padded = |digits: &[u8], field: usize| {
                Some([vec![0; field.checked_sub(digits.len())?], digits.to_vec()].concat())
            };
            let point = |field: usize| Some([vec![4], padded(&x, field)?, padded(&y, field)?].concat());
            match crv.as_str() {
                "P-256" => point(32).map(PublicKey::P256),
                "P-384" => point(48).map(PublicKey::P384),
                "P-521" => point(66).map(PublicKey::P521),
                _ => None,
            }
        }
        ("RSA", Numbers::Rsa { n, e }) => Some(PublicKey::Rsa { modulus: number(&n)?, exponent: number(&e)? }),
        ("OKP", Numbers::Edwards { crv, x }) if crv == "Ed25519" => {
            decode(&x).filter(|key| key.len() == 32).map(PublicKey::Ed25519)
        }
        _ => None,
    }
}

/// The root that a key carries, when it is one: of another use, of an unknown type, or without a usable certificate it is
/// passed over, and the rest of the document still counts (§4.2). Only the first certificate counts (X509-SVID §6.1).
fn root(value: serde_json::Value) -> Option<Vec<u8>> {
    let ReceivedKey { kty, usage, x5c } = serde_json::from_value(value).ok()?;
    if usage != X509_SVID || !matches!(kty.as_str(), "EC" | "RSA" | "OKP") {
        return None;
    }
    STANDARD.decode(x5c.first()?).ok().filter(|der| is_root(der))
}

fn fault(why: impl ToString) -> Fault {
    Fault::Bundle(why.to_string())
}
