// Every call that a person makes. While approval rules are on, using a key or obtaining a certificate also needs
// another role or policy.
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
