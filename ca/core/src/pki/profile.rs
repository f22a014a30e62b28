//! Certificate profiles: the names, keys, usages and lifetimes that a namespace's certificates may have.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use types::limits::{
    CERTIFICATE_NAMES_MAX, DNS_NAME_BYTES_MAX, LEAF_TTL_DEFAULT, LEAF_TTL_MAX, LEAF_TTL_MIN, PROFILE_RULES_MAX,
    UNSTORED_LEAF_TTL_MAX, VAULT_NAME_BYTES_MAX, VAULT_ROLE_BYTES_MAX,
};
use types::wildcard::matches_pattern;
use types::{Cause, Millis, Reason, Refusal, named_enum};

use super::{CertificateName, IpRange, Subject};
use crate::parsed::KeyKind;
use crate::{DnsName, RequestedKey};

/// The rules of a certificate profile. The stored row adds the name of the certificate issuer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Profile {
    /// A DNS name must equal one of these or be a subdomain of one.
    pub dns_suffixes: Vec<DnsName>,
    /// Whether names may start with `*.`.
    pub allow_wildcards: bool,
    /// An IP address must be in one of these.
    pub ip_ranges: Vec<IpRange>,
    /// The extended key usages of every certificate.
    pub usages: Vec<Usage>,
    /// The allowed types of public keys.
    pub key_types: Vec<LeafKeyType>,
    /// The lifetime of a certificate whose request has none.
    pub default_ttl: Millis,
    /// The longest lifetime, including backdating.
    pub max_ttl: Millis,
    /// Whether ACME clients may use the profile.
    pub acme: bool,
    /// The attributes of every certificate's subject apart from its common name, such as `OU=Payments,O=Example`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub subject: String,
    /// If there are any, a DNS name must also match one of these. `*` matches any characters, including dots.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dns_patterns: Vec<String>,
    /// The smallest RSA modulus or elliptic curve, in bits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_key_bits: Option<u32>,
    /// Whether short-lived certificates are left out of the inventory.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skip_inventory: bool,
    /// The profile's name as a role of the Vault-compatible API, or empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub vault_name: String,
    /// That role's options as JSON, or empty. Only the Vault-compatible API reads them.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub vault_settings: String,
}

named_enum! {
    /// An extended key usage.
    #[derive(Serialize, Deserialize)]
    pub enum Usage {
        /// TLS server authentication.
        Server = "server",
        /// TLS client authentication.
        Client = "client",
    }
}

named_enum! {
    /// The algorithm of a certificate's public key.
    #[derive(Serialize, Deserialize)]
    pub enum LeafKeyType {
        /// RSA or RSA-PSS with 2,048 to 8,192 bits.
        Rsa = "rsa",
        /// ECDSA on P-256, P-384 or P-521.
        Ecdsa = "ecdsa",
        /// Ed25519.
        Ed25519 = "ed25519",
    }
}

impl Default for Profile {
    /// Returns the default settings. They allow no names, so they are not yet valid.
    fn default() -> Self {
        Self {
            dns_suffixes: Vec::new(),
            allow_wildcards: false,
            ip_ranges: Vec::new(),
            usages: vec![Usage::Server],
            key_types: vec![LeafKeyType::Rsa, LeafKeyType::Ecdsa],
            default_ttl: LEAF_TTL_DEFAULT,
            max_ttl: LEAF_TTL_MAX,
            acme: false,
            subject: String::new(),
            dns_patterns: Vec::new(),
            min_key_bits: None,
            skip_inventory: false,
            vault_name: String::new(),
            vault_settings: String::new(),
        }
    }
}

impl Profile {
    /// Checks that the settings are consistent and within the limits.
    ///
    /// # Errors
    /// Returns `InvalidArgument` with the setting to change.
    pub fn validate(&self) -> Result<(), Refusal> {
        let problem = if self.dns_suffixes.is_empty() && self.ip_ranges.is_empty() {
            "it allows no names: add a DNS suffix or an IP range".to_owned()
        } else if self.dns_suffixes.is_empty() && (self.acme || self.allow_wildcards) {
            "ACME and wildcards need a DNS suffix".to_owned()
        } else if self.dns_suffixes.len().max(self.ip_ranges.len()) > PROFILE_RULES_MAX {
            format!("use at most {PROFILE_RULES_MAX} DNS suffixes and {PROFILE_RULES_MAX} IP ranges")
        } else if self.usages.is_empty() || self.key_types.is_empty() {
            "it needs at least one usage and one key type".to_owned()
        } else if repeats(&self.dns_suffixes)
            || repeats(&self.ip_ranges)
            || repeats(&self.usages)
            || repeats(&self.key_types)
        {
            "list each DNS suffix, IP range, usage and key type only once".to_owned()
        } else if !(LEAF_TTL_MIN..=LEAF_TTL_MAX).contains(&self.max_ttl) {
            format!("the maximum lifetime must be between {LEAF_TTL_MIN} and {LEAF_TTL_MAX}")
        } else if !(LEAF_TTL_MIN..=self.max_ttl).contains(&self.default_ttl) {
            format!("the default lifetime must be between {LEAF_TTL_MIN} and the maximum lifetime, {}", self.max_ttl)
        } else if self.dns_patterns.len() > PROFILE_RULES_MAX || !self.dns_patterns.iter().all(|text| is_pattern(text))
        {
            format!("use at most {PROFILE_RULES_MAX} DNS patterns of letters, digits, hyphens, dots and `*`")
        } else if self.min_key_bits.is_some_and(|bits| bits > self.key_bits_max()) {
            "a minimum key size needs the single key type rsa, with at most 8192 bits, or ecdsa, with at most 521"
                .to_owned()
        } else if self.vault_name.len() > VAULT_NAME_BYTES_MAX || !self.vault_name.bytes().all(is_role_name_byte) {
            format!("its Vault name must have at most {VAULT_NAME_BYTES_MAX} letters, digits and `-_.`")
        } else if self.vault_settings.len() > VAULT_ROLE_BYTES_MAX {
            format!("its Vault settings must have at most {VAULT_ROLE_BYTES_MAX} bytes")
        } else {
            return Subject::parse_for_profile(&self.subject).map(drop);
        };
        Err(Refusal::invalid(format!("invalid certificate profile: {problem}")))
    }

    /// Returns whether a certificate with this lifetime, or else the default one, is left out of the inventory.
    #[must_use]
    pub fn skips_inventory(&self, ttl: Option<Millis>) -> bool {
        self.skip_inventory && ttl.unwrap_or(self.default_ttl) <= UNSTORED_LEAF_TTL_MAX
    }

    /// Returns the text for [`Self::subject`] in its canonical spelling.
    ///
    /// # Errors
    /// Returns `InvalidArgument` with the attribute that is wrong.
    pub fn parse_subject(text: &str) -> Result<String, Refusal> {
        Subject::parse_for_profile(text).map(String::from)
    }

    /// Checks that the profile allows a certificate with exactly these names.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if there are none, too many or duplicates, and `PermissionDenied` for a name that the
    /// profile does not allow.
    pub fn check_names(&self, names: &[CertificateName]) -> Result<(), Refusal> {
        if !(1..=CERTIFICATE_NAMES_MAX).contains(&names.len()) || repeats(names) {
            let message =
                format!("a certificate needs 1 to {CERTIFICATE_NAMES_MAX} distinct DNS names or IP addresses");
            return Err(Refusal::invalid(message));
        }
        for name in names {
            let problem = match name {
                CertificateName::Ip(address) if self.ip_ranges.iter().any(|range| range.contains(*address)) => continue,
                CertificateName::Ip(_) => "it is in none of the profile's IP ranges",
                CertificateName::Wildcard(_) if !self.allow_wildcards => "the profile does not allow wildcards",
                _ if !self.dns_suffixes.iter().any(|suffix| name.is_under(suffix)) => {
                    "it is under none of the profile's DNS suffixes"
                }
                _ if self.dns_patterns.is_empty() => continue,
                _ if self.dns_patterns.iter().any(|pattern| matches_pattern(pattern, &name.to_string())) => continue,
                _ => "it matches none of the profile's DNS patterns",
            };
            let message = format!("cannot issue `{name}`: {problem}; use another name or profile");
            return Err(Refusal::new(Reason::PermissionDenied, message).with_cause(Cause::NameNotAllowed));
        }
        Ok(())
    }

    /// Checks that the profile allows the key's type and size.
    ///
    /// # Errors
    /// Returns `InvalidArgument` with the allowed types.
    pub fn check_key(&self, key: &RequestedKey) -> Result<(), Refusal> {
        if LeafKeyType::from_kind(key.kind()).is_some_and(|key_type| self.key_types.contains(&key_type)) {
            return match self.min_key_bits.filter(|bits| key.bits() < *bits as usize) {
                Some(bits) => {
                    Err(Refusal::invalid(format!("the profile does not allow this key: use at least {bits} bits")))
                }
                None => Ok(()),
            };
        }
        let allowed: Vec<_> = self.key_types.iter().map(|key_type| key_type.as_str()).collect();
        Err(Refusal::invalid(format!("the profile does not allow this type of key: use {}", allowed.join(" or "))))
    }

    /// Returns the highest valid [`Self::min_key_bits`]. Sizes of different key types cannot be compared.
    fn key_bits_max(&self) -> u32 {
        match self.key_types.as_slice() {
            [LeafKeyType::Rsa] => 8_192,
            [LeafKeyType::Ecdsa] => 521,
            _ => 0,
        }
    }
}

impl LeafKeyType {
    pub(super) const fn from_kind(kind: KeyKind) -> Option<Self> {
        match kind {
            KeyKind::Rsa | KeyKind::RsaPss => Some(Self::Rsa),
            KeyKind::P256 | KeyKind::P384 | KeyKind::P521 => Some(Self::Ecdsa),
            KeyKind::Ed25519 => Some(Self::Ed25519),
            KeyKind::Other => None,
        }
    }
}

fn is_pattern(text: &str) -> bool {
    (1..=DNS_NAME_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'*'))
}

const fn is_role_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.')
}

fn repeats<T: Ord>(items: &[T]) -> bool {
    items.iter().collect::<BTreeSet<_>>().len() < items.len()
}
