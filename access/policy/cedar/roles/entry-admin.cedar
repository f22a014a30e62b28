// Manage registration entries and the identities that they issue.
@id("entry-admin")
permit (
    principal in Role::"entry-admin",
    action in [
        Action::"manage-entries", Action::"GetEntry", Action::"ListEntries", Action::"WatchEntries",
        Action::"ListRevocations", Action::"ListAgents", Action::"GetNamespace", Action::"GetExpiries"
    ],
    resource
);
