//! Queries on the cluster as a whole: its identity, generation, time, version, settings and nodes.

use std::collections::BTreeSet;

use types::{Generation, Millis, Moment, NodeId, Reason, Refusal, ResourceKind, Revision, Sequence, Time, TrustDomain};

use crate::model::{Cluster, ClusterLimits, Node, RemovedNode, Report, Settings};
use crate::store::State;

impl State {
    /// Whether `init` has been applied.
    #[must_use]
    pub fn is_initialized(&self) -> bool {
        self.cluster().is_some()
    }

    /// Returns the cluster's identity, or `None` before `init`.
    #[must_use]
    pub fn cluster(&self) -> Option<&Cluster> {
        self.cluster_table().get(&())
    }

    /// Like [`State::cluster`], for callers that need an initialized cluster.
    ///
    /// # Errors
    /// Returns `NotInitialized` before the first entry.
    pub fn require_cluster(&self) -> Result<&Cluster, Refusal> {
        self.cluster().ok_or_else(|| Refusal::new(Reason::NotInitialized, "the cluster is not initialized"))
    }

    /// Returns the trust domain, or `None` before `init`.
    #[must_use]
    pub fn trust_domain(&self) -> Option<&TrustDomain> {
        self.cluster().map(|cluster| &cluster.trust_domain)
    }

    /// Returns the log index of the last applied entry, or zero if there is none.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.progress().index
    }

    /// Returns the revision of principals, nodes and cluster-wide roles.
    #[must_use]
    pub fn global_revision(&self) -> Revision {
        self.progress().global_revision
    }

    /// Returns the sequence number of the trust document's contents: nodes, their addresses, and roots.
    #[must_use]
    pub fn trust_sequence(&self) -> u64 {
        self.sequence_at(self.progress().trust_revision)
    }

    /// Returns the sequence number for `revision` in the current generation.
    #[must_use]
    pub fn sequence_at(&self, revision: Revision) -> u64 {
        Sequence::new(self.generation(), revision).get()
    }

    /// Returns the cluster's generation, which increases with every restore.
    #[must_use]
    pub fn generation(&self) -> Generation {
        self.cluster().map_or(Generation::NONE, |cluster| cluster.generation)
    }

    /// Returns the generation that a restore of this state starts. It is later than both the current generation and
    /// `latest_known`.
    ///
    /// # Errors
    /// Returns `LimitExceeded` after 8,190 restores.
    pub fn next_generation(&self, latest_known: Generation) -> Result<Generation, Refusal> {
        let next = self.generation().max(latest_known).next();
        next.map_err(|error| Refusal::new(Reason::LimitExceeded, error.to_string()))
    }

    /// Returns the time of the last applied entry, against which deadlines are checked (`docs/spec/time.md`).
    #[must_use]
    pub fn now(&self) -> Moment {
        self.progress().time
    }

    /// Returns the wall time of the last applied entry. It can move by any amount, in either direction.
    #[must_use]
    pub fn time(&self) -> Time {
        self.now().wall
    }

    /// Returns the cluster version, at which all nodes apply entries. A state without that row has version 1.
    #[must_use]
    pub fn version(&self) -> u32 {
        self.version_row().get(&()).map_or(1, |row| row.number)
    }

    /// Returns the newest state machine version that every node supports, or `None` if some node has not reported yet.
    #[must_use]
    pub fn max_supported_version(&self) -> Option<u32> {
        let reported: Option<Vec<u32>> =
            self.nodes().map(|(id, _)| self.report(id).map(|reported| reported.max_version)).collect();
        reported?.into_iter().min()
    }

    /// Returns the cluster-wide settings.
    #[must_use]
    pub fn settings(&self) -> Settings {
        self.settings_table().get(&()).cloned().unwrap_or_default()
    }

    /// Returns the longest lease duration that any node may hold, whichever leader granted it.
    #[must_use]
    pub fn longest_lease(&self) -> Millis {
        let settings = self.settings();
        settings.previous_lease.map_or(settings.lease, |before| before.max(settings.lease))
    }

    /// Returns the cluster's limits.
    #[must_use]
    pub fn limits(&self) -> ClusterLimits {
        self.settings().limits
    }

    /// Returns how much of each limit is used. For `namespace_bindings`, that is the count of the fullest namespace.
    #[must_use]
    pub fn limit_usage(&self) -> ClusterLimits {
        let count = |rows: usize| u32::try_from(rows).unwrap_or(u32::MAX);
        let fullest = self.indexes().binding_counts.values().copied().max().unwrap_or(0);
        ClusterLimits {
            agents: count(self.agent_table().len()),
            entries: count(self.entry_table().len()),
            bindings: count(self.binding_table().len()),
            namespace_bindings: u32::try_from(fullest).unwrap_or(u32::MAX),
            memory_mib: u32::try_from(self.total_memory().div_ceil(1 << 20)).unwrap_or(u32::MAX),
        }
    }

    /// Returns a node by ID.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<&Node> {
        self.node_table().get(&id)
    }

    /// Returns a node, or fails with `NotFound`.
    pub(crate) fn find_node(&self, id: NodeId) -> Result<&Node, Refusal> {
        self.node(id).ok_or_else(|| Refusal::not_found(ResourceKind::Node, &id))
    }

    /// Returns all nodes, ordered by ID.
    pub fn nodes(&self) -> impl Iterator<Item = (NodeId, &Node)> {
        self.node_table().iter().map(|(id, node)| (*id, node))
    }

    /// Returns a node's latest report.
    #[must_use]
    pub fn report(&self, id: NodeId) -> Option<&Report> {
        self.report_table().get(&id)
    }

    /// Returns each node's latest report, ordered by node ID.
    pub fn reports(&self) -> impl Iterator<Item = (NodeId, &Report)> {
        self.report_table().iter().map(|(id, report)| (*id, report))
    }

    /// Returns the nodes that are meant to be voters. Each needs its own authority.
    #[must_use]
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.nodes().filter(|(_, node)| node.is_voter).map(|(id, _)| id).collect()
    }

    /// Returns the removed nodes that may still hold a lease.
    pub fn removed_nodes(&self) -> impl Iterator<Item = (NodeId, &RemovedNode)> {
        self.removed_node_table().iter().map(|(node, row)| (*node, row))
    }
}
