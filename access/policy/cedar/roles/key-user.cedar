// All cryptographic operations, and looking up keys.
@id("key-user")
permit (
    principal in Role::"key-user",
    action in [
        Action::"use-keys", Action::"GenerateRandom", Action::"ListKeys", Action::"GetKey", Action::"GetPublicKey",
        Action::"GetAlias", Action::"ListAliases", Action::"GetNamespace"
    ],
    resource
);
