//! `chancery privacy subject verify`: verifies an erasure receipt offline, and explains what it says.

use std::path::PathBuf;

use audit::receipt::{DestinationCopies, LogPosition, Receipt};
use clap::Args;
use cli_common::{Context, Exit, Failure};
use serde_json::{Value, json};
use types::Time;

use crate::shared::signed_notes::{read_key, read_note};

/// Arguments of `privacy subject verify`.
#[derive(Args, Debug)]
pub(crate) struct VerifyArgs {
    /// File with one receipt
    receipt: PathBuf,
    /// The output of `audit public-key`, or a file that contains it
    #[arg(long, value_name = "KEY_OR_FILE")]
    key: String,
    /// Also check that the receipt is for this subject ID
    #[arg(long, value_name = "ID")]
    subject: Option<String>,
}

/// Runs `privacy subject verify`.
pub(super) fn verify(args: &VerifyArgs, context: &Context) -> Result<(), Failure> {
    let key = read_key(&args.key)?;
    let note = read_note(&args.receipt).map_err(|error| Failure::from_file_error("read", &args.receipt, &error))?;
    let unverified =
        |reason: &str| Failure::new(Exit::Unverified, format!("cannot verify `{}`: {reason}", args.receipt.display()));
    let receipt = Receipt::open(&note, &key).map_err(|error| unverified(&error.to_string()))?;
    match (&args.subject, receipt.subject_id) {
        (Some(_), None) => Err(unverified("the receipt was requested without a subject ID, so it cannot match one")),
        (Some(id), Some(salted)) if !salted.matches(id) => Err(unverified("the receipt is for another subject ID")),
        (id, _) => context.print_as(&to_json(&receipt, id.is_some()), &to_text(&receipt, id.is_some())),
    }
}

fn to_json(receipt: &Receipt, id_checked: bool) -> Value {
    let position =
        |at: &LogPosition| json!({"generation": at.generation, "index": at.index, "time": at.time.to_rfc3339()});
    let nodes = receipt.nodes.iter().map(|(node, erased)| {
        let state = if erased.is_some() { "ERASED" } else { "REMOVED" };
        json!({"node": node.to_string(), "state": state, "erase_time": erased.map(Time::to_rfc3339)})
    });
    let backups = receipt.backups.iter();
    let backups =
        backups.map(|backup| json!({"node": backup.node.to_string(), "position": position(&backup.position)}));
    let destination = receipt.destination.map(|copies| match copies {
        DestinationCopies::Unknown => json!({"state": "UNKNOWN"}),
        DestinationCopies::Due(time) => json!({"state": "DUE", "due_time": time.to_rfc3339()}),
        DestinationCopies::Held => json!({"state": "HELD"}),
        DestinationCopies::Deleted => json!({"state": "DELETED"}),
    });
    json!({
        "cluster": receipt.cluster.to_hex(),
        "subject": receipt.subject_name(),
        "subject_id_checked": id_checked,
        "created": position(&receipt.created),
        "erased": position(&receipt.erased),
        "issue_time": receipt.issued.to_rfc3339(),
        "protected": receipt.protected,
        "nodes": nodes.collect::<Vec<_>>(),
        "destination": destination,
        "backup_records_complete": receipt.backups_complete,
        "backups": backups.collect::<Vec<_>>(),
    })
}

fn to_text(receipt: &Receipt, id_checked: bool) -> String {
    let created = receipt.created.time.to_rfc3339();
    let erased = receipt.erased.time.to_rfc3339();
    let id = if id_checked { "is for this subject ID" } else { "was not checked against a subject ID" };
    let mut lines = vec![
        format!("the receipt is valid, and {id}"),
        format!("the key of {} was destroyed at {erased}", receipt.subject_name()),
    ];
    lines.extend(receipt.nodes.iter().map(|(node, erased)| match erased {
        Some(time) => format!("  {node} erased it from disk by {}", time.to_rfc3339()),
        None => format!("  {node} was removed before erasing it: erase or destroy its disk"),
    }));
    lines.push(format!("backups and disk images of the state from {created} to {erased} could still hold the key"));
    lines.extend(receipt.backups.iter().map(|backup| {
        let LogPosition { index, time, .. } = backup.position;
        format!("  {} recorded a backup at {} (log index {index})", backup.node, time.to_rfc3339())
    }));
    if !receipt.backups_complete {
        lines.push("  the cluster could not list every backup in that range".to_owned());
    } else if receipt.backups.is_empty() {
        lines.push("  the cluster has recorded no backup in that range".to_owned());
    }
    lines.push(match receipt.destination {
        None => "a backup log holds the key until the last backup before the erasure is deleted".to_owned(),
        Some(DestinationCopies::Unknown) => {
            "the backup destination was not checked: get a new receipt later".to_owned()
        }
        Some(DestinationCopies::Due(time)) => format!(
            "the key is due to be deleted from the backup destination by {}: a new receipt can confirm that",
            time.to_rfc3339()
        ),
        Some(DestinationCopies::Held) => {
            "the backup destination may hold the key for an unknown time: an admin can check `chancery status`"
                .to_owned()
        }
        Some(DestinationCopies::Deleted) => {
            "the backup destination listed no backup or log that can hold the key; copies elsewhere were not checked"
                .to_owned()
        }
    });
    let restore = match receipt.protected {
        true => "the erasure is protected: erase the subject again only after a restore without the complete log",
        false => "the erasure is not protected: erase the subject again after restoring an earlier backup",
    };
    lines.push(restore.to_owned());
    lines.join("\n")
}
