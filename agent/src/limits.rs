//! The limits that only this crate needs (invariant 11), and the shared ones of [`types::limits`].

use types::Millis;
pub use types::limits::*;

/// Maximum size of the JWT-SVIDs in an agent's cache.
pub const JWT_CACHE_BYTES_MAX: usize = 32 * 1_024 * 1_024;
/// Maximum size of one workload's JWT-SVIDs in an agent's cache.
pub const JWT_CACHE_BYTES_PER_WORKLOAD_MAX: usize = 1_024 * 1_024;

/// Maximum number of connections to an agent's metrics port.
pub const AGENT_METRICS_CONNECTIONS_MAX: usize = 8;

/// Maximum number of concurrent workload connections to an agent.
pub const WORKLOAD_CONNECTIONS_MAX: usize = 4_096;
/// Maximum number of workload connections per UID, so that one user cannot lock out the others.
pub const WORKLOAD_CONNECTIONS_PER_UID_MAX: usize = 1_024;
/// An agent does not start if `RLIMIT_NOFILE` is lower.
pub const AGENT_OPEN_FILES_MIN: usize = 256;
/// Open files that an agent reserves for its own files and its connections to the cluster.
pub const AGENT_RESERVED_FILES: usize = 128;
/// Maximum number of concurrent calls per workload connection. Envoy makes one for each request that it is checking.
pub const WORKLOAD_STREAMS_MAX: u32 = 128;
/// Maximum size of a workload request. Requests contain little more than an audience.
pub const WORKLOAD_REQUEST_BYTES_MAX: usize = 64 * 1_024;
/// Larger executables are not hashed, so hash selectors do not match them.
pub const EXECUTABLE_BYTES_MAX: u64 = 2 * 1_024 * 1_024 * 1_024;
/// Maximum number of executable hashes that an agent caches.
pub const EXECUTABLE_HASHES_MAX: usize = 1_024;
/// Maximum number of process executable paths that an agent caches, in case a file is replaced while its process runs.
pub const PROCESS_PATHS_MAX: usize = 4_096;
/// Maximum number of distinct callers without a matching registration entry that an agent logs within
/// [`MISMATCH_LOG_WINDOW`].
pub const MISMATCH_LOGS_MAX: usize = 32;
/// How long an agent waits before it logs the same unmatched caller again.
pub const MISMATCH_LOG_WINDOW: Millis = Millis::from_secs(60);
/// Maximum number of executables that an agent hashes concurrently, each for a different user.
pub const EXECUTABLE_HASHING_MAX: usize = 2;
/// Maximum number of concurrent JWT-SVID calls per user at an agent. Further calls wait.
pub const TOKEN_CALLS_PER_UID_MAX: usize = 16;
/// Maximum size of the cache file that an agent keeps across restarts.
pub const AGENT_CACHE_BYTES_MAX: u64 = 256 * 1_024 * 1_024;
/// Maximum size of a pod list that an agent reads.
pub const PODS_BYTES_MAX: usize = 64 * 1_024 * 1_024;
/// Maximum size of an Envoy SDS request, which lists the resources that Envoy wants and has.
pub const SDS_REQUEST_BYTES_MAX: usize = 1_024 * 1_024;
/// Maximum size of a proxy's check, which may include all of a client's headers.
pub const MESH_CHECK_BYTES_MAX: usize = 256 * 1_024;
/// Maximum length of the path of a request between services.
pub const MESH_PATH_BYTES_MAX: usize = 8 * 1_024;
/// Maximum number of verified peer certificates that an agent caches, and of verified user tokens.
pub const MESH_CACHE_ENTRIES_MAX: usize = 4_096;
/// Maximum size of a user token that an agent caches. A larger one is verified for every request.
pub const MESH_CACHED_TOKEN_BYTES_MAX: usize = 4 * 1_024;
/// Sustained rate at which an agent logs denied traffic. The audit log counts every denial.
pub const MESH_LOGS_PER_SECOND: u64 = 1;
/// Number of denials that an agent logs before that rate applies.
pub const MESH_LOG_BURST: u64 = 30;
/// How long the attestation of a proxy's connection is reused while the entries do not change.
pub const PROXY_ATTESTATION_TTL: Millis = Millis::from_secs(10);
/// How long an attestation is reused if it failed, or if the kubelet had not listed the process's container.
pub const PROXY_ATTESTATION_RETRY: Millis = Millis::from_secs(1);
/// Maximum number of concurrent certificate requests from an agent.
pub const ISSUANCES_MAX: usize = 16;
/// A workload's stream is closed if it leaves a pushed message unread for this long.
pub const PUSH_TIMEOUT: Millis = Millis::from_secs(30);
/// Maximum memory for the X.509-SVIDs of one namespace, in an agent that also serves other namespaces.
pub const SHARED_AGENT_SVID_BYTES_MAX: usize = 8 * 1_024 * 1_024;
/// Maximum number of identities per process. If more registration entries match, the agent uses the oldest, so that the
/// process keeps the identities it had.
pub const IDENTITIES_PER_PROCESS_MAX: usize = 128;

// Traffic between services.

/// Shortest time without a heartbeat after which an agent opens its `WatchMesh` stream again.
pub const MESH_HEARTBEAT_TIMEOUT: Millis = Millis::from_secs(5);
/// Maximum size of one `WatchMesh` update, which may span many messages.
pub const MESH_UPDATE_BYTES_MAX: usize = 1_024 * 1_024 * 1_024;
