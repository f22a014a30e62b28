//! The kinds of resources that a refusal can report as not found.

use serde::{Deserialize, Serialize};

use crate::named_enum;

named_enum! {
    /// A kind of resource, with the noun that messages use for it.
    #[derive(Serialize, Deserialize)]
    #[expect(missing_docs, reason = "the noun describes each variant")]
    pub enum ResourceKind {
        AccessToken = "access token",
        AcmeAccount = "ACME account",
        AcmeDirectory = "ACME directory",
        AcmeKey = "ACME key",
        Agent = "agent",
        Alias = "alias",
        Approval = "approval",
        Attestor = "attestor",
        AuditLog = "audit log",
        Authority = "authority",
        Authorization = "authorization",
        Canary = "canary",
        Certificate = "certificate",
        CertificateIssuer = "certificate issuer",
        CertificateProfile = "certificate profile",
        Challenge = "challenge",
        Entry = "entry",
        Exception = "exception",
        Finding = "finding",
        Group = "group",
        GroupMember = "group member",
        Hold = "hold",
        IdentityProvider = "identity provider",
        IndicatorList = "indicator list",
        Key = "key",
        KeyVersion = "key version",
        LoginRole = "login role",
        Mount = "mount",
        Namespace = "namespace",
        Node = "node",
        Operator = "operator",
        Order = "order",
        Policy = "policy",
        Resource = "resource",
        Response = "response",
        Revocation = "revocation",
        Rule = "rule",
        Subject = "subject",
        TrustDomain = "trust domain",
        User = "user",
        Window = "window",
    }
}
