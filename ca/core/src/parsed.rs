//! Parses the fields of a DER certificate. The lint and peer verification use only these fields, so they check what was
//! actually encoded and not what the issuing code intended.

use std::net::IpAddr;

use crypto::hash::HashFunction;
use ipnet::IpNet;
use rustls::pki_types::alg_id;
use types::Time;
use x509_parser::der_parser::asn1_rs::Oid;
use x509_parser::extensions::{GeneralName, GeneralSubtree, ParsedExtension, X509Extension};
use x509_parser::oid_registry::{
    OID_NIST_HASH_SHA256, OID_NIST_HASH_SHA384, OID_NIST_HASH_SHA512, OID_PKCS1_RSASSAPSS,
};
use x509_parser::prelude::{FromDer, X509Certificate, X509Version};
use x509_parser::public_key::PublicKey;
use x509_parser::signature_algorithm::RsaSsaPssParams;
use x509_parser::x509::{AlgorithmIdentifier, SubjectPublicKeyInfo, X509Name};

use crate::der::{self, encode_signed, encode_tlv};

/// Key usage bits (RFC 5280 §4.2.1.3), as the parser numbers them.
pub(crate) mod usage {
    pub(crate) const DIGITAL_SIGNATURE: u16 = 1;
    pub(crate) const KEY_ENCIPHERMENT: u16 = 1 << 2;
    pub(crate) const KEY_CERT_SIGN: u16 = 1 << 5;
    pub(crate) const CRL_SIGN: u16 = 1 << 6;
    /// The usages that only a CA has.
    pub(crate) const SIGNS_CERTIFICATES: u16 = KEY_CERT_SIGN | CRL_SIGN;
}

/// Returns the modulus and exponent of a certificate's RSA key, big-endian and without leading zeros. Returns `None`
/// for other key types.
pub(crate) fn rsa_numbers(der: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    rsa_key_numbers(parse_x509(der).ok()?.public_key())
}

/// Like [`rsa_numbers`], for a public key.
pub(crate) fn rsa_key_numbers(spki: &SubjectPublicKeyInfo<'_>) -> Option<(Vec<u8>, Vec<u8>)> {
    let PublicKey::RSA(key) = spki.parsed().ok()? else { return None };
    let [modulus, exponent] = [key.modulus, key.exponent].map(|number| number.strip_prefix(&[0]).unwrap_or(number));
    Some((modulus.to_vec(), exponent.to_vec()))
}

/// The public key types for which certificates are issued.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum KeyKind {
    P256,
    P384,
    P521,
    Ed25519,
    /// ML-DSA, with the algorithm identifier of its parameter set.
    MlDsa(alg_id::AlgorithmIdentifier),
    Rsa,
    /// An RSA key that may make only PSS signatures (RFC 4055 §1.2).
    RsaPss,
    /// Any other type. Foreign authorities may use it, but certificates issued here may not.
    Other,
}

impl KeyKind {
    /// Returns the content of the AlgorithmIdentifier in a SubjectPublicKeyInfo of this type.
    pub(crate) const fn algorithm_id(self) -> Option<alg_id::AlgorithmIdentifier> {
        match self {
            Self::P256 => Some(alg_id::ECDSA_P256),
            Self::P384 => Some(alg_id::ECDSA_P384),
            Self::P521 => Some(alg_id::ECDSA_P521),
            Self::Ed25519 => Some(alg_id::ED25519),
            Self::MlDsa(id) => Some(id),
            Self::Rsa => Some(alg_id::RSA_ENCRYPTION),
            Self::RsaPss | Self::Other => None,
        }
    }
}

/// A subject alternative name, or a subtree of a name constraint (`GeneralName` in RFC 5280 §4.2.1.6).
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum AltName {
    Dns(String),
    Ip(IpAddr),
    Uri(String),
    Email(String),
    /// Only in name constraints.
    IpRange(IpNet),
    /// A distinguished name in DER.
    Directory(Vec<u8>),
    /// A type that Chancery never issues, or a malformed subtree.
    Other,
}

/// The fields of one X.509 certificate.
#[derive(Debug)]
pub(crate) struct ParsedCertificate {
    pub(crate) serial: Vec<u8>,
    /// The issuer and subject names in DER. They are compared byte for byte, as in path building.
    pub(crate) issuer: Vec<u8>,
    pub(crate) subject: Vec<u8>,
    pub(crate) not_before: Time,
    pub(crate) not_after: Time,
    pub(crate) key_kind: KeyKind,
    pub(crate) spki: Vec<u8>,
    pub(crate) point: Vec<u8>,
    pub(crate) names: Vec<AltName>,
    /// The bits of [`usage`], if it has the extension.
    pub(crate) key_usage: Option<u16>,
    /// The extended key usages as OIDs in DER, if it has the extension.
    pub(crate) purposes: Option<Vec<Vec<u8>>>,
    pub(crate) is_ca: bool,
    pub(crate) path_length: Option<u32>,
    pub(crate) permitted: Vec<AltName>,
    pub(crate) excluded: Vec<AltName>,
    pub(crate) subject_key_id: Option<Vec<u8>>,
    pub(crate) authority_key_id: Option<Vec<u8>>,
    /// The OID of every extension in DER, and whether it is critical.
    pub(crate) extensions: Vec<(Vec<u8>, bool)>,
}

impl ParsedCertificate {
    /// Parses exactly one X.509 v3 certificate. Fails if an extension is malformed or repeated.
    pub(crate) fn parse(der: &[u8]) -> Result<Self, String> {
        let certificate = parse_x509(der)?;
        if certificate.version != X509Version::V3 {
            return Err("the certificate is not X.509 version 3".to_owned());
        }
        match Self::from_x509(&certificate) {
            (parsed, None) => Ok(parsed),
            (_, Some(oid)) => Err(format!("extension {oid} is malformed or repeated")),
        }
    }

    /// Returns the fields of a certificate, and the OID of an extension that is malformed or repeated, if there is one.
    pub(crate) fn from_x509(certificate: &X509Certificate<'_>) -> (Self, Option<String>) {
        let tbs = &certificate.tbs_certificate;
        let mut defect = None;
        let mut parsed = Self {
            serial: tbs.raw_serial().to_vec(),
            issuer: tbs.issuer.as_raw().to_vec(),
            subject: tbs.subject.as_raw().to_vec(),
            not_before: time_from_seconds(tbs.validity.not_before.timestamp()),
            not_after: time_from_seconds(tbs.validity.not_after.timestamp()),
            key_kind: key_kind(&tbs.subject_pki),
            spki: tbs.subject_pki.raw.to_vec(),
            point: tbs.subject_pki.subject_public_key.data.to_vec(),
            names: Vec::new(),
            key_usage: None,
            purposes: None,
            is_ca: false,
            path_length: None,
            permitted: Vec::new(),
            excluded: Vec::new(),
            subject_key_id: None,
            authority_key_id: None,
            extensions: Vec::new(),
        };
        for extension in tbs.extensions() {
            let oid = encode_tlv(der::OID, extension.oid.as_bytes());
            if parsed.extensions.iter().any(|(seen, _)| *seen == oid) || parsed.add_extension(extension).is_none() {
                defect = Some(extension.oid.to_string());
            }
            parsed.extensions.push((oid, extension.critical));
        }
        (parsed, defect)
    }

    /// Returns the URIs among the subject alternative names.
    pub(crate) fn uris(&self) -> Vec<&str> {
        self.names
            .iter()
            .filter_map(|name| if let AltName::Uri(uri) = name { Some(uri.as_str()) } else { None })
            .collect()
    }

    /// Returns the subject's first attribute of a type from [`der::attribute`], if it is text.
    pub(crate) fn subject_attribute(&self, oid: &[u8]) -> Option<String> {
        let (_, subject) = X509Name::from_der(&self.subject).ok()?;
        let attribute = subject.iter_attributes().find(|attribute| attribute.attr_type().as_bytes() == oid)?;
        attribute.as_str().ok().map(str::to_owned)
    }

    /// Returns `None` if the extension is malformed.
    fn add_extension(&mut self, extension: &X509Extension<'_>) -> Option<()> {
        match extension.parsed_extension() {
            ParsedExtension::SubjectAlternativeName(names) => {
                self.names = names.general_names.iter().map(parse_name).collect::<Option<_>>()?;
            }
            ParsedExtension::KeyUsage(usage) => self.key_usage = Some(usage.flags),
            ParsedExtension::ExtendedKeyUsage(_) => {
                let (_, oids) = <Vec<Oid<'_>>>::from_der(extension.value).ok()?;
                self.purposes = Some(oids.iter().map(|oid| encode_tlv(der::OID, oid.as_bytes())).collect());
            }
            ParsedExtension::BasicConstraints(basic) => {
                self.is_ca = basic.ca;
                self.path_length = basic.path_len_constraint;
            }
            ParsedExtension::NameConstraints(constraints) => {
                self.permitted = constraints.permitted_subtrees.iter().flatten().map(parse_subtree).collect();
                self.excluded = constraints.excluded_subtrees.iter().flatten().map(parse_subtree).collect();
            }
            ParsedExtension::SubjectKeyIdentifier(id) => self.subject_key_id = Some(id.0.to_vec()),
            ParsedExtension::AuthorityKeyIdentifier(id) => {
                self.authority_key_id = id.key_identifier.as_ref().map(|id| id.0.to_vec());
            }
            ParsedExtension::ParseError { .. } | ParsedExtension::Unparsed => return None,
            _ => {}
        }
        Some(())
    }
}

/// Parses exactly one DER certificate of any version.
pub(crate) fn parse_x509(der: &[u8]) -> Result<X509Certificate<'_>, String> {
    match X509Certificate::from_der(der).map_err(|error| error.to_string())? {
        ([], certificate) => Ok(certificate),
        _ => Err("trailing bytes after the certificate".to_owned()),
    }
}

/// Returns true if a certificate or CSR is exactly the DER encoding of `SEQUENCE { signed part, algorithm, BIT STRING
/// }`. The signature does not cover this outer structure, and the parser is lenient about it.
pub(crate) fn is_canonical_signed(der: &[u8], signed_part: &[u8], algorithm: &[u8], signature: &[u8]) -> bool {
    der == encode_signed(signed_part, algorithm, signature)
}

/// Returns the type of a public key. The result is `Other` unless the key is in canonical DER, with a named curve (RFC
/// 5480 §2.1.1) and an uncompressed point where applicable.
pub(crate) fn key_kind(spki: &SubjectPublicKeyInfo<'_>) -> KeyKind {
    let key: &[u8] = spki.subject_public_key.data.as_ref();
    if is_pss_key(spki) {
        return KeyKind::RsaPss;
    }
    let kind = match (key.first(), key.len()) {
        (Some(4), 65) => KeyKind::P256,
        (Some(4), 97) => KeyKind::P384,
        (Some(4), 133) => KeyKind::P521,
        (_, 32) => KeyKind::Ed25519,
        (_, 1_312) => KeyKind::MlDsa(alg_id::ML_DSA_44),
        (_, 1_952) => KeyKind::MlDsa(alg_id::ML_DSA_65),
        (_, 2_592) => KeyKind::MlDsa(alg_id::ML_DSA_87),
        _ => KeyKind::Rsa,
    };
    // A SubjectPublicKeyInfo has the same layout as a signed structure without the signed part.
    let is_canonical =
        kind.algorithm_id().is_some_and(|id| is_canonical_signed(spki.raw, &[], &encode_tlv(0x30, &id), key));
    if is_canonical { kind } else { KeyKind::Other }
}

/// Returns whether a key is an RSASSA-PSS key in canonical DER, without parameters or with those of one SHA-2 function.
fn is_pss_key(spki: &SubjectPublicKeyInfo<'_>) -> bool {
    const OID: &[u8] = &[6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 10];
    /// The parameters are copied into the certificate. Those of SHA-2 have 52 bytes.
    const PARAMETER_BYTES_MAX: usize = 56;
    if spki.algorithm.algorithm != OID_PKCS1_RSASSAPSS {
        return false;
    }
    let parameters = match &spki.algorithm.parameters {
        None => Vec::new(),
        Some(given) if given.data.len() <= PARAMETER_BYTES_MAX && pss_hash(&spki.algorithm).is_some() => {
            encode_tlv(0x30, given.data)
        }
        Some(_) => return false,
    };
    is_canonical_signed(spki.raw, &[], &encode_tlv(0x30, &[OID, &parameters].concat()), &spki.subject_public_key.data)
}

/// Returns the hash function of an RSASSA-PSS algorithm identifier (RFC 4055 section 3.1), if it is SHA-256, SHA-384 or
/// SHA-512.
pub(crate) fn pss_hash(algorithm: &AlgorithmIdentifier<'_>) -> Option<HashFunction> {
    let parameters = algorithm.parameters.as_ref().filter(|_| algorithm.algorithm == OID_PKCS1_RSASSAPSS)?;
    let parameters = RsaSsaPssParams::try_from(parameters).ok()?;
    let hashes = [
        (OID_NIST_HASH_SHA256, HashFunction::Sha256),
        (OID_NIST_HASH_SHA384, HashFunction::Sha384),
        (OID_NIST_HASH_SHA512, HashFunction::Sha512),
    ];
    let hash_oid = &parameters.hash_algorithm()?.algorithm;
    hashes.into_iter().find(|(oid, _)| oid.as_bytes() == hash_oid.as_bytes()).map(|(_, hash)| hash)
}

pub(crate) fn time_from_seconds(seconds: i64) -> Time {
    Time(u64::try_from(seconds).unwrap_or(0).saturating_mul(1_000))
}

/// Returns `None` if the name is malformed.
fn parse_name(name: &GeneralName<'_>) -> Option<AltName> {
    Some(match name {
        GeneralName::DNSName(name) => AltName::Dns((*name).to_owned()),
        GeneralName::IPAddress(bytes) => AltName::Ip(parse_ip_address(bytes)?),
        GeneralName::URI(uri) => AltName::Uri((*uri).to_owned()),
        GeneralName::RFC822Name(address) => AltName::Email((*address).to_owned()),
        GeneralName::DirectoryName(name) => AltName::Directory(name.as_raw().to_vec()),
        GeneralName::Invalid(..) => return None,
        _ => AltName::Other,
    })
}

fn parse_subtree(subtree: &GeneralSubtree<'_>) -> AltName {
    let name = match &subtree.base {
        GeneralName::IPAddress(bytes) => parse_ip_range(bytes).map(AltName::IpRange),
        other => parse_name(other),
    };
    name.unwrap_or(AltName::Other)
}

/// Parses the address and mask of a name constraint.
pub(crate) fn parse_ip_range(bytes: &[u8]) -> Option<IpNet> {
    let (address, mask) = bytes.split_at(bytes.len() / 2);
    Some(IpNet::with_netmask(parse_ip_address(address)?, parse_ip_address(mask)?).ok()?.trunc())
}

pub(crate) fn parse_ip_address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}
