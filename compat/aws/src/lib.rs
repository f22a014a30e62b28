//! The AWS KMS API, and the part of STS that issues its credentials (`docs/operate/aws-api.md`).
//!
//! It verifies a request's signature, calls native operations, and encodes their responses. It has no authorization or
//! audit of its own, so roles, policies, limits and detection apply unchanged. It reaches the node only
//! through the `gateway` crate.
//!
//! - `router` reads a request, checks it with `sigv4`, and passes it to `operations` (KMS) or `sts`.
//! - `call` describes the caller, and `key` calls native operations on the key that a request names.
//! - `fields` and `arn` parse parameters, and `error` has AWS's errors.

mod arn;
mod call;
mod error;
mod fields;
#[doc(hidden)]
pub mod fuzzing;
mod key;
mod operations;
mod router;
mod sigv4;
mod sts;

pub use self::router::{operation_names, router};
