//! The limits that only this crate needs (invariant 11), and the shared ones of [`types::limits`].

use types::Millis;
pub use types::limits::*;

// Identity providers and access tokens.

/// How far in the future a JWT may say that its user authenticated. With a larger value, a session
/// could look newer than the event that revokes it.
pub const PROVIDER_CLOCK_SKEW_MAX: Millis = SECURITY_EVENT_SKEW_MAX;
/// Maximum total length of the group names in a user's token.
pub const USER_GROUPS_BYTES_MAX: usize = 16 * 1_024;
/// Maximum length of an identity provider's URL, client ID and other text settings.
pub const PROVIDER_SETTING_BYTES_MAX: usize = 512;
/// Maximum number of an identity provider's required claims, scopes, `acr` values and mesh audiences, each.
pub const PROVIDER_LIST_ITEMS_MAX: usize = 16;
/// Maximum total size of an identity provider's CA certificates.
pub const PROVIDER_CA_BYTES_MAX: usize = 16 * 1_024;
/// Maximum age of the ID token of a login. Entra ID backdates its tokens by 5 minutes.
pub const ID_TOKEN_AGE_MAX: Millis = Millis::from_secs(600);
/// Minimum lifetime of a login.
pub const LOGIN_TTL_MIN: Millis = Millis::from_secs(60);
/// Maximum total size of a login role's conditions for JWTs.
pub const LOGIN_ROLE_CONDITIONS_BYTES_MAX: usize = 16 * 1_024;
