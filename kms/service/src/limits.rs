//! The limits that only this crate needs (invariant 11), and the shared ones of [`types::limits`].

use types::Millis;
pub use types::limits::*;

/// Maximum number of concurrent encryption and decryption streams per node. Each can buffer a few MiB.
pub const CRYPTO_STREAMS_MAX: usize = 256;
/// Maximum number of concurrent encryption and decryption streams per caller on a node.
pub const CRYPTO_STREAMS_PER_CALLER_MAX: usize = 64;
/// An encryption or decryption stream is closed if the client neither sends nor reads for this long.
pub const CRYPTO_STREAM_IDLE_TIMEOUT: Millis = Millis::from_secs(60);
/// Maximum number of objects that one Locate returns.
pub const KMIP_LOCATE_ITEMS_MAX: usize = 10_000;

/// How often a node reports key usage counts.
pub const USAGE_REPORT_INTERVAL: Millis = Millis::from_secs(2);
