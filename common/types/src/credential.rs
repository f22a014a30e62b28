//! The names that audit records, findings and responses give to credentials (`docs/spec/audit.md` §2).

crate::named_enum! {
    /// The part of a credential's name before the first colon.
    pub enum CredentialType {
        /// An access token, including that of a login with a login role.
        Token = "token",
        /// A user's login.
        Login = "login",
        /// A fixed token of a login role.
        FixedToken = "fixed-token",
        /// A secret ID of a login role.
        SecretId = "secret-id",
        /// A client certificate of a login role.
        Certificate = "certificate",
        /// An enrolled key.
        Key = "key",
        /// AWS credentials. The name ends in `/token:{id}` if a token or login created them.
        Aws = "aws",
        /// An identity provider's JWT.
        Jwt = "jwt",
        /// An X.509-SVID.
        Svid = "svid",
        /// A JWT-SVID.
        JwtSvid = "jwt-svid",
        /// An X.509-SVID from an external authority.
        ExternalSvid = "external-svid",
        /// A JWT-SVID from an external authority.
        ExternalJwtSvid = "external-jwt-svid",
    }
}

impl CredentialType {
    /// Returns the type of the credential with this name.
    #[must_use]
    pub fn of(name: &str) -> Option<Self> {
        Self::split(name).map(|(kind, _)| kind)
    }

    /// Splits a credential's name into its type and its ID.
    #[must_use]
    pub fn split(name: &str) -> Option<(Self, &str)> {
        let (prefix, id) = name.split_once(':')?;
        Some((Self::parse(prefix)?, id))
    }

    /// Like [`Self::split`], but for AWS credentials that a token created, returns that token.
    #[must_use]
    pub fn split_parent(name: &str) -> Option<(Self, &str)> {
        Self::split(name.rsplit('/').next()?)
    }
}
