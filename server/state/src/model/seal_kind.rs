//! The types of seal that can protect a node's root key.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

types::named_enum! {
    /// A type of seal. The order of the variants is stored.
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum SealKind {
        /// A key file in the data directory: for development only.
        File = "file",
        /// A key derived from a passphrase with argon2id.
        Passphrase = "passphrase",
        /// A key split into Shamir shares.
        Shamir = "shamir",
        /// A key in an HSM.
        Pkcs11 = "pkcs11",
        /// A key in AWS KMS.
        #[serde(rename = "awskms")]
        AwsKms = "awskms",
    }
}

impl SealKind {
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
