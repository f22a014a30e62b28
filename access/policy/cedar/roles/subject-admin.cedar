// Create and erase data subjects without reading their data. Legal holds and purging are left to admins.
@id("subject-admin")
permit (
    principal in Role::"subject-admin",
    action in [
        Action::"LookupSubjects", Action::"ListSubjects", Action::"CreateSubjects", Action::"EraseSubjects",
        Action::"GetErasureReceipt", Action::"ListHolds"
    ],
    resource
);
