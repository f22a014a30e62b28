// Verify signatures and MACs.
@id("key-verifier")
permit (
    principal in Role::"key-verifier",
    action in [
        Action::"Verify", Action::"VerifyMac", Action::"GetKey", Action::"GetPublicKey", Action::"GetAlias"
    ],
    resource
);
