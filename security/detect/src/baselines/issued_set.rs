//! The [`IssuedSet`]: the X.509-SVIDs that nodes have issued, in 32 bytes each (ADR 0049).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use types::Millis;

use super::HOUR;

/// The certificates that any tenant may add. A million workloads with the default lifetime need 8 million.
const SHARED_MAX: usize = 9_000_000;
/// The rest, up to this total, is reserved for tenants that have fewer than [`RESERVED_PER_TENANT`].
const TOTAL_MAX: usize = 12_000_000;
const RESERVED_PER_TENANT: usize = 1_000_000;
/// The bits of a key that select its shard. A row does not need them, and has the hour of its removal in their place.
const LOW_BITS: u64 = 0xfff;

/// A map from evenly distributed keys to values, as sorted arrays. A key can have several values.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct IssuedSet {
    shards: Vec<Vec<(u64, u64)>>,
    /// The number of certificates by tenant and hour of removal, and their sum.
    counts: BTreeMap<(u64, u64), usize>,
    len: usize,
}

impl IssuedSet {
    /// Adds the keys and values of one certificate until the observed time `until`, which is rounded up to an hour and
    /// at most a month away. Returns false if the tenant has no room.
    pub(super) fn insert(&mut self, rows: [(u64, u64); 2], tenant: u64, until: Millis) -> bool {
        let owned = || self.counts.range((tenant, 0)..=(tenant, u64::MAX)).map(|(_, count)| *count);
        if self.len >= TOTAL_MAX
            || (self.len >= SHARED_MAX && owned().fold(0, usize::saturating_add) >= RESERVED_PER_TENANT)
        {
            return false;
        }
        let hour = until.0.div_ceil(HOUR.0);
        self.counts.entry((tenant, hour)).and_modify(|count| *count = count.saturating_add(1)).or_insert(1);
        self.len += 1;
        self.shards.resize(LOW_BITS as usize + 1, Vec::new());
        for (key, value) in rows {
            let Some(shard) = self.shards.get_mut((key & LOW_BITS) as usize) else { continue };
            if shard.len() == shard.capacity() {
                // Doubling would leave up to half of the memory unused.
                shard.reserve_exact(shard.len() / 16 + 4);
            }
            let row = (key & !LOW_BITS | hour & LOW_BITS, value);
            shard.insert(shard.partition_point(|other| other.0 < row.0), row);
        }
        true
    }

    /// Returns the value of a key, and the whole hours from the start of the current one until it is removed. If
    /// `expected` is set, other values are ignored.
    pub(super) fn get(&self, key: u64, expected: Option<u64>, now: Millis) -> Option<(u64, u64)> {
        let shard = self.shards.get((key & LOW_BITS) as usize)?;
        let rest = shard.get(shard.partition_point(|row| row.0 < key & !LOW_BITS)..)?;
        let mut rows = rest.iter().take_while(|row| row.0 <= key | LOW_BITS);
        rows.find(|row| expected.is_none_or(|value| value == row.1)).map(|row| (row.1, hours_left(row.0, now)))
    }

    /// Removes the certificates whose time has come. Call it at least once a month of observed time.
    pub(super) fn expire(&mut self, now: Millis) {
        for shard in &mut self.shards {
            shard.retain(|row| (1..LOW_BITS / 2).contains(&hours_left(row.0, now)));
            shard.shrink_to(2 * shard.len());
        }
        self.counts.retain(|(_, hour), _| *hour > now.0 / HOUR.0);
        self.len = self.counts.values().copied().fold(0, usize::saturating_add);
    }
}

const fn hours_left(row_key: u64, now: Millis) -> u64 {
    row_key.wrapping_sub(now.0 / HOUR.0) & LOW_BITS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_expire_also_when_the_stored_hour_wraps() {
        for start in [0, LOW_BITS - 2] {
            let mut set = IssuedSet::default();
            let hour = |hours| Millis::from_hours(start + hours);
            // All keys are in one shard, and two are equal.
            assert!(set.insert([(0x1_005, 1), (0x2_005, 2)], 0, Millis(hour(1).0 + 1)));
            assert!(set.insert([(0x2_005, 3), (0x4_005, 4)], 0, hour(5)));
            assert_eq!(set.get(0x1_005, None, hour(0)), Some((1, 2)));
            let values = |set: &IssuedSet| [2, 3, 4].map(|value| set.get(0x2_005, Some(value), hour(0)).is_some());
            assert_eq!(values(&set), [true, true, false]);
            assert_eq!([0x1_006, 0x3_005].map(|key| set.get(key, None, hour(0))), [None, None]);
            set.expire(hour(1));
            assert_eq!((values(&set), set.len), ([true, true, false], 2));
            set.expire(hour(2));
            assert_eq!((values(&set), set.len), ([false, true, false], 1));
            set.expire(hour(11));
            assert_eq!((values(&set), set.len), ([false; 3], 0));
        }
    }

    #[test]
    fn greedy_tenant_leaves_room_for_others() {
        let mut set = IssuedSet { counts: [((1, 1), SHARED_MAX - 1)].into(), len: SHARED_MAX - 1, shards: Vec::new() };
        let insert = |set: &mut IssuedSet, tenant| set.insert([(1, 1), (2, 2)], tenant, Millis::from_hours(2));
        assert_eq!([1, 1, 2].map(|tenant| insert(&mut set, tenant)), [true, false, true]);
        set.len = TOTAL_MAX;
        assert!(!insert(&mut set, 3));
        set.expire(HOUR);
        assert!(insert(&mut set, 1));
    }
}
