//! Registration entries.

use std::collections::BTreeSet;

use ca::Parent;
use serde::{Deserialize, Serialize};
use types::{EntryName, Labels, MeshMode, Millis, NamespaceName, Time, TrustDomain};

/// A change to registration entries.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum EntryCommand {
    /// Creates a registration entry.
    Create {
        /// Namespace of the entry.
        namespace: NamespaceName,
        /// Entry name.
        name: EntryName,
        /// Contents of the entry.
        body: EntryBody,
    },
    /// Replaces a registration entry.
    Update {
        /// Namespace of the entry.
        namespace: NamespaceName,
        /// Entry name.
        name: EntryName,
        /// New contents of the entry.
        body: EntryBody,
    },
    /// Deletes a registration entry.
    Delete {
        /// Namespace of the entry.
        namespace: NamespaceName,
        /// Entry name.
        name: EntryName,
    },
    /// Atomically deletes, updates and creates registration entries.
    WriteBatch(EntryBatch),
    /// Removes a registration entry that expired long enough ago.
    Prune {
        /// Namespace of the entry.
        namespace: NamespaceName,
        /// Entry name.
        name: EntryName,
    },
}

/// The contents of a registration entry. The `ca` crate validates them against the namespace.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EntryBody {
    /// Path of the SPIFFE ID, under `/ns/{ns}/` or one of the namespace's path prefixes.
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
    /// If set, the workloads are proxies that may ask their agent about traffic to the entry's SPIFFE ID.
    pub mesh: Option<MeshMode>,
    /// Lifetime of each JWT-SVID, unless it is the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jwt_svid_ttl: Option<Millis>,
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
}

fn entry_names(entries: &[(EntryName, EntryBody)]) -> Vec<&EntryName> {
    entries.iter().map(|(name, _)| name).collect()
}
