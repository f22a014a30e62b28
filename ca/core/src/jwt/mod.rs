//! Issues and verifies JWT-SVIDs (SPIFFE JWT-SVID), which identify a workload where end-to-end mTLS is not possible.
//!
//! A JWT-SVID is a bearer token, so it expires within minutes and is bound to an audience.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use crypto::jws::{self, Algorithm};
use crypto::sign::P256Signer;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use types::{AgentName, Reason, Refusal, SpiffeId, Time};

use crate::authority::Authority;
use crate::issue::IssueError;
use crate::issue::check_can_sign;
use crate::limits::{
    AUDIENCE_BYTES_MAX, AUDIENCES_MAX, ISSUER_KEYS_TRIED_MAX, JWT_BYTES_MAX, JWT_LEEWAY, SVID_BACKDATE,
};
use crate::{Bundle, CaError, Identity, JwtKey, NamespaceGrant, Serial};

/// The private claim that names the agent to which a JWT-SVID was issued.
pub const AGENT_CLAIM: &str = "chancery_agent";

/// A request to issue a JWT-SVID.
#[derive(Clone, Copy, Debug)]
pub struct JwtSigningRequest<'a> {
    /// The workload's identity.
    pub identity: &'a Identity,
    /// The authenticated agent that requested the SVID, if an agent did.
    pub agent: Option<&'a AgentName>,
    /// The names that the entry's namespace currently owns.
    pub grant: NamespaceGrant<'a>,
    /// The intended audiences. At least one is required.
    pub audience: &'a [String],
    /// The `iss` claim, through which relying parties without SPIFFE support discover the keys (OpenID Connect
    /// Discovery §3).
    pub issuer: Option<&'a str>,
    /// The serial number for the `jti` claim, in the same format as for certificates.
    pub serial: Serial,
    /// The signing node's clock.
    pub now: Time,
}

/// A token that has been verified after signing and can be returned to the caller.
#[derive(Clone, PartialEq, Eq)]
pub struct IssuedJwt {
    /// The token in JWS compact serialization.
    pub token: String,
    /// The ID of the signing key.
    pub key_id: String,
    /// When the token expires.
    pub expires: Time,
}

/// The contents of a verified JWT-SVID.
#[derive(Clone, PartialEq, Debug)]
pub struct JwtSvid {
    /// The subject.
    pub spiffe_id: SpiffeId,
    /// When the token expires.
    pub expires: Time,
    /// All claims of the token.
    pub claims: Map<String, Value>,
}

impl JwtSvid {
    /// Returns the serial number from the `jti` claim, if it has Chancery's format.
    #[must_use]
    pub fn serial(&self) -> Option<Serial> {
        self.claims.get("jti").and_then(Value::as_str).and_then(Serial::from_hex)
    }

    /// Returns the agent to which the token was issued. Use it only for a token of the cluster's own trust domain.
    #[must_use]
    pub fn agent(&self) -> Option<AgentName> {
        AgentName::parse(self.claims.get(AGENT_CLAIM)?.as_str()?).ok()
    }
}

/// The reason why a token was rejected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum JwtRefusal {
    /// The token is not three base64url parts with the required content.
    #[error("malformed JWT-SVID: {0}")]
    Malformed(&'static str),
    /// No bundle is available for the subject's trust domain.
    #[error("no bundle is available for the trust domain of `{0}`")]
    UnknownTrustDomain(SpiffeId),
    /// The token is not signed by a key of its trust domain.
    #[error("the token is not signed by a key of its trust domain")]
    Signature,
    /// The token is for another audience.
    #[error("the token is for another audience")]
    Audience,
    /// The token has expired or is not valid yet.
    #[error("the token has expired or is not valid yet")]
    Time,
}

/// The header fields that affect verification. No critical extensions are supported, so any `crit` is rejected (RFC
/// 7515 §4.1.11).
#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    typ: Option<String>,
    crit: Option<Value>,
}

/// Issues a JWT-SVID with an authority's JWT key, then verifies it as its audience would.
///
/// # Errors
/// Returns `NoAuthority` if the authority may not sign at `now`, `InvalidArgument` or `LimitExceeded` for an invalid
/// audience, and `OutsideNamespace` or `NotFound` as for certificates. Returns an internal error if the key is not the
/// authority's or the new token does not verify.
pub fn issue(
    authority: &Authority,
    signer: &P256Signer,
    request: &JwtSigningRequest<'_>,
) -> Result<IssuedJwt, IssueError> {
    let JwtSigningRequest { identity, agent, grant, audience, issuer, serial, now } = *request;
    check_can_sign(authority, now)?;
    if signer.public_point() != authority.jwt_key {
        return Err(CaError::KeyMismatch.into());
    }
    check_audience(audience)?;
    grant.check_id(&identity.spiffe_id)?;
    let max_expiry = identity.expires.unwrap_or(Time::NEVER).min(authority.not_after);
    let expires = Time(now.after(identity.jwt_svid_ttl).min(max_expiry).as_unix_seconds().saturating_mul(1_000));
    if expires <= now {
        return Err(Refusal::new(Reason::NotFound, "the entry has expired").into());
    }
    let key_id = key_id(&authority.jwt_key);
    let header = json!({"alg": "ES256", "kid": key_id, "typ": "JWT"});
    let mut claims = json!({
        "sub": identity.spiffe_id.to_string(),
        "aud": audience,
        "iat": now.as_unix_seconds(),
        "exp": expires.as_unix_seconds(),
        "jti": serial.to_hex(),
    });
    if let (Some(issuer), Some(claims)) = (issuer, claims.as_object_mut()) {
        claims.insert("iss".to_owned(), Value::from(issuer));
    }
    if let (Some(agent), Some(claims)) = (agent, claims.as_object_mut()) {
        claims.insert(AGENT_CLAIM.to_owned(), Value::from(agent.as_str()));
    }
    let signing_input = format!("{}.{}", encode(&header), encode(&claims));
    let signature = URL_SAFE_NO_PAD.encode(jws::sign_es256(signer, signing_input.as_bytes()));
    let token = format!("{signing_input}.{signature}");
    let own_bundle = Bundle::from_authorities(grant.trust_domain.clone(), 0, [authority]);
    for recipient in audience {
        let verified =
            verify(&token, recipient, &[&own_bundle], now).map_err(|error| CaError::Token(error.to_string()))?;
        if verified.spiffe_id != identity.spiffe_id {
            return Err(CaError::Token("the subject does not match the request".to_owned()).into());
        }
    }
    Ok(IssuedJwt { token, key_id, expires })
}

/// Validates the audience list of a token request.
///
/// # Errors
/// Returns `InvalidArgument` if the list is empty or an audience is empty or has control characters, and
/// `LimitExceeded` if there are too many audiences or one is too long.
pub fn check_audience(audience: &[String]) -> Result<(), Refusal> {
    let is_invalid = |value: &String| value.is_empty() || value.chars().any(char::is_control);
    if audience.is_empty() || audience.iter().any(is_invalid) {
        let message = "a JWT-SVID needs an audience, such as the SPIFFE ID of the receiving service";
        return Err(Refusal::invalid(message));
    }
    if audience.len() > AUDIENCES_MAX || audience.iter().any(|value| value.len() > AUDIENCE_BYTES_MAX) {
        let message =
            format!("a JWT-SVID can have at most {AUDIENCES_MAX} audiences of at most {AUDIENCE_BYTES_MAX} bytes each");
        return Err(Refusal::new(Reason::LimitExceeded, message));
    }
    Ok(())
}

/// Verifies a token for the given audience, using only the keys of the subject's trust domain.
///
/// # Errors
/// Returns the reason why the token was rejected.
pub fn verify(token: &str, audience: &str, bundles: &[&Bundle], now: Time) -> Result<JwtSvid, JwtRefusal> {
    use JwtRefusal as R;
    let token = UnverifiedToken::parse(token, HeaderRules::JwtSvid)?;
    let subject = token.claims.get("sub").and_then(Value::as_str).and_then(|sub| SpiffeId::parse(sub).ok());
    let spiffe_id = subject.ok_or(R::Malformed("the subject is not a SPIFFE ID"))?;
    let bundle = bundles.iter().find(|bundle| bundle.trust_domain == *spiffe_id.trust_domain());
    let bundle = bundle.ok_or_else(|| R::UnknownTrustDomain(spiffe_id.clone()))?;
    let (claims, expires) = token.verify(&bundle.jwt_keys, audience, now)?;
    // Reject an `iat` in the future. Otherwise a token from a clock that ran ahead would outlive its TTL.
    if parse_numeric_date(claims.get("iat")).is_some_and(|issued| now.after(SVID_BACKDATE) < issued) {
        return Err(R::Time);
    }
    Ok(JwtSvid { spiffe_id, expires, claims })
}

/// Which header rules apply to a token. Signature, audience and time are checked in the same way under all of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HeaderRules {
    /// JWT-SVID §2 and §3: `typ` is `JWT` or `JOSE`, `kid` is present, and EdDSA is not allowed.
    JwtSvid,
    /// Tokens of OpenID Connect issuers: `kid` is optional, EdDSA is allowed, and `typ` is almost unrestricted.
    Oidc,
    /// Like [`Self::Oidc`], but not for access tokens (RFC 9068 §2.1).
    IdToken,
    /// Like [`Self::Oidc`], but `typ` is `secevent+jwt` (RFC 8417 §2.3).
    SecurityEvent,
}

impl HeaderRules {
    fn algorithm(self, name: &str) -> Option<Algorithm> {
        match (self, name) {
            (Self::Oidc | Self::IdToken | Self::SecurityEvent, "EdDSA" | "Ed25519") => Some(Algorithm::EdDsa),
            _ => Algorithm::parse(name),
        }
    }

    fn allows_type(self, typ: Option<&str>) -> bool {
        let lowercase = typ.unwrap_or_default().to_ascii_lowercase();
        let media_type = lowercase.trim_start_matches("application/");
        // Logout tokens and security event tokens report an event about the subject and are not credentials (RFC 8417
        // §4).
        let is_event = matches!(media_type, "logout+jwt" | "secevent+jwt");
        match self {
            Self::JwtSvid => matches!(typ, None | Some("JWT" | "JOSE")),
            Self::Oidc => !is_event,
            Self::IdToken => !is_event && media_type != "at+jwt",
            Self::SecurityEvent => media_type == "secevent+jwt",
        }
    }
}

/// A token that has been parsed but not verified.
pub struct UnverifiedToken<'a> {
    signing_input: &'a str,
    algorithm: Algorithm,
    /// The `kid` header.
    pub key_id: Option<String>,
    signature: Vec<u8>,
    /// The claims, which must not be trusted before verification.
    pub claims: Map<String, Value>,
}

impl<'a> UnverifiedToken<'a> {
    /// Parses a token in JWS compact serialization.
    ///
    /// # Errors
    /// Returns `Malformed` if it cannot be parsed, or if its header breaks the `rules`.
    pub fn parse(token: &'a str, rules: HeaderRules) -> Result<Self, JwtRefusal> {
        use JwtRefusal as R;
        if token.len() > JWT_BYTES_MAX {
            return Err(R::Malformed("the token is too long"));
        }
        let (signing_input, signature) =
            token.rsplit_once('.').ok_or(R::Malformed("the token does not have three parts"))?;
        let (header, claims) =
            signing_input.split_once('.').ok_or(R::Malformed("the token does not have three parts"))?;
        let header: Header = decode(header).ok_or(R::Malformed("the header cannot be parsed"))?;
        let algorithm = rules.algorithm(&header.alg).ok_or(R::Malformed("the signature algorithm is not allowed"))?;
        if header.crit.is_some() || !rules.allows_type(header.typ.as_deref()) {
            return Err(R::Malformed("the `typ` or `crit` header is not supported"));
        }
        let key_id = header.kid;
        if key_id.is_none() && rules == HeaderRules::JwtSvid {
            return Err(R::Malformed("the `kid` header is missing"));
        }
        let claims = decode(claims).ok_or(R::Malformed("the claims cannot be parsed"))?;
        let signature =
            URL_SAFE_NO_PAD.decode(signature).map_err(|_| R::Malformed("the signature cannot be decoded"))?;
        Ok(Self { signing_input, algorithm, key_id, signature, claims })
    }

    /// Checks that the token is signed by one of `keys`, is for `audience` and is valid at `now`. Returns its claims
    /// and expiry time.
    pub(crate) fn verify(
        self,
        keys: &[JwtKey],
        audience: &str,
        now: Time,
    ) -> Result<(Map<String, Value>, Time), JwtRefusal> {
        self.signing_key(keys).ok_or(JwtRefusal::Signature)?;
        if !self.is_for(audience) {
            return Err(JwtRefusal::Audience);
        }
        let expires = self.check_time(now)?;
        Ok((self.claims, expires))
    }

    /// Returns the one of `keys` that signed the token.
    #[must_use]
    pub fn signing_key<'k>(&self, keys: &'k [JwtKey]) -> Option<&'k JwtKey> {
        // Key IDs are optional and need not be unique (RFC 7517 §4.5). Keys of SPIFFE bundles always have one.
        let is_candidate =
            |key: &&JwtKey| key.key_id.is_empty() || self.key_id.as_ref().is_none_or(|id| *id == key.key_id);
        let has_signed =
            |key: &&JwtKey| key.key.verify(self.algorithm, self.signing_input.as_bytes(), &self.signature).is_ok();
        keys.iter().filter(is_candidate).take(ISSUER_KEYS_TRIED_MAX).find(has_signed)
    }

    /// Returns true if the `aud` claim, a string or a list of strings (RFC 7519 §4.1.3), contains `audience`. An empty
    /// audience never matches.
    #[must_use]
    pub fn is_for(&self, audience: &str) -> bool {
        let is_match = |value: &Value| !audience.is_empty() && value.as_str() == Some(audience);
        match self.claims.get("aud") {
            Some(Value::Array(values)) => values.iter().any(is_match),
            Some(value) => is_match(value),
            None => false,
        }
    }

    /// Checks that the token is valid at `now`, and returns its expiry time.
    ///
    /// # Errors
    /// Fails if the token has no `exp`, has expired or is not valid yet.
    pub fn check_time(&self, now: Time) -> Result<Time, JwtRefusal> {
        use JwtRefusal as R;
        let expires =
            parse_numeric_date(self.claims.get("exp")).ok_or(R::Malformed("the `exp` claim is missing or invalid"))?;
        let not_before = self.claims.get("nbf").map_or(Some(Time::EPOCH), |nbf| parse_numeric_date(Some(nbf)));
        let not_before = not_before.ok_or(R::Malformed("the `nbf` claim is invalid"))?;
        if now >= expires.after(JWT_LEEWAY) || now.after(JWT_LEEWAY) < not_before {
            return Err(R::Time);
        }
        Ok(expires)
    }

    /// Returns the SHA-256 of the signed part of the token.
    #[must_use]
    pub fn content_hash(&self) -> [u8; 32] {
        crypto::hash::sha256(self.signing_input.as_bytes())
    }
}

/// Returns the key ID of a local P-256 key, which is its SHA-256 thumbprint (RFC 7638).
#[must_use]
pub(crate) fn key_id(point: &[u8]) -> String {
    let (x, y) = coordinates(point);
    let canonical = format!(r#"{{"crv":"P-256","kty":"EC","x":"{x}","y":"{y}"}}"#);
    URL_SAFE_NO_PAD.encode(crypto::hash::sha256(canonical.as_bytes()))
}

/// Returns the base64url x and y coordinates of an uncompressed point, `04 ‖ x ‖ y` (SEC 1 §2.3.3).
pub(crate) fn coordinates(point: &[u8]) -> (String, String) {
    let coordinates = point.get(1..).unwrap_or_default();
    let (x, y) = coordinates.split_at(coordinates.len() / 2);
    (URL_SAFE_NO_PAD.encode(x), URL_SAFE_NO_PAD.encode(y))
}

fn encode(part: &Value) -> String {
    URL_SAFE_NO_PAD.encode(part.to_string())
}

/// Decodes the header or the claims of a token from base64url and JSON.
#[must_use]
pub fn decode<T: serde::de::DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

/// Parses a NumericDate: seconds since 1970, possibly fractional (RFC 7519 §2).
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the cast saturates, so a negative time becomes the epoch"
)]
#[must_use]
pub fn parse_numeric_date(claim: Option<&Value>) -> Option<Time> {
    let seconds = claim?.as_f64()?;
    Some(Time((seconds * 1_000.0) as u64))
}

impl std::fmt::Debug for UnverifiedToken<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("UnverifiedToken").field("key_id", &self.key_id).finish_non_exhaustive()
    }
}

impl std::fmt::Debug for IssuedJwt {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "IssuedJwt(key {}, expires {}, redacted)", self.key_id, self.expires)
    }
}

#[cfg(test)]
mod tests;
