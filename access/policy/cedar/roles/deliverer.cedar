// Deliver SVIDs. An agent is also limited to the entries whose parent it is.
@id("deliverer")
permit (
    principal in Role::"deliverer",
    action in [Action::"IssueSvid", Action::"IssueJwtSvid"],
    resource
);
