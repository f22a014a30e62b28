//! Threat detection and automated response: their configuration, findings and responses.

pub(crate) mod detection;
pub(crate) mod findings;
mod merging;
pub(crate) mod responses;
mod retention;
