//! Who created the things that give access.

use ca::Serial;
use serde::{Deserialize, Serialize};
use types::{
    AcmeAccountId, AcmeKeyId, AgentName, AttestorName, Binding, CertificateProfileName, EntryName, GroupName,
    IdentityProviderName, LoginRoleName, Member, NamespaceName, NodeId, OperatorName, PolicyName, Scope, TokenId,
    TrustDomain,
};

use super::AccessTokenKind;

/// Something that gives access, and can outlast its creator's own credential.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum AccessItem {
    /// An operator's key.
    Operator(OperatorName),
    /// A node.
    Node(NodeId),
    /// An identity provider.
    #[serde(rename = "Issuer")]
    IdentityProvider(IdentityProviderName),
    /// A SCIM token. Logins and other access tokens end with the credential that obtained them.
    ScimToken(TokenId),
    /// An unused join token.
    JoinToken(TokenId),
    /// A member that a group lists.
    GroupMember(GroupName, Member),
    /// A role binding.
    Binding(Box<Binding>),
    /// A policy of the cluster or of a namespace.
    Policy(Scope, PolicyName),
    /// An attestor.
    Attestor(AttestorName),
    /// An agent's key.
    Agent(AgentName),
    /// A federated trust domain.
    Federation(TrustDomain),
    /// A registration entry.
    Entry(NamespaceName, EntryName),
    /// A certificate profile.
    CertificateProfile(NamespaceName, CertificateProfileName),
    /// An ACME key.
    AcmeKey(NamespaceName, AcmeKeyId),
    /// An ACME account.
    AcmeAccount(NamespaceName, AcmeAccountId),
    /// A certificate in the inventory.
    Certificate(Serial),
    /// The settings of a namespace that decide which names and processes it can claim.
    Namespace(NamespaceName),
    /// A login role.
    LoginRole(LoginRoleName),
    /// A secret ID, fixed token or client certificate of a login role.
    LoginSecret(TokenId),
    /// The external authorities.
    ExternalAuthorities,
}

/// The creator of an [`AccessItem`], and the operators that are responsible for it. The lists are sorted, and only grow.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Creators {
    /// The name of the principal that created it, which may be cut short.
    pub creator: String,
    /// The operators that created or changed it, or that created the join token or ACME key with which it registered.
    pub direct: Vec<OperatorName>,
    /// The other operators that were then responsible for the credential or a role of a principal that did.
    pub indirect: Vec<OperatorName>,
}

impl AccessItem {
    /// Returns the item that a row of the table of access tokens is, unless it ends with another credential.
    pub(crate) const fn of_token(id: TokenId, kind: AccessTokenKind) -> Option<Self> {
        match kind {
            AccessTokenKind::Scim => Some(Self::ScimToken(id)),
            AccessTokenKind::SecretId | AccessTokenKind::FixedToken | AccessTokenKind::Certificate => {
                Some(Self::LoginSecret(id))
            }
            AccessTokenKind::Login | AccessTokenKind::Created | AccessTokenKind::RoleLogin => None,
        }
    }

    /// Returns the name that the API uses for this kind of item.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Operator(_) => "operator",
            Self::Node(_) => "node",
            Self::IdentityProvider(_) => "identity-provider",
            Self::ScimToken(_) => "scim-token",
            Self::JoinToken(_) => "join-token",
            Self::GroupMember(..) => "group-member",
            Self::Binding(_) => "role",
            Self::Policy(..) => "policy",
            Self::Attestor(_) => "attestor",
            Self::Agent(_) => "agent",
            Self::Federation(_) => "federation",
            Self::Entry(..) => "entry",
            Self::CertificateProfile(..) => "certificate-profile",
            Self::AcmeKey(..) => "acme-key",
            Self::AcmeAccount(..) => "acme-account",
            Self::Certificate(_) => "certificate",
            Self::Namespace(_) => "namespace",
            Self::LoginRole(_) => "login-role",
            Self::LoginSecret(_) => "login-secret",
            Self::ExternalAuthorities => "external-authorities",
        }
    }

    /// Whether it is a secret that its creator received, and that works without the creator's credential.
    #[must_use]
    pub const fn is_secret(&self) -> bool {
        matches!(self, Self::ScimToken(_) | Self::AcmeKey(..) | Self::LoginSecret(_))
    }
}

impl std::fmt::Display for AccessItem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Operator(name) => write!(f, "operators/{name}"),
            Self::Node(id) => write!(f, "nodes/{}", id.0),
            Self::IdentityProvider(name) => write!(f, "identityProviders/{name}"),
            Self::LoginRole(name) => write!(f, "loginRoles/{name}"),
            Self::ScimToken(id) | Self::LoginSecret(id) => write!(f, "accessTokens/{id}"),
            Self::JoinToken(id) => write!(f, "tokens/{id}"),
            Self::GroupMember(group, member) => write!(f, "{member} in groups/{group}"),
            Self::Binding(binding) => write!(f, "{} for {} in {}", binding.role, binding.principal, binding.scope),
            Self::Policy(Scope::Cluster, name) => write!(f, "policies/{name}"),
            Self::Policy(scope, name) => write!(f, "{scope}/policies/{name}"),
            Self::Attestor(name) => write!(f, "attestors/{name}"),
            Self::Agent(name) => write!(f, "agents/{name}"),
            Self::Federation(name) => write!(f, "trust-domains/{name}"),
            Self::Entry(namespace, name) => write!(f, "namespaces/{namespace}/entries/{name}"),
            Self::CertificateProfile(namespace, name) => write!(f, "namespaces/{namespace}/certificateProfiles/{name}"),
            Self::AcmeKey(namespace, id) => write!(f, "namespaces/{namespace}/acmeKeys/{id}"),
            Self::AcmeAccount(namespace, id) => write!(f, "namespaces/{namespace}/acmeAccounts/{id}"),
            Self::Certificate(serial) => f.write_str(&serial.to_hex()),
            Self::Namespace(name) => write!(f, "namespaces/{name}"),
            Self::ExternalAuthorities => f.write_str("externalAuthorities"),
        }
    }
}
