//! Certificate serial numbers: positive, fixed-length and with more than the required randomness (RFC 5280 §4.1.2.2;
//! CA/Browser Forum BR §7.1 requires 64 bits).
//!
//! An SVID's serial number also encodes the agent that requested it and the cluster sequence at signing. The cluster
//! sequence is a position in the Raft log that keeps increasing across restores. It tells whether an SVID was signed
//! before or after a revocation, without a clock or a list of issued certificates (`docs/spec/identities.md` §12).

use serde::{Deserialize, Serialize};
use types::SpkiHash;

use crate::parsed::ParsedCertificate;

/// A 20-byte certificate serial number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Serial([u8; 20]);

/// Number of leading random bytes. Two of their bits are fixed.
const RANDOM_BYTES: usize = 9;
/// Number of bytes for the cluster sequence (`types::Sequence`), which has 53 bits.
const SEQUENCE_BYTES: usize = 7;
/// One in this many signatures of short-lived certificates is verified, to detect faulty hardware (ADR 0017).
const SIGNATURES_PER_CHECK: u8 = 32;

impl Serial {
    /// A value that sorts before every serial number, for use as the start of a range.
    pub const MIN: Self = Self([0; 20]);

    /// Creates a serial number from random bytes. The first bit is cleared to make it positive, and the second is set
    /// so that it is never zero or shorter than 20 bytes.
    #[must_use]
    pub fn from_random(random: [u8; 32]) -> Self {
        let mut bytes = [0; 20];
        bytes.iter_mut().zip(random).for_each(|(byte, source)| *byte = source);
        if let Some(first) = bytes.first_mut() {
            *first = *first & 0x7f | 0x40;
        }
        Self(bytes)
    }

    /// Creates the serial number of an SVID that is signed at `sequence` (`types::Sequence`) for the agent with the
    /// given key hash.
    #[must_use]
    pub fn for_svid(random: [u8; 32], sequence: u64, agent: &SpkiHash) -> Self {
        let [_, sequence @ ..] = sequence.to_be_bytes();
        let mut bytes = random;
        let tail = sequence.into_iter().chain(agent.0);
        bytes.iter_mut().skip(RANDOM_BYTES).zip(tail).for_each(|(byte, value)| *byte = value);
        Self::from_random(bytes)
    }

    /// Returns the serial number of a DER certificate, if it has Chancery's format.
    #[must_use]
    pub fn from_certificate(der: &[u8]) -> Option<Self> {
        ParsedCertificate::parse(der).ok().and_then(|parsed| Self::from_bytes(&parsed.serial))
    }

    /// Converts raw serial number bytes. Returns `None` unless there are exactly 20.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    /// Converts the contents of a DER INTEGER, as another CA may have chosen it. Returns `None` unless it is positive
    /// and fits in 20 bytes.
    #[must_use]
    pub fn from_integer(integer: &[u8]) -> Option<Self> {
        let digits: Vec<u8> = integer.iter().copied().skip_while(|digit| *digit == 0).collect();
        let padded = [vec![0; 20_usize.checked_sub(digits.len())?], digits].concat();
        Self::from_bytes(&padded).filter(|serial| *serial != Self::MIN && integer.first() < Some(&0x80))
    }

    /// Parses 40 lowercase hexadecimal digits.
    #[must_use]
    pub fn from_hex(text: &str) -> Option<Self> {
        let is_hex = |digit: u8| matches!(digit, b'0'..=b'9' | b'a'..=b'f');
        let mut bytes = [0; 20];
        if text.len() != 2 * bytes.len() || !text.bytes().all(is_hex) {
            return None;
        }
        for (index, byte) in bytes.iter_mut().enumerate() {
            *byte = u8::from_str_radix(text.get(2 * index..2 * index + 2)?, 16).ok()?;
        }
        Some(Self(bytes))
    }

    /// Returns the cluster sequence (`types::Sequence`) at which the SVID was signed.
    #[must_use]
    pub fn sequence(&self) -> u64 {
        let digits = self.0.iter().skip(RANDOM_BYTES).take(SEQUENCE_BYTES);
        digits.fold(0, |sequence, byte| sequence << 8 | u64::from(*byte))
    }

    /// Returns the first four bytes of the key hash of the agent that requested the SVID.
    #[must_use]
    pub fn agent(&self) -> [u8; 4] {
        let [.., a, b, c, d] = self.0;
        [a, b, c, d]
    }

    /// Returns the 20 bytes in big-endian order.
    #[must_use]
    pub const fn as_bytes(&self) -> &[u8; 20] {
        &self.0
    }

    /// Formats the serial number as lowercase hexadecimal.
    #[must_use]
    pub fn to_hex(self) -> String {
        types::id::to_hex(&self.0)
    }

    /// Returns whether the certificate is in the random sample whose signatures are verified.
    pub(crate) const fn is_sampled(self) -> bool {
        let [random, ..] = self.0;
        random.is_multiple_of(SIGNATURES_PER_CHECK)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serials_are_positive_with_fixed_length() {
        assert_eq!(Serial::from_random([0; 32]).to_hex(), format!("40{}", "00".repeat(19)));
        assert_eq!(Serial::from_random([0xff; 32]).to_hex(), format!("7f{}", "ff".repeat(19)));
    }

    #[test]
    fn serials_of_other_cas_are_padded() {
        assert_eq!(Serial::from_integer(&[0, 0x80, 1]).map(Serial::to_hex), Some(format!("{:040x}", 0x8001)));
        for invalid in [[].as_slice(), &[0], &[0x80, 1], &[1; 21]] {
            assert_eq!(Serial::from_integer(invalid), None, "{invalid:?}");
        }
    }

    #[test]
    fn svid_serial_encodes_sequence_and_agent() {
        let serial = Serial::for_svid([0xff; 32], 0x1f_2233_4455_6677, &SpkiHash([0xa1; 32]));
        assert_eq!(serial.to_hex(), "7fffffffffffffffff1f223344556677a1a1a1a1");
        assert_eq!((serial.sequence(), serial.agent()), (0x1f_2233_4455_6677, [0xa1; 4]));
        assert_eq!(Serial::from_hex(&serial.to_hex()), Some(serial));
        assert_eq!(Serial::from_bytes(serial.as_bytes()), Some(serial));
        for other in ["", "7F", &"A".repeat(40), &"0".repeat(41)] {
            assert_eq!(Serial::from_hex(other), None, "{other}");
        }
    }
}
