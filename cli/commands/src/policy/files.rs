//! `chancery policy validate`, and reading the policy files that other commands take.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use clap::Args;
use cli_common::input::text_file::unreadable;
use cli_common::output::{note, printable};
use cli_common::{Context, Exit, Failure};
use policy::{Diagnostic, Document};
use types::limits::POLICY_BYTES_MAX;
use types::{PolicyName, Scope};

use super::report::{Check, JunitArgs, Report};
use super::stored::ParentArgs;

const POLICY_SUFFIX: &str = ".cedar";
const TEST_SUFFIX: &str = ".test.yaml";

/// Arguments of `policy validate`.
#[derive(Args, Debug)]
pub(crate) struct ValidateArgs {
    /// Policy files (NAME.cedar), or directories that contain them
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<PathBuf>,
    #[command(flatten)]
    parent: ParentArgs,
    #[command(flatten)]
    report: JunitArgs,
}

/// The policy files of one parent, and their test files.
#[derive(Default, Debug)]
pub(super) struct Files {
    pub(super) documents: Vec<Document>,
    /// The path of each document.
    paths: Vec<PathBuf>,
    pub(super) tests: BTreeSet<PathBuf>,
}

pub(super) fn validate(args: &ValidateArgs, context: &Context) -> Result<(), Failure> {
    let checks = Files::read(&args.paths)?.require_policies()?.check(&args.parent.scope(context));
    Report(checks).finish(&args.report, Failure::new(Exit::Invalid, "the policies are invalid"), context)
}

impl Files {
    /// Reads the given files and the files directly in the given directories. A policy file brings its test file.
    pub(super) fn read(paths: &[PathBuf]) -> Result<Self, Failure> {
        let mut files = Self::default();
        for path in paths {
            if !path.metadata().map_err(|error| unreadable(path, &error))?.is_dir() {
                if !files.add(path)? {
                    return Err(unreadable(path, &format!("its name must end in {POLICY_SUFFIX} or {TEST_SUFFIX}")));
                }
                continue;
            }
            let entries = std::fs::read_dir(path).map_err(|error| unreadable(path, &error))?;
            let entries: Result<BTreeSet<PathBuf>, _> = entries.map(|entry| entry.map(|entry| entry.path())).collect();
            for entry in entries.map_err(|error| unreadable(path, &error))? {
                files.add(&entry)?;
            }
        }
        Ok(files)
    }

    /// Reads at least one policy, and fails with every error if any is invalid.
    pub(super) fn read_valid(paths: &[PathBuf], parent: &Scope) -> Result<Self, Failure> {
        let files = Self::read(paths)?.require_policies()?;
        let errors: Vec<String> = files.check(parent).into_iter().flat_map(|check| check.errors).collect();
        if errors.is_empty() {
            return Ok(files);
        }
        Err(Failure::new(Exit::Invalid, format!("the policies are invalid\n{}", errors.join("\n"))))
    }

    /// Fails if there is no policy, which usually means that a path is wrong.
    pub(super) fn require_policies(self) -> Result<Self, Failure> {
        if self.documents.is_empty() {
            return Err(Failure::new(Exit::Invalid, format!("found no {POLICY_SUFFIX} file"))
                .hint("name the files or their directory; subdirectories are not searched"));
        }
        Ok(self)
    }

    /// Validates the policies, prints warnings, and returns one result for each file.
    pub(super) fn check(&self, parent: &Scope) -> Vec<Check> {
        let result = policy::validate(parent.namespace(), &self.documents);
        let mut checks = Vec::new();
        for (document, path) in self.documents.iter().zip(&self.paths) {
            let file = path.display().to_string();
            let located = |all: &[Diagnostic]| -> Vec<String> {
                let own = all.iter().filter(|found| found.policy == document.name);
                own.map(|found| printable(&format!("{file}:{}:{}: {}", found.line, found.column, found.message)))
                    .collect()
            };
            let errors = match &result {
                Ok(warnings) => {
                    for warning in located(warnings) {
                        note(&format!("warning: {warning}"));
                    }
                    Vec::new()
                }
                Err(errors) => located(errors),
            };
            checks.push(Check { file, name: document.name.to_string(), errors });
        }
        checks
    }

    /// Adds a policy or test file. Returns false if it is neither.
    fn add(&mut self, path: &Path) -> Result<bool, Failure> {
        let file_name = path.file_name().unwrap_or_default().to_string_lossy();
        if file_name.ends_with(".test.yml") {
            return Err(unreadable(path, &format!("rename it so that it ends in {TEST_SUFFIX}")));
        }
        if file_name.ends_with(TEST_SUFFIX) {
            self.tests.insert(path.to_owned());
            return Ok(true);
        }
        let Some(stem) = file_name.strip_suffix(POLICY_SUFFIX) else { return Ok(false) };
        let name = PolicyName::parse(stem).map_err(|error| unreadable(path, &error))?;
        if self.documents.iter().any(|document| document.name == name) {
            return Err(unreadable(path, &format!("another file also defines the policy `{name}`")));
        }
        let mut bytes = Vec::new();
        let limit = POLICY_BYTES_MAX as u64 + 1;
        let read = std::fs::File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes));
        if read.map_err(|error| unreadable(path, &error))? > POLICY_BYTES_MAX {
            return Err(unreadable(path, &format!("it is larger than {POLICY_BYTES_MAX} bytes: split it")));
        }
        let text = String::from_utf8(bytes).map_err(|_| unreadable(path, &"it is not UTF-8"))?;
        self.tests.extend(Some(path.with_file_name(format!("{stem}{TEST_SUFFIX}"))).filter(|test| test.exists()));
        self.documents.push(Document { name, text });
        self.paths.push(path.to_owned());
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_file_and_line() {
        let dir = tempfile::tempdir().expect("directory");
        let read = |paths: &[PathBuf]| Files::read_valid(paths, &Scope::Cluster);
        let error = |paths: &[PathBuf]| read(paths).expect_err("should fail").message().to_owned();
        let all = [dir.path().to_owned()];
        let good = dir.path().join("good.cedar");
        assert_eq!(error(&all), "found no .cedar file");

        std::fs::write(&good, "forbid (principal, action == Action::\"Sign\", resource);").expect("writes");
        std::fs::write(dir.path().join("good.test.yaml"), "").expect("writes");
        std::fs::write(dir.path().join("README.md"), "").expect("writes");
        for files in [read(&all), read(std::slice::from_ref(&good))] {
            let files = files.expect("valid");
            assert_eq!((files.documents.len(), files.tests.len()), (1, 1));
        }
        assert!(error(&[good.clone(), good]).contains("also defines"));
        assert!(error(&[dir.path().join("README.md")]).contains("must end in"));

        std::fs::write(dir.path().join("bad.cedar"), "\nforbid (principal, action == Action::\"Sing\", resource);")
            .expect("writes");
        let message = error(&all);
        assert!(message.contains("/bad.cedar:2:") && !message.contains("good.cedar"), "{message}");
    }
}
