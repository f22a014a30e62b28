//! The leader's delivery loop for one sink: reads the logs in turn, sends their events and commits the cursors.

use std::collections::BTreeMap;
use std::time::Duration;

use audit::ocsf::OcsfError;
use audit::{Gap, GapCause, Head, LogName};
use audit_store::ReadError;
use config::SinkTarget;
use kernel::node::audit_logs::AuditLogs;
use kernel::node::unsealed::UnsealedNode;
use state::{AuditCommand, Command, State};
use tokio::time::Instant;

use super::sink::{Encoder, Sink, SinkError};
use crate::metrics::SinkMetrics;

/// Leaf bytes per batch. The events are several times as large.
const BATCH_LEAF_BYTES: usize = 128 * 1_024;
/// Delay between rounds while the sink is up to date.
const IDLE_DELAY: Duration = Duration::from_millis(250);
/// Delay after a first failure. It doubles with each further one.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(250);
/// Longest delay after a failure, unless the receiver asks for more.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);
/// Shortest time between two commits of the cursors.
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);
/// Longest time between two commits. The state drops cursors that are no longer committed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(3_600);

/// The index of the next record to deliver, per log. A log without an entry starts at 0.
type Cursors = BTreeMap<LogName, u64>;

/// Returns a sink's committed cursors, or the oldest retained records if the sink is new.
pub(super) fn initial_cursors(state: &State, name: &str) -> Cursors {
    let cursors = state.sink_cursors(name);
    if !cursors.is_empty() {
        return cursors;
    }
    state.audit_heads().iter().map(|head| (head.log, state.audit_log(head.log).pruned.size())).collect()
}

/// Returns the committed heads of the logs that a sink reads. Findings and responses are only in the cluster log.
pub(super) fn heads_for(state: &State, target: &SinkTarget) -> Vec<Head> {
    match target {
        SinkTarget::Webhook { .. } => vec![state.cluster_audit_head()],
        SinkTarget::File { .. } | SinkTarget::Stdout | SinkTarget::Syslog { .. } | SinkTarget::Otlp { .. } => {
            state.audit_heads()
        }
    }
}

/// The progress of one sink while this node is the leader.
pub(super) struct Delivery<'a> {
    unsealed: &'a UnsealedNode,
    name: &'a str,
    metrics: &'a SinkMetrics,
    /// The records that the sink has confirmed.
    cursors: Cursors,
    /// The last cursors that were committed, and when.
    committed: Option<(Cursors, Instant)>,
    /// Selects the next log. It carries over between rounds, so that a slow sink still gets every log.
    turn: usize,
    /// When to read a log again after an error.
    paused_until: BTreeMap<LogName, Instant>,
}

/// Encoded events from one log.
struct Batch {
    messages: Vec<Vec<u8>>,
    /// The log's cursor after this batch.
    end: u64,
    /// The number of records that the batch reports as skipped.
    skipped: u64,
}

impl<'a> Delivery<'a> {
    pub(super) fn new(unsealed: &'a UnsealedNode, name: &'a str, metrics: &'a SinkMetrics, cursors: Cursors) -> Self {
        Self { unsealed, name, metrics, cursors, committed: None, turn: 0, paused_until: BTreeMap::new() }
    }

    /// Delivers until the future is dropped.
    pub(super) async fn run(mut self, sink: &mut Sink) {
        let mut retry_delay = RETRY_DELAY_MIN;
        let destination = format!("sink `{}`", self.name);
        loop {
            // Commit before sending. That fixes a new sink's starting point, so records that are pruned before the sink
            // is reachable are reported as skipped.
            self.commit_if_due().await;
            match self.deliver_round(sink).await {
                Ok(has_more) => {
                    self.unsealed.local::<AuditLogs>().set_failure(&destination, None);
                    retry_delay = RETRY_DELAY_MIN;
                    if !has_more {
                        tokio::time::sleep(IDLE_DELAY).await;
                    }
                }
                Err(SinkError { reason, retry_after }) => {
                    sink.disconnect();
                    self.metrics.failures.inc();
                    self.unsealed.local::<AuditLogs>().set_failure(&destination, Some(reason.as_str()));
                    let delay = retry_delay.max(retry_after);
                    tracing::warn!(sink = self.name, reason, ?delay, "cannot deliver audit records; will retry");
                    retry_delay = (retry_delay * 2).min(RETRY_DELAY_MAX);
                    tokio::time::sleep(delay).await;
                }
            }
        }
    }

    /// Sends batches until the sink is up to date or the round ends. Returns whether more records may be waiting.
    async fn deliver_round(&mut self, sink: &mut Sink) -> Result<bool, SinkError> {
        let (heads, gaps) = {
            let state = self.unsealed.state();
            (heads_for(&state, sink.target()), state.audit_gaps())
        };
        self.cursors.retain(|log, _| heads.iter().any(|head| head.log == *log));
        let deadline = Instant::now() + sink.round_duration();
        let mut sent = self.cursors.clone();
        let mut skipped = 0;
        let mut idle_logs = 0;
        while idle_logs < heads.len() && Instant::now() < deadline {
            self.turn = (self.turn + 1) % heads.len();
            let Some(head) = heads.get(self.turn) else { break };
            let from = sent.get(&head.log).copied().unwrap_or(0);
            let Some(batch) = self.next_batch(head, from, &gaps, sink.encoder()).await else {
                idle_logs += 1;
                continue;
            };
            idle_logs = 0;
            skipped += batch.skipped + sink.send(batch.messages).await?;
            sent.insert(head.log, batch.end);
            if sink.confirms_each_batch() {
                self.advance(&sent, std::mem::take(&mut skipped));
            }
        }
        sink.confirm().await?;
        self.advance(&sent, skipped);
        Ok(idle_logs < heads.len())
    }

    fn advance(&mut self, confirmed: &Cursors, skipped: u64) {
        self.cursors.clone_from(confirmed);
        if skipped > 0 {
            self.metrics.skipped.inc_by(skipped);
            tracing::error!(sink = self.name, skipped, "audit records were pruned, lost or rejected before delivery");
        }
    }

    /// Returns the next batch of a log, if there is one. A log that cannot be read does not block the others.
    async fn next_batch(&mut self, head: &Head, from: u64, gaps: &[Gap], encoder: Encoder) -> Option<Batch> {
        if self.paused_until.get(&head.log).is_some_and(|until| Instant::now() < *until) {
            return None;
        }
        self.paused_until.remove(&head.log);
        match read_batch(self.unsealed, head, from, gaps, encoder).await {
            Ok(batch) => batch,
            Err(reason) => {
                self.metrics.failures.inc();
                tracing::warn!(sink = self.name, log = %head.log, from, reason, "cannot read audit records for a sink");
                self.paused_until.insert(head.log, Instant::now() + RETRY_DELAY_MAX);
                None
            }
        }
    }

    async fn commit_if_due(&mut self) {
        let is_due = self.committed.as_ref().is_none_or(|(cursors, at)| {
            at.elapsed() >= if *cursors == self.cursors { REFRESH_INTERVAL } else { COMMIT_INTERVAL }
        });
        if !is_due {
            return;
        }
        let command = AuditCommand::Delivered { sink: self.name.to_owned(), cursors: self.cursors.clone() };
        match self.unsealed.propose_as_leader(Command::Audit(command)).await {
            Ok(_) => self.committed = Some((self.cursors.clone(), Instant::now())),
            Err(refusal) => tracing::warn!(sink = self.name, %refusal, "cannot commit the cursors of an audit sink"),
        }
    }
}

/// Reads and encodes the records from index `from`. Returns `None` if this node has not copied them yet.
async fn read_batch(
    unsealed: &UnsealedNode,
    head: &Head,
    from: u64,
    gaps: &[Gap],
    encoder: Encoder,
) -> Result<Option<Batch>, String> {
    let cluster = unsealed.cluster;
    let log = head.log;
    let skip = |end: u64, cause: GapCause| -> Result<Option<Batch>, String> {
        let message = encoder.gap(cluster, Gap { log, start: from, end, cause }, unsealed.now());
        let message = message.map_err(|error| error.to_string())?;
        Ok(Some(Batch { messages: vec![message], end, skipped: end.saturating_sub(from) }))
    };
    if let Some(gap) = gaps.iter().find(|gap| gap.log == log && (gap.start..gap.end).contains(&from)) {
        return skip(gap.end, gap.cause);
    }
    if from >= head.size {
        return Ok(None);
    }
    let chunk = match unsealed.audit.read(log, from, head.size, BATCH_LEAF_BYTES).await {
        Ok(chunk) if chunk.leaves.is_empty() => return Ok(None),
        Ok(chunk) => chunk,
        // If the records were pruned during this round, the next round finds the gap in the state.
        Err(ReadError::Pruned { .. } | ReadError::Missing { .. } | ReadError::UnknownLog(_) | ReadError::Closing) => {
            return Ok(None);
        }
        Err(error) => return Err(error.to_string()),
    };
    let end = chunk.end();
    let convert = move || -> Result<Vec<Vec<u8>>, OcsfError> {
        chunk.leaves.iter().filter_map(|leaf| encoder.record(cluster, leaf).transpose()).collect()
    };
    let converted = tokio::task::spawn_blocking(convert).await.map_err(|error| error.to_string())?;
    Ok(Some(Batch { messages: converted.map_err(|error| error.to_string())?, end, skipped: 0 }))
}
