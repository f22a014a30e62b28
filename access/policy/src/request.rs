//! The input to a decision: who wants to do what to which resource, and in which context.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use types::{
    Action, AliasName, CredentialKind, EntryName, GroupName, KeyName, Labels, Millis, NamespaceName, PathPrefixes,
    PostureReport, Principal, RiskLevel, Role, SpiffeId, Time, UserId,
};

/// A request to authorize.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Request {
    /// The authenticated caller, or the peer of a service.
    pub principal: Principal,
    /// The groups that the principal is a member of.
    pub groups: BTreeSet<GroupName>,
    /// The roles that the principal holds on this resource. [`crate::roles_on`] derives them from its bindings.
    pub roles: BTreeSet<Role>,
    /// The requested action. A batch or stream is decided as the corresponding single call.
    pub action: Action,
    /// The target of the action.
    pub resource: Resource,
    /// The circumstances of the request.
    pub context: Context,
}

/// The target of an action.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Resource {
    /// The cluster, or something in it that has no namespace, such as an operator, an agent or a group.
    Cluster,
    /// A namespace, or one of its collections.
    Namespace(NamespaceName),
    /// A key. A key that is being created has the requested labels and settings, and a missing key has none.
    Key {
        /// The key's namespace.
        namespace: NamespaceName,
        /// The key's name.
        name: KeyName,
        /// The key's labels.
        labels: Labels,
        /// The algorithm, as the CLI spells it. Empty for a missing key.
        algorithm: String,
    },
    /// An alias itself. Using a key through an alias is an action on the key.
    Alias(NamespaceName, AliasName),
    /// A registration entry. An entry that is being created has the requested labels, and a missing entry has none.
    Entry {
        /// The entry's namespace.
        namespace: NamespaceName,
        /// The entry's name.
        name: EntryName,
        /// The entry's labels.
        labels: Labels,
    },
    /// A workload that receives traffic, and the namespace that owns it, if that is known.
    Service(SpiffeId, Option<NamespaceName>),
}

/// The circumstances of a request. The default describes an enrolled key at the Unix epoch.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Context {
    /// The current time.
    pub now: Time,
    /// The address of the caller or peer.
    pub source_ip: Option<IpAddr>,
    /// The kind of credential that authenticated the principal, or that created its access token.
    pub credential: CredentialKind,
    /// Whether the principal presented a created access token.
    pub is_token: bool,
    /// Whether the user's identity provider reported multi-factor authentication.
    pub mfa: bool,
    /// When the user authenticated at its identity provider. Policies see the age.
    pub authenticated_at: Option<Time>,
    /// The principal's risk level.
    pub risk: RiskLevel,
    /// Whether the user's device is compliant, if its identity provider has reported that.
    pub device_compliant: Option<bool>,
    /// The posture of the principal's host. Policies do not see a report older than
    /// [`crate::limits::POSTURE_AGE_MAX`].
    pub posture: Option<PostureReport>,
    /// The encryption context of an encryption or decryption.
    pub encryption_context: BTreeMap<String, String>,
    /// The fingerprint of the key that the response's plaintext is encrypted to: the SHA-256 of its DER
    /// SubjectPublicKeyInfo, in lowercase hex.
    pub recipient: Option<String>,
    /// The settings that the resource would have after the request.
    pub settings: Settings,
    /// The HTTP request that a service received.
    pub http: Option<HttpRequest>,
    /// The port on which a service received the traffic.
    pub port: Option<u16>,
    /// The end user on whose behalf the peer calls a service.
    pub user: Option<EndUser>,
    /// The request to a mount of the Vault-compatible API that this call serves.
    pub vault: Option<VaultRequest>,
}

/// A request as Vault's policies see it.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct VaultRequest {
    /// One of [`Self::OPERATIONS`].
    pub operation: &'static str,
    /// The path below `/v1/`, with Vault's namespace and without slashes at its ends.
    pub path: Arc<str>,
}

impl VaultRequest {
    /// The capabilities of Vault's policies that a request can need.
    pub const OPERATIONS: [&str; 5] = ["create", "read", "update", "delete", "list"];

    /// Parses `OPERATION:PATH`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (name, path) = text.split_once(':')?;
        Some(Self { operation: Self::OPERATIONS.into_iter().find(|known| *known == name)?, path: path.into() })
    }

    /// Returns `OPERATION:PATH`.
    #[must_use]
    pub fn to_text(&self) -> String {
        format!("{}:{}", self.operation, self.path)
    }
}

/// The settings that a request would leave on a key or entry, or give to a credential. Defaults are filled in, so a
/// caller cannot avoid a policy by omitting a field.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Settings {
    /// The labels of a key or entry that is created or updated.
    pub labels: Option<Labels>,
    /// A key's rotation period. `None` if it does not rotate on a schedule.
    pub rotation_period: Option<Millis>,
    /// Whether a key can be exported.
    pub exportable: bool,
    /// The lifetime of an entry's X.509-SVIDs, or of a certificate, access token or role binding. `None` for a role
    /// binding that does not expire.
    pub ttl: Option<Millis>,
    /// The role that is granted or revoked.
    pub role: Option<Role>,
    /// The name of the certificate profile under which a certificate is requested.
    pub profile: Option<String>,
    /// The DNS names, wildcards, IP addresses and templates of a certificate or an entry, in canonical form.
    pub names: BTreeSet<String>,
}

/// An HTTP request between services.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct HttpRequest {
    /// The method, such as `GET`.
    pub method: String,
    /// The normalized path, without the query.
    pub path: String,
}

/// The end user of a request between services, from a verified JWT.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct EndUser {
    /// The user.
    pub id: UserId,
    /// The groups that the user is a member of.
    pub groups: BTreeSet<GroupName>,
    /// The token's claims. A single value is a set of one, and `scope` is split at spaces.
    pub claims: BTreeMap<String, BTreeSet<String>>,
    /// Whether the identity provider reported multi-factor authentication.
    pub mfa: bool,
    /// The user's risk level.
    pub risk: RiskLevel,
    /// Whether the user's device is compliant, if its identity provider has reported that.
    pub device_compliant: Option<bool>,
}

impl Resource {
    /// Returns the namespace that is or contains the resource.
    #[must_use]
    pub fn namespace(&self) -> Option<NamespaceName> {
        match self {
            Self::Cluster => None,
            Self::Namespace(namespace)
            | Self::Key { namespace, .. }
            | Self::Alias(namespace, _)
            | Self::Entry { namespace, .. } => Some(namespace.clone()),
            Self::Service(_, namespace) => namespace.clone(),
        }
    }

    /// Looks up the namespace of a service. Other resources are unchanged.
    #[must_use]
    pub fn with_owner(self, prefixes: &PathPrefixes) -> Self {
        match self {
            Self::Service(id, _) => {
                let owner = prefixes.owner(&id);
                Self::Service(id, owner)
            }
            other => other,
        }
    }
}
