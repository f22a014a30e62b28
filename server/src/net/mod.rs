//! The API's edge: TCP accepted, TLS 1.3 done, and every request handed to its service with the peer's certificate.
//!
//! Who the peer is, is decided later, by `authn`: here any certificate whose key it proves to hold will do, and none.

mod arriving;
mod brief;
mod connection;
#[cfg(test)]
mod connection_test;
#[cfg(fuzzing)]
pub(crate) mod fuzzing;
mod idle;
mod limiters;
mod listener;
mod plain;
mod services;
mod settling;

pub(crate) use brief::Unary;
pub(crate) use connection::serve;
pub(crate) use limiters::Limiters;
pub(crate) use listener::{ApiConnection, ApiStream, bind, incoming};
pub(crate) use plain::{LimitedListener, admin_incoming};
pub(crate) use services::{Method, Services};
