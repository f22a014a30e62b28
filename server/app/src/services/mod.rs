//! The handlers of the API, by area. Each request message implements [`Query`](crate::pipeline::query::Query) or
//! [`Mutation`](crate::pipeline::mutation::Mutation), and is listed in [`registry`]. The pipeline does the rest.

pub(crate) mod access;
pub(crate) mod acme;
mod audit;
mod cluster;
mod compliance;
mod crypto;
pub(crate) mod filter;
pub(crate) mod identity;
mod keys;
mod macros;
mod mesh;
mod pki;
pub(crate) mod registry;
mod seal;
pub(crate) mod security;
mod subjects;
pub(crate) mod wire;
