//! Finds user names that no request can have, because the user's identity provider converts names to lowercase. A
//! `forbid` with such a name would match no user.

use std::collections::BTreeMap;

use crate::document::{Diagnostic, Document};
use crate::source::{Problem, tokenize};

/// A token and its offset.
type Token<'a> = (usize, &'a str);

/// Checks that policies name users in lowercase where their identity provider ignores case. `ignores_case` has that
/// setting for each provider's name.
///
/// # Errors
/// Returns the first name with a capital letter that is, or may be, of such a provider's user.
pub fn check_user_names(documents: &[Document], ignores_case: &BTreeMap<&str, bool>) -> Result<(), Diagnostic> {
    if !ignores_case.values().any(|ignores| *ignores) {
        return Ok(());
    }
    for document in documents {
        let tokens: Vec<Token<'_>> = tokenize(&document.text).collect();
        for statement in tokens.split(|(_, token)| *token == ";") {
            let problem = in_entity(statement, ignores_case).or_else(|| in_comparison(statement, ignores_case));
            problem.map_or(Ok(()), |problem| Err(document.diagnostic(problem)))?;
        }
    }
    Ok(())
}

/// Looks at literals such as `User::"corp/Eve"`.
fn in_entity(statement: &[Token<'_>], ignores_case: &BTreeMap<&str, bool>) -> Option<Problem> {
    statement.windows(4).find_map(|window| {
        let [(_, "User" | "EndUser"), (_, ":"), (_, ":"), (offset, id)] = window else { return None };
        let (provider, name) = id.trim_matches('"').split_once('/')?;
        (ignores_case.get(provider) == Some(&true) && has_capital(name)).then(|| {
            Problem::new(
                *offset,
                format!(
                    "{id} can never match, because identity provider `{provider}` ignores case: write it in lowercase"
                ),
            )
        })
    })
}

/// Looks at the strings in conditions such as `principal.name == "Eve"`, unless the statement is about an identity
/// provider that keeps case.
fn in_comparison(statement: &[Token<'_>], ignores_case: &BTreeMap<&str, bool>) -> Option<Problem> {
    let conditions = || statement.split(|(_, token)| matches!(*token, "&" | "|" | "{" | "}" | "then" | "else"));
    let is_operand = |attribute: &'static str| conditions().filter(move |condition| reads(condition, attribute));
    let mut providers =
        is_operand("identity_provider").filter(|condition| condition.iter().all(|(_, token)| *token != "!")).flatten();
    if providers.any(|(_, token)| token.starts_with('"') && ignores_case.get(token.trim_matches('"')) == Some(&false)) {
        return None;
    }
    let (offset, text) =
        is_operand("name").flatten().find(|(_, token)| token.starts_with('"') && has_capital(token))?;
    let message = format!(
        "{text} can never match the name of a user whose identity provider ignores case: write it in lowercase, or \
         also compare the user's `identity_provider` with one that keeps case"
    );
    Some(Problem::new(*offset, message))
}

/// Returns whether a condition reads an attribute of the principal or the end user.
fn reads(condition: &[Token<'_>], attribute: &str) -> bool {
    condition.windows(3).any(|window| {
        matches!(window, [(_, "principal" | "user"), (_, "." | "["), (_, name)] if name.trim_matches('"') == attribute)
    })
}

fn has_capital(text: &str) -> bool {
    text.chars().any(char::is_uppercase)
}

#[cfg(test)]
mod tests {
    use types::PolicyName;

    use super::*;

    #[test]
    fn capitals_are_refused_only_where_they_can_never_match() {
        let providers = BTreeMap::from([("corp", true), ("github", false)]);
        for (condition, is_valid) in [
            (r#"principal == User::"corp/eve""#, true),
            (r#"principal == User::"corp/Eve""#, false),
            (r#"context.user == EndUser :: "corp/Eve""#, false),
            (r#"principal == User::"github/Eve""#, true),
            (r#"principal.name like "*@Corp.example""#, false),
            (r#"["adam", "Eve"].contains(context.user["name"])"#, false),
            (r#"principal.name == "eve" && context.path == "/Admin""#, true),
            (r#"principal.identity_provider == "github" && principal.name like "repo:Acme/*""#, true),
            (r#"principal.identity_provider != "github" && principal.name == "Eve""#, false),
        ] {
            let text = format!("forbid (principal, action, resource) when {{ {condition} }};");
            let document = Document { name: PolicyName::parse("p").expect("valid name"), text };
            assert_eq!(check_user_names(&[document], &providers).is_ok(), is_valid, "{condition}");
        }
    }
}
