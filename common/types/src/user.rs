//! The identity of a person or job that an identity provider has authenticated.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::IdentityProviderName;
use crate::limits::USER_NAME_BYTES_MAX;

/// A user, written `{provider}/{name}`. Including the identity provider keeps one provider from impersonating another's
/// users.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct UserId {
    provider: IdentityProviderName,
    name: Arc<str>,
}

impl UserId {
    /// Creates a user ID. Returns `None` unless `name` has 1 to 256 bytes and no control characters.
    #[must_use]
    pub fn new(provider: IdentityProviderName, name: &str) -> Option<Self> {
        let is_valid = (1..=USER_NAME_BYTES_MAX).contains(&name.len()) && !name.chars().any(char::is_control);
        is_valid.then(|| Self { provider, name: name.into() })
    }

    /// Parses `{provider}/{name}`. The name may contain slashes.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (provider, name) = text.split_once('/')?;
        Self::new(IdentityProviderName::parse(provider).ok()?, name)
    }

    /// Returns the identity provider that authenticates the user.
    #[must_use]
    pub const fn provider(&self) -> &IdentityProviderName {
        &self.provider
    }

    /// Returns the value of the identity provider's username claim.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }
}

impl TryFrom<String> for UserId {
    type Error = &'static str;
    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::parse(&text).ok_or("a user is written `PROVIDER/NAME`")
    }
}

impl From<UserId> for String {
    fn from(user: UserId) -> Self {
        user.to_string()
    }
}

impl std::fmt::Display for UserId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.provider, self.name)
    }
}
