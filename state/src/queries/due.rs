//! Queries for work that is due. The leader proposes each result as an ordinary command, and `apply` refuses
//! duplicates.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use ca::rotation::{DueAction, RotationContext, SvidHolder, check_activation, check_holder, due_actions, is_awaited};
use ca::{Authority, Step};
use kms::RotationCause;
use types::limits::{
    AGENT_ACK_TIMEOUT, AGENT_INACTIVITY_TIMEOUT, BUNDLE_REFRESH_HINT, EXPIRED_ENTRY_RETENTION, SVID_TTL_DEFAULT,
    SVID_TTL_MAX,
};
use types::{AgentName, EntryName, KeyName, Millis, NamespaceName, NodeId, Refusal, Revision, SpkiHash, Time, TokenId};

use crate::State;
use crate::rows::Agent;

/// A key that is due for rotation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RotationDue<'a> {
    /// Namespace of the key.
    pub namespace: &'a NamespaceName,
    /// Key name.
    pub name: &'a KeyName,
    /// The key's row. `primary` is the version to expect, and `next_version()` the version to wrap new material for.
    pub key: &'a kms::Key,
    /// Whether the schedule or usage triggers the rotation.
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

/// A scheduled destruction whose waiting period has elapsed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DestructionDue<'a> {
    /// A key, or one version of it.
    Key {
        /// Namespace of the key.
        namespace: &'a NamespaceName,
        /// Key name.
        name: &'a KeyName,
        /// The version, or `None` for the whole key.
        version: Option<u32>,
    },
    /// A namespace.
    Namespace(&'a NamespaceName),
}

impl State {
    /// Returns the keys that are due for rotation, alternating between usage-based and scheduled rotations. Scheduled
    /// rotations come most overdue first, and are omitted during a pending clock jump.
    pub fn rotations_due(&self, now: Time) -> impl Iterator<Item = RotationDue<'_>> {
        let jump_pending = self.pending_clock_jump().is_some();
        // Keys in a quarantined or closed namespace are treated as disabled until it is released or restored.
        let is_usable = |namespace: &NamespaceName| self.check_usable(namespace).is_ok();
        let usage_due = self.indexes().usage_rotations.iter().filter(move |(namespace, _)| is_usable(namespace));
        let usage_due = usage_due.flat_map(|(namespace, keys)| keys.iter().map(move |name| (namespace, name)));
        let by_time = (!jump_pending).then(|| self.scheduled_rotations_due(now)).into_iter().flatten();
        let by_count = usage_due.map(|key_path| (key_path, RotationCause::Count));
        let by_time = by_time.map(|key_path| (key_path, RotationCause::Schedule));
        interleave(by_count, by_time).filter_map(|((namespace, name), cause)| {
            let key = self.key(namespace, name)?;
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

    /// Returns the destructions whose waiting period has elapsed: keys, then versions, then namespaces, each most
    /// overdue first. Returns nothing while a clock jump is pending or unconfirmed.
    pub fn destructions_due(&self, now: Time) -> impl Iterator<Item = DestructionDue<'_>> {
        let time_is_reliable = self.pending_clock_jump().is_none() && self.unconfirmed_clock_jump().is_none();
        let indexes = self.indexes();
        let keys = indexes
            .key_destructions
            .iter()
            .take_while(move |(due, _)| time_is_reliable && *due <= now)
            .map(|(_, id)| (id, None));
        let versions =
            indexes.version_destructions.iter().take_while(move |(due, _, _)| time_is_reliable && *due <= now);
        let versions = versions.map(|(_, id, number)| (id, Some(*number)));
        let keys = keys.chain(versions).filter_map(move |(id, version)| {
            let (namespace, name, key) = self.key_by_id(id)?;
            // Deletion protection or a quarantine added since then blocks the destruction.
            let is_blocked = key.deletion_protection || self.quarantine(namespace).is_some();
            // Destroying the whole key also destroys its versions.
            let with_key =
                version.is_some() && key.scheduled_destruction.is_some_and(|scheduled| scheduled.is_due(now));
            (!is_blocked && !with_key).then_some(DestructionDue::Key { namespace, name, version })
        });
        let namespaces =
            indexes.namespace_destructions.iter().take_while(move |(due, _)| time_is_reliable && *due <= now);
        let namespaces = namespaces.map(|(_, name)| name).filter(|name| {
            // As above. One protected key blocks the whole namespace.
            indexes.key_count(name).protected == 0 && self.quarantine(name).is_none()
        });
        keys.chain(namespaces.map(DestructionDue::Namespace))
    }

    /// Returns the keys whose tombstones are due for removal: individually destroyed keys, oldest first, then the keys
    /// of destroyed namespaces. Returns nothing while a clock jump is pending or unconfirmed.
    pub fn tombstones_due(&self, now: Time) -> impl Iterator<Item = (&NamespaceName, &KeyName)> {
        let time_is_reliable = self.pending_clock_jump().is_none() && self.unconfirmed_clock_jump().is_none();
        let is_removable = move |destroyed: Option<(Time, Revision)>| {
            time_is_reliable && destroyed.is_some_and(|destroyed| self.is_tombstone_removable(destroyed, now))
        };
        // Stop at the first key that is not due. Keys that a node has yet to erase were destroyed later than the rest.
        let keys = self.indexes().destroyed_keys.iter().filter_map(|(_, id)| self.key_by_id(id));
        let keys = keys.take_while(move |(namespace, _, key)| is_removable(self.key_destruction(namespace, key)));
        let namespaces = self.indexes().key_counts.keys();
        let namespaces = namespaces
            .filter(move |name| is_removable(self.namespace(name).and_then(|row| row.lifecycle.destruction())));
        keys.map(|(namespace, name, _)| (namespace, name)).chain(namespaces.flat_map(|name| self.keys_in(name)))
    }

    /// Returns the expired entries that are due for removal, oldest first. Returns nothing during a pending clock jump.
    pub fn entries_due(&self, now: Time) -> impl Iterator<Item = (&NamespaceName, &EntryName)> {
        let jump_pending = self.pending_clock_jump().is_some();
        let expiries = self.indexes().entry_expiries.iter();
        let due =
            expiries.take_while(move |(expires, _, _)| !jump_pending && expires.after(EXPIRED_ENTRY_RETENTION) <= now);
        due.map(|(_, namespace, name)| (namespace, name))
    }

    /// Returns the agents that are due for removal. A silent agent is due only if it missed a bundle, which shows that
    /// the cluster itself was running. An evicted agent is due once all its SVIDs have expired, and a banned agent
    /// never is. Returns nothing during a pending clock jump.
    pub fn agents_due(&self, now: Time) -> impl Iterator<Item = (&AgentName, &Agent)> {
        let held = self.pending_clock_jump().is_some();
        let announced = |held: &&Authority| held.published.is_some_and(|at| at.after(AGENT_ACK_TIMEOUT) <= now);
        let announced = self.authorities().filter(announced).map(|held| held.published_sequence).max().unwrap_or(0);
        let is_due = move |agent: &Agent| match agent.revoked {
            None => agent.last_seen.after(AGENT_INACTIVITY_TIMEOUT) <= now && agent.acknowledged < announced,
            // Its SVIDs may be valid until then.
            Some(evicted) => !agent.banned && evicted.after(SVID_TTL_MAX) <= now,
        };
        self.agent_table().iter().filter(move |(_, agent)| !held && is_due(agent))
    }

    /// Returns the authority lifecycle steps that are due, in the order in which to propose them.
    #[must_use]
    pub fn authority_steps_due(&self, now: Time) -> Vec<(SpkiHash, Step)> {
        let steps = self.authorities_due(now).into_iter();
        steps.filter_map(|due| if let DueAction::Step(key, step) = due { Some((key, step)) } else { None }).collect()
    }

    /// Returns the nodes that need to generate a new authority.
    #[must_use]
    pub fn nodes_needing_authority(&self, now: Time) -> Vec<NodeId> {
        let all_due = self.authorities_due(now).into_iter();
        all_due.filter_map(|due| if let DueAction::Generate(node) = due { Some(node) } else { None }).collect()
    }

    /// Checks that an agent has acknowledged every root that it must know before it is issued another SVID.
    ///
    /// # Errors
    /// Returns a refusal that names the bundle to acknowledge.
    pub fn check_agent_bundle(&self, agent: &AgentName, now: Time) -> Result<(), Refusal> {
        let acknowledged = self.agent(agent).map_or(0, |agent| agent.acknowledged);
        check_holder(now, acknowledged, self.authorities(), self.svid_ttl_max(now))
    }

    /// Returns the largest TTL that any unexpired SVID may have.
    #[must_use]
    pub fn svid_ttl_max(&self, now: Time) -> Millis {
        let registered = self.indexes().svid_ttls.get_max().map_or(SVID_TTL_DEFAULT, |(ttl, _)| *ttl);
        let lowered = self.progress().previous_svid_ttl.filter(|(_, until)| now < *until).map(|(ttl, _)| ttl);
        registered.max(lowered.unwrap_or(Millis::ZERO))
    }

    /// Returns the expired join tokens, oldest first. Returns nothing during a pending clock jump.
    pub fn expired_tokens(&self, now: Time) -> impl Iterator<Item = TokenId> {
        let jump_pending = self.pending_clock_jump().is_some();
        let expired =
            self.indexes().token_expiries.iter().take_while(move |(expires, _)| !jump_pending && *expires <= now);
        expired.map(|(_, id)| *id)
    }

    /// Checks that a published authority can be activated.
    ///
    /// # Errors
    /// Returns a refusal that describes what the authority is waiting for.
    pub fn check_activation(&self, authority: &Authority, now: Time) -> Result<(), Refusal> {
        self.with_rotation_inputs(now, |all, inputs| check_activation(now, authority, all, inputs))
    }

    /// Returns the agents that an authority is waiting for ([`ca::cycle::is_awaited`]), ordered by name.
    #[must_use]
    pub fn awaited_agents(&self, authority: &Authority, now: Time) -> Vec<&AgentName> {
        self.with_rotation_inputs(now, |_, inputs| {
            let agents = self.agent_table().iter();
            let awaited = agents.filter(|(_, agent)| is_awaited(&to_holder(agent, now), authority, now, inputs));
            awaited.map(|(name, _)| name).collect()
        })
    }

    fn authorities_due(&self, now: Time) -> Vec<DueAction> {
        // Do not retire during a pending clock jump: removing a root invalidates everything it signed.
        let jump_pending = self.pending_clock_jump().is_some();
        let mut due = self.with_rotation_inputs(now, |all, inputs| due_actions(now, all, inputs));
        due.retain(|due| !(jump_pending && matches!(due, DueAction::Step(_, Step::Retire))));
        due
    }

    fn with_rotation_inputs<T>(&self, now: Time, f: impl FnOnce(&[Authority], RotationContext<'_>) -> T) -> T {
        let authorities: Vec<_> = self.authorities().cloned().collect();
        let (voters, svid_holders) = (self.voters(), self.svid_holders(now));
        // Federation can be one-way: another trust domain may poll our endpoint although we follow none.
        let serves_bundle = self.nodes().any(|(id, _)| self.report(id).is_some_and(|report| report.serves_bundle));
        let federation_delay =
            if serves_bundle || self.federations().next().is_some() { BUNDLE_REFRESH_HINT } else { Millis::ZERO };
        let svid_ttl_max = self.svid_ttl_max(now);
        f(
            &authorities,
            RotationContext {
                voters: &voters,
                holders: &svid_holders,
                svid_ttl_max,
                federation_refresh_interval: federation_delay,
            },
        )
    }

    /// Returns every agent that may hold an unexpired SVID. Issuance is not recorded in the state, so this includes all
    /// valid agents, and evicted or expired agents for the maximum SVID lifetime.
    fn svid_holders(&self, now: Time) -> Vec<SvidHolder> {
        let svid_holders = self.agent_table().iter().map(|(_, agent)| to_holder(agent, now));
        svid_holders.filter(|candidate| now < candidate.svids_expire).collect()
    }
}

fn to_holder(agent: &Agent, now: Time) -> SvidHolder {
    let live_until = match agent.revoked {
        // All nodes reject a banned agent's SVIDs, and it can no longer acknowledge bundles.
        Some(at) if agent.banned => at,
        Some(at) => at.after(SVID_TTL_MAX),
        None if agent.expires <= now => agent.expires.after(SVID_TTL_MAX),
        None => Time::NEVER,
    };
    SvidHolder { acknowledged: agent.acknowledged, replaced: agent.tainted_replaced, svids_expire: live_until }
}

/// Alternates between two iterators, so that neither starves the other.
fn interleave<T>(mut first: impl Iterator<Item = T>, mut second: impl Iterator<Item = T>) -> impl Iterator<Item = T> {
    let mut take_first = false;
    std::iter::from_fn(move || {
        take_first = !take_first;
        if take_first { first.next().or_else(|| second.next()) } else { second.next().or_else(|| first.next()) }
    })
}
