//! The ACME protocol (RFC 8555): URLs, signed requests and their payloads, challenges and problem types.
//!
//! `docs/spec/pki.md` §8 specifies the behavior. Accounts and orders are in `state`, and HTTP is in `ca/service`.

mod challenge;
mod jws;
mod key;
mod operation;
mod problem;
#[cfg(test)]
mod tests;
mod url;

pub use challenge::{ChallengeKind, challenge_token, is_challenge_certificate};
pub use jws::{Binding, SignedRequest, Signer};
pub use key::{AccountKey, Thumbprint};
pub use operation::Operation;
pub use problem::Problem;
pub use types::ProblemType;
pub use url::{AcmePath, Resource};

/// The JWS algorithms that account keys may use.
pub const ALGORITHMS: [&str; 5] = ["RS256", "ES256", "ES384", "ES512", "EdDSA"];
