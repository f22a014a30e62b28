//! Bearer credentials: the cluster's own tokens, its JWT-SVIDs, and the JWTs of identity providers
//! (docs/spec/authentication.md).
//!
//! A JWT's signature is verified once for each connection and set of keys. Expiry and revocation are checked on every
//! call.

use std::net::SocketAddr;
use std::sync::Arc;

use access::provider::UnverifiedJwt;
use audit::Text;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ca::{AuthorityState, Bundle, JwtKey};
use crypto::Secret;
use crypto::hash::sha256;
use http::HeaderMap;
use http::header::AUTHORIZATION;
use parking_lot::Mutex;
use state::rows::IdentityProvider;
use state::{AccessTokenKind, AwsSession, State, TokenGrant, TokenOrigin, codec};
use types::{Authentication, CredentialKind, FrontEnd, Millis, Moment, Principal, Revision, SpiffeId, Time, TokenId};
use zeroize::Zeroizing;

use crate::limits::BEARER_BYTES_MAX;

/// The start of every login and access token. Secret scanners can search for it.
const TOKEN_PREFIX: &str = "chy_";
/// The start of the code in a login link.
const LINK_CODE_PREFIX: &str = "chy_link_";
/// Replaces an unusable `Authorization` header, so that the client certificate is not used instead.
const MALFORMED: &str = "malformed";

/// A bearer credential that a client presented.
pub struct Bearer {
    text: Zeroizing<String>,
    form: Form,
    verification: Mutex<Option<Verification>>,
}

/// The bearer credential that a connection last presented, with its SHA-256.
#[derive(Debug, Default)]
pub(crate) struct BearerCache(Mutex<Option<([u8; 32], Arc<Bearer>)>>);

/// The holder of an authentic bearer credential, which may have expired or been revoked.
#[derive(Clone, Debug)]
pub(super) struct Holder {
    pub(super) principal: Principal,
    pub(super) authentication: Authentication,
    /// The name of the credential in audit records.
    pub(super) credential: Text,
    pub(super) expires: Time,
    /// The login or access token that the credential is, or that AWS credentials were created from.
    pub(super) token: Option<TokenId>,
    /// The origin of the access tokens that the holder creates. `None` if it cannot create any.
    pub(super) origin: Option<TokenOrigin>,
}

enum Form {
    Token {
        id: TokenId,
        secret_hash: [u8; 32],
    },
    Jwt(UnverifiedJwt),
    /// The session of a request whose AWS signature has been verified.
    AwsSession(Box<AwsSession>, Text),
    Malformed,
}

/// The cached result of verifying a JWT.
struct Verification {
    /// The bundle's sequence, and the number and latest revision of the identity providers with the JWT's URL. They
    /// identify the keys and settings that were used.
    inputs: (u64, usize, Option<Revision>),
    /// A failure is cached only for this second, and a success only from it on: the JWT may not be valid yet.
    unix_seconds: u64,
    holder: Option<Holder>,
}

/// Returns the text of a login or access token.
pub fn encode_token(id: TokenId, secret: &Secret<32>) -> String {
    format!("{TOKEN_PREFIX}{id}_{}", hex::encode(secret.expose()))
}

/// Returns the code of the login link for the token `id`. It is not a bearer credential.
pub fn encode_link_code(id: TokenId, secret: &Secret<32>) -> String {
    format!("{LINK_CODE_PREFIX}{id}_{}", hex::encode(secret.expose()))
}

/// Returns the token ID in the code of a login link, and the SHA-256 of the code's secret.
pub fn parse_link_code(code: &str) -> Option<(TokenId, [u8; 32])> {
    match parse_token(code.strip_prefix(LINK_CODE_PREFIX)?)? {
        Form::Token { id, secret_hash } => Some((id, secret_hash)),
        Form::Jwt(_) | Form::AwsSession(..) | Form::Malformed => None,
    }
}

/// Returns the part of an AWS session token that describes the session.
pub fn encode_aws_session(session: &AwsSession) -> String {
    URL_SAFE_NO_PAD.encode(codec::encode(session))
}

/// Decodes the result of [`encode_aws_session`].
pub fn decode_aws_session(encoded: &str) -> Option<AwsSession> {
    codec::decode(&URL_SAFE_NO_PAD.decode(encoded).ok()?).ok()
}

/// Returns the access key ID for a session token, in the form of AWS's temporary credentials.
pub fn aws_access_key_id(session_token: &str) -> String {
    format!("ASIA{:.16}", hex::encode_upper(sha256(session_token.as_bytes())))
}

/// Returns the name of a login or access token in audit records.
pub(super) fn token_credential(id: TokenId, kind: AccessTokenKind) -> Text {
    let prefix = match kind {
        AccessTokenKind::Login => "login",
        AccessTokenKind::FixedToken => "fixed-token",
        AccessTokenKind::Certificate => "certificate",
        _ => "token",
    };
    Text::sanitize(&format!("{prefix}:{id}"))
}

/// Returns the ID of the row that accepts the client certificate with this SHA-256 for a login role.
pub fn certificate_id(hash: &[u8; 32]) -> TokenId {
    TokenId(hash.first_chunk().copied().unwrap_or_default())
}

impl Holder {
    /// Like [`Bearer::identify`], for the client certificate of a login role that has this SHA-256.
    pub(super) fn of_certificate(
        state: &State,
        hash: &[u8; 32],
        source: Option<SocketAddr>,
        now: Moment,
    ) -> Option<(Self, Option<&'static str>)> {
        let id = certificate_id(hash);
        let row = state.access_token(&id).filter(|row| row.grant.kind() == AccessTokenKind::Certificate)?;
        let holder = Self::of_token(id, &row.grant, hash, now)?;
        let rejection = state.access_token_rejection(row, now).or_else(|| holder.address_rejection(state, source));
        Some((holder, rejection))
    }

    fn of_token(id: TokenId, grant: &TokenGrant, secret_hash: &[u8; 32], now: Moment) -> Option<Self> {
        crypto::constant_time::eq(&grant.secret_hash, secret_hash).then(|| Self {
            principal: grant.principal.clone(),
            authentication: grant.authentication.clone(),
            credential: token_credential(id, grant.kind()),
            expires: grant.expires.time(now),
            token: Some(id),
            origin: (grant.kind() == AccessTokenKind::Login).then_some(TokenOrigin::Login(id)),
        })
    }

    fn address_rejection(&self, state: &State, source: Option<SocketAddr>) -> Option<&'static str> {
        let is_misplaced = matches!(&self.principal, Principal::Workload(id) if id.login_role().is_some())
            && !state.login_role_allows(&self.principal, source.map(|source| source.ip()));
        is_misplaced.then_some("wrong_address")
    }
}

impl BearerCache {
    /// Returns the credential in the `Authorization: Bearer` header (RFC 6750 §2.1). Other schemes are ignored.
    pub(super) fn read(&self, headers: &HeaderMap) -> Option<Arc<Bearer>> {
        let mut presented = headers.get_all(AUTHORIZATION).into_iter().filter_map(|value| {
            let (scheme, rest) = value.as_bytes().split_at_checked("Bearer".len())?;
            scheme.eq_ignore_ascii_case(b"Bearer").then_some(rest)
        });
        let text = presented.next()?.strip_prefix(b" ").and_then(|bytes| str::from_utf8(bytes).ok()).map(str::trim);
        let is_only = presented.next().is_none();
        let text = text.filter(|text| is_only && (1..=BEARER_BYTES_MAX).contains(&text.len())).unwrap_or(MALFORMED);
        // Compare hashes, because a proxy may send the tokens of several clients over one connection.
        let digest = sha256(text.as_bytes());
        let mut last = self.0.lock();
        if let Some((_, bearer)) = last.as_ref().filter(|(last_digest, _)| *last_digest == digest) {
            return Some(Arc::clone(bearer));
        }
        let bearer = Arc::new(Bearer::new(text));
        *last = Some((digest, Arc::clone(&bearer)));
        Some(bearer)
    }
}

impl Bearer {
    /// Wraps a token without verifying it.
    pub fn new(text: &str) -> Self {
        let form = match text.strip_prefix(TOKEN_PREFIX) {
            Some(rest) => parse_token(rest),
            None => UnverifiedJwt::parse(text).map(Form::Jwt),
        };
        let text = Zeroizing::new(text.to_owned());
        Self { text, form: form.unwrap_or(Form::Malformed), verification: Mutex::default() }
    }

    /// Returns the secret text, to forward it to another node.
    pub fn expose(&self) -> &str {
        &self.text
    }

    /// Returns the ID in a login or access token, without verifying it.
    pub const fn token_id(&self) -> Option<TokenId> {
        match &self.form {
            Form::Token { id, .. } => Some(*id),
            Form::Jwt(_) | Form::AwsSession(..) | Form::Malformed => None,
        }
    }

    /// Trusts the session token of AWS credentials. The caller must have verified the request's signature.
    pub(super) fn for_aws_session(token: &str) -> Self {
        let session = token.split_once('.').and_then(|(encoded, _)| decode_aws_session(encoded));
        let form = session.map_or(Form::Malformed, |session| {
            let parent = session.origin.parent().map(|id| format!("/token:{id}")).unwrap_or_default();
            let credential = Text::sanitize(&format!("aws:{}{parent}", aws_access_key_id(token)));
            Form::AwsSession(Box::new(session), credential)
        });
        Self { text: Zeroizing::new(token.to_owned()), form, verification: Mutex::default() }
    }

    /// Returns the session of AWS credentials, which may have expired or been revoked.
    pub fn aws_session(&self) -> Option<&AwsSession> {
        if let Form::AwsSession(session, _) = &self.form { Some(session) } else { None }
    }

    /// Returns the holder of an authentic credential. If the credential has expired, was revoked or does not work from
    /// `source`, also returns that cause, and the caller must reject it.
    pub(super) fn identify(
        &self,
        state: &State,
        source: Option<SocketAddr>,
        front_end: FrontEnd,
        now: Moment,
    ) -> Option<(Holder, Option<&'static str>)> {
        let (holder, rejection) = self.holder(state, front_end, now)?;
        let rejection = rejection.or_else(|| holder.address_rejection(state, source));
        Some((holder, rejection))
    }

    fn holder(&self, state: &State, front_end: FrontEnd, now: Moment) -> Option<(Holder, Option<&'static str>)> {
        match &self.form {
            Form::Token { id, secret_hash } => {
                let is_bearer = |kind| !matches!(kind, AccessTokenKind::SecretId | AccessTokenKind::Certificate);
                let row = state.access_token(id).filter(|row| is_bearer(row.grant.kind()))?;
                let holder = Holder::of_token(*id, &row.grant, secret_hash, now)?;
                let rejection = state.access_token_rejection(row, now);
                // The session of a login link can do only what the console's pages offer.
                let is_outside_console = row.link.is_some() && front_end != FrontEnd::Console;
                Some((holder, rejection.or(is_outside_console.then_some("outside_console"))))
            }
            Form::AwsSession(session, credential) => {
                let holder = Holder {
                    principal: session.principal.clone(),
                    authentication: session.authentication.clone(),
                    credential: credential.clone(),
                    expires: session.expires.time(now),
                    token: session.origin.parent(),
                    origin: None,
                };
                Some((holder, state.aws_session_rejection(session, now)))
            }
            Form::Jwt(jwt) => {
                let holder = self.verify_cached(state, jwt, now.wall)?;
                let rejection = match (&holder.principal, &holder.origin) {
                    _ if now.wall >= holder.expires => Some("expired"),
                    (principal, Some(origin)) => state.origin_rejection(principal, &holder.authentication, origin, now),
                    (Principal::Workload(external), None) => state.svid_rejection(external, None),
                    (_, None) => return None,
                };
                Some((holder, rejection))
            }
            Form::Malformed => None,
        }
    }

    /// Returns whether the credential names a token or an identity provider's key that `state` lacks, but a newer state
    /// may have.
    pub(super) fn is_unknown(&self, state: &State, now: Moment) -> bool {
        match &self.form {
            Form::Token { id, .. } => state.access_token(id).is_none(),
            Form::AwsSession(session, _) => {
                state.index() < session.created.0 && state.aws_session_rejection(session, now).is_some()
            }
            Form::Jwt(jwt) => named_providers(state, jwt).any(|row| {
                row.config.accepts_bearer_jwts
                    && self.verify_cached(state, jwt, now.wall).is_none()
                    && row.config.may_discover_key(jwt.key_id.as_deref())
            }),
            Form::Malformed => false,
        }
    }

    fn verify_cached(&self, state: &State, jwt: &UnverifiedJwt, now: Time) -> Option<Holder> {
        let revisions = || named_providers(state, jwt).map(|row| row.revision);
        let inputs = (state.bundle_sequence(), revisions().count(), revisions().max());
        let unix_seconds = now.as_unix_seconds();
        if let Some(cached) = self.verification.lock().as_ref()
            && cached.inputs == inputs
            && (cached.unix_seconds == unix_seconds || (cached.holder.is_some() && cached.unix_seconds < unix_seconds))
        {
            return cached.holder.clone();
        }
        let verified = self.verify(state, jwt, now);
        // Debug level, because unauthenticated clients can trigger this at any rate.
        let holder = verified.inspect_err(|reason| tracing::debug!(%reason, "rejected a bearer JWT")).ok();
        *self.verification.lock() = Some(Verification { inputs, unix_seconds, holder: holder.clone() });
        holder
    }

    /// Verifies a JWT. An expired one is verified as of its last valid moment, so that the audit log can name its
    /// holder.
    fn verify(&self, state: &State, jwt: &UnverifiedJwt, now: Time) -> Result<Holder, String> {
        let cluster = state.cluster().ok_or("the cluster is not initialized")?;
        let audience = cluster.id.audience();
        let time = now.min(jwt.expires.ok_or("the token has no expiry time")?.before(Millis(1)));
        // A subject in our trust domain is always verified as a JWT-SVID, so that no identity provider can bypass its
        // revocation.
        let subject = jwt.subject.as_deref().and_then(|subject| SpiffeId::parse(subject).ok());
        if let Some(id) = subject.filter(|id| Some(id.trust_domain()) == state.trust_domain()) {
            let mut untainted = state.authorities().filter(|authority| authority.state != AuthorityState::Tainted);
            let signer =
                untainted.find(|authority| Some(JwtKey::from_point(authority.jwt_key.clone()).key_id) == jwt.key_id);
            let Some(signer) = signer else { return self.verify_external(state, &audience, time) };
            let bundle = Bundle::from_authorities(id.trust_domain().clone(), 0, [signer]);
            let svid = ca::jwt::verify(&self.text, &audience, &[&bundle], time).map_err(|error| error.to_string())?;
            let serial = svid.serial().ok_or("the JWT-SVID has no serial number")?;
            let kind = CredentialKind::JwtSvid;
            let agent = svid.agent();
            return Ok(Holder {
                principal: Principal::Workload(svid.spiffe_id),
                authentication: Authentication { kind, agent, ..Authentication::default() },
                credential: Text::sanitize(&format!("jwt-svid:{}", serial.to_hex())),
                expires: svid.expires,
                token: None,
                origin: Some(TokenOrigin::Svid { serial: Some(serial), authority: signer.key }),
            });
        }
        let provider = state.provider_of_token(&self.text).filter(|(_, provider)| provider.accepts_bearer_jwts);
        let (name, provider) = provider.ok_or("no identity provider with this URL and key accepts bearer JWTs")?;
        let user = provider.verify_user(name, &self.text, &[audience.as_str()], time)?;
        Ok(Holder {
            principal: Principal::User(user.user),
            authentication: user.authentication,
            credential: Text::sanitize(&format!("jwt:{:.32}", hex::encode(user.token_hash))),
            expires: user.expires,
            token: None,
            origin: Some(TokenOrigin::Jwt { key_id: user.key_id }),
        })
    }

    /// Verifies a JWT-SVID of an external authority. Its other claims are ignored, so that it cannot name an agent.
    fn verify_external(&self, state: &State, audience: &str, time: Time) -> Result<Holder, String> {
        let bundle = state.external_api_bundle().ok_or("the JWT-SVID is not signed by a trusted authority")?;
        let mut svid = ca::jwt::verify(&self.text, audience, &[&bundle], time).map_err(|error| error.to_string())?;
        svid.check_external(time)?;
        let (signed, _) = self.text.rsplit_once('.').unwrap_or_default();
        Ok(Holder {
            principal: Principal::Workload(svid.spiffe_id),
            authentication: Authentication { kind: CredentialKind::JwtSvid, ..Authentication::default() },
            credential: Text::sanitize(&format!("external-jwt-svid:{:.32}", hex::encode(sha256(signed.as_bytes())))),
            expires: svid.expires,
            token: None,
            origin: None,
        })
    }
}

impl std::fmt::Debug for Bearer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Bearer(redacted)")
    }
}

/// Returns the identity providers whose URL is a JWT's `iss` claim.
fn named_providers<'a>(state: &'a State, jwt: &'a UnverifiedJwt) -> impl Iterator<Item = &'a IdentityProvider> {
    state.providers_with_url(jwt.issuer.as_deref().unwrap_or_default()).map(|(_, row)| row)
}

/// Parses `{id}_{secret}`.
fn parse_token(text: &str) -> Option<Form> {
    let (id, digits) = text.split_once('_')?;
    let mut secret = Zeroizing::new([0_u8; 32]);
    hex::decode_to_slice(digits, secret.as_mut_slice()).ok()?;
    Some(Form::Token { id: TokenId::from_hex(id)?, secret_hash: sha256(secret.as_slice()) })
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn read(values: &[&str]) -> Option<Arc<Bearer>> {
        let headers = values.iter().map(|value| (AUTHORIZATION, HeaderValue::from_str(value).expect("valid header")));
        BearerCache::default().read(&headers.collect())
    }

    #[test]
    fn unusable_header_is_still_a_bearer_credential() {
        let too_long = format!("Bearer {}", "a".repeat(BEARER_BYTES_MAX + 1));
        let cases: [(&[&str], Option<&str>); 7] = [
            (&[], None),
            (&["Basic YTpi"], None),
            (&["bearer  abc"], Some("abc")),
            (&["Bearer"], Some(MALFORMED)),
            (&["Bearer "], Some(MALFORMED)),
            (&["Bearer a", "Bearer b"], Some(MALFORMED)),
            (&[too_long.as_str()], Some(MALFORMED)),
        ];
        for (values, expected) in cases {
            assert_eq!(read(values).as_deref().map(Bearer::expose), expected);
        }
    }

    #[test]
    fn token_round_trips_and_is_redacted() {
        let text = encode_token(TokenId([1; 16]), &Secret::from_bytes([0xab; 32]));
        let bearer = Bearer::new(&text);
        let expected = (TokenId([1; 16]), sha256(&[0xab; 32]));
        assert!(matches!(bearer.form, Form::Token { id, secret_hash } if (id, secret_hash) == expected));
        assert!(!format!("{bearer:?}").contains("abab"));
        assert!(matches!(Bearer::new(&format!("{text}00")).form, Form::Malformed));
    }
}
