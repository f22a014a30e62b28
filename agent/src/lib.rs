//! The workload agent. It serves the SPIFFE Workload API and Envoy SDS on a Unix socket, and writes SVIDs to files, for
//! the processes of one host.
//!
//! The agent enrolls once, with a join token or by node attestation, and then authenticates with its own key. It
//! watches the cluster for registration entries and trust bundles, identifies each caller through the kernel, and
//! returns the SVIDs of the matching entries. Workload private keys are generated here and sent only to the workload.
//! Entries assign identities, and the cluster signs. The agent also reports its host's posture, and can authorize
//! traffic between services by the cluster's policies. See `docs/spec/workload-api.md` and `docs/spec/mesh.md` for the
//! guarantees and `docs/operate/agent.md` for operation.
//!
//! Start reading at `run.rs`. Each layer imports only the layers listed before it:
//!
//! 1. `common`, `error` and `config`. `common` has backoff, per-user limits, safe file access and the encrypted cache.
//! 2. `attest`: identifies a calling process and derives its selectors from `/proc`, cgroups and the kubelet.
//! 3. `upstream`: enrollment, and the connection to the cluster.
//! 4. `manager`: obtains, renews and caches SVIDs; keeps the mesh policies current; reports posture and traffic.
//!    `svid_slot` decides when to renew, `cluster_sync` watches the cluster, and `jwt_cache` fetches JWT-SVIDs.
//! 5. `endpoints`: the Workload API, SDS, file delivery, health checks, and authorization for proxies.
//!    `matching` selects a caller's entries, and `proxy` finds the services that a proxy may ask about.
//! 6. `run`: starts and stops everything.

pub mod limits;
pub mod upstream;

mod attest;
mod common;
mod config;
mod endpoints;
mod error;
#[doc(hidden)]
pub mod fuzzing;
mod manager;
mod run;
#[cfg(test)]
mod testkit;

pub use common::backoff::Backoff;
pub use common::cache_file::Cache;
pub use common::rate_limits::Limits;
pub use config::{
    Attestation, Config, Evidence, FileDelivery, KubeletConfig, MeshConfig, PostureConfig, SOCKET_PATH_DEFAULT,
    ServeConfig,
};
pub use endpoints::health::{HealthStatus, check_health};
pub use error::AgentError;
pub use run::{run, serve};
pub use upstream::Upstream;
