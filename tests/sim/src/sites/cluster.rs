//! A simplified Raft: each node has its own log, which lags behind the leader's and may end in a deposed leader's
//! entries. This keeps thousands of seeds fast. `tests/sim-raft` and the `sites` acceptance suite run the real Raft.

use std::collections::BTreeMap;
use std::rc::Rc;

use state::{Entry, Proposal, ProtectionCommand, State, codec};
use types::{NodeId, Revision};

use super::requests;
use crate::rng::Rng;

/// A log entry and the result of applying it. `apply` is deterministic, so the nodes share the result.
pub(super) struct Slot {
    term: u64,
    pub(super) entry: Entry,
    pub(super) is_accepted: bool,
    pub(super) before: Rc<State>,
    pub(super) after: Rc<State>,
}

pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) site: &'static str,
    pub(super) is_voter: bool,
    is_running: bool,
    /// The synced entries after `base`.
    log: Vec<Rc<Slot>>,
    base: Rc<State>,
}

pub(super) struct Cluster {
    pub(super) nodes: Vec<Node>,
    term: u64,
    leader: NodeId,
    /// The leader's log. Like any other node, it counts only the part that it has synced.
    log: Vec<Rc<Slot>>,
    /// The number of committed entries in `log`.
    committed: usize,
    /// The state before the first entry, which every node has.
    base: Rc<State>,
}

impl Node {
    pub(super) fn new(id: NodeId, site: &'static str, is_voter: bool) -> Self {
        Self { id, site, is_voter, is_running: true, log: Vec::new(), base: Rc::new(State::new()) }
    }

    /// Returns the state after all synced entries, whether or not they are committed.
    pub(super) fn state(&self) -> &State {
        state_after(&self.base, &self.log)
    }

    /// Returns the number of entries that the node shares with `log`.
    fn matching(&self, log: &[Rc<Slot>]) -> usize {
        self.log.iter().zip(log).take_while(|(own, other)| Rc::ptr_eq(own, other)).count()
    }

    fn position(&self) -> (u64, usize) {
        (self.log.last().map_or(0, |slot| slot.term), self.log.len())
    }
}

impl Cluster {
    pub(super) fn new(mut nodes: Vec<Node>, state: State) -> Self {
        let base = Rc::new(state);
        for node in &mut nodes {
            node.base = Rc::clone(&base);
        }
        Self { nodes, term: 1, leader: NodeId(1), log: Vec::new(), committed: 0, base }
    }

    pub(super) fn committed_state(&self) -> &State {
        state_after(&self.base, self.log.get(..self.committed).unwrap_or_default())
    }

    /// Returns the state after the leader's last entry.
    pub(super) fn latest_state(&self) -> &State {
        state_after(&self.base, &self.log)
    }

    /// Returns the encoded entries after index `start`, up to and including index `end`.
    pub(super) fn entries(&self, start: u64, end: u64) -> Vec<Vec<u8>> {
        let entries = self.log.iter().map(|slot| &slot.entry);
        entries.filter(|entry| start < entry.index && entry.index <= end).map(codec::encode).collect()
    }

    /// Returns the last of the leader's entries that each node has synced, or that any node of its site has.
    pub(super) fn synced_indexes(&self, by_site: bool) -> BTreeMap<NodeId, u64> {
        let synced = |node: &Node| {
            let counted = self.nodes.iter().filter(|other| other.id == node.id || (by_site && other.site == node.site));
            self.base.index() + counted.map(|other| other.matching(&self.log) as u64).max().unwrap_or(0)
        };
        self.nodes.iter().map(|node| (node.id, synced(node))).collect()
    }

    pub(super) fn has_majority_without(&self, site: &str) -> bool {
        self.voters().filter(|node| node.site != site).count() >= self.majority()
    }

    pub(super) fn propose(&mut self, proposal: Proposal) -> Rc<Slot> {
        let before = Rc::clone(state_after(&self.base, &self.log));
        let entry = Entry { index: before.index() + 1, proposal };
        let mut after = State::clone(&before);
        let is_accepted = after.apply(&entry).reply.is_ok();
        let slot = Rc::new(Slot { term: self.term, entry, is_accepted, before, after: Rc::new(after) });
        self.log.push(Rc::clone(&slot));
        slot
    }

    /// Lets some nodes sync more of the leader's log. Learners fall further behind than voters.
    pub(super) fn replicate(&mut self, rng: &mut Rng) {
        for node in self.nodes.iter_mut().filter(|node| node.is_running) {
            let chance = if node.is_voter { 70 } else { 25 };
            if node.id == self.leader || rng.chance(chance) {
                let matching = node.matching(&self.log);
                let length = self.log.len().saturating_sub(rng.index(2));
                if length > matching {
                    node.log = self.log.iter().take(length).cloned().collect();
                }
            }
        }
    }

    pub(super) fn sync_all(&mut self) {
        for node in self.nodes.iter_mut().filter(|node| node.is_running) {
            node.log.clone_from(&self.log);
        }
    }

    /// Commits the entries that a majority has synced, up to one of the leader's own term, and returns them.
    pub(super) fn commit(&mut self) -> Vec<Rc<Slot>> {
        let mut lengths: Vec<_> = self.voters().map(|node| node.matching(&self.log)).collect();
        lengths.sort_unstable();
        let length = lengths.iter().rev().nth(self.majority() - 1).copied().unwrap_or(0);
        let slots = self.log.get(self.committed..length).unwrap_or_default().to_vec();
        if slots.last().is_none_or(|slot| slot.term != self.term) {
            return Vec::new();
        }
        self.committed = length;
        slots
    }

    /// Elects a random one of the voters whose log is as recent as those of a majority, if there is a majority.
    pub(super) fn elect(&mut self, rng: &mut Rng) {
        let running: Vec<_> = self.voters().filter(|node| node.is_running).collect();
        let votes = |candidate: &Node| running.iter().filter(|node| node.position() <= candidate.position()).count();
        let candidates: Vec<_> = running.iter().filter(|node| votes(node) >= self.majority()).collect();
        let Some(winner) = candidates.get(rng.index(candidates.len())) else { return };
        let leader = winner.id;
        let log = winner.log.clone();
        self.term += 1;
        self.leader = leader;
        self.log = log;
        // This changes nothing, like the blank entry with which a Raft leader starts its term.
        self.propose(requests::by_leader(
            ProtectionCommand::Advance { stored: None, protected: Revision::NONE }.into(),
        ));
    }

    pub(super) fn stop(&mut self, is_stopped: impl Fn(&Node) -> bool) {
        for node in self.nodes.iter_mut().filter(|node| is_stopped(node)) {
            node.is_running = false;
        }
    }

    fn voters(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.is_voter)
    }

    fn majority(&self) -> usize {
        self.voters().count() / 2 + 1
    }
}

fn state_after<'a>(base: &'a Rc<State>, log: &'a [Rc<Slot>]) -> &'a Rc<State> {
    log.last().map_or(base, |slot| &slot.after)
}
