//! Key import and export (`docs/spec/import.md`). In both directions, keys are wrapped with an RSA public key.
//!
//! Imported keys are parsed strictly and re-encoded in the same form as generated keys, so other code does not need to
//! distinguish them.

use crypto::asymmetric::{self, KeyType, PrivateKeyComponents};
use crypto::{LockedBytes, SecretBytes, key_wrap};
use serde::Deserialize;
use types::{Reason, Refusal};

use crate::generate::with_new_hmac_key;
use crate::limits::WRAPPED_KEY_BYTES_MAX;
use crate::public_key::jose_names;
use crate::{Algorithm, KeyMaterial, NewMaterial, Origin, Primitive, Purpose, refusals};

/// The encoding of a key inside its wrapping.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyFormat {
    /// The raw bytes of a symmetric key.
    Raw,
    /// A private key in PKCS#8 DER (RFC 5208, RFC 5958).
    Pkcs8,
    /// A symmetric or private key as a JSON Web Key (RFC 7517).
    Jwk,
}

impl KeyFormat {
    /// Returns the default format for an algorithm.
    #[must_use]
    pub const fn default_for(algorithm: Algorithm) -> Self {
        if algorithm.key_type().is_some() { Self::Pkcs8 } else { Self::Raw }
    }
}

/// Unwraps and parses a key that was wrapped with the public key of `wrapping`, which must be an import key.
///
/// # Errors
/// Returns `InvalidCiphertext` if unwrapping fails, `LimitExceeded` if `wrapped` is too long, and `WrongPurpose` if
/// `wrapping` is not an import key. Also fails if [`NewMaterial::parse`] fails.
pub fn unwrap_import(
    wrapping: &KeyMaterial,
    wrapped: &[u8],
    algorithm: Algorithm,
    format: KeyFormat,
) -> Result<NewMaterial, Refusal> {
    let (secret, origin) = unwrap_secret(wrapping, wrapped, WRAPPED_KEY_BYTES_MAX)?;
    NewMaterial::parse(algorithm, format, &secret, origin)
}

/// Unwraps at most `bytes_max` bytes with an import key, and returns them with their origin.
pub(crate) fn unwrap_secret(
    wrapping: &KeyMaterial,
    wrapped: &[u8],
    bytes_max: usize,
) -> Result<(SecretBytes, Origin), Refusal> {
    let Primitive::KeyWrap(_) = wrapping.algorithm().primitive() else {
        return Err(wrapping.algorithm().wrong_purpose(Purpose::Import));
    };
    if wrapped.len() > bytes_max {
        return Err(refusals::too_long("the wrapped key", bytes_max));
    }
    let secret = key_wrap::unwrap_with(wrapping.expose(), wrapped).map_err(|_| {
        let message =
            "cannot unwrap the key: it was wrapped for a different key or version, or with a different method";
        Refusal::new(Reason::InvalidCiphertext, message)
    })?;
    Ok((secret, Origin::Imported { wrapping_key: wrapping.key_id(), wrapping_version: wrapping.version() }))
}

/// The RSA public key that an exported key is wrapped with.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recipient(Vec<u8>);

impl Recipient {
    /// Parses a SubjectPublicKeyInfo in DER or PEM.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the input is not an RSA key of 2,048 to 8,192 bits.
    pub fn parse(input: &[u8]) -> Result<Self, Refusal> {
        // Try DER first, because other tools treat the input as DER regardless of what follows it.
        let public = asymmetric::canonical_rsa_spki(input);
        let public = public.or_else(|| asymmetric::canonical_rsa_spki(&crate::public_key::from_pem(input)?));
        public.map(Self).ok_or_else(|| {
            Refusal::invalid(
                "the recipient's public key must be an RSA key of 2,048 to 8,192 bits in PEM or DER (SubjectPublicKeyInfo)",
            )
        })
    }

    /// Returns the SHA-256 digest of the key's canonical encoding, which identifies it in audit records.
    #[must_use]
    pub fn digest(&self) -> [u8; 32] {
        crypto::hash::sha256(&self.0)
    }
}

/// Wraps key material for a recipient in the algorithm's default format. The caller must check that the key is
/// exportable.
///
/// # Errors
/// Returns `Internal` if wrapping fails.
pub fn wrap_export(material: &KeyMaterial, recipient: &Recipient) -> Result<Vec<u8>, Refusal> {
    key_wrap::wrap_to(&recipient.0, material.expose()).map_err(|_| refusals::unusable_key())
}

impl NewMaterial {
    /// Parses an externally generated key. If the algorithm has a separate HMAC key, a new one is generated.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the input is not a valid key for the algorithm, or if the algorithm's keys cannot
    /// be imported.
    pub fn parse(
        algorithm: Algorithm,
        format: KeyFormat,
        input: &SecretBytes,
        origin: Origin,
    ) -> Result<Self, Refusal> {
        if algorithm.purpose() == Purpose::Import {
            let message = "a wrapping key cannot be imported: create it in the cluster";
            return Err(Refusal::invalid(message));
        }
        let (secret, public) = match (algorithm.key_type(), format) {
            (None, KeyFormat::Raw) => (lock_secret(input.expose())?, Vec::new()),
            (None, KeyFormat::Jwk) => (lock_secret(secret_from_jwk(algorithm, input.expose())?.expose())?, Vec::new()),
            (None, KeyFormat::Pkcs8) => {
                return Err(Refusal::invalid(format!(
                    "{algorithm} is a symmetric algorithm: use the raw or JWK format"
                )));
            }
            (Some(_), KeyFormat::Raw) => {
                return Err(Refusal::invalid(format!(
                    "a private key for {algorithm} cannot use the raw format: use PKCS#8 or JWK"
                )));
            }
            (Some(kind), format) => {
                let pair = match format {
                    KeyFormat::Jwk => key_pair_from_jwk(algorithm, kind, input.expose()),
                    _ => kind.import(input.expose()).ok(),
                };
                let pair = pair.ok_or_else(|| invalid_private_key(algorithm, format))?;
                (lock_secret(pair.private.expose())?, pair.public)
            }
        };
        match algorithm.secret_lengths() {
            Some(lengths) if !lengths.contains(&secret.expose().len()) => {
                let (min, max) = lengths.into_inner();
                let bytes = if min == max { min.to_string() } else { format!("{min} to {max}") };
                let message =
                    format!("a key for {algorithm} must be {bytes} bytes long, got {}", secret.expose().len());
                Err(Refusal::invalid(message))
            }
            _ if algorithm.hmac_key_bytes() == 0 => Ok(Self { secret, public, origin }),
            _ => Ok(Self {
                secret: with_new_hmac_key(algorithm, secret.expose()).map_err(lock_failure)?,
                public,
                origin,
            }),
        }
    }
}

pub(crate) fn lock_secret(secret: &[u8]) -> Result<LockedBytes, Refusal> {
    if secret.is_empty() || secret.len() > LockedBytes::BYTES_MAX {
        return Err(Refusal::invalid("the key is empty or too long"));
    }
    LockedBytes::new(secret).map_err(lock_failure)
}

fn lock_failure(error: crypto::locked::LockError) -> Refusal {
    Refusal::new(Reason::Internal, error.to_string())
}

fn invalid_private_key(algorithm: Algorithm, format: KeyFormat) -> Refusal {
    let format = if format == KeyFormat::Jwk { "JWK" } else { "PKCS#8 document" };
    let causes = match algorithm.key_type() {
        Some(KeyType::MlDsa(_)) => "the parameter set is wrong, the key does not include its seed",
        _ => "the curve or size is wrong, the RSA exponent is not 65,537",
    };
    Refusal::invalid(format!(
        "not a valid {format} of a private key for {algorithm}: {causes}, or the key is corrupt or encrypted"
    ))
}

/// The JWK members used for import. Strings are borrowed to avoid leaving copies of secrets in memory. Strings with
/// JSON escapes are therefore rejected, but base64url never needs them.
#[derive(Deserialize)]
struct Jwk<'a> {
    kty: &'a str,
    alg: Option<&'a str>,
    #[serde(rename = "use")]
    usage: Option<&'a str>,
    crv: Option<&'a str>,
    k: Option<&'a str>,
    x: Option<&'a str>,
    y: Option<&'a str>,
    n: Option<&'a str>,
    e: Option<&'a str>,
    d: Option<&'a str>,
    p: Option<&'a str>,
    q: Option<&'a str>,
    dp: Option<&'a str>,
    dq: Option<&'a str>,
    qi: Option<&'a str>,
    /// The public key of an ML-DSA key (RFC 9964).
    #[serde(rename = "pub")]
    public: Option<&'a str>,
    /// The seed of an ML-DSA key.
    #[serde(rename = "priv")]
    seed: Option<&'a str>,
    /// Additional primes of a multi-prime RSA key, which is not supported.
    oth: Option<serde::de::IgnoredAny>,
}

impl<'a> Jwk<'a> {
    /// Parses a JWK and checks that its `alg` and `use`, if present, match the algorithm.
    fn parse(algorithm: Algorithm, input: &'a [u8]) -> Option<Self> {
        let jwk: Self = serde_json::from_slice(input).ok()?;
        let (alg, usage) = jose_names(algorithm);
        let is_match = jwk.alg.is_none_or(|input| Some(input) == alg) && jwk.usage.is_none_or(|input| input == usage);
        is_match.then_some(jwk)
    }
}

fn secret_from_jwk(algorithm: Algorithm, input: &[u8]) -> Result<SecretBytes, Refusal> {
    let secret = Jwk::parse(algorithm, input).filter(|jwk| jwk.kty == "oct").and_then(|jwk| decode_member(jwk.k));
    secret.ok_or_else(|| Refusal::invalid(format!("not a valid JWK of type `oct` for {algorithm}")))
}

fn key_pair_from_jwk(algorithm: Algorithm, kind: KeyType, input: &[u8]) -> Option<crypto::asymmetric::EncodedKeyPair> {
    let jwk = Jwk::parse(algorithm, input)?;
    let (kty, crv, bytes) = match kind {
        KeyType::Ed25519 => ("OKP", Some("Ed25519"), 32),
        KeyType::P256 => ("EC", Some("P-256"), 32),
        KeyType::P384 => ("EC", Some("P-384"), 48),
        KeyType::P521 => ("EC", Some("P-521"), 66),
        KeyType::Rsa2048 | KeyType::Rsa3072 | KeyType::Rsa4096 => ("RSA", None, 0),
        KeyType::MlDsa(_) => ("AKP", None, 0),
    };
    if (jwk.kty, jwk.crv) != (kty, crv) || jwk.oth.is_some() {
        return None;
    }
    if matches!(kind, KeyType::MlDsa(_)) {
        let seed = decode_member(jwk.seed)?;
        let public = decode_member(jwk.public)?;
        return kind
            .import_components(PrivateKeyComponents::MlDsa { seed: seed.expose(), public: public.expose() })
            .ok();
    }
    if crv.is_none() {
        let numbers = [jwk.n, jwk.e, jwk.d, jwk.p, jwk.q, jwk.dp, jwk.dq, jwk.qi].map(decode_member);
        let [Some(n), Some(e), Some(d), Some(p), Some(q), Some(dp), Some(dq), Some(qi)] = &numbers else { return None };
        return kind
            .import_components(PrivateKeyComponents::Rsa([n, e, d, p, q, dp, dq, qi].map(SecretBytes::expose)))
            .ok();
    }
    let decode_exact = |member| decode_member(member).filter(|number| number.len() == bytes);
    let private = decode_exact(jwk.d)?;
    let x = decode_exact(jwk.x)?;
    let public = match kind {
        KeyType::Ed25519 => x.expose().to_vec(),
        _ => [&[4], x.expose(), decode_exact(jwk.y)?.expose()].concat(),
    };
    kind.import_components(PrivateKeyComponents::Curve { private: private.expose(), public: &public }).ok()
}

/// Decodes unpadded base64url (RFC 7515 §2). Partial output is wiped on error.
fn decode_member(member: Option<&str>) -> Option<SecretBytes> {
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    let text = member?;
    let mut out = vec![0; text.len()];
    let len = URL_SAFE_NO_PAD.decode_slice(text, &mut out);
    let mut out = SecretBytes::from_vec(out);
    out.truncate(len.ok()?);
    Some(out)
}

#[cfg(test)]
mod tests;
