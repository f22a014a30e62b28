//! Client for posture, and for the authorization of traffic between services.

use proto::access::v1::mesh_service_client::MeshServiceClient;
use proto::access::v1::{
    GetPolicyStatusRequest, GetPolicyStatusResponse, ReportPostureRequest, ReportPostureResponse, ReportTrafficRequest,
    ReportTrafficResponse, WatchMeshRequest, WatchMeshResponse,
};

use super::service;

service! {
    /// Client for the calls with which agents enforce policy, and for the status of that enforcement.
    Mesh over MeshServiceClient, from mesh;
    /// Stores the posture of the calling agent's host.
    mutate report_posture(ReportPostureRequest) -> ReportPostureResponse = report_posture;
    /// Streams the data with which the calling agent authorizes traffic, its changes, and heartbeats.
    stream watch(WatchMeshRequest) -> WatchMeshResponse = watch_mesh;
    /// Writes the calling agent's decisions to the audit log.
    local report_traffic(ReportTrafficRequest) -> ReportTrafficResponse = report_traffic;
    /// Returns the policy revision that the responding node enforces, and one page of what it knows about agents.
    local policy_status(GetPolicyStatusRequest) -> GetPolicyStatusResponse = get_policy_status;
}
