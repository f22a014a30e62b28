//! What every request on a node needs: the replica, the lease, unwrapped keys, the audit writer and the pipeline. The
//! kernel depends on no feature crate; each of those implements [`Feature`].
//!
//! The modules are layers, and each imports only those before it:
//!
//! 1. [`common`]: the clock, metrics, traces, the data directory, resource names and gRPC status codes.
//! 2. [`keystore`], the keys in memory, and [`wire`], shared protobuf conversions.
//! 3. [`node`]: a running replica. `lease` decides whether it may serve, and `fence` delays the response to a
//!    revocation until every node has applied it or lost its lease.
//! 4. [`pipeline`]: the stages of every request.
//! 5. [`http`], the parts of an HTTP protocol, and [`controllers`], the kernel's background tasks.

pub mod common;
pub mod controllers;
mod feature;
pub mod http;
pub mod keystore;
pub mod limits;
pub mod node;
pub mod pipeline;
pub mod wire;

pub use feature::Feature;
