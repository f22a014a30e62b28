//! The limits that only this crate needs (invariant 11), and the shared ones of [`types::limits`].

use types::Millis;
pub use types::limits::*;

/// Maximum lifetime of a connection to the web port, which serves only short requests.
pub const WEB_CONNECTION_LIFETIME: Millis = Millis::from_secs(30);

/// A node does not start if it cannot lock this much memory for keys.
pub const NODE_LOCKED_BYTES_MIN: usize = 1_024 * 1_024;
/// Maximum number of streams that a client may reset before the node has accepted them (CVE-2023-44487). Exceeding it
/// closes the connection.
pub const RAPID_RESETS_MAX: usize = 64;
/// Maximum size of a health or reflection request. These need no authentication and contain only one name.
pub const PUBLIC_REQUEST_BYTES_MAX: usize = 4_096;
/// Maximum number of commas in a JSON request. This bounds the number of values, and so the time to parse it, to what
/// fits in the request of an unauthenticated client.
pub const JSON_VALUES_MAX: usize = UNAUTHENTICATED_JSON_BYTES_MAX / 2;
