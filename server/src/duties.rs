//! What an open node does for itself: lease, report, authority. What it does for the cluster while it leads is
//! in `leading`. Every duty is a question to state, asked again on each tick and at each change of the members.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ca::{Authority, AuthorityState, Serial};
use crypto::sign::P256Signer;
use proto::member::v1::RenewLeaseRequest;
use raft::Members;
use state::command::NodeReport;
use state::{Command, State};
use tokio::sync::watch;
use types::{Reason, Refusal, Time, limits};

use crate::api::jwt_hash;
use crate::clock;
use crate::core::{CaughtUp, Core};
use crate::fence::{GrantName, Granted};
use crate::lease::Clocks;
use crate::leaving;
use crate::node::Node;

/// How often the questions are asked when nothing changes.
const TICK: Duration = Duration::from_millis(250);
/// A lease is renewed once this part of it has passed, or this time.
const LEASE_PART: u32 = 3;
const LEASE_RENEWED: Duration = Duration::from_secs(10);
/// How often refused calls of strangers are recorded, and what needs somebody is said again.
const STRANGERS: Duration = Duration::from_secs(60);
/// How long a node is without a lease before it asks whether it was removed, and between two such questions.
const SHUT_OUT: Duration = Duration::from_secs(10);
/// How often the warning about expiring admin credentials is repeated.
const EXPIRY_WARNING_INTERVAL: Duration = Duration::from_secs(3_600);

/// The task of one open node.
pub(crate) struct Duties {
    pub(crate) node: Arc<Node>,
    pub(crate) core: Arc<Core>,
    pub(crate) members: watch::Receiver<Members>,
}

/// What the task remembers between ticks.
#[derive(Default)]
struct Memory {
    reported: Option<Clocks>,
    /// When it was last said that the clock is off.
    clock_told: Option<Clocks>,
    strangers_recorded: Option<Clocks>,
    /// When expiring admin credentials were last logged.
    expiry_warned: Option<Clocks>,
    asked_for_lease: Option<Clocks>,
    lease: Option<Duration>,
    /// When it was last asked whether the others have shut this node out, or there was last no reason to ask.
    shut_out_asked: Option<Clocks>,
}

/// What this node has to say of itself: its clock, the head of its audit log, where it is, what it knows.
pub(crate) fn own_report(node: &Node, core: &Core) -> NodeReport {
    // The clock first: everything that was answered by then is in the head.
    let (clock, head) = (clock::now(), core.audit_head());
    NodeReport {
        node: core.node,
        clock,
        audit_size: head.size,
        audit_root: head.root.0,
        api_address: node.api_address.clone(),
        supports: node.config.state_version,
        serves_bundle: node.config.web.listen.is_some(),
    }
}

impl Duties {
    /// Runs until the node closes, or its log has stopped: that is not left to the next round, for this one may be waiting
    /// for what a stopped log will never apply, and nobody changes the members of a stopped Raft any more.
    pub(crate) async fn run(mut self) {
        let core = Arc::clone(&self.core);
        tokio::select! {
            () = core.stop.cancelled() => {}
            () = self.rounds() => {}
            why = failure(&core) => {
                tracing::error!(why, "this node's log has stopped: it ends, because it may acknowledge nothing more");
                self.node.stop.cancel();
            }
        }
    }

    /// A round at each tick and after each change of the members.
    async fn rounds(&mut self) {
        let mut memory = Memory::default();
        let mut tick = tokio::time::interval(TICK);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = tick.tick() => {}
                changed = self.members.changed() => if changed.is_err() { std::future::pending().await },
            }
            self.round(&mut memory).await;
        }
    }

    async fn round(&mut self, memory: &mut Memory) {
        if self.leaves(memory).await {
            return;
        }
        if !self.node.retired.load(Ordering::Relaxed) {
            self.keep_lease(memory).await;
        }
        let state = self.core.state();
        if !state.is_formed() {
            return;
        }
        self.report(memory).await;
        self.watch_clock(&state, memory);
        warn_of_expiring_admins(&state, memory);
        self.record_strangers(memory).await;
        self.keep_authority(&state).await;
    }

    /// Whether this node is out, or on its way out. It serves nobody from the entry on that removed it, and closes when
    /// Raft does not need its vote any more. One that was away asks the others, when it has been without a lease for long.
    async fn leaves(&self, memory: &mut Memory) -> bool {
        let now = Clocks::now();
        let removed = self.node.check_not_removed(&self.core).is_err();
        if removed {
            self.core.lease.give_up();
        }
        if !removed && self.core.lease.check(now).is_ok() {
            memory.shut_out_asked = Some(now);
            return false;
        }
        let votes = self.members.borrow().is_voter(self.core.node);
        let patience = if removed { SHUT_OUT / 5 } else { SHUT_OUT };
        let asked = *memory.shut_out_asked.get_or_insert(now);
        let ask = now.boot.saturating_sub(asked.boot) >= patience;
        if ask {
            memory.shut_out_asked = Some(now);
        }
        if (removed && !votes) || (ask && leaving::is_shut_out(&self.node, &self.core).await) {
            leaving::leave(&self.node, self.core.node);
            return true;
        }
        removed
    }

    /// Renews the lease when a third of it has passed; a leader asks itself.
    async fn keep_lease(&self, memory: &mut Memory) {
        let now = Clocks::now();
        // What cannot be recorded may not be answered: a node whose disk has room serves instead.
        if self.core.audit.is_out_of_room() {
            self.core.lease.let_go();
            return;
        }
        let waits = memory.lease.map_or(Duration::ZERO, |lease| (lease / LEASE_PART).min(LEASE_RENEWED));
        let recent = memory.asked_for_lease.is_some_and(|asked| now.boot.saturating_sub(asked.boot) < waits);
        if recent && self.core.lease.check(now).is_ok() {
            return;
        }
        match self.be_granted(now).await {
            Ok((granted, caught_up)) => {
                self.core.lease.renew(now, granted, caught_up);
                memory.asked_for_lease = Some(now);
                memory.lease = Some(granted.length);
            }
            Err(refusal) => tracing::debug!(%refusal, "the lease could not be renewed now"),
        }
    }

    async fn be_granted(&self, now: Clocks) -> Result<(Granted, CaughtUp), Refusal> {
        if self.core.leads() {
            let caught_up = self.core.leads_and_caught_up().await?;
            let length = self.core.state().settings().lease.to_std();
            return Ok((Granted { length, name: GrantName::default() }, caught_up));
        }
        let granted = self.ask_for_lease(now).await?;
        Ok((granted, self.core.catch_up().await?))
    }

    async fn ask_for_lease(&self, now: Clocks) -> Result<Granted, Refusal> {
        let mut leader = self.core.leader()?;
        // The name first: whatever is left is then at least of that grant or of a later one.
        let held = self.core.lease.name();
        let left = self.core.lease.left(now).as_millis();
        let word = RenewLeaseRequest {
            applied_index: self.core.raft.state().applied,
            // Rounded up: what is left is never more than what the leader is told.
            held_ms: u64::try_from(left).unwrap_or(u64::MAX).saturating_add(1),
            held_term: held.term,
            held_grant: held.number,
            gives_back: false,
        };
        let mut request = tonic::Request::new(word);
        request.set_timeout(Duration::from_secs(2));
        let granted = leader.renew_lease(request).await;
        let granted = granted.map_err(|status| Refusal::new(Reason::NoQuorum, status.message()))?.into_inner();
        // Never more than what may be configured, whatever the leader says.
        let length = Duration::from_millis(granted.lease_ms).min(limits::NODE_LEASE_MAX.to_std());
        Ok(Granted { length, name: GrantName { term: granted.term, number: granted.grant } })
    }

    /// Anchors this node's audit head and tells its clock, once a second.
    async fn report(&self, memory: &mut Memory) {
        let now = Clocks::now();
        let interval = limits::NODE_REPORT_INTERVAL.to_std();
        if memory.reported.is_some_and(|last| now.boot.saturating_sub(last.boot) < interval) {
            return;
        }
        crate::addresses::record_own(&self.node, &self.core).await;
        let report = own_report(&self.node, &self.core);
        match self.core.propose_own(Command::ReportNode(report)).await {
            Ok(_) => memory.reported = Some(now),
            Err(refusal) => tracing::debug!(%refusal, "the audit head could not be anchored now"),
        }
    }

    /// Says, once a minute, that this node's clock is off.
    fn watch_clock(&self, state: &State, memory: &mut Memory) {
        let off = self.core.clock.look(state, self.core.node, clock::now());
        self.node.metrics.clock_off.set(self.core.clock.off());
        let now = Clocks::now();
        let is_told = |told: Clocks| now.boot.saturating_sub(told.boot) < STRANGERS;
        if let Some(off) = off.filter(|_| !memory.clock_told.is_some_and(is_told)) {
            memory.clock_told = Some(now);
            tracing::error!(
                off_ms = off,
                "this node's clock differs from those of most others: set it right, or it signs nothing soon"
            );
        }
    }

    /// Records, once a minute, the calls that were refused before anybody was recognised.
    async fn record_strangers(&self, memory: &mut Memory) {
        let now = Clocks::now();
        let since = memory.strangers_recorded.get_or_insert(now);
        if now.boot.saturating_sub(since.boot) < STRANGERS {
            return;
        }
        memory.strangers_recorded = Some(now);
        for event in self.node.strangers.take(clock::now()) {
            if let Err(refusal) = self.core.record(event).await {
                tracing::warn!(%refusal, "refused calls could not be recorded");
            }
        }
    }

    /// Draws and publishes this node's next authority when state says that one is wanted.
    async fn keep_authority(&self, state: &State) {
        let id = self.core.node;
        if !self.core.raft.status().members.is_voter(id) || !state.authorities_wanted(state.time()).contains(&id) {
            return;
        }
        // Without a quorum the proposal would be lost, and each attempt costs a key.
        if self.core.lease.check(Clocks::now()).is_err() {
            return;
        }
        match self.publish_authority(state).await {
            // The state that was asked is older than the one that answered: an authority stands by already.
            Ok(()) => {}
            Err(refusal) if refusal.reason == Reason::PreconditionFailed => {}
            Err(refusal) => tracing::warn!(%refusal, "the next authority could not be published now"),
        }
    }

    async fn publish_authority(&self, state: &State) -> Result<(), Refusal> {
        let internal = |error: &dyn std::fmt::Display| Refusal::new(Reason::Internal, error.to_string());
        let trust_domain = state.trust_domain().ok_or_else(|| internal(&"there is no cluster"))?;
        let (signer, jwt_signer) = (P256Signer::generate(), P256Signer::generate());
        let jwt_key = jwt_signer.public_point();
        let serial = Serial::from_random(crypto::entropy::array());
        // X.509 counts whole seconds: state compares what is proposed with what the certificate says.
        let generated = Time(self.core.clock.time_of_most().as_unix_seconds().saturating_mul(1_000));
        let certificate = ca::generate_authority(self.core.node, trust_domain, &signer, serial, generated)
            .map_err(|fault| internal(&fault))?;
        // One that signs no more needs no key.
        let may_sign = |held: &&Authority| matches!(held.state, AuthorityState::Published | AuthorityState::Active);
        let is_of = |held: &Authority, key: &types::SpkiHash| held.key == *key || jwt_hash(held) == *key;
        let known = |key: &types::SpkiHash| state.authorities().filter(may_sign).any(|held| is_of(held, key));
        let keys = [signer, jwt_signer];
        self.core.authority.add(&self.node.folder, keys, known).map_err(|error| internal(&error))?;
        let command = Command::PublishAuthority {
            node: self.core.node,
            certificate: certificate.into_der(),
            jwt_key,
            generated,
            not_after: generated.after(limits::AUTHORITY_LIFE),
        };
        self.core.propose_own(command).await.map(drop)
    }
}

/// Logs a warning every hour for each admin whose credential expires soon.
fn warn_of_expiring_admins(state: &State, memory: &mut Memory) {
    let now = Clocks::now();
    if memory.expiry_warned.is_some_and(|warned| now.boot.saturating_sub(warned.boot) < EXPIRY_WARNING_INTERVAL) {
        return;
    }
    for (name, expires) in state.expiring_admins(state.time()) {
        memory.expiry_warned = Some(now);
        tracing::warn!("the credential of admin `{name}` expires at {expires}: run `chancery operator renew {name}`");
    }
}

/// Waits until the node's log has stopped by itself, and says why.
async fn failure(core: &Core) -> String {
    let mut status = core.raft.watch_status();
    let failed = status.wait_for(|status| status.failure.is_some()).await.map(|status| status.failure.clone());
    match failed {
        Ok(why) => why.unwrap_or_default(),
        // Nobody publishes any more: the core is closing, and the loop is told so.
        Err(_) => std::future::pending().await,
    }
}
