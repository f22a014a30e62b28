//! Obtains and renews X.509-SVIDs.
//!
//! Each workload has one SVID, shared by its processes. It is requested when the first process calls, and renewed while
//! it is in use. A single task owns all state and publishes a new [`View`] after each change. It makes no authorization
//! decisions. Certificates from profiles are held in the same way, under a [`Workload`] that names the profile.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ca::Identity;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use types::{Millis, Time};

use crate::common::clock::{self, Clocks, ClusterClock};
use crate::limits::{ISSUANCES_MAX, SHARED_AGENT_SVID_BYTES_MAX};
use crate::manager::cached_state::CachedState;
use crate::manager::profile::{Refresh, Response, apply_status};
use crate::manager::svid::{SvidRequest, SvidValidator};
use crate::manager::svid_slot::SvidSlot;
use crate::manager::view::{SvidStatus, View, has_too_many_profiles};
use crate::upstream::{Snapshot, Upstream, UpstreamError, Workload};

/// Multiplied by the number of workloads, this gives the minimum interval between published views. Every stream
/// inspects every view, so a host with more workloads publishes less often.
const PUBLISH_INTERVAL_PER_WORKLOAD: Duration = Duration::from_micros(10);

/// How many concurrent issuances may be for profiles. They wait for a quorum, and must not delay SVIDs.
const PROFILE_ISSUANCES_MAX: usize = ISSUANCES_MAX / 4;

/// The workloads for which a process needs SVIDs.
pub(crate) type WorkloadSet = BTreeSet<Workload>;

/// Time to wait for the cluster at startup before serving the cached state.
pub(super) const CACHE_FALLBACK_TIMEOUT: Duration = Duration::from_secs(2);

/// An event from the cluster watch.
pub(crate) enum ClusterEvent {
    /// The cluster sent a new snapshot.
    Snapshot(Snapshot),
    /// The cluster no longer recognizes this agent, or has banned it.
    Refused,
    /// The agent's enrollment has expired by this time of the cluster, which may be wrong.
    Expired(Time),
}

/// The result of one issuance task.
struct IssuanceResult {
    workload: Workload,
    identity: Identity,
    result: Result<Response, UpstreamError>,
}

/// The state of the task that manages all X.509-SVIDs.
pub(crate) struct SvidManager<U> {
    upstream: Arc<U>,
    events: mpsc::Receiver<ClusterEvent>,
    svid_requests: mpsc::Receiver<WorkloadSet>,
    view: watch::Sender<Arc<View>>,
    /// When the view was last published. `publish_pending` is set while the minimum interval between views delays the
    /// next one.
    last_published: Instant,
    publish_pending: bool,
    /// The state loaded from the cache, until it is applied or discarded.
    cached: Option<CachedState>,
    /// Whether the current snapshot comes from the cache and not from the cluster.
    is_serving_cache: bool,
    /// Whether the cluster has refused the agent as expired since the last snapshot. No SVID can be renewed then.
    is_expired: bool,
    snapshot: Option<Arc<Snapshot>>,
    slots: BTreeMap<Workload, SvidSlot>,
    /// The memory of each namespace's slots. SVIDs count only if several namespaces share the agent.
    namespace_bytes: BTreeMap<String, usize>,
    issuances: JoinSet<IssuanceResult>,
}

impl<U: Upstream> SvidManager<U> {
    pub(crate) fn new(
        upstream: Arc<U>,
        events: mpsc::Receiver<ClusterEvent>,
        svid_requests: mpsc::Receiver<WorkloadSet>,
        view: watch::Sender<Arc<View>>,
        cached: Option<CachedState>,
    ) -> Self {
        Self {
            upstream,
            events,
            svid_requests,
            view,
            last_published: Instant::now(),
            publish_pending: false,
            cached,
            is_serving_cache: false,
            is_expired: false,
            snapshot: None,
            slots: BTreeMap::new(),
            namespace_bytes: BTreeMap::new(),
            issuances: JoinSet::new(),
        }
    }

    /// Runs until one of the input channels is closed.
    pub(crate) async fn run(mut self) {
        let fallback_timer = tokio::time::sleep(CACHE_FALLBACK_TIMEOUT);
        tokio::pin!(fallback_timer);
        loop {
            let sleep_for = self.next_wakeup_delay(self.now().cluster);
            tokio::select! {
                event = self.events.recv() => match event {
                    Some(ClusterEvent::Snapshot(snapshot)) => {
                        self.is_expired = false;
                        self.is_serving_cache = false;
                        self.apply_snapshot(snapshot);
                    }
                    Some(ClusterEvent::Refused) => self.discard_cached_state(),
                    Some(ClusterEvent::Expired(time)) => {
                        self.is_expired = true;
                        let cached = self.cached.iter().map(|cached| &cached.snapshot);
                        cached.chain(self.snapshot.as_deref()).for_each(|snapshot| snapshot.clock().set(time));
                    }
                    None => return,
                },
                () = &mut fallback_timer, if self.cached.is_some() => self.fall_back_to_cache(),
                workloads = self.svid_requests.recv() => match workloads {
                    Some(workloads) => self.request_svids(workloads, self.now().cluster),
                    None => return,
                },
                Some(outcome) = self.issuances.join_next() => self.finish_issuance(outcome, self.now()),
                () = tokio::time::sleep(sleep_for) => {}
            }
            // Drain the queues first, because each reconciliation scans all workloads.
            while let Ok(workloads) = self.svid_requests.try_recv() {
                self.request_svids(workloads, self.now().cluster);
            }
            while let Some(outcome) = self.issuances.try_join_next() {
                self.finish_issuance(outcome, self.now());
            }
            self.reconcile(self.now());
        }
    }

    fn now(&self) -> Clocks {
        self.snapshot.as_ref().map_or_else(|| ClusterClock::default().now(), |snapshot| snapshot.clock().now())
    }

    /// Serves the cached state until the cluster responds.
    fn fall_back_to_cache(&mut self) {
        let Some(cached) = &self.cached else { return };
        tracing::warn!(svids = cached.svids.len(), "the cluster is not responding; serving cached state");
        let snapshot = cached.snapshot.clone();
        self.is_serving_cache = true;
        self.apply_snapshot(snapshot);
    }

    /// Discards the cached state, even if it is already being served, because the cluster rejected this agent.
    fn discard_cached_state(&mut self) {
        self.cached = None;
        if std::mem::take(&mut self.is_serving_cache) {
            self.snapshot = None;
            self.slots.clear();
        }
    }

    fn apply_snapshot(&mut self, snapshot: Snapshot) {
        let now = snapshot.clock().now();
        for (workload, svid) in self.cached.take().into_iter().flat_map(|cached| cached.svids) {
            if snapshot.identity(&workload).is_some()
                && SvidValidator::for_snapshot(&snapshot).check(&svid, svid.valid_time(now.cluster)).is_ok()
            {
                self.slots.insert(workload, SvidSlot::from_cached(svid));
            }
        }
        let has_same_trust = |current: &Arc<Snapshot>| {
            Arc::ptr_eq(current.trust(), snapshot.trust())
                && Arc::ptr_eq(current.trust_policy(), snapshot.trust_policy())
        };
        let validator =
            (!self.snapshot.as_ref().is_some_and(has_same_trust)).then(|| SvidValidator::for_snapshot(&snapshot));
        self.slots.retain(|workload, slot| match snapshot.identity(workload) {
            Some(identity) => {
                slot.apply_snapshot(&identity, validator, now);
                true
            }
            None => false,
        });
        self.snapshot = Some(Arc::new(snapshot));
    }

    fn request_svids(&mut self, workloads: WorkloadSet, now: Time) {
        let Some(snapshot) = &self.snapshot else { return };
        for workload in workloads {
            // The entry may have been deleted since it was matched.
            let Some(identity) = snapshot.identity(&workload) else { continue };
            let is_profile = workload.profile.is_some();
            if (snapshot.is_shared() || is_profile) && !self.slots.contains_key(&workload) {
                let bytes = self.namespace_bytes.entry(workload.namespace().to_owned()).or_default();
                if *bytes >= SHARED_AGENT_SVID_BYTES_MAX || has_too_many_profiles(&self.slots, &workload) {
                    continue;
                }
                *bytes += SvidSlot::new(&identity, is_profile).bytes();
            }
            self.slots.entry(workload).or_insert_with(|| SvidSlot::new(&identity, is_profile)).request(now);
        }
    }

    /// Recounts `namespace_bytes`. A namespace that is over its limit, because its entries have grown or the agent has
    /// become shared, keeps the SVIDs that fit.
    fn count_bytes(&mut self) {
        let totals = &mut self.namespace_bytes;
        totals.clear();
        let is_shared = self.snapshot.as_ref().is_some_and(|snapshot| snapshot.is_shared());
        self.slots.retain(|workload, slot| match totals.get_mut(workload.namespace()) {
            _ if !is_shared && workload.profile.is_none() => true,
            Some(bytes) if *bytes >= SHARED_AGENT_SVID_BYTES_MAX + slot.bytes() => false,
            Some(bytes) => {
                *bytes += slot.bytes();
                true
            }
            None => totals.insert(workload.namespace().to_owned(), slot.bytes()).is_none(),
        });
    }

    /// Returns the workloads whose issuance starts now. Namespaces take turns, and on a shared agent each can use only
    /// half of the concurrent issuances, because its own rate limits can make them slow.
    fn next_issuances(&self, now: Time) -> Vec<Workload> {
        let is_shared = self.snapshot.as_ref().is_some_and(|snapshot| snapshot.is_shared());
        let share = if is_shared { ISSUANCES_MAX / 2 } else { ISSUANCES_MAX };
        let mut started = BTreeMap::<(&str, bool), usize>::new();
        let mut due = Vec::new();
        let mut profile_capacity = PROFILE_ISSUANCES_MAX;
        for (workload, _) in self.slots.iter().filter(|(_, slot)| slot.is_in_flight()) {
            *started.entry((workload.namespace(), workload.profile.is_some())).or_default() += 1;
            profile_capacity = profile_capacity.saturating_sub(usize::from(workload.profile.is_some()));
        }
        for (workload, _) in self.slots.iter().filter(|(_, slot)| slot.is_due(now)) {
            let awaits_svid =
                workload.profile.is_some() && matches!(self.own_svid(workload), Some(SvidStatus::Pending));
            let turn = started.entry((workload.namespace(), workload.profile.is_some())).or_default();
            if *turn < share && !awaits_svid {
                due.push((*turn, workload));
                *turn += 1;
            }
        }
        due.sort();
        let (svids, profiles): (Vec<_>, Vec<_>) = due.into_iter().partition(|(_, due)| due.profile.is_none());
        let capacity = ISSUANCES_MAX.saturating_sub(self.issuances.len());
        let next = svids.into_iter().chain(profiles.into_iter().take(profile_capacity)).take(capacity);
        next.map(|(_, workload)| workload.clone()).collect()
    }

    /// Returns the status of the SVID that requests the workload's certificates from profiles.
    fn own_svid(&self, workload: &Workload) -> Option<SvidStatus> {
        self.slots.get(&workload.with_profile(None)).map(|slot| slot.status(self.now()))
    }

    fn finish_issuance(&mut self, outcome: Result<IssuanceResult, tokio::task::JoinError>, clocks: Clocks) {
        let now = clocks.cluster;
        let outcome = match outcome {
            Ok(outcome) => outcome,
            Err(error) => {
                // The error does not say which workload the task was for, so fail and retry every issuance in flight.
                tracing::error!(%error, "an SVID issuance task failed");
                self.slots.values_mut().for_each(|slot| slot.abort_issuance(now));
                return;
            }
        };
        // The entry or the bundle may have changed during the issuance.
        let (Some(slot), Some(snapshot)) = (self.slots.get_mut(&outcome.workload), &self.snapshot) else { return };
        let [jitter] = crypto::entropy::array::<1>();
        let IssuanceResult { workload, identity, result } = outcome;
        let entry = &*workload.entry;
        let result = match result {
            Ok(Response::Issued(request, issued)) => request.finish(issued, now, jitter),
            Ok(Response::Checked(_, status)) if status.is_revoked => {
                tracing::warn!(entry, "replacing a certificate that was revoked");
                return slot.replace_revoked(now);
            }
            Ok(Response::Checked(current, status)) => Ok(apply_status(&current, identity.clone(), status, now)),
            Err(error) => Err(error),
        };
        match (&result, &workload.profile) {
            (Err(error), None) => tracing::warn!(entry, %error, "cannot obtain an X.509-SVID"),
            (Err(error @ UpstreamError::Refused(_)), Some(profile)) => {
                let needs = "the profile, and the role certificate-requester in its namespace";
                tracing::warn!(entry, %profile, %error, needs, "cannot obtain or check a certificate");
            }
            (Err(error), Some(profile)) => {
                tracing::warn!(entry, %profile, %error, "cannot obtain or check a certificate");
            }
            (Ok(_), _) => {}
        }
        let is_new_svid = result.is_ok() && workload.profile.is_none();
        slot.finish_issuance(&identity, result, SvidValidator::for_snapshot(snapshot), clocks);
        if is_new_svid {
            // Its certificates from profiles follow it in the map, and may have failed for lack of an SVID.
            let own = self.slots.range_mut(&workload..).take_while(|(other, _)| other.with_profile(None) == workload);
            own.skip(1).for_each(|(_, slot)| slot.make_due(now));
        }
    }

    /// Drops expired and unused SVIDs, starts the issuances that are due, and publishes the result.
    fn reconcile(&mut self, clocks: Clocks) {
        let now = clocks.cluster;
        self.slots.retain(|_, slot| slot.tick(clocks));
        self.count_bytes();
        for workload in self.next_issuances(now) {
            let Some(slot) = self.slots.get_mut(&workload) else { continue };
            let identity = slot.start_issuance();
            let current = slot.certificate_to_check(now);
            let refresh = workload.profile.as_ref().map(|profile| Refresh {
                profile: format!("namespaces/{}/certificateProfiles/{profile}", workload.namespace()),
                identity: identity.clone(),
                svid: self.own_svid(&workload).unwrap_or(SvidStatus::Pending),
                current,
            });
            let upstream = Arc::clone(&self.upstream);
            self.issuances.spawn(async move {
                let result = match refresh {
                    Some(refresh) => refresh.run(&*upstream).await,
                    None => issue(&*upstream, &workload, identity.clone()).await,
                };
                IssuanceResult { workload, identity, result }
            });
        }
        self.publish(clocks);
    }

    /// Returns the time remaining until the next view may be published.
    fn publish_delay(&self) -> Duration {
        let workloads = u32::try_from(self.slots.len()).unwrap_or(u32::MAX);
        PUBLISH_INTERVAL_PER_WORKLOAD.saturating_mul(workloads).saturating_sub(self.last_published.elapsed())
    }

    fn publish(&mut self, clocks: Clocks) {
        self.publish_pending = !self.publish_delay().is_zero();
        if self.publish_pending {
            return;
        }
        let svids = self.slots.iter().map(|(workload, slot)| (workload.clone(), slot.status(clocks))).collect();
        let withheld =
            self.slots.iter().filter_map(|(workload, slot)| Some((workload.clone(), slot.withheld(clocks)?)));
        let withheld = withheld.collect();
        let overdue =
            self.slots.iter().filter(|(_, slot)| slot.is_overdue(clocks.cluster)).map(|(workload, _)| workload);
        let is_renewal_overdue = self.is_expired || overdue.clone().any(|workload| workload.profile.is_none());
        let overdue_certificates = overdue.filter(|workload| workload.profile.is_some()).count();
        let full = self.namespace_bytes.iter().filter(|(_, bytes)| **bytes >= SHARED_AGENT_SVID_BYTES_MAX);
        let full_namespaces: BTreeSet<String> = full.map(|(namespace, _)| namespace.clone()).collect();
        for namespace in full_namespaces.difference(&self.view.borrow().full_namespaces) {
            tracing::warn!(namespace, "a namespace reached its memory limit, and gets no more certificates");
        }
        let snapshot = self.snapshot.clone();
        let next = View { snapshot, svids, withheld, is_renewal_overdue, overdue_certificates, full_namespaces };
        if !self.view.borrow().is_same(&next) {
            self.view.send_replace(Arc::new(next));
            self.last_published = Instant::now();
        }
    }

    fn next_wakeup_delay(&self, now: Time) -> Duration {
        let next = self.slots.values().filter_map(|slot| slot.next_deadline(now)).min().unwrap_or(Time::NEVER);
        // The minimum sleep avoids a busy loop when an SVID is due for issuance but the limit on concurrent issuances
        // is reached.
        let duration = next.since(now).max(Millis(20)).to_std().min(clock::CHECK_INTERVAL);
        if self.publish_pending { duration.min(self.publish_delay()) } else { duration }
    }
}

async fn issue<U: Upstream>(upstream: &U, workload: &Workload, identity: Identity) -> Result<Response, UpstreamError> {
    let request = SvidRequest::new(identity, None);
    let issued = upstream.issue_x509(workload, request.csr()?).await?;
    Ok(Response::Issued(request, issued))
}

#[cfg(test)]
mod tests {
    use ca::Bundle;
    use types::TrustDomain;

    use super::*;
    use crate::testkit::UnresponsiveUpstream;
    use crate::upstream::{Registration, Trust};

    fn snapshot(sequence: u64) -> Snapshot {
        let bundle = Bundle::from_authorities(TrustDomain::parse("td").expect("valid name"), sequence, []);
        Snapshot::new(Vec::new(), Arc::new(Trust::new(bundle.clone(), bundle)))
    }

    /// Sends each event in turn, waits, and records the sequence number of the bundle being served.
    async fn served_sequences(
        event: impl IntoIterator<Item = Option<ClusterEvent>>,
        wait: Duration,
    ) -> Vec<Option<u64>> {
        let (events_tx, events) = mpsc::channel(1);
        let (_requests_tx, svid_requests) = mpsc::channel(1);
        let (view_tx, view) = watch::channel(Arc::new(View::default()));
        let cached = CachedState { snapshot: snapshot(7), svids: Vec::new() };
        let upstream = Arc::new(UnresponsiveUpstream { watch_panics: false });
        let manager = tokio::spawn(SvidManager::new(upstream, events, svid_requests, view_tx, Some(cached)).run());
        let mut served = Vec::new();
        for event in event {
            if let Some(event) = event {
                events_tx.send(event).await.expect("the manager should be running");
            }
            // Time is paused, so it advances only when all tasks are idle.
            let _ = tokio::time::timeout(wait, std::future::pending::<()>()).await;
            served.push(view.borrow().snapshot.as_ref().map(|snapshot| snapshot.bundle().sequence));
        }
        manager.abort();
        served
    }

    #[tokio::test(start_paused = true)]
    async fn cache_is_served_only_until_cluster_responds() {
        let before_timeout = CACHE_FALLBACK_TIMEOUT / 2;
        let after_timeout = CACHE_FALLBACK_TIMEOUT * 2;
        assert_eq!(
            served_sequences([None], before_timeout).await,
            [None],
            "the cache should not be used before the timeout"
        );
        assert_eq!(served_sequences([None], after_timeout).await, [Some(7)]);
        assert_eq!(served_sequences([Some(ClusterEvent::Snapshot(snapshot(8)))], after_timeout).await, [Some(8)]);
        let refused = served_sequences([Some(ClusterEvent::Refused)], after_timeout).await;
        assert_eq!(refused, [None], "a banned agent should serve nothing");
        assert_eq!(
            served_sequences([None, Some(ClusterEvent::Refused)], after_timeout).await,
            [Some(7), None],
            "a late rejection should also discard the cached state"
        );
        let state = || Some(ClusterEvent::Snapshot(snapshot(8)));
        assert_eq!(
            served_sequences([None, state(), Some(ClusterEvent::Refused)], after_timeout).await,
            [Some(7), Some(8), Some(8)]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn flood_of_one_namespace_neither_delays_nor_displaces_another() {
        let name = |namespace: &str| Arc::<str>::from(format!("namespaces/{namespace}/entries/all"));
        let entry = |namespace: &str| {
            let domain = TrustDomain::parse("td").expect("valid name");
            let selectors = ["unix:uid:{n}".to_owned()];
            let path = format!("/ns/{namespace}/{{n}}");
            let spec = ca::EntrySpec::parse(&domain, &path, ca::Parent::AnyAgent, &selectors, &[]).expect("valid");
            Arc::new(Registration { name: name(namespace), created: Time(0), spec })
        };
        let workload = |namespace: &str, number: usize| {
            let values = ca::TemplateValues::new([("n".to_owned(), number.to_string())].into()).expect("valid");
            Workload { entry: name(namespace), values, profile: None }
        };
        let (view_tx, view) = watch::channel(Arc::new(View::default()));
        let upstream = Arc::new(UnresponsiveUpstream { watch_panics: false });
        let mut manager = SvidManager::new(upstream, mpsc::channel(1).1, mpsc::channel(1).1, view_tx, None);
        let shared = Snapshot::new(vec![entry("evil"), entry("pay")], Arc::clone(snapshot(1).trust()));
        manager.apply_snapshot(shared.with_shared(true));
        for (namespace, count) in [("evil", 10_000), ("pay", 1)] {
            manager.request_svids((0..count).map(|number| workload(namespace, number)).collect(), Time(0));
            tokio::time::advance(Duration::from_secs(1)).await;
            manager.reconcile(Clocks { cluster: Time(0), wall: Time(0) });
        }
        assert!(manager.slots[&workload("pay", 0)].is_in_flight());
        assert!(manager.slots.len() <= SHARED_AGENT_SVID_BYTES_MAX / 2_048, "{}", manager.slots.len());
        let view = view.borrow();
        assert!(matches!(view.svid_status(&workload("evil", 10_000)), SvidStatus::Failed(_)));
        assert!(matches!(view.svid_status(&workload("pay", 1)), SvidStatus::Pending));
        drop(view);

        // Without a slot for their SVID, requests under profiles do not wait for it.
        let certificate = |number: usize| {
            let profile = types::CertificateProfileName::parse(&format!("p{number}")).expect("valid name");
            workload("pay", 1).with_profile(Some(profile))
        };
        manager.request_svids((0..100).map(certificate).collect(), Time(0));
        let held = manager.slots.keys().filter(|workload| workload.profile.is_some()).count();
        assert_eq!(held, crate::manager::view::PROFILES_PER_WORKLOAD_MAX);
        assert_eq!(manager.next_issuances(Time(0)).len(), PROFILE_ISSUANCES_MAX);
    }
}
