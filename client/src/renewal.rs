//! A workload as a caller of the cluster: its X.509-SVID is its credential, and is exchanged whenever its agent has a new one.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use tokio::sync::watch;
use types::SpiffeId;

use crate::retry::backoff;
use crate::tls::{Credential, Identity};
use crate::workload::{WorkloadError, X509Svids, watch_x509};

impl Identity {
    /// This process as the agent at `socket` knows it: by that SPIFFE ID, or by the one that is its default now. It stays the same SPIFFE ID.
    ///
    /// A task follows the agent until the last clone is dropped, and finds it again after a restart. Meanwhile the last SVID is presented; nodes
    /// refuse it when it has ended or was revoked.
    ///
    /// # Errors
    /// When no agent listens, or it does not give this process that identity.
    pub async fn of_workload(socket: &Path, id: Option<&SpiffeId>) -> Result<Self, WorkloadError> {
        let mut source = Source { socket: socket.to_owned(), id: id.map(ToString::to_string), svids: None };
        let (identity, renewals) = Self::renewable(source.next().await?);
        tokio::spawn(async move {
            tokio::select! {
                () = renewals.closed() => {}
                () = source.follow(&renewals) => {}
            }
        });
        Ok(identity)
    }
}

/// Where the SVIDs of one SPIFFE ID come from.
struct Source {
    socket: PathBuf,
    /// None until the agent has said which is the default.
    id: Option<String>,
    /// None while the agent is not being listened to.
    svids: Option<X509Svids>,
}

impl Source {
    async fn follow(&mut self, renewals: &watch::Sender<Credential>) {
        let mut failures = 0_u32;
        loop {
            match self.next().await {
                Ok(credential) => {
                    failures = 0;
                    // The agent says all again when a bundle changes: that is no reason for new connections.
                    if *renewals.borrow() != credential {
                        renewals.send_replace(credential);
                    }
                }
                Err(error) => {
                    if failures == 0 {
                        tracing::warn!(%error, "the SVID is not being renewed; asking the agent again");
                    }
                    let [jitter] = crypto::entropy::array();
                    tokio::time::sleep(backoff(failures, jitter)).await;
                    failures = failures.saturating_add(1);
                }
            }
        }
    }

    /// Waits for the agent's next word.
    async fn next(&mut self) -> Result<Credential, WorkloadError> {
        let mut svids = match self.svids.take() {
            Some(svids) => svids,
            None => watch_x509(&self.socket).await?,
        };
        let gone = || WorkloadError::NoAgent { path: self.socket.clone(), source: ErrorKind::UnexpectedEof.into() };
        let given = svids.next().await?.ok_or_else(gone)?;
        self.svids = Some(svids);
        let Some(svid) = given.into_iter().find(|svid| self.id.as_ref().is_none_or(|id| *id == svid.spiffe_id)) else {
            return Err(WorkloadError::NotGiven(self.id.as_deref().unwrap_or("any identity").to_owned()));
        };
        self.id = Some(svid.spiffe_id);
        Credential::new(svid.key.expose(), svid.chain).map_err(|fault| WorkloadError::Malformed(fault.to_string()))
    }
}
