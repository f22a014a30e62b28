// Read and change what manifests describe. Nothing here returns a secret or destroys key material. Without approval
// rules, the holder can grant itself any other role except `admin`.
@id("deployer")
permit (
    principal in Role::"deployer",
    action in [
        Action::"GetClusterStatus", Action::"SetLimits", Action::"SetLease", Action::"SetApiNames",
        Action::"GetApproval", Action::"ListApprovals", Action::"GetApprovalRules", Action::"SetApprovalRules",
        Action::"GetNamespace", Action::"ListNamespaces", Action::"CreateNamespace", Action::"UpdateNamespace",
        Action::"GetKey", Action::"ListKeys", Action::"CreateKey", Action::"UpdateKey",
        Action::"GetAlias", Action::"ListAliases", Action::"CreateAlias", Action::"UpdateAlias", Action::"DeleteAlias",
        Action::"GetEntry", Action::"ListEntries", Action::"CreateEntry", Action::"UpdateEntry", Action::"DeleteEntry",
        Action::"ListBindings", Action::"GrantRole", Action::"RevokeRole",
        Action::"GetGroup", Action::"ListGroups", Action::"CreateGroup", Action::"UpdateGroup", Action::"DeleteGroup",
        Action::"ListPolicies", Action::"ApplyPolicies",
        Action::"ListLoginRoles", Action::"SetLoginRole", Action::"DeleteLoginRole",
        Action::"ListIdentityProviders", Action::"SetIdentityProvider", Action::"DeleteIdentityProvider",
        Action::"ListMounts", Action::"CreateMount", Action::"UpdateMount", Action::"DeleteMount",
        Action::"ListCertificateIssuers", Action::"CreateCertificateIssuer", Action::"UpdateCertificateIssuer",
        Action::"ListCertificateProfiles", Action::"SetCertificateProfile", Action::"DeleteCertificateProfile",
        Action::"GetSvidRoot", Action::"SetSvidRoot",
        Action::"ListAttestors", Action::"SetAttestor", Action::"DeleteAttestor",
        Action::"ListRelationships", Action::"SetRelationship", Action::"DeleteRelationship",
        Action::"ListRules", Action::"SetRule", Action::"DeleteRule",
        Action::"ListIndicatorLists", Action::"SetIndicatorList", Action::"DeleteIndicatorList",
        Action::"GetSecuritySettings", Action::"UpdateSecuritySettings"
    ],
    resource
);
