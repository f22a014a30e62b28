//! Keeps the meaning of stored policies that have [former names](types::former_names). A `forbid` that names an unknown
//! action, or tests with `has` for an unknown attribute, would otherwise stop matching without an error.

use std::borrow::Cow;

use types::former_names::current;

use crate::document::Document;
use crate::source::tokenize;

/// Returns the policy with the current names of its actions and of the attribute that was called `issuer`.
pub(crate) fn update(document: &Document) -> Document {
    let (offsets, tokens): (Vec<usize>, Vec<&str>) = tokenize(&document.text).unzip();
    let mut text = document.text.clone();
    // Going backward keeps the remaining offsets valid.
    for (index, (offset, token)) in offsets.into_iter().zip(&tokens).enumerate().rev() {
        let name = token.trim_matches('"');
        let updated = match tokens.split_at(index) {
            ([.., "Action", ":", ":"], _) => current(name),
            (before, [_, after @ ..]) if name == "issuer" && is_attribute(before, after) => "identity_provider".into(),
            _ => Cow::Borrowed(name),
        };
        if updated != name {
            text.replace_range(offset..offset + token.len(), &token.replace(name, &updated));
        }
    }
    Document { name: document.name.clone(), text, forbid_only: document.forbid_only }
}

/// Returns whether the token between `before` and `after` names an attribute, and is not a value or an annotation.
fn is_attribute(before: &[&str], after: &[&str]) -> bool {
    match (before, after) {
        ([.., "." | "has"], _) | ([.., "{" | ","], [":", ..]) => true,
        // An index follows an operand. A set follows an operator or a keyword.
        ([.., operand, "["], _) => {
            operand.ends_with(|c: char| c.is_ascii_alphanumeric() || matches!(c, ')' | ']'))
                && !matches!(*operand, "if" | "then" | "else" | "in")
        }
        _ => false,
    }
}
