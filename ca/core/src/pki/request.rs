//! Certificate signing requests for ordinary certificates. Only the public key and the names are used.

use types::Refusal;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::cri_attributes::ParsedCriAttribute;
use x509_parser::extensions::ParsedExtension;

use super::CertificateName;
use crate::csr::{RequestedKey, invalid_csr, parse};
use crate::limits::CERTIFICATE_NAMES_MAX;

const ASKS_FOR_CA: &str = "it asks for a CA certificate, which only a CA profile issues";

/// The parts of a CSR that are used for issuance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CertificateRequest {
    /// The public key, whose possession the CSR's signature proved.
    pub key: RequestedKey,
    /// The subject alternative names without duplicates. May be empty.
    pub names: Vec<CertificateName>,
    /// The subject's common name, which is not checked.
    pub common_name: Option<String>,
}

impl CertificateRequest {
    /// Parses a CSR (PKCS#10, DER) and verifies its signature.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the CSR is invalid, asks for a CA certificate, has too many names, or has an
    /// alternative name that no profile can allow.
    pub fn from_csr(der: &[u8]) -> Result<Self, Refusal> {
        let request = parse(der)?;
        let key = RequestedKey::from_request(der, &request)?;
        let (names, common_name) = parse_names(&request, true)?;
        Ok(Self { key, names, common_name })
    }

    /// Returns the key of a leaf's CSR, and ignores its names.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the CSR is invalid or asks for a CA certificate.
    pub fn leaf_key(der: &[u8]) -> Result<RequestedKey, Refusal> {
        let request = parse(der)?;
        let key = RequestedKey::from_request(der, &request)?;
        parse_names(&request, false)?;
        Ok(key)
    }

    /// Returns the key of a subordinate CA's CSR, and ignores its names and extensions.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the CSR is invalid.
    pub fn ca_key(der: &[u8]) -> Result<RequestedKey, Refusal> {
        RequestedKey::from_request(der, &parse(der)?)
    }

    /// Returns the alternative names and the common name, without the cost of verifying the signature.
    ///
    /// # Errors
    /// Fails like [`Self::from_csr`], except that the key and the signature are not checked.
    pub fn unverified_names(der: &[u8]) -> Result<(Vec<CertificateName>, Option<String>), Refusal> {
        parse_names(&parse(der)?, true)
    }
}

/// Returns the path length that a CA's CSR asks for, or 0.
#[must_use]
pub fn requested_path_length(csr: &[u8]) -> u8 {
    let length = |extension: &ParsedExtension<'_>| match extension {
        ParsedExtension::BasicConstraints(basic) => u8::try_from(basic.path_len_constraint?).ok(),
        _ => None,
    };
    parse(csr).ok().and_then(|request| request.requested_extensions()?.find_map(length)).unwrap_or(0)
}

/// Checks the extensions, and returns the alternative names and the common name if `uses_names` is set.
fn parse_names(
    request: &X509CertificationRequest<'_>,
    uses_names: bool,
) -> Result<(Vec<CertificateName>, Option<String>), Refusal> {
    let info = &request.certification_request_info;
    let mut names = Vec::new();
    for attribute in info.iter_attributes() {
        let ParsedCriAttribute::ExtensionRequest(requested) = attribute.parsed_attribute() else { continue };
        for extension in &requested.extensions {
            match extension.parsed_extension() {
                ParsedExtension::SubjectAlternativeName(alternative) if uses_names => {
                    for name in &alternative.general_names {
                        let name = CertificateName::from_general_name(name);
                        let name = name.map_err(|refusal| invalid_csr(&refusal.message))?;
                        if !names.contains(&name) {
                            names.push(name);
                        }
                        if names.len() > CERTIFICATE_NAMES_MAX {
                            return Err(invalid_csr(&format!("it has more than {CERTIFICATE_NAMES_MAX} names")));
                        }
                    }
                }
                ParsedExtension::BasicConstraints(basic) if basic.ca => return Err(invalid_csr(ASKS_FOR_CA)),
                ParsedExtension::KeyUsage(usage) if usage.key_cert_sign() || usage.crl_sign() => {
                    return Err(invalid_csr(ASKS_FOR_CA));
                }
                ParsedExtension::ParseError { .. } => return Err(invalid_csr("one of its extensions is malformed")),
                _ => {}
            }
        }
    }
    let common_name = info.subject.iter_common_name().next().and_then(|name| name.as_str().ok());
    Ok((names, common_name.filter(|text| !text.is_empty()).map(str::to_owned)))
}
