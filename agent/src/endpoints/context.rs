//! State shared by all workload calls: the current view, the SVID request channel, the attestor and the subscribers.

use std::sync::Arc;

use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::attest::ProcessAttestor;
use crate::attest::peer::Peer;
use crate::common::rate_limits::RateLimits;
use crate::common::uid_limiter::UidLimiter;
use crate::endpoints::matching::{MatchedEntry, match_entries};
use crate::endpoints::mismatch_log::MismatchLog;
use crate::endpoints::status::{attest_error_status, rate_limited, retry_later};
use crate::manager::mesh::MeshHandle;
use crate::manager::subscribers::Subscribers;
use crate::manager::svid_manager::WorkloadSet;
use crate::manager::view::View;
use crate::upstream::Snapshot;

#[derive(Clone, Debug)]
pub(crate) struct WorkloadContext {
    pub(crate) view: watch::Receiver<Arc<View>>,
    pub(crate) svid_requests: mpsc::Sender<WorkloadSet>,
    pub(crate) subscribers: Arc<Subscribers>,
    pub(crate) attestor: ProcessAttestor,
    pub(crate) mismatches: Arc<MismatchLog>,
    /// Limits concurrent JWT-SVID calls per uid.
    pub(crate) jwt_limiter: Arc<UidLimiter>,
    pub(crate) rate_limits: Arc<RateLimits>,
    /// `None` unless the mesh is enabled.
    pub(crate) mesh: Option<MeshHandle>,
    /// Canceled when the agent stops, which closes all streams so that clients reconnect.
    pub(crate) shutdown: CancellationToken,
}

impl WorkloadContext {
    /// Counts a call against the rate limit of the caller's UID.
    ///
    /// # Errors
    /// Returns `ResourceExhausted` if the limit is exceeded.
    pub(crate) fn admit(&self, peer: &Peer) -> Result<(), Status> {
        self.rate_limits.admit_call(peer.uid()).map_err(|refusal| rate_limited(&refusal))
    }

    /// Attests the process and returns its matching entries, oldest first.
    ///
    /// # Errors
    /// Returns `PermissionDenied` if attestation fails or no entry matches, but `Unavailable` if an entry may match
    /// once the kubelet lists the process's container.
    pub(crate) async fn attest_and_match<'a>(
        &self,
        peer: &Arc<Peer>,
        snapshot: &'a Snapshot,
    ) -> Result<Vec<MatchedEntry<'a>>, Status> {
        let matched = self.attest_and_match_any(peer, snapshot).await?;
        if matched.is_empty() { Err(Status::permission_denied("no identity issued")) } else { Ok(matched) }
    }

    /// Like [`Self::attest_and_match`], but also succeeds if no entry matches.
    pub(crate) async fn attest_and_match_any<'a>(
        &self,
        peer: &Arc<Peer>,
        snapshot: &'a Snapshot,
    ) -> Result<Vec<MatchedEntry<'a>>, Status> {
        let mut attested =
            self.attestor.attest(peer, snapshot.attest_options()).await.map_err(|error| attest_error_status(&error))?;
        attested.selectors.extend(snapshot.node_selectors().iter().cloned());
        let matched = match_entries(snapshot, &attested.selectors);
        if matched.is_empty() {
            self.mismatches.report(peer.pid(), &attested, snapshot);
            if attested.is_container_pending {
                return Err(retry_later("the kubelet or Docker has not listed this container yet; try again"));
            }
        }
        Ok(matched)
    }
}

/// Returns the latest snapshot from the cluster.
///
/// # Errors
/// Returns `Unavailable` if there is no snapshot yet.
pub(crate) fn require_snapshot(view: &View) -> Result<&Arc<Snapshot>, Status> {
    let not_ready = || retry_later("the agent has not reached the cluster yet; try again");
    view.snapshot.as_ref().ok_or_else(not_ready)
}
