//! Runs the repository checks on this workspace. Each failure gives the location and a suggested fix.

#![expect(clippy::unwrap_used, reason = "test helpers")]

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use tidy::files::{self, RustFile, TextFile};
use tidy::{layers, lints, modules, pages, proto_gen, proto_redact, root, source_rules};

#[track_caller]
fn assert_no_violations(violations: Vec<String>) {
    assert!(violations.is_empty(), "\n{}\n", violations.join("\n"));
}

/// Results of the checks on a group of Rust files.
struct SourceReport {
    module_docs: Vec<String>,
    unfinished: Vec<String>,
    unsafe_code: Vec<String>,
    lint_reasons: Vec<String>,
    combined_lets: Vec<String>,
    test_sleeps: Vec<String>,
    bans: Vec<String>,
    imports: BTreeMap<String, modules::Imports>,
    test_names: Vec<String>,
}

impl SourceReport {
    fn new(group: &[TextFile]) -> Self {
        let sources: Vec<RustFile> =
            group.iter().map(|file| RustFile::parse(&file.path, &file.text).unwrap()).collect();
        let run_check = |rule: fn(&RustFile) -> Vec<String>| sources.iter().flat_map(rule).collect();
        Self {
            module_docs: run_check(source_rules::check_module_docs),
            unfinished: run_check(source_rules::check_unfinished_code),
            unsafe_code: run_check(source_rules::check_unsafe_code),
            lint_reasons: run_check(source_rules::check_lint_reasons),
            combined_lets: run_check(source_rules::check_combined_lets),
            test_sleeps: run_check(source_rules::check_test_sleeps),
            bans: run_check(lints::check_bans),
            imports: modules::imports_by_crate(&sources),
            test_names: run_check(source_rules::test_names),
        }
    }
}

/// The reports on all Rust files, which are parsed once for all tests, on every core.
static REPORTS: LazyLock<Vec<SourceReport>> = LazyLock::new(|| {
    let sources = files::rust_files(&root()).unwrap();
    assert!(sources.len() > 30, "only {} Rust files found", sources.len());
    // The check of imports needs all modules of a crate in one group.
    let groups: Vec<&[TextFile]> = sources.chunk_by(|a, b| crate_of_module(a) == crate_of_module(b)).collect();
    let next = AtomicUsize::new(0);
    let check_groups = || {
        let mut reports = Vec::new();
        while let Some(group) = groups.get(next.fetch_add(1, Ordering::Relaxed)) {
            reports.push(SourceReport::new(group));
        }
        reports
    };
    let cores = thread::available_parallelism().unwrap().get();
    thread::scope(|scope| {
        let workers: Vec<_> = (0..cores).map(|_| scope.spawn(check_groups)).collect();
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    })
});

/// Returns the directory of the crate whose `src` contains the file.
fn crate_of_module(file: &TextFile) -> Option<&str> {
    file.path.split_once("/src/").map(|(dir, _)| dir)
}

/// Returns one field of all reports, sorted.
fn reported(field: fn(&SourceReport) -> &[String]) -> Vec<String> {
    let mut lines: Vec<String> = REPORTS.iter().flat_map(field).cloned().collect();
    lines.sort();
    lines
}

#[test]
fn crate_dependencies_follow_import_table() {
    assert_no_violations(layers::check_imports(&layers::members(&root()).unwrap()));
}

#[test]
fn modules_follow_layer_order() {
    let check = |(dir, order): &(&str, modules::Layers)| {
        let imports = REPORTS.iter().find_map(|report| report.imports.get(*dir)).unwrap();
        modules::check_layers(dir, imports, order)
    };
    assert_no_violations(modules::LAYERS.iter().flat_map(check).collect());
}

#[test]
fn top_level_modules_have_no_import_cycles() {
    let crates = REPORTS.iter().flat_map(|report| report.imports.values());
    assert_no_violations(crates.flat_map(modules::check_cycles).collect());
}

#[test]
fn restricted_crates_are_used_only_by_owner() {
    assert_no_violations(layers::check_restricted_crates(&layers::members(&root()).unwrap()));
}

#[test]
fn every_dependency_is_used() {
    let code = files::text_files(&root(), &["rs"]).unwrap();
    assert_no_violations(
        layers::members(&root()).unwrap().iter().flat_map(|m| layers::check_unused_dependencies(m, &code)).collect(),
    );
}

#[test]
fn every_module_has_docs() {
    assert_no_violations(reported(|report| &report.module_docs));
}

#[test]
fn no_unfinished_code() {
    assert_no_violations(reported(|report| &report.unfinished));
}

#[test]
fn unsafe_is_confined_to_allowed_files() {
    assert_no_violations(reported(|report| &report.unsafe_code));
}

#[test]
fn lint_suppressions_have_reasons() {
    assert_no_violations(reported(|report| &report.lint_reasons));
}

#[test]
fn each_value_has_its_own_let() {
    assert_no_violations(reported(|report| &report.combined_lets));
}

#[test]
fn tests_do_not_sleep() {
    assert_no_violations(reported(|report| &report.test_sleeps));
}

#[test]
fn pure_crates_ban_nondeterministic_apis() {
    assert_no_violations(reported(|report| &report.bans));
}

#[test]
fn every_crate_uses_workspace_lints() {
    let members = layers::members(&root()).unwrap();
    let manifests = members.iter().map(|m| format!("{}/Cargo.toml", m.dir));
    assert_no_violations(
        manifests.flat_map(|path| lints::check_workspace_lints(&path, &files::read(&root(), &path).unwrap())).collect(),
    );
}

#[test]
fn every_workspace_member_has_comment() {
    assert_no_violations(lints::check_member_comments(&files::read(&root(), "Cargo.toml").unwrap()));
}

#[test]
fn markdown_links_resolve() {
    let text_files = files::text_files(&root(), &["md"]).unwrap();
    assert!(text_files.iter().any(|p| p.path == "README.md"));
    assert_no_violations(text_files.iter().flat_map(|p| pages::check_links(&root(), p)).collect());
}

#[test]
fn mentioned_documents_exist() {
    let mut text_files = files::text_files(&root(), &["rs", "proto", "toml", "md", "py", "sh"]).unwrap();
    text_files.retain(|p| !files::is_generated(p));
    // The check's own tests mention documents that do not exist.
    assert_no_violations(
        text_files
            .iter()
            .filter(|p| p.path != "tests/tidy/src/pages.rs")
            .flat_map(|p| pages::check_mentions(&root(), p))
            .collect(),
    );
}

#[test]
fn invariants_name_tests_that_exist() {
    let page = files::read(&root(), "docs/invariants.md").unwrap();
    let tests = BTreeSet::from_iter(reported(|report| &report.test_names));
    assert_no_violations(pages::check_invariants(&page, &tests));
}

#[test]
fn every_test_folder_is_described() {
    let page = files::read(&root(), "tests/README.md").unwrap();
    let folders = files::subdirectories(&root().join("tests")).unwrap();
    assert_no_violations(pages::check_test_folders(&page, &folders));
}

#[test]
fn generated_code_is_up_to_date() {
    let protos = root().join("proto");
    let fresh = tempfile::tempdir().unwrap();
    proto_gen::generate(&protos, fresh.path()).unwrap();
    let checked_in = read_dir_files(&protos.join("src/gen"));
    let expected = read_dir_files(fresh.path());
    for (name, bytes) in &expected {
        let same = checked_in.iter().any(|(n, b)| n == name && b == bytes);
        assert!(same, "proto/src/gen/{name} is out of date; run `make proto`");
    }
    assert_eq!(
        checked_in.len(),
        expected.len(),
        "proto/src/gen contains files that are no longer generated; run `make proto`"
    );

    let lib = files::read(&root(), "proto/src/lib.rs").unwrap();
    for (name, _) in &expected {
        assert!(lib.contains(&format!("(\"gen/{name}\")")), "proto/src/lib.rs does not include gen/{name}");
    }

    let pool = proto_gen::compiler(&protos).unwrap().descriptor_pool();
    for file in tidy::action_gen::generate(&files::text_files(&root(), &["toml"]).unwrap(), &pool).unwrap() {
        assert!(files::read(&root(), &file.path) == Ok(file.text), "{} is out of date; run `make proto`", file.path);
    }
}

#[test]
fn secret_proto_fields_are_redacted() {
    let compiler = proto_gen::compiler(&root().join("proto")).unwrap();
    assert_no_violations(proto_redact::unmarked_secrets(&compiler.descriptor_pool()));
}

/// An approval stores its request in the log and shows it to approvers.
#[test]
fn secrets_in_approvals_are_reviewed() {
    let actions = files::read(&root(), "common/types/src/action/generated.rs").unwrap();
    let pool = proto_gen::compiler(&root().join("proto")).unwrap().descriptor_pool();
    let mut found = BTreeSet::new();
    for service in pool.services() {
        for method in service.methods() {
            let name = format!("{:?}.{:?},", service.name(), method.name());
            let line = actions.lines().find(|line| line.contains(&name)).unwrap_or_default();
            if line.ends_with("Approval;") || line.ends_with("Delegable;") {
                let secrets = proto_redact::reachable_secrets(method.input());
                found.extend(secrets.iter().map(|field| format!("{}.{field}", method.name())));
            }
        }
    }
    let reviewed = [
        "AddSeal.passphrase",
        "CreateCertificateIssuer.wrapped_key",
        "CreateLoginSecret.secret_id",
        "ImportKey.wrapped_key",
        "ImportKeyVersion.wrapped_key",
        "ImportKmipObject.object",
        // It is not replaced, because `GetLoginOptions` gives it to every client.
        "SetIdentityProvider.public_client_secret",
    ];
    assert_eq!(Vec::from_iter(found), reviewed, "replace each new secret in `Mutation::redacted`, and list it here");
}

fn read_dir_files(dir: &Path) -> Vec<(String, Vec<u8>)> {
    let entries = std::fs::read_dir(dir).unwrap().map(|e| e.unwrap());
    entries.map(|e| (e.file_name().into_string().unwrap(), std::fs::read(e.path()).unwrap())).collect()
}
