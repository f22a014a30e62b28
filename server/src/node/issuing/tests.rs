//! Tests the signing pools with real threads, and the rate limiter with a simulated clock.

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
    let (signers, (release, release_rx), (started_tx, started_rx)) =
        (Signers::with_cores(1).expect("threads start"), mpsc::channel(), mpsc::channel());
    let mut first = Box::pin(submit(&signers, 0, move || (started_tx.send(()), release_rx.recv())));
    assert!(first.as_mut().now_or_never().is_none());
    started_rx.recv().expect("request starts");
    drop(first);
    (signers, release)
}

#[tokio::test]
async fn queue_is_fair_and_bounded() {
    let ((signers, release), (executed_tx, served)) = (blocked_signers(), mpsc::channel());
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

#[test]
fn throttles_only_while_serving_other_traffic() {
    let start = Instant::now();
    let (limiter, at) = (RateLimiter::new(2, start), |micros| start + Duration::from_micros(micros));
    let next = |due, requests, now| limiter.micros_since_start(limiter.next_batch_start(at(due), requests, at(now)));
    assert_eq!(next(0, 8, 0), 0, "no throttling without other traffic");
    limiter.record_other_traffic(start);
    assert_eq!([next(0, 0, 0), next(0, 1, 0), next(500, 4, 500)], [0, 500, 2_500]);
    assert_eq!(next(2_500, 4, 4_000), 4_500, "a late start is caught up");
    assert_eq!(next(4_500, 4, 900_000), 900_000, "catching up is limited");
    assert_eq!(next(1_000_000, 8, 1_000_000), 1_000_000, "throttling has expired");
}

#[tokio::test]
async fn request_burst_is_rate_limited() {
    let (start, signers) = (Instant::now(), Signers::with_cores(1).expect("threads start"));
    signers.record_served(Action::IssueSvid);
    assert!(!signers.rate_limiter.is_throttled(Instant::now()), "issuance does not count as other traffic");
    signers.record_served(Action::Encrypt);
    let wave = (0..50 + THROTTLED_BATCH_MAX).map(|_| submit(&signers, 0, || ()));
    futures::future::try_join_all(wave).await.expect("all requests succeed");
    assert!(start.elapsed() >= Duration::from_millis(50), "one request per millisecond");
}

#[tokio::test]
async fn panic_fails_only_its_own_request() {
    let (signers, release) = blocked_signers();
    let batch = (0..3).map(|n| submit(&signers, 1, move || assert_ne!(n, 1, "intentional panic")));
    let (served, ()) = tokio::join!(futures::future::join_all(batch), async { drop(release) });
    assert_eq!(served, [Ok(()), Err(Reason::Internal), Ok(())]);
}

#[tokio::test]
async fn signers_use_low_priority_and_exit_on_drop() {
    let niceness = || rustix::process::getpriority_process(None).expect("reads priority");
    let (own_niceness, signers) = (niceness(), Signers::with_cores(4).expect("threads"));
    assert_eq!(submit(&signers, 0, niceness).await, Ok(own_niceness), "normal priority without other traffic");
    signers.rate_limiter.record_other_traffic(Instant::now() + Duration::from_secs(3_600));
    assert_eq!((submit(&signers, 0, niceness).await, niceness()), (Ok(NICENESS), own_niceness));
    let threads = Arc::downgrade(&signers.rate_limiter);
    drop(signers);
    let exited = async {
        while threads.strong_count() > 0 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), exited).await.expect("all threads exit");
}
