//! Consistency checks that use only the rows. They are too slow to run on every entry, and are meant for the simulation
//! and for debugging.

use super::State;
use super::codec::RowFormat;
use super::row_sum::RowSum;
use super::schema::PROGRESS;
use super::snapshot::decode_any_row;

impl State {
    /// Recomputes the hash and every index from the rows, and compares them with the stored ones.
    ///
    /// # Errors
    /// Returns a description of the first mismatch.
    pub fn check(&self) -> Result<(), String> {
        for table in self.tables() {
            let number = table.number();
            let stored = *table.stored_sum();
            let actual = table.recompute_sum();
            if stored != actual {
                return Err(format!("hash mismatch in table {number}: stored {stored:?}, recomputed {actual:?}"));
            }
        }
        // Rebuild the state row by row, as the snapshot reader does.
        let mut rebuilt = Self::new();
        for row in self.encoded_rows() {
            decode_any_row(&row, RowFormat::Current).map_err(|error| error.to_string())?(&mut rebuilt);
        }
        match self.indexes.first_difference(&rebuilt.indexes) {
            Some(name) => Err(format!("index {name} does not match its table")),
            None if rebuilt.hash() != self.hash() || rebuilt.recomputed_hash() != self.hash() => {
                Err("the state hash changed after encoding and decoding all rows".to_owned())
            }
            None => Ok(()),
        }
    }

    /// Recomputes the state hash from the rows. The result must equal [`State::hash`].
    #[must_use]
    pub fn recomputed_hash(&self) -> [u8; 32] {
        let mut sum = RowSum::default();
        self.tables().into_iter().for_each(|table| sum.merge(&table.recompute_sum()));
        sum.add(PROGRESS, &(), &self.progress);
        sum.to_bytes()
    }
}
