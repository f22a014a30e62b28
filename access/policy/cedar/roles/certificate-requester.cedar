// Request certificates under a namespace's profiles, and read its profiles and certificates.
@id("certificate-requester")
permit (
    principal in Role::"certificate-requester",
    action in [
        Action::"CreateCertificate", Action::"GetCertificate", Action::"ListCertificates",
        Action::"GetCertificateProfile", Action::"ListCertificateProfiles"
    ],
    resource
);
