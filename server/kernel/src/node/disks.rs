//! Which of the node's disks are hung: their writes neither finish nor fail (docs/operate/cluster.md).

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;
use types::{Reason, Refusal};

/// A place that a node must be able to write to. Several may be on one device.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Disk {
    /// The Raft log and its watermark file.
    Raft,
    /// The audit logs.
    Audit,
    /// The revocation journal, if it is a file.
    Journal,
}

/// The hung disks of a node.
#[derive(Debug, Default)]
pub struct HungDisks {
    raft: DiskState,
    audit: DiskState,
    journal: DiskState,
    is_journal_writable_elsewhere: AtomicBool,
}

#[derive(Debug, Default)]
struct DiskState {
    is_hung: AtomicBool,
    became_hung: Notify,
}

impl Disk {
    /// Every disk.
    pub const ALL: [Self; 3] = [Self::Raft, Self::Audit, Self::Journal];

    /// Returns the value of the metrics' `disk` label.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Raft => "raft",
            Self::Audit => "audit",
            Self::Journal => "journal",
        }
    }

    /// Returns what the disk holds, for messages.
    pub const fn contents(self) -> &'static str {
        match self {
            Self::Raft => "Raft log",
            Self::Audit => "audit log",
            Self::Journal => "revocation journal",
        }
    }

    fn refusal(self) -> Refusal {
        let text = format!("the disk of this node's {} is hung, so its writes do not finish", self.contents());
        Refusal::new(Reason::NodeNotReady, text)
    }
}

impl HungDisks {
    /// Returns whether `disk` is hung.
    pub fn contains(&self, disk: Disk) -> bool {
        self.state(disk).is_hung.load(Ordering::SeqCst)
    }

    /// Checks the disks without which the node cannot serve any request.
    ///
    /// # Errors
    /// Returns [`Reason::NodeNotReady`] if one is hung.
    pub fn check(&self) -> Result<(), Refusal> {
        [Disk::Raft, Disk::Audit]
            .into_iter()
            .find(|disk| self.contains(*disk))
            .map_or(Ok(()), |disk| Err(disk.refusal()))
    }

    /// Records whether another voter is ready and can write its revocation journal.
    pub fn set_journal_writable_elsewhere(&self, is_writable: bool) {
        self.is_journal_writable_elsewhere.store(is_writable, Ordering::Relaxed);
    }

    /// Fails if the journal's disk is hung and clients are better off with another node. Nodes may share that disk, and
    /// it must not take all of them out of a load balancer: only revocations need it.
    pub(crate) fn check_journal(&self) -> Result<(), Refusal> {
        if self.contains(Disk::Journal) && self.is_journal_writable_elsewhere.load(Ordering::Relaxed) {
            return Err(Disk::Journal.refusal());
        }
        Ok(())
    }

    /// Resolves when `disk` is hung, with the error for a call that is waiting for it.
    pub(crate) async fn wait_for(&self, disk: Disk) -> Refusal {
        // Register before checking the flag, or a notification is lost.
        let became_hung = self.state(disk).became_hung.notified();
        if !self.contains(disk) {
            became_hung.await;
        }
        disk.refusal()
    }

    pub(crate) fn set(&self, disk: Disk, is_hung: bool) {
        let state = self.state(disk);
        state.is_hung.store(is_hung, Ordering::SeqCst);
        if is_hung {
            state.became_hung.notify_waiters();
        }
    }

    const fn state(&self, disk: Disk) -> &DiskState {
        match disk {
            Disk::Raft => &self.raft,
            Disk::Audit => &self.audit,
            Disk::Journal => &self.journal,
        }
    }
}
