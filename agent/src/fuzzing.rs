//! Entry points for `tests/fuzz/`, covering input from unprivileged processes, the kubelet and the cluster.

use proto::access::v1::WatchMeshResponse;
use proto::ca::v1::{IssueX509SvidResponse, WatchResponse};

use crate::upstream::mesh::MeshUpdateBuilder;
use crate::upstream::wire;

pub use crate::attest::cgroup::parse_pod_uid;
pub use crate::attest::docker::parse_container;
pub use crate::attest::kubelet::parse_pods;
pub use crate::endpoints::ext_authz::path::{normalize_extended_path, normalize_path, other_readings};
pub use daemon::h2_authority_fix::rewrite_connection;

/// Decodes a watch response and returns the number of valid entries.
#[must_use]
pub fn decode_snapshot(state: WatchResponse) -> Option<usize> {
    wire::SnapshotBuilder::default().apply(state).ok().flatten().map(|decoded| decoded.registrations().len())
}

/// Decodes a mesh update and returns its changes.
#[must_use]
pub fn decode_mesh_update(message: WatchMeshResponse) -> Option<Vec<access::mesh::MeshChange>> {
    MeshUpdateBuilder::default().apply(message).ok().flatten().map(|update| update.changes)
}

/// Decodes an X.509-SVID response and returns its expiry time.
#[must_use]
pub fn decode_svid_expiry(response: IssueX509SvidResponse) -> Option<u64> {
    wire::parse_x509_response(response).ok().map(|certificate| certificate.expires.0)
}

/// Returns whether the content of `/proc/{pid}/status` can be parsed.
#[must_use]
pub fn parse_credentials(status: &str) -> bool {
    crate::attest::Credentials::parse(status).is_some()
}

/// Parses the content of `/proc/{pid}/cgroup` into a systemd unit or container selector.
#[must_use]
pub fn parse_cgroup(cgroup: &str) -> Option<ca::Selector> {
    crate::attest::cgroup::parse_selector(cgroup)
}
