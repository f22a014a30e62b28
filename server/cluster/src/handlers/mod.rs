//! The handlers of the RPCs in `operations`, by area.

pub(crate) mod cluster;
pub(crate) mod seal;
