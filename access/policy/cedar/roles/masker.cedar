// Only mask values.
@id("masker")
permit (
    principal in Role::"masker",
    action in [Action::"Mask", Action::"GetKey", Action::"GetAlias"],
    resource
);
