//! `chancery audit prove`: fetches and verifies an inclusion proof for a record, or a consistency proof for a log.

use std::path::{Path, PathBuf};

use audit::proof::{verify_consistency, verify_inclusion};
use audit::{Hash, LogName, leaf_hash};
use chancery_client::proto::audit::v1::{GetConsistencyProofRequest, GetInclusionProofRequest};
use chancery_client::{Client, Error};
use clap::Args;
use cli_common::context::all_nodes::Nodes;
use cli_common::failure::is_request_error;
use cli_common::output::Show as _;
use cli_common::{Context, Exit, Failure};
use serde_json::json;

use super::RecordView;
use crate::shared::signed_notes::{Heads, open_checkpoint, open_manifest, read_note, skip_gaps};

const ARCHIVE_HINT: &str = "if the records were archived, use `chancery audit verify --dir` on the archive";

/// Arguments of `audit prove`.
#[derive(Args, Debug)]
pub(crate) struct ProveArgs {
    /// Record number as printed by `tail` and `search`: 431, or node-1/431
    #[arg(value_name = "RECORD", value_parser = RecordId::parse, required_unless_present = "checkpoint")]
    record: Option<RecordId>,
    /// Prove instead that a log still extends this earlier output of `audit checkpoint --log`
    #[arg(long, value_name = "FILE", conflicts_with = "record")]
    checkpoint: Option<PathBuf>,
}

/// A record's log and index, as printed by `tail` and `search`: `#431` for the cluster log, `#node-1/431` for a node's
/// log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RecordId {
    log: LogName,
    index: u64,
}

impl RecordId {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let without_prefix = text.strip_prefix('#').unwrap_or(text);
        let (log, index) = without_prefix.split_once('/').unwrap_or(("cluster", without_prefix));
        match (LogName::parse(log), index.parse()) {
            (Some(log), Ok(index)) => Ok(Self { log, index }),
            _ => Err("invalid record number: expected 431 or node-1/431, as printed by `audit search`".to_owned()),
        }
    }
}

/// Runs `audit prove`.
pub(super) async fn run(args: ProveArgs, client: &Client, context: &Context) -> Result<(), Failure> {
    match (args.record, args.checkpoint) {
        (Some(record), _) => prove_inclusion(record, client, context).await,
        (None, Some(path)) => prove_consistency(&path, client, context).await,
        (None, None) => Err(Failure::new(Exit::Usage, "pass a record number or `--checkpoint`")),
    }
}

async fn prove_inclusion(record_id: RecordId, client: &Client, context: &Context) -> Result<(), Failure> {
    let RecordId { log, index } = record_id;
    let heads = Heads::fetch(client).await?;
    let (head, checkpoint) = heads.checkpoint_covering(log, index)?;
    if let Some(gap) = heads.manifest.gaps.iter().find(|gap| gap.log == log && (gap.start..gap.end).contains(&index)) {
        return Err(Failure::new(Exit::NotFound, format!("cannot prove record {index}: {gap}")).hint(ARCHIVE_HINT));
    }
    if index >= head.size {
        let message = format!("log `{log}` has no committed record {index}");
        return Err(Failure::new(Exit::NotFound, message).hint("chancery audit search"));
    }
    let proof = ask_any_node(client, context, move |node: Client| async move {
        let request = GetInclusionProofRequest { log: log.to_string(), index, log_size: head.size };
        node.audit().get_inclusion_proof(request).await
    })
    .await?;
    let record = proof.record.unwrap_or_default();
    let hashes = parse_hashes(&proof.hashes);
    if !verify_inclusion(leaf_hash(&record.leaf), index, &head, &hashes) {
        let message = format!("the inclusion proof from log `{log}` for record {index} is invalid");
        return Err(Failure::new(Exit::Unverified, message).hint("chancery audit verify"));
    }
    let leaf = String::from_utf8_lossy(&record.leaf).into_owned();
    let record = RecordView::from(record);
    let hashes = to_base64(&hashes);
    // `leaf` is the hashed form of the record. `hashes` is the Merkle path, from the leaf's sibling up to the root.
    let view = json!({ "record": record, "leaf": leaf, "index": index, "hashes": hashes, "checkpoint": checkpoint });
    let text = format!(
        "{}\nverified as record {index} of the first {} in log `{log}`; committed root: {}",
        record.text(),
        head.size,
        head.root.to_base64()
    );
    context.print_as(&view, &text)
}

async fn prove_consistency(path: &Path, client: &Client, context: &Context) -> Result<(), Failure> {
    let old_checkpoint = read_note(path).map_err(|error| Failure::from_file_error("read", path, &error))?;
    let heads = Heads::fetch(client).await?;
    let file = path.display();
    if open_manifest(&old_checkpoint, &heads.key).is_ok() {
        let hint = "use `chancery audit verify --checkpoint`, or save one log with `chancery audit checkpoint --log`";
        return Err(Failure::new(Exit::Invalid, format!("`{file}` covers all logs, but a proof covers one")).hint(hint));
    }
    let old = open_checkpoint(&old_checkpoint, &heads.key)
        .map_err(|reason| Failure::new(Exit::Unverified, format!("cannot verify `{file}`: {reason}")))?;
    let log = old.log;
    let old_size = old.size;
    let new_size = heads.manifest.head(log).map_or(0, |head| head.size);
    if old_size > new_size {
        let message = format!("rollback: `{file}` covers {old_size} records of log `{log}`, which now has {new_size}");
        return Err(Failure::new(Exit::Unverified, message));
    }
    let (new, checkpoint) = heads.checkpoint(log)?;
    let hashes = if old_size == 0 || old_size == new_size {
        Vec::new()
    } else if old_size < skip_gaps(&heads.manifest.gaps, log, 0) {
        let message = format!("cannot prove consistency: the records of log `{log}` that follow `{file}` were pruned");
        return Err(Failure::new(Exit::NotFound, message).hint(ARCHIVE_HINT));
    } else {
        let proof = ask_any_node(client, context, move |node: Client| async move {
            let request = GetConsistencyProofRequest { log: log.to_string(), old_size, new_size };
            node.audit().get_consistency_proof(request).await
        })
        .await?;
        parse_hashes(&proof.hashes)
    };
    if !verify_consistency(&old, &new, &hashes) {
        let message = format!("log `{log}` is not consistent with `{file}`: history was rewritten");
        return Err(Failure::new(Exit::Unverified, message).hint("chancery audit verify"));
    }
    let text = format!("verified that the {new_size} records of log `{log}` begin with the {old_size} in `{file}`");
    // `hashes` is the proof of RFC 9162 §2.1.4.
    let view = json!({ "old_checkpoint": old_checkpoint, "checkpoint": checkpoint, "hashes": to_base64(&hashes) });
    context.print_as(&view, &text)
}

/// Makes a call, and repeats it on the other nodes if the first one cannot answer, as when it lacks the records.
async fn ask_any_node<T, F>(client: &Client, context: &Context, call: impl Fn(Client) -> F) -> Result<T, Failure>
where
    F: Future<Output = Result<T, Error>>,
{
    let error = match call(client.clone()).await {
        Err(error) if !is_request_error(&error) => error,
        result => return result.map_err(Failure::from),
    };
    for node in Nodes::connect(client, context).await.reached {
        if let Ok(response) = call(node.client).await {
            return Ok(response);
        }
    }
    Err(error.into())
}

/// Drops malformed hashes, so that the proof fails verification.
fn parse_hashes(hashes: &[Vec<u8>]) -> Vec<Hash> {
    hashes.iter().filter_map(|hash| <[u8; 32]>::try_from(hash.as_slice()).ok()).map(Hash).collect()
}

fn to_base64(hashes: &[Hash]) -> Vec<String> {
    hashes.iter().map(|hash| hash.to_base64()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_record_ids_as_printed() {
        let parse = |text| RecordId::parse(text).map(|record_id| (record_id.log.to_string(), record_id.index)).ok();
        assert_eq!(parse("#431"), Some(("cluster".to_owned(), 431)));
        assert_eq!(parse("#node-2/0"), Some(("node-2".to_owned(), 0)));
        assert_eq!(parse("node-2/7"), Some(("node-2".to_owned(), 7)));
        for invalid in ["", "#", "node-2", "node-x/1", "node-2/-1", "a/b/1"] {
            assert_eq!(parse(invalid), None, "{invalid}");
        }
    }
}
