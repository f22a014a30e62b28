//! Translates the roles of Vault's PKI engine to certificate profiles (`docs/operate/pki.md`). The Vault-compatible API
//! and `chancery migrate vault` share it.
//!
//! A profile never allows more than its role. An option that only allows more gets a warning if it has no effect here.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use proto::ca::v1::{CertificateKeyType, CertificateUsage, PkiProfile};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use types::limits::{LEAF_TTL_MAX, PROFILE_RULES_MAX, UNSTORED_LEAF_TTL_MAX};
use types::{CertificateProfileName, Millis};

/// Vault's default and longest lifetime, unless the mount sets them.
pub const VAULT_TTL: Millis = Millis::from_hours(768);

/// Vault's default `not_before_duration`, in seconds.
const VAULT_BACKDATE: u64 = 30;

/// The key usages that a leaf can have, under Vault's names and ours.
const KEY_USAGES: [(&str, &str); 5] = [
    ("DigitalSignature", "digital-signature"),
    ("ContentCommitment", "content-commitment"),
    ("KeyEncipherment", "key-encipherment"),
    ("DataEncipherment", "data-encipherment"),
    ("KeyAgreement", "key-agreement"),
];

/// The extended key usages that have a name in Vault, and only an OID here.
const USAGE_OIDS: [(&str, &str); 4] = [
    ("IPSECEndSystem", "1.3.6.1.5.5.7.3.5"),
    ("IPSECTunnel", "1.3.6.1.5.5.7.3.6"),
    ("IPSECUser", "1.3.6.1.5.5.7.3.7"),
    ("TimeStamping", "1.3.6.1.5.5.7.3.8"),
];

/// The options that have no effect, with what happens instead.
const IGNORED: [(&str, &str); 9] = [
    ("allowed_other_sans", "certificates have only DNS names, IP addresses, URIs and email addresses"),
    ("allowed_serial_numbers", "a request cannot add to the subject"),
    ("allowed_user_ids", "a request cannot add to the subject"),
    ("allow_token_displayname", "list the names in `allowed_domains`"),
    ("street_address", "subjects omit it"),
    ("postal_code", "subjects omit it"),
    ("policy_identifiers", "certificates name no policies"),
    ("signature_bits", "the issuer's key decides the signature algorithm"),
    ("use_pss", "the issuer's key decides the signature algorithm"),
];

/// Defines [`Role`] from the names, types and default values of its options.
macro_rules! role {
    ($($(#[$doc:meta])* $visibility:vis $name:ident: $type:ty = $default:expr,)*) => {
        /// The options of a role, under Vault's names. Durations are in seconds.
        #[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
        #[serde(default)]
        pub struct Role {
            $($(#[$doc])* $visibility $name: $type,)*
        }

        impl Default for Role {
            fn default() -> Self {
                Self { $($name: $default,)* }
            }
        }
    };
}

role! {
    allow_any_name: bool = false,
    allow_bare_domains: bool = false,
    allow_glob_domains: bool = false,
    allow_ip_sans: bool = true,
    allow_localhost: bool = true,
    allow_subdomains: bool = false,
    allow_token_displayname: bool = false,
    allow_wildcard_certificates: bool = true,
    allowed_domains: Vec<String> = Vec::new(),
    allowed_domains_template: bool = false,
    allowed_other_sans: Vec<String> = Vec::new(),
    allowed_serial_numbers: Vec<String> = Vec::new(),
    allowed_uri_sans: Vec<String> = Vec::new(),
    allowed_uri_sans_template: bool = false,
    allowed_user_ids: Vec<String> = Vec::new(),
    basic_constraints_valid_for_non_ca: bool = false,
    client_flag: bool = true,
    cn_validations: Vec<String> = texts(&["email", "hostname"]),
    code_signing_flag: bool = false,
    country: Vec<String> = Vec::new(),
    email_protection_flag: bool = false,
    enforce_hostnames: bool = true,
    ext_key_usage: Vec<String> = Vec::new(),
    ext_key_usage_oids: Vec<String> = Vec::new(),
    /// Whether responses have a lease, with which the certificate can be revoked.
    pub generate_lease: bool = false,
    /// The name or ID of the issuer in Vault.
    pub issuer_ref: String = "default".to_owned(),
    /// The size of a generated key, and the smallest size in a CSR. 0 means the default for the type.
    pub key_bits: u32 = 0,
    /// `rsa`, `ec`, `ed25519` or `any`.
    pub key_type: String = "rsa".to_owned(),
    key_usage: Vec<String> = texts(&["DigitalSignature", "KeyAgreement", "KeyEncipherment"]),
    locality: Vec<String> = Vec::new(),
    /// The longest lifetime, or 0 for that of the mount.
    pub max_ttl: u64 = 0,
    no_store: bool = false,
    not_after: String = String::new(),
    not_before_duration: u64 = VAULT_BACKDATE,
    organization: Vec<String> = Vec::new(),
    ou: Vec<String> = Vec::new(),
    policy_identifiers: Vec<String> = Vec::new(),
    postal_code: Vec<String> = Vec::new(),
    province: Vec<String> = Vec::new(),
    /// Whether a request must have a common name.
    pub require_cn: bool = true,
    serial_number_source: String = "json-csr".to_owned(),
    server_flag: bool = true,
    signature_bits: u32 = 0,
    street_address: Vec<String> = Vec::new(),
    /// The default lifetime, or 0 for that of the mount.
    pub ttl: u64 = 0,
    /// Whether a CSR's common name replaces that of the request.
    pub use_csr_common_name: bool = true,
    /// Whether a CSR's alternative names replace those of the request.
    pub use_csr_sans: bool = true,
    use_pss: bool = false,
}

/// Where a role's profile goes. All names are short ones.
#[derive(Clone, Copy, Debug, Default)]
pub struct Destination<'a> {
    /// The mount's namespace.
    pub namespace: &'a str,
    /// The result of [`profile_name`].
    pub profile: &'a str,
    /// The role's name.
    pub role: &'a str,
    /// The mount's certificate issuer.
    pub issuer: &'a str,
    /// The DNS suffixes of the namespace.
    pub owned_suffixes: &'a [String],
    /// The mount's default lifetime.
    pub default_ttl: Option<Millis>,
    /// The mount's longest lifetime.
    pub max_ttl: Option<Millis>,
}

/// Returns the name of a role's profile. That is the role's own name, unless it is not a valid resource name or another
/// issuer's profile has it. `issuer_of` returns the issuer of a profile in the mount's namespace.
#[must_use]
pub fn profile_name(issuer: &str, role: &str, issuer_of: impl Fn(&str) -> Option<String>) -> String {
    let [a, b, c, d, ..] = crypto::hash::sha256(format!("{issuer}/{role}").as_bytes());
    let derived = format!("{}-{:08x}", kms::vault::native_name(role), u32::from_be_bytes([a, b, c, d]));
    let has_own_name = CertificateProfileName::parse(role).is_ok()
        && issuer_of(role).map_or_else(|| issuer_of(&derived).is_none(), |owner| owner == issuer);
    if has_own_name { role.to_owned() } else { derived }
}

impl Role {
    /// Reads a role as Vault returns it. Members that are unknown or `null` are ignored.
    ///
    /// # Errors
    /// Fails if a member has the wrong type.
    pub fn from_json(mut data: Value) -> Result<Self, String> {
        data.as_object_mut().into_iter().for_each(|members| members.retain(|_, value| !value.is_null()));
        let mut role: Self = serde_json::from_value(data).map_err(|error| format!("the role is malformed: {error}"))?;
        role.key_bits = match (role.key_type.as_str(), role.key_bits) {
            ("rsa", 0) => 2_048,
            ("ec", 0) => 256,
            (_, bits) => bits,
        };
        Ok(role)
    }

    /// Returns every option.
    #[must_use]
    pub fn to_json(&self) -> Map<String, Value> {
        match serde_json::to_value(self) {
            Ok(Value::Object(members)) => members,
            _ => Map::new(),
        }
    }

    /// Returns the role that a profile was made from or, if there is none, the closest one to its rules.
    #[must_use]
    pub fn from_profile(profile: &PkiProfile) -> Self {
        if let Ok(role) = serde_json::from_str(&profile.vault_settings) {
            return role;
        }
        let has_patterns = !profile.dns_patterns.is_empty();
        let subject = profile.subject.replace("\\\\", "\0").replace("\\,", "\n");
        let attribute = |prefix: &str| -> Vec<String> {
            let values = subject.split(',').filter_map(|part| part.strip_prefix(prefix));
            values.map(|value| value.replace('\0', "\\").replace('\n', ",")).collect()
        };
        let seconds = |ttl: Option<i64>| ttl.and_then(|seconds| u64::try_from(seconds).ok()).unwrap_or(0);
        let (key_type, key_bits) = match profile.key_types().collect::<Vec<_>>().as_slice() {
            [CertificateKeyType::Rsa] => ("rsa", profile.min_key_bits.max(2_048)),
            [CertificateKeyType::Ecdsa] => ("ec", profile.min_key_bits.max(256)),
            [CertificateKeyType::Ed25519] => ("ed25519", 0),
            _ => ("any", 0),
        };
        Self {
            allow_bare_domains: true,
            allow_glob_domains: has_patterns,
            allow_ip_sans: !profile.ip_ranges.is_empty(),
            allow_localhost: profile.short_names.iter().any(|name| name == "localhost"),
            allow_subdomains: !has_patterns,
            allow_wildcard_certificates: profile.allow_wildcards,
            allowed_domains: if has_patterns { profile.dns_patterns.clone() } else { profile.dns_suffixes.clone() },
            allowed_uri_sans: profile.uris.clone(),
            client_flag: profile.usages().any(|usage| usage == CertificateUsage::Client),
            code_signing_flag: profile.usages().any(|usage| usage == CertificateUsage::CodeSigning),
            email_protection_flag: profile.usages().any(|usage| usage == CertificateUsage::Email),
            enforce_hostnames: profile.common_names.is_empty(),
            ext_key_usage_oids: profile.usage_oids.clone(),
            country: attribute("C="),
            key_bits,
            key_type: key_type.to_owned(),
            locality: attribute("L="),
            max_ttl: seconds(profile.max_ttl.map(|ttl| ttl.seconds)),
            no_store: profile.skip_inventory,
            organization: attribute("O="),
            ou: attribute("OU="),
            province: attribute("ST="),
            require_cn: false,
            server_flag: profile.usages().any(|usage| usage == CertificateUsage::Server),
            ttl: seconds(profile.default_ttl.map(|ttl| ttl.seconds)),
            ..Self::default()
        }
    }

    /// Returns the DNS suffixes that the namespace must own.
    #[must_use]
    pub fn required_suffixes(&self) -> Vec<String> {
        let patterns = self.dns_patterns();
        let suffixes: BTreeSet<&str> = patterns.iter().filter_map(|pattern| suffix_of(pattern)).collect();
        suffixes.into_iter().map(str::to_owned).collect()
    }

    /// Returns whether the role allows DNS names under suffixes that it does not name.
    #[must_use]
    pub fn allows_any_suffix(&self) -> bool {
        self.allow_any_name || self.dns_patterns().iter().any(|pattern| suffix_of(pattern).is_none())
    }

    /// Returns the role's profile, and warnings about where it differs.
    ///
    /// # Errors
    /// Returns the option that a profile cannot enforce, and what to do instead.
    pub fn to_profile(&self, destination: &Destination<'_>) -> Result<(PkiProfile, Vec<String>), String> {
        let Destination { namespace, profile, role, issuer, .. } = *destination;
        let mut changed = self.to_json();
        let defaults = Self::default().to_json();
        changed.retain(|name, value| defaults.get(name) != Some(&*value));
        if !self.not_after.is_empty() {
            return Err("`not_after` is not supported: use `max_ttl`".to_owned());
        }
        let ignored = IGNORED.iter().filter(|(name, _)| changed.contains_key(*name));
        let mut warnings: Vec<String> = ignored.map(|(name, why)| format!("`{name}` has no effect: {why}")).collect();
        if !["default", issuer].contains(&self.issuer_ref.as_str()) {
            warnings.push(format!("`issuer_ref` has no effect: the mount's only issuer, `{issuer}`, signs"));
        }
        if self.generate_lease {
            warnings.push(
                "`generate_lease`: revoking a lease revokes its certificate, but revoking a token does not".to_owned(),
            );
        }
        let mut profile = PkiProfile {
            name: format!("namespaces/{namespace}/certificateProfiles/{profile}"),
            issuer: format!("certificateIssuers/{issuer}"),
            subject: self.subject(),
            skip_inventory: self.no_store,
            vault_name: role.to_owned(),
            vault_settings: Value::Object(changed).to_string(),
            ..PkiProfile::default()
        };
        self.set_names(&mut profile, destination, &mut warnings)?;
        self.set_other_names(&mut profile, &mut warnings);
        self.set_keys(&mut profile)?;
        self.set_usages(&mut profile, &mut warnings)?;
        self.set_lifetimes(&mut profile, destination, &mut warnings)?;
        Ok((profile, warnings))
    }

    /// Returns a pattern for each way in which `allowed_domains` allows names.
    fn patterns(&self) -> BTreeSet<String> {
        let mut patterns = BTreeSet::new();
        for domain in self.allowed_domains.iter().filter(|_| !self.allow_any_name) {
            let is_glob = domain.contains('*');
            if self.allow_subdomains && !is_glob && !is_ipv4(domain) && !domain.contains('@') {
                patterns.insert(format!("*.{domain}"));
            }
            if (is_glob && self.allow_glob_domains) || (!is_glob && self.allow_bare_domains) {
                patterns.insert(domain.clone());
            }
        }
        patterns
    }

    /// Returns the patterns that can match a host name with a dot.
    fn dns_patterns(&self) -> BTreeSet<String> {
        self.patterns()
            .iter()
            .filter_map(|pattern| host_pattern(pattern))
            .filter(|pattern| pattern.contains(['.', '*']))
            .collect()
    }

    fn set_names(
        &self,
        profile: &mut PkiProfile,
        Destination { namespace, owned_suffixes, .. }: &Destination<'_>,
        warnings: &mut Vec<String>,
    ) -> Result<(), String> {
        if self.allowed_domains.iter().chain(&self.allowed_uri_sans).any(|name| name.contains('{')) {
            return Err("identity templates are not supported: use `chancery ca profile create --caller`".to_owned());
        }
        if !has(&self.cn_validations, "hostname") && !has(&self.cn_validations, "disabled") {
            return Err(
                "`cn_validations` must allow `hostname`: the first DNS name is the default common name".to_owned()
            );
        }
        if !self.allow_any_name
            && !self.allow_glob_domains
            && self.allowed_domains.iter().any(|name| name.contains('*'))
        {
            warnings.push("a domain with `*` has no effect without `allow_glob_domains`".to_owned());
        }
        let patterns = self.dns_patterns();
        let mut suffixes = BTreeSet::from_iter(self.required_suffixes());
        if self.allows_any_suffix() {
            suffixes.extend(owned_suffixes.iter().cloned());
            warnings.push(format!(
                "a DNS name with a dot must be under a suffix that namespace `{namespace}` owns now ({}): after \
                 `chancery namespace update {namespace} --dns-suffix SUFFIX`, write the role again",
                if owned_suffixes.is_empty() { "none".to_owned() } else { owned_suffixes.join(", ") }
            ));
        }
        let is_whole = |suffix: &String| patterns.contains(suffix) && patterns.contains(&format!("*.{suffix}"));
        if !self.allow_any_name && !suffixes.iter().all(is_whole) {
            profile.dns_patterns = patterns.into_iter().collect();
        }
        profile.allow_wildcards = self.allow_wildcard_certificates && !suffixes.is_empty();
        profile.dns_suffixes = suffixes.into_iter().collect();
        if self.allow_ip_sans {
            profile.ip_ranges = texts(&["0.0.0.0/0", "::/0"]);
        }
        Ok(())
    }

    /// Sets the short names, common names, email addresses and URIs. Vault checks the first three against its domains.
    fn set_other_names(&self, profile: &mut PkiProfile, warnings: &mut Vec<String>) {
        let patterns = if self.allow_any_name { BTreeSet::from(["*".to_owned()]) } else { self.patterns() };
        let mut short_names = BTreeSet::new();
        let mut addresses = BTreeSet::new();
        for pattern in patterns {
            let host = host_pattern(&pattern);
            match &host {
                Some(host) if host.contains('.') || host == "*" => addresses.extend([format!("*@{host}")]),
                None if pattern.contains('@') => addresses.extend([pattern.clone()]),
                None if self.enforce_hostnames && !is_ipv4(&pattern) => {
                    warnings.push(format!("`{pattern:.64}` has no effect without `enforce_hostnames=false`"));
                }
                _ => {}
            }
            if is_ipv4(&pattern) || (!self.enforce_hostnames && host.as_ref().is_none_or(|host| !host.contains('.'))) {
                profile.common_names.push(pattern);
            }
            short_names.extend(host.filter(|host| !host.contains('.')));
        }
        short_names.extend(self.allow_localhost.then(|| "localhost".to_owned()));
        if has(&self.cn_validations, "disabled") {
            profile.common_names = texts(&["*"]);
        } else if !has(&self.cn_validations, "email") {
            addresses.clear();
        }
        if addresses.len() > PROFILE_RULES_MAX {
            warnings.push("the role has too many domains to allow email addresses at all of them".to_owned());
        }
        profile.short_names = short_names.into_iter().collect();
        profile.email_addresses = addresses.into_iter().take(PROFILE_RULES_MAX).collect();
        profile.uris = BTreeSet::from_iter(self.allowed_uri_sans.clone()).into_iter().collect();
    }

    fn set_keys(&self, profile: &mut PkiProfile) -> Result<(), String> {
        use CertificateKeyType::{Ecdsa, Ed25519, Rsa};

        let (key_types, min_key_bits) = match (self.key_type.as_str(), self.key_bits) {
            ("rsa", bits @ (0 | 2_048 | 3_072 | 4_096 | 8_192)) => (vec![Rsa], bits),
            ("ec", bits @ (0 | 224 | 256 | 384 | 521)) => (vec![Ecdsa], bits),
            ("ed25519", _) => (vec![Ed25519], 0),
            ("any", _) => (vec![Rsa, Ecdsa, Ed25519], 0),
            _ => {
                return Err(
                    "`key_type` must be `rsa` with 2048, 3072, 4096 or 8192 `key_bits`, `ec` with 256, 384 or \
                            521, `ed25519` or `any`"
                        .to_owned(),
                );
            }
        };
        profile.key_types = key_types.into_iter().map(i32::from).collect();
        profile.min_key_bits = min_key_bits;
        Ok(())
    }

    fn set_usages(&self, profile: &mut PkiProfile, warnings: &mut Vec<String>) -> Result<(), String> {
        let is_known = |usage: &&String| KEY_USAGES.iter().any(|(name, _)| usage.eq_ignore_ascii_case(name));
        if let Some(usage) = self.key_usage.iter().find(|usage| !is_known(usage)) {
            warnings.push(format!("the key usage `{usage:.64}` has no effect: certificates omit it"));
        }
        // Our default is a subset of Vault's, and an empty list restricts nothing.
        if self.key_usage != Self::default().key_usage {
            let chosen = KEY_USAGES.iter().filter(|(name, _)| has(&self.key_usage, name));
            profile.key_usages = chosen.map(|(_, usage)| (*usage).to_owned()).collect();
        }
        let named = [
            ("ServerAuth", self.server_flag, CertificateUsage::Server),
            ("ClientAuth", self.client_flag, CertificateUsage::Client),
            ("CodeSigning", self.code_signing_flag, CertificateUsage::CodeSigning),
            ("EmailProtection", self.email_protection_flag, CertificateUsage::Email),
        ];
        let chosen = named.iter().filter(|(name, flag, _)| *flag || has(&self.ext_key_usage, name));
        profile.usages = chosen.map(|(.., usage)| i32::from(*usage)).collect();
        let mut oids = BTreeSet::from_iter(self.ext_key_usage_oids.clone());
        for usage in
            self.ext_key_usage.iter().filter(|usage| !named.iter().any(|(name, ..)| usage.eq_ignore_ascii_case(name)))
        {
            let known = USAGE_OIDS.iter().find(|(name, _)| usage.eq_ignore_ascii_case(name));
            let (_, oid) = known.ok_or_else(|| {
                format!("the extended key usage `{usage:.64}` is not supported: list its OID in `ext_key_usage_oids`")
            })?;
            oids.insert((*oid).to_owned());
        }
        profile.usage_oids = oids.into_iter().collect();
        if profile.usages.is_empty() && profile.usage_oids.is_empty() {
            warnings
                .push("the role has no extended key usage: certificates are for TLS servers and clients".to_owned());
            profile.usages = vec![CertificateUsage::Server.into(), CertificateUsage::Client.into()];
        }
        Ok(())
    }

    /// The profile gets the mount's current maximum, so that the native API cannot be used to exceed it.
    fn set_lifetimes(
        &self,
        profile: &mut PkiProfile,
        destination: &Destination<'_>,
        warnings: &mut Vec<String>,
    ) -> Result<(), String> {
        if self.max_ttl != 0 && self.ttl > self.max_ttl {
            return Err("`ttl` cannot be longer than `max_ttl`".to_owned());
        }
        let choose = |seconds: u64, mount: Option<Millis>| match seconds {
            0 => mount.unwrap_or(VAULT_TTL),
            _ => Millis(seconds.saturating_mul(1_000)),
        };
        let max_ttl = choose(self.max_ttl, destination.max_ttl);
        if max_ttl > LEAF_TTL_MAX {
            warnings.push(format!("certificates last at most {LEAF_TTL_MAX}"));
        }
        if self.no_store && max_ttl > UNSTORED_LEAF_TTL_MAX {
            warnings.push(format!("`no_store` applies only to certificates that last at most {UNSTORED_LEAF_TTL_MAX}"));
        }
        let max_ttl = max_ttl.min(LEAF_TTL_MAX);
        profile.default_ttl = choose(self.ttl, destination.default_ttl).min(max_ttl).to_std().try_into().ok();
        profile.max_ttl = max_ttl.to_std().try_into().ok();
        if ![0, VAULT_BACKDATE].contains(&self.not_before_duration) {
            profile.backdate = std::time::Duration::from_secs(self.not_before_duration).try_into().ok();
        }
        Ok(())
    }

    fn subject(&self) -> String {
        let attributes = [
            ("OU", &self.ou),
            ("O", &self.organization),
            ("L", &self.locality),
            ("ST", &self.province),
            ("C", &self.country),
        ];
        let parts = attributes.into_iter().flat_map(|(kind, values)| {
            values.iter().map(move |value| format!("{kind}={}", value.replace('\\', "\\\\").replace(',', "\\,")))
        });
        parts.collect::<Vec<_>>().join(",")
    }
}

/// Returns the DNS suffix of all names that match a pattern. Returns `None` if there is none, or if it is only the
/// top-level domain of a pattern such as `*example.com`.
fn suffix_of(pattern: &str) -> Option<&str> {
    let Some((_, tail)) = pattern.rsplit_once('*') else { return Some(pattern) };
    let (partial_label, suffix) = tail.split_once('.')?;
    (partial_label.is_empty() || suffix.contains('.')).then_some(suffix)
}

/// Returns the pattern in lowercase, if it has only the characters of host names.
fn host_pattern(pattern: &str) -> Option<String> {
    let is_host = pattern.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.*".contains(&byte));
    (is_host && !is_ipv4(pattern)).then(|| types::host_name::normalize(pattern))
}

/// Returns whether a domain is an IPv4 address, or a pattern such as `10.0.*`. Here it can only be a common name.
fn is_ipv4(domain: &str) -> bool {
    domain.starts_with(|c: char| c.is_ascii_digit())
        && domain.contains('.')
        && domain.chars().all(|c| c.is_ascii_digit() || ".*".contains(c))
}

fn has(list: &[String], item: &str) -> bool {
    list.iter().any(|listed| listed.eq_ignore_ascii_case(item))
}

fn texts(items: &[&str]) -> Vec<String> {
    items.iter().map(|item| (*item).to_owned()).collect()
}
