//! A table of replicated state: a persistent ordered map that updates its hash on every write.
//!
//! Cloning is O(1) and shares rows (ADR 0006), so a snapshot can be written from a clone while `apply`
//! continues. Rows can only be replaced as a whole, so no write can bypass the hash.
//!
//! The map's code is large, and is compiled again for each key and value type. So rows are stored as trait objects,
//! and so are keys except in a [`HotTable`]. A table accepts only its own types, so its downcasts always succeed.

use std::any::Any;
use std::borrow::Borrow;
use std::cmp::Ordering;
use std::marker::PhantomData;
use std::ops::RangeBounds;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use serde::Serialize;

use super::codec::Encode;
use super::row_sum::RowSum;

/// An ordered map from `K` to `V`. Keys are stored as `S`.
#[derive(Clone)]
pub(crate) struct Table<K, V, S = AnyKey> {
    rows: Rows<S>,
    types: PhantomData<fn() -> (K, V)>,
}

/// A table that is read on most requests, or may be very large. Its keys need no allocation and no dynamic call.
pub(crate) type HotTable<K, V> = Table<K, V, K>;

impl<K: 'static, V: Row, S: StoredKey<K>> Table<K, V, S> {
    pub(super) fn new(number: u8) -> Self {
        let rows = Rows { number, map: OrdMap::new(), sum: RowSum::default(), is_next_row_hashed: false };
        Self { rows, types: PhantomData }
    }

    pub(super) const fn number(&self) -> u8 {
        self.rows.number
    }

    pub(super) fn as_any(&self) -> &dyn AnyTable {
        &self.rows
    }

    /// Returns the incrementally maintained hash over all rows.
    pub(crate) const fn sum(&self) -> &RowSum {
        &self.rows.sum
    }

    pub(crate) fn len(&self) -> usize {
        self.rows.map.len()
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        self.rows.map.get(S::lookup(key))?.get()
    }

    pub(crate) fn contains(&self, key: &K) -> bool {
        self.rows.map.contains_key(S::lookup(key))
    }

    /// Adds the hash of the row that is put next, so that it is not encoded again. The caller must have checked that the
    /// row encodes to the hashed bytes.
    pub(super) fn add_next_row_hash(&mut self, hash: &RowSum) {
        self.rows.sum.merge(hash);
        self.rows.is_next_row_hashed = true;
    }

    /// Inserts or replaces a row, and returns the previous one.
    pub(super) fn put(&mut self, key: K, row: V) -> Option<Arc<V>> {
        self.put_shared(key, Arc::new(row))
    }

    /// Like [`Self::put`], for a row that an index also holds.
    pub(super) fn put_shared(&mut self, key: K, row: Arc<V>) -> Option<Arc<V>> {
        self.rows.put(S::store(key), AnyRow(row))?.into_shared()
    }

    pub(super) fn remove(&mut self, key: &K) -> Option<Arc<V>> {
        let (key, old) = self.rows.map.remove_with_key(S::lookup(key))?;
        self.rows.sum.subtract(self.rows.number, &key, &*old.0);
        old.into_shared()
    }

    pub(crate) fn first(&self) -> Option<(&K, &V)> {
        self.rows.map.get_min().and_then(|(key, row)| Self::typed((key, row)))
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> + Clone {
        self.rows.map.iter().filter_map(Self::typed)
    }

    pub(crate) fn range(&self, range: impl RangeBounds<K>) -> impl DoubleEndedIterator<Item = (&K, &V)> + Clone {
        let bounds = (range.start_bound().map(S::lookup), range.end_bound().map(S::lookup));
        self.rows.map.range::<_, S::Lookup>(bounds).filter_map(Self::typed)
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
        older.rows.map.diff(&self.rows.map).filter_map(|change| {
            let (key, old, new) = match change {
                DiffItem::Add(key, row) => (key, None, row.get()),
                DiffItem::Update { old: (_, old), new: (key, new) } => (key, old.get(), new.get()),
                DiffItem::Remove(key, row) => (key, row.get(), None),
            };
            (old != new).then_some((key.get()?, old, new))
        })
    }

    fn typed<'a>((key, row): (&'a S, &'a AnyRow)) -> Option<(&'a K, &'a V)> {
        Some((key.get()?, row.get()?))
    }
}

/// A table of any key and row type. Code that visits all tables uses this, so that it is compiled only once.
pub(super) trait AnyTable {
    fn number(&self) -> u8;

    /// Returns the incrementally maintained hash over all rows.
    fn stored_sum(&self) -> &RowSum;

    /// Returns the keys and rows, ordered by key.
    fn rows(&self) -> Box<dyn Iterator<Item = (&dyn Encode, &dyn Encode)> + '_>;
}

impl dyn AnyTable + '_ {
    /// Recomputes the hash from the rows.
    pub(super) fn recompute_sum(&self) -> RowSum {
        let mut sum = RowSum::default();
        self.rows().for_each(|(key, row)| sum.add(self.number(), key, row));
        sum
    }
}

/// The contents of a table, without the type of its rows.
#[derive(Clone)]
struct Rows<S> {
    /// The table number, which is part of every row's hash and snapshot encoding.
    number: u8,
    map: OrdMap<S, AnyRow>,
    sum: RowSum,
    /// See [`Table::add_next_row_hash`].
    is_next_row_hashed: bool,
}

impl<S: Ord + Clone + Encode> Rows<S> {
    fn put(&mut self, key: S, row: AnyRow) -> Option<AnyRow> {
        if !std::mem::take(&mut self.is_next_row_hashed) {
            self.sum.add(self.number, &key, &*row.0);
        }
        let old = self.map.insert(key.clone(), row)?;
        self.sum.subtract(self.number, &key, &*old.0);
        Some(old)
    }
}

impl<S: Ord + Encode> AnyTable for Rows<S> {
    fn number(&self) -> u8 {
        self.number
    }

    fn stored_sum(&self) -> &RowSum {
        &self.sum
    }

    fn rows(&self) -> Box<dyn Iterator<Item = (&dyn Encode, &dyn Encode)> + '_> {
        Box::new(self.map.iter().map(|(key, row)| (key as &dyn Encode, &*row.0 as &dyn Encode)))
    }
}

/// A type that can be a row.
pub(crate) trait Row: Any + Encode + Send + Sync {}

impl<V: Any + Serialize + Send + Sync> Row for V {}

/// A row of any type. Only clones of the same `AnyRow` are equal.
#[derive(Clone)]
struct AnyRow(Arc<dyn Row>);

impl AnyRow {
    fn get<V: Any>(&self) -> Option<&V> {
        <dyn Any>::downcast_ref(&*self.0)
    }

    fn into_shared<V: Row>(self) -> Option<Arc<V>> {
        Arc::<dyn Any + Send + Sync>::downcast(self.0).ok()
    }
}

impl PartialEq for AnyRow {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// The form in which a table stores a key of type `K`: the key itself, or an [`AnyKey`].
pub(crate) trait StoredKey<K>: Ord + Clone + Encode + Borrow<<Self as StoredKey<K>>::Lookup> + 'static {
    /// The form in which a key is looked up.
    type Lookup: Ord + ?Sized + 'static;

    fn store(key: K) -> Self;
    fn lookup(key: &K) -> &Self::Lookup;
    fn get(&self) -> Option<&K>;
}

impl<K: Ord + Clone + Serialize + 'static> StoredKey<K> for K {
    type Lookup = K;

    fn store(key: K) -> K {
        key
    }

    fn lookup(key: &K) -> &K {
        key
    }

    fn get(&self) -> Option<&K> {
        Some(self)
    }
}

/// A key of any type.
#[derive(Clone, Eq, PartialOrd, Ord)]
pub(crate) struct AnyKey(Arc<dyn Key>);

impl PartialEq for AnyKey {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl<K: Any + Ord + Serialize + Send + Sync> StoredKey<K> for AnyKey {
    type Lookup = dyn Key;

    fn store(key: K) -> Self {
        Self(Arc::new(key))
    }

    fn lookup(key: &K) -> &dyn Key {
        key
    }

    fn get(&self) -> Option<&K> {
        <dyn Any>::downcast_ref(&*self.0)
    }
}

impl Borrow<dyn Key> for AnyKey {
    fn borrow(&self) -> &dyn Key {
        &*self.0
    }
}

impl Encode for AnyKey {
    fn encode_into(&self, bytes: &mut Vec<u8>) {
        self.0.encode_into(bytes);
    }
}

/// A type that can be a key. Unlike `Ord`, this can be a trait object.
pub(crate) trait Key: Row {
    fn compare(&self, other: &dyn Any) -> Ordering;
}

impl<K: Any + Ord + Serialize + Send + Sync> Key for K {
    fn compare(&self, other: &dyn Any) -> Ordering {
        other.downcast_ref().map_or(Ordering::Less, |other| self.cmp(other))
    }
}

impl Ord for dyn Key {
    fn cmp(&self, other: &Self) -> Ordering {
        self.compare(other)
    }
}

impl PartialOrd for dyn Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for dyn Key {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for dyn Key {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    /// Applies the writes to a table and to a `BTreeMap`, and compares them after each one.
    fn check<S: StoredKey<u8>>(writes: &[(u8, Option<u32>)]) {
        let mut table = Table::<u8, u32, S>::new(11);
        let mut model = BTreeMap::new();
        for &(key, row) in writes {
            let older = table.clone();
            let older_model = model.clone();
            let (old, expected) = match row {
                Some(row) => (table.put(key, row), model.insert(key, row)),
                None => (table.remove(&key), model.remove(&key)),
            };
            assert_eq!(old.as_deref(), expected.as_ref());
            assert_eq!((table.get(&key), table.contains(&key)), (row.as_ref(), row.is_some()));
            assert_eq!((table.len(), table.first()), (model.len(), model.first_key_value()));
            assert!(table.iter().eq(&model) && older.iter().eq(&older_model));
            assert!(table.range(key / 2..=key).rev().eq(model.range(key / 2..=key).rev()));
            let change = (expected != row).then_some((&key, expected.as_ref(), row.as_ref()));
            assert!(table.changes_since(&older).eq(change));
            for table in [&table, &older] {
                assert_eq!(*table.sum(), table.as_any().recompute_sum());
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn incremental_hash_matches_recomputed_hash(
            writes in prop::collection::vec((0u8..40, prop::option::weighted(0.8, 0u32..3)), 0..60),
        ) {
            check::<u8>(&writes);
            check::<AnyKey>(&writes);
        }
    }
}
