//! The committed heads of the cluster's and the nodes' audit logs.

use audit::{Frontier, Head, LogName};

use crate::store::State;

impl State {
    /// Returns the frontier (right edge) of the cluster audit log's Merkle tree.
    #[must_use]
    pub fn audit_frontier(&self) -> &Frontier {
        &self.progress().audit
    }

    /// Returns the head of the cluster audit log.
    #[must_use]
    pub fn cluster_audit_head(&self) -> Head {
        self.audit_frontier().head(LogName::Cluster)
    }

    /// Returns the head of the cluster audit log, followed by the last committed head of each node's log.
    #[must_use]
    pub fn audit_heads(&self) -> Vec<Head> {
        let nodes = self.reports().map(|(id, report)| Head {
            log: LogName::Node(id),
            size: report.audit_size,
            root: audit::Hash(report.audit_root),
        });
        std::iter::once(self.cluster_audit_head()).chain(nodes).collect()
    }
}
