//! The formats that an FF1 key can preserve.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use types::Refusal;

use crate::limits::{FF1_ALPHABET_CHARS_MAX, FF1_SEPARATORS_MAX, FF1_VALUE_CHARS_MAX};

/// Maximum number of digits and letters in a national ID. 26 to this power still fits in a `u128`.
const NATIONAL_ID_CHARS_MAX: usize = 27;

/// The format of the values that an FF1 key masks. A masked value has the same format.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Template {
    /// 12 to 19 digits that pass the Luhn check. The last four are kept.
    CardNumber,
    /// 9 digits.
    UsSsn,
    /// Digits and the letters A to Z. Digits stay digits, and letters stay letters.
    NationalId,
    /// At least 6 digits.
    PhoneNumber,
    /// Characters from an alphabet.
    Custom {
        /// The characters that are encrypted. Their order affects the result.
        alphabet: String,
        /// The characters that stay in place.
        separators: String,
    },
}

impl Template {
    /// Returns the name used in the CLI and in audit records.
    #[must_use]
    pub const fn as_str(&self) -> &'static str {
        match self {
            Self::CardNumber => "card-number",
            Self::UsSsn => "us-ssn",
            Self::NationalId => "national-id",
            Self::PhoneNumber => "phone-number",
            Self::Custom { .. } => "custom",
        }
    }

    /// Returns the characters that are encrypted, in the order of their numerals.
    pub(super) fn alphabet(&self) -> &str {
        match self {
            Self::CardNumber | Self::UsSsn | Self::PhoneNumber => "0123456789",
            Self::NationalId => "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZ",
            Self::Custom { alphabet, .. } => alphabet,
        }
    }

    /// Returns the characters that stay in place and do not affect the result.
    pub(super) fn separators(&self) -> &str {
        match self {
            Self::CardNumber | Self::UsSsn => " -",
            Self::NationalId => " -./()",
            Self::PhoneNumber => " -./()+",
            Self::Custom { separators, .. } => separators,
        }
    }

    /// Returns the allowed numbers of characters, not counting separators. The minimum domain size also applies.
    pub(super) const fn lengths(&self) -> RangeInclusive<usize> {
        match self {
            Self::CardNumber => 12..=19,
            Self::UsSsn => 9..=9,
            Self::NationalId => 1..=NATIONAL_ID_CHARS_MAX,
            Self::PhoneNumber | Self::Custom { .. } => 1..=FF1_VALUE_CHARS_MAX,
        }
    }

    /// Checks the alphabet and the separators.
    pub(super) fn check(&self) -> Result<(), Refusal> {
        let alphabet = self.alphabet();
        let separators = self.separators();
        if !(2..=FF1_ALPHABET_CHARS_MAX).contains(&alphabet.chars().count()) {
            let message = format!("the custom template needs an alphabet of 2 to {FF1_ALPHABET_CHARS_MAX} characters");
            return Err(Refusal::invalid(message));
        }
        if separators.chars().count() > FF1_SEPARATORS_MAX {
            return Err(Refusal::invalid(format!("a template can have at most {FF1_SEPARATORS_MAX} separators")));
        }
        let mut seen = BTreeSet::new();
        for character in alphabet.chars().chain(separators.chars()) {
            if character.is_control() {
                return Err(Refusal::invalid("the alphabet and separators cannot contain control characters"));
            }
            if !seen.insert(character) {
                return Err(Refusal::invalid(format!(
                    "`{character}` appears twice in the alphabet and separators: list each character once, without ranges"
                )));
            }
        }
        Ok(())
    }
}
