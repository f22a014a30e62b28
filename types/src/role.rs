//! Roles and role bindings, which are stored in the state and evaluated by `policy::authorize`.

use serde::{Deserialize, Serialize};

use crate::{NamespaceName, Principal};

/// A named set of permissions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Role {
    /// Full administrative access. It can only be bound at cluster scope.
    Admin,
    /// Create, rotate, enable, disable and describe keys, but not use them.
    KeyAdmin,
    /// Perform all key operations: encrypt, decrypt, generate data keys, re-encrypt, sign, verify, and compute and
    /// verify MACs.
    KeyUser,
    /// Only encrypt, generate data keys and generate random bytes. Intended for producers that never decrypt.
    KeyEncrypter,
    /// Manage the namespace's workload registration entries.
    EntryAdmin,
    /// Read the audit log and the cluster's status, without changing anything.
    Auditor,
    /// Only sign and compute MACs.
    KeySigner,
    /// Verify signatures and MACs, and read public keys.
    KeyVerifier,
    /// Deliver the namespace's SVIDs to workloads. Only agents can have this role.
    Deliverer,
}

/// The scope in which a role applies.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Scope {
    /// The whole cluster.
    Cluster,
    /// One namespace and all its resources.
    Namespace(NamespaceName),
}

/// Grants a role to a principal in a scope. There are no deny rules: anything not granted is denied.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Binding {
    /// The grantee, which is always an operator, workload or agent.
    pub principal: Principal,
    /// The granted role.
    pub role: Role,
    /// The scope in which the role applies.
    pub scope: Scope,
}

impl Role {
    /// Every role, in display order.
    pub const ALL: [Self; 9] = [
        Self::Admin,
        Self::KeyAdmin,
        Self::KeyUser,
        Self::KeyEncrypter,
        Self::EntryAdmin,
        Self::Auditor,
        Self::KeySigner,
        Self::KeyVerifier,
        Self::Deliverer,
    ];

    /// Returns the role's user-facing name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Admin => "admin",
            Self::KeyAdmin => "key-admin",
            Self::KeyUser => "key-user",
            Self::KeyEncrypter => "key-encrypter",
            Self::EntryAdmin => "entry-admin",
            Self::Auditor => "auditor",
            Self::KeySigner => "key-signer",
            Self::KeyVerifier => "key-verifier",
            Self::Deliverer => "deliverer",
        }
    }

    /// Parses a role's user-facing name.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.as_str() == text)
    }
}

impl std::fmt::Display for Role {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

impl std::fmt::Display for Scope {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Cluster => f.write_str("cluster"),
            Self::Namespace(ns) => write!(f, "namespaces/{ns}"),
        }
    }
}
