//! Records the ground truth of a run: the result of each entry when it was first applied, and all violations.
//!
//! All nodes of a run share one recorder. It is written from inside `apply` and read between simulation steps.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use sim::model::Model;
use state::{Entry, Outcome, State};
use types::NodeId;

/// The recorder of one run. Clones share the same data.
#[derive(Clone, Default)]
pub(crate) struct Recorder(Arc<Mutex<RecorderState>>);

#[derive(Default)]
struct RecorderState {
    applied: BTreeMap<u64, ApplyResult>,
    /// Reference model that checks each entry when it is first applied.
    model: Model,
    /// Index and node of each entry that was first applied since the previous step.
    newly_applied: Vec<(u64, NodeId)>,
    violations: Vec<String>,
    trace: DefaultHasher,
    counts: BTreeMap<&'static str, u64>,
}

/// The result of an entry on the first node that applied it. All other nodes must get the same result.
#[derive(PartialEq, Eq)]
struct ApplyResult {
    payload: u64,
    hash: [u8; 32],
    reply: u64,
}

/// Returns a hash that is the same in every process.
pub(crate) fn digest(bytes: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(bytes);
    hasher.finish()
}

impl Recorder {
    /// Records that `node` applied an entry. The first application is checked against the model, and later ones against
    /// the first.
    pub(crate) fn record_apply(
        &self,
        node: NodeId,
        payload: &[u8],
        states: (&State, &State),
        entry: &Entry,
        outcome: &Outcome,
    ) {
        let (before, after) = states;
        let reply = state::codec::encode_reply(&outcome.reply);
        let result = ApplyResult { payload: digest(payload), hash: after.hash(), reply: digest(&reply) };
        let mut inner = self.lock();
        let index = entry.index;
        let Some(first) = inner.applied.get(&index) else {
            if inner.applied.last_key_value().is_some_and(|(last, _)| *last > index) {
                inner.violations.push(format!("{node} applied entry {index}, which all other nodes skipped"));
            }
            if let Err(message) = inner.model.check_entry(before, entry, outcome, after) {
                inner.violations.push(format!("entry {index}: {message}: {:?}", entry.proposal.command));
            }
            inner.trace.write(&result.hash);
            inner.trace.write_u64(index);
            inner.applied.insert(index, result);
            inner.newly_applied.push((index, node));
            return;
        };
        if *first != result {
            let message = match (first.payload == result.payload, first.hash == result.hash) {
                (false, _) => "has a different payload",
                (true, false) => "produces a different state",
                (true, true) => "produces a different reply",
            };
            inner.violations.push(format!("entry {index} {message} on {node} than on the node that applied it first"));
        }
    }

    /// Checks that a loaded snapshot matches the state that its last entry produced.
    pub(crate) fn check_snapshot(&self, node: NodeId, state: &State) {
        let mut inner = self.lock();
        let is_match = inner.applied.get(&state.index()).map(|result| result.hash == state.hash());
        if is_match == Some(false) {
            inner
                .violations
                .push(format!("{node} loaded a snapshot that differs from the state at entry {}", state.index()));
        }
    }

    /// Checks a complete state against the model and the state's own invariants.
    pub(crate) fn check_whole(&self, state: &State) -> Result<(), String> {
        self.lock().model.check_state(state)?;
        state.check()
    }

    /// Returns the entries first applied since the previous call.
    pub(crate) fn take_newly_applied(&self) -> Vec<(u64, NodeId)> {
        std::mem::take(&mut self.lock().newly_applied)
    }

    /// Records a violation.
    pub(crate) fn record_violation(&self, message: impl Into<String>) {
        self.lock().violations.push(message.into());
    }

    /// Returns the first recorded violation.
    pub(crate) fn first_violation(&self) -> Option<String> {
        self.lock().violations.first().cloned()
    }

    /// Adds an event to the trace. Two runs with the same seed must produce the same trace.
    pub(crate) fn trace(&self, message: &str) {
        let mut inner = self.lock();
        inner.trace.write(message.as_bytes());
        if std::env::var_os("SIM_TRACE").is_some() {
            crate::output::print_line(message);
        }
    }

    /// Returns the hash of the trace.
    pub(crate) fn trace_hash(&self) -> u64 {
        self.lock().trace.finish()
    }

    /// Increments an event counter. The counters show what a run actually exercised.
    pub(crate) fn count(&self, event: &'static str) {
        *self.lock().counts.entry(event).or_default() += 1;
    }

    pub(crate) fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.lock().counts.clone()
    }

    fn lock(&self) -> MutexGuard<'_, RecorderState> {
        self.0.lock()
    }
}
