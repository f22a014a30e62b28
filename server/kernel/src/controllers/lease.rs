//! Renews this node's lease. The leader also clears expired leases from the state.

use std::sync::Arc;
use std::time::Duration;

use proto::member::v1::RenewLeaseRequest;
use state::{ClusterCommand, Command, NodeCommand};
use types::{Reason, Refusal};

use super::leader_tick::{TICK_INTERVAL, next_leader_tick};
use crate::common::clock::ClockReading;
use crate::limits;
use crate::node::fence::{GrantId, LeaseGrant};
use crate::node::unsealed::{CaughtUp, UnsealedNode};

/// A lease is renewed after its length divided by this number, or after `LEASE_RENEWAL_INTERVAL_MAX` if that is sooner.
const LEASE_RENEWAL_DIVISOR: u32 = 3;
const LEASE_RENEWAL_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// The step of the node loop that renews the lease.
#[derive(Default)]
pub struct LeaseRenewal {
    last_lease_request: Option<ClockReading>,
    lease_length: Option<Duration>,
}

impl LeaseRenewal {
    /// Renews the lease when renewal is due. The leader grants its own lease.
    pub async fn reconcile(&mut self, unsealed: &UnsealedNode) {
        let now = ClockReading::now();
        // No response may be sent without an audit record, so let a node with a working disk serve instead.
        if unsealed.audit.is_out_of_space() || unsealed.hung_disks.check().is_err() {
            unsealed.lease.clear();
            return;
        }
        // The disks of all nodes may have been rolled back, which only the backup destination shows.
        if !unsealed.protection.may_serve() {
            return;
        }
        let renew_after = self
            .lease_length
            .map_or(Duration::ZERO, |lease| (lease / LEASE_RENEWAL_DIVISOR).min(LEASE_RENEWAL_INTERVAL_MAX));
        let recent = self
            .last_lease_request
            .is_some_and(|requested_at| now.boot.saturating_sub(requested_at.boot) < renew_after);
        if recent && unsealed.lease.is_held(now) {
            return;
        }
        match acquire_lease(unsealed, now).await {
            Ok((grant, caught_up)) => {
                unsealed.lease.renew(now, grant, caught_up);
                self.last_lease_request = Some(now);
                self.lease_length = Some(grant.length);
            }
            Err(refusal) => tracing::debug!(%refusal, "failed to renew the lease"),
        }
    }
}

/// While this node is the leader, records when earlier leases have expired.
pub(crate) async fn settle(unsealed: Arc<UnsealedNode>) {
    while next_leader_tick(&unsealed, TICK_INTERVAL).await {
        settle_lease(&unsealed).await;
        settle_departures(&unsealed).await;
    }
}

/// Clears the previous, longer node lease duration from the state once all leases of that duration have expired. Later
/// leaders then need not assume that a node holds one.
async fn settle_lease(unsealed: &UnsealedNode) {
    let Some(revision) = unsealed.lease_to_settle().await else { return };
    let command = Command::Cluster(ClusterCommand::SettleLease { revision });
    match unsealed.propose_as_leader(command).await {
        Ok(_) => tracing::info!("all leases of the previous, longer length have expired"),
        Err(refusal) => tracing::debug!(%refusal, "failed to clear the previous lease length"),
    }
}

/// Clears removed nodes from the state once their leases have expired, so that later leaders need not wait for
/// them.
async fn settle_departures(unsealed: &UnsealedNode) {
    for node in unsealed.departures_to_settle().await {
        let command = Command::Node(NodeCommand::SettleDeparture { node });
        match unsealed.propose_as_leader(command).await {
            Ok(_) => tracing::info!(%node, "the lease of a removed node has expired"),
            Err(refusal) => {
                tracing::debug!(%node, %refusal, "failed to record that a removed node's lease has expired")
            }
        }
    }
}

async fn acquire_lease(unsealed: &UnsealedNode, now: ClockReading) -> Result<(LeaseGrant, CaughtUp), Refusal> {
    if unsealed.is_leader() {
        let caught_up = unsealed.confirm_leader_caught_up().await?;
        let length = unsealed.state().settings().lease.to_std();
        return Ok((LeaseGrant { length, id: GrantId::default() }, caught_up));
    }
    let grant = request_lease(unsealed, now).await?;
    Ok((grant, unsealed.catch_up().await?))
}

async fn request_lease(unsealed: &UnsealedNode, now: ClockReading) -> Result<LeaseGrant, Refusal> {
    let mut leader = unsealed.leader_client()?;
    // Read the grant ID first, so that the remaining time belongs to that grant or a later one.
    let grant_id = unsealed.lease.grant_id();
    let remaining_ms = unsealed.lease.remaining(now).as_millis();
    let message = RenewLeaseRequest {
        applied_index: unsealed.raft.state().applied,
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
