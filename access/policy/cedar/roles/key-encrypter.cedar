// Encrypt, but never decrypt.
@id("key-encrypter")
permit (
    principal in Role::"key-encrypter",
    action in [
        Action::"Encrypt", Action::"GenerateDataKey", Action::"GenerateRandom", Action::"GetKey", Action::"GetAlias"
    ],
    resource
);
