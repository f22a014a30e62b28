//! What authentication establishes about a caller in addition to its principal.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{AgentName, Time};

/// The kind of credential with which a principal proved its identity.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CredentialKind {
    /// An enrolled key.
    #[default]
    Key,
    /// An X.509-SVID.
    X509Svid,
    /// A JWT-SVID.
    JwtSvid,
    /// A JWT of an identity provider.
    Jwt,
    /// An OpenID Connect login.
    Login,
    /// A login or fixed token of a login role.
    LoginRole,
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

impl CredentialKind {
    /// Every kind.
    pub const ALL: [Self; 6] = [Self::Key, Self::X509Svid, Self::JwtSvid, Self::Jwt, Self::Login, Self::LoginRole];

    /// Returns the name that policies see in `context.credential`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::X509Svid => "x509-svid",
            Self::JwtSvid => "jwt-svid",
            Self::Jwt => "jwt",
            Self::Login => "login",
            Self::LoginRole => "login-role",
        }
    }

    /// Parses the result of [`Self::as_str`].
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.as_str() == text)
    }
}
