//! Certificate issuers, certificate profiles and the inventory of certificates (`docs/spec/state.md`).
//!
//! ACME's handlers issue and revoke through [`certificates::add`] and [`certificates::revoke`].

pub(crate) mod certificates;
pub(crate) mod cleanup;
pub(crate) mod issuers;
mod names;
pub(crate) mod profiles;
mod queries;
pub(crate) mod shares;
pub(crate) mod subordinates;
mod warnings;
