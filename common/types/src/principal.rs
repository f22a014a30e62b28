//! The identity of a caller. `authn` determines it from the connection, and every log entry and audit record includes
//! it.

use serde::{Deserialize, Serialize};

use crate::{
    AcmeAccountId, AgentName, GroupName, IdentityProviderName, NamespaceName, NodeId, OperatorName, SpiffeId, UserId,
};

/// An authenticated caller.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Principal {
    /// A person or automation with an enrolled key, `operators/{name}`.
    Operator(OperatorName),
    /// A workload agent with an enrolled key, `agents/{id}`.
    Agent(AgentName),
    /// A cluster node acting on its own initiative, for example to rotate keys, advance authorities or report audit
    /// heads.
    Node(NodeId),
    /// A workload that presented an SVID. It is never an operator, agent or node (invariant 13).
    Workload(SpiffeId),
    /// A caller on the first node's local admin socket before the cluster exists. It may only call `init`.
    LocalAdmin,
    /// The bearer of a one-time join token, which may only redeem it.
    JoinToken,
    /// A caller whose credential was rejected. It may do nothing, and exists so that rejected calls can be counted.
    Unauthenticated,
    /// A local caller that has proven access to the node's seal: enough Shamir shares, the passphrase, or the machine
    /// with the HSM. It may enroll an operator when no admin is left.
    Seal,
    /// A person or job that an identity provider authenticated, `users/{provider}/{name}`.
    User(UserId),
    /// A group, `groups/{name}`. It can hold roles, but is never a caller.
    Group(GroupName),
    /// An identity provider that sends SCIM requests or security events about its own users,
    /// `identityProviders/{name}`.
    #[serde(rename = "Issuer")]
    IdentityProvider(IdentityProviderName),
    /// An ACME client that signed its request with an account's key, `namespaces/{ns}/acmeAccounts/{id}`.
    AcmeAccount(NamespaceName, AcmeAccountId),
    /// An ACME client that signed its request with the key of one of a namespace's certificates,
    /// `namespaces/{ns}/certificateHolder`. It may only revoke that certificate.
    CertificateHolder(NamespaceName),
}

impl Principal {
    /// Parses the `Display` form, which audit records and searches use.
    ///
    /// Returns `None` if the text is not a valid principal.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let principal = match text.split_once('/') {
            Some(("operators", name)) => Self::Operator(OperatorName::parse(name).ok()?),
            Some(("agents", name)) => Self::Agent(AgentName::parse(name).ok()?),
            Some(("nodes", number)) => Self::Node(NodeId(number.parse().ok()?)),
            Some(("users", user)) => Self::User(UserId::parse(user)?),
            Some(("groups", name)) => Self::Group(GroupName::parse(name).ok()?),
            Some(("identityProviders", name)) => Self::IdentityProvider(IdentityProviderName::parse(name).ok()?),
            Some(("namespaces", rest)) => {
                let (namespace, child) = rest.split_once('/')?;
                let namespace = NamespaceName::parse(namespace).ok()?;
                match child.strip_prefix("acmeAccounts/") {
                    Some(id) => Self::AcmeAccount(namespace, AcmeAccountId::from_hex(id)?),
                    None => Self::CertificateHolder(namespace),
                }
            }
            Some(_) => Self::Workload(SpiffeId::parse(text).ok()?),
            None if text == "local-admin" => Self::LocalAdmin,
            None if text == "join-token" => Self::JoinToken,
            None if text == "unauthenticated" => Self::Unauthenticated,
            None if text == "seal" => Self::Seal,
            None => return None,
        };
        // Accept only the canonical form, not `nodes/01` or `SPIFFE://…`.
        (principal.to_string() == text).then_some(principal)
    }

    /// Returns the principal with a user's name in ASCII lowercase, the form in which signals and responses match it.
    #[must_use]
    pub fn lowercase(&self) -> Self {
        let Self::User(user) = self else { return self.clone() };
        UserId::new(user.provider().clone(), &user.name().to_ascii_lowercase()).map_or_else(|| self.clone(), Self::User)
    }
}

impl std::fmt::Display for Principal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Operator(name) => write!(f, "operators/{name}"),
            Self::Agent(name) => write!(f, "agents/{name}"),
            Self::Node(id) => write!(f, "nodes/{}", id.0),
            Self::Workload(id) => write!(f, "{id}"),
            Self::LocalAdmin => f.write_str("local-admin"),
            Self::JoinToken => f.write_str("join-token"),
            Self::Unauthenticated => f.write_str("unauthenticated"),
            Self::Seal => f.write_str("seal"),
            Self::User(user) => write!(f, "users/{user}"),
            Self::Group(name) => write!(f, "groups/{name}"),
            Self::IdentityProvider(name) => write!(f, "identityProviders/{name}"),
            Self::AcmeAccount(namespace, id) => write!(f, "namespaces/{namespace}/acmeAccounts/{id}"),
            Self::CertificateHolder(namespace) => write!(f, "namespaces/{namespace}/certificateHolder"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_principals_parse() {
        let known =
            ["operators/root", "agents/dev", "nodes/3", "spiffe://td/ns/a/b", "users/ci/repo:a/b", "groups/sre"];
        for text in known.into_iter().chain(["local-admin", "join-token", "unauthenticated", "seal"]) {
            assert_eq!(Principal::parse(text).map(|p| p.to_string()).as_deref(), Some(text));
        }
        for text in
            [format!("namespaces/a/acmeAccounts/{}", "0".repeat(32)), "namespaces/a/certificateHolder".to_owned()]
        {
            assert_eq!(Principal::parse(&text).map(|p| p.to_string()), Some(text));
        }
        assert_eq!(Principal::parse("namespaces/a/keys/b"), None);
        for text in ["", "root", "operators/", "operators/A", "nodes/03", "nodes/-1", "SPIFFE://td/a", "users/x"] {
            assert_eq!(Principal::parse(text), None, "{text}");
        }
    }
}
