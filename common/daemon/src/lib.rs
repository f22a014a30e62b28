//! Building blocks for a long-running process, shared by the node, Raft and the agent: task supervision, connection
//! limits, rate limits, and the limit on open files.

mod eviction;
pub mod h2_authority_fix;
mod limiter;
mod open_files;
pub mod rate_limit;
mod stream;
mod supervisor;
pub mod wake_batch;

pub use eviction::{ConnectionSlot, Source};
pub use limiter::ConnectionLimiter;
pub use open_files::{OpenFilesError, raise_open_files_limit};
pub use stream::LimitedStream;
pub use supervisor::{Supervisor, TaskFailure};
