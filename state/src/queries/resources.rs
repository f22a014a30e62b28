//! Queries on keys, key versions, aliases and registration entries.

use std::ops::{Bound, RangeInclusive};

use types::{AliasName, EntryName, KeyId, KeyName, NamespaceName};

use super::page::{Page, page};
use crate::State;
use crate::rows::Alias;

impl State {
    /// Returns a key by name.
    #[must_use]
    pub fn key(&self, namespace: &NamespaceName, name: &KeyName) -> Option<&kms::Key> {
        self.key_table().get(&(namespace.clone(), name.clone()))
    }

    /// Returns a key, with its namespace and name, by the ID that ciphertexts carry.
    #[must_use]
    pub fn key_by_id(&self, id: &KeyId) -> Option<(&NamespaceName, &KeyName, &kms::Key)> {
        let (namespace, name) = self.indexes().key_ids.get(id)?;
        Some((namespace, name, self.key(namespace, name)?))
    }

    /// Returns a page of a namespace's keys after `after`, ordered by name.
    #[must_use]
    pub fn keys(
        &self,
        namespace: &NamespaceName,
        after: Option<&KeyName>,
        size: usize,
    ) -> Page<(&KeyName, &kms::Key), KeyName> {
        let rows = match after {
            Some(after) => {
                self.key_table().range((Bound::Excluded((namespace.clone(), after.clone())), Bound::Unbounded))
            }
            None => self.key_table().range((lower_bound(namespace, KeyName::parse), Bound::Unbounded)),
        };
        let in_namespace = rows.map(|((ns, name), key)| (ns, name, key)).take_while(|(ns, _, _)| *ns == namespace);
        page(in_namespace.map(|(_, name, key)| (name, key)), size, |(name, _)| (*name).clone())
    }

    /// Returns the names of all keys in a namespace, in order.
    pub(super) fn keys_in(&self, namespace: &NamespaceName) -> impl Iterator<Item = (&NamespaceName, &KeyName)> {
        let rows = self.key_table().range((lower_bound(namespace, KeyName::parse), Bound::Unbounded));
        rows.map(|((row_namespace, name), _)| (row_namespace, name))
            .take_while(move |(row_namespace, _)| *row_namespace == namespace)
    }

    /// Returns the number of keys, including tombstones.
    #[must_use]
    pub fn key_count(&self) -> u64 {
        self.key_table().len() as u64
    }

    /// Returns the number of keys that are not destroyed, on their own or with their namespace.
    pub(crate) fn live_key_count(&self) -> u64 {
        self.undestroyed_namespaces().map(|(name, _)| self.indexes().key_count(name).all).sum()
    }

    /// Returns all keys, ordered by namespace and name.
    pub fn all_keys(&self) -> impl Iterator<Item = (&(NamespaceName, KeyName), &kms::Key)> {
        self.key_table().iter()
    }

    /// Returns all versions of a key, oldest first.
    pub fn all_versions(&self, id: &KeyId) -> impl DoubleEndedIterator<Item = (u32, &kms::KeyVersion)> {
        self.version_table().range((*id, 0)..=(*id, u32::MAX)).map(|((_, number), row)| (*number, row))
    }

    /// Returns the versions in `numbers` that are not destroyed, oldest first. Uses an index, so destroyed versions
    /// cost nothing.
    pub(crate) fn undestroyed_versions(
        &self,
        id: &KeyId,
        numbers: RangeInclusive<u32>,
    ) -> impl DoubleEndedIterator<Item = (u32, &kms::KeyVersion)> {
        let (first, last) = numbers.into_inner();
        let is_undestroyed = |row: &&kms::KeyVersion| row.state != kms::VersionState::Destroyed;
        let oldest = (first..=last).contains(&1).then(|| self.key_version(id, 1).filter(is_undestroyed)).flatten();
        let later = if first <= last { (*id, first)..=(*id, last) } else { (*id, 0)..=(*id, 0) };
        let later = self.indexes().later_versions.range(later);
        let later = later.filter_map(|(id, number)| self.key_version(id, *number).map(|row| (*number, row)));
        oldest.map(|row| (1, row)).into_iter().chain(later)
    }

    /// Returns the versions of a key that are individually scheduled for destruction, newest first. Uses an index, so
    /// other versions cost nothing.
    pub fn versions_scheduled_for_destruction(&self, id: &KeyId) -> impl Iterator<Item = (u32, &kms::KeyVersion)> {
        let scheduled = self.indexes().version_destructions_by_key.range((*id, 0)..=(*id, u32::MAX)).rev();
        scheduled.filter_map(|(id, number)| self.key_version(id, *number).map(|row| (*number, row)))
    }

    /// Returns one version of a key, without scanning the others.
    #[must_use]
    pub fn key_version(&self, id: &KeyId, version: u32) -> Option<&kms::KeyVersion> {
        self.version_table().get(&(*id, version))
    }

    /// Returns a page of a key's versions below `below`, newest first.
    #[must_use]
    pub fn key_versions(&self, id: &KeyId, below: Option<u32>, size: usize) -> Page<(u32, &kms::KeyVersion), u32> {
        let last = below.map_or(Bound::Included((*id, u32::MAX)), |below| Bound::Excluded((*id, below)));
        let rows = self.version_table().range((Bound::Included((*id, 0)), last)).rev();
        page(rows.map(|((_, number), row)| (*number, row)), size, |(number, _)| *number)
    }

    /// Returns an alias by name.
    #[must_use]
    pub fn alias(&self, namespace: &NamespaceName, name: &AliasName) -> Option<&Alias> {
        self.alias_table().get(&(namespace.clone(), name.clone()))
    }

    /// Returns a page of a namespace's aliases after `after`, ordered by name.
    #[must_use]
    pub fn aliases(
        &self,
        namespace: &NamespaceName,
        after: Option<&AliasName>,
        size: usize,
    ) -> Page<(&AliasName, &Alias), AliasName> {
        let rows = match after {
            Some(after) => {
                self.alias_table().range((Bound::Excluded((namespace.clone(), after.clone())), Bound::Unbounded))
            }
            None => self.alias_table().range((lower_bound(namespace, AliasName::parse), Bound::Unbounded)),
        };
        let in_namespace = rows.map(|((ns, name), alias)| (ns, name, alias)).take_while(|(ns, _, _)| *ns == namespace);
        page(in_namespace.map(|(_, name, alias)| (name, alias)), size, |(name, _)| (*name).clone())
    }

    /// Returns a registration entry by name.
    #[must_use]
    pub fn entry(&self, namespace: &NamespaceName, name: &EntryName) -> Option<&ca::Entry> {
        self.entry_table().get(&(namespace.clone(), name.clone()))
    }

    /// Returns a page of a namespace's registration entries after `after`, ordered by name.
    #[must_use]
    pub fn entries(
        &self,
        namespace: &NamespaceName,
        after: Option<&EntryName>,
        size: usize,
    ) -> Page<(&EntryName, &ca::Entry), EntryName> {
        let rows = match after {
            Some(after) => {
                self.entry_table().range((Bound::Excluded((namespace.clone(), after.clone())), Bound::Unbounded))
            }
            None => self.entry_table().range((lower_bound(namespace, EntryName::parse), Bound::Unbounded)),
        };
        let in_namespace = rows.map(|((ns, name), entry)| (ns, name, entry)).take_while(|(ns, _, _)| *ns == namespace);
        page(in_namespace.map(|(_, name, entry)| (name, entry)), size, |(name, _)| (*name).clone())
    }
}

/// Returns the lower bound of a namespace's rows. `a` sorts before every other valid name.
fn lower_bound<N, E>(namespace: &NamespaceName, parse: impl Fn(&str) -> Result<N, E>) -> Bound<(NamespaceName, N)> {
    parse("a").map_or(Bound::Unbounded, |first| Bound::Included((namespace.clone(), first)))
}
