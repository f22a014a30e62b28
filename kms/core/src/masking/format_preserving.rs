//! Applies FF1 to the values of a template (`docs/spec/masking.md` §2).
//!
//! Each template is a permutation of its valid values, so masking and unmasking return a valid value under any key.

use crypto::ff1::{Direction, Ff1};
use types::Refusal;

use super::Template;
use crate::limits::FF1_VALUE_CHARS_MAX;
use crate::refusals;

/// Minimum number of values that share a format (NIST SP 800-38G revision 1).
const DOMAIN_MIN: u128 = 1_000_000;

/// An expanded FF1 key with its template.
pub(super) struct TemplateCipher {
    ff1: Ff1,
    template: Template,
    alphabet: Vec<char>,
}

impl TemplateCipher {
    pub(super) fn new(secret: &[u8], template: Template) -> Result<Self, Refusal> {
        let alphabet: Vec<char> = template.alphabet().chars().collect();
        let radix = if template == Template::NationalId { 2 } else { alphabet.len() as u32 };
        let key = <&[u8; 32]>::try_from(secret).map_err(|_| refusals::unusable_key())?;
        let ff1 = Ff1::new(key, radix).map_err(|_| refusals::unusable_key())?;
        Ok(Self { ff1, template, alphabet })
    }

    /// Masks or unmasks a value.
    pub(super) fn apply(&self, direction: Direction, tweak: &[u8], value: &str) -> Result<String, Refusal> {
        let numerals = self.parse(value)?;
        let numerals = match self.template {
            Template::CardNumber => self.permute_card_number(direction, tweak, &numerals)?,
            Template::NationalId => self.permute_national_id(direction, tweak, numerals)?,
            Template::UsSsn | Template::PhoneNumber | Template::Custom { .. } => {
                self.permute(direction, tweak, numerals)?
            }
        };
        let mut replacements = numerals.iter().filter_map(|numeral| self.alphabet.get(usize::from(*numeral)).copied());
        let separators = self.template.separators();
        let replace =
            |character: char| if separators.contains(character) { Some(character) } else { replacements.next() };
        value.chars().map(replace).collect::<Option<String>>().ok_or_else(refusals::unusable_key)
    }

    /// Returns the position in the alphabet of each character that is not a separator.
    fn parse(&self, value: &str) -> Result<Vec<u16>, Refusal> {
        if value.chars().count() > FF1_VALUE_CHARS_MAX {
            return Err(self.mismatch(&format!("it has more than {FF1_VALUE_CHARS_MAX} characters")));
        }
        let separators = self.template.separators();
        let mut numerals = Vec::with_capacity(value.len());
        for character in value.chars().filter(|character| !separators.contains(*character)) {
            let Some(numeral) = self.alphabet.iter().position(|candidate| *candidate == character) else {
                return Err(self.mismatch("it has a character that is neither in the alphabet nor a separator"));
            };
            numerals.push(numeral as u16);
        }
        let (min, max) = self.template.lengths().into_inner();
        match numerals.len() {
            len if len < min => Err(self.mismatch(&format!("it is too short (at least {min} without separators)"))),
            len if len > max => Err(self.mismatch(&format!("it is too long (at most {max} without separators)"))),
            _ => Ok(numerals),
        }
    }

    fn permute(&self, direction: Direction, tweak: &[u8], numerals: Vec<u16>) -> Result<Vec<u16>, Refusal> {
        // The numerals are valid, so FF1 fails only if the domain is too small.
        self.ff1.apply(direction, tweak, numerals).map_err(|_| self.small_domain())
    }

    /// Permutes all but the last five digits, and sets the fifth from the end so that the Luhn check passes. That digit
    /// follows from the others in every valid number, so replacing it loses nothing.
    fn permute_card_number(&self, direction: Direction, tweak: &[u8], digits: &[u16]) -> Result<Vec<u16>, Refusal> {
        let parts = digits.split_last_chunk::<5>().filter(|_| luhn_remainder(digits) == 0);
        let Some((body, [_, last_four @ ..])) = parts else {
            return Err(self.mismatch("it fails the Luhn check"));
        };
        let mut tweak = tweak.to_vec();
        tweak.extend(last_four.iter().map(|digit| b'0' + *digit as u8));
        let body = self.permute(direction, &tweak, body.to_vec())?;
        let with_check_digit = |digit: u16| [body.as_slice(), [digit].as_slice(), last_four.as_slice()].concat();
        Ok(with_check_digit((10 - luhn_remainder(&with_check_digit(0))) % 10))
    }

    /// Permutes the values that have digits and letters in the same positions. Digits and letters are encrypted as one
    /// number, because either group alone often has fewer than a million values.
    fn permute_national_id(
        &self,
        direction: Direction,
        tweak: &[u8],
        mut numerals: Vec<u16>,
    ) -> Result<Vec<u16>, Refusal> {
        let mut domain = 1_u128;
        let mut rank = 0_u128;
        let mut tweak = [tweak, b":".as_slice()].concat();
        for numeral in &numerals {
            let (first, radix, symbol) = character_class(*numeral);
            domain *= radix;
            rank = rank * radix + u128::from(*numeral - first);
            tweak.push(symbol);
        }
        if domain < DOMAIN_MIN {
            return Err(self.small_domain());
        }
        // Cycle walking: more than half of the bit strings are in the domain, and the cycle returns to the input.
        let bit_count = u128::BITS - (domain - 1).leading_zeros();
        let mut bits: Vec<u16> = (0..bit_count).rev().map(|bit| ((rank >> bit) & 1) as u16).collect();
        loop {
            bits = self.permute(direction, &tweak, bits)?;
            rank = bits.iter().fold(0_u128, |number, bit| (number << 1) | u128::from(*bit));
            if rank < domain {
                break;
            }
        }
        for numeral in numerals.iter_mut().rev() {
            let (first, radix, _) = character_class(*numeral);
            *numeral = first + (rank % radix) as u16;
            rank /= radix;
        }
        Ok(numerals)
    }

    fn small_domain(&self) -> Refusal {
        self.mismatch("it is too short for FF1, which needs a million possible values (an AES_256_SIV key does not)")
    }

    fn mismatch(&self, problem: &str) -> Refusal {
        let template = self.template.as_str();
        Refusal::invalid(format!("the value does not match the `{template}` template: {problem}"))
    }
}

/// Returns the first numeral, the size and the tweak symbol of a national ID character's class: digits or letters.
const fn character_class(numeral: u16) -> (u16, u128, u8) {
    if numeral < 10 { (0, 10, b'9') } else { (10, 26, b'A') }
}

/// Returns the Luhn sum modulo 10, which is zero for a valid number (ISO/IEC 7812-1 annex B).
fn luhn_remainder(digits: &[u16]) -> u16 {
    let weighted = digits.iter().rev().zip([1_u16, 2].into_iter().cycle()).map(|(digit, weight)| *digit * weight);
    weighted.map(|product| product / 10 + product % 10).sum::<u16>() % 10
}
