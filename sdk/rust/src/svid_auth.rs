//! Lets a workload authenticate to the cluster with its X.509-SVID, and picks up renewals from the agent.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use futures::future::BoxFuture;
use tokio::sync::watch;
use transport::tls;
use types::{Reason, SpiffeId};

use crate::credentials::Credentials;
use crate::retry_policy::backoff;
use crate::workload::{WorkloadError, X509SvidStream, watch_x509};

impl Credentials {
    /// Creates credentials from this process's X.509-SVID, fetched from the agent at `socket`. Uses the SVID for `id`,
    /// or the current default SVID if `id` is `None`. The SPIFFE ID never changes afterward.
    ///
    /// A background task picks up renewals until the last clone is dropped, and reconnects if the agent restarts. While
    /// the agent is down, the last SVID is used; nodes reject it once it expires or is revoked.
    ///
    /// If a node rejects the SVID, for example after `ca taint`, the call waits up to 10 seconds for its replacement.
    ///
    /// # Errors
    /// Fails if the agent is unreachable or has no matching SVID for this process.
    pub fn from_workload_api(socket: &Path, id: Option<&SpiffeId>) -> BoxFuture<'static, Result<Self, WorkloadError>> {
        let mut source = SvidSource { socket: socket.to_owned(), id: id.map(ToString::to_string), stream: None };
        Box::pin(async move {
            let (credentials, renewals) = Self::renewable(source.next().await?);
            let (credentials, refusals) = credentials.renewed_by_agent();
            tokio::spawn(async move {
                tokio::select! {
                    () = renewals.closed() => {}
                    () = source.watch_renewals(&renewals, &refusals) => {}
                }
            });
            Ok(credentials)
        })
    }
}

/// Receives the SVIDs for one SPIFFE ID from the agent.
struct SvidSource {
    socket: PathBuf,
    /// `None` until the agent reports the default SPIFFE ID.
    id: Option<String>,
    /// `None` while disconnected from the agent.
    stream: Option<X509SvidStream>,
}

impl SvidSource {
    async fn watch_renewals(&mut self, renewals: &watch::Sender<tls::Identity>, refusals: &watch::Sender<bool>) {
        let mut failures = 0_u32;
        loop {
            let update = self.next().await;
            refusals.send_replace(update.as_ref().is_err_and(is_refusal));
            match update {
                Ok(credential) => {
                    failures = 0;
                    // The agent resends the SVID when a bundle changes. Skip duplicates, which would force new
                    // connections.
                    if *renewals.borrow() != credential {
                        renewals.send_replace(credential);
                    }
                }
                Err(error) => {
                    if failures == 0 {
                        tracing::warn!(%error, "cannot renew the SVID; retrying");
                    }
                    let [jitter] = crypto::entropy::array();
                    tokio::time::sleep(backoff(failures, jitter)).await;
                    failures = failures.saturating_add(1);
                }
            }
        }
    }

    /// Waits for the next update from the agent, connecting first if necessary.
    async fn next(&mut self) -> Result<tls::Identity, WorkloadError> {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => watch_x509(&self.socket).await?,
        };
        let stream_closed =
            || WorkloadError::AgentUnreachable { path: self.socket.clone(), source: ErrorKind::UnexpectedEof.into() };
        let update = stream.next().await?.ok_or_else(stream_closed)?;
        self.stream = Some(stream);
        let Some(svid) = update.into_iter().find(|svid| self.id.as_ref().is_none_or(|id| *id == svid.spiffe_id)) else {
            return Err(WorkloadError::SvidNotFound(self.id.as_deref().unwrap_or("any identity").to_owned()));
        };
        self.id = Some(svid.spiffe_id);
        tls::Identity::from_chain(svid.key.expose(), svid.chain)
            .map_err(|error| WorkloadError::Malformed(error.to_string()))
    }
}

/// Returns whether the agent has no SVID for this process, for example after a quarantine, as opposed to being down.
fn is_refusal(error: &WorkloadError) -> bool {
    match error {
        WorkloadError::Refused(error) => error.reason() == Some(Reason::PermissionDenied),
        WorkloadError::SvidNotFound(_) => true,
        WorkloadError::Address(_) | WorkloadError::AgentUnreachable { .. } | WorkloadError::Malformed(_) => false,
    }
}
