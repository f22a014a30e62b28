//! Conversions between protobuf messages and the types of the state that several features need, and list filters.

pub mod approval;
pub mod budget;
pub mod filter;
pub mod page;
pub mod principals;
pub mod receipt;
pub mod time;
