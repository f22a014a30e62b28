//! Logins, created access tokens, SCIM tokens, and the secrets of login roles.

use ca::Serial;
use serde::{Deserialize, Serialize};
use types::{Authentication, EarlierDeadline, Millis, Moment, Principal, SpkiHash, Time, TokenId, UserId};

use crate::limits::{ACCESS_TOKEN_RETENTION, LOGIN_ROLE_TTL_MAX};

/// A change to logins and access tokens.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AccessTokenCommand {
    /// Stores the hash of a new login, access token, SCIM token, secret ID or fixed token.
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
    /// Revokes all tokens and AWS credentials of a principal. For a user, it also revokes the JWTs and ID tokens of
    /// earlier authentications.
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
    /// Stores the hash of a new renewable token, or of a periodic secret ID or fixed token.
    CreateRenewable {
        /// Public ID of the token.
        id: TokenId,
        /// The token.
        token: Box<TokenGrant>,
        /// See [`Renewal::ttl`].
        ttl: Millis,
        /// See [`Renewal::max_expires`].
        max_expires: Time,
    },
    /// Extends one of the actor's own renewable tokens.
    Renew {
        /// The token.
        id: TokenId,
        /// Its new lifetime, if that is not [`Renewal::ttl`]. A periodic token always gets its period.
        ttl: Option<Millis>,
    },
}

/// The credential with which a token was obtained.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TokenOrigin {
    /// An ID token: the token is a login.
    IdToken,
    /// None: an admin created the token for an identity provider's SCIM client.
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
    /// An identity provider's JWT.
    Jwt {
        /// The ID of the key that signed the JWT.
        key_id: String,
    },
    /// The token with this ID, which is not a child token itself.
    Parent(TokenId),
    /// None: an admin created the token for a login role.
    FixedToken,
    /// None: the row is a secret ID of a login role, and is not a bearer credential.
    SecretId {
        /// Whether an admin supplied the secret, and so could supply it again.
        is_imported: bool,
    },
    /// The secret ID with this ID. The login outlasts its expiry, but not its revocation.
    SecretIdLogin(TokenId),
    /// An identity provider's JWT that a login role accepted. The login outlasts it.
    JwtLogin {
        /// The user that the JWT identified.
        user: UserId,
        /// How security events refer to that user and session.
        authentication: Box<Authentication>,
    },
    /// None: the row is a client certificate of a login role, whose SHA-256 is the secret's hash. It is not a bearer
    /// credential, and works only on the KMIP port.
    Certificate,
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
    pub expires: EarlierDeadline,
}

/// A login, a created access token or a SCIM token.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AccessToken {
    /// What the token proves.
    pub grant: TokenGrant,
    /// When the token was created.
    pub created: Moment,
    /// When the token was revoked. The row is kept for a while, so that a login's ID token cannot be used again.
    pub revoked: Option<Moment>,
    /// The login link through which the token is obtained.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<LoginLink>,
    /// How the token can be extended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub renewal: Option<Renewal>,
}

/// How a token can be extended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Renewal {
    /// The lifetime that the token was created with, and that a renewal gives by default.
    pub ttl: Millis,
    /// The deadline beyond which it cannot be extended. [`EarlierDeadline::NEVER`] makes the token periodic.
    pub max_expires: EarlierDeadline,
    /// When it was created or last renewed.
    pub last: Moment,
}

/// A one-time code that can be exchanged for an access token.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoginLink {
    /// SHA-256 of the code's secret.
    pub code_hash: [u8; 32],
    /// When the code expires.
    pub expires: EarlierDeadline,
    /// Whether the code has been used.
    pub is_redeemed: bool,
}

types::named_enum! {
    /// The purpose of a token. Each kind has its own limits.
    pub enum AccessTokenKind {
        /// A user's login.
        Login = "login",
        /// A token that a principal created for itself.
        Created = "token",
        /// The token of an identity provider's SCIM client.
        Scim = "scim",
        /// A program's login with a login role.
        RoleLogin = "role-login",
        /// An AppRole secret ID of a login role.
        SecretId = "secret-id",
        /// A long-lived token of a login role.
        FixedToken = "fixed-token",
        /// A client certificate of a login role.
        Certificate = "certificate",
    }
}

impl TokenOrigin {
    /// Returns the token or secret ID whose revocation also revokes this token.
    #[must_use]
    pub const fn parent(&self) -> Option<TokenId> {
        match self {
            Self::Login(id) | Self::Parent(id) | Self::SecretIdLogin(id) => Some(*id),
            _ => None,
        }
    }
}

impl AccessToken {
    /// Returns the latest time at which the token can expire, if it is renewed.
    #[must_use]
    pub fn max_expires(&self) -> EarlierDeadline {
        self.renewal.map_or(self.grant.expires, |renewal| renewal.max_expires)
    }

    /// Returns whether the token accepts renewals. A login always does, because its client may renew it without asking.
    #[must_use]
    pub fn is_renewable(&self) -> bool {
        self.renewal.is_some_and(|renewal| {
            self.grant.kind() == AccessTokenKind::RoleLogin
                || self.created.wall.after(renewal.ttl) < renewal.max_expires.wall()
        })
    }

    /// Returns the lifetime that each renewal gives the token, if it can be renewed without limit.
    #[must_use]
    pub fn period(&self) -> Option<Millis> {
        self.renewal.filter(|renewal| renewal.max_expires == EarlierDeadline::NEVER).map(|renewal| renewal.ttl)
    }

    /// Returns whether the token is renewable, and its program can get another by itself. Such tokens share one limit,
    /// and are evicted instead of refused. Revoking one changes no revision.
    #[must_use]
    pub const fn is_evictable(&self) -> bool {
        self.renewal.is_some() && !self.grant.kind().is_long_lived()
    }

    /// Returns whether the row stays after the token has expired, so that the warning does too. It is deleted once it
    /// is revoked or replaced.
    pub(crate) const fn is_kept_after_expiry(&self) -> bool {
        self.revoked.is_none() && self.grant.kind().is_long_lived()
    }

    /// Returns whether the token has expired at `now`, and its row was kept.
    pub(crate) fn is_lapsed(&self, now: Moment) -> bool {
        self.is_kept_after_expiry() && self.expires().has_passed(now)
    }

    pub(crate) fn is_active(&self, now: Moment) -> bool {
        self.revoked.is_none() && !self.expires().has_passed(now)
    }

    /// Returns whether the token is active, or would be again if the clocks were set back.
    pub(crate) fn may_be_active(&self, now: Moment) -> bool {
        self.revoked.is_none() && !self.expires().has_passed_for_good(now)
    }

    /// Returns whether the row keeps a revoked certificate or secret ID from being imported again.
    pub(crate) const fn is_revoked_import(&self) -> bool {
        self.revoked.is_some()
            && matches!(self.grant.origin, TokenOrigin::SecretId { is_imported: true } | TokenOrigin::Certificate)
    }

    /// Returns when the row no longer counts toward the limits. It is deleted once that has passed for good. A revoked
    /// certificate or imported secret ID stays until it would have expired, or for the longest lifetime if it was
    /// periodic, so that repeating the import does not undo its revocation.
    pub(crate) fn kept_until(&self) -> EarlierDeadline {
        match self.revoked {
            None if self.is_kept_after_expiry() => EarlierDeadline::NEVER,
            Some(revoked) if !self.is_revoked_import() => revoked.at_most(ACCESS_TOKEN_RETENTION),
            Some(revoked) if self.period().is_some() => revoked.at_most(LOGIN_ROLE_TTL_MAX),
            _ => self.expires().max(self.created.at_most(ACCESS_TOKEN_RETENTION)),
        }
    }

    /// Returns the token's login link, unless it has been redeemed.
    #[must_use]
    pub fn unredeemed_link(&self) -> Option<LoginLink> {
        self.link.filter(|link| !link.is_redeemed)
    }

    /// Returns when the token expires. Until its login link is redeemed, it expires with the link.
    #[must_use]
    pub fn expires(&self) -> EarlierDeadline {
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
            TokenOrigin::Parent(_) => AccessTokenKind::Created,
            TokenOrigin::SecretIdLogin(_) | TokenOrigin::JwtLogin { .. } => AccessTokenKind::RoleLogin,
            TokenOrigin::SecretId { .. } => AccessTokenKind::SecretId,
            TokenOrigin::FixedToken => AccessTokenKind::FixedToken,
            TokenOrigin::Certificate => AccessTokenKind::Certificate,
        }
    }
}

impl AccessTokenKind {
    /// Returns whether only an admin can replace such a token.
    #[must_use]
    pub const fn is_long_lived(self) -> bool {
        matches!(self, Self::Scim | Self::SecretId | Self::FixedToken | Self::Certificate)
    }
}
