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
}

/// The hung disks of a node.
#[derive(Debug, Default)]
pub struct HungDisks {
    raft: DiskState,
    audit: DiskState,
}

#[derive(Debug, Default)]
struct DiskState {
    is_hung: AtomicBool,
    became_hung: Notify,
}

impl Disk {
    /// Every disk.
    pub const ALL: [Self; 2] = [Self::Raft, Self::Audit];

    /// Returns the value of the metrics' `disk` label.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Raft => "raft",
            Self::Audit => "audit",
        }
    }

    /// Returns what the disk holds, for messages.
    pub const fn contents(self) -> &'static str {
        match self {
            Self::Raft => "Raft log",
            Self::Audit => "audit log",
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

    /// Checks that no disk is hung.
    ///
    /// # Errors
    /// Returns [`Reason::NodeNotReady`] if one is hung.
    pub fn check(&self) -> Result<(), Refusal> {
        Disk::ALL.into_iter().find(|disk| self.contains(*disk)).map_or(Ok(()), |disk| Err(disk.refusal()))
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
        }
    }
}
