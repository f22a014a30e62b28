//! Interface to the replicated state machine.
//!
//! Payloads, replies and snapshots are opaque bytes to this crate. The state machine does not persist anything itself:
//! the log and the snapshots provide durability.

use std::io::{self, Read};

use crate::member::Members;

/// A replicated state machine. Every replica applies the same entries in the same order and must reach the same state,
/// so implementations must not read a clock or use randomness.
pub trait Machine: Send + Sync + 'static {
    /// An O(1) clone of the state. One is taken for readers after every applied batch, and for each snapshot file.
    type Snapshot: Send + Sync + 'static;

    /// Applies the entry at `index` and returns the encoded reply for its proposer. Called once per entry, in order.
    fn apply(&mut self, index: u64, payload: &[u8]) -> Vec<u8>;

    /// Checks that the machine can continue after the last applied entry. A machine that encounters an entry from a
    /// newer, unsupported version fails here, so that no later entry is applied or acknowledged.
    ///
    /// # Errors
    /// Returns the reason that the machine cannot continue.
    fn check(&self) -> io::Result<()> {
        Ok(())
    }

    /// Called when the membership changes at `index`, or is restored from a snapshot or at startup.
    fn on_membership_applied(&mut self, index: u64, members: &Members);

    /// Returns a clone of the current state.
    fn snapshot(&self) -> Self::Snapshot;

    /// Serializes `snapshot` to `out` in chunks of any size. This does not run on the apply task.
    ///
    /// # Errors
    /// Propagates errors from `out`.
    fn write_snapshot(snapshot: &Self::Snapshot, out: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()>;

    /// Replaces the state with one written by [`Machine::write_snapshot`]. After an error the state is unspecified, and
    /// the caller must read another snapshot, discard the machine or stop the node.
    ///
    /// # Errors
    /// Fails if the input is not a valid state.
    fn read_snapshot(&mut self, input: &mut dyn Read) -> io::Result<()>;
}

/// An applied state that readers can hold without blocking `apply`.
#[derive(Debug)]
pub struct View<S> {
    /// Index of the last applied entry, or zero if there is none. Zero never refers to a proposal, because entry 0 is
    /// the cluster's initial membership.
    pub applied: u64,
    /// The state after applying that entry.
    pub state: S,
}
