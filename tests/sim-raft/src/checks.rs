//! Checks Raft's safety properties after every simulation step, using disk events and the status that nodes report.
//!
//! The properties are those in Figure 3 of the Raft paper: election safety, log matching, leader completeness, and
//! state machine safety (which is checked in `recorder`). This module also checks durability: a committed entry is
//! synced on a majority, a saved vote is never retracted, and terms and indexes never decrease.

use std::collections::BTreeMap;
use std::sync::Arc;

use raft::simulation::{Disk, Event, Quorums};
use raft::{Role, Status};
use types::NodeId;

use crate::node::NodeWatches;
use crate::recorder::Recorder;

type CheckResult = Result<(), String>;

/// The Raft safety checker and everything it has observed so far.
pub(crate) struct SafetyChecker {
    recorder: Recorder,
    watches: NodeWatches,
    nodes: BTreeMap<NodeId, ObservedNode>,
    /// Maps (index, term) to the payload digest and the term of the previous entry. Both must be the same on all disks
    /// at all times.
    entries: BTreeMap<(u64, u64), (u64, Option<u64>)>,
    /// Memberships by log index, with one item for each term in which a membership was written at that index.
    quorums: BTreeMap<u64, Vec<(u64, Quorums)>>,
    leaders: BTreeMap<u64, NodeId>,
    /// Maps the index of each entry that any node has applied to its term.
    committed: BTreeMap<u64, u64>,
}

/// A node's log as its process sees it, with its last saved vote and last reported status.
#[derive(Default)]
struct ObservedNode {
    log: BTreeMap<u64, u64>,
    purged: u64,
    vote: Option<(u64, u64, bool)>,
    status: Option<Arc<Status>>,
}

impl SafetyChecker {
    pub(crate) fn new(recorder: Recorder, watches: NodeWatches, nodes: impl Iterator<Item = NodeId>) -> Self {
        Self {
            recorder,
            watches,
            nodes: nodes.map(|node| (node, ObservedNode::default())).collect(),
            entries: BTreeMap::new(),
            quorums: BTreeMap::new(),
            leaders: BTreeMap::new(),
            committed: BTreeMap::new(),
        }
    }

    /// Checks everything that happened since the previous step.
    pub(crate) fn step(&mut self) -> CheckResult {
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        for node in &ids {
            for event in Disk::for_node(*node).take_events() {
                self.on_disk_event(*node, event)?;
            }
        }
        for (index, node) in self.recorder.take_newly_applied() {
            self.check_commit(index, node)?;
        }
        for node in ids {
            self.check_status(node)?;
        }
        self.recorder.first_violation().map_or(Ok(()), Err)
    }

    /// Forgets the reported status of a node whose process exited. Its saved vote remains binding.
    pub(crate) fn on_node_exit(&mut self, node: NodeId) {
        if let Some(observed) = self.nodes.get_mut(&node) {
            observed.status = None;
        }
    }

    /// Returns the node that reports being leader in the highest term.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        let leader_term = |observed: &ObservedNode| {
            observed.status.as_ref().filter(|status| status.role == Role::Leader).map(|status| status.term)
        };
        let leaders = self.nodes.iter().filter_map(|(node, observed)| Some((leader_term(observed)?, *node)));
        leaders.max().map(|(_, node)| node)
    }

    /// Returns the highest index that any node has applied.
    pub(crate) fn last_committed(&self) -> u64 {
        self.committed.last_key_value().map_or(0, |(index, _)| *index)
    }

    fn on_disk_event(&mut self, node: NodeId, event: Event) -> CheckResult {
        let Some(observed) = self.nodes.get_mut(&node) else { return Ok(()) };
        match event {
            Event::Appended { term, index, digest, previous, members } => {
                self.recorder.trace(&format!("{node} appended entry {index} of term {term} after term {previous:?}"));
                observed.log.insert(index, term);
                if let Some(quorums) = members {
                    let known = self.quorums.entry(index).or_default();
                    if !known.iter().any(|(known_term, _)| *known_term == term) {
                        known.push((term, quorums));
                    }
                }
                let (payload, before) = self.entries.entry((index, term)).or_insert((digest, previous));
                if *payload != digest {
                    return Err(format!(
                        "log matching: entry {index} of term {term} differs between {node} and other nodes"
                    ));
                }
                match (&before, previous) {
                    (None, Some(_)) => *before = previous,
                    (Some(known), Some(previous)) if *known != previous => {
                        return Err(format!(
                            "log matching: entry {index} of term {term} follows term {previous} on {node}, but term {known} on other nodes"
                        ));
                    }
                    _ => {}
                }
            }
            Event::Truncated(keep) => {
                self.recorder.trace(&format!("{node} truncated its log after {keep}"));
                self.recorder.count("truncations");
                let removed = observed.log.split_off(&(keep + 1));
                let lost = removed.iter().find(|(index, term)| self.committed.get(index) == Some(term));
                if let Some((index, _)) = lost {
                    return Err(format!("{node} truncated committed entry {index}"));
                }
            }
            Event::Purged(upto) => {
                self.recorder.trace(&format!("{node} purged up to {upto}"));
                if observed.log.last_key_value().is_none_or(|(last, _)| *last < upto) {
                    self.recorder.count("snapshots installed");
                }
                observed.log = observed.log.split_off(&(upto + 1));
                observed.purged = observed.purged.max(upto);
            }
            Event::VoteSaved(term, voted_for, is_committed) => {
                self.recorder.trace(&format!("{node} voted for {voted_for} in term {term}, committed: {is_committed}"));
                let is_consistent = observed.vote.is_none_or(|(saved_term, saved_candidate, was_committed)| {
                    (term, is_committed) > (saved_term, was_committed)
                        || (term, voted_for, is_committed) == (saved_term, saved_candidate, was_committed)
                });
                if !is_consistent {
                    return Err(format!(
                        "{node} reported its vote {:?} as saved, but now votes for {voted_for} in term {term}",
                        observed.vote
                    ));
                }
                observed.vote = Some((term, voted_for, is_committed));
                if is_committed {
                    self.check_election_safety(term, NodeId(voted_for))?;
                }
            }
            Event::PowerLoss(last) => {
                self.recorder.trace(&format!("{node} lost power with its log at {last:?}"));
                observed.log.split_off(&last.map_or(0, |last| last + 1));
            }
        }
        Ok(())
    }

    /// Checks election safety: at most one leader in each term.
    fn check_election_safety(&mut self, term: u64, node: NodeId) -> CheckResult {
        let known = *self.leaders.entry(term).or_insert(node);
        if known == node {
            return Ok(());
        }
        Err(format!("election safety: {known} and {node} are both leaders in term {term}"))
    }

    /// Checks an entry that was applied for the first time. It must be durable on a majority, and every leader of a
    /// later term must have it.
    fn check_commit(&mut self, index: u64, node: NodeId) -> CheckResult {
        let Some(term) = self.nodes.get(&node).and_then(|observed| observed.log.get(&index)).copied() else {
            // The entry was applied and purged within one step, so its term is not known here.
            return Ok(());
        };
        if self.committed.insert(index, term).is_some_and(|known| known != term) {
            return Err(format!("entry {index} was committed in two terms"));
        }
        let holders: Vec<NodeId> =
            self.nodes.keys().copied().filter(|node| Disk::for_node(*node).is_durable(term, index)).collect();
        let has_majority =
            |group: &Vec<NodeId>| 2 * group.iter().filter(|node| holders.contains(node)).count() > group.len();
        let leader = self.leader().unwrap_or(node);
        let mut memberships =
            self.candidate_memberships(node, index).into_iter().chain(self.candidate_memberships(leader, index));
        if !memberships.any(|membership| membership.groups.iter().all(has_majority)) {
            return Err(format!("{node} applied entry {index} of term {term}, which is durable only on {holders:?}"));
        }
        // Every leader of a later term must have had the log entry when it was elected. Only the most recent leader can
        // still be checked.
        self.leaders
            .range(term + 1..)
            .next_back()
            .map_or(Ok(()), |(_, leader)| self.check_leader_has_entry(*leader, index, term))
    }

    /// Returns the memberships in a node's log that could have committed the entry at `index`: the last one at or
    /// before it, and all later ones.
    fn candidate_memberships(&self, node: NodeId, index: u64) -> Vec<&Quorums> {
        let Some(observed) = self.nodes.get(&node) else { return Vec::new() };
        let is_in_log = |at: u64, term: u64| {
            if at <= observed.purged {
                // A snapshot contains only committed entries, and none that a later leader overwrote.
                self.committed_term(at).is_none_or(|committed| committed == term)
            } else {
                observed.log.get(&at) == Some(&term)
            }
        };
        let index_if_in_log = |(at, known): (&u64, &'_ Vec<(u64, Quorums)>)| {
            known.iter().any(|(term, _)| is_in_log(*at, *term)).then_some(*at)
        };
        let first = self.quorums.range(..=index).rev().find_map(index_if_in_log).unwrap_or(0);
        let later =
            self.quorums.range(first..).flat_map(|(at, known)| known.iter().map(move |membership| (*at, membership)));
        later.filter(|(at, (term, _))| is_in_log(*at, *term)).map(|(_, (_, membership))| membership).collect()
    }

    /// Returns the term of the committed entry at `index`, if it is known. Only commands are recorded as committed, so
    /// for a blank or membership entry this follows the log back from the next command.
    fn committed_term(&self, index: u64) -> Option<u64> {
        let (command, term) = self.committed.range(index..).next()?;
        (index + 1..=*command).rev().try_fold(*term, |term, at| {
            let (_, previous_term) = self.entries.get(&(at, term))?;
            *previous_term
        })
    }

    fn check_status(&mut self, node: NodeId) -> CheckResult {
        let Some(watch) = self.watches.get(node) else { return Ok(()) };
        let now = Arc::clone(&watch.status.borrow());
        let Some(observed) = self.nodes.get_mut(&node) else { return Ok(()) };
        let before = observed.status.replace(Arc::clone(&now));
        if let Some(before) = &before {
            if Arc::ptr_eq(before, &now) {
                return Ok(());
            }
            let regressed = now.term < before.term
                || now.committed < before.committed
                || now.applied < before.applied
                || now.purged < before.purged
                || now.snapshot < before.snapshot;
            if regressed && now.role != Role::Stopped {
                return Err(format!("term or index of {node} decreased: {before:?}, then {now:?}"));
            }
        }
        let was_leader = before.is_some_and(|before| before.role == Role::Leader && before.term == now.term);
        if now.role == Role::Leader && !was_leader {
            self.recorder.trace(&format!("{node} is leader in term {}", now.term));
            self.recorder.count("elections");
            self.check_election_safety(now.term, node)?;
            // Leader completeness.
            let earlier: Vec<(u64, u64)> = self
                .committed
                .iter()
                .filter(|(_, term)| **term < now.term)
                .map(|(index, term)| (*index, *term))
                .collect();
            for (index, term) in earlier {
                self.check_leader_has_entry(node, index, term)?;
            }
        }
        Ok(())
    }

    fn check_leader_has_entry(&self, leader: NodeId, index: u64, term: u64) -> CheckResult {
        let Some(observed) = self.nodes.get(&leader) else { return Ok(()) };
        // Skip a leader that is down. It is checked when it becomes leader again.
        let is_later_leader =
            observed.status.as_ref().is_some_and(|status| status.role == Role::Leader && status.term > term);
        if !is_later_leader || observed.purged >= index || observed.log.get(&index) == Some(&term) {
            return Ok(());
        }
        Err(format!("leader completeness: leader {leader} is missing committed entry {index} of term {term}"))
    }
}
