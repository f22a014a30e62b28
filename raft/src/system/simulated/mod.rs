//! Simulated implementation of `crate::system`: turmoil's sockets and files, blocking work that runs inline after a
//! delay, and an openraft runtime with seeded randomness.

pub(crate) mod bug;
pub mod rng;

use std::future::Future;
use std::io;
use std::path::Path;
use std::time::Duration;

use futures::FutureExt;
use openraft::OptionalSend;
use openraft::rt::AsyncRuntime;
use openraft::rt::deterministic_rng::DeterministicRng;

use self::bug::{Bug, is_injected};

pub(crate) use turmoil::fs::shim::std::fs;
pub(crate) use turmoil::net::{TcpListener, TcpStream};

type Tokio = openraft::impls::TokioRuntime;
type SeededRuntime = DeterministicRng<Tokio>;

/// Maximum simulated duration of blocking work.
const BLOCKING_DELAY_MAX: Duration = Duration::from_millis(3);

/// The Tokio runtime, with randomness derived from the simulation seed in every task.
#[derive(Debug)]
pub(crate) struct Runtime(Tokio);

/// Replaces the dedicated runtime. Futures run in the task that awaits them.
#[derive(Debug)]
pub(crate) struct DedicatedRuntime(tokio::runtime::Handle);

impl DedicatedRuntime {
    pub(crate) fn start(_: &str) -> io::Result<Self> {
        Ok(Self(tokio::runtime::Handle::current()))
    }

    pub(crate) fn handle(&self) -> tokio::runtime::Handle {
        self.0.clone()
    }

    pub(crate) async fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> io::Result<T> {
        Ok(work.await)
    }
}

/// Runs `work` inline.
pub(crate) fn block_in_place<T>(work: impl FnOnce() -> T) -> T {
    work()
}

/// Runs `work` inline after a random delay, during which the node may crash.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::time::sleep(rng::duration_below(BLOCKING_DELAY_MAX)).await;
    work()
}

/// Syncs a directory.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    if is_injected(Bug::VoteNotSynced) && fs::exists(dir.join("settled")) {
        return Ok(());
    }
    fs::sync_dir(dir)
}

impl AsyncRuntime for Runtime {
    type JoinError = <Tokio as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <Tokio as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <Tokio as AsyncRuntime>::Sleep;
    type Instant = <Tokio as AsyncRuntime>::Instant;
    type TimeoutError = <Tokio as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <Tokio as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <SeededRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <Tokio as AsyncRuntime>::Mpsc;
    type Watch = <Tokio as AsyncRuntime>::Watch;
    type Oneshot = <Tokio as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <Tokio as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        Tokio::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Tokio::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        Tokio::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        Tokio::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: Self::Instant, future: F) -> Self::Timeout<R, F> {
        Tokio::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        Tokio::is_panic(join_error)
    }

    #[expect(clippy::expect_used, reason = "the future is ready immediately")]
    fn thread_rng() -> Self::ThreadLocalRng {
        let rng_future = SeededRuntime::scope(rng::next_u64(), async { SeededRuntime::thread_rng() });
        rng_future.now_or_never().expect("creating the RNG does not wait")
    }

    fn new(threads: usize) -> Self {
        Self(Tokio::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}
