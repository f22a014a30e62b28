//! Certificate issuers, certificate profiles and the inventory of certificates (`docs/spec/state.md`).
//!
//! ACME's handlers issue and revoke through [`certificates::add`] and [`certificates::revoke`].

pub(crate) mod certificates;
mod queries;
