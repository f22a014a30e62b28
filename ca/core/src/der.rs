//! DER encoding of the parts of certificates, certificate requests and CRLs (RFC 5280 appendix A).

use time::OffsetDateTime;
use types::Time;

/// 9999-12-31T23:59:59Z, the latest time that X.509 can express. It means no expiry (RFC 5280 §4.1.2.5).
pub(crate) const NO_EXPIRY: Time = Time(253_402_300_799_000);

// Tags.
pub(crate) const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const OID: u8 = 0x06;
pub(crate) const ENUMERATED: u8 = 0x0a;
pub(crate) const UTF8_STRING: u8 = 0x0c;
pub(crate) const PRINTABLE_STRING: u8 = 0x13;
pub(crate) const IA5_STRING: u8 = 0x16;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
pub(crate) const SEQUENCE: u8 = 0x30;
pub(crate) const SET: u8 = 0x31;
const KEY_IDENTIFIER: u8 = 0x80;
pub(crate) const EMAIL: u8 = 0x81;
pub(crate) const DNS_NAME: u8 = 0x82;
pub(crate) const URI: u8 = 0x86;
pub(crate) const IP_ADDRESS: u8 = 0x87;

// OIDs of extensions under 2.5.29.
pub(crate) const SUBJECT_KEY_IDENTIFIER: &[u8] = &[OID, 3, 0x55, 29, 14];
pub(crate) const KEY_USAGE: &[u8] = &[OID, 3, 0x55, 29, 15];
pub(crate) const SUBJECT_ALT_NAME: &[u8] = &[OID, 3, 0x55, 29, 17];
pub(crate) const BASIC_CONSTRAINTS: &[u8] = &[OID, 3, 0x55, 29, 19];
pub(crate) const CRL_NUMBER: &[u8] = &[OID, 3, 0x55, 29, 20];
pub(crate) const REASON_CODE: &[u8] = &[OID, 3, 0x55, 29, 21];
pub(crate) const NAME_CONSTRAINTS: &[u8] = &[OID, 3, 0x55, 29, 30];
pub(crate) const CRL_DISTRIBUTION_POINTS: &[u8] = &[OID, 3, 0x55, 29, 31];
pub(crate) const AUTHORITY_KEY_IDENTIFIER: &[u8] = &[OID, 3, 0x55, 29, 35];
pub(crate) const POLICY_CONSTRAINTS: &[u8] = &[OID, 3, 0x55, 29, 36];
pub(crate) const EXTENDED_KEY_USAGE: &[u8] = &[OID, 3, 0x55, 29, 37];

// OIDs under 1.3.6.1.5.5.7.
pub(crate) const AUTHORITY_INFO_ACCESS: &[u8] = &[OID, 8, 0x2b, 6, 1, 5, 5, 7, 1, 1];
pub(crate) const SERVER_AUTH: &[u8] = &[OID, 8, 0x2b, 6, 1, 5, 5, 7, 3, 1];
pub(crate) const CLIENT_AUTH: &[u8] = &[OID, 8, 0x2b, 6, 1, 5, 5, 7, 3, 2];
pub(crate) const TIME_STAMPING: &[u8] = &[OID, 8, 0x2b, 6, 1, 5, 5, 7, 3, 8];
pub(crate) const OCSP: &[u8] = &[OID, 8, 0x2b, 6, 1, 5, 5, 7, 48, 1];
pub(crate) const CA_ISSUERS: &[u8] = &[OID, 8, 0x2b, 6, 1, 5, 5, 7, 48, 2];

/// The CSR attribute 1.2.840.113549.1.9.14 (RFC 2985 §5.4.2).
pub(crate) const EXTENSION_REQUEST: &[u8] = &[OID, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 14];
/// The AlgorithmIdentifier ecdsa-with-SHA256 (RFC 5758 §3.2).
pub(crate) const ECDSA_SHA256: &[u8] = &[SEQUENCE, 10, OID, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2];
/// The AlgorithmIdentifier ecdsa-with-SHA384 (RFC 5758 §3.2).
pub(crate) const ECDSA_SHA384: &[u8] = &[SEQUENCE, 10, OID, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 3];
/// The AlgorithmIdentifier sha256WithRSAEncryption with NULL parameters (RFC 4055 §5).
pub(crate) const RSA_SHA256: &[u8] = &[SEQUENCE, 13, OID, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 11, 5, 0];
/// The AlgorithmIdentifiers of ML-DSA (RFC 9881 §2).
pub(crate) const ML_DSA_44: &[u8] = &[SEQUENCE, 11, OID, 9, 0x60, 0x86, 0x48, 1, 0x65, 3, 4, 3, 17];
pub(crate) const ML_DSA_65: &[u8] = &[SEQUENCE, 11, OID, 9, 0x60, 0x86, 0x48, 1, 0x65, 3, 4, 3, 18];
pub(crate) const ML_DSA_87: &[u8] = &[SEQUENCE, 11, OID, 9, 0x60, 0x86, 0x48, 1, 0x65, 3, 4, 3, 19];

pub(crate) const TRUE: &[u8] = &[0x01, 1, 0xff];
pub(crate) const EMPTY_NAME: &[u8] = &[SEQUENCE, 0];

/// Subject attribute types (RFC 5280 appendix A.1), as the content bytes of their OIDs.
pub(crate) mod attribute {
    pub(crate) const COMMON_NAME: &[u8] = &[0x55, 4, 3];
    pub(crate) const SERIAL_NUMBER: &[u8] = &[0x55, 4, 5];
    pub(crate) const ORGANIZATION: &[u8] = &[0x55, 4, 10];
    pub(crate) const DN_QUALIFIER: &[u8] = &[0x55, 4, 46];
}

/// Encodes one tag-length-value.
pub(crate) fn encode_tlv(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes().into_iter().skip_while(|byte| *byte == 0);
    let mut der = Vec::with_capacity(content.len() + 4);
    match u8::try_from(content.len()) {
        Ok(short @ ..0x80) => der.extend([tag, short]),
        // The long form has the number of length bytes, at most eight, and then the length.
        _ => der.extend([tag, 0x80 | length.clone().count() as u8].into_iter().chain(length)),
    }
    der.extend_from_slice(content);
    der
}

/// Encodes a certificate, CSR or CRL from its signed part, algorithm and signature.
pub(crate) fn encode_signed(signed_part: &[u8], algorithm: &[u8], signature: &[u8]) -> Vec<u8> {
    sequence(&[signed_part, algorithm, &encode_tlv(BIT_STRING, &[&[0], signature].concat())])
}

/// Encodes a distinguished name from the type, the string tag and the value of each attribute.
pub(crate) fn name<'a>(attributes: impl IntoIterator<Item = (&'static [u8], u8, &'a str)>) -> Vec<u8> {
    let encode = |(oid, tag, value): (&[u8], u8, &str)| {
        encode_tlv(SET, &sequence(&[&encode_tlv(OID, oid), &encode_tlv(tag, value.as_bytes())]))
    };
    sequence(&[&attributes.into_iter().map(encode).collect::<Vec<_>>().concat()])
}

/// Encodes flags as a bit string that starts with the lowest flag and has no trailing zeros (X.690 §11.2.2).
pub(crate) fn named_bits(flags: u16) -> Vec<u8> {
    let unused = (flags.leading_zeros() % 8) as u8;
    match flags.reverse_bits().to_be_bytes() {
        [first, 0] => encode_tlv(BIT_STRING, &[unused, first]),
        [first, second] => encode_tlv(BIT_STRING, &[unused, first, second]),
    }
}

/// Returns the constructed, context-specific tag with this number.
pub(crate) const fn constructed(number: u8) -> u8 {
    0xa0 | number
}

pub(crate) fn sequence(members: &[&[u8]]) -> Vec<u8> {
    encode_tlv(SEQUENCE, &members.concat())
}

/// Encodes an unsigned big-endian number.
pub(crate) fn integer(number: &[u8]) -> Vec<u8> {
    let mut digits: Vec<u8> = number.iter().copied().skip_while(|digit| *digit == 0).collect();
    if digits.first().is_none_or(|first| *first >= 0x80) {
        digits.insert(0, 0);
    }
    encode_tlv(INTEGER, &digits)
}

/// Rounds a time down to one that X.509 can express.
pub(crate) fn whole_seconds(time: Time) -> Time {
    Time(time.min(NO_EXPIRY).as_unix_seconds() * 1_000)
}

/// Encodes a time in whole seconds, as UTCTime through 2049 and as GeneralizedTime afterward (RFC 5280 §4.1.2.5).
pub(crate) fn time(at: Time) -> Vec<u8> {
    match generalized_time(at).as_slice() {
        [_, _, digits @ ..] if digits < b"2050".as_slice() => encode_tlv(UTC_TIME, digits.get(2..).unwrap_or_default()),
        generalized => generalized.to_vec(),
    }
}

pub(crate) fn generalized_time(at: Time) -> Vec<u8> {
    let at = OffsetDateTime::UNIX_EPOCH + std::time::Duration::from_millis(whole_seconds(at).0);
    let year = at.year();
    let month = u8::from(at.month());
    let day = at.day();
    let (hour, minute, second) = at.time().as_hms();
    encode_tlv(GENERALIZED_TIME, format!("{year}{month:02}{day:02}{hour:02}{minute:02}{second:02}Z").as_bytes())
}

pub(crate) fn extension(oid: &[u8], critical: bool, value: &[u8]) -> Vec<u8> {
    let flag: &[u8] = if critical { TRUE } else { &[] };
    sequence(&[oid, flag, &encode_tlv(OCTET_STRING, value)])
}

pub(crate) fn authority_key_identifier(identifier: &[u8]) -> Vec<u8> {
    extension(AUTHORITY_KEY_IDENTIFIER, false, &sequence(&[&encode_tlv(KEY_IDENTIFIER, identifier)]))
}

/// Encodes DER as a PEM block with `label`, with LF line endings (RFC 7468).
#[must_use]
pub fn to_pem(label: &str, der: &[u8]) -> String {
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
        assert_eq!(time(Time::NEVER), b"\x18\x0f99991231235959Z");
    }

    #[test]
    fn lengths_and_bit_strings_are_minimal() {
        for (length, header) in
            [(0, &[4, 0][..]), (0x7f, &[4, 0x7f]), (0x80, &[4, 0x81, 0x80]), (256, &[4, 0x82, 1, 0])]
        {
            let content = vec![7; length];
            assert_eq!(encode_tlv(OCTET_STRING, &content), [header, &content].concat());
        }
        assert_eq!(named_bits(1), [3, 2, 7, 0x80]);
        assert_eq!(named_bits(0b110_0001), [3, 2, 1, 0b1000_0110]);
        assert_eq!(named_bits(1 << 7), [3, 2, 0, 1]);
        assert_eq!(named_bits(1 << 8 | 1 << 4), [3, 3, 7, 8, 0x80]);
    }
}
