//! A table of replicated state: a persistent ordered map that updates its hash on every write.
//!
//! Cloning is O(1) and shares rows (`docs/adr/0006`), so a snapshot can be written from a clone while `apply`
//! continues. Rows can only be replaced as a whole, so no write can bypass the hash.

use std::ops::RangeBounds;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::row_sum::RowSum;

/// An ordered map of rows of one type.
#[derive(Clone)]
pub(crate) struct Table<K, V> {
    /// The table number, which is part of every row's hash and snapshot encoding.
    id: TableId,
    rows: OrdMap<K, Arc<V>>,
    sum: RowSum,
}

/// Table numbers as stored in snapshots. Numbers are never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub(crate) enum TableId {
    Cluster = 1,
    Progress = 2,
    Namespaces = 3,
    Operators = 4,
    Bindings = 5,
    Agents = 6,
    Nodes = 7,
    Reports = 8,
    Tokens = 9,
    RevokedSpkis = 10,
    Keys = 11,
    Versions = 12,
    Entries = 13,
    Authorities = 14,
    IdempotencyRecords = 15,
    Horizons = 16,
    Version = 17,
    Settings = 18,
    Quarantines = 19,
    Destructions = 20,
    Erasures = 21,
    RemovedNodes = 22,
    RootKeys = 23,
    JournalRows = 24,
    GenerationHistory = 25,
    Recoveries = 26,
    PeerUnseal = 27,
    Aliases = 28,
    Usages = 29,
    Activities = 30,
    ActivityCursors = 31,
    ActivityCoverage = 32,
    Approvals = 33,
    ApprovalRules = 34,
    Attestors = 35,
    Revocations = 36,
    Federations = 37,
    LastUses = 38,
    ApiTls = 39,
    AuditLogs = 40,
    AuditSinks = 41,
    PolicySets = 42,
    Groups = 43,
    Issuers = 44,
    AccessTokens = 45,
    ScimUsers = 46,
    ScimGroups = 47,
    Signals = 48,
    Postures = 49,
    Rules = 50,
    IndicatorLists = 51,
    Canaries = 52,
    Windows = 53,
    SecuritySettings = 54,
    Findings = 55,
    Responses = 56,
    Subjects = 57,
    Holds = 58,
    Exceptions = 59,
    CheckStatuses = 60,
    CertificateIssuers = 61,
    CertificateProfiles = 62,
    Certificates = 63,
    AcmeKeys = 64,
    AcmeAccounts = 65,
    AcmeOrders = 66,
    Compromise = 67,
}

impl TableId {
    /// Returns the table with the given number.
    pub(crate) fn from_byte(byte: u8) -> Option<Self> {
        use TableId as T;
        [
            T::Cluster,
            T::Progress,
            T::Namespaces,
            T::Operators,
            T::Bindings,
            T::Agents,
            T::Nodes,
            T::Reports,
            T::Tokens,
            T::RevokedSpkis,
            T::Keys,
            T::Versions,
            T::Entries,
            T::Authorities,
            T::IdempotencyRecords,
            T::Horizons,
            T::Version,
            T::Settings,
            T::Quarantines,
            T::Destructions,
            T::Erasures,
            T::RemovedNodes,
            T::RootKeys,
            T::JournalRows,
            T::GenerationHistory,
            T::Recoveries,
            T::PeerUnseal,
            T::Aliases,
            T::Usages,
            T::Activities,
            T::ActivityCursors,
            T::ActivityCoverage,
            T::Approvals,
            T::ApprovalRules,
            T::Attestors,
            T::Revocations,
            T::Federations,
            T::LastUses,
            T::ApiTls,
            T::AuditLogs,
            T::AuditSinks,
            T::PolicySets,
            T::Groups,
            T::Issuers,
            T::AccessTokens,
            T::ScimUsers,
            T::ScimGroups,
            T::Signals,
            T::Postures,
            T::Rules,
            T::IndicatorLists,
            T::Canaries,
            T::Windows,
            T::SecuritySettings,
            T::Findings,
            T::Responses,
            T::Subjects,
            T::Holds,
            T::Exceptions,
            T::CheckStatuses,
            T::CertificateIssuers,
            T::CertificateProfiles,
            T::Certificates,
            T::AcmeKeys,
            T::AcmeAccounts,
            T::AcmeOrders,
            T::Compromise,
        ]
        .into_iter()
        .find(|id| *id as u8 == byte)
    }
}

impl<K, V> Table<K, V>
where
    K: Ord + Clone + Serialize + DeserializeOwned,
    V: Serialize + DeserializeOwned,
{
    pub(crate) fn new(id: TableId) -> Self {
        Self { id, rows: OrdMap::new(), sum: RowSum::default() }
    }

    pub(crate) const fn id(&self) -> TableId {
        self.id
    }

    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        self.rows.get(key).map(AsRef::as_ref)
    }

    pub(crate) fn contains(&self, key: &K) -> bool {
        self.rows.contains_key(key)
    }

    /// Inserts or replaces a row, and returns the previous one.
    pub(crate) fn put(&mut self, key: K, row: V) -> Option<Arc<V>> {
        self.put_shared(key, Arc::new(row))
    }

    /// Like [`Self::put`], for a row that an index also holds.
    pub(crate) fn put_shared(&mut self, key: K, row: Arc<V>) -> Option<Arc<V>> {
        self.sum.add(self.id as u8, &key, row.as_ref());
        let old = self.rows.insert(key.clone(), row);
        if let Some(old) = &old {
            self.sum.subtract(self.id as u8, &key, old.as_ref());
        }
        old
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<Arc<V>> {
        let old = self.rows.remove(key)?;
        self.sum.subtract(self.id as u8, key, old.as_ref());
        Some(old)
    }

    pub(crate) fn first(&self) -> Option<(&K, &V)> {
        self.rows.get_min().map(|(key, row)| (key, row.as_ref()))
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> + Clone {
        self.rows.iter().map(|(key, row)| (key, row.as_ref()))
    }

    pub(crate) fn range(&self, range: impl RangeBounds<K>) -> impl DoubleEndedIterator<Item = (&K, &V)> + Clone {
        self.rows.range(range).map(|(key, row)| (key, row.as_ref()))
    }

    /// Returns the rows that differ from an older clone, as `(key, old, new)`. Shared subtrees are skipped, so the cost
    /// depends on the number of changes.
    pub(crate) fn changes_since<'a>(
        &'a self,
        older: &'a Self,
    ) -> impl Iterator<Item = (&'a K, Option<&'a V>, Option<&'a V>)>
    where
        V: PartialEq,
    {
        older.rows.diff(&self.rows).map(|change| match change {
            DiffItem::Add(key, row) => (key, None, Some(row.as_ref())),
            DiffItem::Update { old: (_, old_row), new: (key, new_row) } => {
                (key, Some(old_row.as_ref()), Some(new_row.as_ref()))
            }
            DiffItem::Remove(key, row) => (key, Some(row.as_ref()), None),
        })
    }

    /// Returns the incrementally maintained hash over all rows.
    pub(crate) const fn sum(&self) -> &RowSum {
        &self.sum
    }

    /// Recomputes the hash from the rows.
    pub(crate) fn recompute_sum(&self) -> RowSum {
        let mut sum = RowSum::default();
        for (key, row) in self.iter() {
            sum.add(self.id as u8, key, row);
        }
        sum
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn incremental_hash_matches_recomputed_hash(writes in proptest::collection::vec((0u8..20, any::<Option<u32>>()), 0..60)) {
            let mut table = Table::<u8, u32>::new(TableId::Keys);
            let before = table.clone();
            for (key, row) in writes {
                match row {
                    Some(row) => drop(table.put(key, row)),
                    None => drop(table.remove(&key)),
                }
                prop_assert_eq!(*table.sum(), table.recompute_sum());
            }
            prop_assert_eq!(before.len(), 0);
            prop_assert_eq!(*before.sum(), RowSum::default());
        }
    }

    #[test]
    fn table_numbers_round_trip() {
        for byte in 1..=67 {
            assert_eq!(TableId::from_byte(byte).map(|id| id as u8), Some(byte));
        }
        assert_eq!(TableId::from_byte(0), None);
        assert_eq!(TableId::from_byte(68), None);
    }
}
