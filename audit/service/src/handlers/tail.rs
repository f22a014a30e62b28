//! `AuditService.Tail`: streams the records of all logs. Each message has a cursor that any node can resume from.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ::audit::{Detail, DetailValue, Gap, GapCause, LogName, Record, Tenant};
use audit_store::ReadError;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kernel::common::limiter::ConcurrencyLimiter;
use kernel::node::unsealed::{StateView, UnsealedNode};
use kernel::node::{audit_logs, audit_placement};
use kernel::pipeline::authn::Caller;
use kernel::pipeline::authz::reauthorize;
use kernel::pipeline::query::{Consistency, Query, QueryContext};
use kernel::pipeline::relay::RelayedStream;
use kernel::pipeline::target::Target;
use proto::audit::v1 as wire;
use proto::rpc::ServerStreaming;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use types::{Action, ClusterId, Generation, NodeId, Reason, Refusal, Time};

use super::search::{Filter, parse_target, search};
use crate::limits;
use crate::{AuditFeature, wire as audit};

/// Delay between checks for new records.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Minimum delay between messages with only a cursor, which are sent while the filter skips records.
const CURSOR_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of records read from one log at a time.
const BATCH_RECORDS: u64 = 256;
/// The position in a log after its `unknown_tail` gap was reported. The log has no more records.
const LOG_ENDED: u64 = u64::MAX;

impl RelayedStream<AuditFeature> for wire::TailRequest {
    fn candidate_nodes(unsealed: &UnsealedNode) -> Vec<NodeId> {
        audit_placement::relays_for_all(unsealed)
    }
}

impl Query<AuditFeature, ServerStreaming> for wire::TailRequest {
    const CONSISTENCY: Consistency = Consistency::Local;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        parse_target(&self.namespace)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let criteria = wire::SearchRequest {
            principal: self.principal,
            action: self.action,
            resource: self.resource,
            start_time: self.start_time,
            end_time: self.end_time,
            outcome: self.outcome,
            context: self.context,
            ..wire::SearchRequest::default()
        };
        let filter = Filter::parse(context, Self::ACTION, criteria)?;
        audit_placement::require(context.unsealed, None)?;
        let follow = self.follow;
        let is_resumed = !self.cursor.is_empty();
        if is_resumed && self.limit > 0 {
            return Err(Refusal::invalid("set `limit` or `cursor`, but not both"));
        }
        let limit = usize::try_from(self.limit).unwrap_or(usize::MAX).min(limits::PAGE_SIZE_MAX);
        let start = Cursor::start(&context.state)?;
        let cursor = if is_resumed { start.decode(&self.cursor)? } else { start };
        let permit =
            context.node.local::<OpenTails>().0.try_acquire_as(&context.caller.principal, &context.tenant())?;
        let (sender, receiver) = mpsc::channel(limits::PAGE_SIZE_DEFAULT);
        // A slot is reserved for the error, so that a slow client cannot mistake an interrupted stream for a complete
        // one, and cannot block shutdown.
        let error_slot = sender.clone().try_reserve_owned().map_err(|_| interrupted())?;
        // A stream that ends by itself may finish while the node drains.
        let draining = if follow { context.node.drain.token() } else { context.node.drain.closing.clone() };
        if draining.is_cancelled() {
            return Err(interrupted());
        }
        let stop = context.unsealed.stop.clone();
        let client = sender.clone();
        let mut tail = Tail {
            unsealed: context.node.unsealed()?,
            caller: context.caller.clone(),
            tenant: context.tenant(),
            filter,
            cursor,
            has_unsent_progress: false,
            last_sent: Instant::now(),
            reported_missing: BTreeMap::new(),
            sender,
        };
        context.unsealed.tasks.spawn(async move {
            let result = tokio::select! {
                biased;
                () = stop.cancelled() => Err(interrupted()),
                () = draining.cancelled() => Err(interrupted()),
                () = client.closed() => Ok(()),
                result = tail.run((!is_resumed).then_some(limit), follow) => result,
            };
            drop(permit);
            if let Err(refusal) = result {
                error_slot.send(Err(refusal));
            }
        });
        Ok((Box::pin(ReceiverStream::new(receiver)), Detail::new().count("limit", limit as u64)))
    }
}

/// A position in all logs. It is the same on every node, because every node numbers the records alike.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Cursor {
    cluster: ClusterId,
    /// A restore or recovery can replace records, so positions are valid in only one generation.
    generation: Generation,
    /// The next index of each log. A log that is absent, such as that of a node that joined later, starts at 0.
    next: BTreeMap<LogName, u64>,
}

impl Cursor {
    /// Returns the position before the first record of every log.
    fn start(state: &StateView) -> Result<Self, Refusal> {
        let row =
            state.cluster().ok_or_else(|| Refusal::new(Reason::NotInitialized, "the cluster is not initialized"))?;
        Ok(Self { cluster: row.id, generation: state.generation(), next: BTreeMap::new() })
    }

    fn next(&self, log: LogName) -> u64 {
        self.next.get(&log).copied().unwrap_or(0)
    }

    fn encode(&self) -> String {
        URL_SAFE_NO_PAD.encode(postcard::to_stdvec(self).unwrap_or_default())
    }

    /// Decodes a cursor that must be of the same cluster and generation as this one.
    fn decode(&self, text: &str) -> Result<Self, Refusal> {
        let invalid = |problem: &str| Refusal::invalid(format!("the cursor {problem}: start again without a cursor"));
        let bytes = (text.len() <= limits::AUDIT_CURSOR_BYTES_MAX).then(|| URL_SAFE_NO_PAD.decode(text).ok()).flatten();
        let cursor = bytes.and_then(|bytes| postcard::from_bytes::<Self>(&bytes).ok());
        let cursor = cursor.ok_or_else(|| invalid("is malformed"))?;
        if (cursor.cluster, cursor.generation) != (self.cluster, self.generation) {
            return Err(invalid("is from another cluster, or from before this cluster was restored or recovered"));
        }
        Ok(cursor)
    }
}

/// One `Tail` stream.
struct Tail {
    unsealed: Arc<UnsealedNode>,
    caller: Caller,
    tenant: Tenant,
    filter: Filter,
    cursor: Cursor,
    /// Whether the cursor has moved since the last message.
    has_unsent_progress: bool,
    last_sent: Instant,
    /// For each log, the position at which missing records were last reported.
    reported_missing: BTreeMap<LogName, u64>,
    sender: mpsc::Sender<Result<wire::TailResponse, Refusal>>,
}

impl Tail {
    /// Sends the `newest` matching records, or else those after the cursor. Then follows the logs if `follow` is set.
    async fn run(&mut self, newest: Option<usize>, follow: bool) -> Result<(), Refusal> {
        let unreachable = audit_logs::catch_up(&self.unsealed).await.unreachable;
        let mut ends = self.log_ends();
        if let Some(limit) = newest {
            self.send_newest(limit, &ends).await?;
        }
        let unreachable_nodes = unreachable.iter().map(|node| node.0).collect();
        self.send(wire::TailResponse { unreachable_nodes, ..Default::default() }).await?;
        loop {
            let has_advanced = self.advance(&ends).await?;
            let is_done = !has_advanced && !follow;
            if self.has_unsent_progress && (is_done || self.last_sent.elapsed() >= CURSOR_INTERVAL) {
                self.send(wire::TailResponse::default()).await?;
            }
            if is_done {
                return self.report_uncopied(&ends).await;
            }
            if !has_advanced {
                tokio::time::sleep(POLL_INTERVAL).await;
                ends = self.log_ends();
            }
        }
    }

    /// Returns the position after all records and gaps that this node knows of, even if it has not copied them yet.
    fn log_ends(&self) -> BTreeMap<LogName, u64> {
        let state = self.unsealed.state();
        let store = &self.unsealed.audit;
        let heads = store.logs().into_iter().filter_map(|log| store.head(log)).chain(state.audit_heads());
        let gaps = state.audit_gaps().into_iter().map(|gap| (gap.log, position_after(&gap)));
        let mut ends = BTreeMap::new();
        for (log, end) in heads.map(|head| (head.log, head.size)).chain(gaps) {
            let known = ends.entry(log).or_insert(end);
            *known = end.max(*known);
        }
        ends
    }

    /// Sends the newest `limit` matching records before `ends`, oldest first, and moves the cursor to `ends`.
    async fn send_newest(&mut self, limit: usize, ends: &BTreeMap<LogName, u64>) -> Result<(), Refusal> {
        self.cursor.next = ends.clone();
        let mut found = Vec::new();
        let mut token = None;
        while found.len() < limit {
            let unsealed = Arc::clone(&self.unsealed);
            let query = self.filter.query.clone();
            let page = search(unsealed, self.tenant.clone(), query, limit - found.len(), token).await?;
            // Results are newest first. Move the cursor back to each record, and keep the position that follows it.
            for record in page.records {
                let next = self.cursor.next(record.log);
                if record.index < next {
                    self.cursor.next.insert(record.log, record.index);
                    found.push((record, next));
                }
            }
            token = page.next;
            if token.is_none() {
                break;
            }
        }
        self.reauthorize()?;
        for gap in audit_logs::gaps(&self.unsealed, &self.unsealed.state()) {
            let is_read = |end: &u64| gap.start < *end && *end <= gap.end;
            // The search has seen only the local copies, so it may have missed the newest records.
            let hides_newest = gap.cause == GapCause::Missing && ends.get(&gap.log).is_some_and(is_read);
            let follows_found_record = self.cursor.next(gap.log) < gap.start;
            if hides_newest || follows_found_record {
                self.send_gap(&gap).await?;
            }
        }
        for (record, next) in found.into_iter().rev() {
            self.cursor.next.insert(record.log, next);
            self.send_record(&record).await?;
        }
        Ok(())
    }

    /// Reads one batch or gap of each log, up to `ends`, and sends what matches. Returns whether the cursor moved.
    async fn advance(&mut self, ends: &BTreeMap<LogName, u64>) -> Result<bool, Refusal> {
        // A learner can cease to be a holder. The client then resumes, and its new stream is relayed.
        audit_placement::require(&self.unsealed, None)?;
        let known_gaps = self.unsealed.state().audit_gaps();
        let mut gaps = Vec::new();
        let mut records = Vec::new();
        for (&log, &end) in ends {
            let next = self.cursor.next(log);
            if let Some(gap) = known_gaps.iter().find(|gap| gap.log == log && is_in_gap(next, gap)) {
                gaps.push(Gap { start: next.min(gap.end), ..*gap });
                continue;
            }
            let stored = self.unsealed.audit.head(log).map_or(0, |head| head.size);
            let count = end.min(stored).saturating_sub(next).min(BATCH_RECORDS);
            if count == 0 {
                continue;
            }
            match self.unsealed.audit.records(log, next, usize::try_from(count).unwrap_or(1)).await {
                Ok(batch) => {
                    // The sort key never decreases within a log, even if a clock was set back.
                    let mut latest = Time::EPOCH;
                    for record in batch {
                        latest = latest.max(record.event.at);
                        records.push((latest, record));
                    }
                }
                Err(ReadError::Pruned { start, .. }) => {
                    gaps.push(Gap { log, start: next, end: start, cause: GapCause::Pruned });
                }
                Err(ReadError::Missing { start, end, .. }) => {
                    self.report_missing(Gap { log, start, end, cause: GapCause::Missing }).await?;
                }
                Err(error) => return Err(error.into()),
            }
        }
        self.reauthorize()?;
        let has_advanced = !gaps.is_empty() || !records.is_empty();
        for gap in gaps {
            self.cursor.next.insert(gap.log, position_after(&gap));
            self.send_gap(&gap).await?;
        }
        records.sort_by_key(|(latest, _)| *latest);
        for (_, record) in records {
            if let Some(gap) = unsynced_gap(&record) {
                self.send_gap(&gap).await?;
            }
            self.cursor.next.insert(record.log, record.index.saturating_add(1));
            self.has_unsent_progress = true;
            if self.filter.query.matches(&record) {
                self.send_record(&record).await?;
            }
        }
        Ok(has_advanced)
    }

    /// Reports the records before `ends` that were not sent because this node has not copied them yet.
    async fn report_uncopied(&mut self, ends: &BTreeMap<LogName, u64>) -> Result<(), Refusal> {
        let heads = self.unsealed.state().audit_heads();
        for (&log, &end) in ends {
            let size = heads.iter().find(|head| head.log == log).map_or(end, |head| head.size);
            let start = self.cursor.next(log);
            let end = end.min(size);
            if start < end {
                self.report_missing(Gap { log, start, end, cause: GapCause::Missing }).await?;
            }
        }
        Ok(())
    }

    /// Reports missing records once. The cursor does not pass them, because this node or another may yet supply them.
    async fn report_missing(&mut self, gap: Gap) -> Result<(), Refusal> {
        let next = self.cursor.next(gap.log);
        if self.reported_missing.insert(gap.log, next) == Some(next) {
            return Ok(());
        }
        self.send_gap(&gap).await
    }

    fn reauthorize(&self) -> Result<(), Refusal> {
        reauthorize(&self.unsealed, &self.unsealed.state(), &self.caller)
    }

    async fn send_record(&mut self, record: &Record) -> Result<(), Refusal> {
        let record = Some(self.filter.to_wire(record));
        self.send(wire::TailResponse { record, ..Default::default() }).await
    }

    async fn send_gap(&mut self, gap: &Gap) -> Result<(), Refusal> {
        self.send(wire::TailResponse { gap: Some(audit::gap(gap)), ..Default::default() }).await
    }

    /// Sends a message with the current cursor.
    async fn send(&mut self, message: wire::TailResponse) -> Result<(), Refusal> {
        self.has_unsent_progress = false;
        self.last_sent = Instant::now();
        let message = wire::TailResponse { cursor: self.cursor.encode(), ..message };
        self.sender.send(Ok(message)).await.map_err(|_| interrupted())
    }
}

/// Returns the `unsynced` gap that a record of the cluster log reports. Such a gap is empty, so a position in its own
/// log cannot show whether it was sent.
fn unsynced_gap(record: &Record) -> Option<Gap> {
    if record.event.action != Action::ReportUnsynced {
        return None;
    }
    let detail = &record.event.detail;
    let DetailValue::Text(log) = detail.get("log")? else { return None };
    let DetailValue::Count(index) = detail.get("missing_before")? else { return None };
    Some(Gap { log: LogName::parse(log.as_str())?, start: *index, end: *index, cause: GapCause::Unsynced })
}

fn is_in_gap(position: u64, gap: &Gap) -> bool {
    (gap.start..position_after(gap)).contains(&position)
}

fn position_after(gap: &Gap) -> u64 {
    if gap.cause == GapCause::UnknownTail { LOG_ENDED } else { gap.end }
}

fn interrupted() -> Refusal {
    Refusal::new(Reason::Draining, "this node is draining or stopping: resume from the last cursor on another node")
}

/// Limits concurrent `Tail` streams.
struct OpenTails(ConcurrencyLimiter);

impl Default for OpenTails {
    fn default() -> Self {
        Self(ConcurrencyLimiter::new("audit tails", limits::AUDIT_TAILS_MAX, limits::AUDIT_TAILS_PER_CALLER_MAX))
    }
}
