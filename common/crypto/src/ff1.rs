//! FF1 format-preserving encryption with AES-256 (NIST SP 800-38G).
//!
//! FF1 permutes the strings of a given length and radix. It is deterministic and not authenticated: every string
//! decrypts under every key. The arithmetic on the input does not run in constant time.

use aes::Aes256Enc;
use fpe::ff1::{FF1, FlexibleNumeralString, NumeralString, Operations};

/// An expanded AES-256 key for strings of one radix. The key is zeroized on drop.
pub struct Ff1 {
    cipher: FF1<Aes256Enc>,
    radix: u32,
}

/// Whether to encrypt or decrypt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Direction {
    /// From plaintext to ciphertext.
    Encrypt,
    /// From ciphertext to plaintext.
    Decrypt,
}

/// The radix or the input is outside FF1's domain.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("FF1 needs a radix from 2 to 65,536, numerals below the radix, and at least a million possible values")]
pub struct DomainError;

impl Ff1 {
    /// Expands a key.
    ///
    /// # Errors
    /// Fails if the radix is not between 2 and 65,536.
    pub fn new(key: &[u8; 32], radix: u32) -> Result<Self, DomainError> {
        Ok(Self { cipher: FF1::new(key, radix).map_err(|_| DomainError)?, radix })
    }

    /// Encrypts or decrypts a string of numerals, most significant first. The time is quadratic in its length.
    ///
    /// # Errors
    /// Fails if a numeral is not below the radix, or if there are fewer than a million strings of this length
    /// (SP 800-38G revision 1).
    pub fn apply(&self, direction: Direction, tweak: &[u8], numerals: Vec<u16>) -> Result<Vec<u16>, DomainError> {
        let radix = u128::from(self.radix);
        let half_domain = u32::try_from(numerals.len().div_ceil(2)).ok().and_then(|len| radix.checked_pow(len));
        if half_domain.is_some_and(|size| size <= SHORT_HALF_DOMAIN_MAX) {
            self.run(direction, tweak, &ShortString { radix, numerals }).map(|result| result.numerals)
        } else {
            self.run(direction, tweak, &FlexibleNumeralString::from(numerals)).map(Vec::from)
        }
    }

    fn run<S: NumeralString>(&self, direction: Direction, tweak: &[u8], input: &S) -> Result<S, DomainError> {
        let result = match direction {
            Direction::Encrypt => self.cipher.encrypt(tweak, input),
            Direction::Decrypt => self.cipher.decrypt(tweak, input),
        };
        result.map_err(|_| DomainError)
    }
}

/// Up to this size, a half takes 8 bytes and a round's output 12, so both fit in a `u128`.
const SHORT_HALF_DOMAIN_MAX: u128 = 1 << 64;

/// A string whose halves are machine integers. This avoids allocating big integers in every round.
struct ShortString {
    radix: u128,
    numerals: Vec<u16>,
}

/// Half of a [`ShortString`], as a number below `modulus`, which is `radix` to the power of `len`.
struct Half {
    radix: u128,
    len: usize,
    modulus: u128,
    value: u128,
}

/// The last `len` bytes of a big-endian integer.
struct HalfBytes {
    bytes: [u8; 16],
    len: usize,
}

impl NumeralString for ShortString {
    type Ops = Half;

    fn is_valid(&self, radix: u32) -> bool {
        self.numerals.iter().all(|numeral| u32::from(*numeral) < radix)
    }

    fn numeral_count(&self) -> usize {
        self.numerals.len()
    }

    fn split(&self) -> (Half, Half) {
        let (left, right) = self.numerals.split_at(self.numerals.len() / 2);
        (Half::new(self.radix, left), Half::new(self.radix, right))
    }

    fn concat(left: Half, right: Half) -> Self {
        let mut numerals = Vec::with_capacity(left.len + right.len);
        for half in [&right, &left] {
            let mut value = half.value;
            for _ in 0..half.len {
                numerals.push((value % half.radix) as u16);
                value /= half.radix;
            }
        }
        numerals.reverse();
        Self { radix: left.radix, numerals }
    }
}

impl Half {
    fn new(radix: u128, numerals: &[u16]) -> Self {
        let (modulus, value) = numerals
            .iter()
            .fold((1, 0), |(modulus, value), numeral| (modulus * radix, value * radix + u128::from(*numeral)));
        Self { radix, len: numerals.len(), modulus, value }
    }

    /// Reads a big-endian number and reduces it by the modulus.
    fn reduce(&self, bytes: impl Iterator<Item = u8>) -> u128 {
        bytes.fold(0_u128, |number, byte| (number << 8) | u128::from(byte)) % self.modulus
    }
}

// In every round, FF1's `m` is the length of the half that changes, so `radix^m` is that half's modulus.
impl Operations for Half {
    type Bytes = HalfBytes;

    fn numeral_count(&self) -> usize {
        self.len
    }

    fn to_be_bytes(&self, _radix: u32, len: usize) -> HalfBytes {
        HalfBytes { bytes: self.value.to_be_bytes(), len }
    }

    fn add_mod_exp(self, other: impl Iterator<Item = u8>, _radix: u32, _m: usize) -> Self {
        Self { value: (self.value + self.reduce(other)) % self.modulus, ..self }
    }

    fn sub_mod_exp(self, other: impl Iterator<Item = u8>, _radix: u32, _m: usize) -> Self {
        Self { value: (self.value + self.modulus - self.reduce(other)) % self.modulus, ..self }
    }
}

impl AsRef<[u8]> for HalfBytes {
    fn as_ref(&self) -> &[u8] {
        self.bytes.split_at(self.bytes.len().saturating_sub(self.len)).1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cipher(radix: u32) -> Ff1 {
        let key = hex::decode("2b7e151628aed2a6abf7158809cf4f3cef4359d8d580aa4f7f036d6f04fc6a94").expect("hex");
        Ff1::new(&key.try_into().expect("32 bytes"), radix).expect("valid radix")
    }

    /// Samples 7 to 9 of NIST's FF1 examples, which are the ones for AES-256.
    #[test]
    fn matches_nist_samples() {
        let numerals = |text: &str| text.chars().map(|c| c.to_digit(36).expect("digit") as u16).collect::<Vec<_>>();
        for (radix, tweak, plaintext, ciphertext) in [
            (10, "", "0123456789", "6657667009"),
            (10, "39383736353433323130", "0123456789", "1001623463"),
            (36, "3737373770717273373737", "0123456789abcdefghi", "xs8a0azh2avyalyzuwd"),
        ] {
            let cipher = cipher(radix);
            let tweak = hex::decode(tweak).expect("hex");
            assert_eq!(cipher.apply(Direction::Encrypt, &tweak, numerals(plaintext)), Ok(numerals(ciphertext)));
            assert_eq!(cipher.apply(Direction::Decrypt, &tweak, numerals(ciphertext)), Ok(numerals(plaintext)));
        }
    }

    /// The lengths run from the shortest valid string to just past the longest [`ShortString`].
    #[test]
    fn short_strings_agree_with_big_integers() {
        for (radix, lengths) in [(2, 20..=130), (10, 6..=40), (26, 5..=28), (255, 3..=18), (65_536, 2..=10)] {
            let cipher = cipher(radix);
            for len in lengths {
                let mixed: Vec<u16> = (0..len).map(|index: u32| ((index * 7_919 + len) % radix) as u16).collect();
                let highest = vec![(radix - 1) as u16; mixed.len()];
                for (direction, input) in [(Direction::Encrypt, highest), (Direction::Decrypt, mixed)] {
                    let expected = cipher.run(direction, b"tweak", &FlexibleNumeralString::from(input.clone()));
                    let expected = Vec::from(expected.expect("valid input"));
                    assert_eq!(cipher.apply(direction, b"tweak", input), Ok(expected), "radix {radix}, length {len}");
                }
            }
        }
    }

    #[test]
    fn input_outside_the_domain_is_refused() {
        for input in [vec![], vec![1; 5], vec![10; 6], vec![10; 60]] {
            assert_eq!(cipher(10).apply(Direction::Encrypt, &[], input), Err(DomainError));
        }
        assert!(Ff1::new(&[0; 32], 1).is_err() && Ff1::new(&[0; 32], 65_537).is_err());
    }
}
