//! The state machine for one workload's X.509-SVID: request, issuance, renewal at half-life, retry after failure, and
//! removal when unused. Performs no I/O; the caller supplies the time and the issuance results.
//!
//! While the host's clock and the cluster's disagree, the slot serves the SVID that is valid by the host's, and none
//! that has expired by either (docs/spec/workload-api.md, clocks).
//!
//! A certificate from a profile has a slot of its own, whose issuances before the renewal time only check it.

use std::sync::{Arc, LazyLock};

use ca::Identity;
use types::{Millis, Time};

use crate::common::clock::Clocks;
use crate::limits::SVID_TTL_MAX;
use crate::manager::profile::CHECK_INTERVAL;
use crate::manager::svid::{Svid, SvidValidator};
use crate::manager::view::SvidStatus;
use crate::upstream::UpstreamError;

/// Initial and maximum retry delay after a failed issuance.
const RETRY_INITIAL: Millis = Millis::from_secs(1);
const RETRY_MAX: Millis = Millis::from_secs(15);

static CLOCKS_DISAGREE: LazyLock<Arc<UpstreamError>> = LazyLock::new(|| Arc::new(UpstreamError::ClocksDisagree));

#[derive(Debug)]
pub(crate) struct SvidSlot {
    identity: Identity,
    /// The latest SVID, until it expires by the cluster's time.
    svid: Option<Arc<Svid>>,
    /// An earlier SVID. It is kept while it is valid by the host's clock, and the latest is not.
    previous: Option<Arc<Svid>>,
    /// Whether the authority that signed the SVID is tainted (possibly compromised). The SVID is still served until its
    /// replacement arrives.
    tainted: bool,
    error: Option<Arc<UpstreamError>>,
    /// Whether a process has requested the SVID since the last issuance began. A stream requests its SVIDs on every
    /// update, so this stays set while a stream is open.
    requested: bool,
    in_flight: bool,
    failures: u32,
    /// When a failing renewal counts as overdue: halfway between the renewal time and the SVID's expiry. Set after a
    /// failed renewal or when a requested SVID expires, and cleared only by a successful issuance.
    overdue_at: Option<Time>,
    /// The time of the next issuance, provided the SVID has been requested.
    due_at: Time,
    /// Whether the slot is for a certificate from a profile.
    is_profile: bool,
    /// For such a slot, the first tick after the last request.
    idle_since: Option<Time>,
}

impl SvidSlot {
    pub(crate) fn new(identity: &Identity, is_profile: bool) -> Self {
        Self {
            identity: identity.clone(),
            svid: None,
            previous: None,
            tainted: false,
            error: None,
            requested: false,
            in_flight: false,
            failures: 0,
            overdue_at: None,
            due_at: Time::EPOCH,
            is_profile,
            idle_since: None,
        }
    }

    /// Creates a slot for an SVID loaded from the cache.
    pub(crate) fn from_cached(svid: Svid) -> Self {
        let slot = Self::new(svid.identity(), svid.profile().is_some());
        let due_at = if slot.is_profile { Time::EPOCH } else { svid.renew_at() };
        Self { due_at, svid: Some(Arc::new(svid)), ..slot }
    }

    /// Records that a matching process needs the SVID.
    pub(crate) fn request(&mut self, now: Time) {
        self.requested = true;
        self.idle_since = None;
        if self.svid.as_ref().is_some_and(|svid| now >= svid.renew_at()) && self.failures == 0 {
            self.due_at = now;
        }
    }

    /// Applies a new snapshot in which the workload has `identity`. `validator` is `Some` only if the bundle or the
    /// trust policy changed.
    pub(crate) fn apply_snapshot(&mut self, identity: &Identity, validator: Option<SvidValidator<'_>>, clocks: Clocks) {
        let now = clocks.cluster;
        let changed = self.identity != *identity;
        let is_invalid = |svid: &Svid| {
            svid.identity().spiffe_id != identity.spiffe_id
                || validator.is_some_and(|validator| validator.check(svid, svid.valid_time(now)).is_err())
        };
        let is_tainted =
            |svid: &Svid| validator.is_some_and(|validator| validator.is_tainted(svid, svid.valid_time(now)));
        self.previous.take_if(|svid| is_invalid(svid) || is_tainted(svid));
        let invalid = self.svid.take_if(|svid| is_invalid(svid)).is_some();
        let tainted = self.svid.as_deref().is_some_and(is_tainted);
        self.tainted |= tainted;
        // A step of the host's clock causes a new stream, and so a new bundle.
        let is_outdated = validator.is_some() && self.svid.as_ref().is_some_and(|svid| clocks.wall >= svid.expires());
        self.requested |= invalid || tainted; // open streams are waiting for the replacement
        if changed {
            self.identity = identity.clone();
        }
        // A new snapshot means that the cluster is reachable or has changed, so reset the backoff.
        if changed || invalid || tainted || is_outdated || self.error.is_some() {
            self.error = None;
            self.failures = 0;
            self.due_at = now;
        }
    }

    /// Records the result of an issuance that was started for `identity`.
    pub(crate) fn finish_issuance(
        &mut self,
        identity: &Identity,
        result: Result<Svid, UpstreamError>,
        validator: SvidValidator<'_>,
        clocks: Clocks,
    ) {
        let now = clocks.cluster;
        self.in_flight = false;
        if *identity != self.identity {
            self.due_at = now;
            self.requested = true;
            return;
        }
        match result.and_then(|svid| validator.check(&svid, now).map(|()| svid)) {
            // The node signed this SVID just before it learned that its authority was tainted.
            Ok(svid) if validator.is_tainted(&svid, now) => {
                self.fail(UpstreamError::Unavailable("the signing authority is tainted".to_owned()), now);
            }
            Ok(svid) => self.accept(svid, clocks),
            Err(error) => self.fail(error, now),
        }
    }

    fn accept(&mut self, svid: Svid, clocks: Clocks) {
        self.due_at = svid.renew_at();
        // A host whose clock is ahead has less of the lifetime. Renewing cannot help if it has almost none.
        let remaining = svid.expires().since(clocks.wall);
        if clocks.wall > clocks.cluster && remaining > RETRY_MAX {
            self.make_due(clocks.cluster.after(Millis(remaining.0 / 2)));
        }
        self.set_aside(clocks.wall);
        self.previous.take_if(|_| svid.is_valid_at(clocks.wall));
        // A stream that still gets the previous SVID sees no change, and so does not request it again.
        self.requested |= self.previous.is_some();
        self.svid = Some(Arc::new(svid));
        self.error = None;
        self.failures = 0;
        self.overdue_at = None;
    }

    /// Removes the latest SVID, and keeps it as the previous one if the host's clock shows it as valid.
    fn set_aside(&mut self, wall: Time) {
        let is_tainted = std::mem::take(&mut self.tainted);
        self.previous = self.svid.take().filter(|svid| svid.is_valid_at(wall) && !is_tainted).or(self.previous.take());
    }

    /// Ends the issuance in flight, which found that the certificate is revoked, and asks for another.
    pub(crate) fn replace_revoked(&mut self, now: Time) {
        self.svid = None;
        self.previous = None;
        self.error = None;
        self.failures = 0;
        self.in_flight = false;
        self.requested = true;
        self.due_at = now;
        self.overdue_at.get_or_insert(Time::NEVER);
    }

    /// Makes the next issuance due now.
    pub(crate) fn make_due(&mut self, now: Time) {
        self.due_at = self.due_at.min(now);
    }

    /// Returns the certificate if the next issuance only has to check it.
    pub(crate) fn certificate_to_check(&self, now: Time) -> Option<Arc<Svid>> {
        let svid = self.svid.clone().filter(|svid| svid.is_valid_at(now) && now < svid.renew_at());
        svid.filter(|svid| svid.identity().dns_names == self.identity.dns_names)
    }

    /// Fails the issuance in flight, if any, because its task ended without a result.
    pub(crate) fn abort_issuance(&mut self, now: Time) {
        if self.in_flight {
            self.in_flight = false;
            self.fail(UpstreamError::Unavailable("internal agent error; see the agent's log".to_owned()), now);
        }
    }

    fn fail(&mut self, error: UpstreamError, now: Time) {
        let delay = RETRY_INITIAL.0.saturating_mul(1 << self.failures.min(10)).min(self.retry_max().0);
        self.failures = self.failures.saturating_add(1);
        self.error = Some(Arc::new(error));
        self.due_at = now.after(Millis(delay));
        let midpoint = |svid: &Arc<Svid>| svid.renew_at().after(Millis(svid.expires().since(svid.renew_at()).0 / 2));
        self.overdue_at = self.svid.as_ref().map(midpoint).or(self.overdue_at);
        // Retry automatically if the slot still holds an SVID. Otherwise retry only when a process requests one again.
        self.requested |= self.has_svid();
    }

    /// A request under a profile is a write, and a refused one stays refused until an admin acts.
    const fn retry_max(&self) -> Millis {
        if self.is_profile { CHECK_INTERVAL } else { RETRY_MAX }
    }

    /// Drops an expired SVID. Returns `false` if the slot is unused and can be removed.
    pub(crate) fn tick(&mut self, clocks: Clocks) -> bool {
        let now = clocks.cluster;
        if self.svid.as_ref().is_some_and(|svid| now >= svid.expires()) {
            self.set_aside(clocks.wall);
            // After a jump forward, an SVID can expire without a failed renewal.
            if self.requested {
                self.overdue_at.get_or_insert(Time::NEVER);
            }
        }
        self.previous.take_if(|svid| !svid.is_valid_at(clocks.wall));
        // A stream requests the certificate again whenever the workload's SVID changes.
        if self.is_profile && now.since(*self.idle_since.get_or_insert(now)) > SVID_TTL_MAX {
            return self.in_flight;
        }
        // Cap the deadlines in case the clocks were set back. This also schedules the next check of a profile's certificate.
        let latest = now.after(self.retry_max());
        if self.failures > 0 || (self.is_profile && self.svid.is_some()) {
            self.due_at = self.due_at.min(latest);
        }
        if self.failures == 0 && !self.svid.as_ref().is_some_and(|svid| svid.is_valid_at(now)) {
            self.make_due(now);
        }
        if self.svid.is_none() {
            self.overdue_at = self.overdue_at.map(|overdue_at| overdue_at.min(latest));
        }
        self.in_flight || self.requested || self.has_svid() || now < self.due_at
    }

    const fn has_svid(&self) -> bool {
        self.svid.is_some() || self.previous.is_some()
    }

    /// Returns whether an issuance should start now.
    pub(crate) fn is_due(&self, now: Time) -> bool {
        self.requested && !self.in_flight && now >= self.due_at
    }

    pub(crate) const fn is_in_flight(&self) -> bool {
        self.in_flight
    }

    /// Estimates the memory for the SVID and its key. The slot, the SVID, its certificate and the cache each hold the
    /// names.
    pub(crate) fn bytes(&self) -> usize {
        let dns_names = self.identity.dns_names.iter().map(|name| name.as_str().len());
        // The chain and the roots of a profile's certificate can have any size.
        let chains = self.svid.iter().filter_map(|svid| Some(svid.profile()?.roots.iter().chain(svid.chain())));
        let chain_bytes: usize = chains.flatten().map(Vec::len).sum();
        2_048 + 4 * (self.identity.spiffe_id.path().len() + dns_names.sum::<usize>()) + chain_bytes
    }

    /// Marks an issuance as in flight and returns the identity to request.
    pub(crate) fn start_issuance(&mut self) -> Identity {
        self.in_flight = true;
        self.requested = false;
        self.identity.clone()
    }

    /// Returns whether renewal is still failing halfway between the time it was due and the SVID's expiry.
    pub(crate) fn is_overdue(&self, now: Time) -> bool {
        self.overdue_at.is_some_and(|overdue_at| now >= overdue_at)
    }

    /// Returns the next time at which the slot changes without an external event.
    pub(crate) fn next_deadline(&self, now: Time) -> Option<Time> {
        let expiry = self.svid.as_ref().map(|svid| svid.expires());
        let due = (!self.in_flight && (self.requested || !self.has_svid())).then_some(self.due_at);
        let overdue_at = self.overdue_at.filter(|overdue_at| now < *overdue_at);
        expiry.into_iter().chain(due).chain(overdue_at).min()
    }

    /// Returns the status to publish to streams.
    pub(crate) fn status(&self, clocks: Clocks) -> SvidStatus {
        let is_coming = self.in_flight || clocks.cluster >= self.due_at;
        match (self.best(clocks.wall).filter(|svid| clocks.expiry_time() < svid.expires()), &self.error) {
            (Some(svid), _) if self.tainted => SvidStatus::Replacing(Arc::clone(svid)),
            (Some(svid), _) => SvidStatus::Ready(Arc::clone(svid)),
            (None, Some(error)) => SvidStatus::Failed(Arc::clone(error)),
            (None, None) if self.has_svid() && !is_coming => SvidStatus::Failed(Arc::clone(&CLOCKS_DISAGREE)),
            (None, None) => SvidStatus::Pending,
        }
    }

    /// Returns the SVID that would be served if one of the clocks did not show it as expired.
    pub(crate) fn withheld(&self, clocks: Clocks) -> Option<Arc<Svid>> {
        self.best(clocks.wall).filter(|svid| clocks.expiry_time() >= svid.expires() && !self.tainted).cloned()
    }

    fn best(&self, wall: Time) -> Option<&Arc<Svid>> {
        self.svid.iter().chain(&self.previous).find(|svid| svid.is_valid_at(wall)).or(self.svid.as_ref())
    }
}

#[cfg(test)]
mod tests {
    use ca::{Bundle, RevocationSet};
    use crypto::SecretBytes;
    use types::TrustDomain;

    use super::*;
    use crate::upstream::{IssuedCertificate, Trust};

    fn at(now: Time) -> Clocks {
        Clocks { cluster: now, wall: now }
    }

    fn empty_trust() -> Trust {
        let trust_domain = TrustDomain::parse("td").expect("valid name");
        let bundle = Bundle::from_authorities(trust_domain, 1, []);
        Trust::new(bundle.clone(), bundle)
    }

    fn identity(path: &str) -> Identity {
        let spiffe_id = TrustDomain::parse("td").expect("valid name").workload(path).expect("valid SPIFFE ID");
        Identity {
            spiffe_id,
            dns_names: Vec::new(),
            svid_ttl: Millis::from_hours(1),
            jwt_svid_ttl: crate::limits::JWT_SVID_TTL,
            expires: None,
        }
    }

    fn fail_issuance(slot: &mut SvidSlot, now: Time) {
        let trust = empty_trust();
        let revocations = RevocationSet::default();
        let identity = slot.start_issuance();
        let validator = SvidValidator::new(&trust, &revocations);
        slot.finish_issuance(&identity, Err(UpstreamError::Unavailable("away".to_owned())), validator, at(now));
    }

    #[test]
    fn issues_only_on_request() {
        let mut slot = SvidSlot::new(&identity("/ns/a/b"), false);
        assert!(!slot.is_due(Time(5)));
        slot.request(Time(5));
        assert!(slot.is_due(Time(5)));
        slot.start_issuance();
        slot.request(Time(5));
        assert!(!slot.is_due(Time(5)), "only one issuance should be in flight");
    }

    #[test]
    fn failures_back_off_and_unused_slot_is_removed() {
        let mut slot = SvidSlot::new(&identity("/ns/a/b"), false);
        let mut now = Time(0);
        for seconds in [1, 2, 4, 8, 15, 15] {
            slot.request(now);
            fail_issuance(&mut slot, now);
            slot.request(now);
            assert!(matches!(slot.status(at(Time(5))), SvidStatus::Failed(_)));
            assert!(!slot.is_due(now.after(Millis(seconds * 1_000 - 1))), "{seconds} s");
            now = now.after(Millis::from_secs(seconds));
            assert!(slot.is_due(now), "{seconds} s");
        }
        fail_issuance(&mut slot, now);
        assert!(slot.tick(at(now)), "the failure should be kept for new callers");
        assert!(!slot.tick(at(now.after(RETRY_MAX))), "an unused slot should be removed");
    }

    #[test]
    fn profile_certificate_is_checked_until_unused_and_overdue_once_revoked() {
        let half = Time::EPOCH.after(Millis::from_days(45));
        let end = Time::EPOCH.after(Millis::from_days(90));
        let issued = IssuedCertificate { chain: Vec::new(), expires: end };
        let svid = Svid::from_cached(identity("/ns/a/b"), issued, SecretBytes::from_vec(Vec::new()), half);
        let mut slot = SvidSlot { is_profile: true, ..SvidSlot::from_cached(svid) };
        let next_check = Time(5).after(CHECK_INTERVAL);
        slot.request(Time(5));
        assert!(slot.tick(at(Time(5))) && !slot.is_due(next_check.before(Millis(1))) && slot.is_due(next_check));
        assert!(slot.certificate_to_check(next_check).is_some() && slot.certificate_to_check(half).is_none());
        assert!(slot.tick(at(Time(5).after(SVID_TTL_MAX))) && !slot.tick(at(Time(6).after(SVID_TTL_MAX))));

        slot.request(Time(5));
        slot.replace_revoked(Time(5));
        assert!(slot.tick(at(Time(5))) && slot.is_due(Time(5)) && slot.certificate_to_check(Time(5)).is_none());
        fail_issuance(&mut slot, Time(5));
        assert!(matches!(slot.status(at(Time(5))), SvidStatus::Failed(_)) && slot.is_overdue(next_check));
    }

    #[test]
    fn clock_rollback_does_not_extend_backoff() {
        let mut slot = SvidSlot::new(&identity("/ns/a/b"), false);
        let hour = Time(3_600_000);
        slot.request(hour);
        fail_issuance(&mut slot, hour);
        slot.request(Time(0));
        assert!(slot.tick(at(Time(0))));
        assert!(slot.is_due(Time::EPOCH.after(RETRY_MAX)));
    }

    #[test]
    fn svid_that_expires_in_a_jump_is_replaced_or_overdue_after_a_step_back() {
        let issued = IssuedCertificate { chain: Vec::new(), expires: Time(200) };
        let svid = Svid::from_cached(identity("/ns/a/b"), issued, SecretBytes::from_vec(Vec::new()), Time(100));
        let mut slot = SvidSlot::from_cached(svid);
        let year = Time::EPOCH.after(Millis::from_days(365));
        slot.request(year);
        assert!(slot.tick(at(year)) && slot.tick(at(Time(0))));
        assert!(slot.is_due(Time(0)) && !slot.is_overdue(Time(0)));
        assert!(slot.is_overdue(Time::EPOCH.after(RETRY_MAX)));
    }

    /// Runs a slot whose workload keeps asking, with SVIDs of an hour. Each step has the minute of the cluster's time
    /// and of the host's clock. Returns the minute in which the served SVID was signed, and the number of issuances.
    fn serve(steps: &[(u64, u64)]) -> (Vec<Option<u64>>, usize) {
        let minute = |number: u64| Time(1_800_000_000_000 + number * 60_000);
        let signer = crypto::sign::P256Signer::generate();
        let mut slot = SvidSlot::new(&identity("/ns/a/b"), false);
        let mut issuances = 0;
        let mut step = |&(cluster, wall): &(u64, u64)| {
            let clocks = Clocks { cluster: minute(cluster), wall: minute(wall) };
            for _ in 0..3 {
                slot.request(clocks.cluster);
                assert!(slot.tick(clocks));
                if slot.is_due(clocks.cluster) {
                    let expires = minute(cluster + 60);
                    let der = ca::self_signed(&signer, "a", minute(cluster - 1), expires).expect("signs");
                    let issued = IssuedCertificate { chain: vec![der], expires };
                    let key = SecretBytes::from_vec(Vec::new());
                    slot.accept(Svid::from_cached(identity("/ns/a/b"), issued, key, minute(cluster + 30)), clocks);
                    issuances += 1;
                }
            }
            match slot.status(clocks) {
                SvidStatus::Ready(svid) => Some(svid.expires().since(minute(60)).0 / 60_000),
                SvidStatus::Failed(error) if *error == UpstreamError::ClocksDisagree => None,
                other => panic!("{other:?}"),
            }
        };
        let served = steps.iter().map(&mut step).collect();
        (served, issuances)
    }

    #[test]
    fn wrong_clocks_neither_serve_an_expired_svid_nor_displace_a_good_one() {
        let check = |name: &str, steps: &[(u64, u64)], served: &[Option<u64>], issuances: usize| {
            assert_eq!(serve(steps), (served.to_vec(), issuances), "{name}");
        };
        check("cluster far ahead", &[(500, 500), (900, 501), (502, 502)], &[Some(500), None, Some(502)], 3);
        check("cluster a little ahead", &[(500, 500), (540, 501), (502, 502)], &[Some(500), Some(500), Some(502)], 3);
        check("cluster behind", &[(500, 500), (100, 501), (502, 502)], &[Some(500), Some(500), Some(502)], 3);
        check("host ahead", &[(500, 500), (501, 900), (502, 502)], &[Some(500), None, Some(500)], 1);
        check("nothing valid", &[(900, 500), (901, 501), (502, 502)], &[Some(900), Some(900), Some(502)], 2);
        check("all ahead", &[(500, 500), (900, 900), (502, 502)], &[Some(500), Some(900), Some(502)], 3);
        check("host always behind", &[(500, 490), (530, 520), (540, 530)], &[Some(500), Some(500), Some(530)], 2);
        check("host always ahead", &[(500, 540), (510, 550), (520, 560)], &[Some(500), Some(510), Some(520)], 3);
    }

    #[test]
    fn result_for_outdated_identity_is_discarded() {
        let mut slot = SvidSlot::new(&identity("/ns/a/b"), false);
        slot.request(Time(0));
        let old = slot.start_issuance();
        slot.apply_snapshot(&identity("/ns/a/c"), None, at(Time(1)));
        let trust = empty_trust();
        let revocations = RevocationSet::default();
        let validator = SvidValidator::new(&trust, &revocations);
        slot.finish_issuance(&old, Err(UpstreamError::Refused("no such entry".to_owned())), validator, at(Time(2)));
        assert!(matches!(slot.status(at(Time(5))), SvidStatus::Pending));
        assert!(slot.is_due(Time(2)));
        assert_eq!(slot.start_issuance(), identity("/ns/a/c"));
    }

    #[test]
    fn new_snapshot_resets_backoff() {
        let mut slot = SvidSlot::new(&identity("/ns/a/b"), false);
        slot.request(Time(0));
        fail_issuance(&mut slot, Time(0));
        slot.request(Time(1));
        slot.apply_snapshot(&identity("/ns/a/b"), None, at(Time(1)));
        assert!(slot.is_due(Time(1)));
    }

    #[test]
    fn failed_renewal_is_overdue_before_expiry() {
        let identity = identity("/ns/a/b");
        let issued = IssuedCertificate { chain: Vec::new(), expires: Time(200) };
        let svid = Svid::from_cached(identity.clone(), issued, SecretBytes::from_vec(Vec::new()), Time(100));
        let mut slot = SvidSlot::from_cached(svid);
        assert!(!slot.is_due(Time(100)), "an unused SVID should not be renewed");
        slot.request(Time(100));
        assert!(
            slot.is_due(Time(100)) && !slot.is_overdue(Time(199)),
            "renewal should not be overdue before a failure"
        );
        fail_issuance(&mut slot, Time(100));
        assert_eq!(slot.next_deadline(Time(100)), Some(Time(150)));
        assert!(!slot.is_overdue(Time(149)) && slot.is_overdue(Time(150)));
        slot.apply_snapshot(&identity, None, at(Time(160)));
        assert!(slot.tick(at(Time(200))) && slot.is_overdue(Time(200)), "renewal should stay overdue after expiry");
    }
}
