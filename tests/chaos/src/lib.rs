//! Checkers for the histories of key operations that clients record during a chaos run.
//!
//! [`check::register`] checks that the history of each key is linearizable. [`check::oracle`] runs cheap checks on
//! every response, so that a failure identifies the offending call. [`check::svid_expiry`] detects certificates that
//! were signed by a node with a wrong clock. This library starts no processes and reads no clocks; the `chaos` binary
//! does that.

pub mod check;
pub mod history;
