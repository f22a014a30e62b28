//! Roles and role bindings. The state stores the bindings, and a built-in policy says what each role allows.

use serde::{Deserialize, Serialize};

use crate::{KeyName, Labels, NamespaceName, Principal, named_enum};

named_enum! {
    /// A named set of permissions.
    #[derive(Serialize, Deserialize)]
    pub enum Role {
        /// Administer the cluster and, unless approval rules are on, use its keys. It can only be bound at cluster
        /// scope.
        Admin = "admin",
        /// Create, rotate, enable, disable and describe keys, but not use them.
        KeyAdmin = "key-admin",
        /// Perform all key operations: encrypt, decrypt, generate data keys, re-encrypt, sign, verify, and compute and
        /// verify MACs.
        KeyUser = "key-user",
        /// Only encrypt, generate data keys and generate random bytes. Intended for producers that never decrypt.
        KeyEncrypter = "key-encrypter",
        /// Manage the namespace's workload registration entries.
        EntryAdmin = "entry-admin",
        /// Read the audit log and the cluster's status, without changing anything.
        Auditor = "auditor",
        /// Only sign and compute MACs.
        KeySigner = "key-signer",
        /// Verify signatures and MACs, and read public keys.
        KeyVerifier = "key-verifier",
        /// Deliver the namespace's SVIDs to workloads. Only agents can have this role.
        Deliverer = "deliverer",
        /// Only decrypt.
        KeyDecrypter = "key-decrypter",
        /// Manage policies and role bindings.
        PolicyAdmin = "policy-admin",
        /// Only mask values.
        Masker = "masker",
        /// Mask, remask and unmask values.
        Unmasker = "unmasker",
        /// See only the partial view of masked values.
        PartialUnmasker = "partial-unmasker",
        /// Encrypt and decrypt with the keys of data subjects.
        SubjectUser = "subject-user",
        /// Create and erase data subjects, without reading their data.
        SubjectAdmin = "subject-admin",
        /// Request certificates under the namespace's profiles, and read its profiles and certificates.
        CertificateRequester = "certificate-requester",
        /// Also revoke certificates, and manage ACME keys and accounts.
        CertificateAdmin = "certificate-admin",
        /// Read and change what manifests describe. It is intended for CI jobs, and can only be bound at cluster scope.
        Deployer = "deployer",
        /// Create, read, use and destroy its own KMIP objects.
        KmipClient = "kmip-client",
        /// Read settings and status, but not the audit log or other records of what callers did.
        Viewer = "viewer",
    }
}

/// The scope in which a role applies.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Scope {
    /// The whole cluster.
    Cluster,
    /// One namespace and all its resources.
    Namespace(NamespaceName),
    /// One key.
    Key(NamespaceName, KeyName),
    /// The keys and registration entries of a namespace that have all of these labels. There is at least one.
    Labels(NamespaceName, Labels),
}

/// Grants a role to a principal in a scope.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Binding {
    /// The grantee, which is an operator, user, workload, agent or group.
    pub principal: Principal,
    /// The granted role.
    pub role: Role,
    /// The scope in which the role applies.
    pub scope: Scope,
}

impl Scope {
    /// Parses the `Display` form: `cluster`, `namespaces/{ns}`, `namespaces/{ns}/keys/{key}` or
    /// `namespaces/{ns}/labels/{key}={value},…`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let namespace = |name| NamespaceName::parse(name).ok();
        Some(match *text.splitn(4, '/').collect::<Vec<_>>() {
            ["cluster"] => Self::Cluster,
            ["namespaces", ns] => Self::Namespace(namespace(ns)?),
            ["namespaces", ns, "keys", key] => Self::Key(namespace(ns)?, KeyName::parse(key).ok()?),
            ["namespaces", ns, "labels", selector] => {
                let pairs: Vec<_> = selector.split(',').map(|pair| pair.split_once('=')).collect::<Option<_>>()?;
                let labels = Labels::new(pairs.iter().copied()).ok().filter(|labels| labels.len() == pairs.len())?;
                Self::Labels(namespace(ns)?, labels)
            }
            _ => return None,
        })
    }

    /// Returns the namespace that contains the scope, or `None` for the cluster.
    #[must_use]
    pub const fn namespace(&self) -> Option<&NamespaceName> {
        match self {
            Self::Cluster => None,
            Self::Namespace(ns) | Self::Key(ns, _) | Self::Labels(ns, _) => Some(ns),
        }
    }
}

impl std::fmt::Display for Scope {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Cluster => f.write_str("cluster"),
            Self::Namespace(ns) => write!(f, "namespaces/{ns}"),
            Self::Key(ns, key) => write!(f, "namespaces/{ns}/keys/{key}"),
            Self::Labels(ns, labels) => {
                let pairs: Vec<String> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
                write!(f, "namespaces/{ns}/labels/{}", pairs.join(","))
            }
        }
    }
}
