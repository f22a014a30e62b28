//! Attestation with Kubernetes service account tokens that the API server verifies (TokenReview). Unlike a signature
//! check, a review also rejects the token of a pod that has been deleted.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use types::{Refusal, Time};

use super::{AgentCandidate, Attributes, Evidence, EvidenceVerifier, claim_values};
use crate::jwt::{HeaderRules, UnverifiedToken};
use crate::limits::AUDIENCE_BYTES_MAX;

/// The service account tokens of the Kubernetes cluster that the nodes are configured for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KubernetesTokens {
    /// The required audience. It should not be used for any other purpose.
    pub audience: String,
}

impl KubernetesTokens {
    /// Returns the `authentication.k8s.io/v1` TokenReview that asks about `token`, in JSON.
    #[must_use]
    pub fn review_request(&self, token: &str) -> Vec<u8> {
        let spec = json!({"token": token, "audiences": [self.audience]});
        json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": spec}).to_string().into_bytes()
    }

    /// Checks the API server's response to [`Self::review_request`].
    ///
    /// # Errors
    /// Returns the reason for the log, unless the response confirms that `token` is a valid service account token for
    /// the audience.
    pub fn check_review(&self, token: &str, response: &[u8]) -> Result<(), String> {
        // The response repeats the token, so the parser's error, which can quote its input, is not reported.
        let Review { status } = serde_json::from_slice(response).map_err(|_| "the TokenReview cannot be parsed")?;
        if !status.authenticated {
            return Err(format!("the Kubernetes API server rejected the token: {}", status.error));
        }
        // An authenticator that does not support audiences returns none, or the API server's own.
        if !status.audiences.contains(&self.audience) {
            return Err("the Kubernetes API server did not confirm the token's audience".to_owned());
        }
        // The API server may also accept JWTs of other issuers, whose `kubernetes.io` claims mean nothing.
        let token = UnverifiedToken::parse(token, HeaderRules::Oidc).map_err(|why| why.to_string())?;
        if service_account(&token.claims) != Some(status.user.username.as_str()) {
            return Err("the Kubernetes API server authenticated the token as another user than its subject".to_owned());
        }
        Ok(())
    }
}

impl EvidenceVerifier for KubernetesTokens {
    fn verify(&self, evidence: &Evidence<'_>, _candidate: &AgentCandidate, now: Time) -> Result<Attributes, String> {
        let Evidence::ReviewedToken(token) = evidence else {
            return Err("this attestor requires a Kubernetes service account token".to_owned());
        };
        let token = UnverifiedToken::parse(token, HeaderRules::Oidc).map_err(|why| why.to_string())?;
        if !token.is_for(&self.audience) {
            return Err("the token is for another audience".to_owned());
        }
        token.check_time(now).map_err(|why| why.to_string())?;
        service_account(&token.claims).ok_or("the token's subject is not a service account")?;
        Ok(claim_values(&token.claims))
    }

    fn check(&self) -> Result<(), Refusal> {
        if (1..=AUDIENCE_BYTES_MAX).contains(&self.audience.len()) {
            return Ok(());
        }
        let message = format!(
            "an audience of at most {AUDIENCE_BYTES_MAX} bytes is required, so that tokens for other services are rejected"
        );
        Err(Refusal::invalid(message))
    }
}

#[derive(Deserialize)]
struct Review {
    status: ReviewStatus,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ReviewStatus {
    authenticated: bool,
    audiences: Vec<String>,
    user: User,
    error: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct User {
    username: String,
}

/// Returns the subject if it is a service account.
fn service_account(claims: &Map<String, Value>) -> Option<&str> {
    claims.get("sub")?.as_str().filter(|subject| subject.starts_with("system:serviceaccount:"))
}
