//! The write functions of the tables that `schema.rs` marks `custom`. Each keeps the indexes consistent. Both the
//! command handlers and the snapshot reader use them.

use std::sync::Arc;

use kms::key::ChangeStamp;
use types::{
    AgentName, AliasName, EntryName, KeyName, NamespaceName, NodeId, OperatorName, Principal, Revision, SpkiHash,
};

use super::State;
use super::indexes::edit::count;
use super::indexes::memory::key_bytes;
use crate::model::{Agent, Alias, Destruction, Namespace, Node, Operator, Progress, VersionKey};

impl State {
    pub(crate) const fn progress_mut(&mut self) -> &mut Progress {
        &mut self.progress
    }

    pub(crate) fn put_namespace(&mut self, name: NamespaceName, row: Namespace) {
        let old_prefixes = self.namespace_table.get(&name).into_iter().flat_map(|old| old.owned_path_prefixes());
        if !old_prefixes.eq(row.owned_path_prefixes()) {
            let others = self.indexes.path_prefixes.iter().filter(|(_, owner)| **owner != name);
            let owners = others.chain(row.owned_path_prefixes().map(|prefix| (prefix, &name)));
            self.indexes.path_prefixes = owners.map(|(prefix, owner)| (prefix.clone(), owner.clone())).collect();
        }
        if let Some(old) = self.namespace_table.get(&name) {
            self.indexes.set_namespace(&name, old, false);
        }
        self.indexes.set_namespace(&name, &row, true);
        self.namespace_table.put(name, row);
    }

    pub(crate) fn put_operator(&mut self, name: OperatorName, row: Operator) {
        let spki = row.spki;
        let old = self.operator_table.put(name.clone(), row);
        self.indexes.update_spki(old.map(|old| old.spki), spki, Principal::Operator(name));
    }

    pub(crate) fn put_agent(&mut self, name: AgentName, row: Agent) {
        let spki = row.spki;
        if let Some(old) = self.agent_table.get(&name) {
            self.indexes.set_agent(&name, old, false);
        }
        self.indexes.set_agent(&name, &row, true);
        let old = self.agent_table.put(name.clone(), row);
        self.indexes.update_spki(old.map(|old| old.spki), spki, Principal::Agent(name));
    }

    pub(crate) fn remove_agent(&mut self, name: &AgentName) {
        if let Some(old) = self.agent_table.remove(name) {
            self.indexes.set_agent(name, &old, false);
            self.indexes.spkis.remove(&old.spki);
        }
    }

    pub(crate) fn put_node(&mut self, id: NodeId, row: Node) {
        let spki = row.info.spki;
        let old = self.node_table.put(id, row);
        self.indexes.update_spki(old.map(|old| old.info.spki), spki, Principal::Node(id));
    }

    pub(crate) fn remove_node(&mut self, id: NodeId) {
        self.report_table.remove(&id);
        self.activity_cursor_table.remove(&id);
        if let Some(old) = self.node_table.remove(&id) {
            self.indexes.spkis.remove(&old.info.spki);
        }
    }

    pub(crate) fn put_key(&mut self, namespace: NamespaceName, name: KeyName, row: kms::Key) {
        let row = Arc::new(row);
        let old = self.key_table.put_shared((namespace.clone(), name.clone()), Arc::clone(&row));
        self.indexes.update_key((&namespace, &name), old.as_deref(), &row);
        let may_become_due = |key: &kms::Key| key.usage.is_counted() || key.exposed_through > 0;
        if may_become_due(&row) || old.as_deref().is_some_and(may_become_due) {
            self.indexes.set_usage((&namespace, &name), &row, self.usage_table.get(&(row.id, row.primary)));
        }
    }

    /// Removes a key's tombstone, after all its versions were removed.
    ///
    /// A key that was destroyed with its namespace is not marked destroyed yet, so this function marks it first.
    /// Marking removes the key from all indexes except `key_ids`, `destroyed_keys` and `key_memory`.
    pub(crate) fn remove_key(&mut self, namespace: &NamespaceName, name: &KeyName, at: ChangeStamp) {
        let row_key = (namespace.clone(), name.clone());
        let Some(mut key) = self.key_table.get(&row_key).cloned() else { return };
        key.destroy(at);
        let id = key.id;
        let bytes = key_bytes(&key);
        self.put_key(namespace.clone(), name.clone(), key);
        self.indexes.key_memory.replace(namespace, bytes, 0);
        self.key_table.remove(&row_key);
        self.indexes.key_ids.remove(&id);
        self.indexes.destroyed_keys.remove(&(at.now.running, id));
    }

    /// Stores the usage quota granted for a key version.
    pub(crate) fn put_usage(&mut self, version: VersionKey, row: kms::VersionUsage) {
        self.usage_table.put(version, row);
        self.index_usage(version);
    }

    fn index_usage(&mut self, (id, number): VersionKey) {
        let row_key = self.indexes.key_ids.get(&id).cloned();
        let key = row_key.as_ref().and_then(|row_key| self.key_table.get(row_key)).filter(|key| key.primary == number);
        if let Some(((namespace, name), key)) = row_key.as_ref().zip(key) {
            self.indexes.set_usage((namespace, name), key, self.usage_table.get(&(id, number)));
        }
    }

    pub(crate) fn put_version(&mut self, key: VersionKey, row: kms::KeyVersion) {
        let scheduled = row.scheduled_destruction();
        let is_undestroyed = row.state != kms::VersionState::Destroyed;
        let old = self.version_table.put(key, row);
        self.indexes.update_version(key, old.and_then(|old| old.scheduled_destruction()), scheduled, is_undestroyed);
    }

    /// Removes a version with its activity and usage rows.
    pub(crate) fn remove_version(&mut self, key: VersionKey) {
        self.activity_table.remove(&key);
        if self.usage_table.remove(&key).is_some() {
            self.index_usage(key);
        }
        if let Some(old) = self.version_table.remove(&key) {
            self.indexes.update_version(key, old.scheduled_destruction(), None, false);
        }
    }

    pub(crate) fn put_entry(&mut self, namespace: NamespaceName, name: EntryName, row: ca::Entry) {
        self.remove_entry(&namespace, &name);
        let row = Arc::new(row);
        let key = (namespace, name);
        self.indexes.set_entry(&key, &row, true);
        self.entry_table.put_shared(key, row);
    }

    pub(crate) fn remove_entry(&mut self, namespace: &NamespaceName, name: &EntryName) {
        let key = (namespace.clone(), name.clone());
        if let Some(old) = self.entry_table.remove(&key) {
            self.indexes.set_entry(&key, &old, false);
        }
    }

    pub(crate) fn put_authority(&mut self, row: ca::Authority) {
        self.authority_table.put(row.key, row);
    }

    pub(crate) fn remove_authority(&mut self, key: &SpkiHash) {
        self.authority_table.remove(key);
    }

    pub(crate) fn put_destruction(&mut self, revision: Revision, row: Destruction) {
        if let Some(old) = self.destruction_table.get(&revision) {
            self.indexes.subjects.set_receipt(old, false);
        }
        self.indexes.subjects.set_receipt(&row, true);
        self.indexes.receipts.insert((row.key, revision));
        self.destruction_table.put(revision, row);
    }

    pub(crate) fn remove_destruction(&mut self, revision: Revision) {
        if let Some(old) = self.destruction_table.remove(&revision) {
            self.indexes.subjects.set_receipt(&old, false);
            self.indexes.receipts.remove(&(old.key, revision));
        }
    }

    pub(crate) fn put_alias(&mut self, namespace: NamespaceName, name: AliasName, row: Alias) {
        if self.alias_table.put((namespace.clone(), name), row).is_none() {
            count(&mut self.indexes.alias_counts, &namespace, true);
        }
    }

    pub(crate) fn remove_alias(&mut self, namespace: &NamespaceName, name: &AliasName) {
        if self.alias_table.remove(&(namespace.clone(), name.clone())).is_some() {
            count(&mut self.indexes.alias_counts, namespace, false);
        }
    }
}
