//! Root key rotation on this node (docs/spec/seal.md).
//!
//! Each node stores the staged root key on disk, confirms it, and switches to it once the cluster activates it. The old
//! key is discarded when no data needs it anymore. The leader also generates the new key and proposes each step.
//!
//! The task derives its work from the state on every tick, so a restart loses no progress.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kernel::common::errors::internal;
use kernel::keystore::keyring::namespace_kek;
use kernel::keystore::root_key::Root;
use kernel::node::Node;
use kernel::node::unsealed::{StateView, UnsealedNode};
use proto::member::v1::FetchStagedRootKeyRequest;
use state::rows::StagedRoot;
use state::{Command, RootKeyCommand, State};
use types::{NodeId, Reason, Refusal, RootId};

use crate::key_transfer;
use crate::key_transfer::StagedKeyTransfer;
use crate::lifecycle::unseal;
use crate::seal::{SealError, SealRecord, SealStore, ShamirParams};
use crate::storage_cipher::StorageCipher;

/// Interval between checks for pending work.
const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// The leader generates a new key if no node can supply the staged one for this long. The delay lets the node that
/// generated it finish storing it.
const STAGED_KEY_LOST_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for taking a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);
const SNAPSHOT_RETRY_DELAY: Duration = Duration::from_secs(10);

/// The background task that performs root key rotation on an unsealed node.
#[derive(Debug)]
pub(crate) struct RootKeyRotator {
    pub(crate) node: Arc<Node>,
    pub(crate) unsealed: Arc<UnsealedNode>,
    pub(crate) seals: Arc<SealStore>,
    pub(crate) storage_cipher: Arc<StorageCipher>,
}

/// Rotation state that is kept between ticks.
#[derive(Debug, Default)]
struct RotationProgress {
    /// A key that this node generated as the leader, kept here until it is stored on disk.
    generated: Option<Arc<Root>>,
    /// The ID of a staged key that no node could supply, and when that was first noticed.
    missing_since: Option<(RootId, Instant)>,
    /// The active root key epoch, and the last Raft log index just after this node switched to that key.
    switch_log_index: Option<(u32, u64)>,
    last_snapshot_failure: Option<Instant>,
}

impl RootKeyRotator {
    /// Runs until the node is sealed or stopped, and then closes the seal store.
    pub(crate) async fn run(self) {
        let mut progress = RotationProgress::default();
        while self.unsealed.stop.run_until_cancelled(tokio::time::sleep(TICK_INTERVAL)).await.is_some() {
            tokio::select! {
                () = self.unsealed.stop.cancelled() => break,
                result = self.reconcile(&mut progress) => if let Err(refusal) = result {
                    tracing::debug!(%refusal, "root key rotation step failed");
                }
            }
        }
        self.seals.close().await;
    }

    async fn reconcile(&self, progress: &mut RotationProgress) -> Result<(), Refusal> {
        let state = self.unsealed.state();
        if !state.is_initialized() || self.node.check_not_removed(&self.unsealed).is_err() {
            return Ok(());
        }
        self.switch_to_active_key(&state).await?;
        // A lagging node must not delete a staged key that it has already confirmed. Use a linearizable read whenever a
        // key is staged in the state or on disk.
        let is_staged = state.staged_root().is_some() || self.seals.read(|record| record.staged().is_some()).await;
        let state = if is_staged { self.unsealed.fresh_state().await? } else { state };
        self.switch_to_active_key(&state).await?;
        let result = match state.staged_root().cloned() {
            None => {
                progress.generated = None;
                self.unstage(&state).await
            }
            Some(staged) => {
                let stored = self.store_and_confirm(&staged, progress).await;
                // Run the leader's steps even if the staged key could not be obtained, because the leader then
                // generates another key.
                if self.unsealed.is_leader() {
                    self.advance_as_leader(&state, &staged, progress).await?;
                }
                stored
            }
        };
        // Discard old keys during a rotation too. A node holds a limited number of root keys, so it may have no room
        // for the staged key until then.
        self.discard_old_keys(&state, progress).await?;
        result
    }

    /// Switches all local encryption to the active root key. Seals the node if it does not have that key.
    async fn switch_to_active_key(&self, state: &StateView) -> Result<(), Refusal> {
        let Some((epoch, id)) = state.root_keys().and_then(|row| Some((row.epoch, row.id?))) else { return Ok(()) };
        // While this node catches up, its state may name an earlier root key as active. Do not switch back to it.
        if epoch < self.seals.read(SealRecord::active_epoch).await {
            return Ok(());
        }
        let Some(root) = self.unsealed.keyring.find_root_key(epoch, id) else {
            tracing::error!(
                epoch,
                "sealing this node because the seal that unsealed it does not contain the active root key {epoch}; \
                 unseal it with the new shares"
            );
            // Use a new task, because sealing waits for the current task to end.
            let node = Arc::clone(&self.node);
            self.node.spawn_finite("seal", async move {
                if let Err(refusal) = unseal::seal_node(&node).await {
                    tracing::debug!(%refusal, "could not seal the node, which is no longer unsealed");
                }
            });
            return Err(Refusal::new(Reason::Sealed, "this node does not have the active root key"));
        };
        if self.seals.read(|record| record.staged() == Some((epoch, id))).await {
            self.seals.activate(id).await.map_err(internal)?;
            tracing::info!(epoch, "this node switched to the new root key");
        }
        self.storage_cipher.set_write_epoch(epoch).map_err(internal)?;
        self.unsealed.ca_keys.rewrap(&self.node.data_dir, &root).map_err(internal)
    }

    /// Removes from disk a staged root key that was abandoned or superseded.
    async fn unstage(&self, state: &State) -> Result<(), Refusal> {
        let Some((epoch, _)) = self.seals.read(SealRecord::staged).await else {
            return Ok(());
        };
        self.seals.unstage().await.map_err(internal)?;
        // Remove the epoch from memory only if it is newer than the active one. A different key with the same epoch may
        // have become active while this node was behind.
        if epoch > state.root_epoch() {
            self.unsealed.keyring.remove_root_key(epoch);
            self.storage_cipher.remove_epoch(epoch);
        }
        tracing::info!(epoch, "discarded an abandoned staged root key");
        Ok(())
    }

    /// Stores the staged root key on disk, then confirms it to the cluster.
    async fn store_and_confirm(&self, staged: &StagedRoot, progress: &mut RotationProgress) -> Result<(), Refusal> {
        let active = self.seals.read(SealRecord::active_epoch).await;
        let Some(id) = staged.id.filter(|_| staged.epoch > active) else { return Ok(()) };
        let on_disk = self.seals.read(|record| record.staged() == Some((staged.epoch, id))).await;
        if !on_disk || self.unsealed.keyring.find_root_key(staged.epoch, id).is_none() {
            let Some(root) = self.obtain(staged.epoch, id, progress).await else {
                return Err(Refusal::new(Reason::NoQuorum, format!("no node could supply root key {}", staged.epoch)));
            };
            if !on_disk {
                self.store_staged_key(&root, staged).await?;
            }
            self.storage_cipher.add_root_key(&root).map_err(internal)?;
            self.unsealed.keyring.add_root_key(root);
        }
        progress.missing_since = None;
        if !staged.confirmed.contains(&self.unsealed.node) {
            let confirmed =
                Command::RootKey(RootKeyCommand::Confirm { node: self.unsealed.node, epoch: staged.epoch, id });
            self.unsealed.propose_own(confirmed).await?;
            tracing::info!(epoch = staged.epoch, "this node stored and confirmed the new root key");
        }
        Ok(())
    }

    async fn store_staged_key(&self, root: &Root, staged: &StagedRoot) -> Result<(), Refusal> {
        let quorum = staged.quorum.as_deref().map(serde_json::from_slice::<ShamirParams>).transpose();
        let quorum = quorum.map_err(internal)?;
        let current_roots = self.unsealed.keyring.roots();
        self.seals.stage(root, quorum, &current_roots).await.map_err(|error| {
            if matches!(error, SealError::TooManyEpochs) {
                tracing::warn!(%error, epoch = staged.epoch, "this node cannot store the new root key yet");
            }
            internal(error)
        })
    }

    /// Returns the root key with this epoch and ID, from memory or from a peer.
    async fn obtain(&self, epoch: u32, id: RootId, progress: &mut RotationProgress) -> Option<Arc<Root>> {
        let local = self
            .unsealed
            .keyring
            .find_root_key(epoch, id)
            .or_else(|| progress.generated.clone().filter(|root| root.id == id));
        if local.is_some() {
            return local;
        }
        let others: Vec<NodeId> = self.unsealed.state().nodes().map(|(other, _)| other).collect();
        for other in others.into_iter().filter(|other| *other != self.unsealed.node) {
            match self.fetch(other, epoch, id).await {
                Ok(root) => return Some(Arc::new(root)),
                Err(refusal) => {
                    tracing::debug!(node = %other, %refusal, "failed to fetch the new root key from a peer")
                }
            }
        }
        if progress.missing_since.is_none_or(|(missing_id, _)| missing_id != id) {
            progress.missing_since = Some((id, Instant::now()));
        }
        None
    }

    async fn fetch(&self, other: NodeId, epoch: u32, id: RootId) -> Result<Root, Refusal> {
        let recipient = key_transfer::TransferRecipient::generate()?;
        let active = self.unsealed.keyring.root(self.unsealed.state().root_epoch())?;
        let public = recipient.public();
        let transfer =
            StagedKeyTransfer { cluster: self.unsealed.cluster, to: self.unsealed.node, epoch, id, recipient: public };
        let proof = transfer.proof(&active).to_vec();
        let request =
            FetchStagedRootKeyRequest { epoch, root_id: id.0.to_vec(), recipient_public_key: public.to_vec(), proof };
        let mut request = tonic::Request::new(request);
        request.set_timeout(Duration::from_secs(3));
        let response = self.unsealed.peer_client(other)?.fetch_staged_root_key(request).await;
        let response = response.map_err(|status| Refusal::new(Reason::NoQuorum, status.message()))?.into_inner();
        recipient.decrypt(self.unsealed.cluster, epoch, id, &response.ciphertext)
    }

    /// Performs the leader's steps: generates the key, regenerates it if it was lost, and activates it once every node
    /// has confirmed it.
    async fn advance_as_leader(
        &self,
        state: &StateView,
        staged: &StagedRoot,
        progress: &mut RotationProgress,
    ) -> Result<(), Refusal> {
        let lost = progress.missing_since.is_some_and(|(_, since)| since.elapsed() >= STAGED_KEY_LOST_TIMEOUT)
            && !state.has_staged_root_confirmation();
        if staged.id.is_none() || lost {
            let root = Arc::new(Root::generate(staged.epoch).map_err(internal)?);
            let command = Command::RootKey(RootKeyCommand::Stage { epoch: staged.epoch, id: root.id });
            progress.generated = Some(root);
            progress.missing_since = None;
            return self.unsealed.propose_as_leader(command).await.map(drop);
        }
        let Some(id) = staged.id.filter(|_| state.nodes_missing_staged_root().next().is_none()) else { return Ok(()) };
        let unsealed = Arc::clone(&self.unsealed);
        let state = state.clone();
        let epoch = staged.epoch;
        // Rewrapping takes two key derivations per namespace, and there may be thousands of namespaces.
        let command = tokio::task::spawn_blocking(move || build_activation(&unsealed, &state, epoch, id));
        let command = command.await.map_err(internal)??;
        self.unsealed.propose_as_leader(command).await?;
        tracing::info!(epoch, "activated the new root key");
        Ok(())
    }

    /// Discards root keys older than the active one once the log and snapshots no longer need them. This is verified
    /// first by reading the files back.
    async fn discard_old_keys(&self, state: &StateView, progress: &mut RotationProgress) -> Result<(), Refusal> {
        let active = state.root_epoch();
        let stored_epochs = self.seals.read(SealRecord::epochs).await;
        let older: Vec<u32> = stored_epochs.into_iter().filter(|epoch| *epoch < active).collect();
        if older.is_empty() {
            return Ok(());
        }
        let status = self.unsealed.raft.status();
        let Some((_, end)) = progress.switch_log_index.filter(|(epoch, _)| *epoch == active) else {
            // This runs a tick after the switch, so writes that were in flight under the old key are in the log by now.
            progress.switch_log_index = status.last_log.map(|end| (active, end));
            return Ok(());
        };
        if status.purged.is_none_or(|purged| purged < end) {
            return self.take_snapshot(progress).await;
        }
        let before = self.storage_cipher.old_epoch_reads();
        self.unsealed.raft.verify_storage().await.map_err(internal)?;
        if self.storage_cipher.old_epoch_reads() != before {
            return self.take_snapshot(progress).await;
        }
        for epoch in older {
            self.seals.retire(epoch).await.map_err(internal)?;
            self.unsealed.keyring.remove_root_key(epoch);
            self.storage_cipher.remove_epoch(epoch);
            tracing::info!(epoch, "discarded an old root key that no longer protects any data");
        }
        Ok(())
    }

    /// Takes a snapshot. The log is purged only up to the older of two snapshots, so two are needed.
    async fn take_snapshot(&self, progress: &mut RotationProgress) -> Result<(), Refusal> {
        if progress.last_snapshot_failure.is_some_and(|failed| failed.elapsed() < SNAPSHOT_RETRY_DELAY) {
            return Ok(());
        }
        let status = self.unsealed.raft.status();
        if status.applied <= status.snapshot {
            return Ok(());
        }
        let result = self.unsealed.raft.trigger_snapshot(SNAPSHOT_TIMEOUT).await;
        progress.last_snapshot_failure = result.is_err().then(Instant::now);
        result.map(drop).map_err(internal)
    }
}

/// Builds the activation command, with the namespace keys and the cluster key rewrapped under the new root key.
fn build_activation(unsealed: &UnsealedNode, state: &State, epoch: u32, id: RootId) -> Result<Command, Refusal> {
    let active = state.root_epoch();
    let keks_wrapped = state.undestroyed_namespaces().map(|(name, row)| {
        Ok((name.clone(), unsealed.keyring.rewrap_namespace_key(namespace_kek(state, row), name, epoch)?))
    });
    let keks_wrapped = keks_wrapped.collect::<Result<Vec<_>, Refusal>>()?;
    let cluster = state.require_cluster()?;
    let cluster_key = unsealed.keyring.cluster_key(active, &cluster.key_wrapped)?;
    let cluster_key_wrapped = unsealed.keyring.wrap_cluster_key(epoch, &cluster_key)?;
    Ok(Command::RootKey(RootKeyCommand::Activate { epoch, id, keks_wrapped, cluster_key_wrapped }))
}
