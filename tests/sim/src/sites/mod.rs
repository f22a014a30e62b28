//! Simulates the loss of a site (`docs/spec/continuous-backup.md`). Afterward, all key material that produced output
//! must still be usable, and every acknowledged revocation must still hold.
//!
//! The state machine is the real one, and so are its rules for cuts, the protected index and new generations. Raft, the
//! destination, the leader's loop and the choice of a state to recover are simulated.

mod cluster;
mod destination;
mod observer;
mod requests;

use std::collections::BTreeSet;

use state::{
    ClusterCommand, Copies, Entry, JoinKind, JoinTokenCommand, NewGeneration, NodeChange, NodeCommand, NodeInfo,
    Placement, Proposal, ProtectionCommand, SealKind, State, StoredSegment,
};
use types::{Millis, NodeId, Principal, Revision, SpkiHash, TokenId};

use self::cluster::{Cluster, Node};
use self::destination::Destination;
use self::observer::Observer;
use crate::certificates::START_TIME;
use crate::pki::valid;
use crate::propose;
use crate::rng::Rng;

/// The site of each voter, and the site of each learner.
const LAYOUTS: [(&[&str], &[&str]); 7] = [
    (&["a"], &[]),
    (&["a", "a", "a"], &[]),
    (&["a"], &["b", "b"]),
    (&["a", "a", "a"], &["b", "b"]),
    (&["a", "a", "b"], &["b"]),
    (&["a", "b", "c"], &[]),
    (&["a", "a", "b", "b", "c"], &[]),
];
/// A site that has no nodes.
const OUTSIDE: &str = "outside";
const STEPS_BEFORE_LOSS_MAX: u64 = 160;
const STEPS_AFTER_LOSS: u64 = 40;

/// A deliberate bug, which the simulation must detect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bug {
    /// Nodes use key material without asking whether it is protected.
    OutputBeforeProtection,
    /// A revocation is acknowledged as soon as it is committed.
    AcknowledgeBeforeProtection,
    /// The leader counts a site as having synced what any of its nodes has.
    OneNodeIsEnough,
    /// The leader counts a segment as stored although its write may have failed.
    UnconfirmedWriteCounts,
    /// Nodes record their destination as outside every site, wherever it is.
    AnyDestinationCounts,
    /// A promotion ignores the entries that only the destination has.
    PromoteWithoutDestination,
    /// A recovery creates no generation marker.
    NoMarker,
}

impl Bug {
    /// Every bug.
    pub const ALL: [Self; 7] = [
        Self::OutputBeforeProtection,
        Self::AcknowledgeBeforeProtection,
        Self::OneNodeIsEnough,
        Self::UnconfirmedWriteCounts,
        Self::AnyDestinationCounts,
        Self::PromoteWithoutDestination,
        Self::NoMarker,
    ];
}

/// How the service returned after the loss.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Recovery {
    /// The remaining voters had a majority.
    Election,
    /// A surviving node's own log was used.
    Promotion,
    /// A backup and the segments after it were applied.
    Restore,
}

/// What a run did. Tests use it to check that the simulation exercised each feature.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RunStats {
    /// How the service returned.
    pub recovery: Recovery,
    /// Keys and key versions that produced output.
    pub outputs: usize,
    /// Revocations that were acknowledged.
    pub revocations: usize,
}

/// Runs the scenario with the given seed, and with a deliberate bug if there is one.
///
/// # Errors
/// Returns the failed check and the command that replays the run.
pub fn run(seed: u64, bug: Option<Bug>) -> Result<RunStats, String> {
    Scenario::new(seed, bug).and_then(Scenario::run).map_err(|error| {
        format!(
            "seed {seed}: {error}\nreplay: SEED={seed} SEEDS=1 \
             make test CRATE=tests/sim TEST=losing_a_site_loses_nothing"
        )
    })
}

struct Scenario {
    rng: Rng,
    bug: Option<Bug>,
    cluster: Cluster,
    destination: Option<Destination>,
    observer: Observer,
}

impl Scenario {
    /// Forms a cluster with a random layout and destination.
    fn new(seed: u64, bug: Option<Bug>) -> Result<Self, String> {
        let mut rng = Rng::new(seed);
        let (voters, learners) = *rng.pick(&LAYOUTS);
        let sites = voters.iter().map(|site| (*site, true)).chain(learners.iter().map(|site| (*site, false)));
        let nodes: Vec<_> =
            sites.zip(1..).map(|((site, is_voter), id)| Node::new(NodeId(id), site, is_voter)).collect();
        let destination_site = if nodes.iter().all(|node| node.site == "a") {
            Some(OUTSIDE)
        } else {
            *rng.pick(&[None, Some("a"), Some("b"), Some(OUTSIDE), Some(OUTSIDE)])
        };
        let recorded_site =
            destination_site.map(|site| if bug == Some(Bug::AnyDestinationCounts) { OUTSIDE } else { site });
        let state = form(&mut rng, &nodes, recorded_site)?;
        let destination = destination_site.map(|site| Destination::new(site, state.clone()));
        Ok(Self { rng, bug, cluster: Cluster::new(nodes, state), destination, observer: Observer::new(bug) })
    }

    fn run(mut self) -> Result<RunStats, String> {
        let steps = self.rng.below(STEPS_BEFORE_LOSS_MAX);
        self.take_steps(steps)?;
        let lost_site = if self.rng.chance(70) { "a" } else { self.rng.pick(&self.cluster.nodes).site };
        let (recovery, state) = if self.cluster.has_majority_without(lost_site) {
            self.cluster.stop(|node| node.site == lost_site);
            self.destination.take_if(|destination| destination.site == lost_site);
            self.cluster.elect(&mut self.rng);
            self.take_steps(STEPS_AFTER_LOSS)?;
            self.cluster.sync_all();
            self.commit()?;
            (Recovery::Election, self.cluster.committed_state().clone())
        } else {
            let recovered = self.recover(lost_site)?;
            // The site was only cut off, and its nodes go on serving their clients.
            if self.rng.chance(50) {
                self.take_steps(STEPS_AFTER_LOSS)?;
            }
            recovered
        };
        state.check()?;
        let (outputs, revocations) = self.observer.check(&state)?;
        Ok(RunStats { recovery, outputs, revocations })
    }

    fn take_steps(&mut self, steps: u64) -> Result<(), String> {
        for _ in 0..steps {
            match self.rng.below(40) {
                0..=11 => {
                    let proposal = requests::next(&mut self.rng, self.cluster.latest_state());
                    let slot = self.cluster.propose(proposal);
                    self.observer.proposed(&slot);
                }
                12..=22 => self.protect(),
                23..=37 => self.cluster.replicate(&mut self.rng),
                38 => self.cluster.elect(&mut self.rng),
                _ => {
                    if let Some(destination) = &mut self.destination {
                        destination.change(&mut self.rng, self.cluster.committed_state());
                    }
                }
            }
            self.commit()?;
        }
        Ok(())
    }

    /// Commits what a majority has synced. Some node applies it at once, which is the worst case.
    fn commit(&mut self) -> Result<(), String> {
        for slot in self.cluster.commit() {
            self.observer.committed(&slot)?;
        }
        let Some(destination) = &self.destination else { return Ok(()) };
        destination.check_newest(self.cluster.committed_state())
    }

    /// Takes the leader's next step: it writes the pending cut's segment, advances the protected index, or cuts.
    fn protect(&mut self) {
        let state = self.cluster.committed_state();
        let protection = state.protection();
        let mut stored_cut = None;
        if let (Some(destination), Some(cut)) = (&mut self.destination, protection.cut) {
            let entries = self.cluster.entries(protection.head.map_or(0, |head| head.index), cut.index);
            let is_confirmed = destination.write(&mut self.rng, cut, entries);
            stored_cut = (is_confirmed || self.bug == Some(Bug::UnconfirmedWriteCounts)).then_some(cut);
        }
        let protected = state.protectable_index(&Copies {
            voters: state.voters(),
            committed: state.index(),
            synced: self.cluster.synced_indexes(self.bug == Some(Bug::OneNodeIsEnough)),
            stored: stored_cut.map(|cut| cut.index).or(protection.head.map(|head| head.index)).unwrap_or(0),
            waits_for_destination: self.destination.as_ref().is_some_and(|destination| !destination.is_failing),
        });
        let next_sequence = protection.next_sequence().unwrap_or(1);
        if stored_cut.is_some() || Some(protected) > protection.index {
            let stored = stored_cut.map(|cut| StoredSegment { cut_id: cut.id, sha256: [0; 32], keys_sha256: [0; 32] });
            self.cluster.propose(requests::by_leader(ProtectionCommand::Advance { stored, protected }.into()));
        }
        // The leader's last cut may not be committed yet. `apply` then refuses this one.
        if self.destination.is_some() && protection.cut.is_none() {
            let cut = ProtectionCommand::Cut { sequence: next_sequence, id: self.rng.bytes() };
            self.cluster.propose(requests::by_leader(cut.into()));
        }
    }

    /// Does what `cluster recover` does on a random surviving node, or `backup restore` if there is none.
    fn recover(&mut self, lost_site: &str) -> Result<(Recovery, State), String> {
        let survivors: Vec<_> = self.cluster.nodes.iter().filter(|node| node.site != lost_site).collect();
        let survivor = survivors.get(self.rng.index(survivors.len())).map(|node| (node.id, node.state().clone()));
        let destination = self.destination.as_mut().filter(|destination| destination.site != lost_site);
        let ignores_destination = self.bug == Some(Bug::PromoteWithoutDestination);
        let (recovery, mut state) = match (&survivor, &destination) {
            (Some((id, state)), None) => {
                let is_complete = state.holds_protected_entries(*id) || self.bug.is_some();
                ensure!(is_complete, "promoting {id} would quarantine although it has every protected entry");
                (Recovery::Promotion, state.clone())
            }
            (Some((_, state)), Some(destination)) if destination.is_covered_by(state) || ignores_destination => {
                (Recovery::Promotion, state.clone())
            }
            (_, Some(destination)) => (Recovery::Restore, destination.restore()?),
            (None, None) => return Err("nothing has survived".to_owned()),
        };
        if let Some(destination) = destination.filter(|_| self.bug != Some(Bug::NoMarker)) {
            destination.create_marker();
        }
        let promoted = survivor.map(|(id, _)| id);
        self.cluster.stop(|node| Some(node.id) == promoted);

        let new = NewGeneration {
            generation: valid(state.generation().next()),
            backup_hash: (recovery == Recovery::Restore).then_some([0; 32]),
            info: node_info(NodeId(99)),
            compromised: false,
            quarantine: None,
            replayed_count: 0,
            audit_copies: Vec::new(),
            marker: None,
        };
        apply(&mut state, requests::by(Principal::LocalAdmin, ClusterCommand::OpenGeneration(new).into()))?;
        Ok((recovery, state))
    }
}

/// Returns the state after node 1 was initialized and the others have joined, each as a voter or not.
pub(crate) fn join_nodes(rng: &mut Rng, others: impl Iterator<Item = (NodeId, bool)>) -> Result<State, String> {
    let mut state = State::new();
    apply(&mut state, propose::init_at(rng, START_TIME))?;
    for (node, is_voter) in others {
        let id = TokenId(rng.bytes());
        let secret_hash = rng.bytes();
        let expires = START_TIME.after(Millis::from_secs(60));
        let allowed_namespaces = Vec::new();
        let create = JoinTokenCommand::Create { id, secret_hash, kind: JoinKind::Node, expires, allowed_namespaces };
        let create = requests::by_admin(&state, create.into());
        apply(&mut state, create)?;
        let redeem = NodeCommand::RedeemToken { token: id, secret_hash, info: node_info(node), learner: !is_voter };
        apply(&mut state, requests::by(Principal::JoinToken, redeem.into()))?;
    }
    Ok(state)
}

/// Returns the state after the nodes have joined and recorded their placements.
fn form(rng: &mut Rng, nodes: &[Node], destination_site: Option<&str>) -> Result<State, String> {
    let mut state = join_nodes(rng, nodes.iter().skip(1).map(|node| (node.id, node.is_voter)))?;
    for node in nodes {
        let destination_site = destination_site.map(str::to_owned);
        let change = NodeChange::Placement(Placement { site: node.site.to_owned(), destination_site, seal_site: None });
        apply(
            &mut state,
            requests::by(Principal::Node(node.id), NodeCommand::Update { node: node.id, change }.into()),
        )?;
    }
    ensure!(state.protection().index > Some(Revision::NONE), "the cluster has no protected index");
    Ok(state)
}

/// Applies a proposal that must be accepted.
fn apply(state: &mut State, proposal: Proposal) -> Result<(), String> {
    let entry = Entry { index: state.index() + 1, proposal };
    state.apply(&entry).reply.map(drop).map_err(|refusal| format!("{entry:?} was refused: {refusal}"))
}

pub(crate) fn node_info(node: NodeId) -> NodeInfo {
    NodeInfo {
        spki: SpkiHash(crypto::hash::sha256(&node.0.to_be_bytes())),
        peer_address: format!("node-{}:7444", node.0),
        api_address: format!("node-{}:7443", node.0),
        seals: BTreeSet::from([SealKind::File]),
    }
}
