//! Login roles, with which programs log in without an agent.

use access::provider::JwtConditions;
use ca::pki::IpRange;
use serde::{Deserialize, Serialize};
use types::{IdentityProviderName, LoginRoleName, Millis, NamespaceName, Revision, Time};

/// A change to a login role.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LoginRoleCommand {
    /// Creates or replaces a login role, and revokes its logins if the new settings might have refused one.
    Set {
        /// Role name.
        name: LoginRoleName,
        /// The complete settings.
        settings: Box<LoginRoleSettings>,
    },
    /// Deletes a login role with its secret IDs, fixed tokens and logins.
    Delete {
        /// Role name.
        name: LoginRoleName,
    },
}

/// A login role. Its callers are the workload `/ns/{namespace}/login/{name}`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoginRole {
    /// The settings.
    pub settings: LoginRoleSettings,
    /// When the role was last set.
    pub updated: Time,
    /// The entry that last set the role.
    pub revision: Revision,
}

/// Who can log in with a role, and for how long.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoginRoleSettings {
    /// The namespace of the role's workload. It never changes.
    pub namespace: NamespaceName,
    /// How programs log in. `None` if the role has only fixed tokens.
    pub method: Option<LoginMethod>,
    /// The lifetime of a login, and of each renewal.
    pub token_ttl: Millis,
    /// The lifetime beyond which a login cannot be renewed. `None` if logins are periodic.
    pub token_max_ttl: Option<Millis>,
    /// The client addresses from which the role's credentials work. If empty, all.
    pub allowed_ip_ranges: Vec<IpRange>,
}

/// How a login selects a role, and what it must present.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoginMethod {
    /// The path of the auth method in the Vault-compatible API, without `auth/`.
    pub auth_path: String,
    /// What a login calls the role: its AppRole role ID, or with JWTs a name in lowercase.
    pub role: String,
    /// The JWTs that log in. `None` for AppRole.
    pub jwt: Option<LoginJwts>,
}

/// The JWTs that a login role accepts.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoginJwts {
    /// Their identity provider.
    #[serde(rename = "issuer")]
    pub provider: IdentityProviderName,
    /// What they must show.
    pub conditions: JwtConditions,
    /// Whether a login that names no role uses this one.
    pub is_default: bool,
}

impl LoginRoleSettings {
    /// Returns the JWTs that the role accepts, if any.
    #[must_use]
    pub fn jwt(&self) -> Option<&LoginJwts> {
        self.method.as_ref()?.jwt.as_ref()
    }

    /// Returns whether programs log in with a role ID and a secret ID.
    #[must_use]
    pub fn is_approle(&self) -> bool {
        self.method.is_some() && self.jwt().is_none()
    }

    /// Returns each auth path and role with which a login selects this role.
    pub(crate) fn selectors(&self) -> Vec<(String, String)> {
        let Some(method) = &self.method else { return Vec::new() };
        let default = self.jwt().is_some_and(|jwt| jwt.is_default).then(String::new);
        default.into_iter().chain([method.role.clone()]).map(|role| (method.auth_path.clone(), role)).collect()
    }
}
