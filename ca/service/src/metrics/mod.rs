//! The Prometheus metrics of the certificate authority.

pub(crate) mod acme;
pub mod pki;
