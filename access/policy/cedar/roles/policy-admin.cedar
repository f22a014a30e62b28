// Manage policies and role bindings. The holder can grant itself any access within the scope of its binding.
@id("policy-admin")
permit (
    principal in Role::"policy-admin",
    action in [
        Action::"ApplyPolicies", Action::"ListPolicies", Action::"EvaluatePolicies", Action::"GrantRole",
        Action::"RevokeRole", Action::"ListBindings", Action::"GetPolicyStatus", Action::"GetGroup",
        Action::"ListGroups", Action::"ListIdentityProviders", Action::"ListUsers", Action::"ListScimGroups",
        Action::"ListSignals", Action::"ListAccess"
    ],
    resource
);
