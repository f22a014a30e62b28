//! The gRPC health service (`grpc.health.v1`). Reports `SERVING` while the node is ready; the result is never cached.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use kernel::node::Node;
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse, health_server};

/// How often a `Watch` stream checks readiness.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The health service of one node.
#[derive(Clone, Debug)]
pub(crate) struct Health {
    node: Arc<Node>,
}

impl Health {
    pub(crate) fn service(node: &Arc<Node>) -> health_server::HealthServer<Self> {
        health_server::HealthServer::new(Self { node: Arc::clone(node) })
    }

    fn current_status(&self) -> HealthCheckResponse {
        let status = if self.node.check_ready().is_ok() { ServingStatus::Serving } else { ServingStatus::NotServing };
        HealthCheckResponse { status: status.into() }
    }
}

#[tonic::async_trait]
impl health_server::Health for Health {
    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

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
                    () = health.node.drain.closing.cancelled() => return,
                    () = tokio::time::sleep(POLL_INTERVAL) => {}
                }
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }
}
