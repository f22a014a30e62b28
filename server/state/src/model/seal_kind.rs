//! The types of seal that can protect a node's root key.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// A type of seal. The order of the variants is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SealKind {
    /// A key file in the data directory: for development only.
    File,
    /// A key derived from a passphrase with argon2id.
    Passphrase,
    /// A key split into Shamir shares.
    Shamir,
    /// A key in an HSM.
    Pkcs11,
    /// A key in AWS KMS.
    #[serde(rename = "awskms")]
    AwsKms,
}

impl SealKind {
    /// The name used in flags, settings and messages.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::File => "file",
            Self::Passphrase => "passphrase",
            Self::Shamir => "shamir",
            Self::Pkcs11 => "pkcs11",
            Self::AwsKms => "awskms",
        }
    }

    /// Parses a name that [`SealKind::as_str`] returns.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        [Self::File, Self::Passphrase, Self::Shamir, Self::Pkcs11, Self::AwsKms]
            .into_iter()
            .find(|kind| kind.as_str() == text)
    }

    /// Returns whether an operator must supply a secret to unseal with this type.
    #[must_use]
    pub const fn needs_secret(self) -> bool {
        matches!(self, Self::Passphrase | Self::Shamir)
    }

    /// The seals of a node that is created with this type. An AWS KMS seal always comes with Shamir recovery shares.
    #[must_use]
    pub fn with_recovery(self) -> BTreeSet<Self> {
        if self == Self::AwsKms { [Self::Shamir, self].into() } else { [self].into() }
    }

    /// Formats seal types as a comma-separated list.
    #[must_use]
    pub fn list<'a>(kinds: impl IntoIterator<Item = &'a Self>) -> String {
        kinds.into_iter().map(|kind| kind.as_str()).collect::<Vec<_>>().join(", ")
    }
}

impl std::fmt::Display for SealKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}
