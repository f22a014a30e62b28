//! The limits that only this crate needs (invariant 11), and the shared ones of [`types::limits`].

use types::Millis;
pub use types::limits::*;

/// How often the keys of an attestor's issuer are fetched.
pub const ISSUER_KEYS_REFRESH_INTERVAL: Millis = Millis::from_secs(300);

// Policies.

/// Maximum number of namespaces whose proposed policies a node validates or evaluates concurrently. Others wait.
pub const CONCURRENT_POLICY_TASKS_MAX: usize = 2;

// Policy statements.

/// The time after which `ListAccess` ends a page, even an empty one.
pub const ACCESS_PAGE_TIME_MAX: Millis = Millis(250);

// Identity providers and access tokens.

/// Minimum interval between the fetches of an identity provider's keys that tokens with an unknown key cause.
pub const PROVIDER_KEYS_REFETCH_INTERVAL: Millis = Millis::from_secs(2);
/// Default lifetime of a created access token.
pub const ACCESS_TOKEN_TTL_DEFAULT: Millis = Millis::from_secs(900);
/// Default lifetime of a SCIM token.
pub const SCIM_TOKEN_TTL_DEFAULT: Millis = Millis::from_days(365);
/// Default lifetime of a secret ID or fixed token.
pub const LOGIN_SECRET_TTL_DEFAULT: Millis = Millis::from_days(365);
/// Minimum number of different pairs of adjacent characters in an imported secret ID, not counting those of runs such
/// as `aaa` and `123`.
pub const SECRET_ID_PAIRS_MIN: usize = 15;

// SCIM and security events.

/// Maximum number of names in `attributes` or `excludedAttributes`.
pub const SCIM_ATTRIBUTES_MAX: usize = 128;
/// Maximum length of a SCIM filter or attribute path.
pub const SCIM_FILTER_BYTES_MAX: usize = 1_024;
/// Maximum size of a security event token.
pub const SECURITY_EVENT_BYTES_MAX: usize = 16 * 1_024;
/// Maximum number of identifiers in the subject of a security event.
pub const SECURITY_EVENT_SUBJECTS_MAX: usize = 16;

// Posture.

/// Minimum time between a stored posture report and a different one from the same agent.
pub const POSTURE_CHANGE_INTERVAL_MIN: Millis = Millis::from_secs(2);
/// Minimum time between a stored posture report and an equal one. An earlier one is accepted but not stored.
pub const POSTURE_REFRESH_INTERVAL_MIN: Millis = Millis::from_secs(30);
