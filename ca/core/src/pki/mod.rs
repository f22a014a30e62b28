//! Ordinary X.509 certificates under a company's PKI: the keys and chains of certificate issuers, profiles, issuance
//! and CRLs. The behavior is specified in `docs/spec/pki.md`.
//!
//! Certificates are encoded here and not by `rcgen`, which cannot copy a CA's subject byte for byte: it loses repeated
//! attributes, such as `DC`, and string types.

mod chain;
mod constraints;
mod crl;
mod der;
mod inspect;
mod key;
mod leaf;
mod name;
mod path;
mod profile;
mod request;
mod scope;
mod subject;
#[cfg(test)]
mod tests;

pub use chain::Chain;
pub use crl::{CrlContents, RevocationReason, RevokedCertificate, crl_pem, read_crl, sign_crl};
pub use inspect::{CertificateInfo, inspect};
pub use key::{IssuerKey, IssuerKeyType};
pub use leaf::{IssuerUrls, Leaf, LeafRequest, check_issuance, issue};
pub use name::{CertificateName, IpRange};
pub use profile::{LeafKeyType, Profile, Usage};
pub use request::CertificateRequest;
pub use scope::NameScope;
pub use subject::Subject;

/// Shortens untrusted text for an error message, and drops its control characters.
fn excerpt(text: &str) -> String {
    text.chars().filter(|character| !character.is_control()).take(120).collect()
}
