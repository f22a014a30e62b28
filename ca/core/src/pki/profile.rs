//! Certificate profiles: the names, keys, usages and lifetimes that a namespace's certificates may have.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use types::{Cause, Millis, Reason, Refusal, named_enum};
use x509_parser::asn1_rs::Oid;

use super::pattern::matches_any;
use super::{CertificateName, IpRange, Subject, SubordinateCa};
use crate::limits::{
    CERTIFICATE_NAMES_MAX, LEAF_BACKDATE_MAX, LEAF_MAX_TTL_DEFAULT, LEAF_TTL_DEFAULT, LEAF_TTL_MAX, LEAF_TTL_MIN,
    PROFILE_RULES_MAX, SVID_BACKDATE, SVID_TTL_MAX, UNSTORED_LEAF_TTL_MAX, VAULT_NAME_BYTES_MAX, VAULT_ROLE_BYTES_MAX,
};
use crate::parsed::KeyKind;
use crate::{DnsName, RequestedKey, Template, der};

/// `OCSPSigning` would let a certificate report revoked ones as good, and `anyExtendedKeyUsage` includes it.
const FORBIDDEN_OIDS: [&str; 2] = ["1.3.6.1.5.5.7.3.9", "2.5.29.37.0"];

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
    /// The longest lifetime, including the first minute of backdating.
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
    /// A common name must match one of these patterns, or be one of the alternative names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub common_names: Vec<String>,
    /// A URI must match one of these patterns.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub uris: Vec<String>,
    /// An email address must match one of these patterns.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub email_addresses: Vec<String>,
    /// A host name without a dot needs no DNS suffix if it matches one of these patterns.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub short_names: Vec<String>,
    /// The principals that may use the profile. They supply the values of the variables in its patterns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub caller: Option<Template>,
    /// The key usages, unless they are the default ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub key_usages: Vec<KeyUsage>,
    /// More extended key usages, as dotted object identifiers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub usage_oids: Vec<String>,
    /// How long before its issuance a certificate becomes valid, unless that is the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backdate: Option<Millis>,
    /// Set if the certificates are subordinate CAs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subordinate: Option<SubordinateCa>,
}

named_enum! {
    /// An extended key usage.
    #[derive(Serialize, Deserialize)]
    pub enum Usage {
        /// TLS server authentication.
        Server = "server",
        /// TLS client authentication.
        Client = "client",
        /// Code signing.
        CodeSigning = "code-signing",
        /// Email protection.
        Email = "email",
    }
}

named_enum! {
    /// A key usage that a leaf can have, in the order of the bits (RFC 5280 §4.2.1.3).
    #[derive(Serialize, Deserialize)]
    pub enum KeyUsage {
        /// Signatures, as in TLS handshakes.
        DigitalSignature = "digital-signature",
        /// Signatures that the signer cannot deny.
        ContentCommitment = "content-commitment",
        /// Encryption of keys with RSA.
        KeyEncipherment = "key-encipherment",
        /// Encryption of data with RSA.
        DataEncipherment = "data-encipherment",
        /// Elliptic-curve key agreement.
        KeyAgreement = "key-agreement",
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
        /// ML-DSA-44, ML-DSA-65 or ML-DSA-87.
        MlDsa = "ml-dsa",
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
            max_ttl: LEAF_MAX_TTL_DEFAULT,
            acme: false,
            subject: String::new(),
            dns_patterns: Vec::new(),
            min_key_bits: None,
            skip_inventory: false,
            vault_name: String::new(),
            vault_settings: String::new(),
            common_names: Vec::new(),
            uris: Vec::new(),
            email_addresses: Vec::new(),
            short_names: Vec::new(),
            caller: None,
            key_usages: Vec::new(),
            usage_oids: Vec::new(),
            backdate: None,
            subordinate: None,
        }
    }
}

impl Profile {
    /// Checks that the settings are consistent and within the limits.
    ///
    /// # Errors
    /// Returns `InvalidArgument` with the setting to change.
    pub fn validate(&self) -> Result<(), Refusal> {
        let problem = if self.dns_suffixes.is_empty()
            && self.ip_ranges.is_empty()
            && self.owning_patterns().next().is_none()
        {
            "it allows no names: add a DNS suffix, an IP range or a pattern of another kind of name".to_owned()
        } else if self.dns_suffixes.is_empty() && (self.acme || self.allow_wildcards || !self.dns_patterns.is_empty()) {
            "ACME, wildcards and DNS patterns need a DNS suffix".to_owned()
        } else if self.dns_suffixes.len().max(self.ip_ranges.len()) > PROFILE_RULES_MAX {
            format!("use at most {PROFILE_RULES_MAX} DNS suffixes and {PROFILE_RULES_MAX} IP ranges")
        } else if (self.usages.is_empty() && self.usage_oids.is_empty()) || self.key_types.is_empty() {
            "it needs at least one usage and one key type".to_owned()
        } else if repeats(&self.dns_suffixes)
            || repeats(&self.ip_ranges)
            || repeats(&self.purposes())
            || repeats(&self.key_types)
        {
            "list each DNS suffix, IP range, usage and key type only once".to_owned()
        } else if !(LEAF_TTL_MIN..=LEAF_TTL_MAX).contains(&self.max_ttl) {
            format!("the maximum lifetime must be between {LEAF_TTL_MIN} and {LEAF_TTL_MAX}")
        } else if !(LEAF_TTL_MIN..=self.max_ttl).contains(&self.default_ttl) {
            format!("the default lifetime must be between {LEAF_TTL_MIN} and the maximum lifetime, {}", self.max_ttl)
        } else if self.backdate() > LEAF_BACKDATE_MAX {
            format!("certificates can be backdated by at most {LEAF_BACKDATE_MAX}")
        } else if let Err(problem) = self.check_subordinate() {
            problem.to_owned()
        } else if let Err(problem) = self.check_patterns() {
            problem
        } else if self.usage_oids.len() > PROFILE_RULES_MAX
            || !self.usage_oids.iter().all(|oid| encode_oid(oid).is_some())
        {
            format!("use at most {PROFILE_RULES_MAX} usage OIDs, such as 1.3.6.1.5.5.7.3.17")
        } else if self.usage_oids.iter().any(|oid| FORBIDDEN_OIDS.contains(&oid.as_str())) {
            "remove the usage for OCSP signing or for any purpose: it could forge OCSP responses".to_owned()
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
        // Revoking an identity finds only stored certificates, so the others must not outlast its SVIDs.
        let longest = if self.caller.is_some() { SVID_TTL_MAX } else { UNSTORED_LEAF_TTL_MAX };
        self.skip_inventory && ttl.unwrap_or(self.default_ttl) <= longest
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
        let has_late_common_name = names.iter().skip(1).any(|name| matches!(name, CertificateName::Common(_)));
        if !(1..=CERTIFICATE_NAMES_MAX).contains(&names.len()) || repeats(names) || has_late_common_name {
            return Err(Refusal::invalid(format!(
                "a certificate needs 1 to {CERTIFICATE_NAMES_MAX} distinct names, with at most one common name: pass \
                 them in the request, or give the profile a pattern without `*`"
            )));
        }
        let uri_count = names.iter().filter(|name| matches!(name, CertificateName::Uri(_))).count();
        // Clients treat some other object identifiers like serverAuth.
        let may_be_server = self.usages.contains(&Usage::Server) || !self.usage_oids.is_empty();
        for name in names {
            let problem = match name {
                _ if name.repeats_alternative(names) => None,
                CertificateName::Common(text)
                    if may_be_server
                        && name.host().is_some_and(|host| text.contains(['.', ':']) && !names.contains(&host)) =>
                {
                    Some(
                        "it looks like a host name, so it must be an alternative name too, which needs its DNS suffix or IP range",
                    )
                }
                _ if uri_count > 1 && name.spiffe_id().is_some() => Some("a SPIFFE ID must be the only URI"),
                _ => self.problem_with(name),
            };
            if let Some(problem) = problem {
                let message = format!("cannot issue `{name}`: {problem}; use another name or profile");
                return Err(Refusal::new(Reason::PermissionDenied, message).with_cause(Cause::NameNotAllowed));
            }
        }
        Ok(())
    }

    /// Returns how long before its issuance a certificate becomes valid.
    #[must_use]
    pub fn backdate(&self) -> Millis {
        self.backdate.unwrap_or(SVID_BACKDATE)
    }

    /// Returns the longest validity period. Backdating beyond the default adds to the maximum lifetime.
    #[must_use]
    pub fn longest_period(&self) -> Millis {
        Millis(self.max_ttl.0.saturating_add(self.backdate().0.saturating_sub(SVID_BACKDATE.0)))
    }

    /// Checks that the profile allows the key's type and size.
    ///
    /// # Errors
    /// Returns `InvalidArgument` with the allowed types.
    pub fn check_key(&self, key: &RequestedKey) -> Result<(), Refusal> {
        if self.key_usage_bits(key) == 0 {
            return Err(Refusal::invalid("this type of key supports none of the profile's key usages: use another"));
        }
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

    /// Returns why the profile does not allow a name, whatever the certificate's other names are.
    pub(super) fn problem_with(&self, name: &CertificateName) -> Option<&'static str> {
        let (patterns, problem) = match name {
            CertificateName::Ip(address) if self.ip_ranges.iter().any(|range| range.contains(*address)) => return None,
            CertificateName::Ip(_) => return Some("it is in none of the profile's IP ranges"),
            CertificateName::Common(_) => (&self.common_names, "it matches none of the profile's common names"),
            CertificateName::Uri(_) => (&self.uris, "it matches none of the profile's URIs"),
            CertificateName::Email(_) => (&self.email_addresses, "it matches none of the profile's email addresses"),
            CertificateName::Wildcard(_) if !self.allow_wildcards => {
                return Some("the profile does not allow wildcards");
            }
            _ if name.is_granted_by_pattern() && matches_any(&self.short_names, &name.value()) => return None,
            _ if !self.dns_suffixes.iter().any(|suffix| name.is_under(suffix)) => {
                return Some("it is under none of the profile's DNS suffixes, and is not a name that it lists");
            }
            _ if self.dns_patterns.is_empty() => return None,
            _ => (&self.dns_patterns, "it matches none of the profile's DNS patterns"),
        };
        (!matches_any(patterns, &name.value())).then_some(problem)
    }

    /// Returns the key usages that the key's type supports (RFC 3279 §2.3, RFC 8813, RFC 9295).
    pub(super) fn key_usage_bits(&self, key: &RequestedKey) -> u16 {
        // TLS 1.2 servers that use RSA key exchange need keyEncipherment (RFC 5246 §7.4.2), and so does S/MIME.
        let decrypts = self.usages.contains(&Usage::Server) || self.usages.contains(&Usage::Email);
        let chosen = match self.key_usages.as_slice() {
            [] if decrypts => &[KeyUsage::DigitalSignature, KeyUsage::KeyEncipherment][..],
            [] => &[KeyUsage::DigitalSignature][..],
            chosen => chosen,
        };
        let supported = chosen.iter().filter(|usage| match usage {
            KeyUsage::DigitalSignature | KeyUsage::ContentCommitment => true,
            KeyUsage::KeyEncipherment | KeyUsage::DataEncipherment => key.kind() == KeyKind::Rsa,
            KeyUsage::KeyAgreement => LeafKeyType::from_kind(key.kind()) == Some(LeafKeyType::Ecdsa),
        });
        supported.fold(0, |bits, usage| bits | (1 << (*usage as u8)))
    }

    /// Returns the extended key usages as object identifiers in DER.
    pub(super) fn purposes(&self) -> Vec<Vec<u8>> {
        let named = self.usages.iter().map(|usage| match usage {
            Usage::Server => "1.3.6.1.5.5.7.3.1",
            Usage::Client => "1.3.6.1.5.5.7.3.2",
            Usage::CodeSigning => "1.3.6.1.5.5.7.3.3",
            Usage::Email => "1.3.6.1.5.5.7.3.4",
        });
        let named = named.filter_map(encode_oid);
        named.chain(self.usage_oids.iter().filter_map(|oid| encode_oid(oid))).collect()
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
            KeyKind::MlDsa(_) => Some(Self::MlDsa),
            KeyKind::Other => None,
        }
    }
}

/// Encodes an object identifier, if the text is its only spelling.
pub(super) fn encode_oid(text: &str) -> Option<Vec<u8>> {
    let is_plausible = text.len() <= 128 && ["0.", "1.", "2."].iter().any(|root| text.starts_with(root));
    let oid = text.parse::<Oid<'_>>().ok().filter(|oid| is_plausible && oid.to_id_string() == text)?;
    Some(der::encode_tlv(der::OID, oid.as_bytes()))
}

const fn is_role_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.')
}

fn repeats<T: Ord>(items: &[T]) -> bool {
    items.iter().collect::<BTreeSet<_>>().len() < items.len()
}
