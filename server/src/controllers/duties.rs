//! The node controller: periodic work that each unsealed node does for itself.
//!
//! The controller renews the lease, reports to the cluster and publishes the node's next authority. It reconciles
//! against the current state on every tick and after every membership change. Work that only the leader does is in
//! `leading`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ca::{Authority, AuthorityState, Serial};
use crypto::sign::P256Signer;
use proto::member::v1::RenewLeaseRequest;
use raft::Members;
use state::command::NodeReport;
use state::{Command, State};
use tokio::sync::watch;
use types::{Reason, Refusal, Time, limits};

use crate::common::clock;
use crate::lifecycle::decommission;
use crate::node::Node;
use crate::node::fence::{GrantId, LeaseGrant};
use crate::node::lease::ClockReading;
use crate::node::unsealed::{CaughtUp, UnsealedNode};
use crate::services::jwt_key_hash;

/// Interval between reconciliations when the membership does not change.
const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// A lease is renewed after its length divided by this number, or after `LEASE_RENEWAL_INTERVAL_MAX` if that is sooner.
const LEASE_RENEWAL_DIVISOR: u32 = 3;
const LEASE_RENEWAL_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// How often authentication failures are written to the audit log and the clock skew error is repeated.
const SUMMARY_INTERVAL: Duration = Duration::from_secs(60);
/// How long a node goes without a lease before it checks whether it was removed, and the interval between such checks.
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How often the warning about expiring admin credentials is repeated.
const EXPIRY_WARNING_INTERVAL: Duration = Duration::from_secs(3_600);

/// The background task that maintains one unsealed node.
pub(crate) struct NodeController {
    pub(crate) node: Arc<Node>,
    pub(crate) unsealed: Arc<UnsealedNode>,
    pub(crate) members: watch::Receiver<Members>,
}

/// Controller state that is kept between ticks.
#[derive(Default)]
struct ControllerState {
    last_report: Option<ClockReading>,
    /// When clock skew was last logged.
    last_skew_warning: Option<ClockReading>,
    last_authn_failure_flush: Option<ClockReading>,
    /// When expiring admin credentials were last logged.
    last_expiry_warning: Option<ClockReading>,
    last_lease_request: Option<ClockReading>,
    lease_length: Option<Duration>,
    /// When the node last checked whether it was removed, or last held a valid lease.
    last_removal_check: Option<ClockReading>,
}

/// Builds this node's report: its clock, audit log head, API address and supported features.
pub(crate) fn build_node_report(node: &Node, unsealed: &UnsealedNode) -> NodeReport {
    // Read the clock first, so that the head covers every request served up to that time.
    let (clock, head) = (clock::now(), unsealed.audit_head());
    NodeReport {
        node: unsealed.node,
        clock,
        audit_size: head.size,
        audit_root: head.root.0,
        api_address: node.api_address.clone(),
        max_version: node.config.state_version,
        serves_bundle: node.config.web.listen.is_some(),
    }
}

impl NodeController {
    /// Runs until the node is sealed or stopped, and stops the node if Raft fails.
    ///
    /// The failure is watched separately, because a reconciliation may be waiting for an entry that a failed Raft will
    /// never apply, and no membership change would wake the loop.
    pub(crate) async fn run(mut self) {
        let unsealed = Arc::clone(&self.unsealed);
        tokio::select! {
            () = unsealed.stop.cancelled() => {}
            () = self.reconcile_loop() => {}
            reason = wait_for_raft_failure(&unsealed) => {
                tracing::error!(reason, "this node's Raft log has failed; stopping because it can no longer acknowledge writes");
                self.node.stop.cancel();
            }
        }
    }

    /// Reconciles on every tick and after every membership change.
    async fn reconcile_loop(&mut self) {
        let mut progress = ControllerState::default();
        let mut tick = tokio::time::interval(TICK_INTERVAL);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = tick.tick() => {}
                changed = self.members.changed() => if changed.is_err() { std::future::pending().await },
            }
            self.reconcile(&mut progress).await;
        }
    }

    async fn reconcile(&mut self, progress: &mut ControllerState) {
        if self.handle_removal(progress).await {
            return;
        }
        if !self.node.retired.load(Ordering::Relaxed) {
            self.renew_lease_if_due(progress).await;
        }
        let state = self.unsealed.state();
        if !state.is_initialized() {
            return;
        }
        self.report(progress).await;
        self.check_clock_skew(&state, progress);
        warn_of_expiring_admins(&state, progress);
        self.flush_authn_failures(progress).await;
        self.publish_authority_if_due(&state).await;
    }

    /// Handles the removal of this node. Returns whether it has been removed.
    ///
    /// A node stops serving once it applies its own removal, and shuts down when Raft no longer needs its vote. A node
    /// that missed its removal finds out by asking the other nodes after it has been without a lease for a while.
    async fn handle_removal(&self, progress: &mut ControllerState) -> bool {
        let now = ClockReading::now();
        let removed = self.node.check_not_removed(&self.unsealed).is_err();
        if removed {
            self.unsealed.lease.relinquish();
        }
        if !removed && self.unsealed.lease.check(now).is_ok() {
            progress.last_removal_check = Some(now);
            return false;
        }
        let is_voter = self.members.borrow().is_voter(self.unsealed.node);
        let interval = if removed { REMOVAL_CHECK_INTERVAL / 5 } else { REMOVAL_CHECK_INTERVAL };
        let last_check = *progress.last_removal_check.get_or_insert(now);
        let should_check = now.boot.saturating_sub(last_check.boot) >= interval;
        if should_check {
            progress.last_removal_check = Some(now);
        }
        if (removed && !is_voter)
            || (should_check && decommission::is_removed_per_peers(&self.node, &self.unsealed).await)
        {
            decommission::spawn_decommission(&self.node, self.unsealed.node);
            return true;
        }
        removed
    }

    /// Renews the lease when renewal is due. The leader grants its own lease.
    async fn renew_lease_if_due(&self, progress: &mut ControllerState) {
        let now = ClockReading::now();
        // No response may be sent without an audit record, so let a node with free disk space serve instead.
        if self.unsealed.audit.is_out_of_space() {
            self.unsealed.lease.clear();
            return;
        }
        let renew_after = progress
            .lease_length
            .map_or(Duration::ZERO, |lease| (lease / LEASE_RENEWAL_DIVISOR).min(LEASE_RENEWAL_INTERVAL_MAX));
        let recent = progress
            .last_lease_request
            .is_some_and(|requested_at| now.boot.saturating_sub(requested_at.boot) < renew_after);
        if recent && self.unsealed.lease.check(now).is_ok() {
            return;
        }
        match self.acquire_lease(now).await {
            Ok((grant, caught_up)) => {
                self.unsealed.lease.renew(now, grant, caught_up);
                progress.last_lease_request = Some(now);
                progress.lease_length = Some(grant.length);
            }
            Err(refusal) => tracing::debug!(%refusal, "failed to renew the lease"),
        }
    }

    async fn acquire_lease(&self, now: ClockReading) -> Result<(LeaseGrant, CaughtUp), Refusal> {
        if self.unsealed.is_leader() {
            let caught_up = self.unsealed.confirm_leader_caught_up().await?;
            let length = self.unsealed.state().settings().lease.to_std();
            return Ok((LeaseGrant { length, id: GrantId::default() }, caught_up));
        }
        let grant = self.request_lease(now).await?;
        Ok((grant, self.unsealed.catch_up().await?))
    }

    async fn request_lease(&self, now: ClockReading) -> Result<LeaseGrant, Refusal> {
        let mut leader = self.unsealed.leader_client()?;
        // Read the grant ID first, so that the remaining time belongs to that grant or a later one.
        let grant_id = self.unsealed.lease.grant_id();
        let remaining_ms = self.unsealed.lease.remaining(now).as_millis();
        let message = RenewLeaseRequest {
            applied_index: self.unsealed.raft.state().applied,
            // Round up, so that the leader never underestimates the remaining time.
            remaining_ms: u64::try_from(remaining_ms).unwrap_or(u64::MAX).saturating_add(1),
            lease_term: grant_id.term,
            lease_grant: grant_id.number,
            relinquish: false,
        };
        let mut request = tonic::Request::new(message);
        request.set_timeout(Duration::from_secs(2));
        let grant = leader.renew_lease(request).await;
        let grant = grant.map_err(|status| Refusal::new(Reason::NoQuorum, status.message()))?.into_inner();
        // Cap the lease at the configurable maximum, regardless of what the leader granted.
        let length = Duration::from_millis(grant.lease_ms).min(limits::NODE_LEASE_MAX.to_std());
        Ok(LeaseGrant { length, id: GrantId { term: grant.term, number: grant.grant } })
    }

    /// Reports this node's clock and anchors its audit head, once a second.
    async fn report(&self, progress: &mut ControllerState) {
        let now = ClockReading::now();
        let interval = limits::NODE_REPORT_INTERVAL.to_std();
        if progress.last_report.is_some_and(|last| now.boot.saturating_sub(last.boot) < interval) {
            return;
        }
        crate::lifecycle::addresses::record_own_addresses(&self.node, &self.unsealed).await;
        let report = build_node_report(&self.node, &self.unsealed);
        match self.unsealed.propose_own(Command::ReportNode(report)).await {
            Ok(_) => progress.last_report = Some(now),
            Err(refusal) => tracing::debug!(%refusal, "failed to anchor the audit head"),
        }
    }

    /// Updates the clock skew estimate, and logs an error once a minute while the skew is too large.
    fn check_clock_skew(&self, state: &State, progress: &mut ControllerState) {
        let skew = self.unsealed.clock_monitor.update(state, self.unsealed.node, clock::now());
        self.node.metrics.set_clock_skew(self.unsealed.clock_monitor.skew_ms());
        let now = ClockReading::now();
        let is_recent = |logged_at: ClockReading| now.boot.saturating_sub(logged_at.boot) < SUMMARY_INTERVAL;
        if let Some(skew) = skew.filter(|_| !progress.last_skew_warning.is_some_and(is_recent)) {
            progress.last_skew_warning = Some(now);
            tracing::error!(
                off_ms = skew,
                "this node's clock differs from most other nodes: correct it, or the node will soon stop signing"
            );
        }
    }

    /// Writes the accumulated authentication failures to the audit log, once a minute.
    async fn flush_authn_failures(&self, progress: &mut ControllerState) {
        let now = ClockReading::now();
        let since = progress.last_authn_failure_flush.get_or_insert(now);
        if now.boot.saturating_sub(since.boot) < SUMMARY_INTERVAL {
            return;
        }
        progress.last_authn_failure_flush = Some(now);
        for event in self.node.authn_failures.take(clock::now()) {
            if let Err(refusal) = self.unsealed.record_audit(event).await {
                tracing::warn!(%refusal, "failed to write authentication failures to the audit log");
            }
        }
    }

    /// Generates and publishes this node's next authority when the state calls for one.
    async fn publish_authority_if_due(&self, state: &State) {
        let id = self.unsealed.node;
        if !self.unsealed.raft.status().members.is_voter(id)
            || !state.nodes_needing_authority(state.time()).contains(&id)
        {
            return;
        }
        // Without a quorum the proposal would fail, and each attempt uses up space in the CA key store.
        if self.unsealed.lease.check(ClockReading::now()).is_err() {
            return;
        }
        match self.publish_authority(state).await {
            // `PreconditionFailed` means that our state was stale and the next authority is already published.
            Ok(()) => {}
            Err(refusal) if refusal.reason == Reason::PreconditionFailed => {}
            Err(refusal) => tracing::warn!(%refusal, "failed to publish the next authority"),
        }
    }

    async fn publish_authority(&self, state: &State) -> Result<(), Refusal> {
        let internal = |error: &dyn std::fmt::Display| Refusal::new(Reason::Internal, error.to_string());
        let trust_domain = state.trust_domain().ok_or_else(|| internal(&"the cluster is not initialized"))?;
        let (signer, jwt_signer) = (P256Signer::generate(), P256Signer::generate());
        let jwt_key = jwt_signer.public_point();
        let serial = Serial::from_random(crypto::entropy::array());
        // Truncate to whole seconds, as X.509 does, because `apply` compares the proposed times with the certificate.
        let generated_at = Time(self.unsealed.clock_monitor.corrected_now().as_unix_seconds().saturating_mul(1_000));
        let certificate = ca::generate_authority(self.unsealed.node, trust_domain, &signer, serial, generated_at)
            .map_err(|fault| internal(&fault))?;
        // Keep only the keys of authorities that can still sign.
        let may_sign =
            |authority: &&Authority| matches!(authority.state, AuthorityState::Published | AuthorityState::Active);
        let uses_key =
            |authority: &Authority, key: &types::SpkiHash| authority.key == *key || jwt_key_hash(authority) == *key;
        let is_needed =
            |key: &types::SpkiHash| state.authorities().filter(may_sign).any(|authority| uses_key(authority, key));
        let keys = [signer, jwt_signer];
        self.unsealed.ca_keys.add(&self.node.data_dir, keys, is_needed).map_err(|error| internal(&error))?;
        let command = Command::PublishAuthority {
            node: self.unsealed.node,
            certificate: certificate.into_der(),
            jwt_key,
            generated: generated_at,
            not_after: generated_at.after(limits::AUTHORITY_LIFETIME),
        };
        self.unsealed.propose_own(command).await.map(drop)
    }
}

/// Logs a warning every hour for each admin whose credential expires soon.
fn warn_of_expiring_admins(state: &State, progress: &mut ControllerState) {
    let now = ClockReading::now();
    if progress.last_expiry_warning.is_some_and(|warned| now.boot.saturating_sub(warned.boot) < EXPIRY_WARNING_INTERVAL)
    {
        return;
    }
    for (name, expires) in state.expiring_admins(state.time()) {
        progress.last_expiry_warning = Some(now);
        tracing::warn!("the credential of admin `{name}` expires at {expires}: run `chancery operator renew {name}`");
    }
}

/// Waits until Raft stops because of a failure, and returns the reason.
async fn wait_for_raft_failure(unsealed: &UnsealedNode) -> String {
    let mut status = unsealed.raft.watch_status();
    let failed = status.wait_for(|status| status.failure.is_some()).await.map(|status| status.failure.clone());
    match failed {
        Ok(reason) => reason.unwrap_or_default(),
        // The status channel closed because the node is shutting down. The stop token ends the caller's loop.
        Err(_) => std::future::pending().await,
    }
}
