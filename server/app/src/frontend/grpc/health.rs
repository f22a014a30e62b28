//! The gRPC health service (`grpc.health.v1`). Reports `SERVING` while the node is ready; the result is never cached.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use kernel::node::Node;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse, health_server};

/// How often a `Watch` stream checks readiness.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The health service of one node.
#[derive(Clone)]
pub(crate) struct Health {
    /// A closure, because the compiler takes seconds for each `async_trait` method whose future holds the node.
    is_ready: Arc<dyn Fn() -> bool + Send + Sync>,
    /// Canceled when the node closes its ports.
    closing: CancellationToken,
}

impl Health {
    pub(crate) fn service(node: &Arc<Node>) -> health_server::HealthServer<Self> {
        let closing = node.drain.closing.clone();
        let node = Arc::clone(node);
        health_server::HealthServer::new(Self { is_ready: Arc::new(move || node.check_ready().is_ok()), closing })
    }

    fn current_status(&self) -> HealthCheckResponse {
        let status = if (self.is_ready)() { ServingStatus::Serving } else { ServingStatus::NotServing };
        HealthCheckResponse { status: status.into() }
    }
}

#[tonic::async_trait]
impl health_server::Health for Health {
    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    /// Ignores the service name: every service reports the health of the whole node.
    async fn check(&self, _request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        Ok(Response::new(self.current_status()))
    }

    async fn watch(&self, _request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let (sender, receiver) = mpsc::channel(1);
        let health = self.clone();
        tokio::spawn(async move {
            let mut last_sent = None;
            loop {
                let status = health.current_status();
                if last_sent != Some(status) {
                    if sender.send(Ok(status)).await.is_err() {
                        return;
                    }
                    last_sent = Some(status);
                }
                tokio::select! {
                    () = sender.closed() => return,
                    () = health.closing.cancelled() => return,
                    () = tokio::time::sleep(POLL_INTERVAL) => {}
                }
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }
}
