//! Clients for threat detection, findings and automated response.

use proto::security::v1::detection_service_client::DetectionServiceClient;
use proto::security::v1::finding_service_client::FindingServiceClient;
use proto::security::v1::response_service_client::ResponseServiceClient;
use proto::security::v1::security_service_client::SecurityServiceClient;
use proto::security::v1::{
    Canary, CreateCanaryRequest, CreateWindowRequest, DeleteCanaryRequest, DeleteCanaryResponse,
    DeleteIndicatorListRequest, DeleteIndicatorListResponse, DeleteRuleRequest, DeleteRuleResponse,
    DeleteWindowRequest, DeleteWindowResponse, Finding, GetFindingRequest, GetSecuritySettingsRequest,
    GetSecurityStatusRequest, GetServiceGraphRequest, IndicatorList, ListCanariesRequest, ListCanariesResponse,
    ListFindingsRequest, ListFindingsResponse, ListIndicatorListsRequest, ListIndicatorListsResponse,
    ListResponsesRequest, ListResponsesResponse, ListRulesRequest, ListRulesResponse, ListWindowsRequest,
    ListWindowsResponse, ResolveFindingRequest, Response, Rule, SecuritySettings, SecurityStatus, ServiceGraph,
    SetIndicatorListRequest, SetRuleRequest, UndoResponseRequest, UpdateSecuritySettingsRequest, Window,
};

use super::service;

service! {
    /// Client for detection rules, indicator lists, canary keys and windows.
    Detection over DetectionServiceClient, from detection;
    /// Creates or replaces a Sigma rule.
    mutate set_rule(SetRuleRequest) -> Rule = set_rule;
    /// Deletes a user-written rule.
    mutate delete_rule(DeleteRuleRequest) -> DeleteRuleResponse = delete_rule;
    /// Lists the shipped and user-written rules, ordered by name.
    read list_rules(ListRulesRequest) -> ListRulesResponse = list_rules;
    /// Creates or replaces a list of known-bad addresses and certificates.
    mutate set_indicator_list(SetIndicatorListRequest) -> IndicatorList = set_indicator_list;
    /// Deletes an indicator list.
    mutate delete_indicator_list(DeleteIndicatorListRequest) -> DeleteIndicatorListResponse = delete_indicator_list;
    /// Lists the indicator lists, ordered by name.
    read list_indicator_lists(ListIndicatorListsRequest) -> ListIndicatorListsResponse = list_indicator_lists;
    /// Marks an existing key as a canary.
    mutate create_canary(CreateCanaryRequest) -> Canary = create_canary;
    /// Stops treating a key as a canary.
    mutate delete_canary(DeleteCanaryRequest) -> DeleteCanaryResponse = delete_canary;
    /// Lists the canary keys, ordered by name.
    read list_canaries(ListCanariesRequest) -> ListCanariesResponse = list_canaries;
    /// Creates a maintenance window, in which matching alerts are dropped, or a drill, in which they are labeled.
    mutate create_window(CreateWindowRequest) -> Window = create_window;
    /// Deletes a maintenance window or a drill.
    mutate delete_window(DeleteWindowRequest) -> DeleteWindowResponse = delete_window;
    /// Lists the maintenance windows and drills, ordered by name.
    read list_windows(ListWindowsRequest) -> ListWindowsResponse = list_windows;
}

service! {
    /// Client for findings.
    Findings over FindingServiceClient, from findings;
    /// Lists findings, newest first, without their evidence.
    read list(ListFindingsRequest) -> ListFindingsResponse = list_findings;
    /// Describes one finding, with its evidence.
    read get(GetFindingRequest) -> Finding = get_finding;
    /// Closes a finding, or corrects its verdict.
    mutate resolve(ResolveFindingRequest) -> Finding = resolve_finding;
}

service! {
    /// Client for automated responses.
    Responses over ResponseServiceClient, from responses;
    /// Lists responses, newest first.
    read list(ListResponsesRequest) -> ListResponsesResponse = list_responses;
    /// Ends an active response.
    mutate undo(UndoResponseRequest) -> Response = undo_response;
}

service! {
    /// Client for the security metrics, the service graph and the settings of detection and response.
    Security over SecurityServiceClient, from security;
    /// Returns the seven security metrics and the health of the detector.
    read status(GetSecurityStatusRequest) -> SecurityStatus = get_security_status;
    /// Returns which identities called which services and used which keys in the last 24 hours.
    read service_graph(GetServiceGraphRequest) -> ServiceGraph = get_service_graph;
    /// Returns the settings.
    read settings(GetSecuritySettingsRequest) -> SecuritySettings = get_security_settings;
    /// Changes the settings that are set in the request.
    mutate update_settings(UpdateSecuritySettingsRequest) -> SecuritySettings = update_security_settings;
}
