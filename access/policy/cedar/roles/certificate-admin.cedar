// Request and revoke certificates, and manage ACME keys and accounts. Identity providers and profiles are left to
// admins.
@id("certificate-admin")
permit (
    principal in Role::"certificate-admin",
    action in [
        Action::"manage-certificates", Action::"GetCertificate", Action::"ListCertificates",
        Action::"GetCertificateProfile", Action::"ListCertificateProfiles", Action::"ListAcmeKeys",
        Action::"ListAcmeAccounts", Action::"GetExpiries"
    ],
    resource
);
