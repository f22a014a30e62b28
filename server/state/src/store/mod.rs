//! The replicated state: its tables, the indexes derived from them, and its position in the log.
//!
//! `schema.rs` declares the tables. Only this module can write to them, through the functions in `schema.rs` and
//! `write.rs`, so an index cannot drift from its table. Cloning is O(1).

mod check;
pub mod codec;
mod hash;
pub(crate) mod indexes;
mod row_sum;
mod schema;
pub(crate) mod snapshot;
pub(crate) mod table;
mod write;

use self::indexes::Indexes;
pub use self::schema::State;
use crate::model::Progress;

impl State {
    pub(crate) const fn progress(&self) -> &Progress {
        &self.progress
    }

    pub(crate) const fn indexes(&self) -> &Indexes {
        &self.indexes
    }
}

impl Default for State {
    fn default() -> Self {
        Self::new()
    }
}

impl std::fmt::Debug for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Progress { index, time, .. } = &self.progress;
        let hash = self.sum_except(&[], &self.progress);
        write!(f, "State {{ index: {index}, time: {time:?}, keys: {}, hash: {hash:?} }}", self.key_table.len())
    }
}
