//! Measures gaps between acknowledged writes with millisecond precision.
//!
//! One client for each node writes continuously, trying that node first, and records the time of every acknowledgment.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use chancery_client::Client;
use parking_lot::Mutex;
use proto::kms::v1 as kms;
use tokio::task::JoinHandle;

use crate::BoxError;
use crate::cluster::ClusterClients;

/// The running writer tasks and their results.
pub(super) struct WriteMonitor {
    state: Arc<MonitorState>,
    writers: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct MonitorState {
    stop: AtomicBool,
    count: AtomicU64,
    ack_times: Mutex<Vec<Instant>>,
    errors: Mutex<Vec<String>>,
}

impl WriteMonitor {
    pub(super) async fn start(clients: &ClusterClients) -> Result<Self, BoxError> {
        let state = Arc::new(MonitorState::default());
        let mut writers = Vec::new();
        for first in 0..clients.per_node.len() {
            writers.push(tokio::spawn(write_loop(Arc::clone(&state), clients.new_client(first).await?)));
        }
        Ok(Self { state, writers })
    }

    /// Returns the longest period without an acknowledgment between `from` and `to`.
    pub(super) fn longest_gap(&self, from: Instant, to: Instant) -> Duration {
        let mut ack_times = self.state.ack_times.lock().clone();
        ack_times.retain(|time| *time > from && *time < to);
        ack_times.sort_unstable();
        let ends = ack_times.iter().copied().chain([to]);
        let begins = std::iter::once(from).chain(ack_times.iter().copied());
        begins.zip(ends).map(|(begin, end)| end - begin).max().unwrap_or_default()
    }

    /// Stops the writers and returns the errors that they received.
    pub(super) async fn stop(self) -> Result<Vec<String>, BoxError> {
        self.state.stop.store(true, Ordering::Relaxed);
        for writer in self.writers {
            writer.await?;
        }
        Ok(std::mem::take(&mut *self.state.errors.lock()))
    }
}

async fn write_loop(state: Arc<MonitorState>, client: Client) {
    while !state.stop.load(Ordering::Relaxed) {
        let number = state.count.fetch_add(1, Ordering::Relaxed);
        let request = kms::CreateKeyRequest {
            parent: "namespaces/default".into(),
            key_id: format!("pulse-{number}"),
            ..Default::default()
        };
        match client.keys().create(request).await {
            Ok(_) => state.ack_times.lock().push(Instant::now()),
            Err(error) => state.errors.lock().push(error.to_string()),
        }
    }
}
