//! The workload agent. It serves the SPIFFE Workload API and Envoy SDS on a Unix socket, and writes SVIDs to files, for
//! the processes of one host.
//!
//! The agent enrolls once, with a join token or by node attestation, and then authenticates with its own key. It
//! watches the cluster for registration entries and trust bundles, identifies each caller through the kernel, and
//! returns the SVIDs of the matching entries. Workload private keys are generated here and sent only to the workload.
//! The agent makes no policy decisions: entries assign identities, and the cluster signs. See
//! `docs/spec/workload-api.md` for the guarantees and `docs/operate/agent.md` for operation.

pub mod upstream;

mod attest;
mod cache;
mod call_tracking;
mod cgroup;
mod claims;
mod clock;
mod cluster_sync;
mod config;
mod context;
mod enroll;
mod error;
mod evidence;
mod executable_hashes;
mod files;
#[doc(hidden)]
pub mod fuzzing;
mod grpc_upstream;
mod h2_authority_fix;
mod health;
mod jwt_cache;
mod kubelet;
mod mismatch;
mod peer;
mod process_paths;
mod responses;
mod run;
mod safe_fs;
mod sds;
mod serve;
mod socket;
mod subscribers;
mod svid;
mod svid_manager;
mod svid_slot;
#[cfg(test)]
mod testkit;
mod uid_limiter;
mod update_stream;
mod view;
mod wire;
mod workload_api;

pub use cache::Cache;
pub use config::{Attestation, Config, Evidence, SOCKET_PATH_DEFAULT, ServeConfig};
pub use error::AgentError;
pub use files::FileDelivery;
pub use health::{HealthStatus, check_health};
pub use kubelet::KubeletConfig;
pub use run::run;
pub use serve::serve;
pub use upstream::Upstream;
