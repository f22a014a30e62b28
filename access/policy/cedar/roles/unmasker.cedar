// Mask, remask and unmask values.
@id("unmasker")
permit (
    principal in Role::"unmasker",
    action in [Action::"masking", Action::"GetKey", Action::"GetAlias"],
    resource
);
