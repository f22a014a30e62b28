//! The calls with which a client verifies the audit logs: signed heads, records by index, and Merkle proofs.

use std::collections::BTreeMap;
use std::time::Duration;

use ::audit::manifest::{Manifest, Part};
use ::audit::{Chunk, Detail, Hash, LogName, Record};
use audit_store::{InclusionProof, ReadError};
use kernel::common::clock;
use kernel::node::unsealed::UnsealedNode;
use kernel::node::{audit_logs, audit_placement, audit_signer};
use kernel::pipeline::query::{Consistency, Query, QueryContext};
use kernel::pipeline::relay::{RelayedQuery, SLOW_RELAY_TIMEOUT};
use kernel::wire::page;
use proto::audit::v1 as wire;
use types::{NodeId, Reason, Refusal};

use crate::limits;
use crate::{AuditFeature, wire as audit};

/// Size of the leaves in one `ReadLeaves` response.
const CHUNK_BYTES: usize = limits::MESSAGE_BYTES_MAX / 2;

impl Query<AuditFeature> for wire::GetHeadsRequest {
    const CONSISTENCY: Consistency = Consistency::Local;

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::GetHeadsResponse, Detail), Refusal> {
        let unsealed = context.unsealed;
        let unreachable = if self.catch_up { audit_logs::catch_up(unsealed).await.unreachable } else { Vec::new() };
        // `context.state` is from before the catch-up.
        let state = unsealed.state();
        let signer = audit_signer::signer(unsealed)?;
        let cluster = unsealed.cluster;
        // The manifest describes the cluster, so it omits records that only this node lacks.
        let heads = state.audit_heads();
        let gaps = state.audit_gaps();
        let before_gaps = state.audit_heads_before_lost();
        let manifest = Manifest { cluster, at: clock::now(&state).wall, heads, gaps, before_gaps };
        let mut checkpoints = BTreeMap::new();
        let mut archived_sizes = BTreeMap::new();
        for Part { name, head, .. } in manifest.parts() {
            checkpoints.insert(name, signer.sign(&head.checkpoint(cluster).to_string()));
            archived_sizes.insert(head.log.to_string(), state.audit_log(head.log).archive_end);
        }
        let local = unsealed.audit.logs().into_iter().filter_map(|log| unsealed.audit.head(log));
        let status = audit_logs::status(unsealed);
        let response = wire::GetHeadsResponse {
            local: local.map(|head| audit::head(&head)).collect(),
            committed: manifest.heads.iter().map(audit::head).collect(),
            checkpoints,
            manifest: signer.sign(&manifest.to_string()),
            public_key: signer.verifier().to_string(),
            gaps: audit_logs::unexpected_gaps(unsealed, &state).iter().map(audit::gap).collect(),
            archived_sizes,
            used_bytes: status.used_bytes,
            budget_bytes: status.budget_bytes,
            warning: status.warning.unwrap_or_default(),
            unreachable_nodes: unreachable.iter().map(|node| node.0).collect(),
            node: unsealed.node.0,
            keeps_no_copies: !audit_placement::is_holder(unsealed, &state),
        };
        Ok((response, Detail::new()))
    }
}

impl RelayedQuery<AuditFeature> for wire::ListRecordsRequest {
    const HAS_SIDE_EFFECTS: bool = false;
    const TIMEOUT: Duration = SLOW_RELAY_TIMEOUT;

    fn candidate_nodes(&self, unsealed: &UnsealedNode) -> Vec<NodeId> {
        audit_placement::relays_for(unsealed, &self.log, self.start_index.saturating_add(1))
    }
}

impl Query<AuditFeature> for wire::ListRecordsRequest {
    const CONSISTENCY: Consistency = Consistency::Local;

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::ListRecordsResponse, Detail), Refusal> {
        let log = find_log(context, &self.log, 0).await?;
        let size = page::size(self.page_size)?;
        let log_size = context.unsealed.audit.head(log).map_or(0, |head| head.size);
        let records = context.unsealed.audit.records(log, self.start_index, size).await?;
        // The encoding is canonical, so encoding a record again yields its leaf.
        let records: Vec<_> = records.iter().map(|record| audit::record(record, record.to_leaf())).collect();
        let detail = Detail::new().text("log", &log.to_string()).count("items", records.len() as u64);
        Ok((wire::ListRecordsResponse { records, log_size }, detail))
    }
}

impl RelayedQuery<AuditFeature> for wire::ReadLeavesRequest {
    const HAS_SIDE_EFFECTS: bool = false;
    const TIMEOUT: Duration = SLOW_RELAY_TIMEOUT;

    fn candidate_nodes(&self, unsealed: &UnsealedNode) -> Vec<NodeId> {
        audit_placement::relays_for(unsealed, &self.log, self.start_index.saturating_add(1))
    }
}

impl Query<AuditFeature> for wire::ReadLeavesRequest {
    const CONSISTENCY: Consistency = Consistency::Local;

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::ReadLeavesResponse, Detail), Refusal> {
        let log = find_log(context, &self.log, self.end_index).await?;
        if self.end_index <= self.start_index {
            let text = "`end_index` must be greater than `start_index`: use the log's size from GetHeads";
            return Err(Refusal::invalid(text));
        }
        let mut from = self.start_index;
        let chunk = loop {
            if from >= self.end_index {
                break Chunk::default();
            }
            match context.unsealed.audit.read(log, from, self.end_index, CHUNK_BYTES).await {
                Ok(chunk) if chunk.leaves.is_empty() => break Chunk::default(),
                Ok(chunk) => break chunk,
                Err(ReadError::Pruned { start: next, .. } | ReadError::Missing { end: next, .. }) if next > from => {
                    from = next;
                }
                Err(error) => return Err(error.into()),
            }
        };
        let start_index = chunk.start.size();
        let frontier = chunk.start.peak_bytes();
        let detail = Detail::new()
            .text("log", &log.to_string())
            .count("record", start_index)
            .count("items", chunk.leaves.len() as u64);
        Ok((wire::ReadLeavesResponse { start_index, frontier, leaves: chunk.leaves }, detail))
    }
}

impl RelayedQuery<AuditFeature> for wire::GetInclusionProofRequest {
    const HAS_SIDE_EFFECTS: bool = false;
    const TIMEOUT: Duration = SLOW_RELAY_TIMEOUT;

    fn candidate_nodes(&self, unsealed: &UnsealedNode) -> Vec<NodeId> {
        audit_placement::relays_for(unsealed, &self.log, self.log_size)
    }
}

impl Query<AuditFeature> for wire::GetInclusionProofRequest {
    const CONSISTENCY: Consistency = Consistency::Local;

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::InclusionProof, Detail), Refusal> {
        let log = find_log(context, &self.log, self.log_size).await?;
        let index = self.index;
        let Some(InclusionProof { leaf, path }) = context.unsealed.audit.prove(log, index, self.log_size).await? else {
            let size = self.log_size;
            let text = if index < size {
                format!(
                    "cannot prove record {index}: this node lacks some of the first {size} records of log `{log}`; if \
                     that log's node is down, start it or remove it from the cluster"
                )
            } else {
                format!("there is no record {index} in the first {size} records of log `{log}`")
            };
            return Err(Refusal::new(Reason::NotFound, text));
        };
        let record = Record::from_leaf(&leaf)
            .map_err(|_| Refusal::new(Reason::Internal, format!("cannot decode record {index} of log `{log}`")))?;
        let detail = Detail::new().text("log", &log.to_string()).count("record", index);
        Ok((wire::InclusionProof { record: Some(audit::record(&record, leaf)), hashes: to_bytes(&path) }, detail))
    }
}

impl RelayedQuery<AuditFeature> for wire::GetConsistencyProofRequest {
    const HAS_SIDE_EFFECTS: bool = false;
    const TIMEOUT: Duration = SLOW_RELAY_TIMEOUT;

    fn candidate_nodes(&self, unsealed: &UnsealedNode) -> Vec<NodeId> {
        audit_placement::relays_for(unsealed, &self.log, self.new_size)
    }
}

impl Query<AuditFeature> for wire::GetConsistencyProofRequest {
    const CONSISTENCY: Consistency = Consistency::Local;

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::ConsistencyProof, Detail), Refusal> {
        let log = find_log(context, &self.log, self.new_size).await?;
        let old = self.old_size;
        let new = self.new_size;
        if old > new {
            return Err(Refusal::invalid("`old_size` must not be greater than `new_size`"));
        }
        let Some(path) = context.unsealed.audit.prove_consistency(log, old, new).await? else {
            let text = format!("this node does not have the records of log `{log}` between sizes {old} and {new}");
            return Err(Refusal::new(Reason::NotFound, text));
        };
        let detail = Detail::new().text("log", &log.to_string()).count("old_size", old).count("new_size", new);
        Ok((wire::ConsistencyProof { hashes: to_bytes(&path) }, detail))
    }
}

/// Parses the name of a log that this node keeps, and waits briefly for its first `size` records.
async fn find_log(context: &QueryContext<'_>, name: &str, size: u64) -> Result<LogName, Refusal> {
    let log = audit::parse_log_name(name)?;
    audit_placement::require(context.unsealed, Some(log))?;
    audit_logs::await_copy(context.unsealed, log, size).await;
    Ok(log)
}

fn to_bytes(path: &[Hash]) -> Vec<Vec<u8>> {
    path.iter().map(|hash| hash.0.to_vec()).collect()
}
