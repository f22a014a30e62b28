//! Simulated clients that rotate and read keys, and enroll and revoke operators.
//!
//! Clients retry with the same request ID, sometimes send a request to two nodes at once, and sometimes give up. One
//! client is the admin, which bootstraps the cluster and changes its membership.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use raft::simulation::rng;
use state::{Command, NodeCommand, Reply};
use types::{KeyName, NodeId, OperatorName, Principal, RequestId, TokenId};

use crate::clocks::Clock;
use crate::handler::{info, parse_name, root_operator};
use crate::history::History;
use crate::node::SimNode;
use crate::recorder::Recorder;
use crate::wire::{self, Change, MemberChange, SimRequest, SimResponse};

/// Timeout for a single request.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(2_500);
/// The keys that all clients share, so that they contend.
pub(crate) const KEYS: [&str; 3] = ["a", "b", "c"];

/// A simulated client.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) number: u64,
    pub(crate) recorder: Recorder,
    pub(crate) history: History,
    pub(crate) clock: Clock,
    /// Nodes that the client may contact.
    pub(crate) nodes: Vec<NodeId>,
    pub(crate) stop: Arc<AtomicBool>,
    pub(crate) leader: Option<NodeId>,
    pub(crate) next_operator: u64,
}

impl Client {
    /// Performs random operations until `stop` is set.
    pub(crate) async fn run(mut self) -> turmoil::Result {
        while !self.stop.load(Ordering::Relaxed) {
            tokio::time::sleep(rng::duration_below(Duration::from_millis(60))).await;
            let key = key(rng::next_below(KEYS.len() as u64));
            match rng::next_below(100) {
                0..=49 => drop(self.rotate(&key).await),
                50..=74 => drop(self.read(&key).await),
                75..=91 => self.query_revocation_status().await,
                92..=96 => self.enroll().await,
                _ => self.revoke().await,
            }
        }
        Ok(())
    }

    /// Checks liveness by rotating and reading every key once.
    pub(crate) async fn probe(&mut self) -> Result<(), String> {
        for number in 0..KEYS.len() as u64 {
            let key = key(number);
            self.rotate(&key).await.ok_or_else(|| format!("rotation of {key} was not acknowledged"))?;
            self.read(&key).await.ok_or_else(|| format!("read of {key} got no response"))?;
        }
        Ok(())
    }

    /// Waits until `node` serves a request that requires a lease.
    pub(crate) async fn await_lease(&self, node: NodeId) {
        let message = SimRequest::LeaseRead { operator: root_operator() };
        while !matches!(wire::call(node, &message, REQUEST_TIMEOUT).await, Ok(SimResponse::LeaseRead { .. })) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Enrolls an operator and revokes it. The leader then grants leases only to nodes that have applied the
    /// revocation.
    pub(crate) async fn revoke_new_operator(&mut self) {
        let before = self.next_operator;
        while self.next_operator == before {
            self.enroll().await;
        }
        while self.next_operator == before + 1 {
            self.revoke().await;
        }
    }

    async fn rotate(&mut self, key: &KeyName) -> Option<u32> {
        let request = self.request_id();
        let number = self.history.start_rotation(key, request, now());
        let message = SimRequest::Change { request, change: Change::Rotate { key: key.clone() } };
        if rng::per_mille(60) {
            // Send the same request to a random node concurrently, as a hedging proxy would.
            let other = self.any_node();
            let message = message.clone();
            let history = self.history.clone();
            tokio::spawn(async move {
                if let Ok(SimResponse::Applied(Ok(Reply::Version(version)))) =
                    wire::call(other, &message, REQUEST_TIMEOUT).await
                {
                    history.ack_rotation(number, now(), version);
                }
            });
        }
        let version = match self.send_with_retries(&message).await {
            Some(SimResponse::Applied(Ok(Reply::Version(version)))) => version,
            _ => return None,
        };
        self.history.ack_rotation(number, now(), version);
        self.recorder.count("rotations");
        if rng::per_mille(50) {
            // Retry although the request succeeded, as if the response had been lost.
            if let Some(SimResponse::Applied(Ok(Reply::Version(retried_version)))) =
                self.send_with_retries(&message).await
            {
                self.history.ack_rotation(number, now(), retried_version);
                self.recorder.count("retries after success");
            }
        }
        Some(version)
    }

    async fn read(&mut self, key: &KeyName) -> Option<u32> {
        let operator = operator(self.number, rng::next_below(self.next_operator + 1));
        let message = SimRequest::Read { key: key.clone(), operator: operator.clone() };
        for _ in 0..6 {
            let sent_at = now();
            // Any node can serve reads.
            let node = self.any_node();
            if let Ok(SimResponse::Read(result)) = wire::call(node, &message, REQUEST_TIMEOUT).await {
                let version = result.version;
                self.history.record_read(key, &operator, sent_at, now(), result);
                self.recorder.count("reads");
                return Some(version);
            }
            tokio::time::sleep(rng::duration_below(Duration::from_millis(200))).await;
        }
        None
    }

    /// Asks every node whether this client's most recent operator is revoked.
    async fn query_revocation_status(&mut self) {
        let Some(last) = self.next_operator.checked_sub(1) else { return };
        let operator = operator(self.number, last);
        for node in self.nodes.clone() {
            let sent_at = now();
            let message = SimRequest::LeaseRead { operator: operator.clone() };
            if let Ok(SimResponse::LeaseRead { revoked }) = wire::call(node, &message, Duration::from_millis(500)).await
            {
                self.history.record_lease_read(&operator, node, sent_at, revoked);
                self.recorder.count("responses under a lease");
            }
        }
    }

    async fn enroll(&mut self) {
        let change = Change::Enroll { operator: operator(self.number, self.next_operator) };
        let request = self.request_id();
        if let Some(SimResponse::Applied(Ok(_))) = self.send_with_retries(&SimRequest::Change { request, change }).await
        {
            self.next_operator += 1;
        }
    }

    async fn revoke(&mut self) {
        let Some(last) = self.next_operator.checked_sub(1) else { return };
        let operator = operator(self.number, last);
        let request = self.request_id();
        let change = Change::Revoke { operator: operator.clone() };
        if let Some(SimResponse::Applied(Ok(_))) = self.send_with_retries(&SimRequest::Change { request, change }).await
        {
            self.history.record_revocation(&operator, now());
            self.recorder.count("revocations");
            self.query_revocation_status().await;
            // Move on to a new operator, because a revoked one can only be enrolled again with a different key.
            self.next_operator += 1;
        }
    }

    /// Retries a request until it gets a definite response, preferring the known leader. Gives up at random, or after
    /// 12 attempts.
    pub(crate) async fn send_with_retries(&mut self, message: &SimRequest) -> Option<SimResponse> {
        for attempt in 0..12 {
            let node = self.leader.take().unwrap_or_else(|| self.any_node());
            match wire::call(node, message, REQUEST_TIMEOUT).await {
                Ok(SimResponse::NotLeader(leader)) => self.leader = leader.filter(|leader| *leader != node),
                Ok(SimResponse::Unknown) | Err(_) => self.recorder.count("unknown outcomes"),
                Ok(response) => {
                    self.leader = Some(node);
                    return Some(response);
                }
            }
            if attempt > 1 && rng::per_mille(60) {
                return None;
            }
            tokio::time::sleep(rng::duration_below(Duration::from_millis(40 + 40 * attempt))).await;
        }
        None
    }

    fn any_node(&self) -> NodeId {
        let index = usize::try_from(rng::next_below(self.nodes.len() as u64)).unwrap_or(0);
        self.nodes.get(index).copied().unwrap_or(NodeId(1))
    }

    fn request_id(&self) -> RequestId {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&rng::next_u64().to_be_bytes());
        id[8..].copy_from_slice(&rng::next_u64().to_be_bytes());
        id[..6].copy_from_slice(&self.clock.now().0.to_be_bytes()[2..]);
        id[6] = 0x70 | id[6] & 0x0f;
        id[8] = 0x80 | id[8] & 0x3f;
        RequestId(id)
    }

    // Admin operations.

    /// Bootstraps a cluster from the first `voters` nodes and creates the shared keys.
    pub(crate) async fn bootstrap(&mut self, nodes: &[SimNode], voters: usize) -> Result<(), String> {
        let response = self
            .retry_until(
                |_| Some((NodeId(1), SimRequest::Bootstrap)),
                |reply| matches!(reply, SimResponse::Applied(Ok(_))),
            )
            .await;
        response.ok_or("cluster bootstrap failed")?;
        self.leader = Some(NodeId(1));
        for sim_node in nodes.iter().take(voters).skip(1) {
            self.add_learner_node(sim_node).await?;
            if !self.promote(sim_node.node).await {
                return Err(format!("failed to promote {}", sim_node.node));
            }
        }
        for number in 0..KEYS.len() as u64 {
            let key = key(number);
            let request = self.request_id();
            let number = self.history.start_rotation(&key, request, now());
            let created =
                self.send_with_retries(&SimRequest::Change { request, change: Change::CreateKey { key } }).await;
            if !matches!(created, Some(SimResponse::Applied(Ok(_)))) {
                return Err(format!("failed to create key: {created:?}"));
            }
            self.history.ack_rotation(number, now(), 1);
        }
        Ok(())
    }

    /// Creates a join token for a node, redeems it, and adds the node as a learner.
    pub(crate) async fn add_learner_node(&mut self, sim_node: &SimNode) -> Result<(), String> {
        let mut token = [0; 16];
        token[..8].copy_from_slice(&rng::next_u64().to_be_bytes());
        let token = TokenId(token);
        let request = self.request_id();
        let token_response =
            self.send_with_retries(&SimRequest::Change { request, change: Change::CreateJoinToken { token } }).await;
        if !matches!(token_response, Some(SimResponse::Applied(Ok(_)))) {
            return Err(format!("failed to create join token: {token_response:?}"));
        }
        let command = Command::Node(NodeCommand::RedeemToken {
            token,
            secret_hash: [7; 32],
            info: info(sim_node.node),
            learner: false,
        });
        let message = SimRequest::Propose { actor: Principal::JoinToken, command: Box::new(command) };
        let redeemed = self.send_with_retries(&message).await;
        if !matches!(redeemed, Some(SimResponse::Applied(Ok(Reply::Node(node)))) if node == sim_node.node) {
            return Err(format!("failed to redeem join token for {}: {redeemed:?}", sim_node.node));
        }
        let learner_response = self
            .send_with_retries(&SimRequest::Members(MemberChange::AddLearner(sim_node.node, sim_node.member())))
            .await;
        matches!(learner_response, Some(SimResponse::Done))
            .then_some(())
            .ok_or_else(|| format!("failed to add {} as a learner", sim_node.node))
    }

    pub(crate) async fn promote(&mut self, node: NodeId) -> bool {
        matches!(
            self.send_with_retries(&SimRequest::Members(MemberChange::Promote(node))).await,
            Some(SimResponse::Done)
        )
    }

    pub(crate) async fn remove(&mut self, node: NodeId) -> bool {
        matches!(
            self.send_with_retries(&SimRequest::Members(MemberChange::Remove(node))).await,
            Some(SimResponse::Done)
        )
    }

    pub(crate) async fn transfer(&mut self, node: NodeId) -> bool {
        matches!(
            self.send_with_retries(&SimRequest::Members(MemberChange::Transfer(node))).await,
            Some(SimResponse::Done)
        )
    }

    async fn retry_until(
        &mut self,
        next: impl Fn(u64) -> Option<(NodeId, SimRequest)>,
        done: impl Fn(&SimResponse) -> bool,
    ) -> Option<SimResponse> {
        for attempt in 0..20 {
            let (node, message) = next(attempt)?;
            match wire::call(node, &message, REQUEST_TIMEOUT).await {
                Ok(response) if done(&response) => return Some(response),
                _ => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
        None
    }
}

pub(crate) fn key(number: u64) -> KeyName {
    let text = usize::try_from(number).ok().and_then(|number| KEYS.get(number)).copied().unwrap_or("a");
    parse_name(text, KeyName::parse)
}

/// Returns the name of a client's operator with the given number.
fn operator(client: u64, number: u64) -> OperatorName {
    parse_name(&format!("op-{client}-{number}"), OperatorName::parse)
}

/// Returns the true simulation time.
fn now() -> Duration {
    turmoil::sim_elapsed().unwrap_or_default()
}
