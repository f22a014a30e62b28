//! Secondary indexes derived from the tables. They are never stored or hashed. The snapshot reader rebuilds them by
//! writing rows through the same functions as `apply`.

mod access_tokens;
mod budgets;
pub(crate) mod certificates;
mod dns_suffixes;
pub(super) mod edit;
pub(crate) mod findings;
pub(crate) mod memory;
mod request_shares;
pub(crate) mod scim;
mod subjects;

use std::sync::Arc;

use ca::Parent;
use imbl::{OrdMap, OrdSet};
use kms::{ScheduledDestruction, UsageLevel, VersionUsage};
use types::{
    AcmeOrderId, AgentName, AttestorName, Binding, EntryName, GroupName, KeyId, KeyName, LoginRoleName, Member, Millis,
    NamespaceName, PathPrefixes, Principal, RequestId, Revision, Role, RunningTime, Scope, SpkiHash, Time, TokenId,
};

use self::access_tokens::AccessTokenIndex;
use self::budgets::BudgetIndex;
use self::certificates::CertificateIndex;
use self::dns_suffixes::SuffixIndex;
use self::edit::{count, edit_set, set_item, set_pair, set_total};
use self::findings::FindingIndex;
use self::memory::MemoryIndex;
use self::request_shares::RequestShares;
use self::scim::ScimIndex;
use self::subjects::SubjectIndex;
use crate::model::{
    AcmeOrder, Agent, FindingId, Group, Horizon, IdempotencyRecord, LoginRole, Namespace, NamespaceLifecycle, Response,
    RoleGrant, Token,
};

/// The registration entries that have the same parent. The rows are shared with the table.
pub(crate) type ParentEntries = OrdMap<(NamespaceName, EntryName), Arc<ca::Entry>>;

/// Defines [`Indexes`] and its comparison, so that [`State::check`](crate::State::check) covers every index.
macro_rules! indexes {
    ($($(#[$doc:meta])* $name:ident: $index:ty,)*) => {
        /// All secondary indexes.
        #[derive(Clone, Default)]
        pub(crate) struct Indexes {
            $($(#[$doc])* pub(crate) $name: $index,)*
        }

        impl Indexes {
            /// Returns the name of the first index that differs.
            pub(super) fn first_difference(&self, other: &Self) -> Option<&'static str> {
                let comparisons = [$((stringify!($name), self.$name == other.$name)),*];
                comparisons.into_iter().find_map(|(name, is_equal)| (!is_equal).then_some(name))
            }
        }
    };
}

indexes! {
    /// The owner of each public key: operators, agents and nodes, regardless of their status.
    spkis: OrdMap<SpkiHash, Principal>,
    /// The namespace and name for each key ID.
    key_ids: OrdMap<KeyId, (NamespaceName, KeyName)>,
    /// The key that has each name in a mount, unless it is destroyed or scheduled for destruction.
    vault_names: OrdMap<kms::vault::VaultName, KeyId>,
    /// The KMIP objects that are not destroyed or scheduled for destruction, by search term and then oldest first.
    kmip_terms: OrdSet<([u8; 16], Revision, KeyId)>,
    /// Enabled keys with a rotation schedule, ordered by due time. They are grouped by namespace so that closed
    /// namespaces can be skipped.
    rotations: OrdMap<NamespaceName, OrdSet<(Time, KeyName)>>,
    /// The same keys, ordered by the running time at which they are due.
    running_rotations: OrdMap<NamespaceName, OrdSet<(RunningTime, KeyName)>>,
    /// Keys that are due for a usage-based rotation, by namespace.
    usage_rotations: OrdMap<NamespaceName, OrdSet<KeyName>>,
    /// Keys whose primary version is near its usage limit, with the level.
    usage_levels: OrdMap<KeyId, UsageLevel>,
    /// Keys scheduled for destruction, ordered by due time.
    key_destructions: OrdSet<(RunningTime, KeyId)>,
    /// Destroyed keys, oldest first.
    destroyed_keys: OrdSet<(RunningTime, KeyId)>,
    /// Key versions scheduled for destruction, ordered by due time.
    version_destructions: OrdSet<(RunningTime, KeyId, u32)>,
    /// Key versions scheduled for destruction, ordered by key.
    version_destructions_by_key: OrdSet<(KeyId, u32)>,
    /// Key versions other than version 1 that are not destroyed. Most keys have only one version, and so take no space
    /// here.
    later_versions: OrdSet<(KeyId, u32)>,
    /// For each key or namespace, the log entries that destroyed any of its material or erased its data subjects.
    receipts: OrdSet<(KeyId, Revision)>,
    /// Namespaces scheduled for destruction, ordered by due time.
    namespace_destructions: OrdSet<(RunningTime, NamespaceName)>,
    /// Key counts of each namespace that has keys.
    key_counts: OrdMap<NamespaceName, KeyCount>,
    /// Number of `later_versions` in each namespace.
    version_counts: OrdMap<NamespaceName, u64>,
    /// The namespace of each SPIFFE ID path prefix, including removed ones.
    path_prefixes: PathPrefixes,
    /// The DNS suffixes of the namespaces that are not destroyed.
    dns_suffixes: SuffixIndex,
    /// Number of entries in each namespace.
    entry_counts: OrdMap<NamespaceName, u64>,
    /// The memory of keys and their versions.
    key_memory: MemoryIndex,
    /// Number of entries with each SPIFFE ID path that has no variables.
    entry_paths: OrdMap<String, u64>,
    /// Number of entries with each SPIFFE ID that has variables, by namespace.
    entry_templates: OrdMap<NamespaceName, OrdMap<ca::Template, u64>>,
    /// The memory of registration entries.
    entry_memory: MemoryIndex,
    /// Number of aliases in each namespace.
    alias_counts: OrdMap<NamespaceName, u64>,
    /// Provisioned users and groups by attribute, and the row counts of each identity provider.
    scim: ScimIndex,
    /// Findings by rule and subject, and by owner.
    findings: FindingIndex,
    /// Join tokens, ordered by expiry.
    token_expiries: OrdSet<(RunningTime, TokenId)>,
    /// Logins and access tokens.
    access_tokens: AccessTokenIndex,
    /// Login roles by auth path, such as `approle`, and by role ID or JWT role name.
    login_role_selectors: OrdMap<(String, String), LoginRoleName>,
    /// Registration entries by parent. Each parent has its own map, so that an agent's stream compares only its entries.
    entries_by_parent: OrdMap<Parent, ParentEntries>,
    /// The sum of [`ca::EntrySpec::delivered_bytes`] for each parent and namespace.
    entry_bytes: OrdMap<Parent, OrdMap<NamespaceName, u64>>,
    /// The agents that are evicted or banned, with the revision of their row.
    revoked_agents: OrdMap<AgentName, Revision>,
    /// Agents and groups with the `deliverer` role, by scope.
    deliverers: OrdMap<Scope, OrdSet<Principal>>,
    /// The role bindings in each namespace, including those for its keys and labels.
    namespace_bindings: OrdMap<NamespaceName, OrdSet<Binding>>,
    /// Number of `namespace_bindings` whose role is not `deliverer`.
    binding_counts: OrdMap<NamespaceName, u64>,
    /// Role bindings that expire, ordered by expiry.
    binding_expiries: OrdSet<(RunningTime, Binding)>,
    /// The groups that list each member.
    memberships: OrdMap<Member, OrdSet<GroupName>>,
    /// The agents that each attestor admitted, regardless of their status.
    admitted_agents: OrdMap<AttestorName, OrdSet<AgentName>>,
    /// Entries that expire, ordered by expiry.
    entry_expiries: OrdSet<(Time, NamespaceName, EntryName)>,
    /// The same entries, ordered by the running time at which they expire.
    entry_running_expiries: OrdSet<(RunningTime, NamespaceName, EntryName)>,
    /// Number of entries with each SVID TTL.
    svid_ttls: OrdMap<Millis, u64>,
    /// Idempotency records by principal, in log order.
    request_shares: RequestShares<(u64, RequestId)>,
    /// All idempotency records, in log order.
    request_order: OrdSet<(u64, (RequestId, Principal))>,
    /// Request ID horizons, ordered by their last eviction.
    horizons: OrdSet<(RunningTime, (Principal, bool))>,
    /// The active responses of each subject, with users in lowercase.
    active_responses: OrdMap<Principal, OrdSet<FindingId>>,
    /// The credentials that responses have revoked, each with those responses.
    revoked_credentials: OrdMap<String, OrdSet<FindingId>>,
    /// The counts and tombstones of data subjects.
    subjects: SubjectIndex,
    /// Certificates by expiry.
    certificates: CertificateIndex,
    /// ACME orders.
    acme: AcmeIndex,
    /// Plaintext budgets and their periods.
    budgets: BudgetIndex,
}

/// What the leader needs to know about all orders without reading them.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct AcmeIndex {
    /// The orders that have a challenge to validate.
    pub(crate) processing: OrdSet<(NamespaceName, AcmeOrderId)>,
    /// Number of authorizations in all orders.
    pub(crate) authorization_count: usize,
    /// Number of authorizations in each namespace that has any.
    pub(crate) by_namespace: OrdMap<NamespaceName, usize>,
}

impl AcmeIndex {
    /// Returns the number of authorizations in a namespace's orders.
    pub(crate) fn count_of(&self, namespace: &NamespaceName) -> usize {
        self.by_namespace.get(namespace).copied().unwrap_or(0)
    }

    /// Adds or removes an order's row.
    pub(in crate::store) fn set(&mut self, key: &(NamespaceName, AcmeOrderId), row: &AcmeOrder, is_present: bool) {
        if row.authorizations.iter().any(|authorization| authorization.processing().is_some()) {
            set_item(&mut self.processing, key.clone(), is_present);
        }
        let namespace = &key.0;
        let authorizations = row.authorizations.len();
        let resize = if is_present { usize::saturating_add } else { usize::saturating_sub };
        self.authorization_count = resize(self.authorization_count, authorizations);
        let total = resize(self.count_of(namespace), authorizations);
        set_total(&mut self.by_namespace, namespace, total);
    }
}

/// Counts of a namespace's keys that are not destroyed.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct KeyCount {
    pub(crate) all: u64,
    /// Keys with deletion protection.
    pub(crate) protected: u64,
    /// Enabled keys.
    pub(crate) enabled: u64,
}

impl Indexes {
    /// Updates the indexes when a key's row is written.
    pub(crate) fn update_key(&mut self, row_key: (&NamespaceName, &KeyName), old: Option<&kms::Key>, new: &kms::Key) {
        let (namespace, name) = row_key;
        if self.key_ids.insert(new.id, (namespace.clone(), name.clone())).is_none() {
            // An import writes the versions before their key.
            for _ in self.later_versions.range((new.id, 0_u32)..=(new.id, u32::MAX)) {
                count(&mut self.version_counts, namespace, true);
            }
        }
        let old_name = old.and_then(kms::Key::active_vault_name);
        let new_name = new.active_vault_name();
        if old_name != new_name {
            old_name.map(|name| self.vault_names.remove(name));
            new_name.map(|name| self.vault_names.insert(name.clone(), new.id));
        }
        for (key, is_present) in [(old, false), (Some(new), true)] {
            let Some(key) = key else { continue };
            if let Some(scheduled) = key.scheduled_destruction {
                set_item(&mut self.key_destructions, (scheduled.due.running(), key.id), is_present);
            }
            if let Some(at) = key.destroyed {
                set_item(&mut self.destroyed_keys, (at.running, key.id), is_present);
            }
            let Some(object) = key.live_kmip_object() else { continue };
            for term in object.search_terms(namespace) {
                set_item(&mut self.kmip_terms, (term, object.created, key.id), is_present);
            }
        }
        let was_due = old.and_then(kms::Key::next_rotation_time);
        let is_due = new.next_rotation_time();
        if was_due != is_due {
            for (due, is_present) in [(was_due, false), (is_due, true)] {
                let Some(due) = due else { continue };
                edit_set(&mut self.rotations, namespace, |set| set_item(set, (due.wall(), name.clone()), is_present));
                let item = (due.running(), name.clone());
                edit_set(&mut self.running_rotations, namespace, |set| set_item(set, item, is_present));
            }
        }
        self.budgets.update_key(namespace, old, new);
        self.key_memory.replace(namespace, old.map_or(0, memory::key_bytes), memory::key_bytes(new));
        let mut count = self.key_count(namespace);
        let counts = |key: &kms::Key| KeyCount {
            all: u64::from(key.destroyed.is_none()),
            protected: u64::from(key.is_protected()),
            enabled: u64::from(key.enabled),
        };
        let old_count = old.map(counts).unwrap_or_default();
        let new_count = counts(new);
        count.all = count.all.saturating_add(new_count.all).saturating_sub(old_count.all);
        count.protected = count.protected.saturating_add(new_count.protected).saturating_sub(old_count.protected);
        count.enabled = count.enabled.saturating_add(new_count.enabled).saturating_sub(old_count.enabled);
        set_total(&mut self.key_counts, namespace, count);
    }

    /// Updates the indexes when the leased usage of a key's primary version, or the key's limits, change.
    pub(crate) fn set_usage(
        &mut self,
        (namespace, name): (&NamespaceName, &KeyName),
        key: &kms::Key,
        usage: Option<&VersionUsage>,
    ) {
        let was_due = self.usage_rotations.get(namespace).is_some_and(|set| set.contains(name));
        let is_due = key.is_usage_rotation_due(usage) || key.is_compromise_rotation_due();
        if was_due != is_due {
            edit_set(&mut self.usage_rotations, namespace, |set| set_item(set, name.clone(), is_due));
        }
        match key.usage_level(usage) {
            UsageLevel::Low => self.usage_levels.remove(&key.id),
            level => self.usage_levels.insert(key.id, level),
        };
    }

    /// Returns a namespace's key counts.
    pub(crate) fn key_count(&self, namespace: &NamespaceName) -> KeyCount {
        self.key_counts.get(namespace).copied().unwrap_or_default()
    }

    /// Updates the indexes when a version's row is written or removed.
    pub(crate) fn update_version(
        &mut self,
        (key, number): (KeyId, u32),
        old: Option<ScheduledDestruction>,
        new: Option<ScheduledDestruction>,
        is_undestroyed: bool,
    ) {
        let has_changed = if is_undestroyed {
            number > 1 && self.later_versions.insert((key, number)).is_none()
        } else {
            self.later_versions.remove(&(key, number)).is_some()
        };
        if has_changed && let Some((namespace, _)) = self.key_ids.get(&key) {
            count(&mut self.version_counts, namespace, is_undestroyed);
        }
        if let Some(old) = old {
            self.version_destructions.remove(&(old.due.running(), key, number));
            self.version_destructions_by_key.remove(&(key, number));
        }
        if let Some(new) = new {
            self.version_destructions.insert((new.due.running(), key, number));
            self.version_destructions_by_key.insert((key, number));
        }
    }

    /// Adds or removes a namespace's row.
    pub(crate) fn set_namespace(&mut self, name: &NamespaceName, row: &Namespace, is_present: bool) {
        self.dns_suffixes.set(name, row, is_present);
        if let NamespaceLifecycle::DestroyScheduled(scheduled) = row.lifecycle {
            set_item(&mut self.namespace_destructions, (scheduled.due.running(), name.clone()), is_present);
        }
    }

    pub(crate) fn update_spki(&mut self, old: Option<SpkiHash>, new: SpkiHash, holder: Principal) {
        if let Some(old) = old.filter(|old| *old != new) {
            self.spkis.remove(&old);
        }
        self.spkis.insert(new, holder);
    }

    /// Adds or removes a role binding's row.
    pub(crate) fn set_binding(&mut self, binding: &Binding, row: &RoleGrant, is_present: bool) {
        if let Some(expires) = row.expires {
            set_item(&mut self.binding_expiries, (expires.running(), binding.clone()), is_present);
        }
        if row.budget.is_some() {
            self.budgets.set_grant(binding, is_present);
        }
        if binding.role == Role::Deliverer {
            edit_set(&mut self.deliverers, &binding.scope, |set| set_item(set, binding.principal.clone(), is_present));
        }
        let Some(namespace) = binding.scope.namespace() else { return };
        edit_set(&mut self.namespace_bindings, namespace, |set| set_item(set, binding.clone(), is_present));
        if binding.role != Role::Deliverer {
            count(&mut self.binding_counts, namespace, is_present);
        }
    }

    /// Adds or removes a join token's row.
    pub(crate) fn set_token(&mut self, id: &TokenId, row: &Token, is_present: bool) {
        set_item(&mut self.token_expiries, (row.expires.running(), *id), is_present);
    }

    /// Adds or removes an idempotency record.
    pub(crate) fn set_idempotency_record(
        &mut self,
        key: &(RequestId, Principal),
        row: &IdempotencyRecord,
        is_present: bool,
    ) {
        let (id, principal) = key;
        self.request_shares.set(principal, (row.index, *id), is_present);
        set_item(&mut self.request_order, (row.index, key.clone()), is_present);
    }

    /// Adds or removes a principal's horizon.
    pub(crate) fn set_horizon(&mut self, key: &(Principal, bool), row: &Horizon, is_present: bool) {
        set_item(&mut self.horizons, (row.evicted, key.clone()), is_present);
    }

    /// Adds or removes a login role's row.
    pub(crate) fn set_login_role(&mut self, name: &LoginRoleName, row: &LoginRole, is_present: bool) {
        for selector in row.settings.selectors() {
            set_pair(&mut self.login_role_selectors, selector, name.clone(), is_present);
        }
    }

    /// Adds or removes a group's row.
    pub(crate) fn set_group(&mut self, name: &GroupName, row: &Group, is_present: bool) {
        for member in &row.members {
            edit_set(&mut self.memberships, member, |set| set_item(set, name.clone(), is_present));
        }
    }

    /// Adds or removes a response's row.
    pub(crate) fn set_response(&mut self, &id: &FindingId, row: &Response, is_present: bool) {
        if row.is_active() {
            edit_set(&mut self.active_responses, &row.subject.lowercase(), |set| set_item(set, id, is_present));
        }
        if let Some(credential) = row.revoked_credential() {
            edit_set(&mut self.revoked_credentials, credential, |set| set_item(set, id, is_present));
        }
    }

    /// Adds or removes an agent's row.
    pub(crate) fn set_agent(&mut self, name: &AgentName, row: &Agent, is_present: bool) {
        if row.revoked.is_some() {
            set_pair(&mut self.revoked_agents, name.clone(), row.revision, is_present);
        }
        if let Some(admission) = &row.admission {
            edit_set(&mut self.admitted_agents, &admission.attestor, |set| set_item(set, name.clone(), is_present));
        }
    }

    /// Adds or removes a registration entry's row.
    pub(crate) fn set_entry(&mut self, key: &(NamespaceName, EntryName), entry: &Arc<ca::Entry>, is_present: bool) {
        let (namespace, name) = key;
        let siblings = self.entries_by_parent.entry(entry.parent().clone()).or_default();
        set_pair(siblings, key.clone(), Arc::clone(entry), is_present);
        if siblings.is_empty() {
            self.entries_by_parent.remove(entry.parent());
        }
        if let Some(expires) = entry.deadline() {
            set_item(&mut self.entry_expiries, (expires.wall(), namespace.clone(), name.clone()), is_present);
            let key = (expires.running(), namespace.clone(), name.clone());
            set_item(&mut self.entry_running_expiries, key, is_present);
        }
        self.update_entry_bytes(namespace, entry, if is_present { u64::saturating_add } else { u64::saturating_sub });
        self.count_entry_id(namespace, entry, is_present);
        count(&mut self.entry_counts, namespace, is_present);
        let bytes = memory::entry_bytes(entry);
        let (old, new) = if is_present { (0, bytes) } else { (bytes, 0) };
        self.entry_memory.replace(namespace, old, new);
        count(&mut self.svid_ttls, &entry.spec().longest_ttl(), is_present);
    }

    fn count_entry_id(&mut self, namespace: &NamespaceName, entry: &ca::Entry, is_present: bool) {
        let spec = entry.spec();
        if !spec.path().contains('{') {
            count(&mut self.entry_paths, &spec.path().to_owned(), is_present);
            return;
        }
        let templates = self.entry_templates.entry(namespace.clone()).or_default();
        count(templates, &spec.spiffe_id, is_present);
        if templates.is_empty() {
            self.entry_templates.remove(namespace);
        }
    }

    fn update_entry_bytes(&mut self, namespace: &NamespaceName, entry: &ca::Entry, change: fn(u64, u64) -> u64) {
        let sizes = self.entry_bytes.entry(entry.parent().clone()).or_default();
        let bytes = change(sizes.get(namespace).copied().unwrap_or_default(), entry.spec().delivered_bytes());
        set_total(sizes, namespace, bytes);
        if sizes.is_empty() {
            self.entry_bytes.remove(entry.parent());
        }
    }
}
