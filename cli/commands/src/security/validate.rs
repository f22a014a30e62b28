//! `chancery security rule validate`, and reading the Sigma files that `security replay` takes.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use clap::Args;
use cli_common::output::fields::or_dash;
use cli_common::output::{Table, printable};
use cli_common::{Context, Exit, Failure};
use detect::rules::RuleInfo;
use serde_json::json;
use types::limits::{NAME_BYTES_MAX, RULE_BYTES_MAX};
use types::{NameError, RuleName};

/// Arguments of `security rule validate`.
#[derive(Args, Debug)]
pub(crate) struct ValidateArgs {
    /// Sigma files (NAME.yml), or directories that contain them
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<PathBuf>,
}

pub(super) fn run(args: &ValidateArgs, context: &Context) -> Result<(), Failure> {
    let mut table = Table::new(["VALID RULE", "SEVERITY", "STEPS", "TITLE"]);
    let mut views = Vec::new();
    for RuleInfo { name, title, severity, technique, steps, .. } in read_rules(&args.paths)? {
        let step_names = steps.iter().map(|step| step.as_str()).collect::<Vec<_>>().join(",");
        table.row([name.to_string(), severity.to_string(), or_dash(&step_names), title.clone()]);
        let name = format!("rules/{name}");
        let view =
            json!({ "name": name, "title": title, "severity": severity, "technique": technique, "steps": steps });
        views.push(view);
    }
    context.print_as(&views, &table.text())
}

/// Names a rule after its file. Sigma's own convention for file names has `_`, and allows longer names.
pub(super) fn name_of(path: &Path) -> Result<RuleName, NameError> {
    let stem = path.file_stem().unwrap_or_default().to_string_lossy();
    let mut name = stem.trim_end_matches('_').to_ascii_lowercase().replace(['_', '.'], "-");
    if name.len() > NAME_BYTES_MAX {
        // The hash keeps names apart that differ only at the end.
        let [a, b, c, d, ..] = crypto::hash::sha256(name.as_bytes());
        let suffix = format!("-{:08x}", u32::from_be_bytes([a, b, c, d]));
        name.truncate(name.floor_char_boundary(NAME_BYTES_MAX - suffix.len()));
        name += &suffix;
    }
    RuleName::parse(&name)
}

/// Reads the given files, and the Sigma files directly in the given directories. Fails with one line for each invalid
/// file.
pub(super) fn read_rules(paths: &[PathBuf]) -> Result<Vec<RuleInfo>, Failure> {
    let mut rules = Vec::<RuleInfo>::new();
    let mut errors = Vec::new();
    for path in paths {
        for file in list_files(path)? {
            match read_rule(&file) {
                Ok(info) if rules.iter().any(|other| other.name == info.name) => {
                    errors.push(printable(&format!("{}: another file is also named `{}`", file.display(), info.name)));
                }
                Ok(info) => rules.push(info),
                Err(error) => errors.push(printable(&error)),
            }
        }
    }
    if errors.is_empty() {
        return Ok(rules);
    }
    Err(Failure::new(Exit::Invalid, format!("the rules are invalid\n{}", errors.join("\n"))))
}

fn list_files(path: &Path) -> Result<BTreeSet<PathBuf>, Failure> {
    if !path.metadata().map_err(|error| Failure::from_file_error("read", path, &error))?.is_dir() {
        return Ok(BTreeSet::from([path.to_owned()]));
    }
    let mut files = BTreeSet::new();
    for entry in std::fs::read_dir(path).map_err(|error| Failure::from_file_error("read", path, &error))? {
        let file = entry.map_err(|error| Failure::from_file_error("read", path, &error))?.path();
        if file.extension().is_some_and(|extension| extension == "yml" || extension == "yaml") {
            files.insert(file);
        }
    }
    if files.is_empty() {
        return Err(Failure::new(Exit::Invalid, format!("`{}` has no .yml or .yaml file", path.display()))
            .hint("name the files or their directory; subdirectories are not searched"));
    }
    Ok(files)
}

fn read_rule(path: &Path) -> Result<RuleInfo, String> {
    let file = path.display();
    let name = name_of(path).map_err(|error| format!("{file}: {error}; rename the file"))?;
    let mut text = String::new();
    // Reading more than the limit lets validation report the size.
    let limit = 2 * RULE_BYTES_MAX as u64;
    std::fs::File::open(path)
        .and_then(|opened| opened.take(limit).read_to_string(&mut text))
        .map_err(|error| format!("{file}: {error}"))?;
    detect::rules::validate(&name, &text).map_err(|error| format!("{file}:{}: {}", error.line, error.message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_become_rule_names() {
        let name = |file: &str| name_of(Path::new(file)).unwrap().to_string();
        assert_eq!(name("cloud/aws_Trail_stopped.v2_.yml"), "aws-trail-stopped-v2");
        let long = |end: &str| name(&format!("{}{end}.yml", "long_".repeat(14)));
        assert_eq!(long("a").len(), NAME_BYTES_MAX);
        assert_ne!(long("a"), long("b"));
    }

    #[test]
    fn every_invalid_file_is_named_with_its_line() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, condition: &str| {
            let text = format!("title: T\ndetection:\n  a: {{method: Sign}}\n  condition: {condition}\n");
            std::fs::write(dir.path().join(name), text).unwrap();
        };
        write("good.yml", "a");
        write("notes.txt", "b");
        assert_eq!(read_rules(&[dir.path().to_owned()]).unwrap().len(), 1);

        write("bad.yml", "b");
        write("good.yaml", "a");
        let failure = read_rules(&[dir.path().to_owned()]).unwrap_err();
        for expected in ["bad.yml:4: no selection matches `b`", "good.yml: another file is also named `good`"] {
            assert!(failure.message().contains(expected), "{failure}");
        }
    }
}
