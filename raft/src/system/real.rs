//! The production system interfaces: Tokio and the standard library.

use std::io;
use std::path::Path;

pub(crate) use std::fs;

pub(crate) use openraft::impls::TokioRuntime as Runtime;
pub(crate) use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::RuntimeFlavor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// A Tokio runtime reserved for Raft, so that other work in the process cannot delay heartbeats. It shuts down when
/// this value is dropped, or when the runtime that created it shuts down.
///
/// It has one worker thread, because the work for a message is sequential and a second thread would only add
/// wake-ups. Blocking work must use [`blocking`] or [`block_in_place`]. Reads of entries that are no longer in the
/// log cache do not do so yet.
#[derive(Debug)]
pub(crate) struct DedicatedRuntime {
    handle: tokio::runtime::Handle,
    shutdown: CancellationToken,
}

impl DedicatedRuntime {
    pub(crate) fn start(name: &str) -> io::Result<Self> {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).thread_name(name).enable_all().build()?;
        let handle = runtime.handle().clone();
        let runtime = RuntimeGuard(Some(runtime));
        let shutdown = CancellationToken::new();
        let end = shutdown.clone();
        tokio::spawn(async move {
            let _runtime = runtime;
            end.cancelled().await;
        });
        Ok(Self { handle, shutdown })
    }

    pub(crate) fn handle(&self) -> tokio::runtime::Handle {
        self.handle.clone()
    }

    /// Runs `work`, and any tasks that it spawns, on this runtime.
    pub(crate) async fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> io::Result<T> {
        AbortOnDropHandle::new(self.handle.spawn(work)).await.map_err(io::Error::other)
    }
}

impl Drop for DedicatedRuntime {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

/// Shuts the runtime down without blocking when dropped, so that it can be dropped from an async task.
struct RuntimeGuard(Option<tokio::runtime::Runtime>);

impl Drop for RuntimeGuard {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Runs `work` on the blocking thread pool.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

/// Runs slow `work` on the current thread, while another thread takes over this thread's other tasks.
pub(crate) fn block_in_place<T>(work: impl FnOnce() -> T) -> T {
    match tokio::runtime::Handle::current().runtime_flavor() {
        RuntimeFlavor::MultiThread => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// Syncs a directory, which makes the creation and removal of its entries durable. Blocks.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    fs::File::open(dir)?.sync_all()
}
