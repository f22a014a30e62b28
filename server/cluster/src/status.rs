//! What a node says about itself: its `Hello` response, and the report that it commits to the log.

use std::time::Instant;

use kernel::node::authority::signing_nodes;
use kernel::node::unsealed::UnsealedNode;
use kernel::node::{Node, Phase};
use proto::member::v1 as wire;
use raft::Role;
use state::NodeReport;

use crate::backup::segment::keys_sha256;
use crate::backup::self_test::SelfTestWarning;
use crate::clones::CloneDetector;

/// The result of this node's last check of the backup destination, if it was the leader.
#[derive(Default)]
pub(crate) struct LastBackupCheck(pub(crate) parking_lot::Mutex<Option<wire::BackupCheck>>);

/// Builds this node's status for a `Hello` response.
pub fn hello_response(node: &Node) -> wire::HelloResponse {
    // Check this first, or a node that becomes ready in between would be reported as neither starting nor ready.
    let starting = node.is_becoming_ready();
    // Low disk space makes a node unhealthy but leaves `/readyz` alone: the node still decrypts, and a load balancer
    // would otherwise drop every node when all disks fill at the same rate.
    let not_ready = node.check_ready().and_then(|()| node.unsealed()?.check_disk_space()).err();
    let ready = not_ready.is_none();
    let not_ready_reason = not_ready.map(|cause| cause.message).unwrap_or_default();
    match node.phase() {
        Phase::Unsealed(unsealed) => {
            let status = unsealed.raft.status();
            let leader = unsealed.active_leader();
            let role = match status.role {
                // Raft's leader does not step down when it loses its quorum.
                Role::Leader if leader.is_none() => wire::NodeRole::Candidate,
                Role::Leader => wire::NodeRole::Leader,
                Role::Follower if status.members.is_stable_voter(unsealed.node) => wire::NodeRole::Follower,
                // Raft calls a node a follower as soon as its promotion begins.
                Role::Follower | Role::Learner => wire::NodeRole::Learner,
                Role::Candidate => wire::NodeRole::Candidate,
                Role::Stopped => wire::NodeRole::Unspecified,
            };
            let certificates = node.metrics.health.supplied_certificates.lock().clone();
            let failure = unsealed.protection.destination_status().failure;
            let detector = unsealed.local::<CloneDetector>();
            let clones = detector.clones(Instant::now()).into_iter();
            wire::HelloResponse {
                node: unsealed.node.0,
                cluster_id: unsealed.cluster.0.to_vec(),
                sealed: false,
                applied_index: status.applied.unwrap_or(0),
                role: role.into(),
                leader: leader.map_or(0, |leader| leader.0),
                term: status.term,
                draining: node.drain.is_active(),
                destination_failure: failure
                    .map(|failure| wire::DestinationFailure { start_ms: failure.since.0, reason: failure.reason }),
                backup_recipients_sha256: backup_recipients_sha256(node),
                backup_check: unsealed
                    .local::<LastBackupCheck>()
                    .0
                    .lock()
                    .clone()
                    .filter(|_| status.role == Role::Leader),
                protection_stalled: unsealed.protection.is_stalled(),
                ready,
                starting,
                not_ready_reason,
                signers: signers(&unsealed),
                damaged: false,
                instance: detector.own_instance,
                peer_address: node.peer_address.clone(),
                clones: clones.map(|(id, peer_addresses)| wire::ClonedNode { node: id.0, peer_addresses }).collect(),
                destination_warning: unsealed.local::<SelfTestWarning>().0.lock().clone().unwrap_or_default(),
                hsm_problem: unsealed.keyring.hsm.problem.lock().clone().unwrap_or_default(),
                certificate_expiries: certificates
                    .into_iter()
                    .map(|(setting, at)| (setting.to_owned(), at.0))
                    .collect(),
            }
        }
        Phase::Sealed(membership) | Phase::Admitted(membership) => wire::HelloResponse {
            node: membership.node().0,
            cluster_id: membership.cluster().0.to_vec(),
            sealed: true,
            damaged: node.is_damaged(),
            starting,
            not_ready_reason,
            ..Default::default()
        },
        Phase::Empty | Phase::Removed(_) => {
            wire::HelloResponse { sealed: true, not_ready_reason, ..Default::default() }
        }
    }
}

/// Builds this node's report: its clock, audit log head, API address and supported features.
pub(crate) fn build_node_report(node: &Node, unsealed: &UnsealedNode) -> NodeReport {
    let clock = kernel::common::clock::wall();
    // Read the clock first, so that the audit log head covers every request served up to that time, except
    // those whose sync is deferred. A caller that needs those too calls `sync_audit` first.
    let head = unsealed.audit_head();
    NodeReport {
        node: unsealed.node,
        clock,
        is_clock_unset: kernel::common::clock::is_unset(clock),
        audit_size: head.size,
        audit_root: head.root.0,
        api_address: node.api_address.clone(),
        max_version: node.config.versions.newest,
        serves_bundle: node.config.web.listen.is_some(),
        state_hash: unsealed.state().hash_checkpoint(),
    }
}

/// Returns a hash of the recipients of this node's backups, in any order. Empty if the node has no destination.
fn backup_recipients_sha256(node: &Node) -> Vec<u8> {
    let config = &node.config.backup;
    config.destination().map(|_| keys_sha256(&[], &config.recipients).to_vec()).unwrap_or_default()
}

/// Returns the nodes that can sign certificates for this node. Empty if this node cannot serve.
fn signers(unsealed: &UnsealedNode) -> Vec<u64> {
    if unsealed.check_serving().is_err() || unsealed.check_audit_writable().is_err() {
        return Vec::new();
    }
    signing_nodes(unsealed).into_iter().map(|node| node.0).collect()
}
