//! Text for audit records: length-limited printable ASCII that needs no JSON escaping.

use serde::{Deserialize, Serialize};
use types::limits::AUDIT_TEXT_BYTES_MAX;

/// At most [`AUDIT_TEXT_BYTES_MAX`] bytes of printable ASCII without `"` and `\`.
///
/// Never use it for a secret, token, plaintext or ciphertext. Record those as a digest, or not at all.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Text(std::sync::Arc<str>);

/// The text is too long or contains a disallowed character.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("audit text must be at most {AUDIT_TEXT_BYTES_MAX} bytes of printable ASCII without quotes or backslashes")]
pub struct TextError;

impl Text {
    /// Validates `text` without modifying it.
    ///
    /// # Errors
    /// Fails if the text is too long or contains a disallowed character.
    pub fn parse(text: &str) -> Result<Self, TextError> {
        (text.len() <= AUDIT_TEXT_BYTES_MAX && text.bytes().all(is_allowed_byte))
            .then(|| Self(text.into()))
            .ok_or(TextError)
    }

    /// Converts arbitrary text. Disallowed characters become `?`, and overlong text is truncated and ends in `~`.
    ///
    /// This cannot fail, so a client cannot avoid being audited by sending unusual input.
    #[must_use]
    pub fn sanitize(text: &str) -> Self {
        if let Ok(text) = Self::parse(text) {
            return text;
        }
        let replace_disallowed = |c: char| u8::try_from(c).ok().filter(|b| is_allowed_byte(*b)).map_or('?', char::from);
        let mut sanitized: String = text.chars().map(replace_disallowed).take(AUDIT_TEXT_BYTES_MAX + 1).collect();
        if sanitized.len() > AUDIT_TEXT_BYTES_MAX {
            sanitized.truncate(AUDIT_TEXT_BYTES_MAX - 1);
            sanitized.push('~');
        }
        Self(sanitized.into())
    }

    /// Returns the text as a string slice.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

const fn is_allowed_byte(byte: u8) -> bool {
    matches!(byte, b' '..=b'~') && !matches!(byte, b'"' | b'\\')
}

impl TryFrom<String> for Text {
    type Error = TextError;
    fn try_from(text: String) -> Result<Self, TextError> {
        Self::parse(&text)
    }
}

impl From<Text> for String {
    fn from(text: Text) -> Self {
        text.as_str().to_owned()
    }
}

impl std::fmt::Display for Text {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::fmt::Debug for Text {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}", &*self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disallowed_characters_are_replaced() {
        for (input, expected) in [
            ("namespaces/default/keys/a", "namespaces/default/keys/a"),
            ("", ""),
            ("a\"b\\c", "a?b?c"),
            ("line\nfeed\u{7f}\0", "line?feed??"),
            ("schlüssel 鍵", "schl?ssel ?"),
        ] {
            assert_eq!(Text::sanitize(input).as_str(), expected);
            assert_eq!(Text::parse(input).is_ok(), input == expected, "{input}");
        }
    }

    #[test]
    fn long_text_is_truncated_with_marker() {
        let fits = "x".repeat(AUDIT_TEXT_BYTES_MAX);
        assert_eq!(Text::sanitize(&fits).as_str(), fits);
        for long in ["y".repeat(AUDIT_TEXT_BYTES_MAX + 1), "鍵".repeat(9_000)] {
            let truncated = Text::sanitize(&long);
            assert_eq!(truncated.as_str().len(), AUDIT_TEXT_BYTES_MAX);
            assert!(truncated.as_str().ends_with('~'));
            assert_eq!(Text::parse(&long), Err(TextError));
        }
    }
}
