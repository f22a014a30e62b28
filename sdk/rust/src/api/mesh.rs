//! Client for posture, and for the authorization of traffic between services.

use super::service;

service! {
    /// Client for the calls with which agents enforce policy, and for the status of that enforcement.
    Mesh in access, from mesh;
    /// Stores the posture of the calling agent's host.
    mutate report_posture(ReportPostureRequest) -> ReportPostureResponse;
    /// Streams the data with which the calling agent authorizes traffic, its changes, and heartbeats.
    stream watch(WatchMeshRequest) -> WatchMeshResponse;
    /// Writes the calling agent's decisions to the audit log.
    local report_traffic(ReportTrafficRequest) -> ReportTrafficResponse;
    /// Returns the policy revision that the responding node enforces, and one page of what it knows about agents.
    local policy_status(GetPolicyStatusRequest) -> GetPolicyStatusResponse;
}
