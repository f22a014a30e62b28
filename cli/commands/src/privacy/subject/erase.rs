//! `chancery privacy subject erase` and `receipt`: destroy the keys of subjects, and wait for the signed receipts.

use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use chancery_client::api::Subjects;
use chancery_client::proto::kms::v1::{EraseSubjectsRequest, GetErasureReceiptRequest, Subject};
use clap::Args;
use cli_common::input::values::{parse_duration, short_name};
use cli_common::output::{counted, note};
use cli_common::{Context, Exit, Failure};
use serde::Serialize;
use transport::private_file;
use types::Millis;
use types::limits::BATCH_ITEMS_MAX;

use super::SUBJECT_COLUMNS;
use super::ids::{IdArgs, lookup};

/// Delay between requests for a receipt that is not ready.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const LATER_HINT: &str = "`chancery privacy subject receipt ID` gets the receipt later";

/// Arguments of `privacy subject erase`.
#[derive(Args, Debug)]
pub(crate) struct EraseArgs {
    #[command(flatten)]
    receipts: ReceiptArgs,
    /// Let the nodes erase their disks within a day, which costs less, and do not wait for receipts; the keys still
    /// stop working at once
    #[arg(long, conflicts_with_all = ["out", "out_dir", "wait"])]
    defer: bool,
    /// Do not ask for confirmation; the command asks only if stdin is a terminal
    #[arg(long)]
    yes: bool,
}

/// Arguments of `privacy subject receipt`.
#[derive(Args, Debug)]
pub(crate) struct ReceiptArgs {
    #[command(flatten)]
    ids: IdArgs,
    /// Write the receipt of one subject to this file instead of stdout
    #[arg(long, value_name = "FILE", conflicts_with = "out_dir")]
    out: Option<PathBuf>,
    /// Write each receipt to HASH.receipt in this existing directory
    #[arg(long, value_name = "DIR")]
    out_dir: Option<PathBuf>,
    /// How long to wait for the nodes to erase their disks
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = parse_duration)]
    wait: Millis,
}

/// One receipt in the output.
#[derive(Serialize)]
struct IssuedReceipt {
    name: String,
    receipt: String,
    file: Option<PathBuf>,
}

/// Runs `privacy subject erase`.
pub(super) async fn erase(args: EraseArgs, context: &Context) -> Result<(), Failure> {
    let ids = args.receipts.read_ids()?;
    if ids.len() > BATCH_ITEMS_MAX {
        let text = format!("one command erases at most {BATCH_ITEMS_MAX} subjects: split the list");
        return Err(Failure::new(Exit::Invalid, text));
    }
    let subjects = context.client().await?.subjects();
    let found = lookup(&subjects, context.parent(), &ids).await?;
    if let Some(position) = found.iter().position(|subject| subject.state == "absent") {
        let text =
            format!("no subject has the ID at position {} of {}, so nothing was erased", position + 1, ids.len());
        return Err(Failure::new(Exit::NotFound, text).hint("check `--namespace`, and the ID's spelling and case"));
    }
    if !args.yes && !context.dry_run() && std::io::stdin().is_terminal() {
        confirm(ids.len(), context)?;
    }
    let request = EraseSubjectsRequest {
        parent: context.parent(),
        names: found.iter().map(|subject| subject.name.clone()).collect(),
        erase_now: !args.defer,
        validate_only: context.dry_run(),
        ..Default::default()
    };
    let erased = subjects.erase(request).await?.subjects;
    if context.dry_run() {
        return context.print_messages(erased, SUBJECT_COLUMNS);
    }
    let count = counted(ids.len() as u64, "subject");
    let later = LATER_HINT.replace(" ID`", &format!(" ID{}`", context.namespace_flag()));
    if args.defer {
        note(&format!("erased {count}; the nodes erase their disks within a day, and {later}"));
        return context.print_messages(erased, SUBJECT_COLUMNS);
    }
    note(&format!("erased {count}; waiting for the nodes to erase their disks (if you stop now, {later})"));
    let delivered = args.receipts.deliver(&subjects, ids.into_iter().zip(found), context).await;
    delivered.map_err(|failure| failure.append("the erasure itself has taken effect").hint(LATER_HINT))
}

/// Runs `privacy subject receipt`.
pub(super) async fn receipt(args: ReceiptArgs, context: &Context) -> Result<(), Failure> {
    let ids = args.read_ids()?;
    let subjects = context.client().await?.subjects();
    let found = lookup(&subjects, context.parent(), &ids).await?;
    args.deliver(&subjects, ids.into_iter().zip(found), context).await
}

impl ReceiptArgs {
    /// Returns the IDs, after checking that their receipts can be written to `--out` or `--out-dir`.
    fn read_ids(&self) -> Result<Vec<String>, Failure> {
        let ids = self.ids.read()?;
        if let Some(path) = &self.out {
            if ids.len() > 1 {
                return Err(Failure::new(Exit::Usage, "`--out` holds only one receipt").hint("--out-dir DIR"));
            }
            private_file::check_replaceable(path)?;
        }
        let parent = self.out.as_deref().map(private_file::parent_dir);
        match self.out_dir.as_deref().or(parent) {
            Some(dir) if !dir.is_dir() => {
                Err(Failure::new(Exit::Usage, format!("`{}` is not a directory: create it first", dir.display())))
            }
            Some(dir) => {
                private_file::check_writable_dir(dir)?;
                Ok(ids)
            }
            None => Ok(ids),
        }
    }

    /// Waits for the receipt of each subject, and writes or prints it.
    async fn deliver(
        &self,
        subjects: &Subjects,
        erased: impl Iterator<Item = (String, Subject)>,
        context: &Context,
    ) -> Result<(), Failure> {
        let started = Instant::now();
        let mut issued = Vec::new();
        let mut text = Vec::new();
        for (subject_id, Subject { name, .. }) in erased {
            let request = GetErasureReceiptRequest { name: name.clone(), subject_id };
            let receipt = loop {
                let response = subjects.get_receipt(request.clone()).await?;
                if !response.receipt.is_empty() {
                    break response.receipt;
                }
                if started.elapsed() >= self.wait.to_std() {
                    let text = format!("the receipt of `{name}` is not ready: {}", response.pending);
                    return Err(Failure::new(Exit::Unavailable, text).hint(LATER_HINT));
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            };
            let in_dir = self.out_dir.as_ref().map(|dir| dir.join(format!("{}.receipt", short_name(&name))));
            let file = self.out.clone().or(in_dir);
            match &file {
                Some(path) => {
                    private_file::write(path, receipt.as_bytes())?;
                    text.push(format!("wrote the receipt to {}", path.display()));
                }
                None => text.push(receipt.clone()),
            }
            issued.push(IssuedReceipt { name, receipt, file });
        }
        context.print_as(&issued, &text.join("\n"))
    }
}

fn confirm(count: usize, context: &Context) -> Result<(), Failure> {
    let subjects = counted(count as u64, "subject");
    let namespace = context.namespace();
    note(&format!("Erase {subjects} in namespace `{namespace}`? This cannot be undone. Type `yes` to continue:"));
    let mut answer = String::new();
    match std::io::stdin().read_line(&mut answer) {
        Ok(_) if answer.trim() == "yes" => Ok(()),
        _ => Err(Failure::new(Exit::Failed, "canceled: nothing was erased")),
    }
}
