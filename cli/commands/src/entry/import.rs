//! `chancery entry import`: creates and updates registration entries from an export of SPIRE's.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use cli_common::entries::import::{ItemView, collect_parents, destination, import, parse_parent};
use cli_common::entries::spire::{self, Destination, Export};
use cli_common::input::text_file::read_text;
use cli_common::lists::fetch_namespaces;
use cli_common::output::{Show, note, printable};
use cli_common::{Context, Exit, Failure};
use serde::Serialize;

/// Arguments of `entry import`.
#[derive(Args, Debug)]
pub(crate) struct ImportArgs {
    /// System that exported the file
    #[arg(long, value_name = "SYSTEM")]
    from: Source,
    /// Output of `spire-server entry show -output json`, or - for stdin
    #[arg(short, long, value_name = "FILE")]
    file: PathBuf,
    /// Agent that replaces a parent ID of SPIRE's; agents/- means every agent that serves the entry's namespace; may be
    /// repeated
    #[arg(long = "parent", value_name = "SPIRE_ID=AGENT", value_parser = parse_parent)]
    parents: Vec<(String, String)>,
}

#[derive(ValueEnum, Clone, Copy, Debug)]
enum Source {
    Spire,
}

pub(super) async fn run(args: ImportArgs, context: &Context) -> Result<(), Failure> {
    let ImportArgs { from: Source::Spire, file, parents: parent_flags } = args;
    let parents = collect_parents(parent_flags)?;
    let export = Export::parse(&read_text(&file)?).map_err(|reason| {
        Failure::new(Exit::Invalid, format!("cannot read `{}`: {}", file.display(), printable(&reason)))
            .hint("spire-server entry show -output json")
    })?;
    let client = context.client().await?;
    let namespaces = fetch_namespaces(&client, context.explicit_namespace()).await?;
    let has_all_namespaces = context.explicit_namespace().is_none();
    let destination = Destination { has_all_namespaces, ..destination(&client, &namespaces, parents).await? };
    let items = spire::map(&export.entries, &destination);
    let known_ids: BTreeSet<&String> = items.iter().flat_map(|item| [&item.parent_id, &item.spiffe_id]).collect();
    for id in destination.parents.keys().filter(|id| !known_ids.contains(id)) {
        note(&format!("warning: `--parent` names `{id}`, which is not in the file"));
    }
    let report = ImportReport(import(&client, items, context.dry_run()).await?);
    context.print(&report)?;
    match report.count("skip") {
        0 => Ok(()),
        skipped => {
            let rest = if context.dry_run() { "this was a dry run" } else { "any others were imported" };
            let message = format!("skipped {skipped} of {} entries; {rest}", report.0.len());
            Err(Failure::new(Exit::Invalid, message).hint("apply the listed fixes, and run the command again"))
        }
    }
}

/// The output, in the order of the file.
#[derive(Serialize)]
#[serde(transparent)]
struct ImportReport(Vec<ItemView>);

impl ImportReport {
    fn count(&self, action: &str) -> usize {
        self.0.iter().filter(|item| item.action == action).count()
    }
}

impl Show for ImportReport {
    fn text(&self) -> String {
        let mut lines = Vec::new();
        for view @ ItemView { spire_id, spiffe_id, action, name, warnings, .. } in &self.0 {
            if *action == "unchanged" && warnings.is_empty() {
                continue;
            }
            lines.push(format!("{action:<9}  {spiffe_id}  {}", name.as_ref().unwrap_or(spire_id)));
            lines.extend(view.details().iter().map(|line| format!("  {line}")));
            lines.extend(warnings.iter().map(|warning| format!("  warning: {warning}")));
        }
        let changed = self.count("create") + self.count("update");
        let unchanged = self.count("unchanged");
        lines.push(format!("{changed} changed, {unchanged} unchanged, {} skipped", self.count("skip")));
        lines.iter().map(|line| printable(line)).collect::<Vec<_>>().join("\n")
    }
}
