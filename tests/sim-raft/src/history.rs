//! Records client requests and responses, and checks that they are linearizable.
//!
//! A key's version is a counter: each rotation takes the next number, and reads see the latest one. Version numbers
//! therefore define the order of operations, and a history is linearizable exactly if:
//!
//! - No response shows a lower version than an earlier response.
//! - No response shows a version that had not been requested yet.
//! - Each rotation request has one version number.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use state::State;
use types::{KeyName, NamespaceName, NodeId, OperatorName, RequestId};

use crate::handler::creating_request;
use crate::wire::ReadResult;

/// The operations of all clients. Clones share the same data.
#[derive(Clone, Default)]
pub(crate) struct History(Arc<Mutex<HistoryLog>>);

#[derive(Default)]
struct HistoryLog {
    rotations: Vec<Rotation>,
    reads: Vec<Read>,
    revocations: Vec<(OperatorName, Duration)>,
    lease_reads: Vec<(OperatorName, NodeId, Duration, bool)>,
}

struct Rotation {
    key: KeyName,
    request: RequestId,
    sent_at: Duration,
    /// Time and version of each acknowledgment. A retried request can have several.
    acks: Vec<(Duration, u32)>,
}

struct Read {
    key: KeyName,
    operator: OperatorName,
    sent_at: Duration,
    received_at: Duration,
    result: ReadResult,
}

type CheckResult = Result<(), String>;

impl History {
    /// Records the start of a rotation and returns its index for [`Self::ack_rotation`].
    pub(crate) fn start_rotation(&self, key: &KeyName, request: RequestId, sent_at: Duration) -> usize {
        let mut log = self.lock();
        log.rotations.push(Rotation { key: key.clone(), request, sent_at, acks: Vec::new() });
        log.rotations.len() - 1
    }

    /// Records that a rotation was acknowledged with `version`.
    pub(crate) fn ack_rotation(&self, number: usize, at: Duration, version: u32) {
        if let Some(rotation) = self.lock().rotations.get_mut(number) {
            rotation.acks.push((at, version));
        }
    }

    pub(crate) fn record_read(
        &self,
        key: &KeyName,
        operator: &OperatorName,
        sent_at: Duration,
        received_at: Duration,
        result: ReadResult,
    ) {
        self.lock().reads.push(Read { key: key.clone(), operator: operator.clone(), sent_at, received_at, result });
    }

    /// Records that an operator's revocation was acknowledged.
    pub(crate) fn record_revocation(&self, operator: &OperatorName, at: Duration) {
        self.lock().revocations.push((operator.clone(), at));
    }

    /// Records whether a node, serving under its lease, reported an operator as revoked.
    pub(crate) fn record_lease_read(&self, operator: &OperatorName, node: NodeId, sent_at: Duration, revoked: bool) {
        self.lock().lease_reads.push((operator.clone(), node, sent_at, revoked));
    }

    /// Checks the whole history against the final state.
    pub(crate) fn check(&self, final_state: &State) -> CheckResult {
        let log = self.lock();
        let mut keys: BTreeMap<&KeyName, ()> = BTreeMap::new();
        keys.extend(log.rotations.iter().map(|rotation| (&rotation.key, ())));
        for key in keys.into_keys() {
            log.check_versions(key, final_state)?;
            log.check_order(key)?;
        }
        log.check_revocations(final_state)
    }

    fn lock(&self) -> MutexGuard<'_, HistoryLog> {
        self.0.lock()
    }
}

impl HistoryLog {
    /// Checks that versions are consecutive, that each request created at most one, and that each acknowledged version
    /// exists and belongs to its request.
    fn check_versions(&self, key: &KeyName, final_state: &State) -> CheckResult {
        let namespace = NamespaceName::default_namespace();
        let key_row =
            final_state.key(&namespace, key).ok_or_else(|| format!("key {key} is missing from the final state"))?;
        let mut version_by_request: BTreeMap<RequestId, u32> = BTreeMap::new();
        let mut versions = final_state.key_versions(&key_row.id, None, usize::MAX).items;
        versions.sort_unstable_by_key(|(number, _)| *number);
        for (expected, (number, row)) in (1..).zip(versions) {
            if number != expected {
                return Err(format!("key {key} skips from version {} to {number}", expected - 1));
            }
            let creator = creating_request(&row.wrapped).ok_or("key version has no request ID")?;
            if let Some(other) = version_by_request.insert(creator, number) {
                return Err(format!("request {creator} created versions {other} and {number} of key {key}"));
            }
        }
        for rotation in self.rotations.iter().filter(|rotation| rotation.key == *key) {
            for (_, version) in &rotation.acks {
                if version_by_request.get(&rotation.request) != Some(version) {
                    return Err(format!(
                        "acknowledged write lost: request {} returned version {version} of key {key}, but created {:?}",
                        rotation.request,
                        version_by_request.get(&rotation.request)
                    ));
                }
            }
        }
        Ok(())
    }

    /// Checks that version numbers are consistent with real time.
    fn check_order(&self, key: &KeyName) -> CheckResult {
        let rotations = || self.rotations.iter().filter(|rotation| rotation.key == *key);
        let reads = || self.reads.iter().filter(|read| read.key == *key);
        // Collect the (time, version) of every response. A later request must not see a lower version.
        let mut observed: Vec<(Duration, u32)> =
            rotations().flat_map(|rotation| rotation.acks.iter().copied()).collect();
        observed.extend(reads().map(|read| (read.received_at, read.result.version)));
        observed.sort_unstable();
        let mut highest = 0;
        for (_, version) in &mut observed {
            highest = highest.max(*version);
            *version = highest;
        }
        let visible_before = |moment: Duration| {
            let earlier = observed.partition_point(|(when, _)| *when < moment);
            earlier.checked_sub(1).and_then(|last| observed.get(last)).map_or(0, |(_, version)| *version)
        };
        let sent_at: BTreeMap<RequestId, Duration> =
            rotations().map(|rotation| (rotation.request, rotation.sent_at)).collect();
        for read in reads() {
            let before = visible_before(read.sent_at);
            if read.result.version < before {
                return Err(format!(
                    "read of {key} sent at {:?} saw version {}, but version {before} was already visible",
                    read.sent_at, read.result.version
                ));
            }
            let early = read
                .result
                .created_by
                .and_then(|request| sent_at.get(&request))
                .is_some_and(|sent_at| *sent_at > read.received_at);
            if early {
                return Err(format!("read of {key} saw version {} before it was requested", read.result.version));
            }
        }
        for rotation in rotations() {
            let before = visible_before(rotation.sent_at);
            if let Some((_, version)) = rotation.acks.iter().find(|(_, version)| *version <= before) {
                return Err(format!(
                    "rotation of {key} sent at {:?} created version {version}, but version {before} was already visible",
                    rotation.sent_at
                ));
            }
        }
        Ok(())
    }

    /// Checks that an acknowledged revocation is visible to every later request and in the final state.
    fn check_revocations(&self, final_state: &State) -> CheckResult {
        for (operator, at) in &self.revocations {
            let late = self.reads.iter().find(|read| {
                read.operator == *operator && read.sent_at > *at && read.result.version > 0 && !read.result.revoked
            });
            if let Some(read) = late {
                return Err(format!(
                    "{operator} was revoked at {at:?}, but was not revoked in a read sent at {:?}",
                    read.sent_at
                ));
            }
            let stale = self
                .lease_reads
                .iter()
                .find(|(subject, _, sent_at, revoked)| subject == operator && sent_at > at && !revoked);
            if let Some((_, node, sent_at, _)) = stale {
                return Err(format!(
                    "{operator} was revoked at {at:?}, but {node} still served the old state at {sent_at:?}"
                ));
            }
            if final_state.operator(operator).is_none_or(|row| row.revoked.is_none()) {
                return Err(format!("{operator} was revoked at {at:?}, but is not revoked in the final state"));
            }
        }
        Ok(())
    }
}
