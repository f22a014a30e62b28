// Create, read, use and destroy its own KMIP objects. Another client's object also needs UseSharedKmipObject, which
// no role has.
@id("kmip-client")
permit (
    principal in Role::"kmip-client",
    action in [
        Action::"CreateKmipObject", Action::"LocateKmipObjects", Action::"GetKmipObject", Action::"UpdateKmipObject",
        Action::"DestroyKmipObject", Action::"ExportKmipObject", Action::"EncryptWithKmipObject",
        Action::"DecryptWithKmipObject"
    ],
    resource
);
