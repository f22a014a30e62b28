//! The network layer of the API: accepts TCP connections, terminates TLS 1.3, and passes each request to its service
//! with the peer's certificate.
//!
//! Authentication happens later, in `authn`. This layer accepts any certificate whose private key the peer holds, or no
//! certificate.

pub(crate) mod grpc;
pub(crate) mod health;
mod listener;
mod plain;
pub(crate) mod web;

pub(crate) use crate::node::connection_limits::Limiters;
pub(crate) use grpc::connection::serve;
pub(crate) use grpc::inline::UnaryMethod;
pub(crate) use grpc::{MethodKind, Services};
pub(crate) use listener::{ApiConnection, ApiStream, bind, incoming};
pub(crate) use plain::{LimitedListener, admin_incoming};
