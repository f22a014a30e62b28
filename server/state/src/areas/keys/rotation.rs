//! Finds the keys that are due for automatic rotation.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use kms::RotationCause;
use types::{KeyName, NamespaceName, Time};

use crate::store::State;

/// A key that is due for rotation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RotationDue<'a> {
    /// Namespace of the key.
    pub namespace: &'a NamespaceName,
    /// Key name.
    pub name: &'a KeyName,
    /// The key's row. The rotation command must expect its `primary` version, and wrap the new material for
    /// `next_version()`.
    pub key: &'a kms::Key,
    /// Whether the schedule, usage or a compromise triggers the rotation.
    pub cause: RotationCause,
}

/// A forecast of a key's next automatic rotation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RotationForecast {
    /// Time of the earliest trigger, which is in the past if the rotation is overdue. `None` if it depends on a usage
    /// rate that is not known yet.
    pub time: Option<Time>,
    /// Whether the schedule or usage triggers the rotation.
    pub cause: RotationCause,
    /// Whether `time` is extrapolated from usage so far.
    pub estimated: bool,
    /// Describes what blocks the rotation, if anything.
    pub blocked_by: Option<String>,
}

impl State {
    /// Returns the keys that are due for rotation, alternating between usage-based and scheduled rotations. Scheduled
    /// rotations come most overdue first, and are omitted during a pending clock jump.
    pub fn rotations_due(&self, now: Time) -> impl Iterator<Item = RotationDue<'_>> {
        let jump_pending = self.pending_clock_jump().is_some();
        // Keys count as disabled until their namespace is released from restore quarantine or its destruction is
        // canceled.
        let is_usable = |namespace: &NamespaceName| self.check_usable(namespace).is_ok();
        let usage_due = self.indexes().usage_rotations.iter().filter(move |(namespace, _)| is_usable(namespace));
        let usage_due = usage_due.flat_map(|(namespace, keys)| keys.iter().map(move |name| (namespace, name)));
        let by_time = (!jump_pending).then(|| self.scheduled_rotations_due(now)).into_iter().flatten();
        let by_count = usage_due.map(|key_path| (key_path, RotationCause::Count));
        let by_time = by_time.map(|key_path| (key_path, RotationCause::Schedule));
        interleave(by_count, by_time).filter_map(|((namespace, name), cause)| {
            let key = self.key(namespace, name)?;
            // The index of usage-based rotations also has the exposed keys.
            if key.is_compromise_rotation_due() {
                let due = RotationDue { namespace, name, key, cause: RotationCause::Compromise };
                return (cause == RotationCause::Count).then_some(due);
            }
            // A key that is due for both reasons is rotated only once.
            let due_by_usage =
                cause == RotationCause::Schedule && key.is_usage_rotation_due(self.usage(&key.id, key.primary));
            (!due_by_usage).then_some(RotationDue { namespace, name, key, cause })
        })
    }

    /// Returns the keys whose scheduled rotation is due, most overdue first. The per-namespace queues are merged
    /// lazily, so the first results are cheap however many keys are due.
    fn scheduled_rotations_due(&self, now: Time) -> impl Iterator<Item = (&NamespaceName, &KeyName)> {
        let usable = self.indexes().rotations.iter().filter(|(namespace, _)| self.check_usable(namespace).is_ok());
        let mut queues: Vec<_> = usable.map(|(namespace, keys)| (namespace, keys.iter())).collect();
        let heads =
            queues.iter_mut().enumerate().filter_map(|(queue, (_, keys))| keys.next().map(|next| (next, queue)));
        let mut heads: BinaryHeap<_> = heads.map(Reverse).collect();
        std::iter::from_fn(move || {
            let Reverse(((_, name), queue)) = heads.pop().filter(|Reverse(((due, _), _))| *due <= now)?;
            let (namespace, keys) = queues.get_mut(queue)?;
            heads.extend(keys.next().map(|next| Reverse((next, queue))));
            Some((*namespace, name))
        })
    }

    /// Forecasts a key's next automatic rotation. Returns `None` if the key does not rotate automatically.
    #[must_use]
    pub fn rotation_forecast(&self, namespace: &NamespaceName, key: &kms::Key) -> Option<RotationForecast> {
        let (now, usage) = (self.time(), self.usage(&key.id, key.primary));
        let rotates_by_usage = !key.usage.rotate_after.is_unlimited() || key.is_exhausted_by_restore(key.primary);
        if key.destroyed.is_some()
            || key.masking.is_some()
            || self.check_not_destroyed(namespace).is_err()
            || !rotates_by_usage && key.rotation.is_none()
        {
            return None;
        }
        let nodes = self.node_table().len() as u64;
        let by_schedule = key.rotation.map(|rotation| rotation.next_due);
        let by_count = match usage {
            _ if key.is_exhausted_by_restore(key.primary) => Some(now),
            Some(usage) => {
                let limits = [&key.usage.rotate_after, &key.usage.usage_limit];
                limits.into_iter().filter_map(|limit| usage.forecast(limit, nodes, now)).min()
            }
            None => None,
        };
        // Usage wins a tie, because a pending clock jump blocks only scheduled rotations.
        let usage_first = by_count.is_some_and(|count| by_schedule.is_none_or(|schedule| count <= schedule));
        let (time, cause) = match by_schedule {
            Some(schedule) if !usage_first && !key.is_usage_rotation_due(usage) => {
                (Some(schedule), RotationCause::Schedule)
            }
            _ => (by_count, RotationCause::Count),
        };
        let estimated = cause == RotationCause::Count && time.is_some_and(|time| time > now);
        Some(RotationForecast { time, cause, estimated, blocked_by: self.rotation_blocker(namespace, key, cause) })
    }

    fn rotation_blocker(&self, namespace: &NamespaceName, key: &kms::Key, cause: RotationCause) -> Option<String> {
        let allowed =
            key.check_usable().and_then(|()| key.next_version().map(drop)).and_then(|()| self.check_usable(namespace));
        match allowed {
            Err(refusal) => Some(refusal.message),
            Ok(()) if cause == RotationCause::Schedule && self.pending_clock_jump().is_some() => Some(
                "cluster time jumped forward: scheduled rotations are paused until most nodes' clocks have agreed for a while"
                    .to_owned(),
            ),
            Ok(()) => None,
        }
    }
}

/// Alternates between two iterators, so that neither starves the other.
fn interleave<T>(mut first: impl Iterator<Item = T>, mut second: impl Iterator<Item = T>) -> impl Iterator<Item = T> {
    let mut take_first = false;
    std::iter::from_fn(move || {
        take_first = !take_first;
        if take_first { first.next().or_else(|| second.next()) } else { second.next().or_else(|| first.next()) }
    })
}
