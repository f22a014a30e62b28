//! The data that an agent needs to authorize traffic between services, as `WatchMesh` sends it (docs/spec/mesh.md).

use std::collections::{BTreeMap, BTreeSet};

use ca::RevocationTarget;
use serde::{Deserialize, Serialize};
use types::{
    AgentName, GroupName, IdentityProviderName, Member, NamespaceName, PathPrefixes, PolicyName, PostureReport,
    Principal, Signals, SpiffeId, UserId,
};

use crate::provider::ProviderConfig;

/// One change to an agent's copy of the data. Each replaces the earlier value for its key. `None` or an empty value
/// removes it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MeshChange {
    /// The policies of a namespace in which the agent has mesh entries, or of the cluster if there is no namespace.
    Policies(Option<NamespaceName>, Option<MeshPolicies>),
    /// The workloads and users in a group.
    Group(GroupName, MeshGroup),
    /// An identity provider that has mesh audiences.
    #[serde(rename = "issuer")]
    IdentityProvider(IdentityProviderName, Option<Box<ProviderConfig>>),
    /// The signals about a user or workload.
    Signals(Principal, Option<Signals>),
    /// The revocations and quarantines of a namespace, each with its [`ca::Revocation::max_sequence`].
    Revocations(NamespaceName, Vec<(RevocationTarget, Option<u64>)>),
    /// Whether a namespace is destroyed or scheduled for destruction.
    Closed(NamespaceName, bool),
    /// The keys of banned agents, as [`ca::Serial::agent`] abbreviates them, each with the last sequence whose SVIDs
    /// are rejected.
    BannedAgents(Vec<([u8; 4], u64)>),
    /// The posture of an agent's host.
    Posture(AgentName, Option<PostureReport>),
    /// All path prefixes. Never sent by a cluster that has had none.
    PathPrefixes(PathPrefixes),
    /// The peers that responses isolate at this agent only from the services of one namespace, each with that
    /// namespace. Sent only to agents that ask for it.
    Isolated(BTreeSet<(NamespaceName, SpiffeId)>),
}

/// The policies of the cluster or of one namespace.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MeshPolicies {
    /// The revision, as `ApplyPolicies` returns it. Zero if there never were any policies.
    pub revision: u64,
    /// The Cedar text of each policy, by name.
    pub documents: BTreeMap<PolicyName, String>,
}

/// The members of a group that can be the peer or the end user of a request.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MeshGroup {
    /// The workloads, users and identity providers' groups that the group lists, and the provisioned users whose names
    /// must match exactly.
    pub members: BTreeSet<Member>,
    /// The other users that SCIM has put into those identity providers' groups, with their names in ASCII lowercase.
    pub provisioned: BTreeSet<UserId>,
}

/// What the reachable nodes together know about one agent.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct AgentEnforcement {
    /// Whether it has a `WatchMesh` stream to any node.
    pub connected: bool,
    /// Whether it has reported the current revisions of its policies.
    pub is_up_to_date: bool,
    /// The sequence of the last update that it acknowledged.
    pub acknowledged: u64,
}
