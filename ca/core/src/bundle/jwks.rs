//! Encodes and parses SPIFFE bundle documents: JWK sets (RFC 7517) with two extra parameters (Trust Domain and Bundle
//! §4; X509-SVID §6.1). Encoding is strict, and parsing skips unknown content.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use crypto::jws::PublicKey;
use serde::{Deserialize, Serialize};
use serde_json::ser::{PrettyFormatter, Serializer};
use types::{Millis, TrustDomain};

use super::{Bundle, JwtKey, is_ca_certificate};
use crate::CaError;
use crate::jwt::coordinates;
use crate::limits::{BUNDLE_REFRESH_HINT, MESSAGE_BYTES_MAX};
use crate::parsed::{KeyKind, ParsedCertificate, rsa_numbers};

const X509_SVID: &str = "x509-svid";
const JWT_SVID: &str = "jwt-svid";
const SIGNATURE: &str = "sig";

#[derive(Serialize)]
struct Document {
    keys: Vec<Jwk>,
    spiffe_sequence: u64,
    /// In whole seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    spiffe_refresh_hint: Option<u64>,
}

/// Bundles keyed by trust domain name (Trust Domain and Bundle §4.3).
#[derive(Serialize)]
struct BundleMap {
    trust_domains: BTreeMap<String, Document>,
}

#[derive(Serialize)]
struct Jwk {
    kty: &'static str,
    #[serde(rename = "use", skip_serializing_if = "str::is_empty")]
    usage: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    kid: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    alg: Option<&'static str>,
    #[serde(flatten)]
    params: KeyParams,
    #[serde(skip_serializing_if = "Option::is_none")]
    x5c: Option<[String; 1]>,
}

/// The public key parameters of a JWK, in base64url (RFC 7518 §6).
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum KeyParams {
    Curve { crv: String, x: String, y: String },
    Rsa { n: String, e: String },
    Edwards { crv: String, x: String },
}

/// A plain JWK set.
#[derive(Serialize)]
struct KeySet {
    keys: Vec<Jwk>,
}

/// The parsed fields of a bundle document. Duplicate parameters are rejected and unknown ones are allowed (§4.1).
#[derive(Deserialize)]
struct ParsedDocument {
    keys: Vec<serde_json::Value>,
    spiffe_sequence: Option<u64>,
    spiffe_refresh_hint: Option<u64>,
}

/// The parsed fields of a JWK that holds an X.509 root.
#[derive(Deserialize)]
struct ParsedX509Key {
    kty: String,
    #[serde(rename = "use")]
    usage: String,
    #[serde(default)]
    x5c: Vec<String>,
}

/// The parsed fields of a JWK that verifies tokens.
#[derive(Deserialize)]
struct ParsedJwtKey {
    kty: String,
    #[serde(rename = "use")]
    usage: Option<String>,
    kid: Option<String>,
    #[serde(flatten)]
    params: KeyParams,
}

impl Bundle {
    /// Encodes the bundle as a SPIFFE bundle document (a JWK set in JSON).
    ///
    /// # Errors
    /// Returns [`CaError::Bundle`] if a root's key is not RSA, P-256, P-384 or P-521.
    pub fn to_json(&self) -> Result<String, CaError> {
        let document = Document {
            keys: self
                .roots
                .iter()
                .map(|root| key(root))
                .chain(self.jwt_keys.iter().map(|key| Ok(to_jwt_jwk(key))))
                .collect::<Result<_, _>>()?,
            spiffe_sequence: self.sequence,
            spiffe_refresh_hint: Some(self.refresh_hint.0 / 1_000),
        };
        serde_json::to_string_pretty(&document).map_err(bundle_error)
    }

    /// Encodes only the JWT keys as a plain JWK set (RFC 7517 §5), as the Workload API serves them to relying parties.
    /// The keys have no `use`, because JWT libraries skip a key whose use is not `sig`. Like SPIRE's agent, this
    /// indents by four spaces.
    #[must_use]
    pub fn jwt_jwks_json(&self) -> String {
        let set = KeySet { keys: self.jwt_keys.iter().map(|key| Jwk { usage: "", ..to_jwt_jwk(key) }).collect() };
        let mut json = Vec::new();
        let written = set.serialize(&mut Serializer::with_formatter(&mut json, PrettyFormatter::with_indent(b"    ")));
        written.ok().and_then(|()| String::from_utf8(json).ok()).unwrap_or_else(|| r#"{"keys":[]}"#.to_owned())
    }

    /// Encodes the JWT keys as a JWK set for OpenID Connect relying parties, which expect `use` to be `sig` (RFC 7517
    /// §4.2).
    #[must_use]
    pub fn oidc_jwks_json(&self) -> String {
        let to_oidc_jwk = |key: &JwtKey| Jwk { usage: SIGNATURE, alg: algorithm(&key.key), ..to_jwt_jwk(key) };
        let set = KeySet { keys: self.jwt_keys.iter().map(to_oidc_jwk).collect() };
        serde_json::to_string(&set).unwrap_or_else(|_| r#"{"keys":[]}"#.to_owned())
    }

    /// Encodes several bundles as a SPIFFE bundle map, keyed by trust domain, for programs that read bundles from a
    /// file. It has no refresh hint, because consumers do not fetch it from an endpoint. Roots whose key cannot be
    /// encoded as a JWK are omitted.
    #[must_use]
    pub fn map_json<'a>(bundles: impl IntoIterator<Item = &'a Self>) -> String {
        let document = |bundle: &Bundle| Document {
            keys: bundle
                .roots
                .iter()
                .filter_map(|root| key(root).ok())
                .chain(bundle.jwt_keys.iter().map(to_jwt_jwk))
                .collect(),
            spiffe_sequence: bundle.sequence,
            spiffe_refresh_hint: None,
        };
        let trust_domains =
            bundles.into_iter().map(|bundle| (bundle.trust_domain.to_string(), document(bundle))).collect();
        serde_json::to_string_pretty(&BundleMap { trust_domains })
            .unwrap_or_else(|_| r#"{"trust_domains":{}}"#.to_owned())
    }

    /// Parses a SPIFFE bundle document for the given trust domain.
    ///
    /// Unknown or unusable keys are skipped, as the specification requires. The sequence defaults to 0 and the refresh
    /// hint to 5 minutes.
    ///
    /// # Errors
    /// Returns [`CaError::Bundle`] if the input is not JSON, a parameter has the wrong type, or `keys` is missing.
    pub fn from_json(trust_domain: TrustDomain, json: &str) -> Result<Self, CaError> {
        if json.len() > MESSAGE_BYTES_MAX {
            return Err(bundle_error(format!("it is longer than {MESSAGE_BYTES_MAX} bytes")));
        }
        let document: ParsedDocument = serde_json::from_str(json).map_err(bundle_error)?;
        Ok(Self {
            trust_domain,
            sequence: document.spiffe_sequence.unwrap_or(0),
            refresh_hint: document.spiffe_refresh_hint.map_or(BUNDLE_REFRESH_HINT, Millis::from_secs),
            jwt_keys: document.keys.iter().filter_map(parse_jwt_key).collect(),
            roots: document.keys.into_iter().filter_map(root).collect(),
        })
    }
}

/// Returns how many keys of a bundle document are for X.509-SVIDs or JWT-SVIDs, whether or not they are usable.
pub(crate) fn count_authorities(json: &str) -> usize {
    let keys = serde_json::from_str::<ParsedDocument>(json).map(|document| document.keys).unwrap_or_default();
    keys.iter()
        .filter(|key| matches!(key.get("use").and_then(|usage| usage.as_str()), Some(X509_SVID | JWT_SVID)))
        .count()
}

/// Returns the JWS algorithm of an elliptic curve key, or `None` for an RSA key, which supports several.
const fn algorithm(key: &PublicKey) -> Option<&'static str> {
    match key {
        PublicKey::P256(_) => Some("ES256"),
        PublicKey::P384(_) => Some("ES384"),
        PublicKey::P521(_) => Some("ES512"),
        PublicKey::Ed25519(_) => Some("EdDSA"),
        PublicKey::Rsa { .. } => None,
    }
}

fn key(root: &[u8]) -> Result<Jwk, CaError> {
    let parsed = ParsedCertificate::parse(root).map_err(bundle_error)?;
    let curve = |crv: &str| {
        let (x, y) = coordinates(&parsed.point);
        ("EC", KeyParams::Curve { crv: crv.to_owned(), x, y })
    };
    let (kty, params) = match parsed.key_kind {
        KeyKind::P256 => curve("P-256"),
        KeyKind::P384 => curve("P-384"),
        KeyKind::P521 => curve("P-521"),
        KeyKind::Rsa | KeyKind::RsaPss | KeyKind::Ed25519 | KeyKind::MlDsa(_) | KeyKind::Other => {
            let (modulus, exponent) =
                rsa_numbers(root).ok_or_else(|| bundle_error("a root's key is not RSA, P-256, P-384 or P-521"))?;
            ("RSA", KeyParams::Rsa { n: URL_SAFE_NO_PAD.encode(modulus), e: URL_SAFE_NO_PAD.encode(exponent) })
        }
    };
    Ok(Jwk { kty, usage: X509_SVID, kid: None, alg: None, params, x5c: Some([STANDARD.encode(root)]) })
}

fn to_jwt_jwk(key: &JwtKey) -> Jwk {
    let curve = |crv: &str, point: &[u8]| {
        let (x, y) = coordinates(point);
        ("EC", KeyParams::Curve { crv: crv.to_owned(), x, y })
    };
    let (kty, params) = match &key.key {
        PublicKey::P256(point) => curve("P-256", point),
        PublicKey::P384(point) => curve("P-384", point),
        PublicKey::P521(point) => curve("P-521", point),
        PublicKey::Ed25519(key) => {
            ("OKP", KeyParams::Edwards { crv: "Ed25519".to_owned(), x: URL_SAFE_NO_PAD.encode(key) })
        }
        PublicKey::Rsa { modulus, exponent } => {
            ("RSA", KeyParams::Rsa { n: URL_SAFE_NO_PAD.encode(modulus), e: URL_SAFE_NO_PAD.encode(exponent) })
        }
    };
    Jwk { kty, usage: JWT_SVID, kid: Some(key.key_id.clone()), alg: None, params, x5c: None }
}

/// Parses a JWT-SVID key. Returns `None` for other keys and for keys without a `kid`, which no token could refer to
/// (JWT-SVID §6.1).
fn parse_jwt_key(value: &serde_json::Value) -> Option<JwtKey> {
    let ParsedJwtKey { kty, usage, kid, params } = ParsedJwtKey::deserialize(value).ok()?;
    // JWT-SVID §3 does not allow EdDSA.
    if usage.as_deref() != Some(JWT_SVID) || kty == "OKP" {
        return None;
    }
    Some(JwtKey { key_id: kid.filter(|kid| !kid.is_empty())?, key: public_key(&kty, params)? })
}

/// Parses the signing keys from an OpenID Connect issuer's JWK set (RFC 7517 §5) and skips all other keys. A key
/// without a `kid` gets an empty key ID.
///
/// # Errors
/// Fails if `json` is not a JWK set.
pub fn read_oidc_keys(json: &str) -> Result<Vec<JwtKey>, CaError> {
    #[derive(Deserialize)]
    struct OidcKeySet {
        keys: Vec<serde_json::Value>,
    }
    let OidcKeySet { keys } = serde_json::from_str(json.trim_start_matches('\u{feff}')).map_err(bundle_error)?;
    let parse_key = |value: serde_json::Value| {
        let ParsedJwtKey { kty, usage, kid, params } = serde_json::from_value(value).ok()?;
        let is_for_signing = usage.is_none_or(|usage| usage == SIGNATURE);
        let key = public_key(&kty, params).filter(|key| is_for_signing && key.has_supported_size())?;
        Some(JwtKey { key_id: kid.unwrap_or_default(), key })
    };
    Ok(keys.into_iter().filter_map(parse_key).collect())
}

/// Reads a key as mainstream JWT libraries do. Issuers deviate from RFC 7518 §6 by adding or dropping leading zero bytes,
/// and by using padding or the standard base64 alphabet. None of that changes the key.
fn public_key(kty: &str, params: KeyParams) -> Option<PublicKey> {
    let decode =
        |text: &str| URL_SAFE_NO_PAD.decode(text.trim_end_matches('=').replace('+', "-").replace('/', "_")).ok();
    let number = |text: &str| Some(decode(text)?.into_iter().skip_while(|byte| *byte == 0).collect::<Vec<u8>>());
    match (kty, params) {
        ("EC", KeyParams::Curve { crv, x, y }) => {
            let x = number(&x)?;
            let y = number(&y)?;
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
        ("RSA", KeyParams::Rsa { n, e }) => Some(PublicKey::Rsa { modulus: number(&n)?, exponent: number(&e)? }),
        ("OKP", KeyParams::Edwards { crv, x }) if crv == "Ed25519" => {
            decode(&x).filter(|key| key.len() == 32).map(PublicKey::Ed25519)
        }
        _ => None,
    }
}

/// Returns the root certificate of a JWK. Only the first certificate in `x5c` is used (X509-SVID §6.1).
///
/// Returns `None` if the key has another use, an unknown type or no usable certificate. The rest of the document is
/// still valid in that case (§4.2).
fn root(value: serde_json::Value) -> Option<Vec<u8>> {
    let ParsedX509Key { kty, usage, x5c } = serde_json::from_value(value).ok()?;
    if usage != X509_SVID || !matches!(kty.as_str(), "EC" | "RSA" | "OKP") {
        return None;
    }
    STANDARD.decode(x5c.first()?).ok().filter(|der| is_ca_certificate(der))
}

fn bundle_error(reason: impl ToString) -> CaError {
    CaError::Bundle(reason.to_string())
}
