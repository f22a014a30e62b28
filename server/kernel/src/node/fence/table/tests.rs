//! Unit tests of the lease table, and a simulation of nodes with independent clocks that checks its safety.

use super::*;

const LEASE: Duration = Duration::from_secs(30);

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn after_election(seconds: u64) -> LeaseTable {
    LeaseTable::after_election(7, at(seconds), [NodeId(2), NodeId(3)], LEASE)
}

#[test]
fn new_leader_assumes_all_nodes_hold_full_leases() {
    let table = after_election(100);
    assert_eq!(table.blocking_nodes(5, at(100)).len(), 2);
    // The lease is extended by 1% for clock drift.
    assert_eq!(table.blocking_nodes(5, at(130)).len(), 2);
    assert_eq!(table.blocking_nodes(5, Duration::from_millis(130_299)).len(), 2);
    assert_eq!(table.blocking_nodes(5, Duration::from_millis(130_300)).len(), 0);
}

#[test]
fn fence_skips_nodes_that_have_applied() {
    let mut table = after_election(100);
    table.record_applied(NodeId(2), 5);
    table.record_applied(NodeId(2), 3);
    assert_eq!(table.blocking_nodes(5, at(101)).into_keys().collect::<Vec<_>>(), [NodeId(3)]);
    assert_eq!(table.blocking_nodes(6, at(101)).len(), 2);
}

#[test]
fn node_joining_after_fence_can_get_lease() {
    let mut table = after_election(100);
    table.fence(8);
    table.record_applied(NodeId(4), 7);
    assert!(!table.is_applied(NodeId(4), table.fenced_index()));
    table.record_applied(NodeId(4), 9);
    assert!(table.is_applied(NodeId(4), table.fenced_index()));
    // Fences wait for the new node only after it has been granted its first lease.
    assert!(table.is_expired(NodeId(4), at(101)));
    assert!(!table.blocking_nodes(10, at(101)).contains_key(&NodeId(4)));
    table.grant(NodeId(4), at(101), LEASE);
    assert!(table.blocking_nodes(10, at(101)).contains_key(&NodeId(4)));
}

#[test]
fn grant_starts_at_request_and_never_shortens_lease() {
    let mut table = after_election(100);
    table.grant(NodeId(3), at(140), LEASE);
    table.grant(NodeId(3), at(140), at(5));
    let remaining = table.blocking_nodes(1, at(150));
    assert_eq!(remaining.get(&NodeId(3)).copied(), Some(Duration::from_millis(20_300)));
    assert_eq!(remaining.len(), 1, "the other node's lease has expired");
}

#[test]
fn only_report_of_newest_grant_shortens_lease() {
    let mut table = after_election(100);
    let first = table.grant(NodeId(2), at(101), at(3_600));
    let second = table.grant(NodeId(2), at(111), LEASE);
    assert!(second > first);
    let remaining = |table: &LeaseTable| table.blocking_nodes(1, at(121)).get(&NodeId(2)).copied();
    // The node may not have received the second grant yet, and still uses the first, longer lease.
    table.record_remaining(NodeId(2), at(121), first, at(3_580));
    assert_eq!(remaining(&table), Some(expiry_with_drift(at(101), at(3_600)) - at(121)));
    // Grant IDs of another node or another term are ignored.
    table.record_remaining(NodeId(3), at(121), second, at(1));
    table.record_remaining(NodeId(2), at(121), GrantId { term: 6, ..second }, at(1));
    assert_eq!(remaining(&table), Some(expiry_with_drift(at(101), at(3_600)) - at(121)));
    table.record_remaining(NodeId(2), at(121), second, at(20));
    assert_eq!(remaining(&table), Some(Duration::from_millis(20_200)));
    table.record_remaining(NodeId(2), at(121), second, Duration::ZERO);
    assert_eq!(remaining(&table), None, "the node returned its lease");
}

#[test]
fn fence_skips_sealed_node_until_next_grant() {
    let mut table = after_election(100);
    table.grant(NodeId(2), at(101), LEASE);
    // The poll was sent before the lease request, so its result is outdated.
    table.record_no_lease(NodeId(2), Duration::from_millis(100_999));
    assert!(table.blocking_nodes(1, at(102)).contains_key(&NodeId(2)));
    table.record_no_lease(NodeId(2), at(102));
    assert!(!table.blocking_nodes(1, at(102)).contains_key(&NodeId(2)));
    table.grant(NodeId(2), at(103), LEASE);
    assert!(table.blocking_nodes(1, at(103)).contains_key(&NodeId(2)));
}

#[test]
fn fence_remains_required_for_renewal() {
    let mut table = after_election(100);
    table.fence(8);
    table.fence(5);
    assert_eq!(table.fenced_index(), 8);
    assert!(table.is_applied(NodeId(2), 0) && !table.is_applied(NodeId(2), 8));
    table.record_applied(NodeId(2), 8);
    assert!(table.is_applied(NodeId(2), 8));
}

/// Simulates arbitrary clock offsets, clock drift of up to 0.5%, delayed and lost messages, elections, restarts and
/// partitions. Once the table reports a fence as complete, no node may serve an earlier state.
#[test]
fn fence_never_completes_while_old_state_is_served() {
    let mut completed = 0;
    for seed in 1..=400 {
        completed += Simulation::new(seed).run(600);
    }
    assert!(completed > 5_000, "only {completed} fences completed: the simulation makes too little progress");
}

const NODES: usize = 4;

#[derive(Clone, Copy, Default)]
struct Node {
    offset_ms: u64,
    /// The clock runs at `(9,950 + speed) / 10,000` of real time.
    speed: u64,
    applied: u64,
    /// The start and length of the lease, on the node's own clock.
    lease: Option<(Duration, Duration)>,
    grant: GrantId,
    partitioned: bool,
    /// Incremented on each request and restart, so that responses to earlier requests are ignored.
    request_number: u64,
}

enum Message {
    LeaseRequest {
        from: usize,
        request_number: u64,
        to_term: u64,
        sent: Duration,
        remaining_lease: Duration,
        grant: GrantId,
        applied: u64,
    },
    Granted {
        to: usize,
        request_number: u64,
        sent: Duration,
        grant: GrantId,
    },
    Applied {
        from: usize,
        to_term: u64,
        index: u64,
    },
}

struct Simulation {
    random: u64,
    now_ms: u64,
    nodes: [Node; NODES],
    leader: usize,
    table: LeaseTable,
    committed: u64,
    /// Incomplete fences, each with the time on the current leader's clock at which it learned of the fence.
    fences: Vec<(u64, Duration)>,
    /// Messages in flight, each with its arrival time.
    messages: Vec<(u64, Message)>,
    completed: u64,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let mut simulation = Self {
            random: seed,
            now_ms: 1_000_000,
            nodes: [Node::default(); NODES],
            leader: 0,
            table: LeaseTable::after_election(0, at(0), [], LEASE),
            committed: 1,
            fences: Vec::new(),
            messages: Vec::new(),
            completed: 0,
        };
        for node in 0..NODES {
            simulation.nodes[node].offset_ms = simulation.random_below(1_000_000);
            simulation.nodes[node].speed = simulation.random_below(101);
        }
        simulation.elect();
        simulation
    }

    fn random_below(&mut self, limit: u64) -> u64 {
        // SplitMix64 (Steele, Lea, Flood 2014).
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % limit
    }

    fn random_node(&mut self) -> usize {
        usize::try_from(self.random_below(NODES as u64)).expect("small")
    }

    fn clock(&self, node: usize) -> Duration {
        let Node { offset_ms, speed, .. } = self.nodes[node];
        Duration::from_micros((offset_ms * 1_000) + self.now_ms * (9_950 + speed) / 10)
    }

    fn is_serving(&self, node: usize) -> bool {
        self.nodes[node].lease.is_some_and(|(from, length)| self.clock(node) < from + length)
    }

    fn remaining_lease(&self, node: usize) -> Duration {
        let now = self.clock(node);
        self.nodes[node].lease.map_or(Duration::ZERO, |(from, length)| (from + length).saturating_sub(now))
    }

    /// Elects a node that is not partitioned, brings it up to date, and gives it a new lease table.
    fn elect(&mut self) {
        let Some(leader) =
            (0..NODES).cycle().skip(self.random_node()).take(NODES).find(|n| !self.nodes[*n].partitioned)
        else {
            return;
        };
        self.leader = leader;
        self.nodes[leader].applied = self.committed;
        let others = (0..NODES).filter(|n| *n != leader).map(|n| NodeId(n as u64));
        self.table = LeaseTable::after_election(self.table.term() + 1, self.clock(leader), others, LEASE);
        // Clients with a pending fence retry at the new leader.
        let now = self.clock(leader);
        let fences = std::mem::take(&mut self.fences);
        self.fences = fences.into_iter().map(|(index, _)| (index, now)).collect();
        self.fences.iter().for_each(|(index, _)| self.table.fence(*index));
    }

    fn run(mut self, steps: usize) -> u64 {
        for _ in 0..steps {
            let longest = if self.random_below(20) == 0 { 20_000 } else { 800 };
            self.now_ms += self.random_below(longest);
            self.deliver();
            let node = self.random_node();
            match self.random_below(40) {
                0 => self.elect(),
                1 => self.nodes[node].partitioned = node != self.leader,
                2..=4 => self.nodes.iter_mut().for_each(|node| node.partitioned = false),
                5 if node != self.leader => self.restart(node),
                6..=11 => {
                    self.committed += 1;
                    let index = self.committed;
                    let now = self.clock(self.leader);
                    self.nodes[self.leader].applied = index;
                    self.fences.push((index, now));
                    self.table.fence(index);
                }
                12..=22 if !self.nodes[node].partitioned => self.nodes[node].applied = self.committed,
                23..=27 => {
                    let index = self.nodes[node].applied;
                    self.send(node, Message::Applied { from: node, to_term: self.table.term(), index });
                }
                _ => self.renew(node),
            }
            self.check_fences();
        }
        self.completed
    }

    fn restart(&mut self, node: usize) {
        self.nodes[node].request_number += 1;
        self.nodes[node].lease = None;
        self.nodes[node].grant = GrantId::default();
        // The node restarts from a snapshot and receives the later entries afterward.
        self.nodes[node].applied -= self.random_below(3).min(self.nodes[node].applied);
    }

    fn renew(&mut self, node: usize) {
        let sent = self.clock(node);
        if node == self.leader {
            self.nodes[node].lease = Some((sent, LEASE));
            self.nodes[node].grant = GrantId::default();
            return;
        }
        let Node { request_number, applied, grant, .. } = self.nodes[node];
        let remaining_lease = self.remaining_lease(node);
        let to_term = self.table.term();
        // A new request supersedes the previous one.
        self.nodes[node].request_number = request_number + 1;
        self.send(
            node,
            Message::LeaseRequest {
                from: node,
                request_number: request_number + 1,
                to_term,
                sent,
                remaining_lease,
                grant,
                applied,
            },
        );
    }

    fn send(&mut self, node: usize, message: Message) {
        if !self.nodes[node].partitioned && self.random_below(10) != 0 {
            let longest = if self.random_below(10) == 0 { 15_000 } else { 300 };
            let delay = self.random_below(longest);
            self.messages.push((self.now_ms + delay, message));
        }
    }

    fn deliver(&mut self) {
        let now = self.now_ms;
        let (due, later) = std::mem::take(&mut self.messages).into_iter().partition(|(at, _)| *at <= now);
        self.messages = later;
        let due: Vec<(u64, Message)> = due;
        for (_, message) in due {
            match message {
                // A deposed leader grants nothing, because no quorum confirms it.
                Message::LeaseRequest { to_term, .. } | Message::Applied { to_term, .. }
                    if to_term != self.table.term() => {}
                Message::Applied { from, index, .. } => self.table.record_applied(NodeId(from as u64), index),
                Message::LeaseRequest { from, request_number, sent, remaining_lease, grant, applied, .. } => {
                    let id = NodeId(from as u64);
                    let received = self.clock(self.leader);
                    self.table.record_remaining(id, received, grant, remaining_lease);
                    self.table.record_applied(id, applied);
                    if self.table.is_applied(id, self.table.fenced_index()) {
                        let grant = self.table.grant(id, received, LEASE);
                        self.send(from, Message::Granted { to: from, request_number, sent, grant });
                    }
                }
                Message::Granted { to, request_number, sent, grant } => {
                    // The node catches up with the committed entries before it accepts the lease.
                    if self.nodes[to].request_number == request_number && !self.nodes[to].partitioned {
                        self.nodes[to].applied = self.nodes[to].applied.max(self.committed);
                        self.nodes[to].lease = Some((sent, LEASE));
                        self.nodes[to].grant = grant;
                    }
                }
            }
        }
    }

    fn check_fences(&mut self) {
        let now = self.clock(self.leader);
        for (index, since) in std::mem::take(&mut self.fences) {
            let blocking = self.table.blocking_nodes(index, now);
            if !blocking.is_empty() {
                // A fence lasts at most one lease from the time at which this leader learned of it.
                let longest = blocking.values().max().copied().unwrap_or_default();
                assert!(now + longest <= expiry_with_drift(since, LEASE), "fence {index} lasts beyond one lease");
                self.fences.push((index, since));
                continue;
            }
            self.completed += 1;
            for node in 0..NODES {
                let is_stale = self.nodes[node].applied < index;
                assert!(
                    !(is_stale && self.is_serving(node)),
                    "fence {index} completed, but node {node} still has a lease for {:?}",
                    self.remaining_lease(node)
                );
            }
        }
    }
}
