//! What the agent and the cluster exchange about traffic between services, and its protobuf form.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use access::mesh::MeshChange;
use access::traffic::Tally;
use policy::HttpRequest;
use proto::access::v1 as wire;
use serde::{Deserialize, Serialize};
use types::{Millis, NamespaceName, Scope, SpiffeId, Time, TrustDomain, UserId};

use crate::common::clock;
use crate::limits::{MESH_HEARTBEAT_TIMEOUT, MESH_UPDATE_BYTES_MAX};
use crate::upstream::UpstreamError;
use crate::upstream::wire::{invalid_response, to_millis};

/// The agent asks for at least this many heartbeats per `mesh.max_outage`, so that it has time to change nodes, and an
/// outage is not cut short by more than this fraction.
const HEARTBEATS_PER_OUTAGE: u64 = 30;
/// The longest time between heartbeats that the agent accepts.
const HEARTBEAT_INTERVAL_MAX: Millis = Millis::from_secs(10);

/// Returns the request with which an agent opens its `WatchMesh` stream.
#[must_use]
pub fn mesh_request(max_outage: Millis) -> wire::WatchMeshRequest {
    let interval = Millis(max_outage.0 / HEARTBEATS_PER_OUTAGE).min(HEARTBEAT_INTERVAL_MAX);
    wire::WatchMeshRequest { max_heartbeat_interval: interval.to_std().try_into().ok() }
}

/// Returns how long an agent waits for the message after `last`: twice the announced interval plus 3 s, and at least
/// [`MESH_HEARTBEAT_TIMEOUT`]. An interval above the requested one is ignored.
#[must_use]
pub fn heartbeat_timeout(request: &wire::WatchMeshRequest, last: &wire::WatchMeshResponse) -> Duration {
    let length = |time: Option<prost_types::Duration>| time.and_then(|time| Duration::try_from(time).ok());
    let interval = length(last.heartbeat_interval).min(length(request.max_heartbeat_interval)).unwrap_or_default();
    (2 * interval + Duration::from_secs(3)).max(MESH_HEARTBEAT_TIMEOUT.to_std())
}

/// A complete update from a node that holds its lease. Without changes it is a heartbeat.
#[derive(Clone, Debug)]
pub struct MeshUpdate {
    /// The position in the cluster's log that the update is current for.
    pub sequence: u64,
    /// The time between the start of the stream and this update, on the node's clock.
    pub stream_age: Millis,
    /// The cluster's trust domain.
    pub trust_domain: TrustDomain,
    /// What differs from the previous update.
    pub changes: Vec<MeshChange>,
    /// Whether the agent must acknowledge this update once it enforces it.
    pub acknowledge: bool,
}

/// The result of a decision about traffic.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum TrafficOutcome {
    /// The traffic was allowed.
    Allow,
    /// The traffic was denied.
    Deny,
    /// The traffic was allowed only because the destination is in monitor mode.
    WouldDeny,
}

/// One decision about traffic.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct TrafficRecord {
    /// The service that received the traffic.
    pub destination: SpiffeId,
    /// The namespace of the service.
    pub namespace: NamespaceName,
    /// The peer's SPIFFE ID, if it presented an SVID.
    pub peer: Option<SpiffeId>,
    /// The peer's address.
    pub peer_address: Option<IpAddr>,
    /// SHA-256 of the peer's certificate.
    pub certificate_sha256: Option<[u8; 32]>,
    /// The end user, from a verified JWT.
    pub user: Option<UserId>,
    /// The HTTP request, or `None` for a TCP connection.
    pub http: Option<HttpRequest>,
    /// The port on which the service received the traffic.
    pub port: Option<u16>,
    /// The result.
    pub outcome: TrafficOutcome,
    /// The ID of the deciding statement, or a code without slashes, such as `no_permit`.
    pub reason: String,
}

/// One report to the cluster.
#[derive(Clone, Debug, Default)]
pub struct TrafficReport {
    /// Decisions, each with the number of times that it was made.
    pub records: Vec<(TrafficRecord, Tally)>,
    /// The revision of each set of policies that the agent enforces. Empty if the report is not about them.
    pub revisions: BTreeMap<Scope, u64>,
    /// The number of decisions for which the agent had no room.
    pub dropped: u64,
    /// The sequence of the update that the report acknowledges, or zero.
    pub acknowledged: u64,
}

/// The cluster's response to a [`TrafficReport`].
#[derive(Clone, Debug, Default)]
pub struct TrafficReceipt {
    /// The positions of the records that must be sent again later.
    pub deferred: Vec<usize>,
}

/// Assembles updates from the messages of a `WatchMesh` stream.
#[derive(Default)]
pub(crate) struct MeshUpdateBuilder {
    changes: Vec<u8>,
}

impl MeshUpdateBuilder {
    /// Adds a message, and returns the update if the message completes one.
    ///
    /// # Errors
    /// Fails if any part of the update cannot be parsed. Skipping that part could skip a revocation.
    pub(crate) fn apply(&mut self, message: wire::WatchMeshResponse) -> Result<Option<MeshUpdate>, UpstreamError> {
        if self.changes.len() + message.changes.len() > MESH_UPDATE_BYTES_MAX {
            return Err(invalid_response("the mesh update is too large"));
        }
        self.changes.extend(message.changes);
        if message.has_more {
            return Ok(None);
        }
        let json = std::mem::take(&mut self.changes);
        let changes = if json.is_empty() { Ok(Vec::new()) } else { serde_json::from_slice(&json) };
        let changes = changes
            .map_err(|error| invalid_response(&format!("cannot parse the mesh update: {error}; upgrade this agent")))?;
        let stream_age = message.stream_age.and_then(|age| to_millis(age.seconds, age.nanos));
        match (stream_age, TrustDomain::parse(&message.trust_domain)) {
            (Some(stream_age), Ok(trust_domain)) => {
                let sequence = message.sequence;
                let acknowledge = message.acknowledge;
                Ok(Some(MeshUpdate { sequence, stream_age, trust_domain, changes, acknowledge }))
            }
            _ => Err(invalid_response("the mesh update has no valid age or trust domain")),
        }
    }
}

impl TrafficReport {
    pub(super) fn to_wire(&self) -> wire::ReportTrafficRequest {
        let now = clock::steady();
        wire::ReportTrafficRequest {
            records: self.records.iter().map(|(record, tally)| record.to_wire(*tally, now)).collect(),
            revisions: self.revisions.iter().map(|(scope, revision)| (scope.to_string(), *revision)).collect(),
            dropped_count: self.dropped,
            acknowledged_sequence: self.acknowledged,
        }
    }
}

impl TrafficRecord {
    fn to_wire(&self, Tally { count, period }: Tally, now: Time) -> wire::TrafficRecord {
        let HttpRequest { method, path } = self.http.clone().unwrap_or_default();
        let outcome = match self.outcome {
            TrafficOutcome::Allow => wire::TrafficOutcome::Allow,
            TrafficOutcome::Deny => wire::TrafficOutcome::Deny,
            TrafficOutcome::WouldDeny => wire::TrafficOutcome::WouldDeny,
        };
        wire::TrafficRecord {
            destination: self.destination.to_string(),
            peer: self.peer.as_ref().map(ToString::to_string).unwrap_or_default(),
            peer_address: self.peer_address.map(|address| address.to_string()).unwrap_or_default(),
            certificate_sha256: self.certificate_sha256.map(Vec::from).unwrap_or_default(),
            user: self.user.as_ref().map(ToString::to_string).unwrap_or_default(),
            http: self.http.is_some(),
            method,
            path,
            port: self.port.map_or(0, u32::from),
            outcome: outcome.into(),
            reason: self.reason.clone(),
            count,
            period: period.map(|period| wire::TrafficPeriod {
                start_age_ms: now.since(period.start).0,
                end_age_ms: now.since(period.end).0,
                peak: period.peak,
                plateau: period.plateau,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(changes: &str, has_more: bool) -> wire::WatchMeshResponse {
        let stream_age = Some(prost_types::Duration::default());
        let trust_domain = "td".to_owned();
        wire::WatchMeshResponse {
            sequence: 1,
            stream_age,
            trust_domain,
            changes: changes.into(),
            has_more,
            ..Default::default()
        }
    }

    #[test]
    fn timeout_follows_the_announced_interval_within_the_outage_limit() {
        for (max_outage, announced, expected) in
            [(3_600, None, 5), (3_600, Some(1), 5), (3_600, Some(10), 23), (3_600, Some(99), 23), (60, Some(10), 7)]
        {
            let heartbeat_interval = announced.map(|seconds| prost_types::Duration { seconds, nanos: 0 });
            let last = wire::WatchMeshResponse { heartbeat_interval, ..Default::default() };
            assert_eq!(heartbeat_timeout(&mesh_request(Millis::from_secs(max_outage)), &last).as_secs(), expected);
        }
    }

    #[test]
    fn update_is_applied_whole_or_not_at_all() {
        let mut builder = MeshUpdateBuilder::default();
        let mut apply = |changes: &str, has_more| {
            builder.apply(message(changes, has_more)).map(|update| update.map(|update| update.changes.len())).ok()
        };
        assert_eq!(apply(r#"[{"closed":["p"#, true), Some(None));
        assert_eq!(apply(r#"ay",true]}]"#, false), Some(Some(1)));
        assert_eq!(apply("", false), Some(Some(0)));
        assert_eq!(apply(r#"[{"closed":["pay",true]},{"from_a_later_version":1}]"#, false), None);
    }
}
