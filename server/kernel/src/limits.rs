//! The limits that only this crate needs (invariant 11), and the shared ones of [`types::limits`].

use types::Millis;
pub use types::limits::*;

/// Maximum number of budgets that cover one call. Each can cost the call a log entry.
pub const BUDGETS_PER_CALL_MAX: usize = 8;
/// A call that leaves less than this percentage of a budget is reported.
pub const BUDGET_LOW_PERCENT: u64 = 20;

/// Maximum rate of a node's TokenReview requests to Kubernetes, which unauthenticated clients can cause.
pub const TOKEN_REVIEWS_PER_SECOND: u64 = 50;
/// Maximum number of HTTP redirects followed from a bundle endpoint.
pub const BUNDLE_REDIRECTS_MAX: usize = 3;

/// Maximum number of connections to the health port. The admin socket has the same limit.
pub const LOCAL_CONNECTIONS_MAX: usize = 256;
/// An idle connection to the health or web port is closed after this time.
pub const HTTP_IDLE_TIMEOUT: Millis = Millis::from_secs(10);
/// Minimum number of file descriptors that a node reserves for storage and outbound connections.
pub const NODE_RESERVED_FILES_MIN: usize = 256;
/// Memory budget per port for partially received requests, and for large requests and responses until the client has
/// read the response.
pub const REQUEST_BUFFER_BYTES_MAX: usize = 1_024 * 1_024 * 1_024;
/// The part of [`REQUEST_BUFFER_BYTES_MAX`] that any client may use. The rest is for callers that the node recognizes.
pub const UNAUTHENTICATED_BUFFER_BYTES_MAX: usize = 128 * 1_024 * 1_024;
/// How much of that rest one caller may use.
pub const CALLER_BUFFER_BYTES_MAX: usize = 256 * 1_024 * 1_024;
/// Maximum number of calls that one tenant has in one of a node's queues.
pub const QUEUED_CALLS_PER_TENANT_MAX: usize = 4_096;
/// Maximum number of changes that one tenant has proposed and that are not applied yet.
pub const PROPOSALS_PER_TENANT_MAX: u32 = 128;
/// This many bytes of a request count as one more change toward [`PROPOSALS_PER_TENANT_MAX`].
pub const PROPOSAL_UNIT_BYTES: usize = 16 * 1_024;
/// Maximum size of a JSON request body. It allows for the base64 encoding of [`REQUEST_BYTES_MAX`].
pub const JSON_REQUEST_BYTES_MAX: usize = 2 * REQUEST_BYTES_MAX;
/// Maximum rate at which a node reads from the leader to check a credential that its own state rejects.
pub const UNKNOWN_CALLER_READS_PER_SECOND: u64 = 100;
/// Number of batch items that the rate limits count as one call.
pub const BATCH_ITEMS_PER_CALL: u64 = 10;
/// Maximum number of connections from one address to a port. `connections.per_address` overrides it for the API port.
pub const CONNECTIONS_PER_ADDRESS_MAX: usize = 2_000;

/// Maximum length of a list filter.
pub const FILTER_BYTES_MAX: usize = 2_048;
/// Maximum number of comparisons in a list filter.
pub const FILTER_COMPARISONS_MAX: usize = 32;
/// Maximum nesting depth of a list filter.
pub const FILTER_DEPTH_MAX: usize = 16;
/// Maximum number of items that a filtered list call scans. At the limit, it returns a short page with a page token.
pub const FILTER_SCAN_MAX: usize = 10_000;

/// Maximum length of the route in an audit record. It fits the longest path of the Vault-compatible API.
pub const AUDIT_ROUTE_BYTES_MAX: usize = 512;

/// Number of errors after which the validation of a plan stops.
pub const PLAN_ERRORS_MAX: usize = 20;

/// Maximum number of finished spans that wait for export. Further spans are dropped and counted.
pub const TRACE_QUEUE_SPANS_MAX: usize = 4_096;
/// Maximum rate at which a node traces requests because their `traceparent` header asks for it.
pub const TRACES_REQUESTED_PER_SECOND_MAX: u64 = 100;

/// Free space that tenants' calls leave on the disk, so that Raft can still store an admin's revocation.
pub const DISK_TENANT_STOP_BYTES: u64 = 32 * 1_024 * 1_024;
/// The part of the audit reserve that only cluster admins may use, or half of the reserve if that is less.
pub const ADMIN_AUDIT_RESERVE_BYTES: u64 = 16 * 1_024 * 1_024;

// Policy statements.

/// Maximum length of a key or value in an encryption context that policies read, which bounds that time.
pub const POLICY_TEXT_BYTES_MAX: usize = 1_024;

// Identity providers and access tokens.

/// How long a request with an unknown key waits for that fetch.
pub const PROVIDER_KEYS_WAIT: Millis = Millis::from_secs(4);
