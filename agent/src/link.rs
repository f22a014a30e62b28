//! The link to the cluster over gRPC: [`Upstream`] for real. Each call goes to whichever node answers; the watch is
//! opened again over every address that is known when it breaks.

use chancery_client::{Client, Error};
use futures::StreamExt;
use proto::ca::v1::{AckBundleRequest, IssueJwtSvidRequest, IssueX509SvidRequest, WatchRequest};
use tokio::sync::RwLock;
use types::Reason;

use crate::enrol::Enrolled;
use crate::upstream::{Issued, Snapshots, Taken, Token, Upstream, UpstreamError, Workload};
use crate::wire;

/// The gRPC link of an enrolled agent.
pub(crate) struct Link {
    enrolled: Enrolled,
    client: RwLock<Client>,
}

impl Link {
    pub(crate) fn new(enrolled: Enrolled) -> Self {
        let client = RwLock::new(enrolled.client());
        Self { enrolled, client }
    }

    async fn client(&self) -> Client {
        self.client.read().await.clone()
    }

    /// Nodes come and go while an agent runs: follows the trust document to their addresses. Best effort, for the
    /// nodes known so far may still do.
    async fn follow_nodes(&self) {
        if let Err(error) = self.enrolled.client().refresh_trust().await {
            tracing::debug!(%error, "the trust document was not refreshed");
        }
        let endpoints = self.enrolled.endpoints();
        let current = self.client().await;
        if current.addresses().eq(endpoints.iter()) {
            return;
        }
        match self.enrolled.connect(endpoints).await {
            Ok(client) => *self.client.write().await = client,
            Err(error) => tracing::warn!(%error, "keeping the addresses known so far"),
        }
    }
}

impl Upstream for Link {
    async fn watch(&self) -> Result<Snapshots, UpstreamError> {
        self.follow_nodes().await;
        let mut states = self.client().await.agents().watch(WatchRequest {}).await;
        if let Err(error) = &states
            && error.reason() == Some(Reason::CredentialRejected)
        {
            let key = self.enrolled.identity().spki();
            let joined = self.enrolled.join_again().await;
            if self.enrolled.identity().spki() != key {
                *self.client.write().await = self.enrolled.client();
            }
            joined.map_err(|why| UpstreamError::Refused(format!("{error}; joining again: {why}")))?;
            tracing::info!(
                agent = self.enrolled.name(),
                "the cluster did not know this agent any more: it has joined again"
            );
            states = self.client().await.agents().watch(WatchRequest {}).await;
        }
        let states = states.map_err(|error| translate(&error))?;
        Ok(futures::stream::try_unfold((states, wire::Known::default()), |(mut states, mut known)| async move {
            // A state is whole with its last message; one that was cut off is none.
            while let Some(message) = states.next().await.map_err(|error| translate(&error))? {
                if let Some(state) = known.take(message)? {
                    return Ok(Some((state, (states, known))));
                }
            }
            Ok(None)
        })
        .boxed())
    }

    async fn issue(&self, workload: &Workload, csr: Vec<u8>) -> Result<Issued, UpstreamError> {
        let (entry, values) = (workload.entry.to_string(), workload.values.as_map().clone());
        let request = IssueX509SvidRequest { entry, csr, values };
        let answer = self.client().await.svids().issue_x509(request).await.map_err(|error| translate(&error))?;
        wire::issued(answer)
    }

    async fn issue_token(&self, workload: &Workload, audience: &[String]) -> Result<Token, UpstreamError> {
        let (entry, values) = (workload.entry.to_string(), workload.values.as_map().clone());
        let request = IssueJwtSvidRequest { entry, audience: audience.to_vec(), values };
        let answer = self.client().await.svids().issue_jwt(request).await.map_err(|error| translate(&error))?;
        wire::token(answer)
    }

    async fn acknowledge(&self, taken: Taken) -> Result<(), UpstreamError> {
        let Taken { sequence, replaced } = taken;
        let request_id = chancery_client::api::request_id();
        let request = AckBundleRequest { sequence, replacing: !replaced, request_id };
        let answer = self.client().await.agents().ack_bundle(request).await;
        answer.map(drop).map_err(|error| translate(&error))
    }
}

/// A refusal that time or another node may lift is no refusal for a workload: it should try again.
fn translate(error: &Error) -> UpstreamError {
    match error.reason() {
        Some(
            Reason::NotFound
            | Reason::PermissionDenied
            | Reason::InvalidArgument
            | Reason::OutsideNamespace
            | Reason::CredentialRejected
            | Reason::Unimplemented,
        ) => UpstreamError::Refused(error.to_string()),
        _ => UpstreamError::Unavailable(error.to_string()),
    }
}
