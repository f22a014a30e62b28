// Read settings and status, but not the audit log, findings or other records of what callers did.
@id("viewer")
permit (
    principal in Role::"viewer",
    action in [
        Action::"GetClusterStatus", Action::"GetExpiries", Action::"ListJoinTokens", Action::"GetRootKey",
        Action::"GetRecovery", Action::"GetNamespace", Action::"ListNamespaces", Action::"ListMounts",
        Action::"ListKeys", Action::"GetKey", Action::"ListKeyVersions", Action::"GetPublicKey", Action::"GetAlias",
        Action::"ListAliases", Action::"LocateKmipObjects", Action::"GetKmipObject", Action::"ListSubjects",
        Action::"ListHolds",
        Action::"GetEntry", Action::"ListEntries", Action::"WatchEntries", Action::"ListRevocations",
        Action::"ListAttestors", Action::"ListAgents", Action::"GetExternalAuthorities", Action::"ListAuthorities",
        Action::"GetSvidRoot", Action::"ListRelationships", Action::"GetCertificateIssuer",
        Action::"ListCertificateIssuers", Action::"GetCertificateProfile", Action::"ListCertificateProfiles",
        Action::"GetCertificate", Action::"ListCertificates", Action::"ListAcmeKeys", Action::"ListAcmeAccounts",
        Action::"ListAccess", Action::"GetGroup", Action::"ListGroups", Action::"ListIdentityProviders",
        Action::"ListLoginRoles", Action::"GetPolicyStatus", Action::"ListPolicies", Action::"ListUsers",
        Action::"ListScimGroups", Action::"ListAccessTokens", Action::"GetApproval", Action::"ListApprovals",
        Action::"GetApprovalRules", Action::"ListOperators", Action::"ListBindings",
        Action::"GetComplianceStatus", Action::"ListExceptions", Action::"ListRules", Action::"ListIndicatorLists",
        Action::"ListWindows", Action::"GetSecurityStatus", Action::"GetSecuritySettings"
    ],
    resource
);
