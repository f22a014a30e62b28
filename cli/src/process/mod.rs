//! Process setup for the long-running commands, `server` and `agent`.

pub(crate) mod log_reload;
pub(crate) mod private_memory;
