//! `chancery entry apply`: creates, updates and deletes registration entries to match a manifest file.

use std::path::PathBuf;

use clap::Args;
use cli_common::apply::entries::validate_and_apply;
use cli_common::apply::{AppliedStep, ApplyReport};
use cli_common::input::manifest::entries::{Manifest, Step, plan};
use cli_common::input::pagination::FilterArgs;
use cli_common::input::text_file::read_manifest;
use cli_common::{Context, Exit, Failure};

use super::fetch_entries;

/// Arguments of `entry apply`.
#[derive(Args, Debug)]
pub(crate) struct ApplyArgs {
    /// Manifest in YAML or JSON, or - for stdin; see docs/operate/identities.md for the format
    #[arg(short, long, value_name = "FILE")]
    file: PathBuf,
    /// Delete entries that have the file's `owner` but are no longer in the file
    #[arg(long)]
    prune: bool,
}

pub(super) async fn run(args: ApplyArgs, context: &Context) -> Result<(), Failure> {
    let declared: Manifest = read_manifest(&args.file)?;
    if args.prune && declared.owner.is_none() {
        let message = "cannot prune: the file has no `owner`, which identifies the entries that it manages";
        return Err(Failure::new(Exit::Usage, message).hint("add `owner: NAME` at the top of the file"));
    }
    let existing = fetch_entries(&FilterArgs::default(), context).await?;
    let steps = plan(&declared, context.namespace(), existing, args.prune)
        .map_err(|problems| Failure::new(Exit::Invalid, format!("nothing was changed: {}", problems.join("\n  "))))?;
    validate_and_apply(&context.client().await?, context.namespace(), &steps, context.dry_run()).await?;
    let changed = steps.iter().filter(|step| !matches!(step, Step::Delete(_))).count();
    let unchanged = declared.entries.len().saturating_sub(changed);
    context.print(&ApplyReport { steps: steps.into_iter().map(AppliedStep::from).collect(), unchanged })
}
