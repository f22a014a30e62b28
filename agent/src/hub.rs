//! What every workload call shares: the view, the way to ask for certificates, attestation, and who is attached.

use std::sync::Arc;

use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::attachments::Attachments;
use crate::attest::{AttestError, ProcessAttestor};
use crate::compose::{Matched, later, matching};
use crate::keeper::Wanted;
use crate::peer::Peer;
use crate::shares::Shares;
use crate::upstream::Snapshot;
use crate::view::View;

#[derive(Clone, Debug)]
pub(crate) struct Hub {
    pub(crate) view: watch::Receiver<Arc<View>>,
    pub(crate) wanted: mpsc::Sender<Wanted>,
    pub(crate) attachments: Arc<Attachments>,
    pub(crate) attestor: ProcessAttestor,
    /// Calls for tokens that are under way.
    pub(crate) token_calls: Arc<Shares>,
    /// Cancelled when the agent stops: streams end, and clients connect again.
    pub(crate) closing: CancellationToken,
}

impl Hub {
    /// What a process is now, by its oldest entry first: it is attested for this.
    ///
    /// # Errors
    /// `PermissionDenied` when there are none, or the process is not what it was.
    pub(crate) async fn matched<'a>(
        &self,
        peer: &Arc<Peer>,
        snapshot: &'a Snapshot,
    ) -> Result<Vec<Matched<'a>>, Status> {
        let mut attested = self.attestor.attest(peer, snapshot.depth()).await.map_err(|error| refuse(&error))?;
        attested.facts.extend(snapshot.node().iter().cloned());
        let matched = matching(snapshot, &attested.facts);
        matched.inspect_err(|_| self.attestor.mismatches.report(peer.pid(), &attested, snapshot))
    }
}

/// What the cluster has said last.
///
/// # Errors
/// `Unavailable` while it has said nothing.
pub(crate) fn known(view: &View) -> Result<&Arc<Snapshot>, Status> {
    let nothing = || later("the agent has not reached the cluster yet; try again");
    view.snapshot.as_ref().ok_or_else(nothing)
}

fn refuse(error: &AttestError) -> Status {
    match error {
        AttestError::Ended | AttestError::Changed => Status::permission_denied(error.to_string()),
        AttestError::Io(cause) => {
            tracing::warn!(%cause, "a process could not be attested");
            Status::permission_denied("no identity issued: the process could not be attested")
        }
    }
}
