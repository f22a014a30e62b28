//! Keys that come from elsewhere, and that go there (`docs/spec/import.md`): always wrapped to an RSA key, in both directions.
//!
//! What comes in is read strictly and written as a node writes what it draws itself, so that nothing else here knows where a version is from.

use crypto::asymmetric::{self, KeyType, PrivateNumbers};
use crypto::{LockedBytes, SecretBytes, key_wrap};
use serde::Deserialize;
use types::limits::WRAPPED_KEY_BYTES_MAX;
use types::{Reason, Refusal};

use crate::public::jose_names;
use crate::{Algorithm, KeyMaterial, NewMaterial, Origin, Primitive, Purpose, refuse};

/// How a key is written inside its wrapping.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyFormat {
    /// The bytes of a secret.
    Raw,
    /// A private key as PKCS#8 has it (RFC 5208, RFC 5958), in DER.
    Pkcs8,
    /// A JSON Web Key (RFC 7517) of either.
    Jwk,
}

impl KeyFormat {
    /// The one that an algorithm's keys have when nothing else is said.
    #[must_use]
    pub const fn of(algorithm: Algorithm) -> Self {
        if algorithm.key_type().is_some() { Self::Pkcs8 } else { Self::Raw }
    }
}

/// Opens a key that was wrapped to the public half of `wrapping`, a version of a key that is for nothing else.
///
/// # Errors
/// `InvalidCiphertext` when it does not open, `WrongPurpose` when `wrapping` is for something else; as [`NewMaterial::read`].
pub fn unwrap_import(
    wrapping: &KeyMaterial,
    wrapped: &[u8],
    algorithm: Algorithm,
    format: KeyFormat,
) -> Result<NewMaterial, Refusal> {
    let Primitive::KeyWrap(_) = wrapping.algorithm().primitive() else {
        return Err(wrapping.algorithm().not_for(Purpose::Import));
    };
    if wrapped.len() > WRAPPED_KEY_BYTES_MAX {
        return Err(refuse::too_long("the wrapped key", WRAPPED_KEY_BYTES_MAX));
    }
    let secret = key_wrap::unwrap_with(wrapping.expose(), wrapped).map_err(|_| {
        let message = "the wrapped key does not open: it was wrapped to another key or version, or in another way";
        Refusal::new(Reason::InvalidCiphertext, message)
    })?;
    let origin = Origin::Imported { wrapping_key: wrapping.key_id(), wrapping_version: wrapping.version() };
    NewMaterial::read(algorithm, format, &secret, origin)
}

/// Somebody's RSA key, to whom keys are handed out.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recipient(Vec<u8>);

impl Recipient {
    /// Reads a SubjectPublicKeyInfo in DER or PEM.
    ///
    /// # Errors
    /// `InvalidArgument` when that is no RSA key of 2,048 bits at least.
    pub fn parse(given: &[u8]) -> Result<Self, Refusal> {
        // Other tools take what is DER for that, whatever follows it.
        let public = asymmetric::rsa_public(given);
        let public = public.or_else(|| asymmetric::rsa_public(&crate::public::from_pem(given)?));
        public.map(Self).ok_or_else(|| {
            refuse::invalid(
                "the recipient's public key is no RSA key of 2,048 to 8,192 bits: give it in PEM or DER (SubjectPublicKeyInfo)",
            )
        })
    }

    /// SHA-256 of the key's one form: by which a record names it.
    #[must_use]
    pub fn digest(&self) -> [u8; 32] {
        crypto::hash::sha256(&self.0)
    }
}

/// Wraps a version's secret to a recipient, in the format that its algorithm has. Whether it may be handed out its key knows.
///
/// # Errors
/// `Internal` when it cannot be wrapped.
pub fn wrap_export(material: &KeyMaterial, recipient: &Recipient) -> Result<Vec<u8>, Refusal> {
    key_wrap::wrap_to(&recipient.0, material.expose()).map_err(|_| refuse::unreadable())
}

impl NewMaterial {
    /// Reads a key that was made elsewhere.
    ///
    /// # Errors
    /// `InvalidArgument` when it is not exactly a key of that algorithm, or the algorithm's are made here only.
    pub fn read(algorithm: Algorithm, format: KeyFormat, given: &SecretBytes, origin: Origin) -> Result<Self, Refusal> {
        if algorithm.purpose() == Purpose::Import {
            let message = "a wrapping key is made here and known nowhere else: create it";
            return Err(refuse::invalid(message));
        }
        let (secret, public) = match (algorithm.key_type(), format) {
            (None, KeyFormat::Raw) => (locked(given.expose())?, Vec::new()),
            (None, KeyFormat::Jwk) => (locked(secret_of_jwk(algorithm, given.expose())?.expose())?, Vec::new()),
            (None, KeyFormat::Pkcs8) => {
                return Err(refuse::invalid(format!("{algorithm} has no private keys: its format is raw or JWK")));
            }
            (Some(_), KeyFormat::Raw) => {
                return Err(refuse::invalid(format!("a private key for {algorithm} is PKCS#8 or JWK, never raw")));
            }
            (Some(kind), format) => {
                let pair = match format {
                    KeyFormat::Jwk => pair_of_jwk(algorithm, kind, given.expose()),
                    _ => kind.import(given.expose()).ok(),
                };
                let pair = pair.ok_or_else(|| no_private_key(algorithm, format))?;
                (locked(pair.private.expose())?, pair.public)
            }
        };
        match algorithm.secret_lengths() {
            Some(lengths) if !lengths.contains(&secret.expose().len()) => {
                let (min, max) = lengths.into_inner();
                let bytes = if min == max { min.to_string() } else { format!("{min} to {max}") };
                let message =
                    format!("a key for {algorithm} has {bytes} bytes, this one has {}", secret.expose().len());
                Err(refuse::invalid(message))
            }
            _ => Ok(Self { secret, public, origin }),
        }
    }
}

fn locked(secret: &[u8]) -> Result<LockedBytes, Refusal> {
    if secret.is_empty() || secret.len() > LockedBytes::BYTES_MAX {
        return Err(refuse::invalid("this is no key: it is empty, or far too long"));
    }
    LockedBytes::new(secret).map_err(|fault| Refusal::new(Reason::Internal, fault.to_string()))
}

fn no_private_key(algorithm: Algorithm, format: KeyFormat) -> Refusal {
    let format = if format == KeyFormat::Jwk { "JWK" } else { "PKCS#8 document" };
    refuse::invalid(format!(
        "this is no {format} of a private key for {algorithm}: its curve or length is another, an RSA exponent is not 65,537, or it is damaged \
         or encrypted"
    ))
}

/// The members that matter. Texts are borrowed, so that no copy of a secret is left behind; base64url needs no escapes, and what has some is refused.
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
    /// Further primes, which nothing here has.
    oth: Option<serde::de::IgnoredAny>,
}

impl<'a> Jwk<'a> {
    /// One that may be used with that algorithm, as far as it says so itself.
    fn parse(algorithm: Algorithm, given: &'a [u8]) -> Option<Self> {
        let jwk: Self = serde_json::from_slice(given).ok()?;
        let (alg, usage) = jose_names(algorithm);
        let fits = jwk.alg.is_none_or(|given| Some(given) == alg) && jwk.usage.is_none_or(|given| given == usage);
        fits.then_some(jwk)
    }
}

fn secret_of_jwk(algorithm: Algorithm, given: &[u8]) -> Result<SecretBytes, Refusal> {
    let secret = Jwk::parse(algorithm, given).filter(|jwk| jwk.kty == "oct").and_then(|jwk| decoded(jwk.k));
    secret.ok_or_else(|| refuse::invalid(format!("this is no JWK of type `oct` for {algorithm}")))
}

fn pair_of_jwk(algorithm: Algorithm, kind: KeyType, given: &[u8]) -> Option<crypto::asymmetric::NewPair> {
    let jwk = Jwk::parse(algorithm, given)?;
    let (kty, crv, bytes) = match kind {
        KeyType::Ed25519 => ("OKP", Some("Ed25519"), 32),
        KeyType::P256 => ("EC", Some("P-256"), 32),
        KeyType::P384 => ("EC", Some("P-384"), 48),
        KeyType::Rsa2048 | KeyType::Rsa3072 | KeyType::Rsa4096 => ("RSA", None, 0),
    };
    if (jwk.kty, jwk.crv) != (kty, crv) || jwk.oth.is_some() {
        return None;
    }
    if crv.is_none() {
        let numbers = [jwk.n, jwk.e, jwk.d, jwk.p, jwk.q, jwk.dp, jwk.dq, jwk.qi].map(decoded);
        let [Some(n), Some(e), Some(d), Some(p), Some(q), Some(dp), Some(dq), Some(qi)] = &numbers else { return None };
        return kind.import_numbers(PrivateNumbers::Rsa([n, e, d, p, q, dp, dq, qi].map(SecretBytes::expose))).ok();
    }
    let whole = |member| decoded(member).filter(|number| number.len() == bytes);
    let (private, x) = (whole(jwk.d)?, whole(jwk.x)?);
    let public = match kind {
        KeyType::Ed25519 => x.expose().to_vec(),
        _ => [&[4], x.expose(), whole(jwk.y)?.expose()].concat(),
    };
    kind.import_numbers(PrivateNumbers::Curve { private: private.expose(), public: &public }).ok()
}

/// Base64url without padding (RFC 7515 §2). What was decoded before a fault is wiped, too.
fn decoded(member: Option<&str>) -> Option<SecretBytes> {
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
#[path = "transport_tests.rs"]
mod tests;
