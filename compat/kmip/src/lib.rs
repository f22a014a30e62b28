//! The KMIP port: OASIS KMIP 1.0 to 1.4 in the TTLV encoding (`docs/operate/kmip.md`).
//!
//! It decodes each operation, calls `KmipService`, and encodes the response. It has no authorization or audit of its
//! own, and reaches the node only through the `gateway` crate. Section numbers refer to the specification of KMIP 1.4.
//!
//! - `connection` reads and writes messages, and bounds their size and time.
//! - `message` has the headers and runs a batch, whose items `operations` translates.
//! - `error` has KMIP's result reasons.

mod connection;
mod error;
pub mod limits;
mod message;
mod operations;

pub use self::connection::serve;
