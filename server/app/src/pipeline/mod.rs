//! The request pipeline: authenticate, authorize, admit, execute, write the audit record, respond.
//!
//! A [`Query`](query::Query) reads state or uses a key, and any node can serve it. A [`Mutation`](mutation::Mutation)
//! becomes one log entry and is executed by the leader, to which followers forward it. A
//! [`RelayedQuery`](relay::RelayedQuery) is sent to a node that can serve it. The stages are typed so that no response
//! can skip authorization or the audit record.
//!
//! A front end decodes its protocol into a [`RequestContext`](context::RequestContext) and a protobuf message, and calls
//! an [`Operation`](operation::Operation).

pub(crate) mod access;
pub(crate) mod admission;
pub(crate) mod approval;
pub(crate) mod audit_scope;
pub(crate) mod authn;
pub(crate) mod authz;
pub(crate) mod bearer;
pub(crate) mod context;
mod denial;
pub(crate) mod denied_versions;
pub(crate) mod freshness;
pub(crate) mod issuer_jwts;
pub(crate) mod mutation;
pub(crate) mod operation;
pub(crate) mod peer_certificates;
pub(crate) mod query;
pub(crate) mod relay;
pub(crate) mod security_event;
pub(crate) mod stream;
pub(crate) mod target;

use types::{Reason, Refusal};

/// Runs `work` in its own task, so that it completes even if the caller disconnects.
///
/// # Errors
/// Returns the refusal of `work`, or [`Reason::Internal`] if it panics.
pub(crate) async fn run_to_completion<T: Send + 'static>(
    work: impl Future<Output = Result<T, Refusal>> + Send + 'static,
) -> Result<T, Refusal> {
    let result = tokio::spawn(work).await;
    result.unwrap_or_else(|_| Err(Refusal::new(Reason::Internal, "the task that was executing the request failed")))
}
