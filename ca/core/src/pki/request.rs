//! Certificate signing requests for ordinary certificates. Only the public key and the names are used.

use types::Refusal;
use types::limits::{CERTIFICATE_NAMES_MAX, CSR_BYTES_MAX};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::cri_attributes::ParsedCriAttribute;
use x509_parser::extensions::ParsedExtension;
use x509_parser::prelude::FromDer;

use super::{CertificateName, excerpt};
use crate::RequestedKey;

const ASKS_FOR_CA: &str = "it asks for a CA certificate, which profiles do not issue";

/// The parts of a CSR that are used for issuance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CertificateRequest {
    /// The public key, whose possession the CSR's signature proved.
    pub key: RequestedKey,
    /// The subject alternative names without duplicates or, if there are none, the common name. May be empty.
    pub names: Vec<CertificateName>,
    /// The common name, if it is a DNS name or an IP address. ACME treats it as a requested name.
    pub common_name: Option<CertificateName>,
}

impl CertificateRequest {
    /// Parses a CSR (PKCS#10, DER) and verifies its signature.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the CSR is invalid, asks for a CA certificate, has too many names, or has a name
    /// that is neither a DNS name nor an IP address. Its common name counts only if it has no alternative names.
    pub fn from_csr(der: &[u8]) -> Result<Self, Refusal> {
        let key = RequestedKey::from_csr(der)?;
        let (names, common_name) = parse_names(der, true)?;
        Ok(Self { key, names: or_common_name(names, common_name.clone()), common_name })
    }

    /// Like [`Self::from_csr`], for a certificate that gets `names` instead of the CSR's names, whatever those are.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the CSR is invalid or asks for a CA certificate.
    pub fn with_names(der: &[u8], names: Vec<CertificateName>) -> Result<Self, Refusal> {
        let key = RequestedKey::from_csr(der)?;
        parse_names(der, false)?;
        Ok(Self { key, names, common_name: None })
    }

    /// Returns the names that [`Self::from_csr`] would return, without the cost of verifying the signature.
    ///
    /// # Errors
    /// Fails like [`Self::from_csr`], except that the key and the signature are not checked.
    pub fn unverified_names(der: &[u8]) -> Result<Vec<CertificateName>, Refusal> {
        parse_names(der, true).map(|(names, common_name)| or_common_name(names, common_name))
    }

    /// Like [`Self::unverified_names`], but returns the subject alternative names and the common name separately.
    ///
    /// # Errors
    /// Fails like [`Self::unverified_names`].
    pub fn unverified_parts(der: &[u8]) -> Result<(Vec<CertificateName>, Option<CertificateName>), Refusal> {
        parse_names(der, true)
    }
}

fn or_common_name(names: Vec<CertificateName>, common_name: Option<CertificateName>) -> Vec<CertificateName> {
    if names.is_empty() { common_name.into_iter().collect() } else { names }
}

/// Checks the extensions, and returns the alternative names and the common name if `uses_names` is set.
fn parse_names(der: &[u8], uses_names: bool) -> Result<(Vec<CertificateName>, Option<CertificateName>), Refusal> {
    let refuse = |problem: &str| Refusal::invalid(format!("invalid certificate request: {problem}"));
    if der.len() > CSR_BYTES_MAX {
        return Err(refuse(&format!("it is longer than {CSR_BYTES_MAX} bytes")));
    }
    let (_, request) = X509CertificationRequest::from_der(der).map_err(|_| refuse("it is malformed"))?;
    let info = &request.certification_request_info;
    let mut names = Vec::new();
    for attribute in info.iter_attributes() {
        let ParsedCriAttribute::ExtensionRequest(requested) = attribute.parsed_attribute() else { continue };
        for extension in &requested.extensions {
            match extension.parsed_extension() {
                ParsedExtension::SubjectAlternativeName(alternative) if uses_names => {
                    for name in &alternative.general_names {
                        let name = CertificateName::from_general_name(name);
                        let name = name.map_err(|refusal| refuse(&refusal.message))?;
                        if !names.contains(&name) {
                            names.push(name);
                        }
                        if names.len() > CERTIFICATE_NAMES_MAX {
                            return Err(refuse(&format!("it has more than {CERTIFICATE_NAMES_MAX} names")));
                        }
                    }
                }
                ParsedExtension::BasicConstraints(basic) if basic.ca => return Err(refuse(ASKS_FOR_CA)),
                ParsedExtension::KeyUsage(usage) if usage.key_cert_sign() || usage.crl_sign() => {
                    return Err(refuse(ASKS_FOR_CA));
                }
                ParsedExtension::ParseError { .. } => return Err(refuse("one of its extensions is malformed")),
                _ => {}
            }
        }
    }
    let common_name = info.subject.iter_common_name().next().and_then(|name| name.as_str().ok());
    let common_name = match common_name.filter(|_| uses_names).map(|text| (text, CertificateName::parse(text))) {
        Some((text, Err(_))) if names.is_empty() => {
            return Err(refuse(&format!(
                "it has no alternative names, and its common name `{}` is not a DNS name of letters, digits and \
                 hyphens: pass the names separately, or create another request",
                excerpt(text)
            )));
        }
        parsed => parsed.and_then(|(_, name)| name.ok()),
    };
    Ok((names, common_name))
}
