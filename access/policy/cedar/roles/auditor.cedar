// Read settings, status and the audit log, without changing anything or using keys.
@id("auditor")
permit (
    principal in Role::"auditor",
    action in [Action::"read"],
    resource
);
