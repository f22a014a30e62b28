//! Quoting for the commands that the CLI and the console print for a user to paste.

/// Quotes `text` as one word for a POSIX shell or fish, if it needs quotes.
///
/// In fish, a backslash also escapes inside single quotes, so it is written outside them.
pub fn shell_quote(text: &str) -> String {
    let is_plain = !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "@+=:,./_-".contains(c));
    if is_plain {
        text.to_owned()
    } else {
        format!("'{}'", text.split('\'').map(|part| part.replace('\\', r"'\\'")).collect::<Vec<_>>().join(r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_stays_one_word() {
        assert_eq!(shell_quote("spiffe://example.org/a"), "spiffe://example.org/a");
        assert_eq!(shell_quote(""), "''");
        assert_eq!(shell_quote(r"x\';touch a"), r"'x'\\''\'';touch a'");
    }
}
