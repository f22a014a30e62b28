//! Read-only queries on the state. None of them performs authorization.
//!
//! - this file: the cluster, its revisions and sequences, namespaces, nodes and audit log heads;
//! - [`principals`]: the owner of a public key, and its roles;
//! - [`resources`]: keys, versions and registration entries, singly and paginated;
//! - [`deliveries`]: the entries that an agent delivers, and changes to them;
//! - [`trust`]: revoked SVIDs and federated trust domains;
//! - [`activity`]: whether key versions are still in use;
//! - [`due`]: work that is due. The leader checks it after every election and on every tick, so a lost hint is
//!   harmless.

pub mod activity;
pub mod approvals;
pub mod deliveries;
pub mod due;
pub mod erasure;
mod joining;
pub mod page;
pub mod principals;
pub mod reserved_names;
pub mod resources;
pub mod trust;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use audit::{Frontier, Head, LogName};
use types::{
    Generation, KeyId, Millis, NamespaceName, NodeId, Principal, Profile, Reason, Refusal, RequestId, Revision,
    Sequence, SpkiHash, Time, TokenId, TrustDomain,
};

use page::{Page, page};

use crate::rows::{
    ClockJump, Cluster, IdempotencyRecord, Namespace, NamespaceLifecycle, Node, PeerUnseal, PendingClockJump,
    Quarantine, Report, RootKeys, Settings, StagedRoot, Token,
};
use crate::{ROOT_EPOCH_FIRST, State, VERSION_FIRST};

impl State {
    /// Returns the API roots and extra API names, or `None` until the first leader has generated a root.
    #[must_use]
    pub fn api_tls(&self) -> Option<&crate::rows::ApiTls> {
        self.api_tls_row().get(&())
    }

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

    /// Returns cluster time, against which all deadlines are checked.
    #[must_use]
    pub fn time(&self) -> Time {
        self.progress().time
    }

    /// Returns the clock jump that a majority of nodes has not accepted yet. Irreversible actions wait for it.
    #[must_use]
    pub fn pending_clock_jump(&self) -> Option<PendingClockJump> {
        self.progress().pending_jump
    }

    /// Returns the clock jump that no admin has confirmed yet. Destructions wait for it.
    #[must_use]
    pub fn unconfirmed_clock_jump(&self) -> Option<ClockJump> {
        self.progress().unconfirmed_jump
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

    /// Returns the peer unseal state, or `None` if it was never configured, which means disabled.
    #[must_use]
    pub fn peer_unseal(&self) -> Option<&PeerUnseal> {
        self.peer_unseal_row().get(&())
    }

    /// Returns the revision of principals, nodes and cluster-wide roles.
    #[must_use]
    pub fn global_revision(&self) -> Revision {
        self.progress().global_revision
    }

    /// Returns the revision of a namespace's settings and roles, or `NONE` if the namespace does not exist.
    #[must_use]
    pub fn namespace_revision(&self, name: &NamespaceName) -> Revision {
        self.namespace(name).map_or(Revision::NONE, |row| row.revision)
    }

    /// Returns the principal's highest request ID that was evicted from the idempotency table. Unknown IDs up to it are
    /// refused.
    #[must_use]
    pub fn request_horizon(&self, principal: &Principal) -> Option<RequestId> {
        self.horizon_table().get(principal).copied()
    }

    /// Returns the stored result of a request, so that a retry need not go through the log.
    #[must_use]
    pub fn idempotency_record(&self, principal: &Principal, id: RequestId) -> Option<&IdempotencyRecord> {
        self.idempotency_table().get(&(id, principal.clone()))
    }

    /// Returns a namespace by name.
    #[must_use]
    pub fn namespace(&self, name: &NamespaceName) -> Option<&Namespace> {
        self.namespace_table().get(name)
    }

    /// Returns all namespaces, ordered by name.
    pub fn namespaces(&self) -> impl Iterator<Item = (&NamespaceName, &Namespace)> {
        self.namespace_table().iter()
    }

    /// Returns a page of namespaces after `after`, ordered by name.
    #[must_use]
    pub fn namespaces_after(
        &self,
        after: Option<&NamespaceName>,
        size: usize,
    ) -> Page<(&NamespaceName, &Namespace), NamespaceName> {
        let first = after.map_or(Bound::Unbounded, |after| Bound::Excluded(after.clone()));
        page(self.namespace_table().range((first, Bound::Unbounded)), size, |(name, _)| (*name).clone())
    }

    /// Returns the number of keys (excluding destroyed ones) and the number of registration entries in a namespace.
    #[must_use]
    pub fn key_and_entry_counts(&self, name: &NamespaceName) -> (u64, u64) {
        let indexes = self.indexes();
        (indexes.key_count(name).all, indexes.entry_counts.get(name).copied().unwrap_or(0))
    }

    /// Returns the usage quota leased for a key version, or `None` if none was leased.
    #[must_use]
    pub fn usage(&self, key: &KeyId, version: u32) -> Option<&kms::VersionUsage> {
        self.usage_table().get(&(*key, version))
    }

    /// Returns the number of keys whose primary version is near its usage limit, per level.
    #[must_use]
    pub fn usage_levels(&self) -> BTreeMap<kms::UsageLevel, u64> {
        let mut counts = BTreeMap::new();
        for (_, level) in &self.indexes().usage_levels {
            let count: &mut u64 = counts.entry(*level).or_default();
            *count = count.saturating_add(1);
        }
        counts
    }

    /// Returns the namespaces that are not destroyed, and so still have a key-encryption key.
    pub fn undestroyed_namespaces(&self) -> impl Iterator<Item = (&NamespaceName, &Namespace)> {
        self.namespaces().filter(|(_, row)| !matches!(row.lifecycle, NamespaceLifecycle::Destroyed { .. }))
    }

    /// Returns a node by ID.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<&Node> {
        self.node_table().get(&id)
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

    /// Returns all stored X.509 authorities.
    pub fn authorities(&self) -> impl Iterator<Item = &ca::Authority> {
        self.authority_table().iter().map(|(_, authority)| authority)
    }

    /// Returns an authority by the hash of its public key.
    #[must_use]
    pub fn authority(&self, key: &SpkiHash) -> Option<&ca::Authority> {
        self.authority_table().get(key)
    }

    /// Returns the trust bundle, or `None` before `init`.
    #[must_use]
    pub fn bundle(&self) -> Option<ca::Bundle> {
        let trust_domain = self.trust_domain()?.clone();
        Some(ca::Bundle::from_authorities(trust_domain, self.bundle_sequence(), self.authorities()))
    }

    /// Returns the bundle's sequence number, which increases with every change, including across leaders and restores.
    #[must_use]
    pub fn bundle_sequence(&self) -> u64 {
        self.sequence_at(self.progress().bundle_revision)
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

    /// Returns the namespace's restore quarantine, if it has not been released yet.
    #[must_use]
    pub fn quarantine(&self, name: &NamespaceName) -> Option<&Quarantine> {
        self.quarantine_table().get(name)
    }

    /// Returns the namespaces in restore quarantine.
    pub fn quarantines(&self) -> impl Iterator<Item = (&NamespaceName, &Quarantine)> {
        self.quarantine_table().iter()
    }

    /// Checks that a namespace's keys and entries may be used. Called before every key use and every issuance.
    ///
    /// # Errors
    /// Returns the errors of [`State::check_not_closed`] and [`State::check_not_quarantined`].
    pub fn check_usable(&self, name: &NamespaceName) -> Result<(), Refusal> {
        self.check_not_closed(name)?;
        self.check_not_quarantined(name)
    }

    /// Checks that a namespace is not closed.
    ///
    /// # Errors
    /// Returns `NamespaceClosed` if it is destroyed or scheduled for destruction.
    pub fn check_not_closed(&self, name: &NamespaceName) -> Result<(), Refusal> {
        match self.namespace(name).map(|row| row.lifecycle) {
            Some(NamespaceLifecycle::DestroyScheduled(scheduled)) => {
                let message = format!(
                    "namespace `{name}` is scheduled for destruction at {}: an admin can cancel that with `chancery namespace \
                     restore {name}`",
                    scheduled.due
                );
                Err(Refusal::new(Reason::NamespaceClosed, message))
            }
            Some(NamespaceLifecycle::Destroyed { at, .. }) => Err(destroyed_error(name, at)),
            Some(NamespaceLifecycle::Active) | None => Ok(()),
        }
    }

    /// Checks that a namespace is not destroyed.
    ///
    /// # Errors
    /// Returns `NamespaceClosed` if it is.
    pub fn check_not_destroyed(&self, name: &NamespaceName) -> Result<(), Refusal> {
        match self.namespace(name).map(|row| row.lifecycle) {
            Some(NamespaceLifecycle::Destroyed { at, .. }) => Err(destroyed_error(name, at)),
            Some(NamespaceLifecycle::Active | NamespaceLifecycle::DestroyScheduled(_)) | None => Ok(()),
        }
    }

    /// Checks that a namespace is not in restore quarantine.
    ///
    /// # Errors
    /// Returns `RestoreQuarantine`, with the start time, the reason and how to release it.
    pub fn check_not_quarantined(&self, name: &NamespaceName) -> Result<(), Refusal> {
        let Some(Quarantine { reason, since, .. }) = self.quarantine(name) else { return Ok(()) };
        let message = format!(
            "namespace `{name}` has been in restore quarantine since {since}: {}; an admin can release it with \
             `chancery namespace release {name}`",
            reason.as_str()
        );
        Err(Refusal::new(Reason::RestoreQuarantine, message))
    }

    /// Checks that a namespace allows issuing under `profile`. Called before every issuance.
    ///
    /// # Errors
    /// Returns `PermissionDenied` if the namespace denies the profile.
    pub fn check_profile(&self, name: &NamespaceName, profile: Profile) -> Result<(), Refusal> {
        if !self.namespace(name).is_some_and(|row| row.settings.denied_profiles.contains(&profile)) {
            return Ok(());
        }
        let message = format!(
            "namespace `{name}` denies the profile `{profile}`: an admin can allow it with \
             `chancery namespace update {name} --allow-profile {profile}`"
        );
        Err(Refusal::new(Reason::PermissionDenied, message))
    }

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

    /// Returns an unused join token by its public ID.
    #[must_use]
    pub fn token(&self, id: &TokenId) -> Option<&Token> {
        self.token_table().get(id)
    }

    /// Returns the nodes that are meant to be voters. Each needs its own authority.
    #[must_use]
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.nodes().filter(|(_, node)| node.is_voter).map(|(id, _)| id).collect()
    }

    /// Whether a public key was revoked or replaced, or its owner removed. Such a key can never authenticate again.
    #[must_use]
    pub fn is_spki_revoked(&self, spki: &SpkiHash) -> bool {
        self.revoked_spki_table().contains(spki)
    }

    /// Returns the state machine version that all nodes run.
    #[must_use]
    pub fn version(&self) -> u32 {
        self.version_row().get(&()).map_or(VERSION_FIRST, |row| row.number)
    }

    /// Returns the epoch of the active root key.
    #[must_use]
    pub fn root_epoch(&self) -> u32 {
        self.root_keys().map_or(ROOT_EPOCH_FIRST, |row| row.epoch)
    }

    /// Returns the root key state, or `None` if no rotation was ever started.
    #[must_use]
    pub fn root_keys(&self) -> Option<&RootKeys> {
        self.root_keys_row().get(&())
    }

    /// Returns the staged root key of the rotation in progress.
    #[must_use]
    pub fn staged_root(&self) -> Option<&StagedRoot> {
        self.root_keys().and_then(|row| row.staged.as_ref())
    }

    /// Returns the nodes that have not confirmed the staged root key yet.
    pub fn nodes_missing_staged_root(&self) -> impl Iterator<Item = NodeId> {
        let staged = self.staged_root();
        let nodes = self.nodes().map(|(id, _)| id);
        nodes.filter(move |id| staged.is_some_and(|staged| !staged.confirmed.contains(id)))
    }

    /// Whether any current node has confirmed the staged root key. Removed nodes do not count.
    #[must_use]
    pub fn has_staged_root_confirmation(&self) -> bool {
        self.staged_root().is_some_and(|staged| staged.confirmed.iter().any(|node| self.node(*node).is_some()))
    }

    /// Returns the newest state machine version that every node supports, or `None` if some node has not reported yet.
    #[must_use]
    pub fn max_supported_version(&self) -> Option<u32> {
        let reported: Option<Vec<u32>> =
            self.nodes().map(|(id, _)| self.report(id).map(|reported| reported.max_version)).collect();
        reported?.into_iter().min()
    }
}

fn destroyed_error(name: &NamespaceName, at: Time) -> Refusal {
    let message = format!("namespace `{name}` and everything in it was destroyed at {at}");
    Refusal::new(Reason::NamespaceClosed, message)
}
