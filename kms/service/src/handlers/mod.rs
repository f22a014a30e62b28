//! The handlers of the RPCs in `operations`, by area.

pub(crate) mod crypto;
pub(crate) mod keys;
mod kmip;
pub(crate) mod subjects;
