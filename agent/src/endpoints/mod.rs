//! The interfaces through which workloads receive their identities: `workload_api`, Envoy's `sds`, and `files`.
//!
//! `socket` accepts connections, and `router` passes calls to the gRPC services, which include `health`. `context`
//! attests the caller, `matching` finds its entries, and `update_stream` sends it a message after each change.
//!
//! `ext_authz` authorizes traffic between services for the proxies that `proxy` has attested. `metrics` serves
//! Prometheus.

pub(crate) mod context;
pub(crate) mod ext_authz;
pub(crate) mod files;
pub(crate) mod health;
mod matching;
pub(crate) mod metrics;
mod mismatch_log;
mod proxy;
mod response_builder;
pub(crate) mod router;
mod sds;
pub(crate) mod socket;
mod status;
mod update_stream;
mod workload_api;
