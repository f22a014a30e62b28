//! Conversions between protobuf messages and the types of the state.

pub mod identity;
pub mod pki;
