//! Resource IDs (AIP-122): the user-chosen names from which full resource names are built.

use serde::de::{Deserializer, Visitor};
use serde::{Deserialize, Serialize, Serializer};

use crate::limits;

/// A name is invalid. The message describes the accepted syntax.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameError {
    /// The expected kind of name, for example `key`.
    pub kind: &'static str,
    /// The rejected text, truncated for display.
    pub input: String,
}

impl std::fmt::Display for NameError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { kind, input } = self;
        if *kind == "alias" {
            let max = limits::ALIAS_NAME_BYTES_MAX;
            return write!(f, "invalid alias name `{input}`: use 1 to {max} letters, digits, `-`, `_` and `.`");
        }
        write!(
            f,
            "invalid {kind} name `{input}`: use 1 to {} lowercase letters, digits and hyphens, starting with a letter and not ending with a hyphen",
            limits::NAME_BYTES_MAX
        )
    }
}

impl std::error::Error for NameError {}

fn is_valid_name(text: &str) -> bool {
    let bytes = text.as_bytes();
    (1..=limits::NAME_BYTES_MAX).contains(&bytes.len())
        && bytes.iter().all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'-'))
        && bytes.first().is_some_and(u8::is_ascii_lowercase)
        && bytes.last() != Some(&b'-')
}

/// Accepts the alias names of AWS KMS, with `.` for `/`. URLs cannot contain the segments `.` and `..`.
fn is_valid_alias_name(text: &str) -> bool {
    text.len() <= limits::ALIAS_NAME_BYTES_MAX
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b))
        && !["", ".", ".."].contains(&text)
}

/// A serde visitor that holds a name's parser and a description of the expected value.
struct NameVisitor<N>(fn(&str) -> Result<N, NameError>, &'static str);

impl<N> Visitor<'_> for NameVisitor<N> {
    type Value = N;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.1)
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<N, E> {
        (self.0)(text).map_err(E::custom)
    }
}

macro_rules! name {
    ($(#[$doc:meta])* $name:ident, $kind:literal) => {
        name! { $(#[$doc])* $name, $kind, is_valid_name }
    };
    ($(#[$doc:meta])* $name:ident, $kind:literal, $is_valid:ident) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(std::sync::Arc<str>);

        impl $name {
            /// Parses and validates a name.
            ///
            /// # Errors
            /// Fails if the text is not a valid name.
            pub fn parse(text: &str) -> Result<Self, NameError> {
                if $is_valid(text) {
                    Ok(Self(text.into()))
                } else {
                    Err(NameError { kind: $kind, input: text.chars().take(80).collect() })
                }
            }

            /// Returns the name as a string slice.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        $crate::string_conversions!($name, NameError);

        // Implemented by hand to avoid a temporary `String`, because every stored or hashed row contains a name.
        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(&self.0)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                deserializer.deserialize_str(NameVisitor(Self::parse, concat!("a ", $kind, " name")))
            }
        }

        impl std::fmt::Debug for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}

name! {
    /// The name in `namespaces/{ns}`. A namespace is a tenant with its own key-encryption key and SPIFFE path.
    NamespaceName, "namespace"
}
name! {
    /// The key name in `namespaces/{ns}/keys/{key}`.
    KeyName, "key"
}
name! {
    /// The entry name in `namespaces/{ns}/entries/{entry}`.
    EntryName, "entry"
}
name! {
    /// The name in `operators/{name}`.
    OperatorName, "operator"
}
name! {
    /// The name in `agents/{id}`.
    AgentName, "agent"
}
name! {
    /// The name in `attestors/{id}`. An attestor lets agents join without a join token.
    AttestorName, "attestor"
}
name! {
    /// The alias name in `namespaces/{ns}/aliases/{alias}`. An alias is an additional key name that can be pointed to a
    /// different key.
    AliasName, "alias", is_valid_alias_name
}
name! {
    /// The name in `namespaces/{ns}/holds/{hold}`. A legal hold blocks erasure.
    HoldName, "hold"
}
name! {
    /// The name in `groups/{name}`.
    GroupName, "group"
}
name! {
    /// The name in `identityProviders/{name}`. An identity provider is an OpenID Connect provider whose tokens the
    /// cluster trusts.
    IdentityProviderName, "identity provider"
}
name! {
    /// The name in `loginRoles/{name}`. A login role lets programs log in without an agent.
    LoginRoleName, "login role"
}
name! {
    /// The name in `policies/{name}` or `namespaces/{ns}/policies/{name}`. A policy is one Cedar file.
    PolicyName, "policy"
}

name! {
    /// The name in `rules/{name}`. A rule is a built-in detector or one Sigma file.
    RuleName, "rule"
}
name! {
    /// The name in `indicatorLists/{name}`.
    IndicatorListName, "indicator list"
}
name! {
    /// The name in `windows/{name}`: a maintenance window or a drill.
    WindowName, "window"
}
name! {
    /// The ID of a compliance check, as in `checks/{name}`.
    CheckName, "check"
}
name! {
    /// The name in `exceptions/{name}`: an accepted failure of a compliance check.
    ExceptionName, "exception"
}
name! {
    /// The name in `certificateIssuers/{name}`: a CA outside the SPIFFE bundle.
    CertificateIssuerName, "certificate issuer"
}
name! {
    /// The name in `namespaces/{ns}/certificateProfiles/{name}`.
    CertificateProfileName, "certificate profile"
}

impl NamespaceName {
    /// Returns the namespace that is created at initialization and used when a command names none.
    #[must_use]
    pub fn default_namespace() -> Self {
        Self("default".into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_short_lowercase_and_hyphenated() {
        for good in ["a", "orders", "node-1", "x2", &"a".repeat(63)] {
            assert!(KeyName::parse(good).is_ok(), "{good}");
        }
        for bad in ["", "-a", "a-", "A", "a_b", "a/b", "ä", "1a", "a b", "a\n", &"a".repeat(64)] {
            assert!(KeyName::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn deserialization_validates_names() {
        let bytes = postcard::to_stdvec("../etc").expect("encodes");
        assert!(postcard::from_bytes::<KeyName>(&bytes).is_err());
    }
}
