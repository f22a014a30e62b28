//! Types that commands carry: nodes, registration entries, authorities and seals, as stored in the log.

use std::collections::{BTreeMap, BTreeSet};

use ca::Parent;
use serde::{Deserialize, Serialize};
use types::{
    AgentName, AttestorName, EntryName, Labels, Millis, NamespaceName, NodeId, Revision, SpkiHash, Time, TrustDomain,
};

use crate::SealKind;

/// A change to how clients with a CA file verify the API.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ApiTlsChange {
    /// Stores the cluster's first API root. The leader proposes it.
    Initialize(crate::rows::ApiRoot),
    /// Stores the next root, replacing any that was prepared earlier.
    Prepare(crate::rows::ApiRoot),
    /// Makes the prepared root with this id the active one, and deletes the previous root.
    Activate(types::SpkiHash),
    /// Replaces the extra DNS names and IP addresses.
    SetNames(Vec<String>),
}

/// A node's addresses and identity.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeInfo {
    /// SHA-256 of the node's public key.
    pub spki: SpkiHash,
    /// host:port of its peer port.
    pub peer_address: String,
    /// host:port of its API.
    pub api_address: String,
    /// The types of its approved seals: the one it was admitted with, and those added with `AddSeal`.
    pub seals: BTreeSet<SealKind>,
}

/// A change that a node records about itself.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum NodeChange {
    /// The node was restarted with other advertised addresses.
    Addresses {
        /// host:port of its peer port.
        peer: String,
        /// host:port of its API.
        api: String,
    },
    /// An admin added or dropped a seal; these are the node's seal types now.
    Seals(BTreeSet<SealKind>),
}

/// The contents of a registration entry. The `ca` crate validates them against the namespace.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EntryBody {
    /// Path of the SPIFFE ID, under `/ns/{ns}/`.
    pub path: String,
    /// The agent or agents that deliver the SVIDs.
    pub parent: Parent,
    /// Selectors in text form. A workload must match all of them.
    pub selectors: Vec<String>,
    /// Lifetime of each SVID.
    pub svid_ttl: Millis,
    /// DNS names in the SVID.
    pub dns_names: Vec<String>,
    /// Helps a workload choose among its SVIDs. May be empty.
    pub hint: String,
    /// When the entry expires.
    pub expires: Option<Time>,
    /// Labels for display and filtering.
    pub labels: Labels,
    /// Federated trust domains whose bundles the workload receives.
    pub federates_with: BTreeSet<TrustDomain>,
}

/// An atomic batch of changes to registration entries. Each entry may appear only once.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EntryBatch {
    /// Namespace of all entries in the batch.
    pub namespace: NamespaceName,
    /// Entries to delete. Deletions are applied first, to free quota.
    pub deletes: Vec<EntryName>,
    /// Entries to update, with their new contents.
    pub updates: Vec<(EntryName, EntryBody)>,
    /// Entries to create.
    pub creates: Vec<(EntryName, EntryBody)>,
}

impl EntryBatch {
    /// Returns the names of the deleted, updated and created entries, in that order.
    #[must_use]
    pub fn names(&self) -> [Vec<&EntryName>; 3] {
        [self.deletes.iter().collect(), entry_names(&self.updates), entry_names(&self.creates)]
    }

    /// Summarizes the batch with each entry's SPIFFE ID path and parent agent, for example `-old
    /// ~web=/ns/default/web@edge +api=/ns/default/api@-`.
    #[must_use]
    pub fn summary(&self) -> String {
        let with_prefix = |prefix: char| {
            move |(name, body): &(EntryName, EntryBody)| match &body.parent {
                Parent::Agent(agent) => format!("{prefix}{name}={}@{agent}", body.path),
                Parent::AnyAgent => format!("{prefix}{name}={}@-", body.path),
            }
        };
        let deleted = self.deletes.iter().map(|name| format!("-{name}"));
        let rest = self.updates.iter().map(with_prefix('~')).chain(self.creates.iter().map(with_prefix('+')));
        deleted.chain(rest).collect::<Vec<_>>().join(" ")
    }

    /// Whether the batch may revoke access, which is true if it deletes or updates an entry.
    #[must_use]
    pub const fn requires_fence(&self) -> bool {
        !self.deletes.is_empty() || !self.updates.is_empty()
    }

    /// Whether the batch creates or updates an entry, and so may grow the state.
    #[must_use]
    pub const fn grows_state(&self) -> bool {
        !self.updates.is_empty() || !self.creates.is_empty()
    }
}

fn entry_names(entries: &[(EntryName, EntryBody)]) -> Vec<&EntryName> {
    entries.iter().map(|(name, _)| name).collect()
}

/// What a join token admits.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum JoinKind {
    /// A new node.
    Node,
    /// The agent with this name.
    Agent(AgentName),
    /// A node that replaces the given node, which is removed once the new one is a voter.
    Replacement(NodeId),
}

/// A step in an authority's lifecycle.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum AuthorityStep {
    /// Start signing.
    Activate,
    /// Stop signing, but stay in the bundle.
    Drain,
    /// Leave the bundle.
    Retire,
}

/// A node's report of its audit log and clock.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeReport {
    /// The reporting node.
    pub node: NodeId,
    /// The node's clock when it proposed the report.
    pub clock: Time,
    /// Number of leaves in the node's audit log, all fsynced.
    pub audit_size: u64,
    /// RFC 6962 root hash of those leaves.
    pub audit_root: [u8; 32],
    /// The node's API address, which may change across restarts.
    pub api_address: String,
    /// Newest state machine version that the node's build supports.
    pub max_version: u32,
    /// Whether the node serves a bundle endpoint, which other trust domains may poll.
    pub serves_bundle: bool,
}

/// A transfer of the root key to a restarted node, as observed by the leader that sends it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyTransfer {
    /// The receiving node.
    pub node: NodeId,
    /// The leader that sends the key.
    pub leader: NodeId,
    /// Address that the request came from.
    pub address: String,
    /// Whether that is the node's registered address, and a sealed node with this ID responds there.
    pub address_verified: bool,
}

/// A node's seal that was unlocked as proof for an admin recovery.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SealProof {
    /// The node that owns the seal.
    pub node: NodeId,
    /// Slot number of the seal on that node.
    pub slot: u32,
    /// Type of the seal.
    pub kind: SealKind,
    /// Describes the seal type and the numbers of the shares used. Contains no secrets.
    pub description: String,
}

/// A change to an attestor, or an admission through one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AttestorChange {
    /// Creates or replaces an attestor.
    Set {
        /// Attestor name.
        name: AttestorName,
        /// The attestor's configuration.
        attestor: Box<ca::Attestor>,
    },
    /// Deletes an attestor, so that no more agents can join through it.
    Delete {
        /// Attestor name.
        name: AttestorName,
    },
    /// Admits an agent that passed attestation.
    Admit {
        /// Attestor name.
        name: AttestorName,
        /// The attestor's revision at the time of attestation.
        revision: Revision,
        /// Name of the admitted agent.
        agent: AgentName,
        /// Values of the attestor's template variables.
        values: BTreeMap<String, String>,
        /// SHA-256 of the agent's public key.
        spki: SpkiHash,
        /// When the enrollment expires.
        expires: Time,
    },
    /// Stores newly fetched keys of the attestor's token issuer.
    UpdateKeys {
        /// Attestor name.
        name: AttestorName,
        /// The attestor's revision when the fetch started.
        revision: Revision,
        /// A JWK set, JSON.
        keys: String,
    },
    /// Records that fetching the issuer's keys failed, or works again.
    SetFetchError {
        /// The attestor.
        name: AttestorName,
        /// Its revision when the fetch started.
        revision: Revision,
        /// Why the fetch failed, or `None` if it succeeded.
        error: Option<String>,
    },
}

impl AttestorChange {
    /// Returns the name of the affected attestor.
    #[must_use]
    pub const fn name(&self) -> &AttestorName {
        match self {
            Self::Set { name, .. }
            | Self::Delete { name }
            | Self::Admit { name, .. }
            | Self::SetFetchError { name, .. }
            | Self::UpdateKeys { name, .. } => name,
        }
    }
}

/// A change to which SVIDs are trusted.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TrustChange {
    /// Quarantines, releases or revokes SVIDs of this trust domain.
    Revocation(RevocationChange),
    /// Changes a federated trust domain.
    Federation(FederationChange),
}

impl TrustChange {
    /// Returns the affected namespace, or `None` for a federation change.
    #[must_use]
    pub const fn namespace(&self) -> Option<&NamespaceName> {
        match self {
            Self::Revocation(change) => Some(&change.namespace),
            Self::Federation(_) => None,
        }
    }

    /// Whether nodes must refuse an SVID that they accepted before. A release never requires that, and neither does a
    /// federation change, because nodes do not serve workloads of other trust domains.
    #[must_use]
    pub const fn requires_fence(&self) -> bool {
        matches!(
            self,
            Self::Revocation(RevocationChange { action: RevocationAction::Quarantine | RevocationAction::Revoke, .. })
        )
    }
}

/// A change to the quarantined and revoked SVIDs of a namespace.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RevocationChange {
    /// Namespace of the workloads.
    pub namespace: NamespaceName,
    /// The affected SVIDs.
    pub target: ca::RevocationTarget,
    /// The action to take.
    pub action: RevocationAction,
    /// Human-readable reason. May be empty.
    pub reason: String,
}

/// An action on a set of SVIDs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RevocationAction {
    /// Reject all of the SVIDs and issue no new ones until they are released.
    Quarantine,
    /// Resume issuance. SVIDs issued before the release stay revoked.
    ReleaseQuarantine,
    /// Revoke the SVIDs issued so far.
    Revoke,
}

/// A change to a federated trust domain.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FederationChange {
    /// Creates or updates the federation relationship.
    Set {
        /// The foreign trust domain.
        trust_domain: TrustDomain,
        /// Endpoint to fetch the bundle from, or `None` if the bundle is set manually.
        endpoint: Option<ca::Endpoint>,
        /// A SPIFFE bundle document, or `None` to keep the stored one.
        document: Option<String>,
    },
    /// Deletes the relationship, so that the trust domain's workloads are no longer trusted.
    Delete {
        /// The foreign trust domain.
        trust_domain: TrustDomain,
    },
    /// Stores a newer bundle fetched from the endpoint.
    UpdateBundle {
        /// The foreign trust domain.
        trust_domain: TrustDomain,
        /// The relationship's revision when the fetch started.
        revision: Revision,
        /// The fetched SPIFFE bundle document.
        document: String,
    },
    /// Records that fetching the bundle failed, or works again.
    SetFetchError {
        /// The trust domain.
        trust_domain: TrustDomain,
        /// Its revision when the fetch started.
        revision: Revision,
        /// Why the fetch failed, or `None` if it succeeded.
        error: Option<String>,
    },
}

impl FederationChange {
    /// Returns the affected trust domain.
    #[must_use]
    pub const fn trust_domain(&self) -> &TrustDomain {
        match self {
            Self::Set { trust_domain, .. }
            | Self::Delete { trust_domain }
            | Self::UpdateBundle { trust_domain, .. }
            | Self::SetFetchError { trust_domain, .. } => trust_domain,
        }
    }
}
