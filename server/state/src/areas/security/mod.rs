//! Threat detection, automated response and compliance: their configuration, findings, responses and exceptions.

pub(crate) mod compliance;
mod containment;
pub(crate) mod detection;
pub(crate) mod findings;
mod merging;
mod response_plan;
pub(crate) mod responses;
mod retention;
pub(crate) mod simulator;
