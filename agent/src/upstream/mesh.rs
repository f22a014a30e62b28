//! What the agent and the cluster exchange about traffic between services, and its protobuf form.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ca::mesh::MeshChange;
use policy::HttpRequest;
use proto::access::v1 as wire;
use serde::{Deserialize, Serialize};
use types::limits::MESH_UPDATE_BYTES_MAX;
use types::{Millis, NamespaceName, Scope, SpiffeId, TrustDomain, UserId};

use crate::upstream::UpstreamError;
use crate::upstream::wire::{invalid_response, to_millis};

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
    pub records: Vec<(TrafficRecord, u64)>,
    /// The revision of each set of policies that the agent enforces. Empty if the report is not about them.
    pub revisions: BTreeMap<Scope, u64>,
    /// The number of decisions for which the agent had no room.
    pub dropped: u64,
    /// The sequence of the update that the report acknowledges, or zero.
    pub acknowledged: u64,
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
                let (sequence, acknowledge) = (message.sequence, message.acknowledge);
                Ok(Some(MeshUpdate { sequence, stream_age, trust_domain, changes, acknowledge }))
            }
            _ => Err(invalid_response("the mesh update has no valid age or trust domain")),
        }
    }
}

impl TrafficReport {
    pub(super) fn to_wire(&self) -> wire::ReportTrafficRequest {
        wire::ReportTrafficRequest {
            records: self.records.iter().map(|(record, count)| record.to_wire(*count)).collect(),
            revisions: self.revisions.iter().map(|(scope, revision)| (scope.to_string(), *revision)).collect(),
            dropped_count: self.dropped,
            acknowledged_sequence: self.acknowledged,
        }
    }
}

impl TrafficRecord {
    fn to_wire(&self, count: u64) -> wire::TrafficRecord {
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
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(changes: &str, has_more: bool) -> wire::WatchMeshResponse {
        let (stream_age, trust_domain) = (Some(prost_types::Duration::default()), "td".to_owned());
        wire::WatchMeshResponse {
            sequence: 1,
            stream_age,
            trust_domain,
            changes: changes.into(),
            has_more,
            acknowledge: false,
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
