// Every call that a person makes.
@id("admin")
permit (
    principal in Role::"admin",
    action in [
        Action::"use-keys", Action::"manage-keys", Action::"manage-entries", Action::"manage-policy",
        Action::"manage-cluster", Action::"manage-security", Action::"read", Action::"GenerateRandom",
        Action::"masking", Action::"use-subjects", Action::"manage-subjects", Action::"manage-certificates"
    ],
    resource
);
