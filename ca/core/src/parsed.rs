//! Parses the fields of a DER certificate. The lint and peer verification use only these fields, so they check what was
//! actually encoded and not what the issuing code intended.

use std::net::IpAddr;

use crypto::hash::HashFunction;
use rustls::pki_types::alg_id;
use types::Time;
use x509_parser::der_parser::asn1_rs::Oid;
use x509_parser::extensions::{ExtendedKeyUsage, GeneralName, ParsedExtension};
use x509_parser::oid_registry::{
    OID_NIST_HASH_SHA256, OID_NIST_HASH_SHA384, OID_NIST_HASH_SHA512, OID_PKCS1_RSASSAPSS, OID_SIG_ECDSA_WITH_SHA256,
    OID_X509_SERIALNUMBER,
};
use x509_parser::prelude::{FromDer, X509Certificate, X509Version};
use x509_parser::public_key::PublicKey;
use x509_parser::signature_algorithm::RsaSsaPssParams;
use x509_parser::x509::{AlgorithmIdentifier, SubjectPublicKeyInfo};

/// Key usage bits (RFC 5280 §4.2.1.3), as the parser numbers them.
pub(crate) mod usage {
    pub(crate) const DIGITAL_SIGNATURE: u16 = 1;
    pub(crate) const KEY_ENCIPHERMENT: u16 = 1 << 2;
    pub(crate) const KEY_CERT_SIGN: u16 = 1 << 5;
    pub(crate) const CRL_SIGN: u16 = 1 << 6;
}

/// Subject attribute types (RFC 5280 appendix A.1), as the content bytes of their OIDs.
pub(crate) mod attribute {
    /// 2.5.4.3.
    pub(crate) const COMMON_NAME: &[u8] = &[0x55, 4, 3];
    /// 2.5.4.46.
    pub(crate) const DN_QUALIFIER: &[u8] = &[0x55, 4, 46];
}

/// Returns the modulus and exponent of a certificate's RSA key, big-endian and without leading zeros. Returns `None`
/// for other key types.
pub(crate) fn rsa_numbers(der: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    rsa_key_numbers(certificate.public_key())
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
            Self::Rsa => Some(alg_id::RSA_ENCRYPTION),
            Self::RsaPss | Self::Other => None,
        }
    }
}

/// Subject alternative names by type.
#[derive(Default, Debug)]
pub(crate) struct AltNames {
    pub(crate) critical: bool,
    pub(crate) uris: Vec<String>,
    pub(crate) dns: Vec<String>,
    pub(crate) addresses: Vec<IpAddr>,
    /// Number of names of any other type.
    pub(crate) other_count: usize,
}

/// The key usage extension.
#[derive(Debug)]
pub(crate) struct KeyUsageExtension {
    pub(crate) critical: bool,
    pub(crate) bits: u16,
}

/// The extended key usage extension: the two TLS purposes, and whether any other is present.
#[derive(Debug)]
pub(crate) struct Purposes {
    pub(crate) server: bool,
    pub(crate) client: bool,
    pub(crate) has_others: bool,
}

/// The basic constraints extension.
#[derive(Debug)]
pub(crate) struct BasicConstraintsExtension {
    pub(crate) critical: bool,
    pub(crate) is_ca: bool,
    pub(crate) path_length: Option<u32>,
}

/// The fields of one X.509 certificate.
#[derive(Debug)]
pub(crate) struct ParsedCertificate {
    pub(crate) serial: Vec<u8>,
    /// The issuer and subject names in DER. They are compared byte for byte, as in path building.
    pub(crate) issuer: Vec<u8>,
    pub(crate) subject: Vec<u8>,
    pub(crate) subject_is_empty: bool,
    /// The attributes of the subject in order, each with the content bytes of its OID. A value that is not text is
    /// empty.
    pub(crate) subject_attributes: Vec<(Vec<u8>, String)>,
    /// Whether the subject has an X.520 serialNumber attribute. This is unrelated to the certificate's serial number.
    pub(crate) subject_has_serial_number: bool,
    pub(crate) not_before: Time,
    pub(crate) not_after: Time,
    pub(crate) key_kind: KeyKind,
    pub(crate) spki: Vec<u8>,
    pub(crate) point: Vec<u8>,
    pub(crate) alt_names: Option<AltNames>,
    pub(crate) key_usage: Option<KeyUsageExtension>,
    pub(crate) purposes: Option<Purposes>,
    pub(crate) basic_constraints: Option<BasicConstraintsExtension>,
    pub(crate) subject_key_id: Option<Vec<u8>>,
    pub(crate) authority_key_id: Option<Vec<u8>>,
    /// OIDs of extensions that this crate never writes.
    pub(crate) other_extensions: Vec<String>,
    /// Whether both signature algorithm fields are ecdsa-with-SHA256 without parameters, and the outer structure is
    /// canonical DER.
    pub(crate) signed_with_p256: bool,
    pub(crate) signed_part: Vec<u8>,
    pub(crate) signature: Vec<u8>,
}

impl ParsedCertificate {
    /// Parses exactly one X.509 v3 certificate. Fails if an extension is malformed or repeated.
    pub(crate) fn parse(der: &[u8]) -> Result<Self, String> {
        let (rest, certificate) = X509Certificate::from_der(der).map_err(|error| error.to_string())?;
        let tbs = &certificate.tbs_certificate;
        if !rest.is_empty() {
            return Err("trailing bytes after the certificate".to_owned());
        }
        if tbs.version != X509Version::V3 {
            return Err("the certificate is not X.509 version 3".to_owned());
        }
        let ecdsa = |algorithm: &AlgorithmIdentifier<'_>| {
            algorithm.algorithm == OID_SIG_ECDSA_WITH_SHA256 && algorithm.parameters.is_none()
        };
        let signature: &[u8] = &certificate.signature_value.data;
        let mut parsed = Self {
            serial: tbs.raw_serial().to_vec(),
            issuer: tbs.issuer.as_raw().to_vec(),
            subject: tbs.subject.as_raw().to_vec(),
            subject_is_empty: tbs.subject.iter().next().is_none(),
            subject_attributes: (tbs.subject.iter_attributes())
                .map(|item| (item.attr_type().as_bytes().to_vec(), item.as_str().unwrap_or_default().to_owned()))
                .collect(),
            subject_has_serial_number: tbs.subject.iter_by_oid(&OID_X509_SERIALNUMBER).next().is_some(),
            not_before: time_from_seconds(tbs.validity.not_before.timestamp()),
            not_after: time_from_seconds(tbs.validity.not_after.timestamp()),
            key_kind: key_kind(&tbs.subject_pki),
            spki: tbs.subject_pki.raw.to_vec(),
            point: tbs.subject_pki.subject_public_key.data.to_vec(),
            alt_names: None,
            key_usage: None,
            purposes: None,
            basic_constraints: None,
            subject_key_id: None,
            authority_key_id: None,
            other_extensions: Vec::new(),
            signed_with_p256: ecdsa(&tbs.signature) && is_canonical_signed(der, tbs.as_ref(), ECDSA_SHA256, signature),
            signed_part: tbs.as_ref().to_vec(),
            signature: signature.to_vec(),
        };
        let mut seen = Vec::new();
        for extension in tbs.extensions() {
            if seen.contains(&&extension.oid) {
                return Err(format!("extension {} is repeated", extension.oid));
            }
            seen.push(&extension.oid);
            parsed.add_extension(&extension.oid, extension.critical, extension.parsed_extension())?;
        }
        Ok(parsed)
    }

    /// Returns true if the certificate is signed by the given P-256 key.
    pub(crate) fn is_signed_by(&self, spki: &[u8]) -> bool {
        self.signed_with_p256 && crypto::sign::verify_p256_spki(spki, &self.signed_part, &self.signature).is_ok()
    }

    fn add_extension(&mut self, oid: &Oid<'_>, critical: bool, extension: &ParsedExtension<'_>) -> Result<(), String> {
        match extension {
            ParsedExtension::SubjectAlternativeName(names) => {
                self.alt_names = Some(parse_alt_names(critical, &names.general_names)?);
            }
            ParsedExtension::KeyUsage(usage) => {
                self.key_usage = Some(KeyUsageExtension { critical, bits: usage.flags })
            }
            ParsedExtension::ExtendedKeyUsage(purposes) => self.purposes = Some(parse_purposes(purposes)),
            ParsedExtension::BasicConstraints(basic) => {
                self.basic_constraints = Some(BasicConstraintsExtension {
                    critical,
                    is_ca: basic.ca,
                    path_length: basic.path_len_constraint,
                });
            }
            ParsedExtension::SubjectKeyIdentifier(id) => self.subject_key_id = Some(id.0.to_vec()),
            ParsedExtension::AuthorityKeyIdentifier(id) => {
                self.authority_key_id = id.key_identifier.as_ref().map(|id| id.0.to_vec());
            }
            ParsedExtension::ParseError { .. } | ParsedExtension::Unparsed => {
                return Err(format!("extension {oid} is malformed"));
            }
            _ => self.other_extensions.push(oid.to_string()),
        }
        Ok(())
    }
}

/// ecdsa-with-SHA256 as a DER AlgorithmIdentifier (RFC 5758 §3.2: no parameters).
pub(crate) const ECDSA_SHA256: &[u8] = &[0x30, 0x0a, 0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03, 0x02];

/// Returns true if a certificate or CSR is exactly the DER encoding of `SEQUENCE { signed part, algorithm, BIT STRING
/// }`. The signature does not cover this outer structure, and the parser is lenient about it.
pub(crate) fn is_canonical_signed(der: &[u8], signed_part: &[u8], algorithm: &[u8], signature: &[u8]) -> bool {
    der == encode_signed(signed_part, algorithm, signature)
}

/// Encodes a certificate or CSR from its signed part, algorithm and signature.
pub(crate) fn encode_signed(signed_part: &[u8], algorithm: &[u8], signature: &[u8]) -> Vec<u8> {
    let bits = encode_tlv(0x03, &[&[0], signature].concat());
    encode_tlv(0x30, &[signed_part, algorithm, &bits].concat())
}

/// Encodes one DER tag-length-value.
pub(crate) fn encode_tlv(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    let significant: Vec<u8> = length.into_iter().skip_while(|byte| *byte == 0).collect();
    let mut der = vec![tag];
    match significant.as_slice() {
        [] => der.push(0),
        [short @ ..0x80] => der.push(*short),
        // DER long form: the number of length bytes, then the length. A usize has at most eight bytes, so the cast is
        // safe.
        long => {
            der.push(0x80 | long.len() as u8);
            der.extend_from_slice(long);
        }
    }
    der.extend_from_slice(content);
    der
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

fn parse_alt_names(critical: bool, names: &[GeneralName<'_>]) -> Result<AltNames, String> {
    let mut alt_names = AltNames { critical, ..AltNames::default() };
    for name in names {
        match name {
            GeneralName::URI(uri) => alt_names.uris.push((*uri).to_owned()),
            GeneralName::DNSName(name) => alt_names.dns.push((*name).to_owned()),
            GeneralName::IPAddress(bytes) => {
                alt_names.addresses.push(parse_ip_address(bytes).ok_or("an IP address is malformed")?)
            }
            GeneralName::Invalid(..) => return Err("a subject alternative name is malformed".to_owned()),
            _ => alt_names.other_count += 1,
        }
    }
    Ok(alt_names)
}

pub(crate) fn parse_ip_address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

fn parse_purposes(purposes: &ExtendedKeyUsage<'_>) -> Purposes {
    let ExtendedKeyUsage {
        any,
        server_auth,
        client_auth,
        code_signing,
        email_protection,
        time_stamping,
        ocsp_signing,
        other,
    } = purposes;
    Purposes {
        server: *server_auth,
        client: *client_auth,
        has_others: *any || *code_signing || *email_protection || *time_stamping || *ocsp_signing || !other.is_empty(),
    }
}
