//! What authentication establishes about a caller in addition to its principal.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{AgentName, Time, named_enum};

named_enum! {
    /// The kind of credential with which a principal proved its identity. Policies see its name in
    /// `context.credential`.
    #[derive(Default, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum CredentialKind {
        /// An enrolled key.
        #[default]
        Key = "key",
        /// An X.509-SVID.
        X509Svid = "x509-svid",
        /// A JWT-SVID.
        JwtSvid = "jwt-svid",
        /// A JWT of an identity provider.
        Jwt = "jwt",
        /// An OpenID Connect login.
        Login = "login",
        /// A login or fixed token of a login role.
        LoginRole = "login-role",
    }
}

/// How a caller was authenticated. The default describes an enrolled key.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Authentication {
    /// The kind of credential. An access token has the kind of the credential that created it.
    pub kind: CredentialKind,
    /// Whether the caller presented an access token that was created from that credential.
    pub is_token: bool,
    /// Whether the identity provider reported multi-factor authentication.
    pub mfa: bool,
    /// When the user last authenticated at the identity provider: the `auth_time` claim, or else `iat`.
    pub authenticated_at: Option<Time>,
    /// The user's groups at the identity provider, from its groups claim.
    pub external_groups: BTreeSet<String>,
    /// The `sub` and the verified `email` claim, by which security events refer to the user.
    pub subject_ids: Vec<String>,
    /// The user's session at the identity provider: the `sid` claim.
    pub session_id: Option<String>,
    /// The agent that delivered the workload's SVID. Its host's posture applies to the workload.
    pub agent: Option<AgentName>,
    /// The `email` claim if the identity provider has not verified it. Security events about it can only restrict the
    /// user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unverified_email: Option<String>,
}

impl Authentication {
    /// Returns the authentication of every token of a login role.
    #[must_use]
    pub fn login_role() -> Self {
        Self { kind: CredentialKind::LoginRole, is_token: true, ..Self::default() }
    }
}
