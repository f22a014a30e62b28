// Every operator, user and workload may create access tokens for itself, and request approval for the changes that it
// is allowed to make, unless a policy forbids it.
@id("authenticated")
permit (
    principal,
    action in [Action::"CreateAccessToken", Action::"CreateApproval"],
    resource
);

// An ACME account may order the certificates that its profile and its ACME key allow, unless a policy forbids it.
@id("acme-account")
permit (
    principal is AcmeAccount,
    action in [Action::"CreateCertificate"],
    resource
);
