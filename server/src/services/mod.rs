//! The gRPC API services. Each method is implemented as a [`Query`](crate::pipeline::query::Query) or a
//! [`Mutation`](crate::pipeline::mutation::Mutation). Authentication, authorization, lease checks, auditing and
//! forwarding are shared by all methods and live in `request/`.

pub(crate) mod access;
mod audit;
mod cluster;
mod crypto;
pub(crate) mod filter;
pub(crate) mod identity;
mod keys;
mod macros;
mod registry;
mod seal;
pub(crate) mod wire;

pub(crate) use registry::{admin_routes, api_routes, execute_forwarded};

use std::sync::Arc;

use crate::node::Node;

/// Implements every API service. Each implementation is in the module named after its service.
#[derive(Clone, Debug)]
pub(crate) struct Api {
    pub(crate) node: Arc<Node>,
}
