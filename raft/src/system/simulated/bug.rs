//! Bugs that the simulation injects into storage, to verify that its checks detect them.

use std::cell::Cell;

thread_local! {
    static INJECTED_BUG: Cell<Option<Bug>> = const { Cell::new(None) };
}

/// A bug that can be injected to verify that the simulation detects it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bug {
    /// Entries are reported as synced as soon as they are written.
    AcknowledgeOnAppend,
    /// A vote is acknowledged without syncing the log or the watermark.
    VoteNotSynced,
}

/// Injects a bug into all disks, or clears it with `None`.
pub fn inject_bug(bug: Option<Bug>) {
    INJECTED_BUG.set(bug);
}

pub(crate) fn is_injected(bug: Bug) -> bool {
    INJECTED_BUG.get() == Some(bug)
}
