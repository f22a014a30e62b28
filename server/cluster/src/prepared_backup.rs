//! Creates a backup on an unsealed node: first collects its contents, then writes them in one pass.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use audit::LogName;
use audit_store::ReadError;
use crypto::LockedSecret;
use crypto::recipients::Recipient;
use crypto::sign::P256Signer;
use kernel::common::errors::internal;
use kernel::node::Node;
use kernel::node::unsealed::{StateView, UnsealedNode};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, OwnedMutexGuard};
use types::{Reason, Refusal, limits};

use crate::backup::manifest::BackupOrigin;
use crate::backup::probe::Probe;
use crate::backup::verify::cluster_signer;
use crate::backup::write::{BackupContent, WrittenBackup, write};
use crate::backup::{Manifest, RootKey, probe};

/// How long to wait for this node's copy of the cluster audit log to catch up with the state.
const AUDIT_CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

/// The immutable contents of a backup, ready to be written.
pub(crate) struct PreparedBackup {
    unsealed: Arc<UnsealedNode>,
    state: StateView,
    manifest: Manifest,
    recipients: Vec<Recipient>,
    signer: P256Signer,
    roots: Vec<RootKey>,
    probes: Vec<Probe>,
    /// Limits the node to one backup at a time.
    _permit: OwnedMutexGuard<()>,
}

impl PreparedBackup {
    /// Captures the latest state and creates the probes. Uses a linearizable read, or this node's own state if there is
    /// no quorum.
    ///
    /// # Errors
    /// Fails if no recipients are configured, another backup is running on this node, or a stored key cannot be
    /// unwrapped.
    pub(crate) async fn prepare(node: &Arc<Node>, unsealed: &Arc<UnsealedNode>) -> Result<Self, Refusal> {
        let recipients = node.config.backup.recipients.clone();
        if recipients.is_empty() {
            let text = "this node has no backup recipients: set `backup.recipients` in its configuration to the output of \
                        `chancery backup keygen`, and restart it";
            return Err(Refusal::new(Reason::PreconditionFailed, text));
        }
        let permit = Arc::clone(&node.local::<RunningBackups>().0).try_lock_owned().map_err(|_| {
            Refusal::new(Reason::PreconditionFailed, "another backup is in progress on this node: try again later")
        })?;
        let state = match unsealed.latest_state().await {
            Ok(state) => state,
            Err(refusal) => {
                tracing::warn!(%refusal, "cannot confirm the latest state with the cluster; backing up this node's local state");
                unsealed.state()
            }
        };
        wait_for_audit_log(unsealed, &state).await?;
        let task_node = Arc::clone(unsealed);
        let task = tokio::task::spawn_blocking(move || Self::collect(task_node, state, recipients, permit));
        task.await.map_err(internal)?
    }

    /// Returns the backup's manifest.
    pub(crate) fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Writes the backup to `out`. Must run on a blocking thread of the runtime.
    ///
    /// # Errors
    /// Fails if writing to `out` fails or the audit log cannot be read, for example because it was pruned meanwhile.
    pub(crate) fn write(&self, out: &mut impl Write) -> io::Result<WrittenBackup> {
        let handle = Handle::current();
        let end = self.state.cluster_audit_head().size;
        let Self { unsealed, state, manifest, recipients, signer, roots, probes, .. } = self;
        let content = BackupContent { manifest, recipients, signer, roots, probes, state };
        write(out, &content, &mut |write_leaf| {
            let mut next = state.audit_log(LogName::Cluster).pruned.size();
            while next < end {
                let limit = usize::try_from(end - next).unwrap_or(usize::MAX).min(limits::PAGE_SIZE_MAX);
                let page = handle.block_on(unsealed.audit.leaves(LogName::Cluster, next, limit));
                let page = page.map_err(|error| match error {
                    ReadError::Pruned { .. } => io::Error::other(
                        "the cluster audit log was pruned while the backup was being written: try again",
                    ),
                    error => io::Error::other(error),
                })?;
                if page.is_empty() {
                    return Err(io::Error::other("the audit log is shorter than expected"));
                }
                for leaf in page {
                    write_leaf(&leaf)?;
                    next += 1;
                }
            }
            Ok(())
        })
    }

    /// Unwraps the keys and creates the probes. Blocks.
    fn collect(
        unsealed: Arc<UnsealedNode>,
        state: StateView,
        recipients: Vec<Recipient>,
        permit: OwnedMutexGuard<()>,
    ) -> Result<Self, Refusal> {
        let signer = cluster_signer(&state, &unsealed.keyring)?;
        // All keys in the state are wrapped under the active root key.
        let root = unsealed.keyring.root(state.root_epoch())?;
        let key = LockedSecret::new(root.dangerous_bytes()).map_err(internal)?;
        let roots = vec![RootKey { epoch: root.epoch, key }];
        let probes = probe::create_all(&state, &unsealed.keyring)?;
        let origin = BackupOrigin { node: unsealed.node, term: unsealed.raft.status().term, now: unsealed.now() };
        let manifest = Manifest::from_state(&state, origin, vec![root.epoch], &recipients);
        let manifest = manifest.ok_or_else(|| internal("the cluster is not initialized"))?;
        Ok(Self { unsealed, state, manifest, recipients, signer, roots, probes, _permit: permit })
    }
}

/// Waits until this node's copy of the cluster audit log has every record that `state` covers.
async fn wait_for_audit_log(unsealed: &UnsealedNode, state: &StateView) -> Result<(), Refusal> {
    let required_size = state.cluster_audit_head().size;
    let incomplete_error = || {
        let text = "this node's copy of the cluster audit log is incomplete: try again, or use another node";
        Refusal::new(Reason::AuditUnavailable, text)
    };
    let mut head = unsealed.audit.subscribe(LogName::Cluster).ok_or_else(incomplete_error)?;
    let caught_up = head.wait_for(|head| head.size() >= required_size);
    tokio::time::timeout(AUDIT_CATCH_UP_TIMEOUT, caught_up)
        .await
        .map_err(|_| incomplete_error())?
        .map(drop)
        .map_err(|_| incomplete_error())
}

/// Limits backups to one at a time.
#[derive(Default)]
struct RunningBackups(Arc<Mutex<()>>);
