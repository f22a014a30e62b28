//! Tests the signing queue with real threads.

use std::sync::mpsc;
use std::time::Duration;

use futures::FutureExt as _;
use types::NodeId;

use super::*;

/// Submits a request for `caller`, in that caller's own namespace.
async fn submit<T: Send + 'static>(
    signers: &Signers,
    caller: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Reason> {
    let namespace = NamespaceName::parse(&format!("tenant-{caller}")).expect("valid name");
    let result = signers.run(&Principal::Node(NodeId(caller as u64)), &namespace, || Ok(work())).await;
    result.map_err(|refusal| refusal.reason)
}

/// Returns single-core signers whose thread is blocked by a request of caller 0 until the sender is dropped.
fn blocked_signers() -> (Signers, mpsc::Sender<()>) {
    let signers = started_signers(1);
    let (release, release_rx) = mpsc::channel();
    let (started_tx, started_rx) = mpsc::channel();
    let mut first = Box::pin(submit(&signers, 0, move || (started_tx.send(()), release_rx.recv())));
    assert!(first.as_mut().now_or_never().is_none());
    started_rx.recv().expect("request starts");
    drop(first);
    (signers, release)
}

#[tokio::test]
async fn queue_is_fair_and_bounded() {
    let (signers, release) = blocked_signers();
    let (executed_tx, served) = mpsc::channel();
    let enqueue = |n: usize| {
        let executed_tx = executed_tx.clone();
        let enqueue =
            submit(&signers, if n < ISSUANCE_QUEUE_PER_CALLER_MAX { 0 } else { n }, move || executed_tx.send(n));
        let mut enqueue = Box::pin(enqueue);
        assert!(enqueue.as_mut().now_or_never().is_none(), "request is queued");
        enqueue
    };
    let mut waiting: Vec<_> = (1..ISSUANCE_QUEUE_PER_CALLER_MAX).map(enqueue).collect();
    assert_eq!(submit(&signers, 0, || ()).await, Err(Reason::NoAuthority), "per-caller limit is reached");
    waiting.extend((ISSUANCE_QUEUE_PER_CALLER_MAX..ISSUANCE_QUEUE_MAX).map(enqueue));
    assert_eq!(submit(&signers, 4, || ()).await, Err(Reason::NoAuthority), "total limit is reached");
    drop((waiting.remove(0), waiting.pop(), release));
    futures::future::try_join_all(waiting).await.expect("all requests succeed");
    let mut served: Vec<_> = served.try_iter().collect();
    assert_eq!(served[..2], [256, 257], "namespaces are served round-robin");
    served.sort_unstable();
    assert!(served.into_iter().eq(2..ISSUANCE_QUEUE_MAX - 1), "canceled requests are skipped");
    submit(&signers, 0, || ()).await.expect("permits are released");
}

#[tokio::test]
async fn requests_use_every_core() {
    let signers = started_signers(2);
    let (started_tx, started) = mpsc::channel();
    let mut releases = Vec::new();
    for _ in 0..2 {
        let (release, release_rx) = mpsc::channel::<()>();
        let started_tx = started_tx.clone();
        let mut request = Box::pin(submit(&signers, 0, move || (started_tx.send(()), release_rx.recv())));
        assert!(request.as_mut().now_or_never().is_none());
        started.recv_timeout(Duration::from_secs(60)).expect("the request starts while the other one blocks a thread");
        releases.push(release);
    }
}

#[tokio::test]
async fn panic_fails_only_its_own_request() {
    let (signers, release) = blocked_signers();
    let batch = (0..3).map(|n| submit(&signers, 1, move || assert_ne!(n, 1, "intentional panic")));
    let (served, ()) = tokio::join!(futures::future::join_all(batch), async { drop(release) });
    assert_eq!(served, [Ok(()), Err(Reason::Internal), Ok(())]);
}

#[tokio::test]
async fn threads_exit_on_drop() {
    let signers = started_signers(4);
    let threads = Arc::downgrade(&signers.queue);
    drop(signers);
    let exited = async {
        while threads.strong_count() > 0 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), exited).await.expect("all threads exit");
}

fn started_signers(threads: usize) -> Signers {
    let signers = Signers::default();
    signers.start(threads).expect("threads start");
    signers
}
