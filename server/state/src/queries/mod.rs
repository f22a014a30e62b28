//! The queries that almost every area needs, and pagination. Other queries are in the area that writes their rows.

mod cluster;
mod namespaces;
pub(crate) mod page;
