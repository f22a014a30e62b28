//! `AuditService`: the logs of the node that answers, to be read, followed, searched and verified elsewhere.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;

use ::audit::{Detail, LogName, Record};
use proto::audit::v1 as wire;
use proto::audit::v1::audit_service_server::AuditService;
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};
use types::{Action, Principal, Reason, Refusal, Scope, limits};

use super::Api;
use super::ciphers::stand_in_of;
use crate::audit_store::{OutcomeKind, Proof, Query as Search, ReadError};
use crate::core::{Core, StateView};
use crate::request::authn::Caller;
use crate::request::decide::{decide, still_may};
use crate::request::query::{self, Consistency, Query};
use crate::request::target::Target;
use crate::wire::status::status;
use crate::wire::{audit, kms, page, time};

#[tonic::async_trait]
impl AuditService for Api {
    type TailStream = Pin<Box<dyn Stream<Item = Result<wire::Record, Status>> + Send>>;

    async fn list_records(
        &self,
        request: Request<wire::ListRecordsRequest>,
    ) -> Result<Response<wire::ListRecordsResponse>, Status> {
        query::serve(&self.node, request).await
    }

    async fn tail(&self, request: Request<wire::TailRequest>) -> Result<Response<Self::TailStream>, Status> {
        query::serve(&self.node, request).await
    }

    async fn search(&self, request: Request<wire::SearchRequest>) -> Result<Response<wire::SearchResponse>, Status> {
        query::serve(&self.node, request).await
    }

    async fn get_inclusion_proof(
        &self,
        request: Request<wire::GetInclusionProofRequest>,
    ) -> Result<Response<wire::InclusionProof>, Status> {
        query::serve(&self.node, request).await
    }

    async fn get_heads(
        &self,
        request: Request<wire::GetHeadsRequest>,
    ) -> Result<Response<wire::GetHeadsResponse>, Status> {
        query::serve(&self.node, request).await
    }
}

impl Query for wire::GetInclusionProofRequest {
    const ACTION: Action = Action::GetInclusionProof;
    const CONSISTENCY: Consistency = Consistency::Local;
    type Answer = wire::InclusionProof;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    async fn answer(self, desk: &query::Desk<'_>) -> Result<(wire::InclusionProof, Detail), Refusal> {
        let (log, index) = (audit::log(&self.log)?, self.index);
        let proof = desk.core.audit.prove(log, index, self.log_size).await.map_err(|error| unreadable(&error))?;
        let Some(Proof { leaf, path }) = proof else {
            let text = format!("this node has no record {index} among the first {} of `{log}`", self.log_size);
            return Err(Refusal::new(Reason::NotFound, text));
        };
        let record = Record::from_leaf(&leaf)
            .map_err(|_| Refusal::new(Reason::Internal, format!("record {index} of `{log}` cannot be read")))?;
        let hashes = path.iter().map(|hash| hash.0.to_vec()).collect();
        let detail = Detail::new().text("log", &log.to_string()).count("record", index);
        Ok((wire::InclusionProof { record: Some(audit::record(&record, leaf)), hashes }, detail))
    }
}

fn unreadable(error: &ReadError) -> Refusal {
    match error {
        ReadError::UnknownLog(log) => Refusal::not_found("log", log),
        ReadError::PageToken => {
            Refusal::new(Reason::InvalidArgument, "`page_token` is not one that this search returned")
        }
        error => {
            tracing::error!(%error, "the audit log cannot be read");
            Refusal::new(Reason::Internal, format!("the audit log cannot be read: {error}"))
        }
    }
}

/// A record with its leaf: the encoding is canonical, so the leaf is the record written again.
fn shown(record: &Record) -> wire::Record {
    audit::record(record, record.to_leaf())
}

impl Query for wire::ListRecordsRequest {
    const ACTION: Action = Action::ListRecords;
    const CONSISTENCY: Consistency = Consistency::Local;
    type Answer = wire::ListRecordsResponse;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    async fn answer(self, desk: &query::Desk<'_>) -> Result<(wire::ListRecordsResponse, Detail), Refusal> {
        let log = audit::log(&self.log)?;
        let size = page::size(self.page_size)?;
        let log_size = desk.core.audit.head(log).map_or(0, |head| head.size);
        let records = desk.core.audit.records(log, self.start_index, size).await.map_err(|error| unreadable(&error))?;
        let records: Vec<_> = records.iter().map(shown).collect();
        let detail = Detail::new().text("log", &log.to_string()).count("items", records.len() as u64);
        Ok((wire::ListRecordsResponse { records, log_size }, detail))
    }
}

impl Query for wire::GetHeadsRequest {
    const ACTION: Action = Action::GetHead;
    const CONSISTENCY: Consistency = Consistency::Local;
    type Answer = wire::GetHeadsResponse;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    async fn answer(self, desk: &query::Desk<'_>) -> Result<(wire::GetHeadsResponse, Detail), Refusal> {
        let logs = [LogName::Cluster, desk.core.audit.node_log()];
        let held = logs.iter().filter_map(|log| desk.core.audit.head(*log)).map(|head| audit::head(&head)).collect();
        let anchored = desk.state.audit_heads().iter().map(audit::head).collect();
        Ok((wire::GetHeadsResponse { held, anchored }, Detail::new()))
    }
}

impl Query for wire::SearchRequest {
    const ACTION: Action = Action::SearchRecords;
    const CONSISTENCY: Consistency = Consistency::Local;
    type Answer = wire::SearchResponse;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    async fn answer(self, desk: &query::Desk<'_>) -> Result<(wire::SearchResponse, Detail), Refusal> {
        let outcome = match self.outcome.as_str() {
            "" => None,
            text => Some(OutcomeKind::parse(text).ok_or_else(|| {
                Refusal::new(Reason::InvalidArgument, format!("`{text}` is not an outcome: use allow, deny or fail"))
            })?),
        };
        let given = |text: String| (!text.is_empty()).then_some(text);
        let start = self.start_time.as_ref().map(|start| time::time("start_time", start)).transpose()?;
        let end = self.end_time.as_ref().map(|end| time::time("end_time", end)).transpose()?;
        let principal = given(self.principal).map(|text| {
            Principal::parse(&text).ok_or_else(|| {
                Refusal::new(
                    Reason::InvalidArgument,
                    format!(
                        "`{text}` is not a principal: use operators/{{name}}, agents/{{name}} or a whole SPIFFE ID"
                    ),
                )
            })
        });
        let context = context_asked(desk, self.context)?;
        let search = Search {
            // Whoever uses a key changes nothing that the cluster agrees on.
            log: context.map(|_| desk.core.audit.node_log()),
            principal: principal.transpose()?,
            resource_prefix: given(self.resource),
            from: start,
            until: end,
            outcome,
            context,
        };
        let size = page::size(self.page_size)?;
        let found = desk.core.audit.search(search, size, given(self.page_token)).await;
        let found = found.map_err(|error| unreadable(&error))?;
        let records: Vec<_> = found.records.iter().map(shown).collect();
        let detail = Detail::new().count("items", records.len() as u64);
        Ok((wire::SearchResponse { records, next_page_token: found.next.unwrap_or_default() }, detail))
    }
}

/// The stand-in of the context that is asked for, if one is.
///
/// Records hide contexts from their readers, and whoever may search by one can try whether a customer that they guess
/// is there. So that takes the right to encrypt as well, in whichever namespace. Such a caller learns nothing new: they
/// could encrypt something with the guessed context, read the record of that, and look for the same stand-in in others.
fn context_asked(desk: &query::Desk<'_>, pairs: BTreeMap<String, String>) -> Result<Option<[u8; 32]>, Refusal> {
    if pairs.is_empty() {
        return Ok(None);
    }
    let principal = &desk.caller.principal;
    let may_encrypt = desk.state.bindings_of(principal).any(|binding| {
        let place = match &binding.scope {
            Scope::Cluster => Target::Cluster,
            Scope::Namespace(name) => Target::Namespace(name.clone()),
        };
        decide(&desk.state, principal, Action::Encrypt, &place).is_ok()
    });
    if !may_encrypt {
        let text = "whoever searches by context can try which ones there are, so you have to be allowed to encrypt \
                    too: ask an admin for the role `key-encrypter` in any namespace";
        return Err(Refusal::new(Reason::PermissionDenied, text));
    }
    stand_in_of(desk, &kms::context(pairs)?).map(Some)
}

impl Query for wire::TailRequest {
    const ACTION: Action = Action::TailRecords;
    const CONSISTENCY: Consistency = Consistency::Local;
    type Answer = <Api as AuditService>::TailStream;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    async fn answer(self, desk: &query::Desk<'_>) -> Result<(Self::Answer, Detail), Refusal> {
        let (sender, receiver) = mpsc::channel(limits::PAGE_SIZE_DEFAULT);
        let limit = usize::try_from(self.limit).unwrap_or(usize::MAX).min(limits::PAGE_SIZE_MAX);
        let caller = desk.caller.clone();
        let draining = desk.node.draining();
        let tail = Tail { core: desk.node.core()?, draining, caller, limit, follow: self.follow, sender };
        desk.core.tasks.spawn(tail.run());
        Ok((Box::pin(ReceiverStream::new(receiver)), Detail::new().count("limit", limit as u64)))
    }
}

/// One follower of the logs: the newest records of both in the order of their times, then each as it comes.
struct Tail {
    core: Arc<Core>,
    draining: CancellationToken,
    caller: Caller,
    limit: usize,
    follow: bool,
    sender: mpsc::Sender<Result<wire::Record, Status>>,
}

impl Tail {
    async fn run(self) {
        // What ends a tail is told to its reader, unless the reader or the node is gone.
        if let Err(refusal) = self.follow().await {
            self.send(Err(status(&refusal))).await;
        }
    }

    async fn follow(&self) -> Result<(), Refusal> {
        let logs = [LogName::Cluster, self.core.audit.node_log()];
        let mut heads: Vec<_> = logs.iter().filter_map(|log| self.core.audit.subscribe(*log)).collect();
        let mut next: Vec<u64> = heads.iter_mut().map(|head| head.borrow_and_update().size).collect();
        let mut newest = Vec::new();
        for (log, size) in logs.iter().zip(&next) {
            newest.extend(self.read(*log, size.saturating_sub(self.limit as u64), self.limit).await?);
        }
        newest.sort_by_key(|record| record.event.at);
        let skipped = newest.len().saturating_sub(self.limit);
        if !self.send_all(newest.iter().skip(skipped)).await || !self.follow {
            return Ok(());
        }
        while self.changed(&mut heads).await {
            still_may(&self.core.state(), &self.caller, Action::TailRecords, &Target::Cluster)?;
            for (log, next) in logs.iter().zip(&mut next) {
                let records = self.read(*log, *next, limits::PAGE_SIZE_MAX).await?;
                *next += records.len() as u64;
                if !self.send_all(records.iter()).await {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    async fn read(&self, log: LogName, from: u64, limit: usize) -> Result<Vec<Record>, Refusal> {
        self.core.audit.records(log, from, limit).await.map_err(|error| unreadable(&error))
    }

    async fn send_all(&self, records: impl Iterator<Item = &Record>) -> bool {
        for record in records {
            if !self.send(Ok(shown(record))).await {
                return false;
            }
        }
        true
    }

    /// False when the reader or the node is gone: a reader that does not read must not hold up a node that closes.
    async fn send(&self, message: Result<wire::Record, Status>) -> bool {
        tokio::select! {
            () = self.core.stop.cancelled() => false,
            sent = self.sender.send(message) => sent.is_ok(),
        }
    }

    /// Waits for either log to move; false when the follower or the node is gone.
    async fn changed(&self, heads: &mut [tokio::sync::watch::Receiver<::audit::Head>]) -> bool {
        let any = futures::future::select_all(heads.iter_mut().map(|head| Box::pin(head.changed())));
        tokio::select! {
            () = self.core.stop.cancelled() => false,
            () = self.draining.cancelled() => false,
            () = self.sender.closed() => false,
            (changed, ..) = any => changed.is_ok(),
        }
    }
}
