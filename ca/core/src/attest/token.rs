//! Attestation with OpenID Connect tokens, such as Kubernetes projected service account tokens and the identity tokens
//! of CI systems and cloud providers.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use types::{Refusal, Time};

use super::{AgentCandidate, Attributes, Evidence, EvidenceVerifier, check_size};
use crate::bundle::jwks;
use crate::federation::{Endpoint, EndpointProfile};
use crate::jwt::{HeaderRules, UnverifiedToken};

/// Maximum nesting depth of claims. Deeper claims are ignored.
const DEPTH_MAX: usize = 8;

/// An OpenID Connect issuer. Its keys are either configured or fetched by the cluster through discovery.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TokenIssuer {
    /// The exact value of the `iss` claim.
    pub issuer: String,
    /// The required audience. It should not be used for any other purpose.
    pub audience: String,
    /// The issuer's keys as a JWK set in JSON. Empty until discovery has fetched them.
    pub keys: String,
    /// Whether the cluster periodically fetches the keys through OpenID Connect Discovery.
    pub uses_discovery: bool,
}

impl TokenIssuer {
    /// Returns the URL of the issuer's discovery document (OpenID Connect Discovery §4).
    #[must_use]
    pub fn configuration_url(&self) -> String {
        format!("{}/.well-known/openid-configuration", self.issuer.trim_end_matches('/'))
    }

    /// Returns the `jwks_uri` from a discovery document.
    ///
    /// # Errors
    /// Returns an error if the document is malformed or belongs to another issuer.
    pub fn keys_url(&self, configuration: &str) -> Result<String, String> {
        #[derive(Deserialize)]
        struct Configuration {
            issuer: String,
            jwks_uri: String,
        }
        let document: Configuration = serde_json::from_str(configuration.trim_start_matches('\u{feff}'))
            .map_err(|error| format!("cannot parse the discovery document: {error}"))?;
        if document.issuer != self.issuer {
            return Err("the discovery document belongs to another issuer".to_owned());
        }
        Ok(document.jwks_uri)
    }

    /// Returns the number of keys that can verify tokens, which is zero if the issuer has withdrawn them all.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if `keys` is not a JWK set, or `LimitExceeded` if it is too large.
    pub fn count_usable_keys(keys: &str) -> Result<usize, Refusal> {
        check_size("an issuer's JWK set", keys.len())?;
        let parsed = jwks::read_oidc_keys(keys);
        let invalid = |error| Refusal::invalid(format!("invalid JWK set: {error}"));
        parsed.map(|keys| keys.len()).map_err(invalid)
    }
}

impl EvidenceVerifier for TokenIssuer {
    fn verify(&self, evidence: &Evidence<'_>, _candidate: &AgentCandidate, now: Time) -> Result<Attributes, String> {
        let Evidence::Token(token) = evidence else { return Err("this attestor requires a token".to_owned()) };
        if self.keys.is_empty() {
            return Err("the issuer's keys have not been fetched yet".to_owned());
        }
        let keys = jwks::read_oidc_keys(&self.keys).map_err(|error| error.to_string())?;
        let unverified = UnverifiedToken::parse(token, HeaderRules::Oidc).map_err(|why| why.to_string())?;
        let (claims, _) = unverified.verify(&keys, &self.audience, now).map_err(|why| why.to_string())?;
        if claims.get("iss").and_then(Value::as_str) != Some(&self.issuer) {
            return Err("the token is from another issuer".to_owned());
        }
        let mut attributes = claim_values(&claims);
        attributes.retain(|name, _| !name.ends_with("email") || is_email_verified(&claims, name) != Some(false));
        Ok(attributes)
    }

    fn check(&self) -> Result<(), Refusal> {
        let invalid = |message: String| Err(Refusal::invalid(message));
        if self.issuer.is_empty() || self.audience.is_empty() {
            return invalid(
                "an issuer and an audience are required, so that tokens for other services are rejected".to_owned(),
            );
        }
        let endpoint = Endpoint { url: self.configuration_url(), profile: EndpointProfile::Web };
        if self.uses_discovery && endpoint.check().is_err() {
            return invalid("key discovery requires an https:// issuer URL; provide the keys instead".to_owned());
        }
        if self.uses_discovery && self.keys.is_empty() || Self::count_usable_keys(&self.keys)? > 0 {
            return Ok(());
        }
        invalid(
            "the JWK set has no usable signing key: RSA with at least 2048 bits, P-256, P-384, P-521 or Ed25519"
                .to_owned(),
        )
    }
}

/// Returns whether the issuer has verified the address in the claim `name`, or `None` if the token does not say. Only
/// `true` counts, also as a string, which Amazon Cognito sends.
#[must_use]
pub fn is_email_verified(token: &Map<String, Value>, name: &str) -> Option<bool> {
    let own = format!("{name}_verified");
    let mut flags = [own.as_str(), "email_verified"].into_iter().filter_map(|name| find_claim(token, name));
    flags.find(|flag| !flag.is_null()).map(|flag| flag.as_bool() == Some(true) || flag.as_str() == Some("true"))
}

/// Returns the claim with this literal name or else this path, which is null if it is absent. Returns `None` if the
/// path leads through something that is not an object.
#[must_use]
pub fn find_claim<'a>(token: &'a Map<String, Value>, name: &str) -> Option<&'a Value> {
    static ABSENT: Value = Value::Null;
    if let Some(value) = token.get(name) {
        return Some(value);
    }
    let mut segments = name.split('/').map(|segment| segment.replace("~1", "/").replace("~0", "~"));
    let outermost = token.get(&segments.next()?).unwrap_or(&ABSENT);
    segments.try_fold(outermost, |value, segment| match value {
        Value::Object(inner) => Some(inner.get(&segment).unwrap_or(&ABSENT)),
        Value::Null => Some(value),
        _ => None,
    })
}

/// Returns the values of each claim as text, including nested claims.
#[must_use]
pub fn claim_values(claims: &Map<String, Value>) -> Attributes {
    let mut attributes = Attributes::new();
    flatten_claims(&mut attributes, "", claims, DEPTH_MAX);
    attributes
}

/// Flattens claims into `attributes`. Nested claims get names like `kubernetes.io/node/name`. Within a claim name, `/`
/// is escaped as `~1` and `~` as `~0` (RFC 6901).
fn flatten_claims(attributes: &mut Attributes, prefix: &str, claims: &Map<String, Value>, depth: usize) {
    for (name, value) in claims {
        let name = format!("{prefix}{}", name.replace('~', "~0").replace('/', "~1"));
        match value {
            Value::Object(inner) if depth > 0 => flatten_claims(attributes, &format!("{name}/"), inner, depth - 1),
            Value::Array(items) => drop(attributes.insert(name, items.iter().filter_map(scalar_to_string).collect())),
            scalar => drop(attributes.insert(name, scalar_to_string(scalar).into_iter().collect())),
        }
    }
}

fn scalar_to_string(value: &Value) -> Option<String> {
    match value {
        Value::String(string) => Some(string.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    }
}
