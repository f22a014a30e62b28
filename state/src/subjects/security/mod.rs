//! Threat detection and automated response: their configuration, findings and responses.

mod containment;
pub(crate) mod detection;
pub(crate) mod findings;
mod merging;
mod response_plan;
pub(crate) mod responses;
mod retention;
