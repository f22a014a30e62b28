// Sign and compute MACs.
@id("key-signer")
permit (
    principal in Role::"key-signer",
    action in [
        Action::"Sign", Action::"GenerateMac", Action::"GetKey", Action::"GetPublicKey", Action::"GetAlias"
    ],
    resource
);
