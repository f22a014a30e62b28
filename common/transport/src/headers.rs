//! The headers of API calls. Those about read consistency are specified in docs/spec/lease.md §5.

/// Request header. The value [`CONSISTENCY_STALE`] lets a node serve a read from its applied state without contacting
/// the leader.
pub const CONSISTENCY_HEADER: &str = "x-chancery-consistency";
/// The only non-default value of [`CONSISTENCY_HEADER`].
pub const CONSISTENCY_STALE: &str = "stale";
/// Header with an index token. In a request, it is the minimum index that the node must have applied. In a response,
/// it is the index of the change that was made, or of the state that was read.
pub const INDEX_HEADER: &str = "x-chancery-index";
/// Request header with any value. The client knows a node that it has not tried yet, so a node that is draining or has
/// no lease refuses the call instead of serving it or waiting.
pub const FAILOVER_HEADER: &str = "x-chancery-failover";
/// Response header of a stale read. The read saw every change acknowledged at least this many milliseconds ago.
pub const AGE_MS_HEADER: &str = "x-chancery-age-ms";
/// Response header with the sequence number of the serving node's current trust document.
pub const TRUST_SEQUENCE_HEADER: &str = "x-chancery-trust";
/// Response header with the expiry of the calling operator's credential, in Unix milliseconds. Sent only in its last 30
/// days.
pub const CREDENTIAL_EXPIRY_HEADER: &str = "x-chancery-credential-expiry";
/// Response header for the agents of a large fleet. After a failure, the client pauses all of its calls for a random
/// time of up to this many milliseconds.
pub const BACKOFF_MS_HEADER: &str = "x-chancery-backoff-ms";
/// The highest value of [`BACKOFF_MS_HEADER`]. It leaves an agent's call time for one failover.
pub const BACKOFF_MS_MAX: u64 = 4_000;
