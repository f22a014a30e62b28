//! Tokens of OpenID Connect issuers: projected service-account tokens of Kubernetes, the identity tokens of CI systems and clouds.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use types::{Reason, Refusal, Time};

use super::{Applicant, Attest, Evidence, Facts, check_size};
use crate::federation::{Endpoint, EndpointProfile};
use crate::jwks;
use crate::jwt::{Rules, Unverified};

/// How deep claims may lie in one another; nobody asks for deeper ones.
const DEPTH_MAX: usize = 8;

/// An issuer. Its keys are given, or the cluster asks it for them: then they are here once it has answered.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TokenIssuer {
    /// The claim `iss`, exactly.
    pub issuer: String,
    /// For whom the token must be: a name that is used for nothing else.
    pub audience: String,
    /// Its keys: a JWK set, JSON. Empty until they are known.
    pub keys: String,
    /// Whether the cluster asks it for them (OpenID Connect Discovery), and again from time to time.
    pub discovered: bool,
}

impl TokenIssuer {
    /// Where it says where its keys are (OpenID Connect Discovery §4).
    #[must_use]
    pub fn configuration_url(&self) -> String {
        format!("{}/.well-known/openid-configuration", self.issuer.trim_end_matches('/'))
    }

    /// Where its keys are, by that document.
    ///
    /// # Errors
    /// When it is none, or another issuer's.
    pub fn keys_url(&self, configuration: &str) -> Result<String, String> {
        #[derive(Deserialize)]
        struct Configuration {
            issuer: String,
            jwks_uri: String,
        }
        let found: Configuration = serde_json::from_str(configuration.trim_start_matches('\u{feff}'))
            .map_err(|error| format!("its configuration cannot be read: {error}"))?;
        if found.issuer != self.issuer {
            return Err("its configuration is that of another issuer".to_owned());
        }
        Ok(found.jwks_uri)
    }

    /// Returns the number of keys that can verify tokens, which is zero if the issuer has withdrawn them all.
    ///
    /// # Errors
    /// `InvalidArgument` or `LimitExceeded` for what is no JWK set.
    pub fn read_keys(keys: &str) -> Result<usize, Refusal> {
        check_size("the keys of an issuer", keys.len())?;
        let read = jwks::read_signers(keys);
        let invalid = |fault| Refusal::new(Reason::InvalidArgument, format!("the keys are no JWK set: {fault}"));
        read.map(|keys| keys.len()).map_err(invalid)
    }
}

impl Attest for TokenIssuer {
    fn facts(&self, evidence: &Evidence<'_>, _applicant: &Applicant, now: Time) -> Result<Facts, String> {
        let Evidence::Token(token) = evidence else { return Err("it wants a token".to_owned()) };
        if self.keys.is_empty() {
            return Err("the issuer has not said yet what its keys are".to_owned());
        }
        let keys = jwks::read_signers(&self.keys).map_err(|fault| fault.to_string())?;
        let unverified = Unverified::read(token, Rules::Oidc).map_err(|why| why.to_string())?;
        let (claims, _) = unverified.verify(&keys, &self.audience, now).map_err(|why| why.to_string())?;
        if claims.get("iss").and_then(Value::as_str) != Some(&self.issuer) {
            return Err("another issuer has signed the token".to_owned());
        }
        let mut facts = Facts::new();
        gather(&mut facts, "", &claims, DEPTH_MAX);
        Ok(facts)
    }

    fn check(&self) -> Result<(), Refusal> {
        let invalid = |message: String| Err(Refusal::new(Reason::InvalidArgument, message));
        if self.issuer.is_empty() || self.audience.is_empty() {
            return invalid("name the issuer and an audience: tokens for others must not open this door".to_owned());
        }
        let endpoint = Endpoint { url: self.configuration_url(), profile: EndpointProfile::Web };
        if self.discovered && endpoint.check().is_err() {
            return invalid(
                "the issuer is not an https:// address that could be asked for its keys: give them".to_owned(),
            );
        }
        if self.discovered && self.keys.is_empty() || Self::read_keys(&self.keys)? > 0 {
            return Ok(());
        }
        invalid(
            "the JWK set has no usable signing key: RSA with at least 2048 bits, P-256, P-384, P-521 or Ed25519"
                .to_owned(),
        )
    }
}

/// Claims by name, inner ones as `kubernetes.io/node/name`. In a name of a claim `~1` stands for `/` and `~0` for `~` (RFC 6901).
fn gather(facts: &mut Facts, within: &str, claims: &Map<String, Value>, depth: usize) {
    for (name, value) in claims {
        let name = format!("{within}{}", name.replace('~', "~0").replace('/', "~1"));
        match value {
            Value::Object(inner) if depth > 0 => gather(facts, &format!("{name}/"), inner, depth - 1),
            Value::Array(all) => drop(facts.insert(name, all.iter().filter_map(text).collect())),
            one => drop(facts.insert(name, text(one).into_iter().collect())),
        }
    }
}

fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    }
}
