//! The stream of updates for one workload process.
//!
//! On every relevant change the process is attested again and its full state is rebuilt, then sent if it differs from
//! the last message. The stream closes when the process exits, loses its identity or stops reading.

use std::sync::Arc;
use std::time::Duration;

use tonic::Status;

use crate::attest::AttestError;
use crate::attest::peer::Peer;
use crate::endpoints::context::{WorkloadContext, require_snapshot};
use crate::endpoints::response_builder::{BuildResult, ResponseBuilder};
use crate::endpoints::status::retry_later;
use crate::limits::CALL_TIMEOUT;
use crate::manager::subscribers::Subscription;
use crate::manager::view::{View, ViewReader};
use crate::upstream::BundleProgress;

/// Initial and maximum delay between pod lookups. The kubelet may list a container shortly after its first process
/// calls, or never, if the container is not in a pod.
const POD_RETRY_INITIAL: Duration = Duration::from_secs(2);
const POD_RETRY_MAX: Duration = Duration::from_secs(600);

pub(crate) struct UpdateStream<C> {
    context: WorkloadContext,
    views: ViewReader,
    peer: Arc<Peer>,
    subscription: Subscription,
    builder: C,
    /// Delay before the next lookup of a container that the kubelet has not listed.
    pod_retry_delay: Duration,
    /// The digest of the last message sent, and the bundle progress to record once that message has been delivered.
    /// A message that the client rejected has no progress.
    last_sent: Option<([u8; 32], Option<BundleProgress>)>,
}

impl<C: ResponseBuilder> UpdateStream<C> {
    pub(crate) fn new(context: WorkloadContext, peer: Arc<Peer>, builder: C) -> Self {
        let views = ViewReader::new(context.view.clone());
        let subscription = context.subscribers.subscribe();
        Self { context, views, peer, subscription, builder, pod_retry_delay: POD_RETRY_INITIAL, last_sent: None }
    }

    /// Returns the next message and marks the previous one as delivered. The transport calls this only when it has
    /// buffer space, so messages to a workload that has stopped reading are not marked as delivered. Cancel-safe.
    ///
    /// # Errors
    /// Returns the status with which to close the stream.
    pub(crate) async fn next(&mut self) -> Result<C::Message, Status> {
        if let Some((_, progress)) = self.last_sent {
            self.subscription.mark_delivered(progress.unwrap_or_default());
            return self.wait_for_next().await;
        }
        // The first message has a timeout, so that the caller gets an error and can retry.
        let first = tokio::time::timeout(CALL_TIMEOUT.to_std(), self.wait_for_next());
        first
            .await
            .unwrap_or_else(|_| Err(retry_later("timed out attesting the process or getting its SVID; try again")))
    }

    /// Counts a request on this stream against the caller's rate limit.
    ///
    /// # Errors
    /// Returns the status with which to close the stream.
    pub(crate) fn admit(&self) -> Result<(), Status> {
        self.context.admit(&self.peer)
    }

    /// Replaces the response builder. The next message is sent even if it equals the previous one.
    pub(crate) fn reset(&mut self, builder: C) {
        self.builder = builder;
        self.last_sent = None;
        self.views.reset();
    }

    /// Records that the client rejected the last message, so that it does not count as delivered.
    pub(crate) fn mark_rejected(&mut self) {
        self.last_sent = self.last_sent.map(|(digest, _)| (digest, None));
    }

    /// Waits until the stream must close, without producing messages.
    pub(crate) async fn closed(&self) -> Status {
        wait_for_close(&self.context, &self.peer, &self.subscription).await
    }

    async fn wait_for_next(&mut self) -> Result<C::Message, Status> {
        loop {
            let view = tokio::select! {
                biased;
                status = wait_for_close(&self.context, &self.peer, &self.subscription) => return Err(status),
                () = tokio::time::sleep(self.pod_retry_delay), if self.peer.is_container_pending() => {
                    self.pod_retry_delay = (self.pod_retry_delay * 2).min(POD_RETRY_MAX);
                    self.views.reset();
                    continue;
                }
                view = self.views.next() => view.map_err(|_| retry_later("the agent is stopping"))?,
            };
            if let Some(message) = self.build_update(&view).await? {
                return Ok(message);
            }
        }
    }

    /// Attests the process and builds its message. Returns `None` if the message is incomplete or unchanged.
    async fn build_update(&mut self, view: &View) -> Result<Option<C::Message>, Status> {
        let snapshot = require_snapshot(view)?;
        let matched = if C::NEEDS_IDENTITY {
            self.context.attest_and_match(&self.peer, snapshot).await?
        } else {
            self.context.attest_and_match_any(&self.peer, snapshot).await?
        };
        let certificates = self.builder.profile_certificates(&matched);
        let mut workloads: Vec<_> = matched.iter().map(|entry_match| &entry_match.workload).collect();
        workloads.extend(&certificates);
        if C::NEEDS_CERTIFICATES && !matched.is_empty() {
            let requested = workloads.iter().copied().cloned().collect();
            let requested = self.context.svid_requests.send(requested).await;
            requested.map_err(|_| retry_later("the agent is stopping"))?;
        }
        let result = self.builder.build(&matched, view, snapshot)?;
        self.views.mark_read(view, workloads);
        match result {
            BuildResult::Pending => Ok(None),
            BuildResult::Ready { message, digest } => {
                let replaced = !matched.iter().any(|entry_match| view.is_replacing(&entry_match.workload));
                Ok(self.deduplicate(message, digest, BundleProgress { sequence: snapshot.bundle().sequence, replaced }))
            }
        }
    }

    fn deduplicate(&mut self, message: C::Message, digest: [u8; 32], progress: BundleProgress) -> Option<C::Message> {
        if self.last_sent == Some((digest, None)) {
            return None;
        }
        let is_unchanged = self.last_sent.is_some_and(|(last, _)| last == digest);
        self.last_sent = Some((digest, Some(progress)));
        if is_unchanged {
            // The message is unchanged, so the workload is already up to date.
            self.subscription.mark_delivered(progress);
            return None;
        }
        Some(message)
    }
}

/// Waits until the agent stops, the process exits or the stream is evicted for not reading an update in time. Returns
/// the status with which to close the stream.
async fn wait_for_close(context: &WorkloadContext, peer: &Peer, subscription: &Subscription) -> Status {
    tokio::select! {
        biased;
        () = context.shutdown.cancelled() => retry_later("the agent is stopping"),
        () = peer.exited() => Status::permission_denied(AttestError::Exited.to_string()),
        () = subscription.evicted() => retry_later("the client did not read an update in time; reconnect"),
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Child, Command};
    use std::sync::atomic::{AtomicUsize, Ordering};

    use ca::{Bundle, EntrySpec, Parent, Selector};
    use futures::FutureExt as _;
    use tokio::sync::{mpsc, watch};
    use tonic::Code;
    use types::{Millis, Time, TrustDomain};

    use super::*;
    use crate::attest::ProcessAttestor;
    use crate::endpoints::matching::MatchedEntry;
    use crate::endpoints::workload_api::responses::X509BundlesBuilder;
    use crate::manager::subscribers::Subscribers;
    use crate::upstream::{Registration, Snapshot, Trust};

    fn view(sequence: u64) -> Arc<View> {
        let trust_domain = TrustDomain::parse("td").expect("valid name");
        let uid = Selector::UnixUid(rustix::process::geteuid().as_raw());
        let id = trust_domain.workload("/ns/a/b").expect("valid SPIFFE ID");
        let spec = EntrySpec::new(&id, Parent::AnyAgent, [uid.into()]);
        let entry = Registration { name: "namespaces/a/entries/b".into(), created: Time(0), spec };
        let roots = vec![sequence.to_be_bytes().to_vec()];
        let bundle = Bundle { trust_domain, sequence, refresh_hint: Millis::ZERO, roots, jwt_keys: Vec::new() };
        let trust = Arc::new(Trust::new(bundle.clone(), bundle));
        Arc::new(View { snapshot: Some(Arc::new(Snapshot::new(vec![Arc::new(entry)], trust))), ..View::default() })
    }

    /// Creates a stream for `child` and returns it with the sender for its views.
    fn stream_for<C: ResponseBuilder>(child: &Child, builder: C) -> (watch::Sender<Arc<View>>, UpdateStream<C>) {
        let (sender, view) = watch::channel(view(1));
        let context = WorkloadContext {
            view,
            svid_requests: mpsc::channel(1).0,
            subscribers: Arc::new(Subscribers::default()),
            attestor: ProcessAttestor::new(None, None),
            mismatches: Arc::default(),
            rate_limits: Arc::default(),
            mesh: None,
            jwt_limiter: Arc::new(crate::common::uid_limiter::UidLimiter::new(1)),
            shutdown: tokio_util::sync::CancellationToken::new(),
        };
        (sender, UpdateStream::new(context, Arc::new(Peer::from_child(child)), builder))
    }

    /// A builder that counts its calls and never produces a message.
    struct CountingBuilder(Arc<AtomicUsize>);

    impl ResponseBuilder for CountingBuilder {
        type Message = ();
        const NEEDS_CERTIFICATES: bool = false;

        fn build(&self, _: &[MatchedEntry<'_>], _: &View, _: &Snapshot) -> Result<BuildResult<()>, Status> {
            self.0.fetch_add(1, Ordering::Relaxed);
            Ok(BuildResult::Pending)
        }
    }

    /// The first process of a container may call before the kubelet lists the container. The stream must retry on its
    /// own, because the view may not change for days.
    #[tokio::test(start_paused = true)]
    async fn retries_unlisted_container() {
        let mut child = Command::new("sleep").arg("600").spawn().expect("spawn child");
        let builds = Arc::new(AtomicUsize::new(0));
        let (_sender, mut updates) = stream_for(&child, CountingBuilder(Arc::clone(&builds)));
        for (is_pending, expected) in [(false, 1), (true, 3), (false, 3)] {
            updates.peer.set_container_pending(is_pending);
            let result = tokio::time::timeout(POD_RETRY_INITIAL * 4, updates.wait_for_next()).await;
            assert!(result.is_err(), "no message should be produced");
            assert_eq!(
                builds.load(Ordering::Relaxed),
                expected,
                "expected builds at the start and after each retry delay"
            );
        }
        child.kill().expect("should finish");
        child.wait().expect("reap child");
    }

    #[tokio::test]
    async fn rejected_message_stays_undelivered_when_rebuilt() {
        let mut child = Command::new("sleep").arg("600").spawn().expect("spawn child");
        let (_sender, mut updates) = stream_for(&child, CountingBuilder(Arc::default()));
        child.kill().expect("should finish");
        child.wait().expect("reap child");
        let progress = BundleProgress { sequence: 1, replaced: true };
        assert!(updates.deduplicate((), [1; 32], progress).is_some());
        updates.mark_rejected();
        assert!(updates.deduplicate((), [1; 32], progress).is_none());
        assert!(updates.context.subscribers.wait_for_delivery(progress).now_or_never().is_none());
        assert!(updates.deduplicate((), [2; 32], progress).is_some());
    }

    #[tokio::test]
    async fn p88_stream_closes_when_process_exits() {
        let mut child = Command::new("sleep").arg("600").spawn().expect("spawn child");
        let (sender, mut updates) = stream_for(&child, X509BundlesBuilder);
        updates.next().await.expect("a live process should match");
        let mut next = Box::pin(updates.next());
        assert!(
            tokio::time::timeout(Duration::from_millis(50), &mut next).await.is_err(),
            "no update should be pending"
        );
        child.kill().expect("should finish");
        assert_eq!(next.await.expect_err("should fail").code(), Code::PermissionDenied);
        // An exited process gets no updates, even if another process now holds its socket or pid.
        sender.send_replace(view(2));
        assert_eq!(updates.next().await.expect_err("ended").code(), Code::PermissionDenied);
        child.wait().expect("reap child");
    }

    #[tokio::test]
    async fn stream_closes_when_process_changes_executable() {
        let mut command = Command::new("sh");
        command.args(["-c", "read line; exec sleep 600"]).stdin(std::process::Stdio::piped());
        let mut child = command.spawn().expect("spawn child");
        let program = std::path::PathBuf::from(format!("/proc/{}/exe", child.id()));
        let (sender, mut updates) = stream_for(&child, X509BundlesBuilder);
        updates.next().await.expect("the shell should match");
        let shell = std::fs::read_link(&program).expect("runs");
        drop(child.stdin.take());
        while std::fs::read_link(&program).expect("runs") == shell {
            tokio::task::yield_now().await;
        }
        sender.send_replace(view(2));
        let status = updates.next().await.expect_err("the stream should close after exec");
        assert_eq!(status.code(), Code::PermissionDenied);
        assert!(status.message().contains("another program"), "{status}");
        child.kill().expect("should finish");
        child.wait().expect("reap child");
    }
}
