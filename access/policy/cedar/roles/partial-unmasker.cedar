// See only the characters of a masked value that its key's settings reveal.
@id("partial-unmasker")
permit (
    principal in Role::"partial-unmasker",
    action in [Action::"UnmaskPartial", Action::"UnmaskRedacted", Action::"GetKey", Action::"GetAlias"],
    resource
);
