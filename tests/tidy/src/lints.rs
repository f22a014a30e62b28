//! Checks that every crate uses the workspace lints, that pure crates ban clocks, randomness and unordered maps, and
//! that every workspace member has a comment.

use proc_macro2::{TokenStream, TokenTree};

use crate::files::RustFile;

/// The directories of the crates without sockets, files, clock or global state.
pub const PURE_CRATES: &[&str] = &[
    "common/types",
    "common/crypto",
    "kms/core",
    "ca/core",
    "access/core",
    "access/policy",
    "audit/core",
    "security/detect",
    "security/compliance",
    "server/state",
];

/// The attribute required in each pure crate's `lib.rs`.
const BAN_ATTRIBUTE: &str = "deny(clippy::disallowed_methods, clippy::disallowed_types)";

/// The only file in a pure crate that may generate random bytes.
const ENTROPY_FILE: &str = "common/crypto/src/entropy.rs";

/// Reports a manifest without `[lints] workspace = true`.
pub fn check_workspace_lints(path: &str, manifest: &str) -> Vec<String> {
    let lints = manifest.parse::<toml::Table>().ok().and_then(|t| t.get("lints")?.get("workspace")?.as_bool());
    match lints {
        Some(true) => Vec::new(),
        _ => vec![format!("{path}: missing `[lints] workspace = true`")],
    }
}

/// Reports workspace members that have no descriptive comment in the root manifest.
pub fn check_member_comments(manifest: &str) -> Vec<String> {
    let members =
        manifest.lines().skip_while(|l| !l.starts_with("members = [")).skip(1).take_while(|l| !l.starts_with(']'));
    let uncommented = members.filter(|line| line.split_once('#').is_none_or(|(_, comment)| comment.trim().len() < 10));
    uncommented.map(|line| format!("Cargo.toml: `{}` needs a comment that describes the crate", line.trim())).collect()
}

/// Reports a pure crate's `lib.rs` that lacks the bans, or another of its files that overrides them.
pub fn check_bans(source: &RustFile) -> Vec<String> {
    let Some(name) = PURE_CRATES.iter().find(|name| source.path.starts_with(&format!("{name}/src/"))) else {
        return Vec::new();
    };
    if source.path == format!("{name}/src/lib.rs") {
        let expected = strip_whitespace(BAN_ATTRIBUTE);
        let tree = match source.syntax_tree() {
            Ok(tree) => tree,
            Err(error) => return vec![error],
        };
        let denied = tree.attrs.iter().any(|a| strip_whitespace(&attribute_text(a)) == expected);
        return if denied {
            Vec::new()
        } else {
            vec![format!("{}: a pure crate must declare `#![{BAN_ATTRIBUTE}]`", source.path)]
        };
    }
    let overrides_ban = source.path != ENTROPY_FILE
        && source.text.contains("disallowed_")
        && mentions_banned_lint(source.tokens.clone());
    if overrides_ban {
        vec![format!("{}: overrides a lint ban; only {ENTROPY_FILE} may do that", source.path)]
    } else {
        Vec::new()
    }
}

fn attribute_text(attribute: &syn::Attribute) -> String {
    let path = attribute.path().get_ident().map(ToString::to_string).unwrap_or_default();
    attribute.meta.require_list().map(|l| format!("{path}({})", l.tokens)).unwrap_or_default()
}

fn strip_whitespace(text: &str) -> String {
    text.chars().filter(|c| !c.is_whitespace()).collect()
}

fn mentions_banned_lint(tokens: TokenStream) -> bool {
    tokens.into_iter().any(|t| match t {
        TokenTree::Ident(i) => i == "disallowed_methods" || i == "disallowed_types",
        TokenTree::Group(g) => mentions_banned_lint(g.stream()),
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_workspace_lints_are_reported() {
        assert!(check_workspace_lints("a", "[package]\n[lints]\nworkspace = true\n").is_empty());
        assert_eq!(check_workspace_lints("a", "[package]\n").len(), 1);
        assert_eq!(check_workspace_lints("a", "[lints]\nworkspace = false\n").len(), 1);
    }

    #[test]
    fn uncommented_workspace_member_is_reported() {
        let manifest = "[workspace]\nmembers = [\n    \"types\",  # the nouns two crates share\n    \"crypto\",\n    \"kms\", # x\n]\n";
        let violations = check_member_comments(manifest);
        assert_eq!(violations.len(), 2, "{violations:?}");
        assert!(violations[0].contains("crypto"), "{violations:?}");
    }

    #[test]
    fn pure_crate_without_bans_is_reported() {
        let check = |path: &str, text: &str| check_bans(&RustFile::parse(path, text).unwrap()).len();
        assert_eq!(check("kms/core/src/lib.rs", "//! Keys.\n"), 1);
        assert_eq!(check("kms/core/src/lib.rs", "//! Keys.\n#![deny(clippy::disallowed_methods)]"), 1);
        assert_eq!(check("kms/core/src/lib.rs", "#![deny(clippy::disallowed_methods, clippy::disallowed_types)]"), 0);
        assert_eq!(check("server/app/src/lib.rs", "//! The node.\n"), 0);
    }

    #[test]
    fn overriding_ban_is_reported() {
        let source_text = "#[expect(clippy::disallowed_methods, reason = \"why\")]\nfn now() {}";
        let check = |path: &str| check_bans(&RustFile::parse(path, source_text).unwrap()).len();
        assert_eq!(check("kms/core/src/life.rs"), 1);
        assert_eq!(check("common/crypto/src/entropy.rs"), 0);
        assert_eq!(check("server/src/clock.rs"), 0);
    }
}
