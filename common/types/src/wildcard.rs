//! Patterns with wildcards, as in the conditions of login roles and the names of certificate profiles.

/// Returns whether `text` matches `pattern`, in which `*` stands for any text. Only a star matches the `*` of a
/// wildcard name, so a pattern that matches such a name also matches every host that it covers.
#[must_use]
pub fn matches_pattern(pattern: &str, text: &str) -> bool {
    let mut parts = pattern.split('*');
    let Some(rest) = parts.next().and_then(|first| text.strip_prefix(first)) else { return false };
    let Some(last) = parts.next_back() else { return rest.is_empty() };
    parts.try_fold(rest, |rest, part| Some(rest.split_once(part)?.1)).is_some_and(|rest| rest.ends_with(last))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn star_matches_any_text_and_nothing_else_does() {
        for (pattern, text, expected) in [
            ("a", "a", true),
            ("a", "ab", false),
            ("*", "", true),
            ("a*", "ba", false),
            ("*-prod", "pay-prod", true),
            ("*-prod", "pay-prod-2", false),
            ("a*a", "a", false),
            ("a*b*b", "ab", false),
            ("repo:*:ref:*", "repo:acme/app:ref:main", true),
        ] {
            assert_eq!(matches_pattern(pattern, text), expected, "{pattern} {text}");
        }
    }
}
