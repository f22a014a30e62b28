//! Integration tests of the agent. Each runs it on a real Unix socket, against a fake cluster.
#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::print_stdout,
    reason = "tests fail by panicking, and a child process prints its result"
)]

mod enrollment;
mod ext_authz;
mod failover;
mod fake_node;
mod host;
mod posture;
mod workload_api;

use std::path::Path;

/// Opens a gRPC channel to `socket`. The agent attests the calling process as the workload.
async fn channel(socket: &Path) -> tonic::transport::Channel {
    let socket = socket.to_owned();
    tonic::transport::Endpoint::from_static("http://localhost")
        .connect_with_connector(tower::service_fn(move |_: tonic::transport::Uri| {
            let socket = socket.clone();
            async move { tokio::net::UnixStream::connect(socket).await.map(hyper_util::rt::TokioIo::new) }
        }))
        .await
        .expect("connects")
}
