//! Adapts a [`Machine`] to openraft's state machine interface.
//!
//! After each batch, the new state is published before proposers get their replies, so a proposer can always read its
//! own write. Snapshots are written from an O(1) clone on a blocking thread while entries continue to be applied.

use std::io;
use std::sync::Arc;

use futures::{Stream, StreamExt};
use openraft::EntryPayload;
use openraft::storage::{ApplyResponder, EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::config::{APPLY_BATCH, APPLY_YIELD_INTERVAL};
use crate::machine::{Machine, View};
use crate::storage::snapshot::{SnapshotFile, SnapshotStore};
use crate::system::{block_in_place, blocking};
use crate::type_config::{
    LogId, Payload, Reply, Snapshot, SnapshotMeta, StoredMembership, TypeConfig, log_id_parts, to_members,
};

/// Channel that publishes the applied state to readers.
pub(crate) type ViewSender<M> = watch::Sender<Arc<View<<M as Machine>::Snapshot>>>;

/// Implements openraft's state machine traits for a [`Machine`].
pub(crate) struct Applier<M: Machine> {
    machine: M,
    applied: Option<LogId>,
    membership: StoredMembership,
    /// True until [`Applier::finish_restore`]. Intermediate states are not published during startup: no reader needs
    /// them, and each published state forces a copy-on-write when the next entry is applied.
    restoring: bool,
    views: ViewSender<M>,
    snapshots: SnapshotStore,
}

/// Writes one snapshot to disk.
pub(crate) struct SnapshotTask<M: Machine> {
    /// The state to write. It is moved to the blocking thread and dropped there, because freeing it can be slow.
    state: Option<M::Snapshot>,
    meta: SnapshotMeta,
    snapshots: SnapshotStore,
}

impl<M: Machine> Applier<M> {
    /// Creates an applier with the machine's current state.
    pub(crate) fn new(machine: M, snapshots: SnapshotStore) -> Self {
        let (views, _) = watch::channel(Arc::new(View { applied: 0, state: machine.snapshot() }));
        Self { machine, applied: None, membership: StoredMembership::default(), restoring: true, views, snapshots }
    }

    /// Loads `file` at startup, unless it is loaded already. Blocks.
    pub(crate) fn restore(&mut self, file: &SnapshotFile) -> io::Result<()> {
        if self.applied.is_some() && self.meta() == *file.meta() { Ok(()) } else { self.load(file) }
    }

    pub(crate) fn views(&self) -> ViewSender<M> {
        self.views.clone()
    }

    /// Starts publishing states. Called once all entries committed before startup have been applied.
    pub(crate) fn finish_restore(&mut self) {
        self.restoring = false;
        self.publish();
    }

    /// Replaces the machine's state with the contents of a snapshot.
    fn load(&mut self, file: &SnapshotFile) -> io::Result<()> {
        let mut reader = self.snapshots.reader(file)?;
        self.machine.read_snapshot(&mut reader)?;
        if reader.next_chunk()?.is_some() {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the snapshot has trailing data after the state"));
        }
        self.applied = file.meta().last_log_id;
        self.set_membership(file.meta().last_membership.clone());
        if !self.restoring {
            self.publish();
        }
        Ok(())
    }

    fn set_membership(&mut self, membership: StoredMembership) {
        let members = to_members(membership.membership());
        let index = membership.log_id().as_ref().map_or(0, |id| id.index);
        self.machine.on_membership_applied(index, &members);
        self.membership = membership;
    }

    fn publish(&self) {
        let applied = self.applied.as_ref().map_or(0, |id| log_id_parts(id).1);
        self.views.send_replace(Arc::new(View { applied, state: self.machine.snapshot() }));
    }

    fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() }
    }
}

impl<M: Machine> RaftStateMachine<TypeConfig> for Applier<M> {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotTask<M>;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + openraft::OptionalSend,
    {
        let batch_size = usize::try_from(APPLY_BATCH).unwrap_or(1);
        let mut batches = entries.ready_chunks(batch_size);
        let mut replies: Vec<(ApplyResponder<TypeConfig>, Reply)> = Vec::new();
        while let Some(batch) = batches.next().await {
            let mut last_yield = Instant::now();
            let is_full_batch = batch.len() >= batch_size;
            for entry in batch {
                let (entry, responder) = entry?;
                let reply = match entry.payload {
                    EntryPayload::Blank => Vec::new(),
                    EntryPayload::Normal(Payload(bytes)) => {
                        let reply = self.machine.apply(entry.log_id.index, &bytes);
                        self.machine.check()?;
                        reply
                    }
                    EntryPayload::Membership(membership) => {
                        self.set_membership(StoredMembership::new(Some(entry.log_id), membership));
                        Vec::new()
                    }
                };
                self.applied = Some(entry.log_id);
                if last_yield.elapsed() > APPLY_YIELD_INTERVAL {
                    tokio::task::yield_now().await;
                    last_yield = Instant::now();
                }
                replies.extend(responder.map(|responder| (responder, Reply(reply))));
            }
            // Publish before replying, so that a proposer can read its own write.
            self.restoring &= replies.is_empty();
            if !self.restoring {
                self.publish();
            }
            for (responder, reply) in replies.drain(..) {
                responder.send(reply);
            }
            // A full batch suggests a backlog. Yield so that heartbeats are still handled.
            if is_full_batch {
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotTask<M> {
        SnapshotTask { state: Some(self.machine.snapshot()), meta: self.meta(), snapshots: self.snapshots.clone() }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotFile) -> io::Result<()> {
        if snapshot.meta() != meta {
            return Err(io::Error::other("the snapshot does not match the announced metadata"));
        }
        // Store the snapshot first, so that the node restarts from it after a crash.
        let snapshots = self.snapshots.clone();
        let file = blocking(move || snapshots.insert(&snapshot)).await?;
        // Loading a large snapshot takes seconds and must not block heartbeats.
        block_in_place(|| self.load(&file))
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot<SnapshotFile>>> {
        let snapshots = self.snapshots.clone();
        let newest = blocking(move || snapshots.newest()).await?;
        Ok(newest.map(|file| Snapshot { meta: file.meta().clone(), snapshot: file }))
    }
}

impl<M: Machine> RaftSnapshotBuilder<TypeConfig> for SnapshotTask<M> {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot<SnapshotFile>> {
        let state = self.state.take();
        let meta = self.meta.clone();
        let snapshots = self.snapshots.clone();
        let build_result = blocking(move || {
            let state = state.ok_or_else(|| io::Error::other("this snapshot was already written"))?;
            let (mut writer, file) = snapshots.create_temporary(&meta)?;
            let write_result = M::write_snapshot(&state, &mut |bytes| writer.write(bytes))
                .and_then(|()| writer.finish())
                .and_then(|_| snapshots.insert(&file));
            if write_result.is_err() {
                SnapshotStore::discard(&file);
            }
            write_result
        })
        .await;
        let file = match build_result {
            Ok(file) => file,
            // openraft stops the node if a snapshot fails, but a full disk should not stop it from serving. Return the
            // previous snapshot, which is still valid, so the log is not purged. The maintenance task retries later.
            Err(error) => {
                tracing::error!(%error, "failed to write a snapshot; keeping the previous one");
                let snapshots = self.snapshots.clone();
                blocking(move || snapshots.newest()).await?.ok_or(error)?
            }
        };
        Ok(Snapshot { meta: file.meta().clone(), snapshot: file })
    }
}
