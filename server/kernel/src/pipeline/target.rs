//! The resource that a request acts on. It is used for authorization, the audit record and revision checks.

use state::State;
use types::{
    AgentName, AliasName, EntryName, IdentityProviderName, KeyName, NamespaceName, OperatorName, Reason, Refusal,
    ResourceKind,
};

use crate::common::resource_name;
use crate::common::resource_name::KeyOrAlias;

/// The resource that a request acts on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Target {
    /// The cluster as a whole.
    Cluster,
    /// `namespaces/{ns}`.
    Namespace(NamespaceName),
    /// `namespaces/{ns}/keys/{key}`.
    Key(NamespaceName, KeyName),
    /// `namespaces/{ns}/entries/{entry}`.
    Entry(NamespaceName, EntryName),
    /// `agents/{id}`.
    Agent(AgentName),
    /// `operators/{name}`.
    Operator(OperatorName),
    /// `namespaces/{ns}/aliases/{alias}`: the alias itself.
    Alias(NamespaceName, AliasName),
    /// A key addressed by an alias. The key is `None` if the alias does not exist.
    ///
    /// Authorization applies to the key. Refusals mention only the alias, and must not reveal which key it points to or
    /// whether there is one (invariant 10).
    Aliased(NamespaceName, AliasName, Option<KeyName>),
    /// The key that a ciphertext names, or `None` if the namespace has no such key. Refusals must not reveal which.
    Ciphertext(NamespaceName, Option<KeyName>),
    /// `identityProviders/{name}`, with its provisioned users and groups.
    IdentityProvider(IdentityProviderName),
    /// Another resource outside any namespace, such as `groups/sre`. It is authorized as the cluster.
    Named(String),
}

impl Target {
    /// Resolves the full name of a key or alias. This is the only place where aliases are resolved, so the same key is
    /// authorized, used and audited.
    ///
    /// # Errors
    /// Fails if `full_name` is neither a key name nor an alias name.
    pub fn resolve_key(state: &State, full_name: &str) -> Result<Self, Refusal> {
        Ok(match resource_name::key_or_alias(full_name)? {
            KeyOrAlias::Key(ns, key) => Self::Key(ns, key),
            KeyOrAlias::Alias(ns, alias) => {
                let key = state.alias(&ns, &alias).map(|row| row.key.clone());
                Self::Aliased(ns, alias, key)
            }
        })
    }

    /// Returns the namespace and name of the target key.
    ///
    /// # Errors
    /// Returns the same error for a missing alias as for a missing key, and an internal error if the target is not a
    /// key.
    pub fn key(&self) -> Result<(NamespaceName, KeyName), Refusal> {
        match self {
            Self::Key(ns, key) | Self::Aliased(ns, _, Some(key)) | Self::Ciphertext(ns, Some(key)) => {
                Ok((ns.clone(), key.clone()))
            }
            Self::Aliased(_, alias, None) => Err(Refusal::not_found(ResourceKind::Key, alias)),
            _ => Err(Refusal::new(Reason::Internal, "the request's target is not a key")),
        }
    }

    /// Returns the target namespace, or the namespace that contains the target.
    ///
    /// # Errors
    /// Returns an internal error if the target has no namespace.
    pub fn namespace(&self) -> Result<&NamespaceName, Refusal> {
        self.containing_namespace()
            .ok_or_else(|| Refusal::new(Reason::Internal, "the request's target has no namespace"))
    }

    /// Like [`Target::namespace`], for callers that also accept a target outside any namespace.
    pub const fn containing_namespace(&self) -> Option<&NamespaceName> {
        match self {
            Self::Namespace(ns)
            | Self::Key(ns, _)
            | Self::Entry(ns, _)
            | Self::Alias(ns, _)
            | Self::Aliased(ns, ..)
            | Self::Ciphertext(ns, _) => Some(ns),
            Self::Cluster | Self::Agent(_) | Self::Operator(_) | Self::IdentityProvider(_) | Self::Named(_) => None,
        }
    }

    /// Returns the alias by which the key was addressed, if any.
    pub const fn alias(&self) -> Option<&AliasName> {
        match self {
            Self::Aliased(_, alias, Some(_)) => Some(alias),
            _ => None,
        }
    }
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Cluster => f.write_str("cluster"),
            Self::Namespace(ns) | Self::Ciphertext(ns, None) => write!(f, "namespaces/{ns}"),
            Self::Key(ns, key) | Self::Aliased(ns, _, Some(key)) | Self::Ciphertext(ns, Some(key)) => {
                write!(f, "namespaces/{ns}/keys/{key}")
            }
            Self::Entry(ns, entry) => write!(f, "namespaces/{ns}/entries/{entry}"),
            Self::Agent(agent) => write!(f, "agents/{agent}"),
            Self::Operator(operator) => write!(f, "operators/{operator}"),
            Self::IdentityProvider(provider) => write!(f, "identityProviders/{provider}"),
            Self::Named(name) => f.write_str(name),
            Self::Alias(ns, alias) | Self::Aliased(ns, alias, None) => write!(f, "namespaces/{ns}/aliases/{alias}"),
        }
    }
}
