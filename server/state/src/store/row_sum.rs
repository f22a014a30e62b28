//! An incremental hash over rows. It is a sum of SHA-256 values, so updating it for one row takes constant time.
//!
//! It detects diverged replicas and corrupt snapshots. It is not collision resistant against an attacker who can choose
//! rows, so the audit log and encrypted files do not rely on it.

use super::codec::{Encode, encode_row};

/// The sum of row hashes modulo 2^256, which is independent of row order.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct RowSum([u64; 4]);

impl RowSum {
    /// Adds a row.
    pub(crate) fn add(&mut self, table: u8, key: &dyn Encode, row: &dyn Encode) {
        self.merge(&Self::from_row(&encode_row(table, key, row)));
    }

    /// Subtracts a row that was added before.
    pub(crate) fn subtract(&mut self, table: u8, key: &dyn Encode, row: &dyn Encode) {
        let Self(other) = Self::from_row(&encode_row(table, key, row));
        let mut borrow = false;
        for (limb, other) in self.0.iter_mut().zip(other) {
            (*limb, borrow) = limb.borrowing_sub(other, borrow);
        }
    }

    /// Adds all rows of another sum.
    pub(crate) fn merge(&mut self, other: &Self) {
        let mut carry = false;
        for (limb, other) in self.0.iter_mut().zip(other.0) {
            (*limb, carry) = limb.carrying_add(other, carry);
        }
    }

    /// Returns the sum as 32 little-endian bytes.
    #[must_use]
    pub(crate) fn to_bytes(self) -> [u8; 32] {
        let mut bytes = [0; 32];
        for (chunk, limb) in bytes.chunks_exact_mut(8).zip(self.0) {
            chunk.copy_from_slice(&limb.to_le_bytes());
        }
        bytes
    }

    /// Returns the SHA-256 of an encoded row (table ‖ key ‖ row) as a number.
    pub(super) fn from_row(encoded: &[u8]) -> Self {
        let hash = crypto::hash::sha256(encoded);
        let mut limbs = [0; 4];
        for (limb, chunk) in limbs.iter_mut().zip(hash.chunks_exact(8)) {
            *limb = chunk.try_into().map(u64::from_le_bytes).unwrap_or_default();
        }
        Self(limbs)
    }
}

impl std::fmt::Debug for RowSum {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.to_bytes().iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sum_is_order_independent_and_reversible() {
        let mut left = RowSum::default();
        let mut right = RowSum::default();
        for n in 0..200u32 {
            left.add(1, &n, &"row");
            right.add(1, &(199 - n), &"row");
        }
        assert_eq!(left, right);
        for n in 0..200u32 {
            left.subtract(1, &n, &"row");
        }
        assert_eq!(left, RowSum::default());
    }

    #[test]
    fn carries_and_borrows_cross_every_limb() {
        let mut sum = RowSum([u64::MAX; 4]);
        sum.merge(&RowSum([1, 0, 0, 0]));
        assert_eq!(sum, RowSum([0; 4]));
        let mut sum = RowSum([u64::MAX, 0, u64::MAX, 7]);
        sum.merge(&RowSum([u64::MAX, u64::MAX, u64::MAX, 0]));
        assert_eq!(sum, RowSum([u64::MAX - 1, 0, u64::MAX, 8]));
    }

    #[test]
    fn sum_depends_on_table_key_and_row() {
        let sum = |table, key: &str, row: &str| {
            let mut sum = RowSum::default();
            sum.add(table, &key, &row);
            sum
        };
        let one = sum(1, "ab", "c");
        for other in [sum(2, "ab", "c"), sum(1, "a", "bc"), sum(1, "ab", "d"), sum(1, "b", "c")] {
            assert_ne!(one, other);
        }
    }
}
