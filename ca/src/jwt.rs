//! JWT-SVIDs (SPIFFE JWT-SVID): a token that says who a workload is to whom it talks, for where no mTLS connection reaches through. Whoever has one
//! may use it, so it lives for minutes and names its audience.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use crypto::jws::{self, Algorithm};
use crypto::sign::P256Signer;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use types::limits::{
    AUDIENCE_BYTES_MAX, AUDIENCES_MAX, ISSUER_KEYS_TRIED_MAX, JWT_BYTES_MAX, JWT_LEEWAY, JWT_SVID_TTL,
};
use types::{Reason, Refusal, SpiffeId, Time};

use crate::authority::Authority;
use crate::issue::IssueError;
use crate::issue::may_sign;
use crate::{Bundle, Fault, Grant, Identity, JwtKey, Serial};

/// A token to be issued.
#[derive(Clone, Copy, Debug)]
pub struct JwtOrder<'a> {
    /// Whose.
    pub identity: &'a Identity,
    /// What the entry's namespace owns at this moment.
    pub grant: Grant<'a>,
    /// Whom the token is for: one at least.
    pub audience: &'a [String],
    /// Where relying parties that know nothing of SPIFFE find the keys (OpenID Connect Discovery §3).
    pub issuer: Option<&'a str>,
    /// As certificates have one.
    pub serial: Serial,
    /// The later of state time and the node's clock.
    pub now: Time,
}

/// A token that may leave.
#[derive(Clone, PartialEq, Eq)]
pub struct IssuedJwt {
    /// JWS compact serialization.
    pub token: String,
    /// Which key signed it.
    pub key_id: String,
    /// When it ends.
    pub expires: Time,
}

/// What a token says, once it was checked.
#[derive(Clone, PartialEq, Debug)]
pub struct JwtSvid {
    /// Who it is about.
    pub spiffe_id: SpiffeId,
    /// When it ends.
    pub expires: Time,
    /// All of its claims.
    pub claims: Map<String, Value>,
}

impl JwtSvid {
    /// Its serial number, when it has one of ours.
    #[must_use]
    pub fn serial(&self) -> Option<Serial> {
        self.claims.get("jti").and_then(Value::as_str).and_then(Serial::from_hex)
    }
}

/// Why a token is not believed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum JwtRefusal {
    /// It is not three parts of base64url with what must be in them.
    #[error("it is no JWT-SVID: {0}")]
    Malformed(&'static str),
    /// Another trust domain, or one of which no bundle is known.
    #[error("nobody vouches for `{0}` here")]
    Stranger(SpiffeId),
    /// No key of its trust domain signed it.
    #[error("no key of its trust domain signed it")]
    Signature,
    /// For somebody else.
    #[error("it is for another audience")]
    Audience,
    /// It has ended, or has not begun.
    #[error("it has expired or is not valid yet")]
    Time,
}

/// The header, of which only what decides is read. Whatever is critical is unknown to us (RFC 7515 §4.1.11).
#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    typ: Option<String>,
    crit: Option<Value>,
}

/// Issues a token by a voter's authority, and reads it again as its audience will.
///
/// # Errors
/// `NoAuthority` when the authority may not sign at `now`; `InvalidArgument` or `LimitExceeded` for the audience; `OutsideNamespace` and `NotFound`
/// as for certificates; a fault when the key is not the authority's, or what was made does not verify.
pub fn issue(authority: &Authority, signer: &P256Signer, order: &JwtOrder<'_>) -> Result<IssuedJwt, IssueError> {
    let JwtOrder { identity, grant, audience, issuer, serial, now } = *order;
    may_sign(authority, now)?;
    if signer.public_point() != authority.jwt_key {
        return Err(Fault::KeyMismatch.into());
    }
    check_audience(audience)?;
    grant.check_id(&identity.spiffe_id)?;
    let ends = identity.expires.unwrap_or(Time::NEVER).min(authority.not_after);
    let expires = Time(now.after(JWT_SVID_TTL).min(ends).as_unix_seconds().saturating_mul(1_000));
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
    let signed = format!("{}.{}", encode(&header), encode(&claims));
    let signature = URL_SAFE_NO_PAD.encode(jws::sign_es256(signer, signed.as_bytes()));
    let token = format!("{signed}.{signature}");
    let own = Bundle::of_authorities(grant.trust_domain.clone(), 0, [authority]);
    for one in audience {
        let read = verify(&token, one, &[&own], now).map_err(|why| Fault::Token(why.to_string()))?;
        if read.spiffe_id != identity.spiffe_id {
            return Err(Fault::Token("it is for somebody else".to_owned()).into());
        }
    }
    Ok(IssuedJwt { token, key_id, expires })
}

/// Whether tokens can be for these.
///
/// # Errors
/// `InvalidArgument` for none or an empty one; `LimitExceeded` for too many or one that is too long.
pub fn check_audience(audience: &[String]) -> Result<(), Refusal> {
    let unusable = |one: &String| one.is_empty() || one.chars().any(char::is_control);
    if audience.is_empty() || audience.iter().any(unusable) {
        let message = "a JWT-SVID needs an audience, for example the SPIFFE ID of the service that it is for";
        return Err(Refusal::new(Reason::InvalidArgument, message));
    }
    if audience.len() > AUDIENCES_MAX || audience.iter().any(|one| one.len() > AUDIENCE_BYTES_MAX) {
        let message = format!("a JWT-SVID has at most {AUDIENCES_MAX} audiences of at most {AUDIENCE_BYTES_MAX} bytes");
        return Err(Refusal::new(Reason::LimitExceeded, message));
    }
    Ok(())
}

/// Checks a token for one of its audiences, by the keys of its own trust domain alone.
///
/// # Errors
/// Why it is not believed.
pub fn verify(token: &str, audience: &str, bundles: &[&Bundle], now: Time) -> Result<JwtSvid, JwtRefusal> {
    use JwtRefusal as R;
    let token = Unverified::read(token, Rules::JwtSvid)?;
    let subject = token.claims.get("sub").and_then(Value::as_str).and_then(|sub| SpiffeId::parse(sub).ok());
    let spiffe_id = subject.ok_or(R::Malformed("its subject is no SPIFFE ID"))?;
    let bundle = bundles.iter().find(|bundle| bundle.trust_domain == *spiffe_id.trust_domain());
    let bundle = bundle.ok_or_else(|| R::Stranger(spiffe_id.clone()))?;
    let (claims, expires) = token.verify(&bundle.jwt_keys, audience, now)?;
    Ok(JwtSvid { spiffe_id, expires, claims })
}

/// Which header rules apply to a token. Signature, audience and time are checked in the same way under both.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rules {
    /// JWT-SVID §2 and §3: `typ` is `JWT` or `JOSE`, `kid` is present, and EdDSA is not allowed.
    JwtSvid,
    /// Tokens of OpenID Connect issuers: `kid` is optional, EdDSA is allowed, and `typ` is almost unrestricted.
    Oidc,
}

impl Rules {
    fn algorithm(self, name: &str) -> Option<Algorithm> {
        match (self, name) {
            (Self::Oidc, "EdDSA" | "Ed25519") => Some(Algorithm::EdDsa),
            _ => Algorithm::parse(name),
        }
    }

    fn allows_type(self, typ: &str) -> bool {
        match self {
            Self::JwtSvid => typ == "JWT" || typ == "JOSE",
            // These report an event about the subject and are not credentials (RFC 8417 §4).
            Self::Oidc => {
                !matches!(typ.to_ascii_lowercase().trim_start_matches("application/"), "logout+jwt" | "secevent+jwt")
            }
        }
    }
}

/// A token of which only the form is known.
pub(crate) struct Unverified<'a> {
    signed: &'a str,
    algorithm: Algorithm,
    key_id: Option<String>,
    signature: Vec<u8>,
    /// What it says, and perhaps nobody has signed.
    pub(crate) claims: Map<String, Value>,
}

impl<'a> Unverified<'a> {
    pub(crate) fn read(token: &'a str, rules: Rules) -> Result<Self, JwtRefusal> {
        use JwtRefusal as R;
        if token.len() > JWT_BYTES_MAX {
            return Err(R::Malformed("it is too long"));
        }
        let (signed, signature) = token.rsplit_once('.').ok_or(R::Malformed("it has not three parts"))?;
        let (header, claims) = signed.split_once('.').ok_or(R::Malformed("it has not three parts"))?;
        let header: Header = decode(header).ok_or(R::Malformed("its header cannot be read"))?;
        let algorithm =
            rules.algorithm(&header.alg).ok_or(R::Malformed("it is signed in a way that is not allowed"))?;
        if header.crit.is_some() || header.typ.is_some_and(|typ| !rules.allows_type(&typ)) {
            return Err(R::Malformed("it is something else"));
        }
        let key_id = header.kid;
        if key_id.is_none() && rules == Rules::JwtSvid {
            return Err(R::Malformed("it does not say which key signed it"));
        }
        let claims = decode(claims).ok_or(R::Malformed("its claims cannot be read"))?;
        let signature = URL_SAFE_NO_PAD.decode(signature).map_err(|_| R::Malformed("its signature cannot be read"))?;
        Ok(Self { signed, algorithm, key_id, signature, claims })
    }

    /// Its claims, and when it ends, when one of these keys has signed it for that audience and it is valid now.
    pub(crate) fn verify(
        self,
        keys: &[JwtKey],
        audience: &str,
        now: Time,
    ) -> Result<(Map<String, Value>, Time), JwtRefusal> {
        use JwtRefusal as R;
        // Key IDs are optional and need not be unique (RFC 7517 §4.5). Keys of SPIFFE bundles always have one.
        let is_candidate =
            |key: &&JwtKey| key.key_id.is_empty() || self.key_id.as_ref().is_none_or(|id| *id == key.key_id);
        let has_signed = |key: &JwtKey| key.key.verify(self.algorithm, self.signed.as_bytes(), &self.signature).is_ok();
        if !keys.iter().filter(is_candidate).take(ISSUER_KEYS_TRIED_MAX).any(has_signed) {
            return Err(R::Signature);
        }
        if !is_for(audience, self.claims.get("aud")) {
            return Err(R::Audience);
        }
        let expires = time(self.claims.get("exp")).ok_or(R::Malformed("it does not say when it ends"))?;
        let begins = self.claims.get("nbf").map_or(Some(Time::EPOCH), |nbf| time(Some(nbf)));
        let begins = begins.ok_or(R::Malformed("it does not say when it begins"))?;
        if now >= expires.after(JWT_LEEWAY) || now.after(JWT_LEEWAY) < begins {
            return Err(R::Time);
        }
        Ok((self.claims, expires))
    }
}

/// The name of one of our keys: its thumbprint (RFC 7638 with SHA-256).
#[must_use]
pub(crate) fn key_id(point: &[u8]) -> String {
    let (x, y) = coordinates(point);
    let canonical = format!(r#"{{"crv":"P-256","kty":"EC","x":"{x}","y":"{y}"}}"#);
    URL_SAFE_NO_PAD.encode(crypto::hash::sha256(canonical.as_bytes()))
}

/// x and y of an uncompressed point, `04 ‖ x ‖ y` (SEC 1 §2.3.3), in base64url.
pub(crate) fn coordinates(point: &[u8]) -> (String, String) {
    let coordinates = point.get(1..).unwrap_or_default();
    let (x, y) = coordinates.split_at(coordinates.len() / 2);
    (URL_SAFE_NO_PAD.encode(x), URL_SAFE_NO_PAD.encode(y))
}

fn encode(part: &Value) -> String {
    URL_SAFE_NO_PAD.encode(part.to_string())
}

fn decode<T: serde::de::DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

/// `aud` is one text or a list of them (RFC 7519 §4.1.3). Nothing is for an empty one.
fn is_for(audience: &str, claim: Option<&Value>) -> bool {
    let names = |one: &Value| !audience.is_empty() && one.as_str() == Some(audience);
    match claim {
        Some(Value::Array(all)) => all.iter().any(names),
        Some(one) => names(one),
        None => false,
    }
}

/// Seconds since 1970, whole or not (RFC 7519 §2).
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a cast saturates, and what is negative is long past"
)]
fn time(claim: Option<&Value>) -> Option<Time> {
    let seconds = claim?.as_f64()?;
    Some(Time((seconds * 1_000.0) as u64))
}

impl std::fmt::Debug for IssuedJwt {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "IssuedJwt(by {} until {}, redacted)", self.key_id, self.expires)
    }
}

#[cfg(test)]
mod tests;
