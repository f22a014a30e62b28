//! `AuditService`: lists, tails and searches this node's audit logs, and serves proofs for external verification.

mod search;
mod tail;

use ::audit::{Detail, LogName, Record};
use proto::audit::v1 as wire;
use types::{Action, Reason, Refusal};

use crate::audit_store::{InclusionProof, ReadError};
use crate::node::unsealed::StateView;
use crate::pipeline::authn::Caller;
use crate::pipeline::query;
use crate::pipeline::query::{Consistency, Query};
use crate::pipeline::target::Target;
use crate::services::wire::{audit, page};

impl Query for wire::GetInclusionProofRequest {
    const ACTION: Action = Action::GetInclusionProof;
    const CONSISTENCY: Consistency = Consistency::Local;
    type Output = wire::InclusionProof;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    async fn execute(self, context: &query::QueryContext<'_>) -> Result<(wire::InclusionProof, Detail), Refusal> {
        let (log, index) = (audit::parse_log_name(&self.log)?, self.index);
        let proof = context
            .unsealed
            .audit
            .prove(log, index, self.log_size)
            .await
            .map_err(|error| read_error_to_refusal(&error))?;
        let Some(InclusionProof { leaf, path }) = proof else {
            let text = format!("this node has no record {index} in the first {} records of log `{log}`", self.log_size);
            return Err(Refusal::new(Reason::NotFound, text));
        };
        let record = Record::from_leaf(&leaf)
            .map_err(|_| Refusal::new(Reason::Internal, format!("cannot decode record {index} of log `{log}`")))?;
        let hashes = path.iter().map(|hash| hash.0.to_vec()).collect();
        let detail = Detail::new().text("log", &log.to_string()).count("record", index);
        Ok((wire::InclusionProof { record: Some(audit::record(&record, leaf)), hashes }, detail))
    }
}

fn read_error_to_refusal(error: &ReadError) -> Refusal {
    match error {
        ReadError::UnknownLog(log) => Refusal::not_found("log", log),
        ReadError::InvalidPageToken => {
            Refusal::new(Reason::InvalidArgument, "`page_token` was not returned by this search")
        }
        error => {
            tracing::error!(%error, "cannot read the audit log");
            Refusal::new(Reason::Internal, format!("cannot read the audit log: {error}"))
        }
    }
}

/// Converts a record to its wire form. The encoding is canonical, so re-encoding the record yields its Merkle leaf.
fn to_wire(record: &Record) -> wire::Record {
    audit::record(record, record.to_leaf())
}

impl Query for wire::ListRecordsRequest {
    const ACTION: Action = Action::ListRecords;
    const CONSISTENCY: Consistency = Consistency::Local;
    type Output = wire::ListRecordsResponse;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    async fn execute(self, context: &query::QueryContext<'_>) -> Result<(wire::ListRecordsResponse, Detail), Refusal> {
        let log = audit::parse_log_name(&self.log)?;
        let size = page::size(self.page_size)?;
        let log_size = context.unsealed.audit.head(log).map_or(0, |head| head.size);
        let records = context
            .unsealed
            .audit
            .records(log, self.start_index, size)
            .await
            .map_err(|error| read_error_to_refusal(&error))?;
        let records: Vec<_> = records.iter().map(to_wire).collect();
        let detail = Detail::new().text("log", &log.to_string()).count("items", records.len() as u64);
        Ok((wire::ListRecordsResponse { records, log_size }, detail))
    }
}

impl Query for wire::GetHeadsRequest {
    const ACTION: Action = Action::GetHead;
    const CONSISTENCY: Consistency = Consistency::Local;
    type Output = wire::GetHeadsResponse;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    async fn execute(self, context: &query::QueryContext<'_>) -> Result<(wire::GetHeadsResponse, Detail), Refusal> {
        let logs = [LogName::Cluster, context.unsealed.audit.node_log()];
        let local_heads =
            logs.iter().filter_map(|log| context.unsealed.audit.head(*log)).map(|head| audit::head(&head)).collect();
        let committed_heads = context.state.audit_heads().iter().map(audit::head).collect();
        Ok((wire::GetHeadsResponse { local: local_heads, committed: committed_heads }, Detail::new()))
    }
}
