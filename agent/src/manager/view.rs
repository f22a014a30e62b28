//! The agent's current state as one value that all streams read: the entries, the bundle and the status of each
//! requested SVID.
//!
//! These are published together, so a stream never sees an SVID that does not verify against the bundle.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use tokio::sync::watch;
use tokio::sync::watch::error::RecvError;
use types::{Reason, Refusal};

use crate::limits::SHARED_AGENT_SVID_BYTES_MAX;
use crate::manager::svid::Svid;
use crate::upstream::{Snapshot, UpstreamError, Workload};

/// How many profiles one workload can have certificates from.
pub(crate) const PROFILES_PER_WORKLOAD_MAX: usize = 8;

static TOO_MANY_PROFILES: LazyLock<SvidStatus> = LazyLock::new(|| {
    let message = format!("a workload can have certificates from at most {PROFILES_PER_WORKLOAD_MAX} profiles");
    SvidStatus::Failed(Arc::new(UpstreamError::RateLimited(Refusal::new(Reason::LimitExceeded, message))))
});

/// The status of a workload for whose SVID its namespace has no room.
static NO_ROOM: LazyLock<SvidStatus> = LazyLock::new(|| {
    let message = format!(
        "the certificates of this namespace fill its {} MiB on this agent: delete entries that are not needed, or wait \
         until unused certificates are dropped",
        SHARED_AGENT_SVID_BYTES_MAX >> 20
    );
    SvidStatus::Failed(Arc::new(UpstreamError::RateLimited(Refusal::new(Reason::LimitExceeded, message))))
});

/// An immutable copy of the agent's state. Each change publishes a new one.
#[derive(Clone, Default, Debug)]
pub(crate) struct View {
    /// `None` until the agent has state from the cluster or the cache.
    pub(crate) snapshot: Option<Arc<Snapshot>>,
    /// The SVID status of each workload. Workloads that no process has requested are absent.
    pub(crate) svids: BTreeMap<Workload, SvidStatus>,
    /// The SVIDs that only one of the clocks shows as expired. They are kept for the cache file.
    pub(crate) withheld: BTreeMap<Workload, Arc<Svid>>,
    /// Whether any SVID's renewal is overdue. This is set before the SVID expires, so that an operator can react.
    pub(crate) is_renewal_overdue: bool,
    /// How many certificates from profiles are overdue. A tenant can cause that, so the agent's health ignores it.
    pub(crate) overdue_certificates: usize,
    /// The namespaces that get no SVIDs beyond those in `svids`.
    pub(crate) full_namespaces: BTreeSet<String>,
}

/// The status of a workload's X.509-SVID.
#[derive(Clone, Debug)]
pub(crate) enum SvidStatus {
    /// The SVID has not been issued yet.
    Pending,
    /// The SVID has been verified against the bundle of the same view.
    Ready(Arc<Svid>),
    /// The SVID is valid, but its authority is tainted. It is served until its replacement arrives.
    Replacing(Arc<Svid>),
    /// Issuance failed. The agent retries while a process requests the SVID.
    Failed(Arc<UpstreamError>),
}

impl View {
    /// Returns the status of the workload's SVID.
    pub(crate) fn svid_status(&self, workload: &Workload) -> &SvidStatus {
        let is_limited = || workload.profile.is_some() || self.snapshot.as_deref().is_some_and(Snapshot::is_shared);
        match self.svids.get(workload) {
            Some(status) => status,
            None if is_limited() && self.full_namespaces.contains(workload.namespace()) => &NO_ROOM,
            None if has_too_many_profiles(&self.svids, workload) => &TOO_MANY_PROFILES,
            None => &SvidStatus::Pending,
        }
    }

    /// Like [`Self::svid_status`], but never returns an SVID that has expired since the view was published. After a
    /// pause of the host, a call can come before the next view.
    pub(crate) fn deliverable(&self, workload: &Workload) -> &SvidStatus {
        let now = self.snapshot.as_ref().map(|snapshot| snapshot.clock().now().expiry_time());
        match self.svid_status(workload) {
            SvidStatus::Ready(svid) | SvidStatus::Replacing(svid) if now >= Some(svid.expires()) => {
                &SvidStatus::Pending
            }
            status => status,
        }
    }

    /// Returns whether the workload's SVID is valid but must be replaced because its authority is tainted.
    pub(crate) fn is_replacing(&self, workload: &Workload) -> bool {
        matches!(self.svid_status(workload), SvidStatus::Replacing(_))
    }

    /// Returns whether both views are identical, comparing shared values by pointer.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        is_same(self.snapshot.as_ref(), other.snapshot.as_ref())
            && self.is_renewal_overdue == other.is_renewal_overdue
            && self.overdue_certificates == other.overdue_certificates
            && self.full_namespaces == other.full_namespaces
            && self.svids.len() == other.svids.len()
            && self.svids.iter().zip(&other.svids).all(|(a, b)| a.0 == b.0 && a.1.is_same(b.1))
    }
}

/// Returns whether `workload` names a profile, and `held` has no room for another certificate of that workload.
pub(super) fn has_too_many_profiles<T>(held: &BTreeMap<Workload, T>, workload: &Workload) -> bool {
    let svid = workload.with_profile(None);
    let own = held.range(&svid..).map(|(other, _)| other).take_while(|other| other.with_profile(None) == svid);
    workload.profile.is_some() && own.filter(|other| other.profile.is_some()).count() >= PROFILES_PER_WORKLOAD_MAX
}

fn is_same(left: Option<&Arc<Snapshot>>, right: Option<&Arc<Snapshot>>) -> bool {
    left.map(Arc::as_ptr) == right.map(Arc::as_ptr)
}

/// Yields only the views that are relevant to one consumer. On a host with thousands of workloads, most changes concern
/// other workloads.
pub(crate) struct ViewReader {
    views: watch::Receiver<Arc<View>>,
    /// `None` before the first read and after a reset.
    last_read: Option<ReadState>,
}

/// The parts of a view that the consumer used at its last read.
struct ReadState {
    snapshot: Option<Arc<Snapshot>>,
    svids: Vec<(Workload, SvidStatus)>,
}

impl ViewReader {
    pub(crate) fn new(views: watch::Receiver<Arc<View>>) -> Self {
        Self { views, last_read: None }
    }

    /// Waits for a view with unread changes that are relevant to this consumer. Until [`ViewReader::mark_read`] is
    /// called, each further call returns the latest view again.
    ///
    /// # Errors
    /// Fails if the sender has been dropped because the agent is stopping.
    pub(crate) async fn next(&mut self) -> Result<Arc<View>, RecvError> {
        let Self { views, last_read } = self;
        let is_new = |view: &Arc<View>| !last_read.as_ref().is_some_and(|last_read| last_read.is_up_to_date(view));
        views.wait_for(is_new).await.map(|view| Arc::clone(&view))
    }

    /// Marks `view` as read, and records the workloads whose changes are relevant from now on.
    pub(crate) fn mark_read<'a>(&mut self, view: &View, workloads: impl IntoIterator<Item = &'a Workload>) {
        let to_entry = |workload: &Workload| (workload.clone(), view.svid_status(workload).clone());
        let svids = workloads.into_iter().map(to_entry).collect();
        self.last_read = Some(ReadState { snapshot: view.snapshot.clone(), svids });
    }

    /// Makes the current view unread again.
    pub(crate) fn reset(&mut self) {
        self.last_read = None;
    }
}

impl ReadState {
    fn is_up_to_date(&self, view: &View) -> bool {
        let is_unchanged = |(workload, status): &(Workload, SvidStatus)| view.svid_status(workload).is_same(status);
        is_same(self.snapshot.as_ref(), view.snapshot.as_ref()) && self.svids.iter().all(is_unchanged)
    }
}

impl SvidStatus {
    fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Pending, Self::Pending) => true,
            (Self::Ready(left), Self::Ready(right)) | (Self::Replacing(left), Self::Replacing(right)) => {
                Arc::ptr_eq(left, right)
            }
            (Self::Failed(left), Self::Failed(right)) => Arc::ptr_eq(left, right),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use ca::{Bundle, TemplateValues};
    use futures::FutureExt as _;
    use types::TrustDomain;

    use super::*;
    use crate::upstream::Trust;

    fn workload(name: &str) -> Workload {
        Workload { entry: name.into(), values: TemplateValues::default(), profile: None }
    }

    fn failed() -> SvidStatus {
        SvidStatus::Failed(Arc::new(UpstreamError::Unavailable("away".to_owned())))
    }

    #[test]
    fn svid_that_expired_after_the_view_was_published_is_not_delivered() {
        let trust_domain = TrustDomain::parse("td").expect("valid name");
        let id = trust_domain.workload("/ns/a/b").expect("valid SPIFFE ID");
        let spec = ca::EntrySpec::new(&id, ca::Parent::AnyAgent, [ca::Selector::UnixUid(1).into()]);
        let bundle = Bundle::from_authorities(trust_domain, 1, []);
        let hour = types::Millis::from_hours(1);
        let now = crate::common::clock::wall();
        for (cluster, expires, is_delivered) in
            [(now, now.after(hour), true), (now.before(hour), now, false), (now.after(hour), now.after(hour), false)]
        {
            let snapshot = Snapshot::new(Vec::new(), Arc::new(Trust::new(bundle.clone(), bundle.clone())));
            snapshot.clock().set(cluster);
            let identity = spec.identity(&TemplateValues::default()).expect("has no variables");
            let issued = crate::upstream::IssuedCertificate { chain: Vec::new(), expires };
            let svid = Svid::from_cached(identity, issued, crypto::SecretBytes::from_vec(Vec::new()), expires);
            let svids = BTreeMap::from([(workload("a"), SvidStatus::Ready(Arc::new(svid)))]);
            let view = View { snapshot: Some(Arc::new(snapshot)), svids, ..View::default() };
            assert_eq!(matches!(view.deliverable(&workload("a")), SvidStatus::Ready(_)), is_delivered);
        }
    }

    #[tokio::test]
    async fn reader_ignores_changes_to_other_workloads() {
        let trust_domain = TrustDomain::parse("td").expect("valid name");
        let bundle = Bundle::from_authorities(trust_domain, 1, []);
        let snapshot =
            || Some(Arc::new(Snapshot::new(Vec::new(), Arc::new(Trust::new(bundle.clone(), bundle.clone())))));
        let mine = workload("mine");
        let other = workload("other");
        let (views_tx, views) = watch::channel(Arc::new(View { snapshot: snapshot(), ..View::default() }));
        let mut reader = ViewReader::new(views);
        let publish = |change: &dyn Fn(&mut View)| {
            views_tx.send_modify(|view| change(Arc::make_mut(view)));
        };
        let first = reader.next().await.expect("the initial view should be unread");
        assert!(reader.next().now_or_never().is_some(), "a view should repeat until it is marked as read");
        reader.mark_read(&first, [&mine]);
        assert!(reader.next().now_or_never().is_none());

        publish(&|view| view.svids = BTreeMap::from([(other.clone(), failed()), (mine.clone(), SvidStatus::Pending)]));
        assert!(reader.next().now_or_never().is_none(), "changes to other workloads should be ignored");
        publish(&|view| drop(view.svids.insert(mine.clone(), failed())));
        let second = reader
            .next()
            .now_or_never()
            .expect("a change to this workload should be reported")
            .expect("the sender should be alive");
        reader.mark_read(&second, [&mine]);
        publish(&|view| view.snapshot = snapshot());
        let third = reader
            .next()
            .now_or_never()
            .expect("a new snapshot should be reported to every reader")
            .expect("the sender should be alive");
        reader.mark_read(&third, [&mine]);
        assert!(reader.next().now_or_never().is_none());
        reader.reset();
        assert!(reader.next().now_or_never().is_some());
    }
}
