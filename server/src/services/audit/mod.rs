//! `AuditService`: lists, tails and searches this node's audit logs, and serves proofs for external verification.

use std::collections::BTreeMap;
use std::sync::Arc;

use ::audit::{Detail, LogName, Record};
use proto::audit::v1 as wire;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use types::{Action, Principal, Reason, Refusal, Scope, limits};

use super::crypto::encryption::context_pseudonym;
use crate::audit_store::{Follower, InclusionProof, OutcomeKind, Query as Search, ReadError};
use crate::node::unsealed::{StateView, UnsealedNode};
use crate::pipeline::authn::Caller;
use crate::pipeline::authz::{authorize, reauthorize};
use crate::pipeline::query;
use crate::pipeline::query::{Consistency, Query};
use crate::pipeline::stream::MessageStream;
use crate::pipeline::target::Target;
use crate::services::wire::{audit, kms, page, time};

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

impl Query for wire::SearchRequest {
    const ACTION: Action = Action::SearchRecords;
    const CONSISTENCY: Consistency = Consistency::Local;
    type Output = wire::SearchResponse;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    async fn execute(self, context: &query::QueryContext<'_>) -> Result<(wire::SearchResponse, Detail), Refusal> {
        let outcome = match self.outcome.as_str() {
            "" => None,
            text => Some(OutcomeKind::parse(text).ok_or_else(|| {
                Refusal::new(
                    Reason::InvalidArgument,
                    format!("`{text}` is not a valid outcome: use allow, deny or fail"),
                )
            })?),
        };
        let non_empty = |text: String| (!text.is_empty()).then_some(text);
        let start = self.start_time.as_ref().map(|start| time::time("start_time", start)).transpose()?;
        let end = self.end_time.as_ref().map(|end| time::time("end_time", end)).transpose()?;
        let principal = non_empty(self.principal).map(|text| {
            Principal::parse(&text).ok_or_else(|| {
                Refusal::new(
                    Reason::InvalidArgument,
                    format!(
                        "`{text}` is not a valid principal: use operators/{{name}}, agents/{{name}} or a full SPIFFE ID"
                    ),
                )
            })
        });
        let pseudonym = search_context_pseudonym(context, self.context)?;
        let search = Search {
            // Key uses do not change replicated state, so they appear only in the node's log.
            log: pseudonym.map(|_| context.unsealed.audit.node_log()),
            principal: principal.transpose()?,
            resource_prefix: non_empty(self.resource),
            from: start,
            until: end,
            outcome,
            context: pseudonym,
        };
        let size = page::size(self.page_size)?;
        let page = context.unsealed.audit.search(search, size, non_empty(self.page_token)).await;
        let page = page.map_err(|error| read_error_to_refusal(&error))?;
        let records: Vec<_> = page.records.iter().map(to_wire).collect();
        let detail = Detail::new().count("items", records.len() as u64);
        Ok((wire::SearchResponse { records, next_page_token: page.next.unwrap_or_default() }, detail))
    }
}

/// Returns the pseudonym of the encryption context to search for, or `None` if `pairs` is empty.
///
/// Audit records hide encryption contexts, and searching by context would let a reader test guesses, such as a customer
/// name. The caller therefore also needs permission to encrypt in at least one namespace. Such a caller learns nothing
/// new: it could encrypt with the guessed context, read the resulting audit record, and look for the same pseudonym in
/// other records.
fn search_context_pseudonym(
    context: &query::QueryContext<'_>,
    pairs: BTreeMap<String, String>,
) -> Result<Option<[u8; 32]>, Refusal> {
    if pairs.is_empty() {
        return Ok(None);
    }
    let principal = &context.caller.principal;
    let may_encrypt = context.state.bindings_of(principal).any(|binding| {
        let target = match &binding.scope {
            Scope::Cluster => Target::Cluster,
            Scope::Namespace(name) => Target::Namespace(name.clone()),
        };
        authorize(&context.state, principal, Action::Encrypt, &target).is_ok()
    });
    if !may_encrypt {
        let text = "searching by encryption context also requires permission to encrypt: ask an admin for the role `key-encrypter` in any namespace";
        return Err(Refusal::new(Reason::PermissionDenied, text));
    }
    context_pseudonym(context, &kms::parse_encryption_context(pairs)?).map(Some)
}

impl Query for wire::TailRequest {
    const ACTION: Action = Action::TailRecords;
    const CONSISTENCY: Consistency = Consistency::Local;
    type Output = MessageStream<wire::Record>;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    async fn execute(self, context: &query::QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let (sender, receiver) = mpsc::channel(limits::PAGE_SIZE_DEFAULT);
        let limit = usize::try_from(self.limit).unwrap_or(usize::MAX).min(limits::PAGE_SIZE_MAX);
        let caller = context.caller.clone();
        let draining = context.node.drain_token();
        let tail =
            TailTask { unsealed: context.node.unsealed()?, draining, caller, limit, follow: self.follow, sender };
        context.unsealed.tasks.spawn(tail.run());
        Ok((Box::pin(ReceiverStream::new(receiver)), Detail::new().count("limit", limit as u64)))
    }
}

/// One `Tail` stream. Sends the newest records of both logs in time order, then new records as they are written.
struct TailTask {
    unsealed: Arc<UnsealedNode>,
    draining: CancellationToken,
    caller: Caller,
    limit: usize,
    follow: bool,
    sender: mpsc::Sender<Result<wire::Record, Refusal>>,
}

impl TailTask {
    async fn run(self) {
        // Report the error to the client, unless it has disconnected or the node is stopping.
        if let Err(refusal) = self.follow().await {
            self.send(Err(refusal)).await;
        }
    }

    async fn follow(&self) -> Result<(), Refusal> {
        let logs = [LogName::Cluster, self.unsealed.audit.node_log()];
        let mut followers: Vec<_> =
            logs.iter().filter_map(|log| self.unsealed.audit.subscribe(*log)).map(Follower::new).collect();
        let mut newest = Vec::new();
        for (log, follower) in logs.iter().zip(&followers) {
            newest.extend(self.read(*log, follower.position().saturating_sub(self.limit as u64), self.limit).await?);
        }
        newest.sort_by_key(|record| record.event.at);
        let skipped = newest.len().saturating_sub(self.limit);
        if !self.send_all(newest.iter().skip(skipped)).await || !self.follow {
            return Ok(());
        }
        while self.wait_for_records(&mut followers).await {
            reauthorize(&self.unsealed.state(), &self.caller, Action::TailRecords, &Target::Cluster)?;
            for follower in &mut followers {
                let records =
                    follower.next_page(&self.unsealed.audit).await.map_err(|error| read_error_to_refusal(&error))?;
                if !self.send_all(records.iter()).await {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    async fn read(&self, log: LogName, from: u64, limit: usize) -> Result<Vec<Record>, Refusal> {
        self.unsealed.audit.records(log, from, limit).await.map_err(|error| read_error_to_refusal(&error))
    }

    async fn send_all(&self, records: impl Iterator<Item = &Record>) -> bool {
        for record in records {
            if !self.send(Ok(to_wire(record))).await {
                return false;
            }
        }
        true
    }

    /// Sends a message. Returns false if the client has disconnected or the node is stopping, so that a stalled client
    /// cannot block shutdown.
    async fn send(&self, message: Result<wire::Record, Refusal>) -> bool {
        tokio::select! {
            () = self.unsealed.stop.cancelled() => false,
            sent = self.sender.send(message) => sent.is_ok(),
        }
    }

    /// Waits for an unread record. Returns false if the client has disconnected or the node is draining or stopping.
    async fn wait_for_records(&self, followers: &mut [Follower]) -> bool {
        let any_unread = futures::future::select_all(followers.iter_mut().map(|follower| Box::pin(follower.wait())));
        tokio::select! {
            () = self.unsealed.stop.cancelled() => false,
            () = self.draining.cancelled() => false,
            () = self.sender.closed() => false,
            (has_unread, ..) = any_unread => has_unread,
        }
    }
}
