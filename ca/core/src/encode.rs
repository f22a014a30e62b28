//! Encodes and signs every certificate that Chancery creates (RFC 5280 §4).
//!
//! `rcgen` cannot do this. It cannot copy an issuer's name byte for byte, because it loses string types and repeated
//! attributes such as `DC`, and it cannot certify P-521 or RSA-PSS keys without a crypto backend of its own.

use std::net::IpAddr;

use crypto::sign::P256Signer;

use crate::der::{self, constructed, encode_signed, encode_tlv, extension, sequence};
use crate::error::CaError;
use crate::lint::{LintedCertificate, lint};
use crate::parsed::{AltName, ParsedCertificate};
use crate::spec::{CertificateSpec, IssuerUrls};

/// A private key that signs certificates. It can be in memory or in an HSM.
pub trait Signer {
    /// Returns the DER AlgorithmIdentifier of this key's signatures.
    fn algorithm(&self) -> &'static [u8];

    /// Signs a message. An ECDSA signature is in DER.
    ///
    /// # Errors
    /// Fails if the key cannot be used.
    fn signature(&self, message: &[u8]) -> Result<Vec<u8>, CaError>;
}

impl Signer for P256Signer {
    fn algorithm(&self) -> &'static [u8] {
        der::ECDSA_SHA256
    }

    fn signature(&self, message: &[u8]) -> Result<Vec<u8>, CaError> {
        Ok(self.sign(message))
    }
}

impl CertificateSpec<'_> {
    /// Signs the certificate with its own key, and lints it.
    pub(crate) fn self_sign(&self, signer: &dyn Signer) -> Result<LintedCertificate, CaError> {
        self.sign_with(None, signer, true)
    }

    /// Signs the certificate under `issuer`, or else as its own issuer, and lints it. The lint verifies the signature
    /// only if `verify_signature` is set.
    pub(crate) fn sign_with(
        &self,
        issuer: Option<&ParsedCertificate>,
        signer: &dyn Signer,
        verify_signature: bool,
    ) -> Result<LintedCertificate, CaError> {
        let key_id = self.key.key_identifier();
        let (issuer_name, issuer_key_id) = match issuer {
            Some(issuer) => (&issuer.subject, issuer.subject_key_id.as_deref().unwrap_or_default()),
            None => (&self.subject, key_id.as_slice()),
        };
        let body = sequence(&[
            &encode_tlv(constructed(0), &der::integer(&[2])),
            &der::integer(self.serial.as_bytes()),
            signer.algorithm(),
            issuer_name,
            &sequence(&[&der::time(self.validity.start), &der::time(self.validity.end)]),
            &self.subject,
            self.key.spki_der(),
            &encode_tlv(constructed(3), &self.extensions(&key_id, Some(issuer_key_id))),
        ]);
        let signed = encode_signed(&body, signer.algorithm(), &signer.signature(&body)?);
        Ok(lint(signed, self, issuer, verify_signature)?)
    }

    /// Encodes the extensions. Those of a CSR have no issuer's key identifier.
    pub(crate) fn extensions(&self, key_id: &[u8], issuer_key_id: Option<&[u8]>) -> Vec<u8> {
        let mut all = issuer_key_id.map(der::authority_key_identifier).unwrap_or_default();
        let mut add = |oid: &[u8], critical: bool, value: &[u8]| all.extend(extension(oid, critical, value));
        if !self.names.is_empty() {
            let names: Vec<_> = self.names.iter().map(general_name).collect();
            add(der::SUBJECT_ALT_NAME, self.has_empty_subject(), &sequence(&[&names.concat()]));
        }
        add(der::KEY_USAGE, true, &der::named_bits(self.key_usage));
        if !self.purposes.is_empty() {
            add(der::EXTENDED_KEY_USAGE, self.has_critical_purposes(), &sequence(&[&self.purposes.concat()]));
        }
        add(der::SUBJECT_KEY_IDENTIFIER, false, &encode_tlv(der::OCTET_STRING, key_id));
        let ca = self.path_length.map(|length| [der::TRUE, &der::integer(&[length])].concat());
        add(der::BASIC_CONSTRAINTS, true, &sequence(&[&ca.unwrap_or_default()]));
        if !self.permitted.is_empty() || !self.excluded.is_empty() {
            add(der::NAME_CONSTRAINTS, true, &sequence(&[&subtrees(0, &self.permitted), &subtrees(1, &self.excluded)]));
        }
        sequence(&[&all, &self.urls.map(url_extensions).unwrap_or_default()])
    }
}

fn url_extensions(urls: &IssuerUrls) -> Vec<u8> {
    let uri = |url: &str| encode_tlv(der::URI, url.as_bytes());
    let point = sequence(&[&encode_tlv(constructed(0), &encode_tlv(constructed(0), &uri(&urls.crl)))]);
    let access =
        [sequence(&[der::OCSP, &uri(&urls.ocsp)]), sequence(&[der::CA_ISSUERS, &uri(&urls.certificate)])].concat();
    [
        extension(der::CRL_DISTRIBUTION_POINTS, false, &sequence(&[&point])),
        extension(der::AUTHORITY_INFO_ACCESS, false, &sequence(&[&access])),
    ]
    .concat()
}

/// Encodes one list of a name constraints extension, which is left out if it is empty.
fn subtrees(tag: u8, names: &[AltName]) -> Vec<u8> {
    let subtrees: Vec<u8> = names.iter().flat_map(|name| sequence(&[&general_name(name)])).collect();
    if names.is_empty() { subtrees } else { encode_tlv(constructed(tag), &subtrees) }
}

fn general_name(name: &AltName) -> Vec<u8> {
    let octets = |address: IpAddr| match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    match name {
        AltName::Email(address) => encode_tlv(der::EMAIL, address.as_bytes()),
        AltName::Dns(name) => encode_tlv(der::DNS_NAME, name.as_bytes()),
        AltName::Directory(name) => encode_tlv(constructed(4), name),
        AltName::Uri(uri) => encode_tlv(der::URI, uri.as_bytes()),
        AltName::Ip(address) => encode_tlv(der::IP_ADDRESS, &octets(*address)),
        AltName::IpRange(range) => {
            encode_tlv(der::IP_ADDRESS, &[octets(range.network()), octets(range.netmask())].concat())
        }
        // The lint refuses it.
        AltName::Other => Vec::new(),
    }
}
