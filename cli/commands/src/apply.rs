//! `chancery apply`: makes the cluster match manifest files (docs/operate/gitops.md).
//!
//! The command keeps no state. Each run plans against the live cluster, so a run after an interruption plans exactly
//! the steps that remain, and finds their approval again.

use std::collections::BTreeSet;
use std::io;
use std::path::{Component, Path, PathBuf};

use chancery_client::proto::access::v1::ApplyPoliciesRequest;
use chancery_client::proto::cluster::v1::Approval;
use clap::Args;
use cli_common::input::text_file::read_text;
use cli_common::manifests::{Connection, approval, find_files, steps};
use cli_common::output::{Format, counted, note, print_line, printable};
use cli_common::{Context, Exit, Failure};
use manifest::{Change, File, Manifest, Plan};
use prost::Message as _;
use serde_json::json;
use transport::private_file::parent_dir;
use types::{Action, PolicyName, Reason, Refusal, Scope};

/// Arguments of `apply`.
#[derive(Args, Debug)]
pub(crate) struct ApplyArgs {
    /// Files (YAML, JSON or NAME.cedar), directories with their subdirectories, or - for stdin
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<PathBuf>,
    /// Also delete what the files do not declare, within their `kind: Scope` documents; keys are never deleted
    #[arg(long)]
    prune: bool,
    /// Change nothing, and exit with 11 if the cluster differs from the files; needs only read access
    #[arg(long)]
    check: bool,
    /// Request the approval that the changes need, but do not apply them
    #[arg(long, conflicts_with = "check")]
    request_only: bool,
    /// Put policies that name no namespace in the cluster instead of in --namespace
    #[arg(long)]
    cluster_wide: bool,
}

pub(crate) async fn run(args: ApplyArgs, context: &Context) -> Result<(), Failure> {
    let files = read_files(&args.paths)?;
    let scope = if args.cluster_wide { Scope::Cluster } else { Scope::Namespace(context.namespace().clone()) };
    let mut connection = Connection::new(&context.client().await?, context);
    let manifest = Manifest::parse(&files, &scope).map_err(|error| connection.explain(error))?;
    let plan = manifest::plan(&connection, &manifest, args.prune).await.map_err(|error| connection.explain(error))?;
    if context.format() == Format::Table {
        print_line(&diff_text(&plan))?;
    }
    plan.notes.iter().for_each(|text| note(&format!("note: {text}")));
    plan.steps.iter().filter(|step| step.action == Action::ApplyPolicies).for_each(warn_about_policies);
    let report = |result: &str, approval: Option<&Approval>| {
        let Plan { changes, unchanged, kept, .. } = &plan;
        let approval = approval.map(|approval| &approval.name);
        let view =
            json!({ "result": result, "changes": changes, "unchanged": unchanged, "kept": kept, "approval": approval });
        context.print_as(&view, "")
    };
    if args.check && !(plan.steps.is_empty() && plan.kept.is_empty()) {
        report("drift", None)?;
        return Err(Failure::new(Exit::Drift, "the cluster differs from the files"));
    }
    if plan.steps.is_empty() {
        return report("unchanged", None);
    }
    let validated = steps::validate(&connection, &plan).await?;
    if context.dry_run() {
        if validated.requires_approval {
            note("note: these changes need approval");
        }
        return report("planned", validated.approval.as_ref());
    }
    let approval = approval::find_or_request(&connection, &plan, validated).await?;
    if let Some(instructions) = approval.as_ref().and_then(approval::instructions) {
        report("waiting", approval.as_ref())?;
        if args.request_only {
            note(&instructions);
            return Ok(());
        }
        let failure = Failure::from_item_refusal(Refusal::new(Reason::ApprovalRequired, instructions));
        return Err(failure.hint("repeat the command once it is approved"));
    }
    if args.request_only {
        note("no further approval is needed; to apply the changes, repeat the command without `--request-only`");
        return report("planned", approval.as_ref());
    }
    steps::execute(&connection, &plan, approval.as_ref()).await?;
    let under = approval.as_ref().map(|approval| format!(" under {}", approval.name)).unwrap_or_default();
    note(&format!("applied {}{under}", counted(plan.changes.len() as u64, "change")));
    report("applied", approval.as_ref())
}

fn read_files(paths: &[PathBuf]) -> Result<Vec<File>, Failure> {
    let mut files = Vec::new();
    for path in paths {
        let found = if path.is_dir() { find_files(path)? } else { [path.clone()].into() };
        if found.is_empty() {
            let message = format!("`{}` has no .yaml, .json or .cedar file", path.display());
            return Err(Failure::new(Exit::Invalid, message));
        }
        for path in found {
            files.push(File { text: read_text(&path)?, path: path.to_string_lossy().into_owned() });
        }
    }
    normalize_paths(&mut files)
        .map_err(|error| Failure::new(Exit::Invalid, format!("cannot resolve the paths of the files: {error}")))?;
    Ok(files)
}

/// Spells all paths in the same way, because `manifest` compares their text to find a file's `Scope`. They are relative
/// if all are in the working directory. Stdin counts as a file in that directory, and pipes keep their names.
fn normalize_paths(files: &mut [File]) -> io::Result<()> {
    let is_on_disk = |path: &str| !matches!(path, "-" | "/dev/stdin") && Path::new(path).is_file();
    let names: Vec<&mut String> = files.iter_mut().map(|file| &mut file.path).filter(|path| is_on_disk(path)).collect();
    let mut paths = names.iter().map(|name| std::path::absolute(name.as_str())).collect::<io::Result<Vec<_>>>()?;
    let dirs = paths.iter().map(|path| parent_dir(path).canonicalize()).collect::<io::Result<BTreeSet<_>>>()?;
    for path in &mut paths {
        *path = resolve(path, &dirs);
    }
    let base = std::env::current_dir().ok().filter(|dir| paths.iter().all(|path| path.starts_with(dir)));
    for (name, path) in names.into_iter().zip(&paths) {
        let relative = base.as_ref().and_then(|dir| path.strip_prefix(dir).ok());
        *name = relative.unwrap_or(path).to_string_lossy().into_owned();
    }
    if base.is_none() {
        for stdin in files.iter_mut().filter(|file| file.path == "-") {
            stdin.path = std::path::absolute("-")?.to_string_lossy().into_owned();
        }
    }
    Ok(())
}

/// Resolves `path` as far as the outermost of `dirs` that contains it, so that a link below a `Scope` stays there.
fn resolve(path: &Path, dirs: &BTreeSet<PathBuf>) -> PathBuf {
    let candidates = path.ancestors().filter_map(|ancestor| {
        let dir = ancestor.canonicalize().ok()?;
        let rest = path.strip_prefix(ancestor).ok()?;
        (dirs.contains(&dir) && rest.components().all(|part| part != Component::ParentDir)).then(|| dir.join(rest))
    });
    candidates.last().unwrap_or_else(|| path.to_owned())
}

fn diff_text(plan: &Plan) -> String {
    let kept = plan.kept.iter().map(|text| format!("! {text}"));
    let summary = match plan.changes.as_slice() {
        [] => format!("{} unchanged", plan.unchanged),
        changes => format!("{}; {} unchanged", manifest::summary(changes), plan.unchanged),
    };
    plan.changes.iter().map(Change::to_string).chain(kept).chain([summary]).collect::<Vec<_>>().join("\n")
}

/// Prints the warnings about the policies that a step sets. The cluster reports their errors.
fn warn_about_policies(step: &manifest::Step) {
    let ApplyPoliciesRequest { parent, changes, .. } = ApplyPoliciesRequest::decode(&*step.request).unwrap_or_default();
    let document = |(name, text): (String, _)| Some(policy::Document { name: PolicyName::parse(&name).ok()?, text });
    let documents: Vec<_> = changes.unwrap_or_default().set.into_iter().filter_map(document).collect();
    let scope = Scope::parse(&parent).unwrap_or(Scope::Cluster);
    for warning in policy::validate(scope.namespace(), &documents).unwrap_or_default() {
        note(&printable(&format!("warning: {scope}: policy {warning}")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_a_path_get_one_name() {
        let absolute = std::path::absolute("src/lib.rs").expect("working directory");
        let paths = ["src/lib.rs".into(), "./src//lib.rs".into(), "src/audit/../lib.rs".into(), absolute];
        let names: Vec<String> = read_files(&paths).expect("reads").into_iter().map(|file| file.path).collect();
        assert_eq!(names, ["src/lib.rs"; 4]);
    }

    #[test]
    fn stdin_stays_beside_the_working_directorys_scope() {
        let mut files =
            ["Cargo.toml", "-", "../Cargo.toml"].map(|path| File { path: path.into(), text: String::new() });
        normalize_paths(&mut files).expect("resolves");
        let [scope, stdin, _] = &files;
        assert_eq!(Path::new(&scope.path).parent(), Path::new(&stdin.path).parent());
    }
}
