//! `chancery audit`: reads the audit logs and verifies them without trusting the nodes that store them.

mod accept_gap;
mod checkpoint;
pub(crate) mod export;
mod log_check;
mod offline;
mod prove;
mod record_view;
mod report;
mod search;
mod status;
mod tail;
mod verify;

use std::path::PathBuf;
use std::time::Duration;

use audit::{Hash, Head as AuditHead, LogName};
use chancery_client::proto::audit::v1::TreeHead;
use clap::Subcommand;
use cli_common::{Context, Failure};

use self::record_view::RecordView;

/// Delay between polls of a node that has not caught up.
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Subcommands of `audit`.
#[derive(Subcommand, Debug)]
pub(crate) enum AuditCommand {
    /// Show the latest audit records of all nodes, oldest first
    ///
    /// With --namespace, shows only the records of that namespace.
    Tail(tail::TailArgs),
    /// Search the audit logs of all nodes, newest first
    ///
    /// With --namespace, searches only the records of that namespace.
    Search(search::SearchArgs),
    /// Show an audit record with an inclusion proof that can be verified independently
    ///
    /// With -o json, prints the record as it was hashed, the Merkle path from the record to the root, and the signed
    /// checkpoint for that root (docs/spec/audit.md). With --checkpoint, prints a consistency proof instead.
    Prove(prove::ProveArgs),
    /// Verify all audit logs on all nodes, or an export or archive, against signed checkpoints
    Verify(verify::VerifyArgs),
    /// Show the size of each log, what was pruned and archived, and the disk use
    Status,
    /// Record that no node has some records of a node's log, so that copying and archiving continue after them
    ///
    /// Use this if a file of the log was deleted before the other nodes copied it. Every node must respond. It cannot
    /// be undone, and `audit verify` reports the gap from then on.
    AcceptGap {
        /// The node that wrote the log, such as node-2
        #[arg(value_parser = cli_common::input::values::parse_node_id)]
        node: types::NodeId,
    },
    /// Print the public key that verifies checkpoints, exports and archives
    PublicKey,
    /// Print a signed statement of all logs, to keep outside the cluster for `audit verify --checkpoint`
    Checkpoint(checkpoint::CheckpointArgs),
    /// Download all retained records into a directory that can be verified offline (C2SP tlog-tiles)
    Export {
        /// Directory to create; it must be empty if it exists
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
    },
}

/// Runs an `audit` subcommand.
pub(crate) async fn run(command: AuditCommand, context: &Context) -> Result<(), Failure> {
    match command {
        AuditCommand::Tail(args) => tail::run(args, &context.client().await?, context).await,
        AuditCommand::Search(args) => search::run(args, &context.client().await?, context).await,
        AuditCommand::Prove(args) => prove::run(args, &context.client().await?, context).await,
        AuditCommand::Verify(args) => verify::run(args, context).await,
        AuditCommand::Status => status::run(&context.client().await?, context).await,
        AuditCommand::AcceptGap { node } => accept_gap::run(node, &context.client().await?, context).await,
        AuditCommand::PublicKey => checkpoint::public_key(&context.client().await?, context).await,
        AuditCommand::Checkpoint(args) => checkpoint::run(args, &context.client().await?, context).await,
        AuditCommand::Export { out } => export::run(&out, &context.client().await?, context).await,
    }
}

fn parse_log(text: &str) -> Result<LogName, String> {
    LogName::parse(text).ok_or_else(|| "expected a log that `audit status` lists, such as cluster or node-1".to_owned())
}

fn parse_head(wire: &TreeHead) -> Option<AuditHead> {
    let root = Hash(<[u8; 32]>::try_from(wire.root.as_slice()).ok()?);
    Some(AuditHead { log: LogName::parse(&wire.log)?, size: wire.size, root })
}
