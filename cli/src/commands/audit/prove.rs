//! `chancery audit prove`: fetches and verifies an inclusion proof for an audit record.

use std::time::Instant;

use audit::proof::verify_inclusion;
use audit::{Hash, Head as AuditHead, LogName, leaf_hash};
use chancery_client::Client;
use chancery_client::proto::audit::v1::{GetHeadsRequest, GetHeadsResponse, GetInclusionProofRequest, InclusionProof};
use serde::Serialize;
use types::Reason;

use super::{CATCH_UP_POLL_INTERVAL, RecordView, parse_head};
use crate::context::Context;
use crate::context::all_nodes::{MISSING_HINT, Nodes};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::Show;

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

#[derive(Serialize)]
struct ProofView {
    record: RecordView,
    /// The hashed form of the record: one line of JSON.
    leaf: String,
    /// The checkpoint, as three lines: log, size and root hash.
    checkpoint: String,
    /// The Merkle path in base64, from the leaf's sibling up to the root.
    hashes: Vec<String>,
    #[serde(skip)]
    summary: String,
}

impl Show for ProofView {
    fn text(&self) -> String {
        format!("{}\n{}", self.record.text(), self.summary)
    }
}

/// Requests an inclusion proof against the latest committed head from a node that stores the log, and verifies it
/// locally.
pub(super) async fn run(record_id: RecordId, client: &Client, context: &Context) -> Result<(), Failure> {
    let nodes: Vec<_> = Nodes::connect(client, context).await.reached.into_iter().map(|node| node.client).collect();
    let started = Instant::now();
    let (committed, responses) = loop {
        let mut responses = Vec::new();
        for node_client in &nodes {
            responses
                .extend(node_client.audit().get_heads(GetHeadsRequest {}).await.ok().map(|heads| (node_client, heads)));
        }
        match latest_committed_head(record_id, &responses) {
            Some(committed) => break (committed, responses),
            // A committed head normally covers a new record within about a second.
            None if started.elapsed() < context.timeout() => tokio::time::sleep(CATCH_UP_POLL_INTERVAL).await,
            None => return Err(record_not_found(record_id)),
        }
    };
    let request =
        GetInclusionProofRequest { log: record_id.log.to_string(), index: record_id.index, log_size: committed.size };
    for (node_client, heads) in &responses {
        if !heads.local.iter().filter_map(parse_head).any(|local| local.log == record_id.log) {
            continue;
        }
        match node_client.audit().get_inclusion_proof(request.clone()).await {
            Ok(proof) => return context.print(&verify_proof(record_id, committed, proof, client)?),
            // This node is lagging, so try the next one.
            Err(error) if error.reason() == Some(Reason::NotFound) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let message = format!("no reachable node has the log `{}`", record_id.log);
    Err(Failure::new(Exit::Unavailable, message).hint(MISSING_HINT))
}

/// Returns the latest committed head that includes the record.
fn latest_committed_head(record_id: RecordId, responses: &[(&Client, GetHeadsResponse)]) -> Option<AuditHead> {
    let committed = responses.iter().flat_map(|(_, heads)| &heads.committed).filter_map(parse_head);
    committed.filter(|head| head.log == record_id.log && head.size > record_id.index).max_by_key(|head| head.size)
}

fn record_not_found(record_id: RecordId) -> Failure {
    let message = format!("log `{}` has no committed record {}", record_id.log, record_id.index);
    Failure::new(Exit::NotFound, message).hint("chancery audit search")
}

fn verify_proof(
    record_id: RecordId,
    committed: AuditHead,
    proof: InclusionProof,
    client: &Client,
) -> Result<ProofView, Failure> {
    let hashes = proof.hashes.iter().map(|hash| <[u8; 32]>::try_from(hash.as_slice()).map(Hash));
    let hashes = hashes.collect::<Result<Vec<_>, _>>().unwrap_or_default();
    let record = proof.record.unwrap_or_default();
    if !verify_inclusion(leaf_hash(&record.leaf), record_id.index, &committed, &hashes) {
        let message =
            format!("the inclusion proof from log `{}` for record {} is invalid", record_id.log, record_id.index);
        return Err(Failure::new(Exit::Unverified, message).hint("chancery audit verify"));
    }
    let summary = format!(
        "verified as record {} of the first {} in log `{}`; committed root: {}",
        record_id.index,
        committed.size,
        record_id.log,
        committed.root.to_base64()
    );
    Ok(ProofView {
        leaf: String::from_utf8_lossy(&record.leaf).into_owned(),
        checkpoint: committed.checkpoint(client.trust_document().statement().cluster_id).to_string(),
        hashes: hashes.iter().map(|hash| hash.to_base64()).collect(),
        record: RecordView::from(record),
        summary,
    })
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
