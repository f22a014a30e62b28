//! The house rules, on this workspace. A failure names the place and what to try.

#![expect(clippy::unwrap_used, reason = "helpers of tests")]

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::LazyLock;

use syn::visit::{self, Visit};
use tidy::tree::{self, Source};
use tidy::{layers, lints, pages, proto_gen, proto_redact, root, words};

#[track_caller]
fn clean(found: Vec<String>) {
    assert!(found.is_empty(), "\n{}\n", found.join("\n"));
}

/// What the rules find in the Rust files, which are parsed once for all of them.
struct Found {
    module_docs: Vec<String>,
    unfinished: Vec<String>,
    unsafe_code: Vec<String>,
    silenced: Vec<String>,
    sleeping: Vec<String>,
    bans: Vec<String>,
    tests: Tests,
}

static FOUND: LazyLock<Found> = LazyLock::new(|| {
    let sources = tree::sources(&root()).unwrap();
    assert!(sources.len() > 30, "only {} Rust files found", sources.len());
    let every = |rule: fn(&Source) -> Vec<String>| sources.iter().flat_map(rule).collect();
    let mut tests = Tests::default();
    for source in &sources {
        tests.visit_file(&source.ast);
    }
    Found {
        module_docs: every(words::module_docs),
        unfinished: every(words::unfinished),
        unsafe_code: every(words::unsafe_code),
        silenced: every(words::silenced_without_reason),
        sleeping: every(words::sleeping_tests),
        bans: every(lints::bans),
        tests,
    }
});

#[test]
fn crates_import_only_what_the_table_allows() {
    clean(layers::imports(&layers::members(&root()).unwrap()));
}

#[test]
fn third_parties_stay_behind_their_fence() {
    clean(layers::fences(&layers::members(&root()).unwrap()));
}

#[test]
fn every_dependency_is_used() {
    let code = tree::pages(&root(), &["rs"]).unwrap();
    clean(layers::members(&root()).unwrap().iter().flat_map(|m| layers::unused(m, &code)).collect());
}

#[test]
fn every_module_says_what_it_does() {
    clean(FOUND.module_docs.clone());
}

#[test]
fn nothing_is_unfinished() {
    clean(FOUND.unfinished.clone());
}

#[test]
fn unsafe_stays_home() {
    clean(FOUND.unsafe_code.clone());
}

#[test]
fn silenced_lints_have_reasons() {
    clean(FOUND.silenced.clone());
}

#[test]
fn tests_do_not_sleep() {
    clean(FOUND.sleeping.clone());
}

#[test]
fn pure_crates_deny_clock_chance_and_disorder() {
    clean(FOUND.bans.clone());
}

#[test]
fn every_crate_opts_into_the_lints() {
    let members = layers::members(&root()).unwrap();
    let manifests = members.iter().map(|m| format!("{}/Cargo.toml", m.folder));
    clean(manifests.flat_map(|path| lints::opted_in(&path, &tree::read(&root(), &path).unwrap())).collect());
}

#[test]
fn the_member_list_is_a_map() {
    clean(lints::member_comments(&tree::read(&root(), "Cargo.toml").unwrap()));
}

#[test]
fn links_lead_somewhere() {
    let found = tree::pages(&root(), &["md"]).unwrap();
    assert!(found.iter().any(|p| p.path == "README.md"));
    clean(found.iter().flat_map(|p| pages::links(&root(), p)).collect());
}

#[test]
fn mentioned_documents_exist() {
    let mut found = tree::pages(&root(), &["rs", "proto", "toml", "md", "py", "sh"]).unwrap();
    found.retain(|p| !tree::is_generated(p));
    // The rule's own tests mention documents that do not exist.
    clean(
        found
            .iter()
            .filter(|p| p.path != "tests/tidy/src/pages.rs")
            .flat_map(|p| pages::mentions(&root(), p))
            .collect(),
    );
}

#[test]
fn every_decision_is_listed() {
    let folder = std::fs::read_dir(root().join("docs/adr")).unwrap();
    let names: Vec<_> = folder.map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
    clean(pages::decisions(&names, &tree::read(&root(), "docs/adr/README.md").unwrap()));
}

#[test]
fn invariants_name_tests_that_exist() {
    clean(pages::invariants(&tree::read(&root(), "ARCHITECTURE.md").unwrap(), &FOUND.tests.names));
}

/// Collects the names of functions that a test harness runs.
#[derive(Default)]
struct Tests {
    names: BTreeSet<String>,
}

impl<'ast> Visit<'ast> for Tests {
    fn visit_item_fn(&mut self, item: &'ast syn::ItemFn) {
        if item.attrs.iter().any(|a| a.path().segments.last().is_some_and(|s| s.ident == "test")) {
            self.names.insert(item.sig.ident.to_string());
        }
        visit::visit_item_fn(self, item);
    }

    fn visit_macro(&mut self, mac: &'ast syn::Macro) {
        // `proptest! { #[test] fn name(x in strategy) … }` is no Rust inside, but it says `fn name` all the same.
        if mac.path.segments.last().is_some_and(|s| s.ident == "proptest") {
            let text = mac.tokens.to_string();
            let names = text.split("fn ").skip(1).filter_map(|t| t.split([' ', '(']).next());
            self.names.extend(names.map(str::to_owned));
        }
        visit::visit_macro(self, mac);
    }
}

#[test]
fn generated_code_is_fresh() {
    let (protos, fresh) = (root().join("proto"), tempfile::tempdir().unwrap());
    proto_gen::generate(&protos, fresh.path()).unwrap();
    let (now, wanted) = (listing(&protos.join("src/gen")), listing(fresh.path()));
    for (name, bytes) in &wanted {
        let same = now.iter().any(|(n, b)| n == name && b == bytes);
        assert!(same, "proto/src/gen/{name} is stale; try `make proto`");
    }
    assert_eq!(now.len(), wanted.len(), "proto/src/gen holds files that are no longer generated; try `make proto`");

    let lib = tree::read(&root(), "proto/src/lib.rs").unwrap();
    for (name, _) in &wanted {
        assert!(lib.contains(&format!("(\"gen/{name}\")")), "proto/src/lib.rs does not include gen/{name}");
    }
}

#[test]
fn secrets_on_the_wire_are_marked() {
    let compiler = proto_gen::compiler(&root().join("proto")).unwrap();
    clean(proto_redact::unmarked_secrets(&compiler.descriptor_pool()));
}

fn listing(folder: &Path) -> Vec<(String, Vec<u8>)> {
    let entries = std::fs::read_dir(folder).unwrap().map(|e| e.unwrap());
    entries.map(|e| (e.file_name().into_string().unwrap(), std::fs::read(e.path()).unwrap())).collect()
}
