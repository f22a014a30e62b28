//! Checks on Rust source files: module docs are present, no unfinished code, no fixed sleeps in tests, lint
//! suppressions have reasons, `unsafe` is confined to three files, and each value has its own `let`.

use proc_macro2::{Delimiter, TokenStream, TokenTree};
use syn::spanned::Spanned;
use syn::visit::{self, Visit};

use crate::files::RustFile;

/// Files that may contain `unsafe`: locked memory, and calls into AWS-LC.
const UNSAFE_ALLOWED_FILES: [&str; 3] =
    ["common/crypto/src/locked.rs", "common/crypto/src/aws_lc.rs", "common/crypto/src/xchacha.rs"];

/// Directories where a sleep models a duration: the simulation's time is not real, and benchmarks pace their load.
const MODELED_TIME_DIRS: [&str; 2] = ["tests/sim-raft/", "tests/bench/"];

/// Macros that mark unfinished work; clippy does not see them inside other macros.
const UNFINISHED_MACROS: &[&str] = &["todo", "unimplemented", "dbg"];

/// Reports a file that does not start with at least a sentence of `//!` docs.
pub fn check_module_docs(source: &RustFile) -> Vec<String> {
    let starts_with_docs = source.text.starts_with("//!") || source.text.starts_with("#!/");
    let doc_length: usize = source.text.lines().take_while(|l| l.starts_with("//!")).map(|l| l.len() - 3).sum();
    if starts_with_docs && doc_length >= 20 {
        return Vec::new();
    }
    vec![format!("{}:1: missing `//!` docs; describe what the module does", source.path)]
}

/// Reports `todo!`, `unimplemented!` and `dbg!`, including inside other macros.
pub fn check_unfinished_code(source: &RustFile) -> Vec<String> {
    let mut violations = Vec::new();
    source.for_each_token_suffix(|tokens| {
        if let [TokenTree::Ident(name), TokenTree::Punct(bang), ..] = tokens
            && bang.as_char() == '!'
            && UNFINISHED_MACROS.iter().any(|u| name == u)
        {
            violations.push(format!("{}:{}: `{name}!` is unfinished work", source.path, name.span().start().line));
        }
    });
    violations
}

/// Reports `unsafe` outside the allowed files.
pub fn check_unsafe_code(source: &RustFile) -> Vec<String> {
    let mut violations = Vec::new();
    if !UNSAFE_ALLOWED_FILES.contains(&source.path.as_str()) {
        source.for_each_token_suffix(|tokens| {
            // Matches blocks, items and `unsafe(no_mangle)`. The lint name `unsafe_code` is a different identifier.
            if let [TokenTree::Ident(name), TokenTree::Group(_) | TokenTree::Ident(_), ..] = tokens
                && name == "unsafe"
            {
                violations.push(format!(
                    "{}:{}: `unsafe` is allowed only in {}",
                    source.path,
                    name.span().start().line,
                    UNSAFE_ALLOWED_FILES.join(" and ")
                ));
            }
        });
    }
    violations
}

/// Reports `#[allow]` and `#[expect]` attributes without a reason.
pub fn check_lint_reasons(source: &RustFile) -> Vec<String> {
    let mut violations = Vec::new();
    source.for_each_token_suffix(|tokens| {
        if let [TokenTree::Ident(name), TokenTree::Group(inner), ..] = tokens
            && (name == "allow" || name == "expect")
            && inner.delimiter() == Delimiter::Parenthesis
            && is_lint_list(inner.stream())
            && !inner.stream().into_iter().any(|t| matches!(&t, TokenTree::Ident(i) if i == "reason"))
        {
            violations.push(format!("{}:{}: `{name}` without a `reason`", source.path, name.span().start().line));
        }
    });
    violations
}

/// Reports `let (a, b) = (x, y);` and `let [a, b] = [x, y];`, including inside macros.
pub fn check_combined_lets(source: &RustFile) -> Vec<String> {
    let mut violations = Vec::new();
    source.for_each_token_suffix(|tokens| {
        if let [TokenTree::Ident(keyword), rest @ ..] = tokens
            && keyword == "let"
            && is_combined_binding(rest)
        {
            let line = keyword.span().start().line;
            violations.push(format!("{}:{line}: `let` binds several values; write one `let` for each", source.path));
        }
    });
    violations
}

/// Reports sleeps outside a loop in test code. Tests should poll for a condition and sleep only between polls.
pub fn check_test_sleeps(source: &RustFile) -> Vec<String> {
    if MODELED_TIME_DIRS.iter().any(|dir| source.path.starts_with(dir)) || !source.text.contains("sleep") {
        return Vec::new();
    }
    let tree = match source.syntax_tree() {
        Ok(tree) => tree,
        Err(error) => return vec![error],
    };
    let in_test_file =
        source.path.starts_with("tests/") || source.path.contains("/tests/") || source.path.ends_with("/tests.rs");
    let mut finder = SleepFinder { path: &source.path, in_test: in_test_file, in_loop: false, violations: Vec::new() };
    finder.visit_file(&tree);
    finder.violations
}

/// Returns the names of the test functions, including those inside macros such as `proptest!`.
pub fn test_names(source: &RustFile) -> Vec<String> {
    let mut names = Vec::new();
    source.for_each_token_suffix(|tokens| {
        if let [TokenTree::Punct(mark), TokenTree::Group(attribute), item @ ..] = tokens
            && mark.as_char() == '#'
            && is_test_attribute(attribute.stream())
        {
            names.extend(item.windows(2).find_map(|pair| match pair {
                [TokenTree::Ident(keyword), TokenTree::Ident(name)] if keyword == "fn" => Some(name.to_string()),
                _ => None,
            }));
        }
    });
    names
}

struct SleepFinder<'a> {
    path: &'a str,
    in_test: bool,
    in_loop: bool,
    violations: Vec<String>,
}

impl SleepFinder<'_> {
    /// Visits an item's contents. An attribute that mentions `test` (`#[test]`, `#[cfg(test)]`, `#[tokio::test]`) marks
    /// them as test code.
    fn within_item(&mut self, attributes: &[syn::Attribute], visit: impl FnOnce(&mut Self)) {
        let was_in_test = self.in_test;
        let was_in_loop = self.in_loop;
        // With a paused clock, a sleep takes no real time.
        let paused = attributes.iter().any(|a| attribute_mentions(a, "start_paused"));
        self.in_test = !paused && (was_in_test || attributes.iter().any(|a| attribute_mentions(a, "test")));
        self.in_loop = false;
        visit(self);
        self.in_test = was_in_test;
        self.in_loop = was_in_loop;
    }

    fn within_loop(&mut self, visit: impl FnOnce(&mut Self)) {
        let was_in_loop = std::mem::replace(&mut self.in_loop, true);
        visit(self);
        self.in_loop = was_in_loop;
    }
}

impl<'ast> Visit<'ast> for SleepFinder<'_> {
    fn visit_item_fn(&mut self, item: &'ast syn::ItemFn) {
        self.within_item(&item.attrs, |s| visit::visit_item_fn(s, item));
    }

    fn visit_item_mod(&mut self, item: &'ast syn::ItemMod) {
        self.within_item(&item.attrs, |s| visit::visit_item_mod(s, item));
    }

    fn visit_expr_loop(&mut self, expr: &'ast syn::ExprLoop) {
        self.within_loop(|s| visit::visit_expr_loop(s, expr));
    }

    fn visit_expr_while(&mut self, expr: &'ast syn::ExprWhile) {
        self.within_loop(|s| visit::visit_expr_while(s, expr));
    }

    fn visit_expr_for_loop(&mut self, expr: &'ast syn::ExprForLoop) {
        self.within_loop(|s| visit::visit_expr_for_loop(s, expr));
    }

    fn visit_expr_call(&mut self, expr: &'ast syn::ExprCall) {
        if let syn::Expr::Path(path) = &*expr.func
            && path.path.segments.last().is_some_and(|s| s.ident == "sleep")
            && self.in_test
            && !self.in_loop
        {
            let line = expr.span().start().line;
            self.violations.push(format!(
                "{}:{line}: fixed sleep in a test; poll for the condition in a loop with a deadline",
                self.path
            ));
        }
        visit::visit_expr_call(self, expr);
    }
}

fn attribute_mentions(attribute: &syn::Attribute, word: &str) -> bool {
    let in_path = attribute.path().segments.iter().any(|s| s.ident == word);
    let in_list = attribute.meta.require_list().is_ok_and(|l| contains_ident(l.tokens.clone(), word));
    in_path || in_list
}

fn contains_ident(tokens: TokenStream, word: &str) -> bool {
    tokens.into_iter().any(|t| match t {
        TokenTree::Ident(i) => i == word,
        TokenTree::Group(g) => contains_ident(g.stream(), word),
        _ => false,
    })
}

/// Returns whether the tokens look like a lint list (`clippy::x`, `missing_docs`) rather than the arguments of an
/// `expect` call.
fn is_lint_list(tokens: TokenStream) -> bool {
    let first: Vec<_> = tokens.into_iter().take(2).map(|t| t.to_string()).collect();
    let is_lint = |name: &str| {
        ["clippy", "rustdoc"].contains(&name)
            || name.contains('_') && name.chars().all(|c| c.is_ascii_lowercase() || c == '_')
    };
    first.first().is_some_and(|n| is_lint(n)) && first.get(1).is_none_or(|p| p == ":" || p == ",")
}

/// Returns whether the tokens after a `let` build a tuple or an array only to destructure it. `let … else` and `if let`
/// do not count, because they match several values at once.
fn is_combined_binding(tokens: &[TokenTree]) -> bool {
    // Skip the type annotation, if there is one.
    let mut after_type = tokens.iter().skip_while(|token| !is_punct(token, '=') && !is_punct(token, ';'));
    tokens.first().is_some_and(is_tuple_or_array)
        && after_type.next().is_some_and(|token| is_punct(token, '='))
        && after_type.next().is_some_and(is_tuple_or_array)
        && after_type.next().is_some_and(|token| is_punct(token, ';'))
}

fn is_tuple_or_array(token: &TokenTree) -> bool {
    let TokenTree::Group(group) = token else { return false };
    matches!(group.delimiter(), Delimiter::Parenthesis | Delimiter::Bracket)
        && group.stream().into_iter().any(|inner| is_punct(&inner, ','))
}

fn is_punct(token: &TokenTree, character: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == character)
}

/// Returns whether the contents of an attribute are `test`, or a path such as `tokio::test` with optional arguments.
fn is_test_attribute(contents: TokenStream) -> bool {
    let path = contents.into_iter().take_while(|token| !matches!(token, TokenTree::Group(_)));
    matches!(path.last(), Some(TokenTree::Ident(name)) if name == "test")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(rule: fn(&RustFile) -> Vec<String>, path: &str, text: &str) -> usize {
        rule(&RustFile::parse(path, text).unwrap()).len()
    }

    #[test]
    fn missing_module_docs_are_reported() {
        for (text, expected) in [
            ("//! Says what this module does.\n", 0),
            ("use std::io;\n", 1),
            ("//! x\n", 1),
            ("\n//! Says what this module does.\n", 1),
        ] {
            assert_eq!(check(check_module_docs, "a.rs", text), expected, "{text}");
        }
    }

    #[test]
    fn unfinished_code_is_reported_inside_macros() {
        assert_eq!(check(check_unfinished_code, "a.rs", "fn a() { todo!() }"), 1);
        assert_eq!(check(check_unfinished_code, "a.rs", "fn a() { vec![unimplemented!(), dbg!(1)]; }"), 2);
        assert_eq!(check(check_unfinished_code, "a.rs", "// todo!()\nfn todo() -> &'static str { \"todo!()\" }"), 0);
    }

    #[test]
    fn unsafe_is_allowed_only_in_listed_files() {
        let text = "fn a() { unsafe { b() } }\nunsafe fn b() {}\n";
        assert_eq!(check(check_unsafe_code, "common/crypto/src/locked.rs", text), 0);
        assert_eq!(check(check_unsafe_code, "kms/core/src/lib.rs", text), 2);
        assert_eq!(check(check_unsafe_code, "kms/core/src/lib.rs", "#![deny(unsafe_code)]"), 0);
    }

    #[test]
    fn lint_suppression_requires_reason() {
        assert_eq!(check(check_lint_reasons, "a.rs", "#[allow(clippy::panic)] fn a() {}"), 1);
        assert_eq!(check(check_lint_reasons, "a.rs", "#![expect(missing_docs)]"), 1);
        assert_eq!(check(check_lint_reasons, "a.rs", "#[expect(clippy::panic, reason = \"why\")] fn a() {}"), 0);
        assert_eq!(check(check_lint_reasons, "a.rs", "fn a() { b().expect(\"c\"); d().expect(some_message()); }"), 0);
    }

    #[test]
    fn let_with_several_values_is_reported() {
        for (statement, expected) in [
            ("let (a, b) = (x, y);", 1),
            ("let (mut a, (b, _), c): (u8, _, Vec<u8>) = (0, pair(), Vec::new());", 1),
            ("let [a, b] = [x, y];", 1),
            ("select! { () = stop => { let (a, b) = (x, y); } }", 1),
            ("let (a, b) = pair(x, y);", 0),
            ("let pair = (x, y);", 0),
            ("let (a, b) = if c { (x, y) } else { (y, x) };", 0),
            ("let [a, b] = [x, y].map(f);", 0),
            ("let (Some(a), Some(b)) = (x, y) else { return };", 0),
            ("if let (Some(a), Some(b)) = (x, y) {};", 0),
            ("let (a, b); (a, b) = (x, y);", 0),
        ] {
            let text = format!("fn a() {{ {statement} }}");
            assert_eq!(check(check_combined_lets, "a.rs", &text), expected, "{statement}");
        }
    }

    #[test]
    fn only_test_functions_are_named() {
        let text = "#[test] #[ignore] fn a() {} fn helper() {} #[tokio::test(start_paused = true)] async fn b() {} \
                    #[cfg(test)] fn fixture() {} proptest! { #[test] fn c(x in 0..1) {} }";
        assert_eq!(test_names(&RustFile::parse("a.rs", text).unwrap()), ["a", "b", "c"]);
    }

    #[test]
    fn test_sleep_outside_loop_is_reported() {
        let sleep = "std::thread::sleep(std::time::Duration::from_secs(1));";
        for (path, text, expected) in [
            ("a/src/a.rs", format!("fn a() {{ {sleep} }}"), 0),
            ("a/src/a.rs", format!("#[test] fn a() {{ {sleep} }}"), 1),
            ("a/src/a.rs", format!("#[cfg(test)] mod tests {{ fn a() {{ {sleep} }} }}"), 1),
            ("a/src/a.rs", format!("#[tokio::test(start_paused = true)] async fn a() {{ {sleep} }}"), 0),
            ("a/src/a.rs", format!("#[tokio::test] async fn a() {{ {sleep} }}"), 1),
            ("a/tests/a.rs", format!("fn a() {{ {sleep} }}"), 1),
            ("tests/cluster/src/a.rs", format!("fn a() {{ while !ready() {{ {sleep} }} }}"), 0),
            ("tests/cluster/src/a.rs", format!("fn a() {{ loop {{ b(); }} {sleep} }}"), 1),
        ] {
            assert_eq!(check(check_test_sleeps, path, &text), expected, "{path}: {text}");
        }
    }
}
