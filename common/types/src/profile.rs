//! The kinds of certificate and token that a namespace can issue. A namespace can disable each of them.

use serde::{Deserialize, Serialize};

/// A kind of certificate or JWT (docs/spec/identities.md). Add new kinds at the end, because stored sets are sorted by
/// variant order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Profile {
    /// An X.509-SVID, a certificate that identifies a workload.
    X509Svid,
    /// A JWT-SVID, a token that identifies a workload.
    JwtSvid,
    /// A TLS server certificate without a SPIFFE ID.
    Server,
    /// A TLS client certificate without a SPIFFE ID.
    Client,
}

impl Profile {
    /// Every profile, in stored order.
    pub const ALL: [Self; 4] = [Self::X509Svid, Self::JwtSvid, Self::Server, Self::Client];

    /// Returns the profile's user-facing name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::X509Svid => "x509-svid",
            Self::JwtSvid => "jwt-svid",
            Self::Server => "server",
            Self::Client => "client",
        }
    }

    /// Parses a profile's user-facing name.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|profile| profile.as_str() == text)
    }
}

impl std::fmt::Display for Profile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}
