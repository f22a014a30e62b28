//! Challenge types and the responses that prove control of a name (RFC 8555 §8).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

use super::Thumbprint;

/// A way to prove control of a DNS name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum ChallengeKind {
    /// A file under `/.well-known/acme-challenge/` (RFC 8555 §8.3). It is not offered for wildcards.
    Http01,
    /// A TXT record at `_acme-challenge` (RFC 8555 §8.4).
    Dns01,
}

impl ChallengeKind {
    /// Returns the challenge types on offer for a name.
    #[must_use]
    pub const fn offered(is_wildcard: bool) -> &'static [Self] {
        if is_wildcard { &[Self::Dns01] } else { &[Self::Http01, Self::Dns01] }
    }

    /// Returns the name that ACME uses.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Http01 => "http-01",
            Self::Dns01 => "dns-01",
        }
    }

    /// Parses the result of [`ChallengeKind::as_str`].
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        [Self::Http01, Self::Dns01].into_iter().find(|kind| kind.as_str() == text)
    }

    /// Returns what the client must publish: the key authorization as the HTTP body, or its digest as the TXT record.
    #[must_use]
    pub fn expected_response(self, token: &str, account_key: Thumbprint) -> String {
        let key_authorization = format!("{token}.{account_key}");
        match self {
            Self::Http01 => key_authorization,
            Self::Dns01 => URL_SAFE_NO_PAD.encode(crypto::hash::sha256(key_authorization.as_bytes())),
        }
    }
}

/// Derives the token of an order's authorization from the order's random seed. It has 256 bits, in base64url.
#[must_use]
pub fn challenge_token(seed: &[u8; 32], index: usize) -> String {
    URL_SAFE_NO_PAD.encode(crypto::mac::hmac_sha256(seed, &[&(index as u64).to_be_bytes()]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_the_key_authorization_and_its_digest() {
        let key = Thumbprint([0; 32]);
        assert_eq!(ChallengeKind::Http01.expected_response("token", key), format!("token.{}", "A".repeat(43)));
        assert_eq!(ChallengeKind::Dns01.expected_response("token", key), "hdT_vAoOEmwDqsNj4epezD20aMYezi3D4_iDOyoTBHY");
        assert_ne!(challenge_token(&[1; 32], 0), challenge_token(&[1; 32], 1));
    }
}
