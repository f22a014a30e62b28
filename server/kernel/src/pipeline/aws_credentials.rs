//! Temporary credentials for the AWS KMS API (`docs/spec/authentication.md` §8).
//!
//! The session token is not secret, and describes the caller. The secret access key is derived from that description
//! and from the cluster key. The token ends with a hash of the secret, which shows that the cluster issued it.

use std::sync::Arc;

use audit::Tenant;
use crypto::hash::sha256;
use state::{AwsSession, State};
use types::{Principal, Refusal};
use zeroize::Zeroizing;

use super::authn::Credentials;
use super::bearer::{Bearer, encode_aws_session};
use crate::node::Node;
use crate::node::unsealed::UnsealedNode;

/// Credentials that this cluster issued. They may have expired or been revoked.
pub struct AwsCredentials {
    /// Describes the caller.
    pub session_token: String,
    /// Signs requests.
    pub secret_access_key: Zeroizing<String>,
}

impl AwsCredentials {
    /// Returns the credentials for a session.
    ///
    /// # Errors
    /// Fails if the cluster key cannot be unwrapped.
    pub fn issue(unsealed: &UnsealedNode, state: &State, session: &AwsSession) -> Result<Self, Refusal> {
        Self::derive(unsealed, state, &encode_aws_session(session))
    }

    /// Returns the credentials that have this session token, or `None` if the cluster did not issue it.
    ///
    /// # Errors
    /// Fails like [`Self::issue`].
    pub fn find(unsealed: &UnsealedNode, session_token: &str) -> Result<Option<Self>, Refusal> {
        let (encoded, _) = session_token.split_once('.').unwrap_or_default();
        let expected = Self::derive(unsealed, &unsealed.state(), encoded)?;
        Ok(crypto::constant_time::eq(expected.session_token.as_bytes(), session_token.as_bytes()).then_some(expected))
    }

    /// Like [`Credentials::recognize`], for a request whose signature cannot be verified yet.
    pub fn recognize(&self, node: &Node, connection: &Credentials) -> Option<(Principal, Tenant)> {
        let bearer = Some(Arc::new(Bearer::for_aws_session(&self.session_token)));
        Credentials { bearer, ..connection.clone() }.recognize(node)
    }

    /// Returns the credential for the pipeline. `is_signed_with` must verify the request's signature with the secret
    /// access key, because nothing else proves that the client has it.
    pub fn into_bearer(self, is_signed_with: impl FnOnce(&str) -> bool) -> Option<Bearer> {
        is_signed_with(&self.secret_access_key).then(|| Bearer::for_aws_session(&self.session_token))
    }

    fn derive(unsealed: &UnsealedNode, state: &State, encoded: &str) -> Result<Self, Refusal> {
        let secret = unsealed.keyring.aws_secret(state, encoded)?;
        Ok(Self {
            session_token: format!("{encoded}.{:.32}", hex::encode(sha256(secret.expose()))),
            secret_access_key: Zeroizing::new(hex::encode(secret.expose())),
        })
    }
}
