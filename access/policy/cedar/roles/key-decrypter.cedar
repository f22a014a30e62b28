// Only decrypt.
@id("key-decrypter")
permit (
    principal in Role::"key-decrypter",
    action in [Action::"Decrypt", Action::"AsymmetricDecrypt", Action::"GetKey", Action::"GetAlias"],
    resource
);
