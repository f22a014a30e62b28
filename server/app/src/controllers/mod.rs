//! The background work of an unsealed node. Each module reconciles the thing that it is named for.
//!
//! [`start`] lists every task. Short steps share a task: `node_loop` runs those of every node, and `leader_loop` those
//! of the leader. A loop that only drives one component of the `node` layer is defined with that component.

mod acme_pruning;
mod acme_validation;
mod admin_expiry;
mod audit_archive;
mod audit_copies;
mod audit_recorder;
mod audit_retention;
mod audit_sinks;
mod audit_threads;
mod authn_failures;
mod authority;
mod backup_schedule;
mod certificate_expiry;
mod clock_skew;
mod compliance;
mod compromise_recovery;
mod destruction;
mod detection;
mod erasure;
mod federation;
mod finding_pruning;
pub(crate) mod https_fetch;
mod issuer_keys;
mod key_rotation;
mod leader_loop;
mod leader_tick;
mod lease;
mod membership;
mod node_loop;
mod node_report;
mod peer_allowlist;
mod pruning;
mod rate_limits;
mod removal;
mod responses;
mod root_key_rotation;
mod signal_poll;
mod signal_pruning;
pub(crate) mod trace_export;

use std::sync::Arc;

use audit_recorder::AuditRecorder;
use audit_retention::Retention;
use backup_schedule::BackupScheduler;
use peer_allowlist::PeerPinner;
use root_key_rotation::RootKeyRotator;

use crate::node::peer_discovery::PeerDiscovery;
use crate::node::serving::CertificateRenewer;
use crate::node::state_machine::MachineChannels;
use crate::node::unsealed::UnsealedNode;
use crate::node::{Node, key_activity, quota, stream_wakers};

/// Spawns the background tasks. They run until the node is sealed or stopped, and the node stops if one of them fails.
pub(crate) fn start(
    node: &Arc<Node>,
    tasks: &Arc<UnsealedNode>,
    channels: MachineChannels,
    quota_fetches: quota::FetchReceiver,
) {
    let MachineChannels { leaves, durable_leaves, members } = channels;
    let sinks = node.config.audit.sinks.clone();
    let streams = node.config.signal_polls.clone();
    let (node, unsealed) = (|| Arc::clone(node), || Arc::clone(tasks));

    // Work that every node does.
    tasks.spawn("audit recorder", AuditRecorder { unsealed: unsealed(), leaves, durable_leaves }.run());
    tasks.spawn("audit copies", audit_copies::run(unsealed()));
    tasks.spawn("audit retention", Retention::new(node(), unsealed()).run());
    tasks.spawn("peer key pinning", PeerPinner { node: node(), unsealed: unsealed(), members: members.clone() }.run());
    tasks.spawn("peer discovery", PeerDiscovery { node: node(), unsealed: unsealed() }.run());
    tasks.spawn("node controller", node_loop::run(node(), unsealed(), members));
    tasks.spawn("serving certificate renewal", CertificateRenewer::new(node(), unsealed()).run());
    tasks.spawn("rate limits", rate_limits::run(node(), unsealed()));
    tasks.spawn("erasure", erasure::run(unsealed()));
    tasks.spawn("usage quota", quota::run_fetches(unsealed(), quota_fetches));
    tasks.spawn("key activity", key_activity::run(unsealed()));
    tasks.spawn("stream wakers", stream_wakers::run(unsealed()));
    tasks.spawn("certificate expiry", certificate_expiry::run(node(), unsealed()));
    tasks.spawn("detection", detection::run(node(), unsealed()));
    tasks.spawn("root key rotation", RootKeyRotator { node: node(), unsealed: unsealed() }.run());

    // These return at once unless they are configured.
    tasks.spawn_finite("audit archive", audit_archive::run(node(), unsealed()));
    tasks.spawn_finite("scheduled backups", BackupScheduler { node: node(), unsealed: unsealed() }.run());
    tasks.spawn_finite("revocation journal", unsealed().run_journal_sync());

    // These are idle unless this node is the leader.
    tasks.spawn("leader schedules", leader_loop::run(node(), unsealed()));
    tasks.spawn("slow key rotation", key_rotation::run_slow_rotations(node(), unsealed()));
    tasks.spawn("federation", federation::run(node(), unsealed()));
    tasks.spawn("issuer key refresh", issuer_keys::run(node(), unsealed()));
    tasks.spawn("ACME validation", acme_validation::run(node(), unsealed()));
    tasks.spawn("membership", membership::run(node(), unsealed()));
    tasks.spawn("compromise recovery", compromise_recovery::run(unsealed()));
    tasks.spawn("responses", responses::run(node(), unsealed()));
    tasks.spawn("signal pruning", signal_pruning::run(unsealed()));
    tasks.spawn("finding pruning", finding_pruning::run(unsealed()));
    tasks.spawn("ACME pruning", acme_pruning::run(unsealed()));
    tasks.spawn("compliance", compliance::run(node(), unsealed()));
    for stream in streams {
        tasks.spawn("signal poll", signal_poll::run(node(), unsealed(), stream));
    }
    for sink in sinks {
        tasks.spawn("audit sink", audit_sinks::run(node(), unsealed(), sink));
    }

    // Each of these tasks watches a component that has its own threads. If the component fails, the task ends, which
    // stops the node.
    let raft = tasks.raft.clone();
    tasks.spawn("raft", async move { raft.stopped().await });
    tasks.spawn("audit threads", audit_threads::run(unsealed()));
}
