//! Challenge types and the responses that prove control of a name (RFC 8555 §8).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use types::named_enum;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

use super::Thumbprint;
use crate::der::encode_tlv;
use crate::pki::CertificateName;

/// The OID of the extension id-pe-acmeIdentifier, 1.3.6.1.5.5.7.1.31 (RFC 8737 §6.1).
const ACME_IDENTIFIER: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 1, 31];

named_enum! {
    /// A way to prove control of a DNS name or an IP address.
    #[derive(Serialize, Deserialize)]
    pub enum ChallengeKind {
        /// A file under `/.well-known/acme-challenge/` (RFC 8555 §8.3). It is not offered for wildcards.
        Http01 = "http-01",
        /// A TXT record at `_acme-challenge` (RFC 8555 §8.4).
        Dns01 = "dns-01",
        /// A certificate that is served for the ALPN protocol `acme-tls/1` (RFC 8737).
        TlsAlpn01 = "tls-alpn-01",
    }
}

impl ChallengeKind {
    /// Returns the challenge types on offer for a name.
    #[must_use]
    pub const fn offered(name: &CertificateName) -> &'static [Self] {
        match name {
            CertificateName::Wildcard(_) => &[Self::Dns01],
            CertificateName::Dns(_) => &[Self::Http01, Self::Dns01, Self::TlsAlpn01],
            CertificateName::Ip(_) => &[Self::Http01, Self::TlsAlpn01],
            CertificateName::Uri(_) | CertificateName::Email(_) | CertificateName::Common(_) => &[],
        }
    }

    /// Returns what the client must publish: the key authorization, or its digest as the TXT record.
    #[must_use]
    pub fn expected_response(self, token: &str, account_key: Thumbprint) -> String {
        let key_authorization = format!("{token}.{account_key}");
        match self {
            Self::Http01 | Self::TlsAlpn01 => key_authorization,
            Self::Dns01 => URL_SAFE_NO_PAD.encode(crypto::hash::sha256(key_authorization.as_bytes())),
        }
    }
}

/// Returns whether a certificate answers a `tls-alpn-01` challenge: its only alternative name is `name`, and a critical
/// extension has the digest of the key authorization (RFC 8737 §3).
#[must_use]
pub fn is_challenge_certificate(der: &[u8], name: &CertificateName, key_authorization: &str) -> bool {
    let Ok((_, certificate)) = X509Certificate::from_der(der) else { return false };
    let Ok(Some(names)) = certificate.subject_alternative_name() else { return false };
    let has_name = matches!(
        names.value.general_names.as_slice(),
        [only] if CertificateName::from_general_name(only).is_ok_and(|found| found == *name)
    );
    let expected = encode_tlv(0x04, &crypto::hash::sha256(key_authorization.as_bytes()));
    let mut proofs = certificate.extensions().iter().filter(|extension| extension.oid.as_bytes() == ACME_IDENTIFIER);
    has_name && proofs.next().is_some_and(|proof| proof.critical && proof.value == expected) && proofs.next().is_none()
}

/// Derives the token of an order's authorization from the order's random seed. It has 256 bits, in base64url.
#[must_use]
pub fn challenge_token(seed: &[u8; 32], index: usize) -> String {
    URL_SAFE_NO_PAD.encode(crypto::mac::hmac_sha256(seed, &[&(index as u64).to_be_bytes()]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn challenge_certificate_needs_one_name_and_a_critical_digest() {
        let signer = crypto::sign::P256Signer::generate();
        let is_accepted = |names: &[&str], key_authorization: &str, is_critical: bool| {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            let mut params = rcgen::CertificateParams::new(names).expect("valid names");
            let digest = crypto::hash::sha256(key_authorization.as_bytes());
            let mut proof = rcgen::CustomExtension::new_acme_identifier(&digest);
            proof.set_criticality(is_critical);
            params.custom_extensions.push(proof);
            params.serial_number = Some(1.into());
            let certificate = params.self_signed(&crate::keys::RcgenKey::new(&signer)).expect("encodes");
            is_challenge_certificate(certificate.der(), &"a.example".parse().expect("valid name"), "token.key")
        };
        assert!(is_accepted(&["A.example"], "token.key", true));
        assert!(!is_accepted(&["a.example"], "token.key", false));
        assert!(!is_accepted(&["a.example"], "token.other", true));
        assert!(!is_accepted(&["b.example"], "token.key", true));
        assert!(!is_accepted(&["a.example", "b.example"], "token.key", true));
    }

    #[test]
    fn responses_are_the_key_authorization_and_its_digest() {
        let key = Thumbprint([0; 32]);
        assert_eq!(ChallengeKind::Http01.expected_response("token", key), format!("token.{}", "A".repeat(43)));
        assert_eq!(ChallengeKind::Dns01.expected_response("token", key), "hdT_vAoOEmwDqsNj4epezD20aMYezi3D4_iDOyoTBHY");
        assert_ne!(challenge_token(&[1; 32], 0), challenge_token(&[1; 32], 1));
    }
}
