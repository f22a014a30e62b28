//! Building blocks for a long-running process, shared by the node, Raft, the agent and the Kubernetes plugins.
//!
//! - [`Supervisor`] stops the process if a task fails.
//! - [`accept()`] is the accept loop of every listener. [`ConnectionLimiter`] adds a cap on connections, and `eviction`
//!   picks the one to close when the listener is full.
//! - [`OverloadThrottle`] slows down new clients while the process is overloaded.
//! - [`serve_status`] serves metrics and health checks over plain HTTP.
//! - [`rate_limit`] is the token bucket that nodes and agents use, and [`keyed_limiter`] has one for each key.
//! - [`DiskWrites`] lets a node notice that a disk hangs.

mod accept;
mod disk_writes;
mod eviction;
pub mod h2_authority_fix;
pub mod keyed_limiter;
mod limiter;
mod open_files;
mod overload;
pub mod rate_limit;
mod status_port;
mod stream;
mod supervisor;
pub mod wake_batch;

pub use accept::accept;
pub use disk_writes::{DiskWrites, PendingWrite};
pub use eviction::{ConnectionSlot, Source};
pub use limiter::ConnectionLimiter;
pub use open_files::{OpenFilesError, raise_open_files_limit};
pub use overload::OverloadThrottle;
pub use status_port::{Responder, serve_status};
pub use stream::LimitedStream;
pub use supervisor::{Supervisor, TaskFailure};
