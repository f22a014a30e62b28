//! Conversions between protobuf messages and internal types: parses resource names, times and durations, renders
//! resources, and turns refusals into gRPC statuses. There is one file per API package, and none contains business
//! logic.

pub(crate) mod audit;
pub(crate) mod ca;
pub(crate) mod cluster;
pub(crate) mod kms;
pub(crate) mod page;
pub(crate) mod pki;
pub(crate) mod time;
