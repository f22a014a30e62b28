//! Building blocks that every layer uses: configuration, the clock, metrics and the data directory.

pub(crate) mod acme_metrics;
pub(crate) mod aws;
pub(crate) mod bucket;
pub(crate) mod clock;
pub mod config;
pub(crate) mod data_dir;
pub(crate) mod descriptors;
pub(crate) mod errors;
pub(crate) mod etag;
pub(crate) mod grpc_status;
pub(crate) mod health_metrics;
pub(crate) mod limiter;
pub(crate) mod metrics;
pub(crate) mod node_file;
pub(crate) mod pki_metrics;
pub(crate) mod resource_name;
pub(crate) mod security_metrics;
pub(crate) mod trace;
pub(crate) mod wake_batch;
