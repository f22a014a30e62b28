//! Signed ACME requests: JSON Web Signatures in flattened JSON serialization (RFC 8555 §6.2).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use crypto::hash::HashFunction;
use crypto::jws::Algorithm;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use types::{AcmeAccountId, AcmeKeyId, Refusal, RequestId, Time};

use super::{ALGORITHMS, AccountKey, AcmePath, ProblemType, Resource};
use crate::limits::{ACME_NONCE_TTL, ACME_REQUEST_BYTES_MAX};

/// A well-formed request. Nothing in it is authentic until [`SignedRequest::verify`] has accepted it.
#[derive(Clone, Debug)]
pub struct SignedRequest {
    /// The URL that the client signed.
    pub url: String,
    /// The path of `url`.
    pub path: AcmePath,
    /// The nonce: a UUIDv7 followed by a tag, in base64url. Empty if there is none.
    pub nonce: String,
    /// Who claims to have signed the request.
    pub signer: Signer,
    pub(super) jws: Jws,
}

/// How a request names its signing key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Signer {
    /// By the URL of an account in the same directory (`kid`).
    Account(AcmeAccountId),
    /// By the key itself (`jwk`).
    Key(AccountKey),
}

/// An external account binding that names the request's URL and key (RFC 8555 §7.3.4). Its MAC is not verified yet.
#[derive(Clone, Debug)]
pub struct Binding {
    /// The ACME key that it names.
    pub key: AcmeKeyId,
    hash: HashFunction,
    jws: Jws,
}

/// A JWS with its parts decoded.
#[derive(Clone, Debug)]
pub(super) struct Jws {
    header: Header,
    pub(super) payload: Vec<u8>,
    signing_input: String,
    signature: Vec<u8>,
}

/// A JWS as it is sent. An unprotected header and multiple signatures are not allowed.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct EncodedJws {
    protected: String,
    payload: String,
    signature: String,
}

#[derive(Clone, Debug, Deserialize)]
struct Header {
    alg: String,
    url: String,
    nonce: Option<String>,
    kid: Option<String>,
    jwk: Option<Value>,
    crit: Option<Value>,
    b64: Option<Value>,
}

impl SignedRequest {
    /// Parses a request body.
    ///
    /// # Errors
    /// Returns `malformed`, `badSignatureAlgorithm` or `badPublicKey`, or `accountDoesNotExist` if `kid` is not the URL
    /// of an account in the same directory.
    pub fn parse(body: &[u8]) -> Result<Self, Refusal> {
        if body.len() > ACME_REQUEST_BYTES_MAX {
            return Err(malformed(&format!("the request is larger than {ACME_REQUEST_BYTES_MAX} bytes")));
        }
        let jws = Jws::decode(&parse_json("JWS", body)?)?;
        jws.algorithm()?;
        let Header { url, nonce, kid, jwk, .. } = &jws.header;
        let path = AcmePath::from_url(url).ok_or_else(|| malformed("the JWS's `url` is not an ACME resource"))?;
        let signer = match (kid, jwk) {
            (Some(kid), None) => Signer::Account(account_in(&path, kid).ok_or_else(|| {
                ProblemType::AccountDoesNotExist.refusal("`kid` is not the URL of an account in this directory")
            })?),
            (None, Some(jwk)) => Signer::Key(AccountKey::from_jwk(jwk)?),
            _ => return Err(malformed("the JWS must have either `jwk` or `kid`")),
        };
        Ok(Self { url: url.clone(), path, nonce: nonce.clone().unwrap_or_default(), signer, jws })
    }

    /// Returns the UUID at the start of the nonce, which is the ID of the request.
    #[must_use]
    pub fn request_id(&self) -> Option<RequestId> {
        RequestId::try_from(*URL_SAFE_NO_PAD.decode(&self.nonce).ok()?.first_chunk::<16>()?).ok()
    }

    /// Verifies the signature, and that the nonce is recent. The nonce's tag is not checked.
    ///
    /// # Errors
    /// Returns `malformed` if `key` did not sign the request, or `badNonce`.
    pub fn verify(&self, key: &AccountKey, now: Time) -> Result<(), Refusal> {
        self.jws.verify(key)?;
        // Another node issued the nonce, and its clock may be ahead.
        let is_recent = |id: RequestId| now.since(id.time()).max(id.time().since(now)) <= ACME_NONCE_TTL;
        if self.request_id().is_some_and(is_recent) {
            return Ok(());
        }
        Err(ProblemType::BadNonce.refusal("the nonce is missing, malformed or expired: retry with a new one"))
    }
}

impl Binding {
    /// Returns whether the binding was made with the HMAC key `secret`.
    #[must_use]
    pub fn is_signed_with(&self, secret: &[u8]) -> bool {
        self.hash.verify(secret, &[self.jws.signing_input.as_bytes()], &self.jws.signature).is_ok()
    }

    /// Returns the refusal of a binding whose key is unknown or whose MAC is wrong. It does not say which.
    #[must_use]
    pub fn rejected() -> Refusal {
        ProblemType::Unauthorized.refusal(
            "the external account binding is not valid for this directory: check the key ID and the HMAC key, or get \
             new ones with `chancery ca acme-key create`",
        )
    }

    pub(super) fn decode(encoded: &EncodedJws, url: &str, account_key: &AccountKey) -> Result<Self, Refusal> {
        let jws = Jws::decode_inner(encoded, url)?;
        let hash = match jws.header.alg.as_str() {
            "HS256" => HashFunction::Sha256,
            "HS384" => HashFunction::Sha384,
            "HS512" => HashFunction::Sha512,
            _ => return Err(malformed("the external account binding must use HS256, HS384 or HS512")),
        };
        if AccountKey::from_jwk(&parse_json("external account binding", &jws.payload)?)? != *account_key {
            return Err(malformed("the external account binding is for another account key"));
        }
        let key = jws.header.kid.as_deref().and_then(AcmeKeyId::from_hex).ok_or_else(Self::rejected)?;
        Ok(Self { key, hash, jws })
    }
}

impl Jws {
    /// Decodes the JWS inside a key change, and verifies that its own key signed it. Returns that key and the payload.
    pub(super) fn verify_key_change(encoded: &EncodedJws, url: &str) -> Result<(AccountKey, Vec<u8>), Refusal> {
        let jws = Self::decode_inner(encoded, url)?;
        let (Some(jwk), None) = (&jws.header.jwk, &jws.header.kid) else {
            return Err(malformed("the inner JWS must have `jwk` and no `kid`"));
        };
        let key = AccountKey::from_jwk(jwk)?;
        jws.verify(&key)?;
        Ok((key, jws.payload))
    }

    fn decode(encoded: &EncodedJws) -> Result<Self, Refusal> {
        let header: Header = parse_json("JWS header", &decode_base64("protected", &encoded.protected)?)?;
        if header.crit.is_some() || header.b64.is_some() {
            return Err(malformed("JWS extensions are not supported"));
        }
        Ok(Self {
            header,
            payload: decode_base64("payload", &encoded.payload)?,
            signing_input: format!("{}.{}", encoded.protected, encoded.payload),
            signature: decode_base64("signature", &encoded.signature)?,
        })
    }

    /// Decodes a JWS in the payload of a request to `url`. It has no nonce, so it is not valid as a request itself.
    fn decode_inner(encoded: &EncodedJws, url: &str) -> Result<Self, Refusal> {
        let jws = Self::decode(encoded)?;
        if jws.header.url != url || jws.header.nonce.as_ref().is_some_and(|nonce| !nonce.is_empty()) {
            return Err(malformed("the inner JWS must have the request's `url` and no `nonce`"));
        }
        Ok(jws)
    }

    fn algorithm(&self) -> Result<Algorithm, Refusal> {
        let algorithm = match self.header.alg.as_str() {
            "EdDSA" => Some(Algorithm::EdDsa),
            name => Algorithm::parse(name).filter(|_| ALGORITHMS.contains(&name)),
        };
        algorithm.ok_or_else(|| {
            let detail = format!("the JWS algorithm is not supported: use one of {}", ALGORITHMS.join(", "));
            ProblemType::BadSignatureAlgorithm.refusal(&detail)
        })
    }

    fn verify(&self, key: &AccountKey) -> Result<(), Refusal> {
        if key.verifies(self.algorithm()?, self.signing_input.as_bytes(), &self.signature) {
            return Ok(());
        }
        Err(malformed("the JWS signature is not valid"))
    }
}

/// Returns the account that `url` names, if it is in the same directory as `path`. The host may differ, so that an
/// account works through every name of the cluster.
pub(super) fn account_in(path: &AcmePath, url: &str) -> Option<AcmeAccountId> {
    let account = AcmePath::from_url(url)?;
    let Resource::Account(id) = account.resource else { return None };
    (path.with(account.resource) == account).then_some(id)
}

pub(super) fn parse_json<T: DeserializeOwned>(what: &str, bytes: &[u8]) -> Result<T, Refusal> {
    serde_json::from_slice(bytes).map_err(|error| malformed(&format!("invalid {what}: {error}")))
}

pub(super) fn decode_base64(field: &str, text: &str) -> Result<Vec<u8>, Refusal> {
    URL_SAFE_NO_PAD.decode(text).map_err(|_| malformed(&format!("`{field}` is not base64url without padding")))
}

pub(super) fn malformed(detail: &str) -> Refusal {
    ProblemType::Malformed.refusal(detail)
}
