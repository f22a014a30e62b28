//! Identity providers: verifies the JWTs of OpenID Connect providers, CI systems and Kubernetes, and maps their claims
//! to a user (`docs/spec/authentication.md`).

mod claims;
mod conditions;

use std::collections::{BTreeMap, BTreeSet};

use ca::JwtKey;
use ca::attest::{TokenIssuer, is_email_verified};
use ca::bundle::{is_usable_root, read_oidc_keys};
use ca::federation::{Endpoint, EndpointProfile};
use ca::jwt::{HeaderRules, UnverifiedToken, decode, parse_numeric_date};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use types::id::AUDIENCE_PREFIX;
use types::{Authentication, CredentialKind, IdentityProviderName, Millis, Reason, Refusal, Time, UserId};

pub use self::conditions::JwtConditions;

use crate::limits::{
    ID_TOKEN_AGE_MAX, JWT_LEEWAY, LOGIN_TTL_DEFAULT, LOGIN_TTL_MAX, LOGIN_TTL_MIN, PROVIDER_CA_BYTES_MAX,
    PROVIDER_CLOCK_SKEW_MAX, PROVIDER_LIST_ITEMS_MAX, PROVIDER_SETTING_BYTES_MAX, USER_NAME_BYTES_MAX,
};

/// Values of the `amr` claim (RFC 8176) by factor: knowledge, possession and inherence.
const FACTORS: [&[&str]; 3] =
    [&["pwd", "pin", "kba"], &["otp", "hwk", "swk", "sms", "tel", "sc"], &["fpt", "face", "iris", "retina", "vbm"]];

/// The cause of a rejection for a claim that cannot be used.
const UNUSABLE_CLAIM: &str = "unusable_claim";
/// The cause of a rejection for a claim that a login needs and lacks.
const MISSING_CLAIM: &str = "missing_claim";
/// Separates the alternatives of a required claim.
const OR: &str = " || ";
/// The claims about one authentication, which UserInfo cannot supply: its access token may be from another.
const SESSION_CLAIMS: [&str; 5] = ["amr", "acr", "auth_time", "sid", "nonce"];

/// The claims of a token by name. A single value is a set of one.
pub type Claims = BTreeMap<String, BTreeSet<String>>;

/// A provider whose tokens identify users. A claim is named literally or by its path, as in `realm_access/roles`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ProviderConfig {
    /// The exact value of the `iss` claim.
    pub url: String,
    /// The provider's keys as a JWK set in JSON. Empty until discovery has fetched them.
    pub keys: String,
    /// Whether the cluster fetches the keys through OpenID Connect Discovery.
    pub uses_discovery: bool,
    /// The CAs of the provider's HTTPS server, in DER. If empty, the system's CAs are used.
    pub ca_certificates: Vec<Vec<u8>>,
    /// The claim that holds the user's name.
    pub username_claim: String,
    /// The claim that holds the user's groups.
    pub groups_claim: String,
    /// `NAME=VALUE` conditions that a user's token must all meet. A trailing `*` matches any suffix, and ` || `
    /// separates alternatives.
    pub required_claims: Vec<String>,
    /// The values of the `acr` claim that mean multi-factor authentication.
    pub mfa_acr_values: Vec<String>,
    /// How people log in. `None` if they cannot.
    pub login: Option<LoginSettings>,
    /// Whether the provider's JWTs with the cluster's audience are bearer credentials.
    pub accepts_bearer_jwts: bool,
    /// The audiences for which agents accept the provider's JWTs as the end user of a request between services.
    pub mesh_audiences: Vec<String>,
    /// The audience of the provider's security events. `None` if none are accepted.
    pub signals_audience: Option<String>,
    /// Whether user names are converted to lowercase. `SetIdentityProvider` replaces `None` with a default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ignores_username_case: Option<bool>,
    /// Whether an email address counts only if the token says that it is verified. Otherwise it also counts if the
    /// token does not say. `SetIdentityProvider` replaces `None` with a default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requires_verified_email: Option<bool>,
}

/// How people log in at a provider.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoginSettings {
    /// The ID of the public OAuth 2.0 client, which is the audience of ID tokens.
    pub client_id: String,
    /// The scopes to request in addition to `openid`.
    pub scopes: Vec<String>,
    /// The lifetime of a login.
    pub ttl: Millis,
    /// The client secret, for a provider that requires one even from a public client. Anyone can read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub public_secret: Option<String>,
}

/// The user that a verified token identifies.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VerifiedUser {
    /// The user.
    pub user: UserId,
    /// How the user was authenticated.
    pub authentication: Authentication,
    /// All claims. `scope` is split at spaces.
    pub claims: Claims,
    /// When the token expires.
    pub expires: Time,
    /// The ID of the key that signed the token. Empty if that key has none.
    pub key_id: String,
    /// SHA-256 of the token's header and claims. It excludes the signature, which can have several valid forms.
    pub token_hash: [u8; 32],
}

/// Why a token was rejected. It is meant for logs, and must not be sent to the client unless it
/// [is about the token's own claims](Self::is_about_claims).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JwtRejection {
    /// The `cause` in audit records and metrics, such as `wrong_audience`.
    pub cause: &'static str,
    /// A description of the problem.
    pub reason: String,
}

/// What a token says about itself. Use it only to choose the keys that verify the token.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnverifiedJwt {
    /// The `iss` claim.
    pub issuer: Option<String>,
    /// The `sub` claim.
    pub subject: Option<String>,
    /// The `exp` claim.
    pub expires: Option<Time>,
    /// The `kid` header.
    pub key_id: Option<String>,
}

/// Returns the `iss` claim of a token, without verifying anything. The header and signature may be malformed, so that
/// a token with `"alg": "none"` counts as an invalid token of its provider and not as another kind of credential.
#[must_use]
pub fn unverified_issuer(token: &str) -> Option<String> {
    let claims: Map<String, Value> = decode(token.split('.').nth(1)?.trim_end_matches('='))?;
    claims.get("iss")?.as_str().map(str::to_owned)
}

/// Selects the provider of a token among those with its URL, which share no keys. If none of them signed the token,
/// returns the first, which then rejects it.
pub fn select_provider<'a>(
    mut candidates: impl Iterator<Item = (&'a IdentityProviderName, &'a ProviderConfig)>,
    token: &str,
) -> Option<(&'a IdentityProviderName, &'a ProviderConfig)> {
    let first = candidates.next()?;
    let has_signed = |provider: &ProviderConfig| {
        parse_any(token).is_some_and(|token| token.signing_key(&parse_keys(&provider.keys)).is_some())
    };
    Some(candidates.find(|(_, provider)| has_signed(provider)).unwrap_or(first))
}

impl JwtRejection {
    /// Creates a rejection with a specific cause. Converting from text gives the cause `invalid`.
    #[must_use]
    pub fn new(cause: &'static str, reason: &str) -> Self {
        Self { cause, reason: reason.to_owned() }
    }

    /// Returns whether a valid ID token lacks a claim, which the provider's UserInfo endpoint may have.
    #[must_use]
    pub fn is_missing_claim(&self) -> bool {
        self.cause == MISSING_CLAIM
    }

    /// Returns whether the reason only names a missing or unusable claim of an authentic token.
    #[must_use]
    pub fn is_about_claims(&self) -> bool {
        [MISSING_CLAIM, UNUSABLE_CLAIM].contains(&self.cause)
    }
}

impl From<&str> for JwtRejection {
    fn from(reason: &str) -> Self {
        Self::new("invalid", reason)
    }
}

impl From<String> for JwtRejection {
    fn from(reason: String) -> Self {
        Self { cause: "invalid", reason }
    }
}

impl From<JwtRejection> for String {
    fn from(rejection: JwtRejection) -> Self {
        rejection.reason
    }
}

impl UnverifiedJwt {
    /// Parses a user's token, a JWT-SVID or a security event. Returns `None` if it is malformed.
    #[must_use]
    pub fn parse(token: &str) -> Option<Self> {
        let parsed = parse_any(token)?;
        let text = |name: &str| parsed.claims.get(name).and_then(Value::as_str).map(str::to_owned);
        Some(Self {
            issuer: text("iss"),
            subject: text("sub"),
            expires: parse_numeric_date(parsed.claims.get("exp")),
            key_id: parsed.key_id.clone(),
        })
    }
}

impl LoginSettings {
    /// Returns the default settings for a client.
    #[must_use]
    pub fn new(client_id: &str) -> Self {
        Self { client_id: client_id.to_owned(), scopes: Vec::new(), ttl: LOGIN_TTL_DEFAULT, public_secret: None }
    }
}

impl ProviderConfig {
    /// Returns a provider with the given JWK set and the default claim names. Its tokens are not accepted for any
    /// purpose yet.
    #[must_use]
    pub fn new(url: &str, keys: &str) -> Self {
        Self {
            url: url.to_owned(),
            keys: keys.to_owned(),
            uses_discovery: false,
            ca_certificates: Vec::new(),
            username_claim: "sub".to_owned(),
            groups_claim: "groups".to_owned(),
            required_claims: Vec::new(),
            mfa_acr_values: Vec::new(),
            login: None,
            accepts_bearer_jwts: false,
            mesh_audiences: Vec::new(),
            signals_audience: None,
            ignores_username_case: None,
            requires_verified_email: None,
        }
    }

    /// Validates the configuration.
    ///
    /// # Errors
    /// Returns `InvalidArgument` or `LimitExceeded` with a description of the problem.
    pub fn check(&self) -> Result<(), Refusal> {
        check_setting("url", &self.url)?;
        check_setting("username_claim", &self.username_claim)?;
        check_setting("groups_claim", &self.groups_claim)?;
        check_list("required_claims", &self.required_claims)?;
        check_list("mfa_acr_values", &self.mfa_acr_values)?;
        check_list("mesh_audiences", &self.mesh_audiences)?;
        check_list("signals_audience", self.signals_audience.as_slice())?;
        self.check_keys()?;
        self.check_required_claims()?;
        let mut other_audiences = self.mesh_audiences.iter().chain(self.login.iter().map(|login| &login.client_id));
        if other_audiences.any(|audience| audience.starts_with(AUDIENCE_PREFIX)) {
            return invalid("a cluster's audience is reserved for bearer JWTs: use another client ID or mesh audience");
        }
        let Some(login) = &self.login else { return Ok(()) };
        check_setting("client_id", &login.client_id)?;
        check_list("scopes", &login.scopes)?;
        check_list("public_client_secret", login.public_secret.as_slice())?;
        if login.scopes.iter().any(|scope| scope.contains(' ')) {
            return invalid("a scope cannot contain a space: give each scope separately");
        }
        if !(LOGIN_TTL_MIN..=LOGIN_TTL_MAX).contains(&login.ttl) {
            return invalid(format!("`login_ttl` must be between {LOGIN_TTL_MIN} and {LOGIN_TTL_MAX}"));
        }
        Ok(())
    }

    /// Verifies a user's token: its signature, issuer, audience, validity period and required claims. The credential
    /// kind of the result is [`CredentialKind::Jwt`].
    ///
    /// # Errors
    /// Returns the reason for the rejection.
    pub fn verify_user(
        &self,
        name: &IdentityProviderName,
        token: &str,
        audiences: &[&str],
        now: Time,
    ) -> Result<VerifiedUser, JwtRejection> {
        let (token, key_id) = self.verify(token, HeaderRules::Oidc, audiences)?;
        self.identify(name, &token, key_id, now)
    }

    /// Verifies the ID token of a login (OpenID Connect Core §3.1.3.7), which must have been issued recently and to the
    /// login client. The caller must ensure that it is used only once. `user_info` is the response of the provider's
    /// UserInfo endpoint, and is needed only after a rejection that [`JwtRejection::is_missing_claim`].
    ///
    /// # Errors
    /// Fails like [`Self::verify_user`].
    pub fn verify_id_token(
        &self,
        name: &IdentityProviderName,
        token: &str,
        user_info: Option<&Map<String, Value>>,
        now: Time,
    ) -> Result<VerifiedUser, JwtRejection> {
        let client_id = self.login.as_ref().ok_or("the identity provider allows no logins")?.client_id.as_str();
        let (mut token, key_id) = self.verify(token, HeaderRules::IdToken, &[client_id])?;
        if token.claims.get("azp").is_some_and(|party| party.as_str() != Some(client_id)) {
            return Err(JwtRejection::new("wrong_audience", "the token was issued to another client"));
        }
        // Keycloak marks its access tokens with a claim instead of the header.
        if token.claims.get("typ").and_then(Value::as_str) == Some("Bearer") {
            return Err("the token is an access token, not an ID token".into());
        }
        let issued = parse_numeric_date(token.claims.get("iat")).ok_or("the `iat` claim is missing or invalid")?;
        if now >= issued.after(ID_TOKEN_AGE_MAX) || now.after(JWT_LEEWAY) < issued {
            return Err(JwtRejection::new(
                "expired",
                &format!("the token was not issued within the last {ID_TOKEN_AGE_MAX}"),
            ));
        }
        if let Some(user_info) = user_info {
            add_user_info(&mut token.claims, user_info)?;
        }
        if token.check_time(now).is_ok()
            && let Some(claim) = self.missing_claim(&token.claims, user_info.is_some())
        {
            return Err(JwtRejection::new(MISSING_CLAIM, &format!("the `{claim}` claim is missing")));
        }
        let mut verified = self.identify(name, &token, key_id, now)?;
        verified.authentication.kind = CredentialKind::Login;
        Ok(verified)
    }

    /// Verifies the type, signature, issuer and audience of a Security Event Token (RFC 8417), and returns its claims.
    /// Such a token does not expire.
    ///
    /// # Errors
    /// Fails like [`Self::verify_user`].
    pub fn verify_event(&self, token: &str, audience: &str) -> Result<Map<String, Value>, JwtRejection> {
        self.verify(token, HeaderRules::SecurityEvent, &[audience]).map(|(token, _)| token.claims)
    }

    /// Returns the claims and the [`VerifiedUser::token_hash`] of any token that the provider signed, to describe a
    /// rejected one. This does not authenticate anyone.
    #[must_use]
    pub fn signed_claims(&self, token: &str) -> Option<(Claims, [u8; 32])> {
        let token = parse_any(token)?;
        token.signing_key(&parse_keys(&self.keys))?;
        Some((claims::values(&token.claims), token.content_hash()))
    }

    /// Returns whether fetching the keys again could make a token with this `kid` header valid. A token without one
    /// could be signed by any new key.
    #[must_use]
    pub fn may_discover_key(&self, key_id: Option<&str>) -> bool {
        self.uses_discovery && !parse_keys(&self.keys).iter().any(|key| Some(key.key_id.as_str()) == key_id)
    }

    /// Returns the SHA-256 of the signing keys with this ID, which changes if one is withdrawn or replaced.
    #[must_use]
    pub fn key_hash(&self, key_id: &str) -> [u8; 32] {
        let mut hash = crypto::hash::Sha256::new();
        for JwtKey { key, .. } in parse_keys(&self.keys).iter().filter(|key| key.key_id == key_id) {
            use crypto::jws::PublicKey::{Ed25519, P256, P384, P521, Rsa};
            let (P256(bytes) | P384(bytes) | P521(bytes) | Ed25519(bytes) | Rsa { modulus: bytes, .. }) = key;
            hash.update(bytes);
        }
        hash.finish()
    }

    /// Returns whether both configurations map every token to the same user, groups and MFA status.
    #[must_use]
    pub fn identifies_users_like(&self, other: &Self) -> bool {
        self.url == other.url
            && self.username_claim == other.username_claim
            && self.groups_claim == other.groups_claim
            && self.required_claims == other.required_claims
            && self.mfa_acr_values == other.mfa_acr_values
            && self.lowercases_names() == other.lowercases_names()
            && self.requires_verified_email.unwrap_or(false) == other.requires_verified_email.unwrap_or(false)
    }

    /// Returns whether the names of the provider's users are converted to lowercase.
    #[must_use]
    pub fn lowercases_names(&self) -> bool {
        self.ignores_username_case == Some(true)
    }

    /// Returns the form of a user's name that principals have. Returns `None` if the provider ignores case and the name
    /// has a capital outside ASCII, whose lowercase form can be another user's name, as with the Kelvin sign.
    #[must_use]
    pub fn canonical_name(&self, name: &str) -> Option<String> {
        if !self.lowercases_names() {
            return Some(name.to_owned());
        }
        Some(name.to_ascii_lowercase()).filter(|name| name.to_lowercase() == *name)
    }

    /// Returns the claims with an email address that decide who a user is, or whether the user is accepted.
    fn email_claims(&self) -> impl Iterator<Item = &str> {
        let required = self.required_claims.iter().flat_map(|condition| claims_in(condition));
        required.chain([self.username_claim.as_str()]).filter(|name| name.ends_with("email"))
    }

    /// Returns whether a token of one provider could be taken for a token of the other.
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        let share_a_key = || {
            let other = parse_keys(&other.keys);
            parse_keys(&self.keys).iter().any(|own| other.iter().any(|key| key.key == own.key))
        };
        self.url == other.url && ((self.uses_discovery && other.uses_discovery) || share_a_key())
    }

    /// Checks everything that does not depend on the time. Returns the token and the ID of the key that signed it.
    fn verify<'a>(
        &self,
        token: &'a str,
        rules: HeaderRules,
        audiences: &[&str],
    ) -> Result<(UnverifiedToken<'a>, String), JwtRejection> {
        let token = UnverifiedToken::parse(token, rules).map_err(|_| "the token is malformed or of another type")?;
        if token.claims.get("iss").and_then(Value::as_str) != Some(self.url.as_str()) {
            return Err("the token is from another issuer".into());
        }
        if !audiences.iter().any(|audience| token.is_for(audience)) {
            return Err(JwtRejection::new(
                "wrong_audience",
                &format!("the audience must be `{}`", audiences.join("` or `")),
            ));
        }
        let keys = parse_keys(&self.keys);
        let key_id =
            token.signing_key(&keys).ok_or("the token is not signed by a key of its identity provider")?.key_id.clone();
        Ok((token, key_id))
    }

    /// Checks the validity period and the claims of a token with a valid signature, and maps them to a user.
    fn identify(
        &self,
        name: &IdentityProviderName,
        token: &UnverifiedToken<'_>,
        key_id: String,
        now: Time,
    ) -> Result<VerifiedUser, JwtRejection> {
        let expires = token
            .check_time(now)
            .map_err(|_| JwtRejection::new("expired", "the token has expired, is not valid yet or has no `exp`"))?;
        // Not every provider sets the `typ` header of logout tokens and security events.
        if token.claims.contains_key("events") {
            return Err("the token reports an event and is not a credential".into());
        }
        // Only a provider that a development build stored can lack these rules, and neither guess is safe.
        if self.ignores_username_case.is_none() || self.requires_verified_email.is_none() {
            return Err("the identity provider has no rules for user names: an admin must update it".into());
        }
        let unusable = |reason: String| JwtRejection { cause: UNUSABLE_CLAIM, reason };
        let mut claims = claims::values(&token.claims);
        if let Some(condition) = self.required_claims.iter().find(|condition| !is_met(condition, &claims)) {
            return Err(JwtRejection::new("claim_mismatch", &format!("the required claim `{condition}` is not met")));
        }
        let user = self.user(name, &claims).map_err(unusable)?;
        // Policies about traffic can read the name from this claim too.
        claims.insert(self.username_claim.clone(), [user.name().to_owned()].into());
        let is_verified =
            |claim: &str| is_email_verified(&token.claims, claim).unwrap_or(self.requires_verified_email != Some(true));
        if let Some(claim) = self.email_claims().find(|claim| claims.contains_key(*claim) && !is_verified(claim)) {
            return Err(unusable(format!("the `{claim}` claim counts only if the `email_verified` claim is true")));
        }
        let groups = claims::groups(&token.claims, &claims, &self.groups_claim).map_err(unusable)?;
        // A time in the future would be later than every session revocation.
        let authenticated_at = parse_numeric_date(token.claims.get("auth_time").or_else(|| token.claims.get("iat")));
        if authenticated_at.is_some_and(|at| now.after(PROVIDER_CLOCK_SKEW_MAX) < at) {
            return Err("the token's `auth_time` or `iat` is in the future".into());
        }
        let email = single(&claims, "email");
        let is_verified = is_verified("email");
        let subject_ids = [single(&claims, "sub"), email.filter(|_| is_verified)];
        let unverified_email = email.filter(|_| !is_verified);
        let authentication = Authentication {
            kind: CredentialKind::Jwt,
            mfa: self.has_mfa(&claims),
            authenticated_at,
            external_groups: groups.unwrap_or_default(),
            subject_ids: subject_ids.into_iter().flatten().map(str::to_owned).collect(),
            session_id: single(&claims, "sid").map(str::to_owned),
            unverified_email: unverified_email.map(str::to_owned),
            ..Authentication::default()
        };
        Ok(VerifiedUser { user, authentication, claims, expires, key_id, token_hash: token.content_hash() })
    }

    /// Returns a claim without which a login cannot be accepted.
    fn missing_claim(&self, token: &Map<String, Value>, has_user_info: bool) -> Option<&str> {
        let claims = claims::values(token);
        let unmet = self.required_claims.iter().filter(|condition| !is_met(condition, &claims));
        // A provider may return the claims of scopes only at UserInfo (OpenID Connect Core §5.4), so an ID token without
        // groups does not show that the user has none.
        let may_have_groups =
            !has_user_info && self.uses_discovery && self.login.as_ref().is_some_and(|login| !login.scopes.is_empty());
        let needed = [self.username_claim.as_str()].into_iter().chain(unmet.flat_map(|condition| claims_in(condition)));
        let mut needed = needed.chain(may_have_groups.then_some(self.groups_claim.as_str()));
        let lacks_flag = |claim: &str| claims.contains_key(claim) && is_email_verified(token, claim).is_none();
        let needs_flag = self.requires_verified_email == Some(true) && self.email_claims().any(lacks_flag);
        needed.find(|claim| !claims.contains_key(*claim)).or(needs_flag.then_some("email_verified"))
    }

    fn user(&self, provider: &IdentityProviderName, claims: &Claims) -> Result<UserId, String> {
        let claim = &self.username_claim;
        if !claims.contains_key(claim) {
            return Err(format!("the `{claim}` claim is missing"));
        }
        let invalid = || format!("the `{claim}` claim is not a valid name");
        let name = self.canonical_name(single(claims, claim).ok_or_else(invalid)?).ok_or_else(|| {
            format!("the `{claim}` claim has a capital letter outside ASCII, but the provider is set to ignore case")
        })?;
        UserId::new(provider.clone(), &name).ok_or_else(invalid)
    }

    fn has_mfa(&self, claims: &Claims) -> bool {
        let factors = FACTORS.iter().filter(|methods| methods.iter().any(|method| has_value(claims, "amr", method)));
        has_value(claims, "amr", "mfa")
            || factors.count() > 1
            || self.mfa_acr_values.iter().any(|value| has_value(claims, "acr", value))
    }

    fn check_keys(&self) -> Result<(), Refusal> {
        if self.ca_certificates.iter().map(Vec::len).sum::<usize>() > PROVIDER_CA_BYTES_MAX {
            let message =
                format!("an identity provider's CA certificates can be at most {PROVIDER_CA_BYTES_MAX} bytes");
            return Err(Refusal::new(Reason::LimitExceeded, message));
        }
        if !self.ca_certificates.iter().all(|der| is_usable_root(der)) {
            return invalid("`ca_certificates` must be DER-encoded CA certificates");
        }
        if !self.uses_discovery {
            if self.keys.is_empty() || TokenIssuer::count_usable_keys(&self.keys)? == 0 {
                return invalid(
                    "use discovery, or provide a JWK set with a signing key: RSA with at least 2048 bits, P-256, \
                     P-384, P-521 or Ed25519",
                );
            }
            return Ok(());
        }
        let endpoint = Endpoint { url: self.url.clone(), profile: EndpointProfile::Web };
        if endpoint.check().is_err() || self.url.contains('?') {
            return invalid("key discovery requires an https:// issuer URL without a query: provide the keys instead");
        }
        Ok(())
    }

    fn check_required_claims(&self) -> Result<(), Refusal> {
        let mut restricts_users = false;
        for condition in &self.required_claims {
            let mut restricts = true;
            for alternative in condition.split(OR) {
                let parts = alternative.split_once('=').filter(|(name, value)| !name.is_empty() && !value.is_empty());
                let valid = parts.filter(|(_, value)| !value.strip_suffix('*').unwrap_or(value).contains('*'));
                let Some((name, value)) = valid else {
                    return invalid(format!(
                        "invalid required claim `{condition}`: use NAME=VALUE or NAME=PREFIX*, as in \
                         repository_owner=acme, or alternatives as in `hd=a.example || hd=b.example`"
                    ));
                };
                restricts &= !matches!(name, "iss" | "aud") && value != "*";
            }
            restricts_users |= restricts;
        }
        if self.accepts_bearer_jwts && !restricts_users {
            return invalid(
                "bearer JWTs need a required claim other than `iss` and `aud`, such as repository_owner=acme, or \
                 anyone known to the identity provider could authenticate",
            );
        }
        Ok(())
    }
}

/// Returns the IDs of the signing keys that are in the JWK set `keys` but not in `other`.
#[must_use]
pub fn keys_missing_from(keys: &str, other: &str) -> BTreeSet<String> {
    let other = parse_keys(other);
    parse_keys(keys).into_iter().filter(|key| !other.contains(key)).map(|key| key.key_id).collect()
}

fn parse_any(token: &str) -> Option<UnverifiedToken<'_>> {
    UnverifiedToken::parse(token, HeaderRules::Oidc)
        .or_else(|_| UnverifiedToken::parse(token, HeaderRules::SecurityEvent))
        .ok()
}

fn parse_keys(keys: &str) -> Vec<JwtKey> {
    read_oidc_keys(keys).unwrap_or_default()
}

/// Adds the claims of a UserInfo response that an ID token lacks. The response is empty if there is no such endpoint.
fn add_user_info(token: &mut Map<String, Value>, user_info: &Map<String, Value>) -> Result<(), JwtRejection> {
    // The client chooses the access token, which may be another user's (OpenID Connect Core §5.3.2).
    if !user_info.is_empty() && user_info.get("sub").is_none_or(|subject| token.get("sub") != Some(subject)) {
        return Err("the UserInfo response is about another user".into());
    }
    for (name, value) in user_info.iter().filter(|(name, _)| !SESSION_CLAIMS.contains(&name.as_str())) {
        let verified = name.strip_suffix("_verified").and_then(|claim| Some((claim, token.get(claim)?)));
        if verified.is_none_or(|(claim, own)| user_info.get(claim) == Some(own)) {
            token.entry(name).or_insert_with(|| value.clone());
        }
    }
    Ok(())
}

fn is_met(condition: &str, claims: &Claims) -> bool {
    condition.split(OR).filter_map(|alternative| alternative.split_once('=')).any(|(name, pattern)| {
        match pattern.strip_suffix('*') {
            Some("") => claims.contains_key(name),
            Some(prefix) => claims.get(name).is_some_and(|values| values.iter().any(|value| value.starts_with(prefix))),
            None => has_value(claims, name, pattern),
        }
    })
}

/// Returns the names of the claims that a condition reads.
fn claims_in(condition: &str) -> impl Iterator<Item = &str> {
    condition.split(OR).filter_map(|alternative| Some(alternative.split_once('=')?.0))
}

fn has_value(claims: &Claims, name: &str, value: &str) -> bool {
    claims.get(name).is_some_and(|values| values.contains(value))
}

/// Returns the value of a claim, if it has exactly one that is short enough to store.
fn single<'a>(claims: &'a Claims, name: &str) -> Option<&'a str> {
    let value = claims.get(name).filter(|values| values.len() == 1)?.first()?;
    (value.len() <= USER_NAME_BYTES_MAX).then_some(value.as_str())
}

fn check_setting(field: &str, value: &str) -> Result<(), Refusal> {
    if (1..=PROVIDER_SETTING_BYTES_MAX).contains(&value.len()) && !value.chars().any(char::is_control) {
        return Ok(());
    }
    invalid(format!("a value of `{field}` must have 1 to {PROVIDER_SETTING_BYTES_MAX} bytes and no control characters"))
}

fn check_list(field: &str, values: &[String]) -> Result<(), Refusal> {
    if values.len() > PROVIDER_LIST_ITEMS_MAX {
        let message = format!("`{field}` can have at most {PROVIDER_LIST_ITEMS_MAX} items");
        return Err(Refusal::new(Reason::LimitExceeded, message));
    }
    values.iter().try_for_each(|value| check_setting(field, value))
}

fn invalid(message: impl Into<String>) -> Result<(), Refusal> {
    Err(Refusal::invalid(message))
}

#[cfg(test)]
mod tests;
