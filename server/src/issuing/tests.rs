//! Orders through real threads, and their pace by a clock that the test sets.

use std::sync::mpsc;
use std::time::Duration;

use futures::FutureExt as _;
use types::NodeId;

use super::*;

/// An order of that caller, in a namespace of its own.
async fn order<T: Send + 'static>(
    signers: &Signers,
    caller: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Reason> {
    let namespace = NamespaceName::parse(&format!("tenant-{caller}")).expect("a name");
    let served = signers.run(&Principal::Node(NodeId(caller as u64)), &namespace, || Ok(work())).await;
    served.map_err(|refusal| refusal.reason)
}

/// One thread, which is kept by an order of caller 0 until the sender is dropped.
fn held() -> (Signers, mpsc::Sender<()>) {
    let (signers, (release, held), (begins, begun)) =
        (Signers::with(1).expect("a thread"), mpsc::channel(), mpsc::channel());
    let mut first = Box::pin(order(&signers, 0, move || (begins.send(()), held.recv())));
    assert!(first.as_mut().now_or_never().is_none());
    begun.recv().expect("it begins");
    drop(first);
    (signers, release)
}

#[tokio::test]
async fn everybody_is_served_and_nobody_waits_without_end() {
    let ((signers, release), (note, served)) = (held(), mpsc::channel());
    let noted = |n: usize| {
        let note = note.clone();
        let noted = order(&signers, if n < ISSUANCE_WAITING_OF_ONE_MAX { 0 } else { n }, move || note.send(n));
        let mut noted = Box::pin(noted);
        assert!(noted.as_mut().now_or_never().is_none(), "it waits");
        noted
    };
    let mut waiting: Vec<_> = (1..ISSUANCE_WAITING_OF_ONE_MAX).map(noted).collect();
    assert_eq!(order(&signers, 0, || ()).await, Err(Reason::NoAuthority), "this caller has its share");
    waiting.extend((ISSUANCE_WAITING_OF_ONE_MAX..ISSUANCE_WAITING_MAX).map(noted));
    assert_eq!(order(&signers, 4, || ()).await, Err(Reason::NoAuthority), "the node is full");
    drop((waiting.remove(0), waiting.pop(), release));
    futures::future::try_join_all(waiting).await.expect("all are served");
    let mut served: Vec<_> = served.try_iter().collect();
    assert_eq!(served[..2], [256, 257], "namespaces take turns");
    served.sort_unstable();
    assert!(served.into_iter().eq(2..ISSUANCE_WAITING_MAX - 1), "but who had gone");
    order(&signers, 0, || ()).await.expect("and left their places");
}

#[test]
fn orders_keep_a_pace_while_others_are_served_and_only_then() {
    let begun = Instant::now();
    let (pace, at) = (Pace::of(2, begun), |micros| begun + Duration::from_micros(micros));
    let next = |due, orders, now| pace.micros(pace.turn_after(at(due), orders, at(now)));
    assert_eq!(next(0, 8, 0), 0, "nobody else is there");
    pace.others_served(begun);
    assert_eq!([next(0, 0, 0), next(0, 1, 0), next(500, 4, 500)], [0, 500, 2_500]);
    assert_eq!(next(2_500, 4, 4_000), 4_500, "what came late is made up for");
    assert_eq!(next(4_500, 4, 900_000), 900_000, "but no more than that");
    assert_eq!(next(1_000_000, 8, 1_000_000), 1_000_000, "the others have gone");
}

#[tokio::test]
async fn a_wave_of_orders_is_spread_out_for_others() {
    let (begun, signers) = (Instant::now(), Signers::with(1).expect("a thread"));
    signers.served(Action::IssueSvid);
    assert!(!signers.pace.makes_room(Instant::now()), "orders are not those others");
    signers.served(Action::Encrypt);
    let wave = (0..50 + PACED_GROUP_MAX).map(|_| order(&signers, 0, || ()));
    futures::future::try_join_all(wave).await.expect("all are served");
    assert!(begun.elapsed() >= Duration::from_millis(50), "one a millisecond");
}

#[tokio::test]
async fn an_order_that_breaks_off_is_refused_and_the_rest_of_its_group_is_served() {
    let (signers, release) = held();
    let group = (0..3).map(|n| order(&signers, 1, move || assert_ne!(n, 1, "as a test")));
    let (served, ()) = tokio::join!(futures::future::join_all(group), async { drop(release) });
    assert_eq!(served, [Ok(()), Err(Reason::Internal), Ok(())]);
}

#[tokio::test]
async fn signers_concede_the_processor_to_others_and_end_with_their_node() {
    let niceness = || rustix::process::getpriority_process(None).expect("is known");
    let (own, signers) = (niceness(), Signers::with(4).expect("threads"));
    assert_eq!(order(&signers, 0, niceness).await, Ok(own), "nobody else is served");
    signers.pace.others_served(Instant::now() + Duration::from_secs(3_600));
    assert_eq!((order(&signers, 0, niceness).await, niceness()), (Ok(NICENESS), own));
    let threads = Arc::downgrade(&signers.pace);
    drop(signers);
    let ended = async {
        while threads.strong_count() > 0 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), ended).await.expect("all of them end");
}
