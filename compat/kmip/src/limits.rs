//! The limits that only this crate needs (invariant 11), and the shared ones of [`types::limits`].

use types::Millis;
pub use types::limits::*;

/// Maximum size of a KMIP request message, without its first eight bytes.
pub const KMIP_MESSAGE_BYTES_MAX: usize = 256 * 1_024;
/// Maximum size of the successful items of a KMIP response message.
pub const KMIP_RESPONSE_BYTES_MAX: usize = 1_024 * 1_024;
/// Maximum time in which a KMIP client sends the rest of a message that it has started, or reads a response.
pub const KMIP_TRANSFER_TIMEOUT: Millis = Millis::from_secs(10);
/// Maximum number of operations in a KMIP message.
pub const KMIP_BATCH_ITEMS_MAX: usize = 100;
