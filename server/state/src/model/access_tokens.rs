//! Logins, created access tokens and SCIM tokens.

use ca::Serial;
use serde::{Deserialize, Serialize};
use types::{Authentication, Principal, SpkiHash, Time, TokenId};

/// A change to logins and access tokens.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AccessTokenCommand {
    /// Stores the hash of a new login, access token or SCIM token.
    Create {
        /// Public ID of the token.
        id: TokenId,
        /// The token.
        token: Box<TokenGrant>,
    },
    /// Revokes one of the actor's own tokens, and those created from it.
    Logout {
        /// The token.
        id: TokenId,
    },
    /// Revokes a token, and those created from it.
    Revoke {
        /// The token.
        id: TokenId,
    },
    /// Revokes all tokens of a principal.
    RevokeAll {
        /// The principal.
        principal: Principal,
    },
    /// Stores an access token that authenticates only after its login link has been redeemed.
    CreateLink {
        /// Public ID of the token.
        id: TokenId,
        /// The token.
        token: Box<TokenGrant>,
        /// SHA-256 of the secret in the link's code.
        code_hash: [u8; 32],
    },
    /// Uses up the login link of one of the actor's own tokens.
    RedeemLink {
        /// The token.
        id: TokenId,
        /// SHA-256 of the secret in the presented code.
        code_hash: [u8; 32],
    },
}

impl AccessTokenCommand {
    pub(super) fn min_version(&self) -> u32 {
        match self {
            Self::CreateLink { .. } | Self::RedeemLink { .. } => 2,
            Self::Create { .. } | Self::Logout { .. } | Self::Revoke { .. } | Self::RevokeAll { .. } => 1,
        }
    }
}

/// The credential with which a token was obtained.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TokenOrigin {
    /// An ID token: the token is a login.
    IdToken,
    /// None: an admin created the token for an issuer's SCIM client.
    Scim,
    /// The login with this ID.
    Login(TokenId),
    /// An operator's enrolled key.
    Key(SpkiHash),
    /// An X.509-SVID or a JWT-SVID.
    Svid {
        /// The SVID's serial number.
        serial: Option<Serial>,
        /// The authority that signed the SVID.
        authority: SpkiHash,
    },
    /// A trusted issuer's JWT.
    Jwt {
        /// The ID of the key that signed the JWT.
        key_id: String,
    },
}

/// What a token proves, and for how long.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TokenGrant {
    /// SHA-256 of the token's secret.
    pub secret_hash: [u8; 32],
    /// The principal that the token authenticates.
    pub principal: Principal,
    /// What policies see of the authentication.
    pub authentication: Authentication,
    /// The credential with which the token was obtained.
    pub origin: TokenOrigin,
    /// When the token expires.
    pub expires: Time,
}

/// A login, a created access token or a SCIM token.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AccessToken {
    /// What the token proves.
    pub grant: TokenGrant,
    /// When the token was created.
    pub created: Time,
    /// When the token was revoked. The row is kept for a while, so that a login's ID token cannot be used again.
    pub revoked: Option<Time>,
    /// The login link through which the token is obtained, from cluster version 2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<LoginLink>,
}

/// A one-time code that can be exchanged for an access token.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoginLink {
    /// SHA-256 of the code's secret.
    pub code_hash: [u8; 32],
    /// When the code expires.
    pub expires: Time,
    /// Whether the code has been used.
    pub is_redeemed: bool,
}

/// The purpose of a token. Each kind has its own limits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AccessTokenKind {
    /// A user's login.
    Login,
    /// A token that a principal created for itself.
    Created,
    /// The token of an issuer's SCIM client.
    Scim,
}

impl AccessToken {
    /// Returns the token's login link, unless it has been redeemed.
    #[must_use]
    pub fn unredeemed_link(&self) -> Option<LoginLink> {
        self.link.filter(|link| !link.is_redeemed)
    }

    /// Returns when the token expires. Until its login link is redeemed, it expires with the link.
    #[must_use]
    pub fn expires(&self) -> Time {
        self.unredeemed_link().map_or(self.grant.expires, |link| link.expires)
    }
}

impl TokenGrant {
    /// Returns the token's purpose.
    #[must_use]
    pub const fn kind(&self) -> AccessTokenKind {
        match self.origin {
            TokenOrigin::IdToken => AccessTokenKind::Login,
            TokenOrigin::Scim => AccessTokenKind::Scim,
            TokenOrigin::Login(_) | TokenOrigin::Key(_) | TokenOrigin::Svid { .. } | TokenOrigin::Jwt { .. } => {
                AccessTokenKind::Created
            }
        }
    }
}

impl AccessTokenKind {
    /// Returns the name that the API and audit records use.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Login => "login",
            Self::Created => "token",
            Self::Scim => "scim",
        }
    }
}
