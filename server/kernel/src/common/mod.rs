//! Building blocks that every layer uses, such as the clock, metrics and the data directory.

pub mod bucket;
pub mod clock;
pub mod cloud;
pub mod damage;
pub mod data_dir;
pub mod errors;
pub mod etag;
pub mod fair_semaphore;
pub mod grpc_status;
pub mod health_metrics;
pub mod limiter;
pub mod locals;
pub mod metrics;
pub mod node_file;
pub mod resource_name;
pub mod shares;
pub mod trace;
