//! Named background tasks whose failure stops the process. Tasks are never restarted individually. The service manager
//! restarts the whole process, because only a fresh start is known to give a consistent state.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

/// Watches background tasks, and cancels a shutdown token when one fails. Clones share the first failure.
#[derive(Clone, Debug)]
pub struct Supervisor {
    shutdown: CancellationToken,
    /// Tasks may return once this is cancelled.
    scope: CancellationToken,
    failure: Arc<OnceLock<TaskFailure>>,
}

/// How a supervised task failed. Each variant holds the task's name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TaskFailure {
    /// The task panicked.
    #[error("background task `{0}` panicked")]
    Panicked(&'static str),
    /// The task returned before it was told to stop.
    #[error("background task `{0}` exited unexpectedly")]
    Exited(&'static str),
}

impl Supervisor {
    /// Creates a supervisor that cancels `shutdown` on a failure. Its tasks must run until `shutdown` is cancelled.
    #[must_use]
    pub fn new(shutdown: CancellationToken) -> Self {
        Self { scope: shutdown.clone(), shutdown, failure: Arc::default() }
    }

    /// Returns a supervisor for tasks that must run only until `scope` is cancelled. A failure still stops the process.
    #[must_use]
    pub fn scoped(&self, scope: CancellationToken) -> Self {
        Self { scope, ..self.clone() }
    }

    /// Wraps a long-lived task, for the caller to spawn. A panic or an early return is a failure.
    #[must_use]
    pub fn supervise(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> BoxFuture<'static, ()> {
        self.clone().run(name, task.boxed(), false).boxed()
    }

    /// Wraps a task that may finish, for the caller to spawn. Only a panic is a failure.
    #[must_use]
    pub fn supervise_finite(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> BoxFuture<'static, ()> {
        self.clone().run(name, task.boxed(), true).boxed()
    }

    /// The first failure, if any. It is set before the shutdown token is cancelled.
    #[must_use]
    pub fn failure(&self) -> Option<TaskFailure> {
        self.failure.get().copied()
    }

    async fn run(self, name: &'static str, task: BoxFuture<'static, ()>, may_finish: bool) {
        let failure = match AssertUnwindSafe(task).catch_unwind().await {
            Ok(()) if may_finish || self.scope.is_cancelled() => return,
            Ok(()) => TaskFailure::Exited(name),
            Err(_) => TaskFailure::Panicked(name),
        };
        tracing::error!(task = name, "{failure}; shutting down");
        self.failure.get_or_init(|| failure);
        self.shutdown.cancel();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn early_return_shuts_down_and_records_first_failure() {
        let shutdown = CancellationToken::new();
        let supervisor = Supervisor::new(shutdown.clone());
        supervisor.scoped(shutdown.child_token()).supervise("first", async {}).await;
        assert!(shutdown.is_cancelled());
        supervisor.supervise("second", async { panic!("injected") }).await;
        assert_eq!(supervisor.failure(), Some(TaskFailure::Exited("first")));
    }

    #[tokio::test]
    async fn expected_return_succeeds_and_panic_fails() {
        let shutdown = CancellationToken::new();
        let scope = CancellationToken::new();
        let supervisor = Supervisor::new(shutdown.clone());
        supervisor.supervise_finite("finite", async {}).await;
        scope.cancel();
        supervisor.scoped(scope).supervise("stopped", async {}).await;
        assert!(supervisor.failure().is_none() && !shutdown.is_cancelled());

        supervisor.supervise_finite("finite", async { panic!("injected") }).await;
        assert_eq!(supervisor.failure(), Some(TaskFailure::Panicked("finite")));
        assert!(shutdown.is_cancelled());
    }
}
