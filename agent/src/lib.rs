//! The workload agent: the SPIFFE Workload API and Envoy's SDS on a unix socket, and files, for the processes of one host.
//!
//! The agent is admitted once by a join token and known from then on by its key. It learns which entries are its own
//! and whom to trust, asks the kernel who is calling, and hands each process the identities that match it. Private keys of
//! workloads are made here and leave only to the workload. It decides nothing: entries say who gets what, and the
//! cluster signs. The promises are in `docs/spec/workload-api.md`; how to run it is in `docs/operate/agent.md`.

pub mod upstream;

mod attachments;
mod attest;
mod authority;
mod cache;
mod calls;
mod cgroup;
mod claims;
mod clock;
mod compose;
mod condition;
mod config;
mod enrol;
mod error;
mod evidence;
mod executable;
mod files;
mod folder;
mod follow;
#[cfg(fuzzing)]
#[doc(hidden)]
pub mod fuzzing;
mod hub;
mod keeper;
mod kubelet;
mod link;
mod mismatch;
mod peer;
mod process_paths;
mod pushes;
mod run;
mod sds;
mod serve;
mod shares;
mod slot;
mod socket;
mod svid;
#[cfg(test)]
mod testkit;
mod tokens;
mod view;
mod wire;
mod workload_api;

pub use cache::Cache;
pub use condition::{Condition, condition};
pub use config::{Attestation, Config, Evidence, Offer, SOCKET_PATH_DEFAULT};
pub use error::AgentError;
pub use files::Delivery;
pub use kubelet::Kubelet;
pub use run::run;
pub use serve::serve;
pub use upstream::Upstream;
