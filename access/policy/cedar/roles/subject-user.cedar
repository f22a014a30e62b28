// Encrypt and decrypt with the keys of data subjects, which are created on first use.
@id("subject-user")
permit (
    principal in Role::"subject-user",
    action in [Action::"use-subjects"],
    resource
);
