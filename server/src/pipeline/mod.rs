//! The request pipeline: authenticate, authorize, execute, write the audit record, respond.
//!
//! A [`Query`](query::Query) reads state or uses a key, and any node can serve it. A [`Mutation`](mutation::Mutation)
//! becomes one log entry and is executed by the leader, to which followers forward it. A
//! [`RelayedQuery`](relay::RelayedQuery) is sent to a node that can serve it. The stages are typed so that no response
//! can skip authorization or the audit record.

use futures::future::BoxFuture;
use tonic::{Response, Status};

pub(crate) mod approval;
pub(crate) mod audit_scope;
pub(crate) mod authn;
pub(crate) mod authz;
pub(crate) mod denied_versions;
pub(crate) mod freshness;
pub(crate) mod mutation;
pub(crate) mod peer_certificates;
pub(crate) mod query;
pub(crate) mod relay;
pub(crate) mod target;

/// The future of a request in progress.
///
/// Boxing it in the generic code makes the compiler prove `Send` once per request type. Proving it again in every RPC
/// method used to dominate this crate's compile time.
pub(crate) type ResponseFuture<'a, A> = BoxFuture<'a, Result<Response<A>, Status>>;
