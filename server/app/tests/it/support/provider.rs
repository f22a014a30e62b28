//! A fake OpenID Connect provider that signs tokens in the test.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use crypto::sign::P256Signer;
use proto::access::v1 as access;
use serde_json::{Value, json};

use super::now;

/// The client ID in [`TestProvider::config`].
pub(crate) const CLIENT_ID: &str = "chancery-cli";

/// A provider with one signing key.
pub(crate) struct TestProvider {
    key: P256Signer,
    key_id: String,
    url: String,
}

impl TestProvider {
    pub(crate) fn new(url: &str, key_id: &str) -> Self {
        Self { key: P256Signer::generate(), key_id: key_id.to_owned(), url: url.to_owned() }
    }

    pub(crate) fn jwks(&self) -> String {
        let point = self.key.public_point();
        let [x, y] = [&point[1..33], &point[33..]].map(|half| URL_SAFE_NO_PAD.encode(half));
        json!({"keys": [{"kty": "EC", "use": "sig", "crv": "P-256", "kid": self.key_id, "x": x, "y": y}]}).to_string()
    }

    /// Returns a configuration that allows logins, and bearer JWTs with the claims of [`Self::claims`].
    pub(crate) fn config(&self, name: &str) -> access::IdentityProvider {
        access::IdentityProvider {
            name: format!("identityProviders/{name}"),
            url: self.url.clone(),
            jwks: self.jwks(),
            client_id: CLIENT_ID.to_owned(),
            accept_bearer_jwts: true,
            required_claims: vec!["org=acme".to_owned()],
            ..Default::default()
        }
    }

    /// Returns the claims of a new, valid token.
    pub(crate) fn claims(&self, subject: &str, audience: &str) -> Value {
        let issued = now().as_unix_seconds();
        let id = uuid::Uuid::now_v7().to_string();
        json!({
            "iss": self.url, "sub": subject, "aud": audience, "iat": issued, "exp": issued + 600, "jti": id, "org": "acme",
        })
    }

    /// Signs `claims` with the given `typ` header.
    pub(crate) fn sign(&self, typ: &str, claims: &Value) -> String {
        let header = json!({"alg": "ES256", "kid": self.key_id, "typ": typ});
        let [header, claims] = [&header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
        let signed = format!("{header}.{claims}");
        format!("{signed}.{}", URL_SAFE_NO_PAD.encode(crypto::jws::sign_es256(&self.key, signed.as_bytes())))
    }

    /// Returns a new, valid token.
    pub(crate) fn token(&self, subject: &str, audience: &str) -> String {
        self.sign("JWT", &self.claims(subject, audience))
    }
}
