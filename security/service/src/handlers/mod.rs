//! The handlers of the RPCs in `operations`, by area.

pub(crate) mod compliance;
pub(crate) mod security;
