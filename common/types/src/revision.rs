//! Revisions and preconditions, with which `apply` checks that an authorization decision is still current
//! (`docs/spec/state.md` §3).

use serde::{Deserialize, Serialize};

use crate::Time;

/// The index of the log entry that last changed a resource, or zero if the resource does not exist.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Revision(pub u64);

impl Revision {
    /// The revision of a resource that does not exist.
    pub const NONE: Self = Self(0);
}

/// The cluster's generation: 0 before initialization, 1 after `init`, and incremented by each restore.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(try_from = "u64", into = "u64")]
pub struct Generation(u64);

/// A revision that keeps increasing across restores: generation · 2^40 + index.
///
/// Clients see revisions in this form, as sequences, etags and read tokens. It is below 2^53, so JSON parsers represent
/// it exactly.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Sequence(u64);

/// The number is too large for a generation or sequence.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("`{0}` is too large for a generation or sequence")]
pub struct OutOfRange(u64);

/// Number of bits for the log index in a sequence.
const INDEX_BITS: u32 = 40;
/// Number of bits for the generation in a sequence.
const GENERATION_BITS: u32 = 13;

impl Generation {
    /// The generation before the cluster is initialized.
    pub const NONE: Self = Self(0);
    /// The generation that `init` starts.
    pub const FIRST: Self = Self(1);

    /// Returns the generation as a number.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Returns the next generation, which starts when a backup of this one is restored.
    ///
    /// # Errors
    /// Fails after 8,190 restores.
    pub fn next(self) -> Result<Self, OutOfRange> {
        Self::try_from(self.0.saturating_add(1))
    }
}

impl Sequence {
    /// Combines a generation and a revision. The index saturates at 2^40 − 1, which takes over three years at 10,000
    /// entries per second.
    #[must_use]
    pub fn new(generation: Generation, revision: Revision) -> Self {
        Self(generation.0 << INDEX_BITS | revision.0.min((1 << INDEX_BITS) - 1))
    }

    /// Returns the sequence as a number.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl TryFrom<u64> for Generation {
    type Error = OutOfRange;
    fn try_from(number: u64) -> Result<Self, OutOfRange> {
        if number < 1 << GENERATION_BITS { Ok(Self(number)) } else { Err(OutOfRange(number)) }
    }
}

impl From<Generation> for u64 {
    fn from(generation: Generation) -> Self {
        generation.0
    }
}

impl std::fmt::Display for Generation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The revisions that an authorization decision was based on. `apply` compares each with the current revision, and
/// refuses the command with `Reason::Conflict` if any has changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Preconditions {
    /// Revision of operators, agents, nodes, roles and cluster-scoped bindings.
    pub global: Revision,
    /// Revision of the affected namespace's settings and bindings, or `NONE` for cluster-wide commands.
    pub namespace: Revision,
    /// Revision of the key, registration entry or other resource being changed, or `NONE` if it is being created.
    pub resource: Revision,
    /// Wall time at which the decision expires.
    pub valid_until: Time,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequence_increases_across_restores() {
        let second = Generation::FIRST.next().expect("second generation");
        let late = Sequence::new(Generation::FIRST, Revision(u64::MAX));
        let early = Sequence::new(second, Revision(7));
        assert!(late < early, "every sequence of a later generation must be greater");
        assert_eq!(early.get(), second.0 << 40 | 7);
    }

    #[test]
    fn out_of_range_numbers_are_rejected() {
        let last = Generation::try_from((1 << 13) - 1).expect("last generation");
        assert_eq!(last.next(), Err(OutOfRange(1 << 13)));
        assert!(Sequence::new(last, Revision(u64::MAX)).get() < 1 << 53);
    }
}
