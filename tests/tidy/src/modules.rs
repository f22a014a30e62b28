//! Checks the imports between the top-level modules of each crate: there are no cycles, and the larger crates keep
//! their layer order. Imports are found from `crate::` and `super::` paths. Test and fuzzing code is exempt.

use std::collections::{BTreeMap, BTreeSet};

use proc_macro2::{Delimiter, TokenStream, TokenTree};

use crate::files::RustFile;

/// A crate's top-level modules, lowest layer first. A module may import only modules of earlier layers, so those that
/// share a layer may not import each other.
pub type Layers = &'static [&'static [&'static str]];

/// The layers of each crate that has them, by crate directory.
pub const LAYERS: &[(&str, Layers)] = &[
    (
        "server/kernel",
        &[
            &["limits"],
            &["common"],
            &["keystore", "wire"],
            &["node"],
            &["pipeline"],
            &["http", "controllers"],
            &["feature"],
        ],
    ),
    ("server/state", &[&["limits"], &["model"], &["store"], &["queries"], &["areas"], &["engine"]]),
    (
        "cli/common",
        &[
            &["exit"],
            &["failure"],
            &["input", "process"],
            &["output"],
            &["context"],
            &["admin_socket", "cluster_time", "enrollment", "lists"],
            &["entries", "manifests"],
        ],
    ),
    // The top-level commands share a layer, so none can import another.
    (
        "cli/commands",
        &[
            &["shared"],
            &[
                "apply",
                "audit",
                "auth",
                "ca",
                "console",
                "context",
                "crypto",
                "decrypt",
                "encrypt",
                "entry",
                "key",
                "namespace",
                "policy",
                "privacy",
                "role",
                "seal",
                "security",
            ],
        ],
    ),
    (
        "cli",
        &[
            &["shared"],
            &["agent", "backup", "cluster", "completions", "doctor", "init", "kubernetes", "server", "version"],
            &["args"],
            &["dispatch"],
        ],
    ),
    (
        "agent",
        &[
            &["limits"],
            &["common", "error"],
            &["config"],
            &["attest"],
            &["upstream"],
            &["manager"],
            &["endpoints"],
            &["run"],
        ],
    ),
    (
        "raft",
        &[
            &["cipher", "config", "member", "system"],
            &["error", "machine", "type_config"],
            &["codec"],
            &["storage"],
            &["apply", "status"],
            &["peer"],
            &["startup", "maintenance"],
            &["handle", "seed", "replay"],
            &["simulation"],
        ],
    ),
];

/// Modules and directories with these names hold no production code.
const EXEMPT: &[&str] = &["tests", "testkit", "fuzzing", "bin"];

/// For each top-level module of a crate, the other top-level modules that it imports, each with one `path:line`.
pub type Imports = BTreeMap<String, BTreeMap<String, String>>;

/// Returns the imports of every crate, by crate directory.
pub fn imports_by_crate(files: &[RustFile]) -> BTreeMap<String, Imports> {
    let mut crates: BTreeMap<String, Imports> = BTreeMap::new();
    for file in files.iter().filter(|file| !file.path.starts_with("tests/")) {
        let Some((dir, path)) = file.path.split_once("/src/") else { continue };
        let path: Vec<&str> = path.trim_end_matches(".rs").split('/').filter(|part| *part != "mod").collect();
        let is_exempt = path.iter().any(|part| EXEMPT.contains(part) || part.ends_with("_tests"));
        let Some(module) = path.first().filter(|name| !is_exempt && !["lib", "main"].contains(name)) else { continue };
        let imports = crates.entry(dir.to_owned()).or_default().entry((*module).to_owned()).or_default();
        find_root_paths(file.tokens.clone(), path.len(), &mut |name| {
            imports.entry(name.to_string()).or_insert_with(|| format!("{}:{}", file.path, name.span().start().line));
        });
    }
    for modules in crates.values_mut() {
        let names: BTreeSet<String> = modules.keys().cloned().collect();
        for (module, imports) in modules {
            imports.retain(|name, _| name != module && names.contains(name));
        }
    }
    crates
}

/// Reports each import that is part of a cycle.
pub fn check_cycles(modules: &Imports) -> Vec<String> {
    let cyclic = edges(modules).filter(|(from, to, _)| reaches(modules, to, from));
    cyclic
        .map(|(from, to, at)| format!("{at}: `{from}` imports `{to}`, which leads back to it; move the shared code"))
        .collect()
}

/// Reports imports against the layer order, and differences between the crate's modules and `layers`.
pub fn check_layers(dir: &str, modules: &Imports, layers: Layers) -> Vec<String> {
    let layer = |module: &str| layers.iter().position(|layer| layer.contains(&module));
    let unlisted = modules.keys().filter(|module| layer(module).is_none());
    let unlisted = unlisted.map(|module| format!("{dir}: `{module}` is in no layer; add it to `LAYERS`"));
    let missing = layers.iter().copied().flatten().filter(|module| !modules.contains_key(**module));
    let missing = missing.map(|module| format!("{dir}: `{module}` does not exist; remove it from `LAYERS`"));
    let upward = edges(modules).filter(|(from, to, _)| layer(from).is_some_and(|from| layer(to) >= Some(from)));
    let upward = upward.map(|(from, to, at)| {
        format!("{at}: `{from}` imports `{to}`, which is not in a lower layer; move the shared code down")
    });
    unlisted.chain(missing).chain(upward).collect()
}

/// Returns each import as the importing module, the imported module and its location.
fn edges(modules: &Imports) -> impl Iterator<Item = (&str, &str, &str)> {
    modules.iter().flat_map(|(from, imports)| imports.iter().map(|(to, at)| (from.as_str(), to.as_str(), at.as_str())))
}

fn reaches(modules: &Imports, start: &str, goal: &str) -> bool {
    let mut seen = BTreeSet::new();
    let mut pending = vec![start];
    while let Some(module) = pending.pop() {
        if seen.insert(module) {
            pending.extend(modules.get(module).into_iter().flat_map(BTreeMap::keys).map(String::as_str));
        }
    }
    seen.contains(goal)
}

/// Calls `found` with the first name of each path that starts at the crate root. `depth` is the number of `super`s that
/// lead there. Works on tokens, so that it also sees paths in macros.
fn find_root_paths(tokens: TokenStream, depth: usize, found: &mut dyn FnMut(&proc_macro2::Ident)) {
    let tokens: Vec<TokenTree> = tokens.into_iter().collect();
    let is_word = |token: &TokenTree, word: &str| matches!(token, TokenTree::Ident(ident) if ident == word);
    let is_punct = |token: &TokenTree, mark: char| matches!(token, TokenTree::Punct(punct) if punct.as_char() == mark);
    let mut rest = tokens.as_slice();
    let mut supers = 0;
    while let [first, after @ ..] = rest {
        rest = after;
        match (first, after) {
            // Skip a test-only item, which ends with a semicolon or a block.
            (TokenTree::Group(attribute), _) if is_test_attribute(attribute) => {
                let end = after.iter().position(|token| is_punct(token, ';') || is_block(token));
                rest = end.and_then(|end| after.get(end + 1..)).unwrap_or_default();
            }
            (TokenTree::Group(group), _) => find_root_paths(group.stream(), depth, found),
            (_, [_, TokenTree::Group(body), tail @ ..]) if is_word(first, "mod") => {
                find_root_paths(body.stream(), depth + 1, found);
                rest = tail;
            }
            (_, [colon, _, next, ..])
                if is_punct(colon, ':') && (is_word(first, "crate") || is_word(first, "super")) =>
            {
                supers += 1;
                if is_word(next, "super") {
                    continue;
                }
                let is_at_root = is_word(first, "crate") || supers == depth;
                supers = 0;
                let names: Vec<TokenTree> = match next {
                    _ if !is_at_root => continue,
                    TokenTree::Group(list) => list.stream().into_iter().collect(),
                    name => vec![name.clone()],
                };
                for path in names.split(|token| is_punct(token, ',')) {
                    if let Some(TokenTree::Ident(name)) = path.first() {
                        found(name);
                    }
                }
            }
            _ => {}
        }
    }
}

fn is_block(token: &TokenTree) -> bool {
    matches!(token, TokenTree::Group(group) if group.delimiter() == Delimiter::Brace)
}

fn is_test_attribute(group: &proc_macro2::Group) -> bool {
    group.delimiter() == Delimiter::Bracket && group.stream().to_string().replace(' ', "") == "cfg(test)"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn imports(files: &[(&str, &str)]) -> Imports {
        let parse = |(path, text): &(&str, &str)| RustFile::parse(&format!("x/src/{path}"), text).unwrap();
        imports_by_crate(&files.iter().map(parse).collect::<Vec<_>>()).remove("x").unwrap()
    }

    #[test]
    fn finds_imports_in_every_form() {
        for (path, text, expected) in [
            ("a.rs", "use crate::b::X;", true),
            ("a.rs", "use crate::{c::{X, Y}, b};", true),
            ("a.rs", "fn f() { m!(crate::b::g()) }", true),
            ("a/mod.rs", "use super::b;", true),
            ("a/inner.rs", "use super::super::b;", true),
            ("a.rs", "mod inner { use super::super::b; }", true),
            ("a.rs", "#[cfg(test)] mod tests; use crate::b;", true),
            ("a/inner.rs", "use super::b;", false),
            ("a.rs", "mod inner { use super::b; }", false),
            ("a.rs", "use crate::c::{b, X};", false),
            ("a.rs", "/// See [`crate::b`].\npub(crate) struct X;", false),
            ("a.rs", "#[cfg(test)] mod tests { use crate::b; }", false),
            ("a/tests.rs", "use crate::b;", false),
        ] {
            let modules = imports(&[(path, text), ("b.rs", "")]);
            assert_eq!(edges(&modules).any(|(from, to, _)| (from, to) == ("a", "b")), expected, "{path}: {text}");
        }
    }

    #[test]
    fn reports_only_imports_in_a_cycle() {
        let mut files = [("a.rs", "use crate::b;"), ("b.rs", "use crate::c;"), ("c.rs", ""), ("d.rs", "use crate::a;")];
        assert_eq!(check_cycles(&imports(&files)), [""; 0]);
        files[2].1 = "\nuse crate::a;";
        let violations = check_cycles(&imports(&files));
        assert_eq!(violations.len(), 3, "{violations:?}");
        assert!(violations[2].starts_with("x/src/c.rs:2: `c` imports `a`"), "{violations:?}");
    }

    #[test]
    fn reports_upward_and_sideways_imports_and_outdated_layers() {
        let modules = imports(&[("a.rs", ""), ("b.rs", "use crate::a;"), ("c.rs", "use crate::b;")]);
        let cases: [(Layers, &[&str]); 5] = [
            (&[&["a"], &["b"], &["c"]], &[]),
            (&[&["b"], &["a"], &["c"]], &["`b` imports `a`"]),
            (&[&["a"], &["b", "c"]], &["`c` imports `b`"]),
            (&[&["a"], &["b"]], &["`c` is in no layer"]),
            (&[&["a"], &["b"], &["c", "d"]], &["`d` does not exist"]),
        ];
        for (layers, expected) in cases {
            let violations = check_layers("x", &modules, layers);
            assert_eq!(violations.len(), expected.len(), "{violations:?}");
            assert!(violations.iter().zip(expected).all(|(text, part)| text.contains(part)), "{violations:?}");
        }
    }
}
