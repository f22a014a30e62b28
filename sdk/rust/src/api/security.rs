//! Clients for threat detection, findings and automated response.

use super::service;

service! {
    /// Client for detection rules, indicator lists, canary keys and windows.
    Detection in security, from detection;
    /// Creates or replaces a Sigma rule.
    mutate set_rule(SetRuleRequest) -> Rule;
    /// Deletes a user-written rule.
    mutate delete_rule(DeleteRuleRequest) -> DeleteRuleResponse;
    /// Lists the shipped and user-written rules, ordered by name.
    read list_rules(ListRulesRequest) -> ListRulesResponse;
    /// Creates or replaces a list of known-bad addresses and certificates.
    mutate set_indicator_list(SetIndicatorListRequest) -> IndicatorList;
    /// Deletes an indicator list.
    mutate delete_indicator_list(DeleteIndicatorListRequest) -> DeleteIndicatorListResponse;
    /// Lists the indicator lists, ordered by name.
    read list_indicator_lists(ListIndicatorListsRequest) -> ListIndicatorListsResponse;
    /// Marks an existing key as a canary.
    mutate create_canary(CreateCanaryRequest) -> Canary;
    /// Stops treating a key as a canary.
    mutate delete_canary(DeleteCanaryRequest) -> DeleteCanaryResponse;
    /// Lists the canary keys, ordered by name.
    read list_canaries(ListCanariesRequest) -> ListCanariesResponse;
    /// Creates a maintenance window, in which matching alerts are dropped, or a drill, in which they are labeled.
    mutate create_window(CreateWindowRequest) -> Window;
    /// Deletes a maintenance window or a drill.
    mutate delete_window(DeleteWindowRequest) -> DeleteWindowResponse;
    /// Lists the maintenance windows and drills, ordered by name.
    read list_windows(ListWindowsRequest) -> ListWindowsResponse;
}

service! {
    /// Client for findings.
    Findings in security, from findings;
    /// Lists findings, newest first, without their evidence.
    read list(ListFindingsRequest) -> ListFindingsResponse;
    /// Describes one finding, with its evidence.
    read get(GetFindingRequest) -> Finding;
    /// Closes a finding, or corrects its verdict.
    mutate resolve(ResolveFindingRequest) -> Finding;
}

service! {
    /// Client for automated responses.
    Responses in security, from responses;
    /// Lists responses, newest first.
    read list(ListResponsesRequest) -> ListResponsesResponse;
    /// Ends an active response.
    mutate undo(UndoResponseRequest) -> Response;
}

service! {
    /// Client for the security metrics, the service graph and the settings of detection and response.
    Security in security, from security;
    /// Returns the seven security metrics and the health of the detector.
    read status(GetSecurityStatusRequest) -> SecurityStatus;
    /// Returns which identities called which services and used which keys in the last 24 hours.
    read service_graph(GetServiceGraphRequest) -> ServiceGraph;
    /// Returns the settings.
    read settings(GetSecuritySettingsRequest) -> SecuritySettings;
    /// Changes the settings that are set in the request.
    mutate update_settings(UpdateSecuritySettingsRequest) -> SecuritySettings;
}
