//! Finds the keys that are due for automatic rotation.

use std::collections::{BTreeSet, VecDeque};

use kms::RotationCause;
use types::{KeyName, Moment, NamespaceName, Time};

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
    /// Returns the keys that are due for rotation. Namespaces take turns, so that one's backlog delays no other.
    pub fn rotations_due(&self, now: Moment) -> impl Iterator<Item = RotationDue<'_>> {
        let indexes = self.indexes();
        // The namespace with the most overdue key goes first.
        let first_due = |namespace| self.scheduled_rotations(namespace, now).next().map(|(due, _)| due);
        let mut scheduled: Vec<_> =
            indexes.rotations.keys().filter_map(|namespace| Some((first_due(namespace)?, namespace))).collect();
        scheduled.sort_unstable();
        let others = indexes.usage_rotations.keys().filter(|namespace| first_due(namespace).is_none());
        let namespaces = others.chain(scheduled.into_iter().map(|(_, namespace)| namespace));
        // Keys count as disabled until their namespace is released from restore quarantine or its destruction is
        // canceled.
        let usable = namespaces.filter(|namespace| self.check_usable(namespace).is_ok());
        let mut queues: VecDeque<_> = usable.map(|namespace| self.rotations_due_in(namespace, now)).collect();
        std::iter::from_fn(move || {
            loop {
                let mut queue = queues.pop_front()?;
                if let Some(due) = queue.next() {
                    queues.push_back(queue);
                    return Some(due);
                }
            }
        })
    }

    /// Counts the usable keys whose automatic rotation is due. Unlike [`State::rotations_due`], this includes those
    /// that cannot be rotated now.
    #[must_use]
    pub fn overdue_key_count(&self, now: Moment) -> usize {
        let scheduled = &self.indexes().rotations;
        let by_usage = &self.indexes().usage_rotations;
        let scheduled = scheduled
            .keys()
            .flat_map(|namespace| self.scheduled_rotations(namespace, now).map(move |(_, name)| (namespace, name)));
        let by_usage = by_usage.iter().flat_map(|(namespace, keys)| keys.iter().map(move |name| (namespace, name)));
        let usable = scheduled.chain(by_usage).filter(|(namespace, _)| self.check_usable(namespace).is_ok());
        usable.collect::<BTreeSet<_>>().len()
    }

    /// Returns a namespace's keys whose scheduled rotation is due, with the date on which it was due.
    fn scheduled_rotations<'a>(
        &'a self,
        namespace: &'a NamespaceName,
        now: Moment,
    ) -> impl Iterator<Item = (Time, &'a KeyName)> {
        let by_wall = self.indexes().rotations.get(namespace).into_iter().flatten();
        let by_wall = by_wall.take_while(move |(due, _)| *due <= now.wall).map(|(due, name)| (*due, name));
        let by_running = self.indexes().running_rotations.get(namespace).into_iter().flatten();
        let only_by_running =
            by_running.take_while(move |(due, _)| *due <= now.running).filter_map(move |(_, name)| {
                let due = self.key(namespace, name)?.next_rotation_time()?;
                (due.wall() > now.wall).then(|| (due.time(now), name))
            });
        by_wall.chain(only_by_running)
    }

    /// Returns a namespace's keys that are due, alternating between usage-based and scheduled rotations. Scheduled
    /// rotations come most overdue first.
    fn rotations_due_in<'a>(
        &'a self,
        namespace: &'a NamespaceName,
        now: Moment,
    ) -> impl Iterator<Item = RotationDue<'a>> {
        let has_memory = self.check_rotation_memory(namespace).is_ok();
        let scheduled = self.scheduled_rotations(namespace, now).take_while(move |_| has_memory);
        let by_time = scheduled.map(|(_, name)| (name, RotationCause::Schedule));
        let by_count = self.indexes().usage_rotations.get(namespace).into_iter().flatten();
        interleave(by_count.map(|name| (name, RotationCause::Count)), by_time).filter_map(move |(name, cause)| {
            let key = self.key(namespace, name).filter(|key| !self.has_pending_primary(key.id))?;
            // The index of usage-based rotations also has the exposed keys.
            if key.is_compromise_rotation_due() {
                let due = RotationDue { namespace, name, key, cause: RotationCause::Compromise };
                return (cause == RotationCause::Count).then_some(due);
            }
            // A key that is due for both reasons is rotated only once.
            let due_by_usage =
                cause == RotationCause::Schedule && key.is_usage_rotation_due(self.usage(&key.id, key.primary));
            (has_memory && !due_by_usage).then_some(RotationDue { namespace, name, key, cause })
        })
    }

    /// Forecasts a key's next automatic rotation. Returns `None` if the key does not rotate automatically.
    #[must_use]
    pub fn rotation_forecast(&self, namespace: &NamespaceName, key: &kms::Key) -> Option<RotationForecast> {
        let now = self.now();
        let usage = self.usage(&key.id, key.primary);
        let rotates_by_usage = !key.usage.rotate_after.is_unlimited() || key.is_exhausted_by_restore(key.primary);
        if key.destroyed.is_some()
            || key.masking.is_some()
            || self.check_not_destroyed(namespace).is_err()
            || !rotates_by_usage && key.rotation.is_none()
        {
            return None;
        }
        let nodes = self.node_table().len() as u64;
        let by_schedule = key.rotation.map(|rotation| rotation.next_due.time(now));
        let by_count = match usage {
            _ if key.is_exhausted_by_restore(key.primary) => Some(now.wall),
            Some(usage) => {
                let limits = [&key.usage.rotate_after, &key.usage.usage_limit];
                limits.into_iter().filter_map(|limit| usage.forecast(limit, nodes, now)).min()
            }
            None => None,
        };
        let usage_first = by_count.is_some_and(|count| by_schedule.is_none_or(|schedule| count <= schedule));
        let (time, cause) = match by_schedule {
            Some(schedule) if !usage_first && !key.is_usage_rotation_due(usage) => {
                (Some(schedule), RotationCause::Schedule)
            }
            _ => (by_count, RotationCause::Count),
        };
        let estimated = cause == RotationCause::Count && time.is_some_and(|time| time > now.wall);
        Some(RotationForecast { time, cause, estimated, blocked_by: self.rotation_blocker(namespace, key) })
    }

    fn rotation_blocker(&self, namespace: &NamespaceName, key: &kms::Key) -> Option<String> {
        let allowed =
            key.check_usable().and_then(|()| key.next_version().map(drop)).and_then(|()| self.check_usable(namespace));
        match allowed.and_then(|()| self.check_rotation_memory(namespace)) {
            Err(refusal) => Some(refusal.message),
            Ok(()) if key.is_rotation_paused() => {
                Some("rotation is paused until `chancery migrate vault finish`".to_owned())
            }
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
