//! Tracks which generation each log entry belongs to. Every restore starts a new generation.

use types::{Generation, Revision};

use crate::model::GenerationHistory;
use crate::store::State;

impl State {
    /// Returns the earlier generations that this state descends from.
    #[must_use]
    pub fn generation_history(&self) -> GenerationHistory {
        self.generation_history_table().get(&()).cloned().unwrap_or_default()
    }

    /// Returns the generation that one of this state's log entries belongs to.
    #[must_use]
    pub fn generation_of(&self, revision: Revision) -> Generation {
        let earlier = self.generation_history().previous.into_iter().find(|(_, last)| revision <= *last);
        earlier.map_or(self.generation(), |(generation, _)| generation)
    }

    /// Records that this state contains `generation` only up to the entry `last`.
    pub(super) fn record_generation_end(&mut self, generation: Generation, last: Revision) {
        let mut history = self.generation_history();
        history.previous.push((generation, last));
        self.put_generation_history(history);
    }
}
