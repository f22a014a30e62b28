//! `chancery cluster`: cluster status, join tokens and node management.

mod expiring;
mod export;
pub(crate) mod join_tokens;
pub(crate) mod limits;
mod mount;
pub(crate) mod nodes;
#[cfg(feature = "server")]
pub(crate) mod offline;
pub(crate) mod recovery;
pub(crate) mod settings;

use chancery_client::proto::cluster::v1::{ClusterStatus, GetStatusRequest, NodeRole, NodeStatus};
use clap::Subcommand;
use cli_common::input::values::{from_wire_time, now, parse_node_id};
use cli_common::output::fields::{NodeName, enum_name, format_nodes, or_dash, rfc3339};
use cli_common::output::{Columns, Table, counted, printable};
use cli_common::{Context, Exit, Failure};
use types::NodeId;

use crate::shared::startup::poll_while_starting;

/// Subcommands of `cluster`.
#[derive(Subcommand, Debug)]
pub(crate) enum ClusterCommand {
    /// Show the status of every node, and whether the cluster survives the loss of a node or a site
    ///
    /// Exits with 8 unless the cluster has a leader and every node is healthy, that is, ready to serve requests.
    Status,
    /// List what expires or is destroyed unless a person acts, soonest first
    ///
    /// Covers credentials, issuers, trusted roots, certificates that were not renewed, entries, role bindings,
    /// compliance exceptions and scheduled destructions. Omits what renews itself, such as SVIDs. With --namespace, lists
    /// only that namespace's certificates, entries, role bindings and destructions.
    Expiring(expiring::ExpiringArgs),
    /// Create, list and revoke one-time join tokens
    #[command(subcommand)]
    Token(join_tokens::TokenCommand),
    /// Move clients and leadership away from a node that keeps running
    ///
    /// A restart does not need this command, because SIGTERM also drains the node.
    Drain {
        /// Node to drain, for example node-2
        #[arg(value_name = "NODE", value_parser = parse_node_id)]
        node: NodeId,
        /// Stop draining, so that the node is ready again; a restart has the same effect
        #[arg(long)]
        undo: bool,
    },
    /// Raise the cluster version to the newest that all nodes support
    Upgrade,
    /// Create a one-time join token for a node that replaces another
    ///
    /// Start the new node with `chancery server --join FILE`. Once it is a voter, the old node is removed, whether or
    /// not it is reachable.
    Replace(join_tokens::ReplaceArgs),
    /// Remove a node permanently and wait until it has left the cluster
    ///
    /// The node's ID, key and data directory can never be used again. A running node first stops serving and commits
    /// the final head of its audit log.
    Remove {
        /// Node to remove, for example node-3
        #[arg(value_name = "NODE", value_parser = parse_node_id)]
        node: NodeId,
        /// Remove the node even if it is unreachable, or if less than a majority of voters would be up without it. The
        /// end of an unreachable node's audit log stays unknown
        #[arg(long)]
        force: bool,
        /// Treat the node's keys as compromised: taint its authority, and replace every secret of the cluster
        ///
        /// This revokes all logins and tokens, and every client must be pinned again. Continue with `cluster recovery
        /// status` (docs/operate/compromised-node.md).
        #[arg(long)]
        compromised: bool,
    },
    /// Promote a learner to voter and wait until the change takes effect
    Promote {
        /// Node to promote, for example node-4
        #[arg(value_name = "NODE", value_parser = parse_node_id)]
        node: NodeId,
    },
    /// Transfer leadership to another voter
    TransferLeader {
        /// New leader, for example node-2 [default: the most up-to-date voter]
        #[arg(value_name = "NODE", value_parser = parse_node_id)]
        node: Option<NodeId>,
    },
    /// Show or set the limits on agents, registration entries and role bindings
    #[command(subcommand)]
    Limits(limits::LimitsCommand),
    /// Show or set how long a node may serve without contact with the leader
    #[command(subcommand)]
    Lease(settings::LeaseCommand),
    /// Turn a stopped, surviving node into a single-node cluster after quorum is permanently lost
    ///
    /// Also promotes a second site, and repairs a cluster that has halted after a rollback. Run this as the node's
    /// user, with its configuration. It starts a new generation from the node's own log, or from the backup destination
    /// if that is ahead, and lists what each lacks. It never discards what the node has acknowledged. The node keeps
    /// its seals and gets a new ID. Never start the other nodes with their old data: join them as new nodes.
    #[cfg(feature = "server")]
    Recover(offline::RecoverArgs),
    /// Follow and finish the recovery from a compromised node
    #[command(subcommand)]
    Recovery(recovery::RecoveryCommand),
    /// Update a stopped node's peer addresses after all nodes have moved
    ///
    /// Run this on each node, as the node's user, then start the nodes with their new `--peer-advertise`. It is not
    /// needed if at least one node keeps its address, because a moved node announces its new address automatically.
    #[cfg(feature = "server")]
    SetAddresses(offline::SetAddressesArgs),
    /// Write the configuration as files for `chancery apply`, with their JSON Schema
    ///
    /// The files hold no secrets and no key material, so they are not a backup. With --namespace, writes only that
    /// namespace. See docs/operate/gitops.md.
    Export(export::ExportArgs),
    /// Manage the paths of the Vault-compatible API
    #[command(subcommand)]
    Mount(mount::MountCommand),
}

/// Runs a `cluster` subcommand.
pub(crate) async fn run(command: ClusterCommand, context: &Context) -> Result<(), Failure> {
    match command {
        ClusterCommand::Status => {
            let client = context.client().await?;
            let fetch = async || client.cluster().status(GetStatusRequest {}).await;
            // A node that is starting can also make others unhealthy, if it is the one that signs for them.
            let has_starting_node = |status: &ClusterStatus| status.nodes.iter().any(|node| node.starting);
            let status = poll_while_starting(context.timeout(), fetch, has_starting_node).await?;
            // This comes first, because wrong clocks cause other warnings. The cluster's time advances only with a leader.
            status
                .cluster_time
                .iter()
                .filter(|_| status.leader != 0)
                .for_each(cli_common::cluster_time::warn_if_skewed);
            context.print_message(&status, status_text)?;
            check_healthy(&status)
        }
        ClusterCommand::Token(command) => join_tokens::run(command, context).await,
        ClusterCommand::Replace(args) => join_tokens::replace(args, context).await,
        ClusterCommand::Promote { node } => nodes::promote(node, context).await,
        ClusterCommand::Remove { node, force, compromised } => nodes::remove(node, force, compromised, context).await,
        #[cfg(feature = "server")]
        ClusterCommand::SetAddresses(args) => offline::set_addresses(args, context),
        #[cfg(feature = "server")]
        ClusterCommand::Recover(args) => offline::recover(args, context).await,
        ClusterCommand::Recovery(command) => recovery::run(command, context).await,
        ClusterCommand::Upgrade => nodes::upgrade(context).await,
        ClusterCommand::Lease(command) => settings::lease(command, context).await,
        ClusterCommand::Limits(command) => limits::run(command, context).await,
        ClusterCommand::TransferLeader { node } => nodes::transfer_leader(node, context).await,
        ClusterCommand::Drain { node, undo } => nodes::drain(node, undo, context).await,
        ClusterCommand::Expiring(args) => expiring::run(args, context).await,
        ClusterCommand::Export(args) => export::run(args, context).await,
        ClusterCommand::Mount(command) => mount::run(command, context).await,
    }
}

/// Fails unless every node is healthy and the cluster has a leader.
fn check_healthy(status: &ClusterStatus) -> Result<(), Failure> {
    let unhealthy: Vec<u64> = status.nodes.iter().filter(|node| !node.healthy).map(|node| node.node).collect();
    if !unhealthy.is_empty() {
        let failure = Failure::new(Exit::Unavailable, format!("unhealthy nodes: {}", format_nodes(&unhealthy)));
        let voters = || status.nodes.iter().filter(|node| node.voting);
        let has_quorum = voters().filter(|node| node.reachable).count() * 2 > voters().count();
        let hint = "start the missing nodes; if a majority is permanently lost, see `chancery cluster recover --help`";
        return Err(if has_quorum { failure } else { failure.hint(hint) });
    }
    if status.leader == 0 {
        return Err(Failure::new(Exit::Unavailable, "the cluster has no leader").hint("repeat the command"));
    }
    Ok(())
}

const NODE_COLUMNS: Columns<NodeStatus> = &[
    ("NODE", |node| NodeName(node.node).to_string()),
    ("ROLE", |node| match node.role() {
        NodeRole::Unspecified => "unknown".to_owned(),
        role => enum_name(role.as_str_name(), "NODE_ROLE_"),
    }),
    ("SITE", |node| or_dash(&node.site)),
    ("APPLIED", |node| if node.reachable { node.applied_index.to_string() } else { "-".to_owned() }),
    ("LAG", |node| if node.reachable { node.lag.to_string() } else { "-".to_owned() }),
    ("STATE", |node| match (node.reachable, node.sealed) {
        (false, _) => "unreachable".to_owned(),
        (true, true) if node.damaged => "damaged".to_owned(),
        (true, true) => "sealed".to_owned(),
        (true, false) if node.draining => "draining".to_owned(),
        (true, false) => "unsealed".to_owned(),
    }),
    ("AUTHORITY", |node| match &node.authority_expire_time {
        Some(end) if !node.authority_state.is_empty() => {
            format!("{}, {}h left", node.authority_state, from_wire_time(end).since(now()).0 / 3_600_000)
        }
        _ => or_dash(&node.authority_state),
    }),
    (
        "HEALTH",
        |node| if node.healthy { "healthy".to_owned() } else { format!("unhealthy: {}", node.unhealthy_reason) },
    ),
];

fn status_text(status: &ClusterStatus) -> String {
    let mut table = Table::of(NODE_COLUMNS, &status.nodes).text();
    if !status.original_cluster_id.is_empty() {
        table = format!("this cluster is a copy of cluster {}\n{table}", printable(&status.original_cluster_id));
    }
    let voters = || status.nodes.iter().filter(|node| node.voting);
    let total = voters().count();
    let up = voters().filter(|node| node.reachable && !node.sealed).count();
    let needed = total / 2 + 1;
    if up < needed {
        return format!("{table}\nno quorum: {up} of {total} voters up, {needed} needed");
    }
    let tolerance = match (status.leader, status.failures_tolerated) {
        (0, _) => "no leader, so writes are unavailable".to_owned(),
        (_, 0) => "cannot survive a node failure".to_owned(),
        (_, count) => format!("survives {}", counted(count.into(), "failure")),
    };
    let healthy = status.nodes.iter().filter(|node| node.healthy).count();
    let summary = match healthy {
        0 => "no node can serve requests".to_owned(),
        _ => format!("{healthy} of {} healthy: {tolerance}", status.nodes.len()),
    };
    let mut lines = vec![table, summary];
    if let Some(survival) = &status.survival {
        lines.push(printable(&survival.site_summary));
        lines.extend(survival.risks.iter().map(|risk| format!("warning: {}", printable(risk))));
    }
    lines.extend(settings::warnings(status));
    lines.extend(rfc3339(status.cluster_time.as_ref()).map(|time| format!("time: {time}")));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use chancery_client::proto::cluster::v1::Survival;

    use super::*;

    #[test]
    fn status_reports_lost_quorum() {
        let node = |node, reachable| NodeStatus { node, reachable, voting: true, ..NodeStatus::default() };
        let status = ClusterStatus {
            leader: 1,
            nodes: vec![node(1, true), node(2, false), node(3, false)],
            ..ClusterStatus::default()
        };
        let text = status_text(&status);
        assert!(text.ends_with("\nno quorum: 1 of 3 voters up, 2 needed"), "{text}");
    }

    #[test]
    fn status_says_when_no_node_is_ready() {
        let unhealthy_reason = "this node's clock is not set".to_owned();
        let node = NodeStatus { node: 1, reachable: true, voting: true, unhealthy_reason, ..NodeStatus::default() };
        let cluster_time = Some(prost_types::Timestamp { seconds: 86_400, nanos: 0 });
        let status = ClusterStatus { leader: 1, nodes: vec![node], cluster_time, ..ClusterStatus::default() };
        let text = status_text(&status);
        assert!(text.ends_with("clock is not set\nno node can serve requests\ntime: 1970-01-02T00:00:00Z"), "{text}");
        assert!(check_healthy(&status).is_err());
    }

    #[test]
    fn status_of_a_copy_says_so_first() {
        let status = ClusterStatus { original_cluster_id: "0a1b".to_owned(), ..ClusterStatus::default() };
        assert!(status_text(&status).starts_with("this cluster is a copy of cluster 0a1b\n"));
        assert!(!status_text(&ClusterStatus::default()).contains("copy"));
    }

    #[test]
    fn formats_three_node_status() {
        let node = |node, role: NodeRole, reachable| NodeStatus {
            node,
            role: role.into(),
            applied_index: 412,
            reachable,
            healthy: reachable,
            unhealthy_reason: "no answer".to_owned(),
            voting: true,
            authority_state: "active".to_owned(),
            site: "east".to_owned(),
            ..NodeStatus::default()
        };
        let status = ClusterStatus {
            leader: 3,
            failures_tolerated: 1,
            survival: Some(Survival {
                site_summary: "cannot survive the loss of site `east`".to_owned(),
                risks: vec!["the first backup is not written yet".to_owned()],
                ..Survival::default()
            }),
            nodes: vec![
                node(1, NodeRole::Follower, true),
                node(2, NodeRole::Follower, false),
                node(3, NodeRole::Leader, true),
            ],
            ..ClusterStatus::default()
        };
        expect_test::expect![[r#"
            NODE    ROLE      SITE  APPLIED  LAG  STATE        AUTHORITY  HEALTH
            node-1  follower  east  412      0    unsealed     active     healthy
            node-2  follower  east  -        -    unreachable  active     unhealthy: no answer
            node-3  leader    east  412      0    unsealed     active     healthy
            2 of 3 healthy: survives 1 failure
            cannot survive the loss of site `east`
            warning: the first backup is not written yet"#]]
        .assert_eq(&status_text(&status));
    }
}
