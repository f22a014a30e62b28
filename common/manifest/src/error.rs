//! The errors of this crate, and the escaping of untrusted text.

use types::Refusal;

/// Why files could not be parsed, planned or exported.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Every problem that was found, most of them as `file:line: message`. They are safe to print.
    #[error("{}", .0.join("\n"))]
    Invalid(Vec<String>),
    /// The cluster refused a read.
    #[error(transparent)]
    Cluster(#[from] Refusal),
}

impl Error {
    pub(crate) fn invalid(problems: impl IntoIterator<Item = String>) -> Self {
        Self::Invalid(problems.into_iter().map(|problem| escape(&problem)).collect())
    }
}

/// Returns the message for a name that is not among `choices`, with the closest choice or all of them.
pub(crate) fn unknown<S: AsRef<str>>(noun: &str, name: &str, choices: impl IntoIterator<Item = S>) -> String {
    let name = format!("{name:.64}");
    let choices: Vec<String> = choices.into_iter().map(|choice| choice.as_ref().to_owned()).collect();
    let distance = |choice: &&String| strsim::damerau_levenshtein(&name.to_lowercase(), &choice.to_lowercase());
    match choices.iter().min_by_key(distance).filter(|choice| distance(choice) <= 2) {
        Some(choice) => format!("unknown {noun} `{name}`: did you mean `{choice}`?"),
        None => format!("unknown {noun} `{name}`: use one of {}", choices.join(", ")),
    }
}

/// Returns whether a character is visible, and cannot move or reorder the text around it.
pub(crate) fn is_printable(character: char) -> bool {
    let is_blank_letter = matches!(character, '\u{115f}' | '\u{1160}' | '\u{3164}' | '\u{ffa0}');
    character == ' ' || character.is_ascii_graphic() || (character.is_alphanumeric() && !is_blank_letter)
}

/// Replaces each character that is not printable with an escape such as `\u{1b}`.
pub(crate) fn escape(text: &str) -> String {
    text.chars().map(|c| if is_printable(c) { c.to_string() } else { c.escape_default().to_string() }).collect()
}
