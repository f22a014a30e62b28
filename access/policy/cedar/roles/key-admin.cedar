// Manage keys without using them. Import and export expose key material, so they are left out, as is destruction.
@id("key-admin")
permit (
    principal in Role::"key-admin",
    action in [
        Action::"CreateKey", Action::"ListKeys", Action::"GetKey", Action::"ListKeyVersions", Action::"UpdateKey",
        Action::"RotateKey", Action::"EnableKey", Action::"DisableKey", Action::"ActivateKeyVersion",
        Action::"GetPublicKey", Action::"CreateAlias", Action::"UpdateAlias", Action::"DeleteAlias",
        Action::"GetAlias", Action::"ListAliases", Action::"GetNamespace", Action::"GetBudgetSuggestion",
        Action::"GetBudgetUsage", Action::"GetExpiries"
    ],
    resource
);
