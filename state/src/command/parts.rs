//! What commands speak of: members, registrations, authorities and seals, as they stand in the log.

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

/// Where a member is reached and how it is recognised.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeInfo {
    /// SHA-256 of its identity key.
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

/// What a registration says; `ca` checks it against its namespace.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EntryBody {
    /// Under `/ns/{ns}/`.
    pub path: String,
    /// Who delivers.
    pub parent: Parent,
    /// Text of each selector; all must hold.
    pub selectors: Vec<String>,
    /// Life of each SVID.
    pub svid_ttl: Millis,
    /// DNS names in the SVID.
    pub dns_names: Vec<String>,
    /// Tells a workload its identities apart; may be empty.
    pub hint: String,
    /// When it ends by itself.
    pub expires: Option<Time>,
    /// For people and filters.
    pub labels: Labels,
    /// Other trust domains whose workloads its own may know.
    pub federates_with: BTreeSet<TrustDomain>,
}

/// Changes of registrations of which all are made or none. Each registration stands in it once.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EntryBatch {
    /// Of all of them.
    pub namespace: NamespaceName,
    /// Removed first, which makes room.
    pub deletes: Vec<EntryName>,
    /// Replaced, and what they say now.
    pub updates: Vec<(EntryName, EntryBody)>,
    /// New ones.
    pub creates: Vec<(EntryName, EntryBody)>,
}

impl EntryBatch {
    /// Those that are deleted, updated and created.
    #[must_use]
    pub fn names(&self) -> [Vec<&EntryName>; 3] {
        [self.deletes.iter().collect(), written(&self.updates), written(&self.creates)]
    }

    /// What it changes, in words: `-old ~web=/ns/default/web@edge +api=/ns/default/api@-`, with the path of the SPIFFE ID and the parent agent.
    #[must_use]
    pub fn told(&self) -> String {
        let signed = |sign: char| {
            move |(name, body): &(EntryName, EntryBody)| match &body.parent {
                Parent::Agent(agent) => format!("{sign}{name}={}@{agent}", body.path),
                Parent::Every => format!("{sign}{name}={}@-", body.path),
            }
        };
        let deleted = self.deletes.iter().map(|name| format!("-{name}"));
        let rest = self.updates.iter().map(signed('~')).chain(self.creates.iter().map(signed('+')));
        deleted.chain(rest).collect::<Vec<_>>().join(" ")
    }

    /// Whether somebody may do less after it: when one of its changes is of that kind.
    #[must_use]
    pub const fn takes_away(&self) -> bool {
        !self.deletes.is_empty() || !self.updates.is_empty()
    }

    /// Whether there is more to keep after it.
    #[must_use]
    pub const fn adds(&self) -> bool {
        !self.updates.is_empty() || !self.creates.is_empty()
    }
}

fn written(entries: &[(EntryName, EntryBody)]) -> Vec<&EntryName> {
    entries.iter().map(|(name, _)| name).collect()
}

/// Whom a join token admits.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum JoinKind {
    /// A member of the cluster.
    Node,
    /// The agent of that name.
    Agent(AgentName),
    /// A member that takes the place of another: once it votes, that one is removed.
    Replacement(NodeId),
}

/// Where an authority is to go next.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum AuthorityStep {
    /// It may sign.
    Activate,
    /// It signs no more and stays in the bundle.
    Drain,
    /// It leaves the bundle.
    Retire,
}

/// A node's word on its own log and clock.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeReport {
    /// Whose.
    pub node: NodeId,
    /// Its clock when it proposed.
    pub clock: Time,
    /// Leaves in its own audit log, all fsynced.
    pub audit_size: u64,
    /// RFC 6962 root over them.
    pub audit_root: [u8; 32],
    /// Its API address, which may change over a restart.
    pub api_address: String,
    /// The newest state-machine version that its build knows.
    pub supports: u32,
    /// Whether it serves a bundle endpoint, which other trust domains may poll.
    pub serves_bundle: bool,
}

/// A root key on its way to a member that has restarted, as the leader that hands it out saw it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Release {
    /// To whom.
    pub node: NodeId,
    /// The leader.
    pub by: NodeId,
    /// From where it asked.
    pub address: String,
    /// That is where it is registered, and a sealed node of that number answers there.
    pub at_home: bool,
}

/// The seal of a node that was opened as a proof, and what opened it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OpenedSeal {
    /// Whose.
    pub node: NodeId,
    /// Its number on that node.
    pub slot: u32,
    /// Its type.
    pub kind: SealKind,
    /// Its kind, and the numbers of the shares that met; nothing secret.
    pub by: String,
}

/// What changes about attestors, or by one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AttestorChange {
    /// Makes one, or puts another in its place.
    Set {
        /// Its name.
        name: AttestorName,
        /// What it is.
        attestor: Box<ca::Attestor>,
    },
    /// Nobody joins by it any more.
    Delete {
        /// Which.
        name: AttestorName,
    },
    /// It has believed an applicant.
    Admit {
        /// Which.
        name: AttestorName,
        /// As it was then.
        revision: Revision,
        /// The agent that the applicant is.
        agent: AgentName,
        /// What the variables stand for.
        values: BTreeMap<String, String>,
        /// How the agent is recognised.
        spki: SpkiHash,
        /// When the enrolment ends.
        expires: Time,
    },
    /// Its issuer has other keys.
    LearnKeys {
        /// Which.
        name: AttestorName,
        /// As it was when the issuer was asked.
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
    /// Which attestor.
    #[must_use]
    pub const fn name(&self) -> &AttestorName {
        match self {
            Self::Set { name, .. }
            | Self::Delete { name }
            | Self::Admit { name, .. }
            | Self::SetFetchError { name, .. }
            | Self::LearnKeys { name, .. } => name,
        }
    }
}

/// What changes about whom to believe.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum BeliefChange {
    /// Of our own trust domain.
    Distrust(DistrustChange),
    /// Of others.
    Federate(FederationChange),
}

impl BeliefChange {
    /// Whose workloads it is about; none: those of other trust domains.
    #[must_use]
    pub const fn namespace(&self) -> Option<&NamespaceName> {
        match self {
            Self::Distrust(change) => Some(&change.namespace),
            Self::Federate(_) => None,
        }
    }

    /// Whether an SVID is refused that was not. What is released was refused before; nodes serve no workload of another trust domain.
    #[must_use]
    pub const fn takes_away(&self) -> bool {
        matches!(self, Self::Distrust(DistrustChange { step: DistrustStep::Quarantine | DistrustStep::Revoke, .. }))
    }
}

/// What changes about the SVIDs of a namespace that are not to be believed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DistrustChange {
    /// Whose workloads.
    pub namespace: NamespaceName,
    /// Which SVIDs.
    pub whose: ca::Whose,
    /// What changes.
    pub step: DistrustStep,
    /// Why, for people; may be empty.
    pub reason: String,
}

/// What is done about SVIDs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DistrustStep {
    /// None is believed and none is signed, until they are released.
    Quarantine,
    /// They are signed again; what was signed before stays disbelieved.
    Release,
    /// What was signed until now is not believed any more.
    Revoke,
}

/// What changes about another trust domain.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FederationChange {
    /// Federates with it, or changes how.
    Set {
        /// Its name.
        trust_domain: TrustDomain,
        /// Where its bundle is fetched; none: it is set by hand.
        endpoint: Option<ca::Endpoint>,
        /// Its bundle, a SPIFFE bundle document; none: the one that is held stays.
        document: Option<String>,
    },
    /// Its workloads are strangers from then on.
    Delete {
        /// Which.
        trust_domain: TrustDomain,
    },
    /// Its endpoint has a newer bundle.
    Learn {
        /// Which.
        trust_domain: TrustDomain,
        /// As it was set when the endpoint was asked.
        revision: Revision,
        /// The bundle.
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
    /// Which trust domain.
    #[must_use]
    pub const fn trust_domain(&self) -> &TrustDomain {
        match self {
            Self::Set { trust_domain, .. }
            | Self::Delete { trust_domain }
            | Self::Learn { trust_domain, .. }
            | Self::SetFetchError { trust_domain, .. } => trust_domain,
        }
    }
}
