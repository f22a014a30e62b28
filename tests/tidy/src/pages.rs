//! Documentation checks: links and mentioned documents exist, each invariant in docs/invariants.md lists existing
//! tests or says "Not yet", and tests/README.md lists every folder of tests.

use std::collections::BTreeSet;
use std::path::Path;

use crate::files::TextFile;

/// Number of invariants in docs/invariants.md, which are numbered from 1.
const INVARIANT_COUNT: usize = 19;

/// Reports relative links in a Markdown file whose target file or heading does not exist.
pub fn check_links(root: &Path, page: &TextFile) -> Vec<String> {
    let mut violations = Vec::new();
    for (line, target) in link_targets(&page.text) {
        if target.contains("://") || target.starts_with("mailto:") {
            continue;
        }
        let (file, anchor) = target.split_once('#').unwrap_or((&target, ""));
        let dir = page.path.rsplit_once('/').map_or("", |(dir, _)| dir);
        let path = if file.is_empty() { root.join(&page.path) } else { root.join(dir).join(file) };
        let has_anchor = || std::fs::read_to_string(&path).is_ok_and(|text| heading_anchors(&text).contains(anchor));
        if !path.exists() || (!anchor.is_empty() && !has_anchor()) {
            violations.push(format!("{}:{line}: broken link `{target}`", page.path));
        }
    }
    violations
}

/// Reports mentions of documents that do not exist, in any text file. `docs/….md` is resolved from the root, and
/// uppercase names such as `README.md` from the root or the file's directory.
pub fn check_mentions(root: &Path, page: &TextFile) -> Vec<String> {
    let dir = root.join(page.path.rsplit_once('/').map_or("", |(dir, _)| dir));
    let mut violations = Vec::new();
    for (number, line) in page.text.lines().enumerate() {
        for word in line.split(|c| !is_path_char(c)).map(|w| w.trim_end_matches('.')) {
            let Some(stem) = word.strip_suffix(".md") else { continue };
            let at_root = root.join(word).exists();
            let is_uppercase = !stem.is_empty() && stem.chars().all(|c| c.is_ascii_uppercase() || "-_".contains(c));
            let exists =
                if word.starts_with("docs/") { at_root } else { !is_uppercase || at_root || dir.join(word).exists() };
            if !exists {
                violations.push(format!("{}:{}: `{word}` does not exist", page.path, number + 1));
            }
        }
    }
    violations
}

/// Reports invariants in docs/invariants.md that have no section, list a test that is not in `tests`, or have neither a
/// test nor a line that starts with "Not yet". A section starts with `## N. `, and each list item names one test.
pub fn check_invariants(page: &str, tests: &BTreeSet<String>) -> Vec<String> {
    let mut violations = Vec::new();
    for number in 1..=INVARIANT_COUNT {
        let prefix = format!("{number}. ");
        let Some(section) = page.split("\n## ").find(|section| section.starts_with(&prefix)) else {
            violations.push(format!("docs/invariants.md: invariant {number} has no section"));
            continue;
        };
        let test_names: Vec<_> = section.lines().filter_map(|line| line.strip_prefix("- ")).collect();
        for test in test_names.iter().filter(|test| !tests.contains(test.trim_matches('`'))) {
            violations.push(format!("docs/invariants.md: invariant {number} lists {test}, but no such test exists"));
        }
        if test_names.is_empty() && !section.contains("\nNot yet") {
            violations
                .push(format!("docs/invariants.md: invariant {number} lists no test; add one, or write `Not yet`"));
        }
    }
    violations
}

/// Reports each of `folders` that has no row in the table of tests/README.md, and each row that has no folder.
pub fn check_test_folders(page: &str, folders: &BTreeSet<String>) -> Vec<String> {
    let rows = page.lines().filter_map(|line| line.strip_prefix("| `")?.split_once('`'));
    let listed: BTreeSet<String> = rows.map(|(folder, _)| folder.to_owned()).collect();
    let missing = folders.difference(&listed).map(|folder| format!("tests/README.md: add a row for `{folder}`"));
    let stale = listed.difference(folders).map(|folder| format!("tests/README.md: `{folder}` does not exist"));
    missing.chain(stale).collect()
}

/// Returns the line number and target of each `[text](target)` outside code.
fn link_targets(text: &str) -> Vec<(usize, String)> {
    let mut targets = Vec::new();
    let mut in_code = false;
    for (number, line) in text.lines().enumerate() {
        if line.trim_start().starts_with("```") {
            in_code = !in_code;
        }
        if in_code {
            continue;
        }
        // Skip inline code.
        let prose: String = line.split('`').step_by(2).collect::<Vec<_>>().join("code");
        for part in prose.split("](").skip(1) {
            if let Some((target, _)) = part.split_once(')') {
                targets.push((number + 1, target.trim().to_owned()));
            }
        }
    }
    targets
}

/// Returns the anchors that GitHub generates for a file's headings.
fn heading_anchors(text: &str) -> BTreeSet<String> {
    let anchor = |heading: &str| -> String {
        let lowercase = heading.trim().to_lowercase();
        lowercase
            .chars()
            .filter(|c| c.is_alphanumeric() || " -_".contains(*c))
            .map(|c| if c == ' ' { '-' } else { c })
            .collect()
    };
    text.lines().filter(|l| l.starts_with('#')).map(|l| anchor(l.trim_start_matches('#'))).collect()
}

fn is_path_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || "/._-".contains(c)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(path: &str, text: &str) -> TextFile {
        TextFile { path: path.into(), text: text.into() }
    }

    #[test]
    fn broken_link_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("docs")).unwrap();
        std::fs::write(dir.path().join("docs/a.md"), "# The first, and `only`\n").unwrap();
        for (text, expected) in [
            ("[a](a.md)", 0),
            ("[a](../docs/a.md#the-first-and-only)", 0),
            ("[a](https://example.org/none.md) [b](mailto:a@example.org)", 0),
            ("`[a](none.md)`\n```\n[a](none.md)\n```\n", 0),
            ("[a](none.md) and [b](a.md)", 1),
            ("[a](a.md#second)", 1),
        ] {
            let violations = check_links(dir.path(), &page("docs/b.md", text));
            assert_eq!(violations.len(), expected, "{text}: {violations:?}");
        }
    }

    #[test]
    fn missing_mentioned_document_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("docs/spec")).unwrap();
        std::fs::write(dir.path().join("docs/spec/seal.md"), "").unwrap();
        for (text, expected) in [
            ("// see docs/spec/seal.md §2", 0),
            ("// see docs/spec/seal.md. And docs/spec/none.md.", 1),
            ("// as PLAN.md says, and README.md, and name.md", 2),
            ("// see (docs/spec/none.md)", 1),
            ("// é docs/spec/none.md and docs/none.md", 2),
            ("// https://example.org/docs/none.md", 0),
        ] {
            let violations = check_mentions(dir.path(), &page("a.rs", text));
            assert_eq!(violations.len(), expected, "{text}: {violations:?}");
        }
    }

    #[test]
    fn invariant_must_name_existing_test() {
        let tests = BTreeSet::from(["replicas_agree".to_owned()]);
        let check = |last: &str| {
            let others: Vec<_> = (1..INVARIANT_COUNT).map(|n| format!("## {n}. X\n\nNot yet: why.\n")).collect();
            check_invariants(&format!("# Tests\n\n{}\n## {INVARIANT_COUNT}. Y\n\n{last}\n", others.join("\n")), &tests)
        };
        assert_eq!(check("See `make sim`.\n\n- `replicas_agree`").len(), 0);
        assert_eq!(check("- `replicas_agree`\n- `no_such_test`").len(), 1);
        assert_eq!(check("No tests.").len(), 1);
        assert_eq!(check_invariants("", &tests).len(), INVARIANT_COUNT);
    }

    #[test]
    fn unlisted_and_removed_test_folders_are_reported() {
        let folders = BTreeSet::from(["fuzz".to_owned(), "sim".to_owned()]);
        for (text, expected) in [
            ("| Folder | Purpose |\n|---|---|\n| `fuzz` | A |\n| `sim` | B |", 0),
            ("| `fuzz` | Unlike `sim` |", 1),
            ("| `fuzz` | A |\n| `sim` | B |\n| `removed` | C |", 1),
        ] {
            let violations = check_test_folders(text, &folders);
            assert_eq!(violations.len(), expected, "{text}: {violations:?}");
        }
    }
}
