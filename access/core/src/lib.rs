//! The rules and formats of access management that nodes, the replicated state and agents share. Authorization
//! decisions are in `policy`, so that the state does not depend on Cedar. This crate does no I/O and reads no clock.
//!
//! - [`provider`] verifies the JWTs of identity providers, and maps their claims to users.
//! - [`mesh`] has the data by which agents decide traffic, and [`traffic`] decides when they report it.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod limits;
pub mod mesh;
pub mod provider;
pub mod traffic;
