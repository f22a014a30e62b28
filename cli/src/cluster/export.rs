//! `chancery cluster export`: writes the cluster's configuration as the files that `chancery apply` reads.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use clap::Args;
use cli_common::manifests::{Connection, find_files};
use cli_common::output::{counted, note};
use cli_common::{Context, Exit, Failure};
use manifest::File;
use serde_json::json;

/// The name of the JSON Schema in the output directory.
const SCHEMA_FILE: &str = "chancery.schema.json";

/// Arguments of `cluster export`.
#[derive(Args, Debug)]
pub(crate) struct ExportArgs {
    /// Directory for the files and their JSON Schema
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Replace an earlier export: overwrite its files, and delete the other manifests in DIR/cluster and
    /// DIR/namespaces, or with --namespace in that namespace's directory
    #[arg(long)]
    force: bool,
}

pub(super) async fn run(ExportArgs { out, force }: ExportArgs, context: &Context) -> Result<(), Failure> {
    let namespace = context.explicit_namespace();
    let roots = match namespace {
        Some(name) => vec![out.join(format!("namespaces/{name}"))],
        None => vec![out.join("cluster"), out.join("namespaces")],
    };
    let mut stale = BTreeSet::new();
    for root in roots.iter().filter(|root| root.exists()) {
        stale.extend(find_files(root)?);
    }
    if let Some(path) = stale.first().filter(|_| !force) {
        let failure = Failure::new(Exit::Conflict, format!("`{}` already exists", path.display()));
        return Err(failure.hint("pass a new directory as `--out`, or `--force` to replace the manifests in this one"));
    }
    let mut connection = Connection::new(&context.client().await?, context);
    let export = manifest::export(&connection, namespace).await.map_err(|error| connection.explain(error))?;
    let schema = File { path: SCHEMA_FILE.to_owned(), text: format!("{:#}\n", manifest::schema()) };
    let mut written = Vec::new();
    for file in export.files.iter().chain([&schema]) {
        let path = out.join(&file.path);
        write(&path, file).map_err(|error| Failure::from_file_error("write", &path, &error))?;
        stale.remove(&path);
        written.push(path);
    }
    for path in &stale {
        fs::remove_file(path).map_err(|error| Failure::from_file_error("delete", path, &error))?;
        note(&format!("deleted {}", path.display()));
    }
    export.notes.iter().for_each(|text| note(&format!("note: {text}")));
    let text = format!("wrote {} to {}", counted(written.len() as u64, "file"), out.display());
    context.print_as(&json!({ "files": written, "deleted": stale }), &text)
}

/// Replaces the file at `path` in one step. A manifest gets a first line with which editors find the schema.
fn write(path: &Path, file: &File) -> io::Result<()> {
    let dir = path.parent().unwrap_or(path);
    fs::create_dir_all(dir)?;
    let mut staged = tempfile::Builder::new().permissions(fs::Permissions::from_mode(0o666)).tempfile_in(dir)?;
    if file.path.ends_with(".yaml") && !file.path.ends_with(".sigma.yaml") {
        let up = "../".repeat(file.path.matches('/').count());
        writeln!(staged, "# yaml-language-server: $schema={up}{SCHEMA_FILE}")?;
    }
    staged.write_all(file.text.as_bytes())?;
    staged.persist(path).map(drop).map_err(|error| error.error)
}
