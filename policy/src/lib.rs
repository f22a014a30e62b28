//! Authorization: decides whether a principal may perform an action on a resource. The default is to deny (invariant
//! 10).
//!
//! [`authorize()`] is a pure function with no access to state, the network or a clock. `authn` must already have
//! authenticated the principal and checked that its credential is valid. The [`Decision`] names the namespace it
//! depends on, so that `apply` can detect a decision that is out of date. Authorization is role-based today; policy
//! documents (Cedar) are planned behind the same function.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod authorize;
mod request;
pub mod roles;

pub use access_request::{AccessRequest, PrincipalAttributes, Resource};
pub use authorize::{Decision, DecisionReason, Verdict, authorize, visible};
