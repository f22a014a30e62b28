//! A simulated log disk. It tracks which writes would survive a power loss, and records events for the simulation's
//! checks.
//!
//! The disk outlives the processes that use it. A sync takes a random time and makes all earlier writes durable. A
//! power loss keeps the synced records and a random prefix of the unsynced ones.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::EntryPayload;
use parking_lot::{Mutex, MutexGuard};
use raft_log::Callback;
use types::NodeId;

use super::cipher;
use crate::codec;
use crate::member::Members;
use crate::storage::log::record::{EncryptedPayload, FlushCallback, LogPosition, StoredVote};
use crate::system::simulated::bug::{Bug, is_injected};
use crate::system::simulated::rng;
use crate::type_config::to_members;

thread_local! {
    static DISKS: RefCell<BTreeMap<NodeId, Disk>> = const { RefCell::new(BTreeMap::new()) };
}

/// An event in the history of a log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// An entry was written.
    Appended {
        /// Term of the entry.
        term: u64,
        /// Index of the entry.
        index: u64,
        /// Hash of the entry's payload.
        digest: u64,
        /// Term of the previous entry, if this log knows it.
        previous: Option<u64>,
        /// The new membership, if this is a membership entry.
        members: Option<Quorums>,
    },
    /// All entries after this index were removed. Zero can also mean that the whole log was removed.
    Truncated(u64),
    /// All entries up to this index were purged.
    Purged(u64),
    /// A vote was reported as durable. The fields are the term, the node, and whether the vote is committed.
    VoteSaved(u64, u64, bool),
    /// The disk lost power. The field is the last index that survived.
    PowerLoss(Option<u64>),
}

/// The voter groups that each need a majority.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Quorums {
    /// One group, or two during joint consensus.
    pub groups: Vec<Vec<NodeId>>,
    /// All voters and learners.
    pub members: Members,
}

/// A node's simulated log disk. Clones share the same contents.
#[derive(Clone, Default)]
pub struct Disk(Arc<Mutex<DiskContents>>);

#[derive(Default)]
struct DiskContents {
    durable: LogImage,
    /// Records that are written but not yet durable, oldest first.
    pending: Vec<Record>,
    /// Total number of records ever written.
    written: u64,
    queue: Vec<Flush>,
    is_flushing: bool,
    is_failing: bool,
    max_sync_time: Duration,
    events: Vec<Event>,
}

struct Flush {
    upto: u64,
    sync: bool,
    vote: Option<StoredVote>,
    callback: Option<FlushCallback>,
}

/// A change to a log.
#[derive(Clone, Debug)]
pub(crate) enum Record {
    Vote(StoredVote),
    Append(LogPosition, EncryptedPayload),
    Commit(LogPosition),
    Truncate(Option<LogPosition>),
    Purge(LogPosition),
}

/// The state of a log after applying a sequence of records.
#[derive(Clone, Default, Debug)]
pub(crate) struct LogImage {
    vote: Option<StoredVote>,
    last: Option<LogPosition>,
    committed: Option<LogPosition>,
    purged: Option<LogPosition>,
    pub(crate) entries: BTreeMap<u64, (LogPosition, EncryptedPayload)>,
}

impl Disk {
    /// Returns the disk of `node`, which persists for the whole simulation.
    #[must_use]
    pub fn for_node(node: NodeId) -> Self {
        DISKS.with_borrow_mut(|disks| disks.entry(node).or_default().clone())
    }

    /// Simulates a power loss. Only a random prefix of the unsynced records survives.
    pub fn lose_power(&self) {
        let mut contents = self.lock();
        let pending = std::mem::take(&mut contents.pending);
        let surviving_count = usize::try_from(rng::next_below(pending.len() as u64 + 1)).unwrap_or(0);
        // With `VoteNotSynced` injected, all unsynced votes are lost.
        let survives = |record: &Record| !(is_injected(Bug::VoteNotSynced) && matches!(record, Record::Vote(_)));
        for record in pending.into_iter().take(surviving_count).filter(survives) {
            contents.durable.apply(record);
        }
        contents.queue.clear();
        contents.is_flushing = false;
        contents.is_failing = false;
        let last = contents.durable.last.map(|position| position.index);
        contents.events.push(Event::PowerLoss(last));
    }

    /// Erases the whole disk.
    pub fn wipe(&self) {
        let mut contents = self.lock();
        *contents = DiskContents { events: std::mem::take(&mut contents.events), ..DiskContents::default() };
        contents.events.push(Event::PowerLoss(None));
    }

    /// Makes all syncs fail until the next power loss.
    pub fn fail_syncs(&self) {
        self.lock().is_failing = true;
    }

    /// Sets the maximum duration of a sync.
    pub fn set_max_sync_time(&self, max_sync_time: Duration) {
        self.lock().max_sync_time = max_sync_time;
    }

    /// Returns the events since the previous call.
    #[must_use]
    pub fn take_events(&self) -> Vec<Event> {
        std::mem::take(&mut self.lock().events)
    }

    /// Returns whether the entry would survive a power loss, or has been durably purged.
    #[must_use]
    pub fn is_durable(&self, term: u64, index: u64) -> bool {
        let contents = self.lock();
        let durable = &contents.durable;
        durable.purged.is_some_and(|purged| purged.index >= index)
            || durable.entries.get(&index).is_some_and(|(position, _)| position.term == term)
    }

    pub(crate) fn image(&self) -> LogImage {
        self.lock().durable.clone()
    }

    pub(crate) fn write(&self, record: Record, previous: Option<LogPosition>) {
        let mut contents = self.lock();
        match &record {
            Record::Append(position, encrypted) => {
                let payload = cipher::plaintext(&encrypted.0);
                contents.events.push(Event::Appended {
                    term: position.term,
                    index: position.index,
                    digest: cipher::digest(payload),
                    previous: previous
                        .filter(|previous| previous.index + 1 == position.index)
                        .map(|position| position.term),
                    members: parse_quorums(payload),
                });
            }
            Record::Truncate(keep) => contents.events.push(Event::Truncated(keep.map_or(0, |position| position.index))),
            Record::Purge(upto) => contents.events.push(Event::Purged(upto.index)),
            Record::Vote(_) | Record::Commit(_) => {}
        }
        contents.pending.push(record);
        contents.written += 1;
    }

    pub(crate) fn flush(&self, sync: bool, vote: Option<StoredVote>, callback: Option<FlushCallback>) {
        let mut contents = self.lock();
        let ack_early = is_injected(Bug::AcknowledgeOnAppend) && matches!(callback, Some(FlushCallback::Entries(..)));
        let unsynced = is_injected(Bug::VoteNotSynced) && vote.is_some();
        let upto = contents.written;
        let callback = if ack_early {
            callback.into_iter().for_each(|callback| callback.send(Ok(())));
            None
        } else {
            callback
        };
        contents.queue.push(Flush { upto, sync: sync && !unsynced, vote, callback });
        if !std::mem::replace(&mut contents.is_flushing, true) {
            tokio::spawn(self.clone().run_flushes());
        }
    }

    /// Processes queued flushes until the queue is empty. Flushes that are waiting together share one sync.
    async fn run_flushes(self) {
        loop {
            let (batch, max_sync_time) = {
                let mut contents = self.lock();
                (std::mem::take(&mut contents.queue), contents.max_sync_time)
            };
            let Some(upto) = batch.last().map(|flush| flush.upto) else {
                self.lock().is_flushing = false;
                return;
            };
            let sync = batch.iter().any(|flush| flush.sync);
            tokio::time::sleep(rng::duration_below(max_sync_time)).await;
            let failed = sync && !self.lock().make_durable(upto);
            for Flush { vote, callback, .. } in batch {
                let result = if failed { Err(io::Error::other("the simulated disk failed")) } else { Ok(()) };
                if let (Some(StoredVote(vote)), Ok(())) = (vote, &result) {
                    let saved = Event::VoteSaved(vote.leader_id.term, vote.leader_id.voted_for, vote.committed);
                    self.lock().events.push(saved);
                }
                callback.into_iter().for_each(|callback| {
                    callback.send(match &result {
                        Ok(()) => Ok(()),
                        Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
                    })
                });
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, DiskContents> {
        self.0.lock()
    }
}

impl DiskContents {
    /// Makes the first `upto` records ever written durable. Returns false if the disk is failing.
    fn make_durable(&mut self, upto: u64) -> bool {
        if self.is_failing {
            return false;
        }
        let durable_count = self.written - self.pending.len() as u64;
        let count = usize::try_from(upto.saturating_sub(durable_count)).unwrap_or(0).min(self.pending.len());
        for record in self.pending.drain(..count).collect::<Vec<_>>() {
            self.durable.apply(record);
        }
        true
    }
}

impl LogImage {
    pub(crate) fn vote(&self) -> Option<&StoredVote> {
        self.vote.as_ref()
    }

    pub(crate) fn last(&self) -> Option<&LogPosition> {
        self.last.as_ref()
    }

    pub(crate) fn committed(&self) -> Option<&LogPosition> {
        self.committed.as_ref()
    }

    pub(crate) fn purged(&self) -> Option<&LogPosition> {
        self.purged.as_ref()
    }

    pub(crate) fn apply(&mut self, record: Record) {
        match record {
            Record::Vote(stored_vote) => self.vote = Some(stored_vote),
            Record::Append(position, encrypted) => {
                self.last = Some(position);
                self.entries.insert(position.index, (position, encrypted));
            }
            Record::Commit(position) => self.committed = Some(position),
            Record::Truncate(keep) => {
                self.entries.split_off(&keep.map_or(0, |position| position.index + 1));
                self.last = self.last.min(keep);
            }
            Record::Purge(upto) => {
                self.entries = self.entries.split_off(&(upto.index + 1));
                self.purged = self.purged.max(Some(upto));
                self.last = self.last.max(Some(upto));
            }
        }
    }
}

fn parse_quorums(payload: &[u8]) -> Option<Quorums> {
    let Ok(EntryPayload::Membership(membership)) = codec::decode_payload(payload) else { return None };
    let group = |ids: &std::collections::BTreeSet<u64>| ids.iter().copied().map(NodeId).collect();
    let groups = membership.get_joint_config().iter().map(group).collect();
    Some(Quorums { groups, members: to_members(&membership) })
}
