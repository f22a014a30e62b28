//! DER encoding of the parts of certificates, certificate requests and CRLs (RFC 5280 appendix A).

use std::ops::Range;

use types::Time;
use x509_parser::prelude::FromDer;
use x509_parser::x509::SubjectPublicKeyInfo;

use crate::keys::key_identifier;
use crate::parsed::encode_tlv;
use crate::profile::x509_time;
use crate::{CaError, Serial};

// Tags.
const INTEGER: u8 = 0x02;
const OCTET_STRING: u8 = 0x04;
pub(super) const OID: u8 = 0x06;
pub(super) const ENUMERATED: u8 = 0x0a;
pub(super) const UTF8_STRING: u8 = 0x0c;
pub(super) const PRINTABLE_STRING: u8 = 0x13;
pub(super) const IA5_STRING: u8 = 0x16;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const SEQUENCE: u8 = 0x30;
pub(super) const SET: u8 = 0x31;
const KEY_IDENTIFIER: u8 = 0x80;
pub(super) const DNS_NAME: u8 = 0x82;
pub(super) const URI: u8 = 0x86;
pub(super) const IP_ADDRESS: u8 = 0x87;

// OIDs of extensions under 2.5.29.
const SUBJECT_KEY_IDENTIFIER: &[u8] = &[OID, 3, 0x55, 29, 14];
pub(super) const KEY_USAGE: &[u8] = &[OID, 3, 0x55, 29, 15];
pub(super) const SUBJECT_ALT_NAME: &[u8] = &[OID, 3, 0x55, 29, 17];
pub(super) const BASIC_CONSTRAINTS: &[u8] = &[OID, 3, 0x55, 29, 19];
pub(super) const CRL_NUMBER: &[u8] = &[OID, 3, 0x55, 29, 20];
pub(super) const REASON_CODE: &[u8] = &[OID, 3, 0x55, 29, 21];
pub(super) const NAME_CONSTRAINTS: &[u8] = &[OID, 3, 0x55, 29, 30];
pub(super) const CRL_DISTRIBUTION_POINTS: &[u8] = &[OID, 3, 0x55, 29, 31];
const AUTHORITY_KEY_IDENTIFIER: &[u8] = &[OID, 3, 0x55, 29, 35];
pub(super) const POLICY_CONSTRAINTS: &[u8] = &[OID, 3, 0x55, 29, 36];
pub(super) const EXTENDED_KEY_USAGE: &[u8] = &[OID, 3, 0x55, 29, 37];

// OIDs under 1.3.6.1.5.5.7.
pub(super) const AUTHORITY_INFO_ACCESS: &[u8] = &[OID, 8, 0x2b, 6, 1, 5, 5, 7, 1, 1];
pub(super) const SERVER_AUTH: &[u8] = &[OID, 8, 0x2b, 6, 1, 5, 5, 7, 3, 1];
pub(super) const CLIENT_AUTH: &[u8] = &[OID, 8, 0x2b, 6, 1, 5, 5, 7, 3, 2];
pub(super) const CA_ISSUERS: &[u8] = &[OID, 8, 0x2b, 6, 1, 5, 5, 7, 48, 2];

/// The CSR attribute 1.2.840.113549.1.9.14 (RFC 2985 §5.4.2).
pub(super) const EXTENSION_REQUEST: &[u8] = &[OID, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 14];
/// The AlgorithmIdentifier ecdsa-with-SHA384 (RFC 5758 §3.2).
pub(super) const ECDSA_SHA384: &[u8] = &[SEQUENCE, 10, OID, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 3];
/// The AlgorithmIdentifier sha256WithRSAEncryption with NULL parameters (RFC 4055 §5).
pub(super) const RSA_SHA256: &[u8] = &[SEQUENCE, 13, OID, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 11, 5, 0];

pub(super) const TRUE: &[u8] = &[0x01, 1, 0xff];
/// The key usages digitalSignature, keyCertSign and cRLSign.
pub(super) const CA_KEY_USAGE: &[u8] = &[0x03, 2, 1, 0b1000_0110];
/// The key usages digitalSignature and keyEncipherment.
pub(super) const RSA_KEY_USAGE: &[u8] = &[0x03, 2, 5, 0b1010_0000];
/// The key usage digitalSignature.
pub(super) const SIGNING_KEY_USAGE: &[u8] = &[0x03, 2, 7, 0b1000_0000];

/// The fields of a TBSCertificate. The byte strings are complete DER values.
pub(super) struct CertificateFields<'a> {
    pub(super) serial: Serial,
    pub(super) algorithm: &'a [u8],
    pub(super) issuer: &'a [u8],
    pub(super) validity: Range<Time>,
    pub(super) subject: &'a [u8],
    pub(super) spki: &'a [u8],
    pub(super) extensions: &'a [u8],
}

impl CertificateFields<'_> {
    /// Encodes the signed part of a version 3 certificate.
    pub(super) fn encode(&self) -> Vec<u8> {
        sequence(&[
            &encode_tlv(constructed(0), &integer(&[2])),
            &integer(self.serial.as_bytes()),
            self.algorithm,
            self.issuer,
            &sequence(&[&time(self.validity.start), &time(self.validity.end)]),
            self.subject,
            self.spki,
            &encode_tlv(constructed(3), self.extensions),
        ])
    }
}

/// Returns the constructed, context-specific tag with this number.
pub(super) const fn constructed(number: u8) -> u8 {
    0xa0 | number
}

pub(super) fn sequence(members: &[&[u8]]) -> Vec<u8> {
    encode_tlv(SEQUENCE, &members.concat())
}

/// Encodes an unsigned big-endian number.
pub(super) fn integer(number: &[u8]) -> Vec<u8> {
    let mut digits: Vec<u8> = number.iter().copied().skip_while(|digit| *digit == 0).collect();
    if digits.first().is_none_or(|first| *first >= 0x80) {
        digits.insert(0, 0);
    }
    encode_tlv(INTEGER, &digits)
}

/// Encodes a time in whole seconds, as UTCTime through 2049 and as GeneralizedTime afterward (RFC 5280 §4.1.2.5).
pub(super) fn time(at: Time) -> Vec<u8> {
    let at = x509_time(at);
    let (year, month, day, (hour, minute, second)) = (at.year(), u8::from(at.month()), at.day(), at.time().as_hms());
    let (tag, year) = if year < 2050 { (UTC_TIME, year % 100) } else { (GENERALIZED_TIME, year) };
    encode_tlv(tag, format!("{year:02}{month:02}{day:02}{hour:02}{minute:02}{second:02}Z").as_bytes())
}

pub(super) fn extension(oid: &[u8], critical: bool, value: &[u8]) -> Vec<u8> {
    let flag: &[u8] = if critical { TRUE } else { &[] };
    sequence(&[oid, flag, &encode_tlv(OCTET_STRING, value)])
}

pub(super) fn subject_key_identifier(spki: &[u8]) -> Result<Vec<u8>, CaError> {
    let (_, key) = SubjectPublicKeyInfo::from_der(spki).map_err(|error| CaError::Encode(error.to_string()))?;
    let identifier = key_identifier(&key.subject_public_key.data);
    Ok(extension(SUBJECT_KEY_IDENTIFIER, false, &encode_tlv(OCTET_STRING, &identifier)))
}

pub(super) fn authority_key_identifier(identifier: &[u8]) -> Vec<u8> {
    extension(AUTHORITY_KEY_IDENTIFIER, false, &sequence(&[&encode_tlv(KEY_IDENTIFIER, identifier)]))
}

pub(super) fn to_pem(label: &str, der: &[u8]) -> String {
    pem::encode_config(&pem::Pem::new(label, der), pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_minimal_and_positive() {
        assert_eq!(integer(&[0, 0]), [2, 1, 0]);
        assert_eq!(integer(&[0, 0x7f]), [2, 1, 0x7f]);
        assert_eq!(integer(&[0, 0, 0x80, 0]), [2, 3, 0, 0x80, 0]);
    }

    #[test]
    fn time_format_changes_in_2050() {
        assert_eq!(time(Time(2_524_607_999_999)), b"\x17\x0d491231235959Z");
        assert_eq!(time(Time(2_524_608_000_000)), b"\x18\x0f20500101000000Z");
    }
}
