//! Code that several of this crate's commands use.

#[cfg(feature = "server")]
pub(crate) mod backups;
#[cfg(feature = "server")]
pub(crate) mod join_token;
#[cfg(feature = "server")]
pub(crate) mod logging;
#[cfg(feature = "server")]
pub(crate) mod node_args;
#[cfg(feature = "server")]
pub(crate) mod replay_view;
pub(crate) mod shares;
pub(crate) mod startup;
pub(crate) mod stop_signal;
