//! Rotates the certificate authorities. Each voter publishes its own. The leader activates them, later stops them from
//! signing (drain), and finally removes them from the bundle (retire).

use std::sync::Arc;
use std::time::{Duration, Instant};

use ca::{Authority, AuthorityState, Serial};
use crypto::sign::P256Signer;
use kernel::common::errors::internal;
use kernel::controllers::leader_tick::TICK_INTERVAL;
use kernel::node::Node;
use kernel::node::authority::jwt_key_hash;
use kernel::node::unsealed::UnsealedNode;
use state::{AuthorityCommand, AuthorityStep, Command, State};
use types::{Reason, Refusal, Time};

use crate::limits;

/// How often a node that has just been unsealed checks for its first lease.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Publishes this node's authorities until the node is sealed or stopped.
pub(super) async fn run(node: Arc<Node>, unsealed: Arc<UnsealedNode>) {
    let publish = async {
        // `chancery init` waits for the first authority, which can be published as soon as the node has its lease.
        let started = Instant::now();
        while !unsealed.has_leader_and_lease() && started.elapsed() < TICK_INTERVAL {
            tokio::time::sleep(LEASE_POLL_INTERVAL).await;
        }
        loop {
            abandon_lost_authority(&unsealed, &unsealed.state()).await;
            publish_authority_if_due(&node, &unsealed, &unsealed.state()).await;
            tokio::time::sleep(TICK_INTERVAL).await;
        }
    };
    unsealed.stop.run_until_cancelled(publish).await;
}

/// Gives up one of this node's authorities whose private key is not on its disk, so that a new one becomes due.
async fn abandon_lost_authority(unsealed: &UnsealedNode, state: &State) {
    let is_lost = |authority: &&Authority| {
        authority.node == unsealed.node
            && matches!(authority.state, AuthorityState::Published | AuthorityState::Active)
            && unsealed.ca_keys.signer(&authority.key).is_none()
    };
    // Without a lease, the state may be too old to judge.
    let Some(lost) = state.authorities().find(is_lost).filter(|_| unsealed.has_leader_and_lease()) else { return };
    let command = Command::Authority(AuthorityCommand::Abandon { node: unsealed.node, authority: lost.key });
    match unsealed.propose_own(command).await {
        Ok(_) => tracing::warn!(authority = %lost.key, "gave up an authority whose private key was lost"),
        Err(refusal) => tracing::debug!(%refusal, "failed to give up an authority"),
    }
}

/// Generates and publishes this node's next authority when the state calls for one.
async fn publish_authority_if_due(node: &Node, unsealed: &UnsealedNode, state: &State) {
    let id = unsealed.node;
    if !state.is_initialized()
        || !unsealed.raft.status().members.is_voter(id)
        || !state.nodes_needing_authority(state.now()).contains(&id)
    {
        return;
    }
    // Without a quorum the proposal would fail, as it would with a wrong clock.
    if unsealed.check_serving().is_err() {
        return;
    }
    let is_first = state.authorities().next().is_none();
    match publish_authority(node, unsealed, state).await {
        // A new cluster is not ready without an active authority, so do not wait for the leader's next tick.
        Ok(()) if is_first && unsealed.is_leader() => advance_authorities(unsealed, &unsealed.state()).await,
        Ok(()) => {}
        // Our state was stale: the next authority is already published, or another voter has filled the bundle.
        Err(refusal) if matches!(refusal.reason, Reason::PreconditionFailed | Reason::LimitExceeded) => {}
        Err(refusal) => tracing::warn!(%refusal, "failed to publish the next authority"),
    }
}

/// Proposes the authority lifecycle steps that are due.
pub(super) async fn advance_authorities(unsealed: &UnsealedNode, state: &State) {
    for (authority, step) in state.authority_steps_due(state.now()) {
        let step = match step {
            ca::Step::Activate => AuthorityStep::Activate,
            ca::Step::Drain => AuthorityStep::Drain,
            ca::Step::Retire => AuthorityStep::Retire,
            // The leader proposes no other step: each voter publishes its own authorities, and only operators mark them
            // as compromised (taint).
            _ => continue,
        };
        let command = Command::Authority(AuthorityCommand::Advance { authority, step });
        if let Err(refusal) = unsealed.propose_as_leader(command).await {
            tracing::debug!(%authority, ?step, %refusal, "failed to advance an authority");
        }
    }
}

async fn publish_authority(node: &Node, unsealed: &UnsealedNode, state: &State) -> Result<(), Refusal> {
    let trust_domain = state.trust_domain().ok_or_else(|| internal("the cluster is not initialized"))?;
    let signer = P256Signer::generate();
    let jwt_signer = P256Signer::generate();
    let jwt_key = jwt_signer.public_point();
    let serial = Serial::from_random(crypto::entropy::array());
    // Truncate to whole seconds, as X.509 does, because `apply` compares the proposed times with the certificate.
    let generated_at = Time(unsealed.checked_time()?.as_unix_seconds().saturating_mul(1_000));
    let certificate =
        ca::generate_authority(unsealed.node, trust_domain, &signer, serial, generated_at).map_err(internal)?;
    // Keep only the keys of authorities that can still sign, which includes those that are not valid now.
    let may_sign =
        |authority: &&Authority| matches!(authority.state, AuthorityState::Published | AuthorityState::Active);
    let uses_key =
        |authority: &Authority, key: &types::SpkiHash| authority.key == *key || jwt_key_hash(authority) == *key;
    let is_needed =
        |key: &types::SpkiHash| state.authorities().filter(may_sign).any(|authority| uses_key(authority, key));
    let keys = [signer, jwt_signer];
    unsealed.ca_keys.add(&node.data_dir, keys, is_needed).map_err(internal)?;
    let command = Command::Authority(AuthorityCommand::Publish {
        node: unsealed.node,
        certificate: certificate.into_der(),
        jwt_key,
        generated: generated_at,
        not_after: generated_at.after(limits::AUTHORITY_LIFETIME),
    });
    unsealed.propose_own(command).await.map(drop)
}
