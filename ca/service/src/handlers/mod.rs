//! The handlers of the RPCs in `operations`, by area.

pub(crate) mod acme;
pub(crate) mod identity;
pub(crate) mod pki;
