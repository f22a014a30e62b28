//! Scans policy text before Cedar parses it: splits it into statements, enforces the limits that keep Cedar's work
//! bounded, and finds what each statement reads.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::LazyLock;

use cedar_policy::ffi::DetailedError;
use types::Role;

use crate::attributes::{Attribute, Attributes};
use crate::limits::{POLICY_BYTES_MAX, POLICY_NESTING_MAX, POLICY_STATEMENT_BYTES_MAX};
use crate::names::{self, Pattern};
use crate::schema::schema;

/// An error or warning at a byte offset in a policy.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Problem {
    pub(crate) offset: usize,
    pub(crate) message: String,
}

impl Problem {
    pub(crate) fn new(offset: usize, message: impl Into<String>) -> Self {
        Self { offset, message: message.into() }
    }

    /// Converts one of Cedar's diagnostics. `offset` is used if it has no location.
    pub(crate) fn from_cedar(error: &DetailedError, offset: usize) -> Self {
        // The position already identifies the statement.
        let after_id = error.message.strip_prefix("for policy `").and_then(|rest| rest.split_once('`'));
        let message = after_id.map_or(error.message.as_str(), |(_, rest)| rest.trim_start_matches([',', ':', ' ']));
        let location = error.source_locations.first();
        // For `resource.labels`, Cedar would suggest an unrelated attribute.
        let help = if message.starts_with("attribute `labels` on entity type") {
            Some("labels are tags, as in `resource.hasTag(\"env\") && resource.getTag(\"env\") == \"prod\"`")
        } else {
            error.help.as_deref()
        };
        let parts = [Some(message), location.and_then(|location| location.label.as_deref()), help];
        let message = parts.into_iter().flatten().collect::<Vec<_>>().join(": ");
        Self::new(location.map_or(offset, |location| location.loc.start), message)
    }
}

/// What the tokens of one statement show.
#[derive(Debug)]
pub(crate) struct Outline {
    /// The statement's bytes in the policy, including its annotations.
    pub(crate) span: Range<usize>,
    /// The number of tokens. A long token counts as several.
    pub(crate) tokens: usize,
    /// The size of its `like` patterns, as [`crate::limits::POLICY_PATTERN_BYTES_MAX`] counts it.
    pub(crate) pattern_bytes: usize,
    /// Includes every context attribute that the statement can read.
    pub(crate) reads: Attributes,
    /// False only if the statement reads no tags.
    pub(crate) reads_tags: bool,
    /// If it may read `context.settings.names`, its strings that are host names or IP addresses.
    pub(crate) names: Vec<String>,
    /// The first action, role, type or `has` operand that the schema lacks, such as after a rename. Cedar evaluates
    /// these to false without an error, so a restriction would silently stop applying.
    pub(crate) unknown_name: Option<String>,
}

/// Splits a policy into statements, and checks the limits on the size and nesting of each.
pub(crate) fn outline(text: &str) -> Result<Vec<Outline>, Problem> {
    if text.len() > POLICY_BYTES_MAX {
        return Err(Problem::new(0, format!("the policy is larger than {POLICY_BYTES_MAX} bytes: split it")));
    }
    let all_tokens: Vec<(usize, &str)> = tokenize(text).collect();
    all_tokens.split_inclusive(|(_, token)| *token == ";").map(outline_statement).collect()
}

fn outline_statement(tokens: &[(usize, &str)]) -> Result<Outline, Problem> {
    let start = tokens.first().map_or(0, |(offset, _)| *offset);
    let span = start..tokens.last().map_or(start, |(offset, token)| offset + token.len());
    if span.len() > POLICY_STATEMENT_BYTES_MAX {
        let message = format!("the statement is larger than {POLICY_STATEMENT_BYTES_MAX} bytes: split it");
        return Err(Problem::new(start, message));
    }
    check_nesting(tokens)?;
    let words: Vec<&str> = tokens.iter().map(|(_, token)| *token).collect();
    Ok(Outline {
        span,
        tokens: words.iter().map(|word| 1 + word.len() / 16).sum(),
        pattern_bytes: words.split(|word| *word == "like").skip(1).map(pattern_bytes).sum(),
        reads: attributes_read(&words),
        reads_tags: words.iter().any(|word| matches!(*word, "hasTag" | "getTag")),
        names: names_mentioned(&words),
        unknown_name: unknown_name(&words).map(str::to_owned),
    })
}

/// Finds [`Outline::unknown_name`]. A name that is written with an escape counts as unknown.
fn unknown_name<'a>(words: &[&'a str]) -> Option<&'a str> {
    // The type `Action` is built into Cedar, so the schema's text does not name it.
    static KNOWN: LazyLock<BTreeSet<&str>> =
        LazyLock::new(|| tokenize(schema()).map(|(_, word)| word.trim_matches('"')).chain(["Action"]).collect());
    let is_unknown = |position: usize, name: &str| match words.split_at(position) {
        // An annotation can be named like a keyword.
        ([.., "@", _], _) => false,
        ([.., "Role", ":", ":"], _) => Role::parse(name).is_none(),
        ([.., "Action", ":", ":"] | [.., "is" | "has"] | [.., "has", _, "."] | [.., "has", _, ".", _, "."], _)
        | (_, [_, ":", ":", ..]) => !KNOWN.contains(name),
        _ => false,
    };
    let mut names = words.iter().map(|word| word.trim_matches('"')).enumerate();
    names.find_map(|(position, name)| is_unknown(position, name).then_some(name))
}

fn names_mentioned(words: &[&str]) -> Vec<String> {
    if !words.iter().any(|word| word.trim_matches('"') == "names") {
        return Vec::new();
    }
    let strings = words.iter().filter_map(|word| word.strip_prefix('"')?.strip_suffix('"'));
    strings
        .filter(|text| text.contains(['.', ':']) && Pattern::parse(text).is_none())
        .filter_map(names::canonical)
        .collect()
}

fn check_nesting(tokens: &[(usize, &str)]) -> Result<(), Problem> {
    let mut depth = 0_usize;
    let mut conditionals = 0_usize;
    let mut operand_has_brackets = false;
    for &(offset, token) in tokens {
        match token {
            "(" | "[" | "{" => {
                depth += 1;
                operand_has_brackets = false;
            }
            ")" | "]" | "}" => {
                depth = depth.saturating_sub(1);
                operand_has_brackets = true;
            }
            "&" | "|" | "," | "then" | "else" => operand_has_brackets = false,
            "if" => conditionals += 1,
            // Cedar expands `x is T in y` to `x is T && x in y`, so nesting it in `x` doubles the work at each level.
            "is" if operand_has_brackets => {
                return Err(Problem::new(offset, "the left side of `is` must be a plain name, such as `principal`"));
            }
            _ => {}
        }
        if depth.max(conditionals) > POLICY_NESTING_MAX {
            let message = format!(
                "the statement has more than {POLICY_NESTING_MAX} nested brackets or `if` expressions: split it"
            );
            return Err(Problem::new(offset, message));
        }
    }
    Ok(())
}

/// Returns the size of the first string in `words`, from its first wildcard. An escape can also spell a wildcard.
fn pattern_bytes(words: &[&str]) -> usize {
    let pattern = words.iter().find(|word| word.starts_with('"'));
    pattern.and_then(|pattern| pattern.split_once(['*', '\\'])).map_or(1, |(_, rest)| rest.len())
}

/// Returns the context attributes that a statement can read. Any use of `context` that is not recognized reads all.
fn attributes_read(words: &[&str]) -> Attributes {
    let mut reads = Attributes::NONE;
    let mut rest = words;
    while let [word, following @ ..] = rest {
        reads = reads.union(match (*word, following) {
            ("context", ["." | "has", name, ..] | ["[", name, "]", ..]) => {
                Attributes::named(name.trim_matches('"')).unwrap_or(Attributes::ALL)
            }
            ("context", _) => Attributes::ALL,
            // An entity literal reaches these entities without going through `context`.
            ("EncryptionContext", _) => Attributes::of(&[Attribute::EncryptionContext]),
            ("Labels", _) => Attributes::of(&[Attribute::Settings]),
            ("EndUser", _) => Attributes::of(&[Attribute::User]),
            _ => Attributes::NONE,
        });
        rest = following;
    }
    reads
}

/// Returns the tokens and their offsets. Comments, strings, numbers and identifiers end where they do in Cedar's
/// grammar, and every other character is a token of its own.
pub(crate) fn tokenize(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut rest = text;
    std::iter::from_fn(move || {
        rest = rest.trim_start();
        while rest.starts_with("//") {
            rest = rest.trim_start_matches(|c: char| !matches!(c, '\n' | '\r')).trim_start();
        }
        let end = match rest.chars().next()? {
            '"' => string_end(rest),
            '0'..='9' => rest.find(|c: char| !c.is_ascii_digit()),
            'a'..='z' | 'A'..='Z' | '_' => rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_'),
            other => Some(other.len_utf8()),
        };
        let offset = text.len() - rest.len();
        let (token, following) = rest.split_at_checked(end.unwrap_or(rest.len()))?;
        rest = following;
        Some((offset, token))
    })
}

/// Returns the offset after the closing quote of the string that `text` starts with.
fn string_end(text: &str) -> Option<usize> {
    let mut is_escaped = false;
    for (offset, byte) in text.bytes().enumerate().skip(1) {
        if byte == b'"' && !is_escaped {
            return Some(offset + 1);
        }
        is_escaped = byte == b'\\' && !is_escaped;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_attributes_that_a_statement_reads() {
        let all: Vec<&str> = Attributes::ALL.iter().map(|(_, name)| name).collect();
        let cases: [(&str, &[&str]); 12] = [
            ("context.mfa && context has posture.os", &["mfa", "posture"]),
            (r#"context["risk"] == "low" || context has "now""#, &["now", "risk"]),
            ("context // .now\n . mfa", &["mfa"]),
            ("// a comment\rcontext.mfa", &["mfa"]),
            (r#""context.now; \" context.risk" == "//" || context.mfa"#, &["mfa"]),
            (r#""\\" == context.risk"#, &["risk"]),
            (r#"EndUser::"corp/alice".mfa"#, &["user"]),
            ("principal.context_id", &[]),
            ("context == {}", all.as_slice()),
            ("(context).mfa", all.as_slice()),
            ("{ a: context }.a.mfa", all.as_slice()),
            (r#"context["\u{6d}fa"]"#, all.as_slice()),
        ];
        for (condition, expected) in cases {
            let outlines = outline(&format!("permit (principal, action, resource) when {{ {condition} }};"));
            let outlines = outlines.expect("within the limits");
            assert_eq!(outlines.len(), 1, "{condition}");
            assert_eq!(outlines[0].reads.iter().map(|(_, name)| name).collect::<Vec<_>>(), expected, "{condition}");
        }
    }
}
