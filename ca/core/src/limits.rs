//! The limits that only this crate needs (invariant 11), and the shared ones of [`types::limits`].

use types::Millis;
pub use types::limits::*;

/// While no authority can sign, how long activation waits for unresponsive agents to acknowledge the bundle (ADR 0014).
pub const EMERGENCY_ACK_TIMEOUT: Millis = Millis::from_secs(20);
/// Maximum age of a token or an AWS instance identity document that enrolls an agent. Kubernetes replaces a token at
/// least once a day.
pub const EVIDENCE_AGE_MAX: Millis = Millis::from_hours(25);
/// Maximum number of conditions of an attestor.
pub const ATTESTOR_CONDITIONS_MAX: usize = 16;
/// Maximum total size of the keys or certificates that an attestor trusts.
pub const ATTESTOR_TRUST_BYTES_MAX: usize = 64 * 1_024;
/// Maximum number of trust domains that one registration entry federates with.
pub const FEDERATES_WITH_MAX: usize = 16;
/// Maximum length of a bundle endpoint URL.
pub const ENDPOINT_URL_BYTES_MAX: usize = 2_048;
/// Maximum number of an OIDC issuer's keys tried for one JWT. It limits the work that an unauthenticated client can
/// cause.
pub const ISSUER_KEYS_TRIED_MAX: usize = 8;
/// Maximum total length of an entry's selectors. Every node and agent keeps them in memory.
pub const SELECTORS_BYTES_MAX: usize = 5_120;
/// Maximum length of one selector.
pub const SELECTOR_BYTES_MAX: usize = 4_096 + 16;
/// Maximum length of an SVID hint (SPIFFE Workload API §5.2.1).
pub const HINT_BYTES_MAX: usize = 1_024;

/// How long an authority may sign.
pub const AUTHORITY_ACTIVE_PERIOD: Millis = Millis::from_hours(60);
/// How long an authority stays in the bundle after it stops signing.
pub const AUTHORITY_DRAIN_PERIOD: Millis = Millis::from_hours(28);
/// How long a new authority waits for the certificate of the lasting root's issuer, if no other authority has one.
pub const AUTHORITY_CERTIFICATE_TIMEOUT: Millis = Millis::from_secs(30);
/// How long before its signing deadline the last certified authority is replaced by one without a certificate.
pub const UNCERTIFIED_ROTATION_LEAD: Millis = Millis::from_secs(300);
/// Maximum number of external X.509 roots in the bundle, and of external JWT keys.
pub const EXTERNAL_AUTHORITIES_MAX: usize = 32;
/// Maximum length of the ID of an external JWT key.
pub const EXTERNAL_KEY_ID_BYTES_MAX: usize = 128;
/// Minimum lifetime of an ordinary certificate.
pub const LEAF_TTL_MIN: Millis = Millis::from_secs(300);
/// Maximum length of a URI or email address in a certificate, and of a pattern in a certificate profile.
pub const CERTIFICATE_NAME_BYTES_MAX: usize = 255;
/// Maximum size of the options of a Vault role, which its certificate profile stores.
pub const VAULT_ROLE_BYTES_MAX: usize = 4 * 1_024;
/// Maximum number of entries in the CRL of an imported CA. With 26 bytes each, they fit in one message.
pub const IMPORTED_CRL_ENTRIES_MAX: usize = 150_000;
/// Maximum length of a certificate issuer's subject as text.
pub const ISSUER_SUBJECT_BYTES_MAX: usize = 512;
/// Maximum number of certificates in a certificate issuer's chain, including its own and the root.
pub const ISSUER_CHAIN_LENGTH_MAX: usize = 6;

// Detection and response.

/// Maximum size of the body of an ACME request.
pub const ACME_REQUEST_BYTES_MAX: usize = 64 * 1_024;
/// Maximum number of contacts of an ACME account.
pub const ACME_CONTACTS_MAX: usize = 4;
/// Maximum length of a contact URL.
pub const ACME_CONTACT_BYTES_MAX: usize = 256;
